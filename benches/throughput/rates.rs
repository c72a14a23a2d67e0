//! One sender, one peer: this crate's backends against what there is otherwise.

use anyhow::Result;
use harness::report::Report;

use crate::measure::{Case, PAYLOADS, Runner};
use crate::ours::{self, Handler};
use crate::{atomr, bare};

pub(crate) fn measure(runner: &Runner<'_>, report: &mut Report) -> Result<()> {
    let cases = runner.runtime.block_on(async {
        let (ca, config) = (&runner.ca, ours::config()?);
        let quic = ours::quic(ca, &config, Handler::Sink).await?;
        anyhow::Ok([
            Case::ours("quic", quic.clone(), 1),
            Case::ours("quic-8-targets", quic, 8),
            Case::ours("quic-async", ours::quic(ca, &config, Handler::Async).await?, 1),
            Case::baseline("tcp", atomr::tcp().await?),
            Case::baseline("quinn", bare::pair(ca).await?),
            Case::ours("in-process", ours::in_process(&config).await?, 1),
            Case::baseline("atomr-in-process", atomr::in_process()),
        ])
    })?;
    PAYLOADS.into_iter().try_for_each(|payload| runner.rates("rates", &cases, payload, report))
}
