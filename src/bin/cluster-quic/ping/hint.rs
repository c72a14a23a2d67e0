//! Explains why a dial failed: at which step, and what to do about it.

use std::time::Duration;

use cluster_quic::Address;
use cluster_quic::errors::{
    AssociationError as E, CertificateFailure, CertificateProblem as P, Side,
};
use cluster_quic::options::Tcp;

use crate::certificate::Description;
use crate::report::{Line, tame};

/// The facts from which `ping` explains a failed dial.
pub(super) struct Known<'a> {
    /// The address that was dialled.
    pub(super) address: &'a Address,
    pub(super) cluster: &'a str,
    pub(super) tcp: Tcp,
    /// Whether a QUIC server has answered the probe.
    pub(super) answered: bool,
    /// The node's certificate, if it has shown one.
    pub(super) theirs: Option<&'a Description>,
    /// This side's certificate.
    pub(super) ours: &'a Description,
}

pub(super) const TLS: &str = "TLS";
pub(super) const GREETING: &str = "greeting";

pub(super) fn explain(error: &E, known: &Known<'_>) -> Line {
    let said = tame(&error.to_string());
    match error {
        E::Resolve { .. } => Line::wrong("name", said).hint(NO_NAME),
        E::NoAnswer(limit) if known.answered => Line::wrong(
            TLS,
            format!("QUIC responds, but the handshake timed out after {}", seconds(*limit)),
        )
        .hint(
            "the node is busy with other handshakes or paused, or the path drops full-sized packets: \
             try again, or raise --timeout",
        ),
        E::PortClosed => Line::wrong("QUIC", said).hint("check the port number, and that the node is running"),
        E::NoRoute(_) => Line::wrong("QUIC", said).hint("check this host's addresses and routes"),
        E::OtherSource(_) => Line::wrong("QUIC", said).hint("between containers, use a network that they share"),
        E::TcpConnect(_) => Line::wrong("QUIC", said)
            .hint("nothing listens on that TCP port, or the node's `tcp` setting is off"),
        E::NoAnswer(limit) => Line::wrong("QUIC", no_answer(*limit)).hint(match known.tcp {
            Tcp::Off => SILENCE,
            _ => SILENCE_OVER_TCP,
        }),
        E::GreetingTimeout(limit) => Line::wrong(
            GREETING,
            format!("the TLS handshake succeeded, but the hello exchange timed out after {}", seconds(*limit)),
        )
        .hint("its process hangs or is very busy, or something other than cluster-quic listens there"),
        E::Certificate(failure) => certificate(failure, known),
        E::Version(_) => Line::wrong(TLS, said).hint(format!(
            "this is cluster-quic {}: use the CLI of the version that the node runs. Or something \
             other than cluster-quic listens there",
            env!("CARGO_PKG_VERSION")
        )),
        E::NoCommonAlgorithm(_) => Line::wrong(TLS, said).hint("the CLI has only the default algorithms of aws-lc"),
        E::Cluster(_) => cluster(&said, known),
        E::Claim(_) => claim(&said),
        E::Refused(text) if text.contains("max_peers") => Line::wrong(GREETING, said)
            .hint("the node has reached its peer limit: try later, or raise max_peers"),
        E::Connection(text) if text.contains("refused to accept") => Line::wrong(TLS, said)
            .hint("the node is not accepting connections at the moment: try again"),
        E::Quarantined | E::Stale { .. } | E::Outdated(_) => {
            Line::wrong(GREETING, said).hint(EARLIER_LIFE)
        }
        E::Goodbye | E::ShuttingDown => {
            Line::wrong(GREETING, said).hint("the node is shutting down: ping it again after its restart")
        }
        E::Superseded => Line::wrong(GREETING, said)
            .hint("another ping with this certificate took the same address: try again"),
        E::TimedOut | E::Unheard | E::Reset => Line::wrong(GREETING, said)
            .hint("the node or the network path failed during the exchange: try again"),
        _ => Line::wrong(GREETING, said).hint("see the node's log for details"),
    }
}

const EARLIER_LIFE: &str = "the node refuses this ping's address as stale or quarantined: ping \
    again, which picks another address";

pub(super) const NO_NAME: &str =
    "check the spelling, and that this machine's resolver (DNS, /etc/hosts) knows the name";

pub(super) const PORT_UNREACHABLE: &str = "nothing listens on that UDP port, or a firewall rejects \
    it: check that the node is running on that port. A forwarded port needs --tcp only";

pub(super) const UNREACHABLE: &str = "no route to that address: check routes and firewalls";

