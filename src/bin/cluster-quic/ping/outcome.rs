//! The results of a ping. Prints each step as it ends, or everything as JSON at the end.

use std::io::{self, Write};
use std::time::{Duration, SystemTime};

use cluster_quic::observability::{ConnectionInfo, LargePackets, LinkStats};
use cluster_quic::{Address, Identity, Incarnation};
use serde::Serialize;

use super::hint::{GREETING, TLS};
use crate::certificate::{Description, day};
use crate::failure::{Failure, verdict};
use crate::report::{Line, field, json, tame};

#[derive(Default, Serialize)]
pub(super) struct Outcome {
    ok: bool,
    address: String,
    steps: Vec<Line>,
    pub(super) resolved: Vec<String>,
    /// The socket address that answered a probe of QUIC.
    pub(super) answered: Option<String>,
    /// The QUIC versions that the server supports.
    #[serde(rename = "quic_versions")]
    pub(super) versions: Vec<u32>,
    /// The node's certificate.
    certificate: Option<Description>,
    node: Option<Node>,
    rtt_ms: Option<Rtt>,
    connection: Option<Connection>,
    #[serde(skip)]
    as_json: bool,
    /// A signal has ended the command early.
    #[serde(skip)]
    pub(super) interrupted: bool,
    /// The reader of the output has closed it. The exit code still says whether the node was reached.
    #[serde(skip)]
    pub(super) unread: bool,
}

#[derive(Serialize)]
struct Node {
    incarnation: u64,
    wire_version: u16,
    alpn: String,
    /// How many tell lanes the node uses for sending.
    tell_lanes: u8,
    /// How many unread bytes the node holds for each lane.
    stream_window: u64,
    /// The address of the temporary node that pinged it.
    pinged_by: String,
}

#[derive(Serialize)]
struct Rtt {
    sent: u32,
    answered: usize,
    min: Option<f64>,
    avg: Option<f64>,
    max: Option<f64>,
}

#[derive(Serialize)]
struct Connection {
    smoothed_rtt_ms: f64,
    carrier: &'static str,
    mtu: u16,
    large_packets: &'static str,
    sent_packets: u64,
    lost_packets: u64,
    /// These two are what the dial offered first, which every node of this library accepts.
    /// This and the key exchange are what `ping` offers first. quinn does not report what the node has chosen.
    cipher_suite: String,
    key_exchange: String,
}

/// The probes sent so far, and the round-trip times of those that were answered.
#[derive(Debug, Default)]
pub(super) struct Probes {
    sent: u32,
    answered: Vec<Duration>,
}

impl Probes {
    pub(super) fn add(&mut self, answered: Option<Duration>) {
        self.sent += 1;
        self.answered.extend(answered);
    }

    /// Shortest, mean and longest.
    fn figures(&self) -> Option<[Duration; 3]> {
        let count = u32::try_from(self.answered.len()).ok()?;
        let sum: Duration = self.answered.iter().sum();
        let (min, max) = (self.answered.iter().min()?, self.answered.iter().max()?);
        Some([*min, sum / count, *max])
    }
}

impl Outcome {
    pub(super) fn new(address: &Address, as_json: bool) -> Self {
        Self { address: address.to_string(), as_json, ..Self::default() }
    }

    fn printed(&mut self, result: io::Result<()>) -> io::Result<()> {
        self.unread |= matches!(&result, Err(error) if error.kind() == io::ErrorKind::BrokenPipe);
        if self.unread { Ok(()) } else { result }
    }

    pub(super) fn begin(&mut self, ours: &Description) -> io::Result<()> {
        if self.as_json {
            return Ok(());
        }
        let text = format!("{}, with the certificate of {}\n", self.address, ours.subject);
        self.printed(writeln!(io::stdout(), "{text}"))
    }

    pub(super) fn line(&mut self, line: Line) -> io::Result<()> {
        if !self.as_json {
            self.printed(line.print(&mut io::stdout().lock()))?;
        }
        self.steps.push(line);
        Ok(())
    }

    /// Reports the node's certificate.
    pub(super) fn shown(&mut self, theirs: Description, trusted: bool) -> io::Result<()> {
        let text = format!(
            "{}, for {}\n{}\nissued by {}",
            theirs.subject,
            theirs.names_text(),
            theirs.validity(),
            theirs.issuer
        );
        self.certificate = Some(theirs);
        self.line(if trusted {
            Line::good(TLS, text)
        } else {
            Line::note("cert", format!("the node presents {text}"))
        })
    }

    pub(super) fn associated(
        &mut self,
        shown: &ConnectionInfo,
        incarnation: Option<Incarnation>,
        own: &Address,
    ) -> io::Result<()> {
        self.ok = true;
        let incarnation = incarnation.unwrap_or(Incarnation(0));
        let leaf = shown.certificates.first();
        if let Some(theirs) = leaf.and_then(|der| Description::of(der, SystemTime::now()).ok()) {
            self.shown(theirs, true)?;
        }
        self.line(Line::good(
            GREETING,
            format!(
                "it is {},\nincarnation {incarnation}{}",
                self.address,
                started(incarnation, SystemTime::now())
            ),
        ))?;
        self.line(Line::good(
            "lanes",
            format!(
                "control, gossip and {} tell lanes from the node, each with a window of {} KiB",
                shown.tell_lanes,
                shown.stream_window / 1024
            ),
        ))?;
        self.node = Some(Node {
            incarnation: incarnation.0,
            wire_version: 1,
            alpn: tame(&shown.protocol),
            tell_lanes: shown.tell_lanes,
            stream_window: shown.stream_window,
            pinged_by: own.to_string(),
        });
        Ok(())
    }

