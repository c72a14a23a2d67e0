//! The two processes of a round.
//!
//! The server prints its address, and runs until its input is closed. The client gets that address, prints its [`Figures`], and ends.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster_quic::{DevCa, Identity};
use tempfile::TempDir;

use crate::child::{FLAG, free_port};
use crate::client::Figures;
use crate::load::{Load, Shape};
use crate::subject::Subject;

/// Has the certificates, and Erlang's program and settings.
pub(crate) struct Folder(TempDir);

impl Folder {
    pub(crate) fn new() -> Result<Self> {
        let folder = TempDir::new()?;
        DevCa::new("bench")?.write_to(folder.path(), "node", &["127.0.0.1", "localhost"])?;
        let [suite, _] = Identity::first_choices();
        let tls = include_str!("tls.config").replace("SUITE", &suite.replace("TLS13", "TLS"));
        std::fs::write(folder.path().join("tls.config"), tls)?;
        std::fs::write(folder.path().join("bench.erl"), include_str!("bench.erl"))?;
        Ok(Self(folder))
    }

    pub(crate) fn round(&self, subject: Subject, load: &Load, time: Duration) -> Result<Figures> {
        let command = |server| match subject {
            Subject::ErlangTls | Subject::ErlangPlain => self.erlang(subject, load, time, server),
            _ => self.rust(subject, load, time, server),
        };
        let mut server = command(None)?.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut address = String::new();
        BufReader::new(server.stdout.as_mut().context("no pipe")?).read_line(&mut address)?;
        let client = command(Some(address.trim()))?.stderr(Stdio::inherit()).output()?;
        ensure!(server.wait()?.success(), "the server has failed: {address}");
        let figures = String::from_utf8(client.stdout)?;
        figures.parse().with_context(|| format!("the client has failed: {figures}"))
    }

    fn rust(
        &self,
        subject: Subject,
        load: &Load,
        time: Duration,
        server: Option<&str>,
    ) -> Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args([FLAG, subject.name(), load.name, &time.as_secs_f64().to_string()]);
        command.arg(self.0.path()).args(server);
        Ok(command)
    }

    /// Without `epmd`: both nodes are told the server's port.
    fn erlang(
        &self,
        subject: Subject,
        load: &Load,
        time: Duration,
        server: Option<&str>,
    ) -> Result<Command> {
        let mut command = Command::new("erl");
        command.current_dir(self.0.path());
        command.args(["-noshell", "-setcookie", "bench", "-start_epmd", "false"]);
        command.args(["-kernel", "inet_dist_use_interface", "{127,0,0,1}"]);
        if subject == Subject::ErlangTls {
            command.args(["-proto_dist", "inet_tls", "-ssl_dist_optfile", "tls.config"]);
        }
        let call = if let Some(port) = server {
            command.args(["-sname", "client@localhost", "-dist_listen", "false"]);
            command.args(["-erl_epmd_port", port]);
            let shape = match load.shape {
                Shape::Tells { count, senders } => format!("{{tells, {count}, {senders}}}"),
                Shape::Asks { askers } => format!("{{asks, {askers}, {}}}", time.as_millis()),
                Shape::SeparateAsks { askers, tells_before } => {
                    format!("{{separate_asks, {askers}, {tells_before}, {}}}", time.as_millis())
                }
                Shape::AskBesideFlood { count } => format!("{{flood, {count}}}"),
                Shape::Starts => bail!("Erlang has no entities"),
            };
            format!("client({shape}, {}, {})", load.payload.erlang_term(), load.has_sender)
        } else {
            let port = free_port()?.to_string();
            command.args(["-sname", "server@localhost", "-erl_epmd_port", &port]);
            format!("server({port}, {})", load.targets)
        };
        command.args(["-eval", &format!("{{ok, bench}} = compile:file(bench), bench:{call}.")]);
        Ok(command)
    }
}
