//! Reads values as people type them, in settings and on the command line.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

/// `10s`, `1m30s`, `250ms`, or a number of seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    if has_months(text) {
        return Err(MONTHS.into());
    }
    long_duration(text)
}

pub(crate) const MONTHS: &str = "`M` stands for months: write `m` for minutes, or `d` for days";

/// Whether a time has the unit `M`.
pub(crate) fn has_months(text: &str) -> bool {
    text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M")
}

/// Like [`duration`], for times that may be months.
pub(crate) fn long_duration(text: &str) -> Result<Duration, String> {
    let text = &plain_spaces(text);
    // humantime takes neither a bare number nor `.5s`.
    let of = |(unit, seconds): (&str, f64)| {
        Duration::try_from_secs_f64(text.strip_suffix(unit)?.parse::<f64>().ok()? * seconds).ok()
    };
    let units = [("", 1.0), ("ms", 0.001), ("s", 1.0), ("m", 60.0)];
    let parsed = humantime::parse_duration(text).ok().or_else(|| units.into_iter().find_map(of));
    parsed.ok_or_else(|| "expected a duration such as 5s, 250ms or 1m30s".into())
}

/// `64`, `4MiB` or `10MB`. A bare `k`, `M` or `G` is binary.
pub fn size(text: &str) -> Result<u64, String> {
    let text = plain_spaces(text);
    check_point(&text)?;
    let binary = if text.ends_with(['k', 'K', 'm', 'M', 'g', 'G']) { "iB" } else { "" };
    let parsed = format!("{text}{binary}").parse::<bytesize::ByteSize>();
    parsed.map(|size| size.0).map_err(|_| "expected a size such as 64, 1k or 2MiB".into())
}

/// Refuses a count such as `1.000`, which many countries read as a thousand.
pub(crate) fn check_point(text: &str) -> Result<(), String> {
    if text.contains('.') && matches!(text.parse(), Ok(1.0..1000.0_f64)) {
        return Err("write the number without a point, which may separate thousands".into());
    }
    Ok(())
}

/// Trims, and replaces no-break spaces, which come with text that is copied from a web page.
fn plain_spaces(text: &str) -> String {
    text.trim().replace(char::is_whitespace, " ")
}

/// Names the first character of `text` that looks like a space or a quotation mark, and is none.
pub fn lookalike(text: &str) -> Option<String> {
    text.chars().find_map(|c| {
        let name = match c {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
            '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{feff}' => "a zero-width character",
            '\u{2018}'..='\u{201f}' => "a typographic quotation mark",
            _ if c.is_whitespace() && !c.is_ascii() => "a typographic space",
            _ => return None,
        };
        Some(format!("it contains {name} (U+{:04X}): retype it", u32::from(c)))
    })
}

/// `IP:PORT`, `NAME:PORT`, or `:PORT` for all IPv4 addresses. Blocks to look a name up, and prefers its IPv4 address.
pub fn listen(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim();
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    let parts = text.rsplit_once(':').filter(|(_, port)| !port.is_empty() && !port.ends_with(']'));
    let (host, port) = parts.ok_or("the port is missing: write HOST:PORT, or :PORT")?;
    let port = port.parse().map_err(|_| "the port must be a number up to 65535")?;
    if host.is_empty() {
        return Ok((IpAddr::from(Ipv4Addr::UNSPECIFIED), port).into());
    }
    // The system's resolver knows the names of interfaces.
    let zoned = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    if let Some(zoned) = zoned.filter(|host| host.contains('%')) {
        let found = (zoned, port).to_socket_addrs().ok().and_then(|mut all| all.next());
        return found.ok_or_else(|| "the zone after `%` is not an interface of this host".into());
    }
    if host.contains(':') {
        return Err("an IPv6 address must be in brackets: [::1]:4400".into());
    }
    let found =
        (host, port).to_socket_addrs().ok().and_then(|all| all.min_by_key(SocketAddr::is_ipv6));
    found.ok_or_else(|| "the host is neither an IP address nor a name that resolves".into())
}
