//! Which subjects run each case, and for how long.

use std::path::PathBuf;
use std::time::Duration;

use harness::Options;

use crate::case::{Case, Work};
use crate::control::{Calls, Flood, Kind, Shape, Timing};
use crate::network::{Path, Receiver};

const USAGE: &str = "\
usage: cargo run --release -p cluster-quic-hosts -- [OPTION]... [WORD]...

  --earlier EXE  also run the nodes of EXE, which is this benchmark as built from an earlier release

The words that select cases. A part of a row's name, such as `tells`, matches too.
  subjects  ours tcp tonic earlier
  MTUs      1500 9000
  lan       tells-64B tells-1KiB tells-64KiB tells-1MiB stream
            call-idle call-serial call-64-callers call-first-1MB
            8-tells-256KiB 8-tells-1MiB 8-calls-256KiB 8-calls-1MiB
  typed     topic feed method, small 1KiB 64KiB list, vec bytes
  nic       tells-1KiB tells-64KiB stream; the last also in the groups nogro and lossy
  wan       tells-1KiB stream call-4MB
  carrier   stream tells-64KiB call-serial, all over TCP
  cluster   1to1 1to16 15to1
  compete   20Mbit 100Mbit 500Mbit 1000Mbit, 500kB 2500kB, 0loops 2loops 6loops, alone bbr cubic, earlier later, 1host 2hosts
  grpc      call download upload narrow
  overload  1clients 20clients
  production  calls topic upload kill, bare interceptors context isolated everything tonic equipped
  runtimes
  scale     join-100 join-1000 join-1000-one-ip flood-slow-tells flood-stalled-tells flood-stalled-mixed flood-late-peers";

pub(crate) struct Plan {
    pub(crate) options: Options,
    earlier: Option<PathBuf>,
}

impl Plan {
    pub(crate) fn parse() -> Self {
        let mut earlier = None;
        let options = Options::parse_with(USAGE, |flag| {
            match flag.name {
                "--earlier" => {
                    earlier = Some(flag.value("a file", |path: &PathBuf| path.is_file())?)
                }
                _ => return Err(flag.unknown()),
            }
            Ok(())
        });
        Self { options, earlier }
    }

    /// The subjects that run this case.
    pub(crate) fn subjects(&self, case: &Case) -> Vec<Kind> {
        let (group, subjects) = match case.path {
            _ if case.over_tcp => ("carrier", &[Kind::Ours, Kind::Tcp][..]),
            _ if matches!(case.work.shape(), Some(Shape::SerdeBytes(_))) => {
                ("typed", &[Kind::Ours][..])
            }
            _ if case.work.shape().is_some() => ("typed", &[Kind::Ours, Kind::Tonic][..]),
            Path::Lan { .. } => ("lan", &Kind::ALL[..]),
            Path::Nic(Receiver::Gro) => ("nic", &Kind::ALL[..]),
            Path::Nic(Receiver::NoGro) => ("nogro", &Kind::ALL[..]),
            Path::Nic(Receiver::Lossy) => ("lossy", &Kind::ALL[..]),
            Path::Wan(_) => ("wan", &Kind::ALL[..]),
            Path::Uplink | Path::Downlink | Path::Shared { .. } | Path::Slow { .. } => {
                ("cluster", &[Kind::Ours][..])
            }
        };
        let wanted = |subject: &Kind| {
            self.options.selects(&format!("{group}-{}-{}-{subject:?}", case.path.mtu(), case.name))
        };
        let is_new = matches!(
            case.work,
            Work::Calls(Calls::AtOnce(_)) | Work::Flood { load: Flood::TellsAtOnce(_), .. }
        );
        let earlier =
            (self.earlier.is_some() && !is_new && case.is_headline()).then_some(Kind::Earlier);
        subjects.iter().copied().chain(earlier).filter(wanted).collect()
    }

    /// The program that runs the nodes of `subject`.
    pub(crate) fn executable(&self, subject: Kind) -> std::io::Result<PathBuf> {
        self.earlier
            .clone()
            .filter(|_| subject == Kind::Earlier)
            .map_or_else(std::env::current_exe, Ok)
    }

    pub(crate) fn rounds(&self, case: &Case) -> usize {
        self.options.rounds(match (case.path, case.work) {
            // A round is a single call.
            (_, Work::Calls(Calls::First(_))) => 9,
            _ if case.is_headline() => 5,
            // The link sets the rate, whatever else the machine does.
            (Path::Wan(_), _) => 1,
            _ => 3,
        })
    }

    pub(crate) fn timing(&self, case: &Case) -> Timing {
        let millis = match (case.path, case.work) {
            (Path::Lan { .. }, Work::Flood { .. }) => [300, 700],
            (Path::Lan { .. }, Work::Calls(calls)) if calls.are_concurrent() => [300, 700],
            (Path::Lan { .. }, Work::Calls(_)) => [50, 300],
            (Path::Nic(_), _) => [1000, 1000],
            (Path::Wan(_) | Path::Slow { .. }, _) => [2000, 2000],
            (Path::Uplink | Path::Downlink | Path::Shared { .. }, _) => [1000, 2000],
        };
        let [warm_up, measure] = millis.map(Duration::from_millis);
        Timing { warm_up, measure: self.options.time_or(measure) }
    }
}
