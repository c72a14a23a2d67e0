//! Options that several commands share: which certificates to use, and how times are written.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use cluster_quic::{ClusterSecret, Config, DevCa, Identity, IdentityFiles, Settings, cli_support};

use crate::failure::Failure;

/// The folder that `certs` writes to.
pub(crate) const CERTS: &str = "certs";

const SECRET_VARIABLE: &str = "CLUSTER_QUIC_SECRET";

/// The certificate options get a heading of their own. Otherwise the options after them would appear under it too.
const HEADING: &str = "Certificates";

/// Whose certificates: three files, a folder that `certs` wrote, or those from a secret.
#[derive(Debug, Clone, Args)]
pub(crate) struct IdentityArgs {
    /// Directory with ca.pem, NAME.pem and NAME-key.pem, as `certs` writes it [default: certs]
    #[arg(long, help_heading = HEADING, value_name = "DIR", conflicts_with_all = ["cert", "key", "ca"])]
    certs: Option<PathBuf>,

    /// Which NAME in that directory; needed only if it has several
    #[arg(long = "as", help_heading = HEADING, value_name = "NAME", conflicts_with_all = ["cert", "key", "ca"])]
    name: Option<String>,

    /// This node's certificate, then intermediates (PEM); with --key and --ca
    #[arg(long, help_heading = HEADING, value_name = "FILE", requires_all = ["key", "ca"])]
    cert: Option<PathBuf>,

    /// The private key of that certificate (PEM)
    #[arg(long, help_heading = HEADING, value_name = "FILE", requires_all = ["cert", "ca"])]
    key: Option<PathBuf>,

    /// The CA certificates to trust (PEM)
    #[arg(long, help_heading = HEADING, value_name = "FILE", requires_all = ["cert", "key"])]
    ca: Option<PathBuf>,

    /// A file with the cluster secret, in place of certificates. Without any of these options, the environment variable
    /// CLUSTER_QUIC_SECRET may hold the secret
    #[arg(long, help_heading = HEADING, value_name = "FILE", conflicts_with_all = ["certs", "name", "cert", "key", "ca"])]
    secret_file: Option<PathBuf>,

    /// The node's settings and the paths of its certificates (TOML); other options override them
    #[arg(long, help_heading = HEADING, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// The files for `name` in a folder that `certs` wrote.
pub(crate) fn files_within(dir: &Path, name: &str) -> IdentityFiles {
    let (cert, key) = (format!("{name}.pem"), format!("{name}-key.pem"));
    IdentityFiles::new(dir.join(cert), dir.join(key), dir.join("ca.pem"))
}

impl IdentityArgs {
    /// The settings in `--config`; none without that option.
    ///
    /// # Errors
    /// Usage, if the file cannot be read or has a wrong key or value.
    pub(crate) fn settings(&self) -> Result<Settings, Failure> {
        let Some(path) = &self.config else { return Ok(Settings::default()) };
        let failed =
            |why: &dyn std::fmt::Display| Failure::usage(format!("{}: {why}", path.display()));
        let bytes = cli_support::read_file(path).map_err(|error| failed(&error))?;
        let text = cli_support::decode_file(&bytes)
            .map_err(|_| failed(&"it is neither UTF-8, nor UTF-16 with a byte order mark"))?;
        if cli_support::may_hold_pem(text.as_bytes()) {
            return Err(failed(&"it contains PEM or key text: use file paths instead"));
        }
        // TOML knows no line ends of CR alone.
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
        toml::from_str(&text).map_err(|error| {
            if cli_support::holds_secret(error.message().as_bytes()) {
                return failed(&"a cluster secret must be written as secret = \"...\"");
            }
            let Some(span) = error.span() else { return failed(&error.message()) };
            let before = text.get(..span.start).unwrap_or_default();
            let here =
                text.get(span.start..).and_then(|rest| rest.split_inclusive(|_| true).next());
            let cause = here.and_then(cli_support::lookalike);
            let why = cause.as_deref().unwrap_or(error.message());
            match span.start > 0 || cause.is_some() {
                true => failed(&format!("line {}: {why}", 1 + before.matches('\n').count())),
                false => failed(&why),
            }
        })
    }

    /// The secret that the options, the settings or the environment name, in this order. `None` if one of them names certificates first.
    ///
    /// # Errors
    /// What is wrong with the secret.
    pub(crate) fn secret(&self) -> Result<Option<ClusterSecret>, Failure> {
        if let Some(path) = &self.secret_file {
            return ClusterSecret::from_file(path).map(Some).map_err(Failure::wrong);
        }
        let settings = self.settings()?;
        if self.certs.is_some()
            || self.name.is_some()
            || self.cert.is_some()
            || settings.identity.is_some()
        {
            return Ok(None);
        }
        if let Some(secret) = settings.load_secret().map_err(Failure::wrong)? {
            return Ok(Some(secret));
        }
        let parse = |text: OsString| text.to_string_lossy().parse();
        let secret = std::env::var_os(SECRET_VARIABLE)
            .filter(|text| !text.is_empty())
            .map(parse)
            .transpose();
        secret.map_err(|error| Failure::wrong(format!("{SECRET_VARIABLE}: {error}")))
    }

