//! What the servers and clients share that are written in Rust.

use std::fmt::Display;
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::load::{LOADS, Load};
use crate::subject::Subject;

/// The first argument with which this program runs as a server or client.
pub(crate) const FLAG: &str = "--child";

pub(crate) fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

pub(crate) struct Child {
    pub(crate) subject: Subject,
    pub(crate) load: &'static Load,
    pub(crate) time: Duration,
    pub(crate) folder: PathBuf,
    /// `None` in the server.
    pub(crate) server: Option<String>,
}

impl Child {
    /// From the arguments after [`FLAG`].
    pub(crate) fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Self> {
        let mut next = || arguments.next().context("an argument is missing");
        let (subject, load) = (next()?, next()?);
        Ok(Self {
            subject: Subject::ALL.into_iter().find(|it| it.name() == subject).context("subject")?,
            load: LOADS.iter().find(|it| it.name == load).context("load")?,
            time: Duration::from_secs_f64(next()?.parse()?),
            folder: next()?.into(),
            server: next().ok(),
        })
    }
}

pub(crate) async fn serve_at(address: &(impl Display + Sync)) -> Result<()> {
    println!("{address}");
    tokio::task::spawn_blocking(|| std::io::read_to_string(std::io::stdin())).await??;
    Ok(())
}
