//! `certs check`: the library decides whether two nodes with these files can connect. The checks here describe the files, and
//! list further faults beside the one that the library stops at.

use std::io::{self, Write};
use std::time::{Duration, SystemTime};

use cluster_quic::{
    BindError, ClusterTransport, Config, Identity, IdentityError, Naming, Runtime, Settings,
};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use serde::Serialize;

use super::contents::{Contents, Kind};
use super::trust::{self, Trust};
use crate::certificate::Description;
use crate::failure::{Failure, verdict};
use crate::identity::Files;
use crate::report::{Line, Mark, json};

/// How long before a certificate expires the command recommends to renew it.
const SOON: Duration = Duration::from_secs(7 * 86_400);

#[derive(Serialize)]
struct Report<'a> {
    ok: bool,
    checks: &'a [Line],
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<Description>,
}

pub(super) fn run(
    files: &Files,
    settings: &Settings,
    names: &[String],
    as_json: bool,
) -> Result<(), Failure> {
    let now = SystemTime::now();
    let read = [&files.cert, &files.key, &files.ca].map(|path| Contents::read(path));
    let mut lines = Vec::new();
    let (cert, key, ca) = in_order(read, now, &mut lines);
    let mut described = Vec::new();
    let leaf = check(&cert, &key, &ca, names, now, &mut described);
    let loaded = Identity::from_pem_files(&cert.path, &key.path, &ca.path);
    let naming = loaded.as_ref().ok().and_then(|identity| check_naming(identity, settings));
    judge(loaded, &mut described);
    described.extend(naming);
    lines.extend(described);
    let ok = lines.iter().all(|line| !line.is_wrong());
    let out = &mut io::stdout().lock();
    let printed = match as_json {
        true => json(out, &Report { ok, checks: &lines, certificate: leaf }),
        false => print(out, &lines),
    };
    verdict(printed, ok)
}

/// Starts a node on loopback, to see whether the certificate suits `naming`.
fn check_naming(identity: &Identity, settings: &Settings) -> Option<Line> {
    let naming = settings.naming.clone().unwrap_or_default();
    if naming == Naming::Host {
        let text = "it names no host, so nodes need the setting `naming`";
        return identity
            .names()
            .is_empty()
            .then(|| Line { mark: Mark::Note, ..Line::wrong("names", text) });
    }
    let config = Config::builder("check")
        .naming(naming)
        .runtime(Runtime::Dedicated { threads: 1 })
        .build()
        .ok()?;
    let error = ClusterTransport::bind(config, identity).err()?;
    matches!(error, BindError::Naming { .. }).then(|| Line::wrong("names", error.to_string()))
}

/// Makes `lines` agree with what a node does with the files.
fn judge(loaded: Result<Identity, IdentityError>, lines: &mut Vec<Line>) {
    let refusal = match loaded {
        Ok(identity) => {
            let refusal = identity.check_handshake().err();
            if refusal.is_none() {
                // Only the command line knows the hosts.
                let harmless =
                    lines.iter_mut().filter(|line| line.is_wrong() && line.what != "names");
                harmless.for_each(|line| line.mark = Mark::Note);
                lines.push(Line::good("TLS", "two nodes with these files complete the handshake"));
            }
            lines.extend(identity.warnings().iter().map(|warning| Line::wrong("files", warning)));
            refusal.map(|failure| failure.to_string())
        }
        // The library knows the cause of these, where the lines would guess.
        Err(
            error @ (IdentityError::Refused { .. }
            | IdentityError::LeafIsCa { .. }
            | IdentityError::NotACa { .. }),
        ) => {
            let what = if matches!(error, IdentityError::NotACa { .. }) { "CA" } else { "cert" };
            lines
                .retain(|line| line.what != "issuer" && (!line.is_wrong() || line.what == "dates"));
            lines.push(Line::wrong(what, error.to_string()));
            None
        }
        Err(error) => Some(error.to_string()),
    };
    if let Some(refusal) = refusal.filter(|_| !lines.iter().any(Line::is_wrong)) {
        lines.push(Line::wrong("node", format!("a node refuses them: {refusal}")));
    }
}

fn print(out: &mut impl Write, lines: &[Line]) -> io::Result<()> {
    for line in lines {
        line.print(out)?;
    }
    match lines.iter().filter(|line| line.is_wrong()).count() {
        0 => writeln!(out, "\nA node can work with these."),
        1 => writeln!(out, "\nOne thing is wrong."),
        n => writeln!(out, "\n{n} things are wrong."),
    }
}

