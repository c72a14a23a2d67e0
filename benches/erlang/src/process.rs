//! The two processes of a round.
//!
//! The server prints its address, and runs until its input is closed. The client gets that address, prints its [`Figures`], and ends.

use std::fmt::{self, Display};
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Error, Result, bail, ensure};
use cluster_quic::{DevCa, Identity};
use tempfile::TempDir;

use crate::client::Figures;
use crate::load::{LOADS, Load, Shape};
use crate::payload::{self, Kind, Payload};
use crate::{actors, ractor, typed};

/// The first argument with which this program runs as a server or client.
const CHILD: &str = "--child";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    Tell,
    WhenReady,
    Typed,
    ErlangTls,
    ErlangPlain,
    Ractor,
}

impl Subject {
    pub(crate) const ALL: [Self; 6] =
        [Self::Tell, Self::WhenReady, Self::Typed, Self::ErlangTls, Self::ErlangPlain, Self::Ractor];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tell => "tell",
            Self::WhenReady => "when-ready",
            Self::Typed => "typed",
            Self::ErlangTls => "erlang-tls",
            Self::ErlangPlain => "erlang-plain",
            Self::Ractor => "ractor",
        }
    }

    pub(crate) fn supports(self, load: &Load) -> bool {
        match self {
            Self::WhenReady => !matches!(load.shape, Shape::Asks { .. }),
            Self::Typed => load.targets == 1,
            Self::Ractor => matches!(load.payload, Kind::Bytes(_)) && !load.are_entities,
            Self::Tell | Self::ErlangTls | Self::ErlangPlain => true,
        }
    }
}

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

    fn rust(&self, subject: Subject, load: &Load, time: Duration, server: Option<&str>) -> Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args([CHILD, subject.name(), load.name, &time.as_secs_f64().to_string()]);
        command.arg(self.0.path()).args(server);
        Ok(command)
    }

    /// Without `epmd`: both nodes are told the server's port.
    fn erlang(&self, subject: Subject, load: &Load, time: Duration, server: Option<&str>) -> Result<Command> {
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
                Shape::AskBesideFlood { count } => format!("{{flood, {count}}}"),
            };
            format!("client({shape}, {})", load.payload.erlang_term())
        } else {
            let port = free_port()?.to_string();
            command.args(["-sname", "server@localhost", "-erl_epmd_port", &port]);
            format!("server({port}, {})", load.targets)
        };
        command.args(["-eval", &format!("{{ok, bench}} = compile:file(bench), bench:{call}.")]);
        Ok(command)
    }
}

pub(crate) fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

/// A server or client that is written in Rust.
pub(crate) struct Child {
    pub(crate) subject: Subject,
    pub(crate) load: &'static Load,
    pub(crate) time: Duration,
    pub(crate) folder: PathBuf,
    /// `None` in the server.
    pub(crate) server: Option<String>,
}

pub(crate) fn run_if_child() -> Option<Result<()>> {
    let mut arguments = std::env::args().skip(1);
    (arguments.next()? == CHILD).then(|| {
        let mut next = || arguments.next().context("an argument is missing");
        let (subject, load) = (next()?, next()?);
        let child = Child {
            subject: Subject::ALL.into_iter().find(|it| it.name() == subject).context("subject")?,
            load: LOADS.iter().find(|it| it.name == load).context("load")?,
            time: Duration::from_secs_f64(next()?.parse()?),
            folder: next()?.into(),
            server: next().ok(),
        };
        let runtime = tokio::runtime::Runtime::new()?;
        runtime.block_on(runtime.spawn(child.run()))?
    })
}

impl Child {
    async fn run(self) -> Result<()> {
        match self.load.payload {
            Kind::Bytes(len) if self.subject == Subject::Ractor => {
                ractor::run(&self, payload::bytes(len)).await
            }
            Kind::Bytes(len) => self.run_with(payload::bytes(len)).await,
            Kind::Order => self.run_with(payload::order()).await,
            Kind::Points => self.run_with(payload::points()).await,
            Kind::Text => self.run_with(payload::text()).await,
        }
    }

    async fn run_with(&self, payload: impl Payload) -> Result<()> {
        match self.subject {
            Subject::Typed => typed::run(self, payload).await,
            _ => actors::run(self, payload).await,
        }
    }
}

pub(crate) async fn serve_at(address: &(impl Display + Sync)) -> Result<()> {
    println!("{address}");
    tokio::task::spawn_blocking(|| std::io::read_to_string(std::io::stdin())).await??;
    Ok(())
}

impl Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.per_second, self.ask_p99_ms, self.gossip_p99_ms)
    }
}

impl FromStr for Figures {
    type Err = Error;

    fn from_str(line: &str) -> Result<Self> {
        let numbers: Vec<f64> = line.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
        let [per_second, ask_p99_ms, gossip_p99_ms] = numbers[..] else { bail!("not three numbers") };
        Ok(Self { per_second, ask_p99_ms, gossip_p99_ms })
    }
}
