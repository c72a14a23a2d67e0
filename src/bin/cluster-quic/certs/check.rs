//! `certs check`: prints what the library's validator finds in the files and settings of a node.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use cluster_quic::certs::Naming;
use cluster_quic::cli_support::{self, Issuer, Part, Report};
use cluster_quic::{ClusterSecret, Config, ConfigError, Identity, IdentityFiles, Settings};
use serde::Serialize;

use super::contents::{Contents, Kind};
use crate::certificate::Description;
use crate::failure::{Failure, verdict};
use crate::report::{Line, json};

/// How long before a certificate expires the command recommends to renew it.
const SOON: Duration = Duration::from_hours(7 * 24);

#[derive(Serialize)]
struct Output<'a> {
    ok: bool,
    checks: &'a [Line],
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<Description>,
}

pub(super) fn run(
    files: &IdentityFiles,
    settings: &Settings,
    names: &[String],
    as_json: bool,
) -> Result<(), Failure> {
    let now = SystemTime::now();
    let mut read = files.paths().map(Contents::read);
    let mut lines = Vec::from_iter(put_in_order(&mut read, now));
    let report = Report::of(read.each_ref().map(|file| &*file.path), now);
    let leaf = read[0].certificates.first().and_then(|der| Description::of(der, now).ok());
    lines.extend(describe(&report, &read, leaf.as_ref(), names, now));
    if let Some(identity) = &report.identity {
        lines.extend(match identity.check_handshake() {
            Ok(()) => Some(Line::good("TLS", "two nodes with these files complete the handshake")),
            Err(_) if lines.iter().any(|line| line.what == "issuer" && line.is_wrong()) => None,
            Err(failure) => {
                Some(Line::wrong("node", format!("a node would reject these files: {failure}")))
            }
        });
        lines.extend(identity.warnings().iter().map(|warning| Line::wrong("files", warning)));
        lines.extend(check_settings(identity, settings));
    }
    conclude(&lines, leaf, as_json)
}

/// A secret covers every name, so only the settings and the mode of its `file` can be wrong.
pub(super) fn run_with_secret(
    secret: &ClusterSecret,
    file: Option<PathBuf>,
    settings: &Settings,
    as_json: bool,
) -> Result<(), Failure> {
    let mut lines = vec![Line::good("secret", "it is a complete, generated secret")];
    lines.extend(file.and_then(|file| access("secret", &Contents::read(&file))));
    match config_of(settings).map(|config| secret.identity(&config)) {
        Ok(Ok(identity)) => lines.extend(check_settings(&identity, settings)),
        Ok(Err(error)) => lines.push(Line::wrong("names", error.to_string())),
        Err(error) => lines.push(Line::wrong("settings", error.to_string())),
    }
    conclude(&lines, None, as_json)
}

fn conclude(lines: &[Line], leaf: Option<Description>, as_json: bool) -> Result<(), Failure> {
    let ok = lines.iter().all(|line| !line.is_wrong());
    let out = &mut io::stdout().lock();
    let printed = match as_json {
        true => json(out, &Output { ok, checks: lines, certificate: leaf }),
        false => print(out, lines),
    };
    verdict(printed, ok)
}

fn print(out: &mut impl Write, lines: &[Line]) -> io::Result<()> {
    for line in lines {
        line.print(out)?;
    }
    match lines.iter().filter(|line| line.is_wrong()).count() {
        0 => writeln!(out, "\nAll checks passed."),
        1 => writeln!(out, "\n1 check failed."),
        n => writeln!(out, "\n{n} checks failed."),
    }
}

/// Sorts the files into certificate, key and CA bundle, and says so if the user gave them to the wrong options.
fn put_in_order(files: &mut [Contents; 3], now: SystemTime) -> Option<Line> {
    const ORDER: [Kind; 3] = [Kind::Node, Kind::Key, Kind::Ca];
    let kinds = files.each_ref().map(|file| file.kind(now));
    if kinds == ORDER || !ORDER.iter().all(|kind| kinds.contains(kind)) {
        return None;
    }
    files.sort_by_key(|file| ORDER.iter().position(|kind| *kind == file.kind(now)));
    let [cert, key, ca] = files.each_ref().map(Contents::name);
    let text = format!(
        "the files are swapped: {cert} is the node's certificate, {key} the private key, {ca} the CA"
    );
    Some(Line::wrong("files", text).hint(format!("--cert {cert} --key {key} --ca {ca}")))
}