/// Returns the certificate, the key and the CA bundle in this order, even if the user gave them to the wrong
/// options.
fn in_order(
    [cert, key, ca]: [Contents; 3],
    now: SystemTime,
    lines: &mut Vec<Line>,
) -> (Contents, Contents, Contents) {
    let kinds = [&cert, &key, &ca].map(|contents| contents.kind(now));
    if kinds == [Kind::Node, Kind::Key, Kind::Ca] {
        return (cert, key, ca);
    }
    let place = |kind| kinds.iter().position(|k| *k == kind);
    let (Some(node), Some(private), Some(bundle)) =
        (place(Kind::Node), place(Kind::Key), place(Kind::Ca))
    else {
        return (cert, key, ca);
    };
    let mut given = [Some(cert), Some(key), Some(ca)];
    let mut take = |n: usize| given[n].take();
    let (Some(cert), Some(key), Some(ca)) = (take(node), take(private), take(bundle)) else {
        unreachable!("three kinds in three places");
    };
    let text = format!(
        "the files are exchanged: {} is the node's certificate, {} the private key, {} the CA",
        cert.name(),
        key.name(),
        ca.name()
    );
    let hint = format!("--cert {} --key {} --ca {}", cert.name(), key.name(), ca.name());
    lines.push(Line::wrong("files", text).hint(hint));
    (cert, key, ca)
}

/// Adds a line for each check. Returns the contents of the node's certificate.
fn check(
    cert: &Contents,
    key: &Contents,
    ca: &Contents,
    names: &[String],
    now: SystemTime,
    lines: &mut Vec<Line>,
) -> Option<Description> {
    let leaf = check_chain(cert, now, lines);
    check_key(key, cert, leaf.is_some(), lines);
    let roots = check_bundle(ca, now, lines);
    let leaf = leaf?;
    if leaf.ca {
        // The library stops at the key, if that is the node's.
        lines.push(Line::wrong("cert", format!("{} begins with a CA's certificate", cert.name())));
        return Some(leaf);
    }
    if let Some(roots) = roots {
        // Check the signature for a time at which the certificate is valid. Otherwise wrong dates would be
        // reported in place of a wrong issuer.
        let at = now.min(leaf.until).max(leaf.from);
        let trust = trust::trust(&cert.certificates, roots, at);
        lines.push(signature(trust, &leaf, cert, ca, now));
    }
    lines.push(dates(&leaf, now));
    check_usages(&leaf, lines);
    check_names(&leaf, &cert.certificates[0], names, lines);
    Some(leaf)
}

fn check_chain(cert: &Contents, now: SystemTime, lines: &mut Vec<Line>) -> Option<Description> {
    let wrong = |text: String| Line::wrong("cert", format!("{} {text}", cert.name()));
    let Some(leaf) = cert.certificates.first() else {
        let line = wrong(cert.instead("CERTIFICATE"));
        lines.push(hinted(line, cert.hint()));
        return None;
    };
    match Description::of(leaf, now) {
        Err(error) => {
            lines.push(wrong(format!("is malformed: {error}")));
            None
        }
        Ok(leaf) => {
            lines.push(Line::good("cert", format!("{}: {}", cert.name(), leaf.subject)));
            Some(leaf)
        }
    }
}

/// Checks the private key, and whether it belongs to the certificate. `readable` says whether the certificate
/// could be read.
fn check_key(key: &Contents, cert: &Contents, readable: bool, lines: &mut Vec<Line>) {
    let wrong = |text: String| Line::wrong("key", format!("{} {text}", key.name()));
    lines.extend(key.mode.and_then(|mode| access(key, mode)));
    let private = match &key.keys[..] {
        _ if key.encrypted => {
            let line = wrong("is protected by a passphrase".into());
            lines.push(line.hint(format!(
                "decrypt it: openssl pkey -in {} -out DECRYPTED, and let the node alone read that",
                key.name()
            )));
            return;
        }
        [] => {
            lines.push(hinted(wrong(key.instead("PRIVATE KEY")), key.hint()));
            return;
        }
        [private] => private,
        several => {
            lines.push(wrong(format!("has {} private keys: a node takes one", several.len())));
            return;
        }
    };
    let Some(leaf) = cert.certificates.first().filter(|_| readable) else { return };
    match trust::belongs(private, leaf) {
        Err(error) => lines.push(wrong(format!("cannot be used: {error}"))),
        Ok(true) => {
            lines.push(Line::good("key", format!("{} belongs to the certificate", key.name())));
        }
        Ok(false) => {
            let of = |der| trust::belongs(private, der) == Ok(true);
            let line = wrong("does not belong to the certificate".into());
            lines.push(match cert.certificates.iter().position(of) {
                Some(n) => line.hint(format!(
                    "it belongs to certificate {} of {}: the node's own comes first",
                    n + 1,
                    cert.name()
                )),
                None => line.hint("take the key that was made with this certificate's request"),
            });
        }
    }
}