pub(super) const SILENCE: &str = "the host is down, the process is paused, or a firewall drops UDP: \
    check the address, and that UDP is allowed in both directions. If it is blocked, set `tcp` on \
    the node, and use --tcp";

const SILENCE_OVER_TCP: &str = "the host is down, the process is paused, or a firewall drops TCP: \
     check the address, that TCP is allowed to that port, and that the node has `tcp` set";

pub(super) fn no_answer(limit: Duration) -> String {
    format!("no response within {}", seconds(limit))
}

fn certificate(failure: &CertificateFailure, known: &Known<'_>) -> Line {
    let detail = failure.detail.as_deref().map(|detail| format!(" ({})", tame(detail)));
    let detail = detail.unwrap_or_default();
    match failure.by {
        _ if failure.problem == P::WrongSecret => Line::wrong(TLS, failure.to_string()).hint(
            "pass the cluster's secret with --secret-file, or its certificates if it has no secret",
        ),
        Side::Us => refused_here(&failure.problem, &detail, known),
        Side::Peer => refused_there(&failure.problem, &detail, known),
    }
}

/// Explains why this side refuses the node's certificate.
fn refused_here(problem: &P, detail: &str, known: &Known<'_>) -> Line {
    let host = known.address.host();
    let issuer = known.theirs.map(|theirs| theirs.issuer.as_str());
    let of_issuer = issuer.map_or(String::new(), |issuer| format!(", {issuer},"));
    let (text, hint) = match problem {
        P::UnknownIssuer | P::BadSignature => (
            format!(
                "this side does not trust the node's certificate: its issuer{of_issuer} is not in --ca"
            ),
            "pass the CA bundle of the node's cluster as --ca, or check that the right node listens there"
                .into(),
        ),
        P::NameMismatch | P::NameMismatchOrMalformed => {
            let names = known.theirs.map_or_else(String::new, Description::names_text);
            let only = if names.is_empty() { detail.to_owned() } else { format!(", only {names}") };
            (
                format!("the node's certificate does not cover {host}{only}"),
                format!(
                    "dial it by a name that the certificate covers, or issue the node's \
                     certificate again with {host} among its names"
                ),
            )
        }
        P::Expired => (
            format!("the node's certificate has expired{detail}"),
            "reissue it; a running node reloads it without a restart".into(),
        ),
        P::NotYetValid | P::ExpiredOrNotYetValid => (
            format!("the node's certificate is not valid now{detail}"),
            "compare this machine's clock with the issuing machine's".into(),
        ),
        P::WrongUsage => (
            "the node's certificate does not allow server authentication".to_owned(),
            "issue it with the extended key usages serverAuth and clientAuth".into(),
        ),
        other => (
            format!(
                "this side refuses the node's certificate: {}{detail}",
                tame(&other.to_string())
            ),
            "inspect it with `cluster-quic certs show` on the node".into(),
        ),
    };
    Line::wrong(TLS, text).hint(hint)
}

/// Explains why the node refuses this side's certificate.
fn refused_there(problem: &P, detail: &str, known: &Known<'_>) -> Line {
    let ours = &known.ours.subject;
    let (text, hint) = match problem {
        P::UnknownIssuer | P::BadSignature => (
            format!(
                "the node does not trust this side's certificate, {ours}: its CA bundle lacks the \
                 issuer, {}",
                known.ours.issuer
            ),
            "pass a certificate of the node's CA as --cert, or add this issuer to the node's bundle",
        ),
        P::Expired | P::NotYetValid | P::ExpiredOrNotYetValid => (
            format!(
                "the node considers this side's certificate, {}, expired or not yet valid{detail}",
                known.ours.validity()
            ),
            "compare the two machines' clocks",
        ),
        P::WrongUsage => (
            format!("this side's certificate, {ours}, does not allow client authentication"),
            "issue it with the extended key usages serverAuth and clientAuth",
        ),
        other => (
            format!(
                "the node refuses this side's certificate, {ours}: {}{detail}",
                tame(&other.to_string())
            ),
            "see the node's log; `cluster-quic certs check` checks this side's files",
        ),
    };
    Line::wrong(TLS, text).hint(hint)
}

