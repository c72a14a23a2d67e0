//! The command line.

use std::path::PathBuf;

use kit::bench::{CommandLine, Names};

const USAGE: &str = "\
usage: cargo bench --bench isolation -- [--quick] [--trace FILE]... [NAME]...
       cargo bench --bench isolation -- --sweep COUNT [--seed FIRST]

  --quick   shorter runs, in which the startup weighs more; targets are not judged
  --trace   also a link whose capacity was measured: a time in milliseconds per 1500 bytes and line
  NAME      only cases whose name contains it, such as loopback, Mbit, 40ms, low-delay, cubic, two
  --sweep   random links from so many seeds, a few seconds each; prints the worst
  --seed    the first of these seeds; 1 by default";

#[derive(Debug, Default)]
pub(crate) struct Options {
    pub(crate) quick: bool,
    pub(crate) traces: Vec<PathBuf>,
    pub(crate) sweep: Option<u32>,
    pub(crate) seed: Option<u32>,
    pub(crate) names: Names,
}

impl Options {
    pub(crate) fn parse() -> Self {
        let (mut options, mut line) = (Self::default(), CommandLine::new(USAGE));
        while let Some(flag) = line.next_flag() {
            match flag.as_str() {
                "--quick" => options.quick = true,
                "--trace" => options.traces.push(line.value(&flag, "a file", |_| true)),
                "--sweep" => options.sweep = Some(line.value(&flag, "a number", |_| true)),
                "--seed" => options.seed = Some(line.value(&flag, "a number", |_| true)),
                _ => line.unknown(&flag),
            }
        }
        Self { names: line.names, ..options }
    }
}
