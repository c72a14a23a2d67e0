//! Loads and checks a development CA that was saved in a folder.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rcgen::{Issuer, KeyPair, PublicKeyData};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::{FromDer, Pem};

use super::DevCa;
use super::error::{DevCertError, describe};
use super::files::{await_placement, read};
use crate::identity::{iso_utc, system_time};

/// The paths of the CA's two files in a folder.
pub(super) struct CaFiles {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

impl CaFiles {
    pub(super) fn within(dir: &Path) -> Self {
        Self { certificate: dir.join("ca.pem"), key: dir.join("ca-key.pem") }
    }

    /// Loads the CA. `None` if neither file exists.
    pub(super) fn load(&self) -> Result<Option<DevCa>, DevCertError> {
        match self.load_now() {
            Err(DevCertError::IncompleteCa { .. }) => {
                await_placement(&self.certificate);
                self.load_now()
            }
            loaded => loaded,
        }
    }

    fn load_now(&self) -> Result<Option<DevCa>, DevCertError> {
        let incomplete = |present: &Path, missing: &Path| DevCertError::IncompleteCa {
            present: present.to_owned(),
            missing: missing.to_owned(),
        };
        let (certificate, key) = match (read(&self.certificate)?, read(&self.key)?) {
            (Some(certificate), Some(key)) => (certificate, key),
            (None, None) => return Ok(None),
            (Some(_), None) => return Err(incomplete(&self.certificate, &self.key)),
            (None, Some(_)) => return Err(incomplete(&self.key, &self.certificate)),
        };
        let unusable = |path: &Path, problem: &dyn fmt::Display| DevCertError::UnusableCa {
            path: path.to_owned(),
            problem: problem.to_string(),
        };

        let key =
            KeyPair::from_pem(&key).map_err(|error| unusable(&self.key, &describe(&error)))?;
        let block = Pem::iter_from_buffer(certificate.as_bytes())
            .next()
            .and_then(Result::ok)
            .ok_or_else(|| unusable(&self.certificate, &"it contains no PEM block"))?;
        let (_, parsed) = X509Certificate::from_der(&block.contents)
            .map_err(|error| unusable(&self.certificate, &error))?;
        if !parsed.is_ca() {
            return Err(unusable(&self.certificate, &"it is not a CA certificate"));
        }
        if parsed.public_key().raw != key.subject_public_key_info() {
            return Err(unusable(&self.key, &"it is not the key of ca.pem"));
        }
        let not_after = system_time(parsed.validity().not_after);
        if not_after < SystemTime::now() {
            let problem = format!("it expired on {}", iso_utc(not_after));
            return Err(unusable(&self.certificate, &problem));
        }
        let issuer = Issuer::from_ca_cert_pem(&certificate, key)
            .map_err(|error| unusable(&self.certificate, &describe(&error)))?;
        Ok(Some(DevCa { certificate, not_after, issuer }))
    }
}