/// Explains that the node is in another cluster. `said` is the node's message, which names first the cluster that
/// was asked for, and then the node's own.
fn cluster(said: &str, known: &Known<'_>) -> Line {
    let theirs = said.rsplit('`').nth(1).filter(|name| !name.is_empty() && *name != known.cluster);
    let asked = known.cluster;
    let Some(theirs) = theirs else {
        return Line::wrong(GREETING, said).hint("name its system in ADDRESS, or pass --cluster");
    };
    let (host, port) = (known.address.host(), known.address.port());
    let hint = match Address::new(theirs, host, port) {
        Ok(address) => {
            format!("ping {address}, or pass --cluster {theirs} if its system has another name")
        }
        Err(_) => format!("give --cluster '{theirs}'"),
    };
    let text = format!("the node belongs to another cluster: `{theirs}`, not `{asked}`");
    Line::wrong(GREETING, text).hint(hint)
}

/// Explains that the node has another address. `said` is the node's message, which may name that address.
fn claim(said: &str) -> Line {
    let own = said.rsplit_once("but this is ").map(|(_, own)| own.trim());
    match own.and_then(|own| own.parse::<Address>().ok()) {
        Some(own) => {
            Line::wrong(GREETING, format!("the node advertises a different address: {own}")).hint(
                format!("ping {own}: a node accepts connections only for its advertised address"),
            )
        }
        None => {
            Line::wrong(GREETING, said).hint("compare the address with what the node advertises")
        }
    }
}

/// `5 s`, `0.25 s`.
fn seconds(time: Duration) -> String {
    format!("{} s", time.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster_quic::DevCa;
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    use std::time::SystemTime;

    fn explained(error: &E, answered: bool) -> Line {
        explained_with(Tcp::Off, error, answered)
    }

    fn explained_with(tcp: Tcp, error: &E, answered: bool) -> Line {
        let issued = DevCa::new("test").unwrap().issue(&["a.test"]).unwrap();
        let der = CertificateDer::from_pem_slice(issued.chain.as_bytes()).unwrap();
        let ours = Description::of(&der, SystemTime::now()).unwrap();
        let address = "akka.quic://asked@a.test:7".parse().unwrap();
        let cluster = "asked";
        explain(
            error,
            &Known { address: &address, cluster, tcp, answered, theirs: None, ours: &ours },
        )
    }

    #[test]
    fn every_failure_of_a_dial_has_a_step_and_a_hint() {
        let text = || "some words".to_owned();
        let limit = Duration::from_secs(5);
        let all = [
            (E::NoAnswer(limit), "QUIC"),
            (E::GreetingTimeout(limit), GREETING),
            (E::Version(text()), TLS),
            (E::Cluster(text()), GREETING),
            (E::Claim(text()), GREETING),
            (E::Outdated(text()), GREETING),
            (E::Quarantined, GREETING),
            (E::Refused("too many peers: the limit of max_peers".into()), GREETING),
            (E::Connection("the server refused to accept a new connection".into()), TLS),
            (E::TimedOut, GREETING),
            (E::Unheard, GREETING),
            (E::Reset, GREETING),
            (E::Goodbye, GREETING),
            (E::Superseded, GREETING),
        ];
        for (error, step) in all {
            let line = explained(&error, false);
            assert_eq!(line.what, step, "{error}");
            assert!(line.is_wrong() && line.hint.is_some(), "{error}");
        }
        assert_eq!(explained(&E::NoAnswer(limit), true).what, TLS, "QUIC answered");
    }

    #[test]
    fn tcp_is_suggested_only_while_off() {
        let hint = |tcp| explained_with(tcp, &E::NoAnswer(Duration::ZERO), false).hint.unwrap();
        assert!(hint(Tcp::Off).contains("use --tcp"));
        for hint in [Tcp::Fallback, Tcp::Only].map(hint) {
            assert!(!hint.contains("UDP") && !hint.contains("--tcp"), "{hint}");
        }
    }

    #[test]
    fn the_hint_names_the_cluster_or_address_that_the_node_reports() {
        let cluster = "the peer says: `asked`, and this node to `real`".to_owned();
        let hint = explained(&E::Cluster(cluster), true).hint.unwrap();
        assert!(hint.starts_with("ping akka.quic://real@a.test:7"), "{hint}");
        let claim = "the peer says: dialled as akka.quic://asked@a.test:7, but this is \
                     akka.quic://asked@b.test:8";
        let hint = explained(&E::Claim(claim.into()), true).hint.unwrap();
        assert!(hint.starts_with("ping akka.quic://asked@b.test:8"), "{hint}");
        // A peer can send any text.
        for odd in ["", "``", "`asked`", "but this is \u{1b}[2J"] {
            for error in [E::Cluster(odd.into()), E::Claim(odd.into())] {
                let line = explained(&error, true);
                assert!(line.hint.is_some());
                assert!(!line.text.contains('\u{1b}'), "{line:?}");
            }
        }
    }
}