    pub(super) fn measured(&mut self, probes: &Probes, link: Option<&LinkStats>) -> io::Result<()> {
        let figures = probes.figures();
        let figures = figures.map(|figures| figures.map(rounded));
        let millis = |n: usize| figures.map(|figures| figures[n]);
        self.rtt_ms = Some(Rtt {
            sent: probes.sent,
            answered: probes.answered.len(),
            min: millis(0),
            avg: millis(1),
            max: millis(2),
        });
        let [cipher_suite, key_exchange] = Identity::first_choices();
        self.connection = link.map(|link| Connection {
            cipher_suite,
            key_exchange,
            smoothed_rtt_ms: rounded(link.rtt),
            carrier: link.carrier.kind(),
            mtu: link.mtu,
            large_packets: large_packets(link).0,
            sent_packets: link.sent_packets,
            lost_packets: link.lost_packets,
        });
        let printed =
            if self.as_json { Ok(()) } else { self.print_measured(probes, figures, link) };
        self.printed(printed)
    }

    fn print_measured(
        &self,
        probes: &Probes,
        figures: Option<[f64; 3]>,
        link: Option<&LinkStats>,
    ) -> io::Result<()> {
        let out = &mut io::stdout().lock();
        writeln!(out)?;
        let (answered, sent) = (probes.answered.len(), probes.sent);
        let rtt = match figures {
            Some([min, avg, max]) => format!("min {min:?} / avg {avg:?} / max {max:?} ms, "),
            None => String::new(),
        };
        if sent > 0 || link.is_none() {
            field(out, "RTT", &format!("{rtt}{answered} of {sent} probes answered"))?;
        }
        if let Some(link) = link {
            let text =
                format!("{} ms, QUIC's smoothed estimate after the handshake", rounded(link.rtt));
            field(out, if sent > 0 { "" } else { "RTT" }, &text)?;
            field(out, "carrier", &link.carrier.kind().to_uppercase())?;
        }
        if let Some(link) =
            link.filter(|link| link.carrier == cluster_quic::observability::Carrier::Udp)
        {
            field(out, "MTU", &format!("{} bytes of UDP payload, as discovered so far", link.mtu))?;
            field(out, "", large_packets(link).1)?;
        }
        let alpn = self.node.as_ref().map_or("", |node| node.alpn.as_str());
        field(out, "TLS", &format!("version 1.3, ALPN {alpn}"))?;
        field(out, "QUIC", "version 1")
    }

    pub(super) fn end(&self) -> Result<(), Failure> {
        let printed = if self.as_json { json(&mut io::stdout().lock(), self) } else { Ok(()) };
        let verdict = verdict(printed, self.ok);
        if self.interrupted { Err(Failure::wrong("interrupted")) } else { verdict }
    }
}

/// For JSON, and for people.
fn large_packets(link: &LinkStats) -> (&'static str, &'static str) {
    match link.large_packets {
        LargePackets::InUse => ("in-use", "large packets are in use"),
        LargePackets::Available => ("available", "large packets are available for bulk traffic"),
        _ => ("off", "large packets are off at one end"),
    }
}

/// Returns when the node was started. Incarnations are usually start times, but may be any number: then it returns
/// an empty text.
fn started(incarnation: Incarnation, now: SystemTime) -> String {
    const PLAUSIBLE: Duration = Duration::from_secs(1_577_836_800);
    let begin = SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(incarnation.0));
    let plausible =
        begin.filter(|begin| *begin > SystemTime::UNIX_EPOCH + PLAUSIBLE && *begin <= now);
    plausible.map_or_else(String::new, |begin| format!(", up since {}", day(begin)))
}

/// Converts to milliseconds, rounded to two decimal places.
fn rounded(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e5).round() / 1e2
}

/// `0.12 ms`.
pub(super) fn ms(time: Duration) -> String {
    format!("{:.2} ms", time.as_secs_f64() * 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_are_summed_up() {
        let mut probes = Probes::default();
        assert_eq!(probes.figures(), None);
        for millis in [Some(3), None, Some(1), Some(8)] {
            probes.add(millis.map(Duration::from_millis));
        }
        assert_eq!((probes.sent, probes.answered.len()), (4, 3));
        assert_eq!(probes.figures(), Some([1, 4, 8].map(Duration::from_millis)));
    }

    #[test]
    fn only_a_plausible_incarnation_is_shown_as_a_start_time() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let at = |micros| started(Incarnation(micros), now);
        assert_eq!(at(1_700_000_000_000_000), ", up since 2023-11-14 22:13 UTC");
        assert_eq!(at(1_900_000_000_000_000), "", "in the future");
        assert_eq!(at(7), "", "too small for a time");
    }
}
