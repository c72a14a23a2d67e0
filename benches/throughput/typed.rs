//! 64 callers of a `Method` with a small struct, beside the same through `Peer::call`.

use std::sync::Arc;

use anyhow::{Result, ensure};
use cluster_quic::{ClusterTransport, Method, Peer};
use harness::report::{Figure, Report, Table, median, median_ratio, number};
use harness::{call_rate, interleave};
use serde::{Deserialize, Serialize};

use crate::measure::Runner;
use crate::ours;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Put {
    key: String,
    value: String,
    version: u64,
    ttl: Option<u32>,
}

const ECHO: Method<Put, Put> = Method::new("echo/typed");

struct Caller {
    node: ClusterTransport,
    peer: Peer,
    put: Put,
}

impl Caller {
    async fn call(self: Arc<Self>, typed: bool) -> Result<()> {
        let echo = match typed {
            true => ECHO.call(&self.node, self.peer.address(), &self.put).await?,
            false => self.peer.call("echo/plain", &self.put).await?,
        };
        ensure!(echo == self.put, "a call got a wrong response");
        Ok(())
    }
}

pub(crate) fn measure(runner: &Runner<'_>, report: &mut Report) -> Result<()> {
    if !runner.options.selects("calls/typed-raw") {
        return Ok(());
    }
    let _inside = runner.runtime.enter();
    let (config, identity) = (ours::config()?, ours::identity(&runner.ca)?);
    let node = || ClusterTransport::bind(config.clone(), &identity);
    let (a, b) = (node()?, node()?);
    ECHO.serve(&b, |_, put| async { Ok(put) })?;
    b.on_call("echo/plain", |_, put: Put| async { put })?;
    let rounds = interleave("calls", 1 + runner.rounds, &[true, false], |&typed| {
        let (node, peer) = (a.clone(), a.peer(b.address())?);
        let callers = (0..64).map(move |version| {
            let put =
                Put { key: "user/1234567".into(), value: "v".repeat(40), version, ttl: Some(60) };
            let caller = Arc::new(Caller { node: node.clone(), peer: peer.clone(), put });
            move |_| Arc::clone(&caller).call(typed)
        });
        runner.run(call_rate(callers, runner.time))
    })?;
    // The first round warms up.
    let (typed, plain) = (&rounds[0][1..], &rounds[1][1..]);
    let mut table = Table::new(["case", "calls/s", "÷ raw"]);
    for (case, rates) in [("call/raw", plain), ("call/typed", typed)] {
        let (rate, ratio) = (median(rates.into()), median_ratio(rates, plain, |rate| *rate));
        report.figure(Figure::new(case, "rate", "calls/s", rate).against("call/raw", ratio));
        table.push([case.into(), number(rate), number(ratio)]);
    }
    report.table("calls: 64 callers", "", table);
    Ok(())
}