    /// The file that holds the [`secret`](Self::secret), if there is a secret and it is not from the environment.
    pub(crate) fn file_with_secret(&self, settings: &Settings) -> Option<PathBuf> {
        let inline = self.config.as_ref().filter(|_| settings.secret.is_some());
        self.secret_file.as_ref().or(inline).or(settings.secret_file.as_ref()).cloned()
    }

    /// Loads the identity that the options name, for a temporary node.
    ///
    /// # Errors
    /// Usage, if the options do not name exactly one identity. Otherwise what is wrong with its files.
    pub(crate) fn load(&self) -> Result<Identity, Failure> {
        let Some(secret) = self.secret()? else {
            return self.files()?.load().map_err(Failure::wrong);
        };
        let config = Config::builder("visitor").advertise_host("localhost");
        let config = config.naming(self.settings()?.naming.unwrap_or_default());
        secret.identity(&config.build().map_err(Failure::usage)?).map_err(Failure::wrong)
    }

    /// Like [`load`](Self::load). If the folder holds just a development CA, that issues a certificate in memory.
    pub(crate) fn load_or_issue(&self) -> Result<Identity, Failure> {
        let dir = self.certs.as_deref().unwrap_or(Path::new(CERTS));
        if self.secret()?.is_none()
            && self.files().is_err()
            && names_in(dir).is_ok_and(|names| names.is_empty())
            && let Ok(Some(ca)) = DevCa::load(dir)
        {
            return ca.identity(&["localhost"]).map_err(Failure::wrong);
        }
        self.load()
    }

    /// Returns the files that the options name.
    ///
    /// # Errors
    /// Usage, if the folder holds no certificate, or if it holds several and `--as` does not choose one.
    pub(crate) fn files(&self) -> Result<IdentityFiles, Failure> {
        if let (Some(cert), Some(key), Some(ca)) = (&self.cert, &self.key, &self.ca) {
            return Ok(IdentityFiles::new(cert, key, ca));
        }
        if let (None, None, Some(files)) = (&self.certs, &self.name, self.settings()?.identity) {
            return Ok(files);
        }
        let dir = self.certs.as_deref().unwrap_or(Path::new(CERTS));
        if let Some(name) = &self.name {
            return Ok(files_within(dir, name));
        }
        let names = names_in(dir)?;
        match &names[..] {
            [name] => Ok(files_within(dir, name)),
            [] => Err(Failure::usage(format!(
                "no certificate in {}: create one with `cluster-quic certs issue`, or name the files \
                 with --cert, --key and --ca",
                dir.display()
            ))),
            several => Err(Failure::usage(format!(
                "{} contains several certificates ({}): choose one with --as",
                dir.display(),
                several.join(", ")
            ))),
        }
    }
}

/// Whether a text may hold a private key, so that no message may quote it.
pub(crate) fn may_hold_key(text: &std::ffi::OsStr) -> bool {
    cli_support::may_hold_key(text.as_encoded_bytes())
}

/// Returns the sorted names for which the folder holds both a certificate and its key.
fn names_in(dir: &Path) -> Result<Vec<String>, Failure> {
    let failed = |error| {
        Failure::usage(format!(
            "cannot read the certificate directory {}: {error}. Choose another with --certs, or \
             create one with `cluster-quic certs init`",
            dir.display()
        ))
    };
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(failed)? {
        let file = entry.map_err(failed)?.file_name();
        let name = file.to_str().and_then(|file| file.strip_suffix("-key.pem"));
        if let Some(name) = name
            && name != "ca"
            && dir.join(format!("{name}.pem")).exists()
        {
            names.push(name.to_owned());
        }
    }
    names.sort();
    Ok(names)
}

/// Parses a time on the command line. It must be positive and at most a day.
///
/// # Errors
/// A text that says how to write a time.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let time = Some(duration_or_zero(text)?).filter(|time| !time.is_zero());
    time.ok_or_else(|| "it must be greater than zero".into())
}

/// Like [`duration`], where no time at all has a meaning.
pub(crate) fn duration_or_zero(text: &str) -> Result<Duration, String> {
    let time = Some(cli_support::duration(text)?).filter(|time| *time <= Duration::from_hours(24));
    time.ok_or_else(|| "it must be at most a day".into())
}

/// Parses a time that must lie between `least` and `most`, which are written in the same way.
pub(crate) fn between(
    least: &'static str,
    most: &'static str,
) -> impl Fn(&str) -> Result<Duration, String> + Clone + Send + Sync + 'static {
    move |text| {
        let time = duration(text)?;
        if (duration(least)?..=duration(most)?).contains(&time) {
            Ok(time)
        } else {
            Err(format!("it must be {least} to {most}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_units() {
        assert_eq!(duration("5"), Ok(Duration::from_secs(5)));
        assert_eq!(duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(duration(" 1h1m30s\r"), Ok(Duration::from_secs(3690)));
        assert_eq!(duration_or_zero("0s"), Ok(Duration::ZERO));
        for wrong in ["", "s", "0", "-1s", "25h", "inf", "nan", "1e9", "ms"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn times_have_limits() {
        let time = between("10ms", "10m");
        assert_eq!(time("10ms"), Ok(Duration::from_millis(10)));
        assert_eq!(time("600"), Ok(Duration::from_secs(600)));
        for wrong in ["9ms", "601", "20m"] {
            assert_eq!(time(wrong), Err("it must be 10ms to 10m".into()), "{wrong}");
        }
        assert!(time("soon").unwrap_err().contains("5s"));
    }
}
