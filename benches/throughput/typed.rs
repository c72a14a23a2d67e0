//! `call/typed`: 64 callers of a `Method` with a small struct, beside the same through `Peer::call` and bincode.

use std::time::Instant;

use cluster_quic::{ClusterTransport, DevCa, Method, Peer};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::options::Options;
use crate::report::{Figure, Report, median, progress};
use crate::{Error, ours};

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Put {
    key: String,
    value: String,
    version: u64,
    ttl: Option<u32>,
}

const ECHO: Method<Put, Put> = Method::new("echo/typed");

/// Calls per second.
async fn round(
    node: &ClusterTransport,
    peer: &Peer,
    typed: bool,
    options: &Options,
) -> Result<f64, Error> {
    let (begun, mut callers) = (Instant::now(), JoinSet::new());
    for version in 0..64 {
        let (node, peer, end) = (node.clone(), peer.clone(), begun + options.round);
        let put = Put { key: "user/1234567".into(), value: "v".repeat(40), version, ttl: Some(60) };
        callers.spawn(async move {
            let mut calls = 0;
            while Instant::now() < end {
                let echo = match typed {
                    true => ECHO.call(&node, peer.address(), &put).await?,
                    false => peer.call("echo/plain", &put).await?,
                };
                (echo == put).then_some(()).ok_or("another response")?;
                calls += 1;
            }
            Ok::<u32, Error>(calls)
        });
    }
    let calls = callers.join_all().await.into_iter().sum::<Result<u32, Error>>()?;
    Ok(f64::from(calls) / begun.elapsed().as_secs_f64())
}

pub(crate) async fn measure(options: &Options, report: &mut Report) -> Result<(), Error> {
    if !options.names.select("typed") {
        return Ok(());
    }
    let identity = ours::identity(&DevCa::new("throughput")?)?;
    let node = || ClusterTransport::bind(ours::config()?, &identity).map_err(Error::from);
    let (a, b) = (node()?, node()?);
    ECHO.serve(&b, |_, put| async { Ok(put) })?;
    b.on_call("echo/plain", |_, put: Put| async { put })?;
    let (peer, mut rounds) = (a.peer(b.address())?, Vec::new());
    for n in 0..=options.rounds {
        progress(&format!("calls: typed, round {n} of {}", options.rounds));
        rounds.push((
            round(&a, &peer, true, options).await?,
            round(&a, &peer, false, options).await?,
        ));
    }
    progress("");
    // The first round warms up.
    let of = |pick: fn(&(f64, f64)) -> f64| median(rounds[1..].iter().map(pick).collect());
    let typed = Figure::new("call/typed", "rate", "calls/s", of(|round| round.0));
    let plain = Figure::new("call/bincode", "rate", "calls/s", of(|round| round.1));
    report.add_table(
        "typed calls",
        vec![plain, typed.against("call/bincode", of(|round| round.0 / round.1))],
    );
    Ok(())
}
