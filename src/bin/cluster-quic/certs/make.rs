//! `certs init` and `certs issue`: make a development CA, and certificates under it.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use cluster_quic::{DevCa, DevCertError, Identity};

use crate::certificate::day;
use crate::failure::Failure;
use crate::identity::files_within;

pub(super) fn init(dir: &Path, name: &str, force: bool) -> Result<(), Failure> {
    let (certificate, key) = (dir.join("ca.pem"), dir.join("ca-key.pem"));
    let present = [&certificate, &key].into_iter().find(|file| file.symlink_metadata().is_ok());
    if let (Some(file), false) = (present, force) {
        return Err(Failure::wrong(format!(
            "{} already exists; nothing was changed. Use `certs issue` to issue a certificate with \
             it, or --force to create a new CA, which will not trust the old one's certificates",
            file.display()
        )));
    }
    let ca = DevCa::new(name).map_err(failure)?;
    if present.is_some() {
        // In a folder of its own first, so that the old CA stays if the disk is full.
        let new = dir.join(format!(".new-ca-{}", std::process::id()));
        ca.save_to(&new).map_err(|error| {
            let _ = fs::remove_dir_all(&new);
            failure(error)
        })?;
        for (name, file) in [("ca.pem", &certificate), ("ca-key.pem", &key)] {
            fs::rename(new.join(name), file).map_err(|error| {
                Failure::wrong(format!("{} cannot be replaced: {error}", file.display()))
            })?;
        }
        fs::remove_dir(new)?;
    } else {
        ca.save_to(dir).map_err(failure)?;
    }
    let out = &mut io::stdout().lock();
    writeln!(out, "A development CA, valid until {}:", day(ca.not_after()))?;
    let (certificate, key) = (certificate.display().to_string(), key.display().to_string());
    let width = key.len();
    writeln!(out, "  {certificate:width$}  its certificate: the CA bundle of every node")?;
    writeln!(out, "  {key}  its key, needed only by `certs issue`: keep it secret")?;
    writeln!(out, "\nNext, for a node on this machine:")?;
    let folder = folder_option(dir);
    writeln!(out, "  cluster-quic certs issue{folder} localhost 127.0.0.1 ::1")?;
    Ok(())
}

pub(super) fn issue(
    dir: &Path,
    name: Option<&str>,
    hosts: &[String],
    force: bool,
) -> Result<(), Failure> {
    let ca = DevCa::load(dir).map_err(failure)?.ok_or_else(|| {
        Failure::wrong(format!(
            "{} contains no CA: create one with `cluster-quic certs init{}`",
            dir.display(),
            folder_option(dir)
        ))
    })?;
    // Check the hosts first. Otherwise a wrong host would be reported as a wrong file name.
    ca.issue(hosts).map_err(failure)?;
    let name = name.map_or_else(|| file_name(&hosts[0]), str::to_owned);
    let files =
        if force { ca.write_to(dir, &name, hosts) } else { ca.write_new_to(dir, &name, hosts) };
    let files = files.map_err(|error| match error {
        DevCertError::File { path, error, .. } if error.kind() == io::ErrorKind::AlreadyExists => {
            Failure::wrong(format!(
                "{} already exists; nothing was changed. Use --force to replace it, or --as NAME to \
                 choose another name",
                path.display()
            ))
        }
        error => failure(error),
    })?;
    // Make sure that a node can load the files.
    Identity::from_pem_files(&files.certificate, &files.private_key, &files.ca)
        .map_err(Failure::wrong)?;
    let out = &mut io::stdout().lock();
    writeln!(out, "A certificate for {}", files.names.join(", "))?;
    writeln!(out, "valid until {}:", day(files.not_after))?;
    let written = files_within(dir, &name);
    let [cert, key, ca] = written.paths();
    writeln!(out, "  --cert {}", cert.display())?;
    writeln!(out, "  --key  {} (readable only by you)", key.display())?;
    writeln!(out, "  --ca   {}", ca.display())?;
    Ok(())
}

/// Makes a file name from a host name or IP address.
fn file_name(host: &str) -> String {
    let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
    let host = host.replace("*.", "any.").replace(':', "-");
    // A name that begins with `-`, such as that of `::1`, would be taken for an option.
    if host.starts_with('-') { format!("ip6{host}") } else { host }
}

/// Returns the `--certs` option for a suggested command, or nothing if the folder is the default one.
fn folder_option(dir: &Path) -> String {
    if dir == Path::new(crate::identity::CERTS) {
        String::new()
    } else {
        format!(" --certs {}", dir.display())
    }
}

fn failure(error: DevCertError) -> Failure {
    match error {
        DevCertError::Name { .. }
        | DevCertError::NodeName { .. }
        | DevCertError::CaName { .. }
        | DevCertError::NoNames => Failure::usage(error),
        error => Failure::wrong(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_name_files() {
        let names = ["node-a.lan", "192.0.2.7", "::1", "[fe80::1]", "*.pods.test"].map(file_name);
        assert_eq!(names, ["node-a.lan", "192.0.2.7", "ip6--1", "fe80--1", "any.pods.test"]);
    }
}