/// Reports if others than its owner can read or write a private key, by its Unix permission bits.
fn access(key: &Contents, mode: u32) -> Option<Line> {
    let name = key.name();
    if mode & 0o027 != 0 {
        let text =
            format!("{name} can be read or written by others than its owner (mode {mode:04o})");
        return Some(Line::note("key", text).hint(format!("chmod 600 {name}")));
    }
    // Kubernetes mounts secrets like this for processes that do not run as root (fsGroup), so it is only a note.
    (mode & 0o040 != 0).then(|| {
        let text = format!("{name} can be read by its group (mode {mode:04o})");
        Line::note("key", text).hint("see that the node alone is in that group")
    })
}

/// Checks the CA bundle. Returns its CAs, or `None` if it has none that can be used.
fn check_bundle(ca: &Contents, now: SystemTime, lines: &mut Vec<Line>) -> Option<RootCertStore> {
    let wrong = |text: String| Line::wrong("CA", format!("{} {text}", ca.name()));
    if ca.certificates.is_empty() {
        lines.push(hinted(wrong(ca.instead("CERTIFICATE")), ca.hint()));
        return None;
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(ca.certificates.iter().cloned());
    let described = ca.certificates.iter().filter_map(|der| Description::of(der, now).ok());
    for other in described.filter(|other| !other.is_current()) {
        let note = Line::note("CA", format!("{} is {}", other.subject, other.validity()));
        lines.push(
            note.hint("nodes do not look at a CA's dates: it is trusted while it is in the bundle"),
        );
    }
    (!roots.is_empty()).then_some(roots)
}

fn signature(
    trust: Trust,
    leaf: &Description,
    cert: &Contents,
    ca: &Contents,
    now: SystemTime,
) -> Line {
    let bundle: Vec<_> = ca.certificates.iter().map(|der| Description::of(der, now)).collect();
    let bundle: Vec<_> = bundle.into_iter().flatten().map(|ca| ca.subject).collect();
    match trust {
        Trust::Signed => Line::good("issuer", format!("signed by {}", leaf.issuer)),
        Trust::UnknownIssuer => {
            let text = format!(
                "not signed by a CA of {}: its issuer is {}, the bundle has {}",
                ca.name(),
                leaf.issuer,
                bundle.join("; ")
            );
            Line::wrong("issuer", text).hint(format!(
                "take that issuer's certificate as --ca, or have the certificate issued by the \
                 bundle's CA; if there is an intermediate, add it to {}",
                cert.name()
            ))
        }
        Trust::BadSignature => {
            let text = format!(
                "not signed by the CA of {}: the name is the same, {}, but the key is another",
                ca.name(),
                leaf.issuer
            );
            Line::wrong("issuer", text)
                .hint("most often the CA was made anew; issue the certificate again under it")
        }
        Trust::Unclear => Line::note("issuer", "not looked at, because of another fault"),
    }
}

fn dates(leaf: &Description, now: SystemTime) -> Line {
    if now < leaf.from {
        return Line::wrong("dates", format!("not yet valid: {}", leaf.validity()))
            .hint("wait, or look at this machine's clock");
    }
    if now > leaf.until {
        return Line::wrong("dates", leaf.validity())
            .hint("issue it again (`certs issue --force` for a development certificate)");
    }
    if leaf.until < now + SOON {
        return Line::note("dates", leaf.validity())
            .hint("renew it; a running node takes a new one without a restart");
    }
    Line::good("dates", leaf.validity())
}

fn check_usages(leaf: &Description, lines: &mut Vec<Line>) {
    let has = |usage: &str| leaf.usages.iter().any(|u| u == usage);
    // anyExtendedKeyUsage does not help, because peers look for serverAuth and clientAuth.
    let missing: Vec<_> = ["serverAuth", "clientAuth"]
        .into_iter()
        .filter(|usage| leaf.extended && !has(usage))
        .collect();
    lines.push(match &missing[..] {
        [] => Line::good("usages", "for dialling and for being dialled"),
        missing => {
            let text = format!("its extended key usage lacks {}", missing.join(" and "));
            Line::wrong("usages", text).hint(
                "a node dials and is dialled with one certificate: it needs serverAuth and \
                 clientAuth, or no extended key usage at all",
            )
        }
    });
}

fn check_names(
    leaf: &Description,
    der: &CertificateDer<'_>,
    names: &[String],
    lines: &mut Vec<Line>,
) {
    if leaf.names.is_empty() {
        lines.push(
            Line::wrong("names", "it has no subject alternative name, so no peer can dial it").hint(
                "issue it with the host that the node advertises; the common name does not count",
            ),
        );
    } else if names.is_empty() {
        lines.push(Line::good("names", leaf.names.join(", ")));
    }
    for name in names {
        lines.push(if trust::covers(der, name) {
            Line::good("names", format!("{name} is covered"))
        } else {
            Line::wrong("names", format!("{name} is not covered, only {}", leaf.names_text()))
                .hint(format!("advertise one of those, or issue it again with {name}"))
        });
    }
}

fn hinted(line: Line, hint: Option<&str>) -> Line {
    match hint {
        Some(hint) => line.hint(hint),
        None => line,
    }
}
