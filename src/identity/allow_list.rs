//! The names and URIs that a node admits.

use std::net::IpAddr;

use super::spiffe::trust_domain;
use super::{Naming, PeerIdentity, redact};
use crate::util::text::escape;
use crate::wire::address::Address;

#[derive(Debug, Clone, Default)]
pub(crate) struct AllowList(Vec<String>);

impl AllowList {
    pub(crate) fn extend(&mut self, entries: impl IntoIterator<Item = impl AsRef<str>>) {
        self.0.extend(entries.into_iter().map(|entry| entry.as_ref().trim().to_owned()));
    }

    /// The error says what the list is, or quotes its first malformed entry.
    pub(crate) fn check(&self) -> Result<(), String> {
        let is_pattern = |entry: &&String| match entry.contains("://") {
            true => !entry.strip_suffix("/*").unwrap_or(entry).contains(['*', ' ']),
            false => Address::new("any", entry.strip_prefix("*.").unwrap_or(entry), 1).is_ok(),
        };
        match self.0.iter().find(|entry| !is_pattern(entry)) {
            _ if self.0.is_empty() => Err("empty".into()),
            Some(entry) => Err(quote(entry)),
            None => Ok(()),
        }
    }

    pub(crate) fn has_spiffe_ids(&self) -> bool {
        self.0.iter().any(|entry| entry.starts_with("spiffe://"))
    }

    pub(super) fn admits(&self, peer: &PeerIdentity) -> bool {
        self.0.iter().any(|entry| matches(entry, peer))
    }

    /// A warning for each entry that can match no peer. `own`: the node's identity, once that is known.
    pub(super) fn warnings(&self, naming: &Naming, own: Option<&PeerIdentity>) -> Vec<String> {
        let own_domain = own.and_then(PeerIdentity::spiffe_id).and_then(trust_domain);
        let warning = |entry: &String| {
            let why = why_void(entry, *naming == Naming::Spiffe, own_domain)?;
            Some(format!("`allow`: {} matches no peer: {why}", quote(entry)))
        };
        self.0.iter().filter_map(warning).collect()
    }
}

fn quote(entry: &str) -> String {
    format!("`{}`", escape(&redact::name(entry)))
}

fn matches(entry: &str, peer: &PeerIdentity) -> bool {
    if entry.contains("://") {
        let parent = entry.strip_suffix('*').filter(|parent| parent.ends_with('/'));
        let is_below = |uri: &str| {
            let rest = parent.and_then(|parent| uri.strip_prefix(parent));
            // A valid SPIFFE ID has no segment `..`, and nothing that could be decoded to one.
            let may_leave = |rest: &str| rest.contains("..") && trust_domain(uri).is_none();
            rest.is_some_and(|rest| !rest.is_empty() && !may_leave(rest))
        };
        return peer.uris().iter().any(|uri| uri == entry || is_below(uri));
    }
    let is = |name: &str, host: &str| name.eq_ignore_ascii_case(host.trim_end_matches('.'));
    let mut names = peer.names().iter();
    match entry.strip_prefix("*.") {
        Some(parent) => names.any(|name| name.split_once('.').is_some_and(|(_, n)| is(n, parent))),
        // Not by a wildcard in the certificate, which another service may have.
        None => peer.covers(entry) && (entry.contains(':') || names.any(|name| is(name, entry))),
    }
}

fn why_void(entry: &str, only_svids: bool, own_domain: Option<&str>) -> Option<&'static str> {
    let Some((scheme, rest)) = entry.split_once("://") else {
        return match entry.strip_prefix("*.") {
            Some(parent) => (parent.parse::<IpAddr>().is_ok() || parent.contains(':'))
                .then_some("an IP address cannot have a wildcard"),
            None if super::bare_host(entry)
                .parse()
                .is_ok_and(|ip: IpAddr| ip != ip.to_canonical()) =>
            {
                Some("write an IPv4 address without `::ffff:`")
            }
            None => rustls::pki_types::ServerName::try_from(super::bare_host(entry))
                .is_err()
                .then_some("it is neither a DNS name nor an IP address"),
        };
    };
    if !scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c)) {
        return Some(
            "write one URI alone, without quotes or a label such as the `URI:` that openssl prints",
        );
    }
    let has_only_port = !rest.contains('/')
        && rest.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if has_only_port || scheme.to_ascii_lowercase().starts_with("akka") {
        return Some("it is a node's address. Write only its host");
    }
    if !scheme.eq_ignore_ascii_case("spiffe") {
        if rest.ends_with(',')
            || rest.contains(",DNS:")
            || rest.contains(',') && rest.contains("://")
        {
            return Some("write each name as an entry of its own, without commas");
        }
        return match entry.chars().all(|c| c.is_ascii_graphic()) {
            true => only_svids.then_some("an X.509-SVID has no URI other than its SPIFFE ID"),
            false => Some("a URI may contain only visible ASCII characters"),
        };
    }
    if entry == "spiffe://*" {
        return None;
    }
    let example = entry.strip_suffix("/*").map_or(entry.to_owned(), |parent| format!("{parent}/x"));
    match trust_domain(&example) {
        None if entry.ends_with('/') || entry.matches('/').count() == 2 => Some(
            "a SPIFFE ID needs a path without a trailing `/`. Use `/*` to match all paths below",
        ),
        None => Some(
            "a SPIFFE ID needs a lowercase scheme and trust domain, and only letters, digits, `.`, `-` and `_` between its slashes",
        ),
        Some(domain) => (only_svids && own_domain.is_some_and(|own| own != domain))
            .then_some("peers of another trust domain are always refused"),
    }
}