/// For each part its faults, or else what it holds.
fn describe(
    report: &Report,
    [cert, key, ca]: &[Contents; 3],
    leaf: Option<&Description>,
    hosts: &[String],
    now: SystemTime,
) -> Vec<Line> {
    let part = |part: Part, what, good: Option<Line>| {
        let faults = report.faults.iter().filter(|(of, _)| *of == part);
        let faults: Vec<_> =
            faults.map(|(_, error)| Line::wrong(what, error.to_string())).collect();
        if faults.is_empty() { Vec::from_iter(good) } else { faults }
    };
    let subject = |leaf: &Description| format!("{}: {}", cert.name(), leaf.subject);
    let mut lines = part(Part::Chain, "cert", leaf.map(|leaf| Line::good("cert", subject(leaf))));
    lines.extend(access("key", key));
    let belongs = Line::good("key", format!("{} belongs to the certificate", key.name()));
    lines.extend(part(Part::Key, "key", leaf.map(|_| belongs)));
    lines.extend(part(Part::Bundle, "CA", None));
    lines.extend(report.expired_cas.iter().map(|text| Line::note("CA", text)));
    // The validator looks no further at a CA's certificate, or one of version 1.
    let Some(leaf) = leaf.filter(|leaf| !leaf.ca && leaf.version > 1) else { return lines };
    if report.faults.iter().all(|(part, _)| *part != Part::Bundle) {
        lines.extend(report.issuer.map(|issuer| of_issuer(issuer, leaf, cert, ca, now)));
    }
    let dates = match leaf.until < now + SOON {
        true => Line::note("dates", leaf.validity())
            .hint("renew it; a running node reloads it without a restart"),
        false => Line::good("dates", leaf.validity()),
    };
    lines.extend(part(Part::Dates, "dates", Some(dates)));
    let usages = Line::good("usages", "client and server authentication");
    lines.extend(part(Part::Usages, "usages", Some(usages)));
    let names = hosts.is_empty().then(|| Line::good("names", leaf.names_text()));
    lines.extend(part(Part::Names, "names", names));
    lines.extend(hosts.iter().map(|host| match cli_support::covers(&cert.certificates[0], host) {
        Ok(()) => Line::good("names", format!("{host} is covered")),
        Err(mismatch) => Line::wrong("names", mismatch.to_string()),
    }));
    lines
}

/// Without one, the host comes from the command line or the program.
fn has_host(settings: &Settings) -> bool {
    settings.advertise_host.is_some()
        || settings.bind.is_some_and(|bind| !bind.ip().is_unspecified())
}

fn config_of(settings: &Settings) -> Result<Config, ConfigError> {
    let builder = settings.builder("check");
    if has_host(settings) { builder } else { builder.advertise_host("localhost") }.build()
}

/// Builds the configuration, and checks the certificate against it as a node does when it binds.
fn check_settings(identity: &Identity, settings: &Settings) -> Vec<Line> {
    let by_host = settings.naming.as_ref().is_none_or(|naming| *naming == Naming::Host);
    let config = match config_of(settings) {
        Ok(config) => config,
        Err(error) => return vec![Line::wrong("settings", error.to_string())],
    };
    let warnings = cli_support::warnings(&config, identity).into_iter();
    let mut lines: Vec<_> = warnings.map(|warning| Line::wrong("settings", warning)).collect();
    if has_host(settings) || !by_host {
        let refusal = cli_support::check_binding(&config, identity).err();
        lines.extend(refusal.map(|error| Line::wrong("names", error.to_string())));
    } else if identity.names().is_empty() {
        lines.push(Line::note("names", "it names no host, so nodes need the setting `naming`"));
    }
    lines
}

/// Reports if others than its owner can read or write a private key or a secret, by its Unix permission bits.
fn access(what: &'static str, file: &Contents) -> Option<Line> {
    let (name, mode) = (file.name(), file.mode?);
    if mode & 0o027 != 0 {
        let text = format!("{name} is readable or writable by other users (mode {mode:04o})");
        return Some(Line::note(what, text).hint(format!("chmod 600 {name}")));
    }
    // Kubernetes mounts secrets like this for processes that do not run as root (fsGroup), so it is only a note.
    (mode & 0o040 != 0).then(|| {
        let text = format!("{name} can be read by its group (mode {mode:04o})");
        Line::note(what, text).hint("make sure that only the node's user is in that group")
    })
}

fn of_issuer(
    issuer: Issuer,
    leaf: &Description,
    cert: &Contents,
    ca: &Contents,
    now: SystemTime,
) -> Line {
    match issuer {
        Issuer::Trusted => Line::good("issuer", format!("signed by {}", leaf.issuer)),
        Issuer::Unknown => {
            let cas = ca.certificates.iter().filter_map(|der| Description::of(der, now).ok());
            let text = format!(
                "not signed by a CA of {}: its issuer is {}, the bundle has {}",
                ca.name(),
                leaf.issuer,
                cas.map(|ca| ca.subject).collect::<Vec<_>>().join("; ")
            );
            Line::wrong("issuer", text).hint(format!(
                "pass that issuer's certificate as --ca, or have the certificate issued by the \
                 bundle's CA; if there is an intermediate, add it to {}",
                cert.name()
            ))
        }
        Issuer::OtherKey => {
            let text = format!(
                "not signed by the CA of {}: the name is the same, {}, but the key differs",
                ca.name(),
                leaf.issuer
            );
            Line::wrong("issuer", text)
                .hint("the CA was probably recreated; reissue the certificate with it")
        }
    }
}
