//! Describes a certificate revocation list for people and as JSON.

use std::io::{self, Write};

use serde::Serialize;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::certificate::{hex, rfc3339};
use crate::figures::thousands;
use crate::report::{field, tame};

/// People get so many serial numbers, and JSON has all.
const SHOWN: usize = 8;

#[derive(Debug, Serialize)]
pub(super) struct CrlDescription {
    issuer: String,
    this_update: String,
    next_update: Option<String>,
    /// Serial numbers in hex.
    revoked: Vec<String>,
}

impl CrlDescription {
    pub(super) fn of(der: &[u8]) -> Option<Self> {
        let Ok(([], crl)) = CertificateRevocationList::from_der(der) else { return None };
        Some(Self {
            issuer: tame(&crl.issuer().to_string()),
            this_update: rfc3339(crl.last_update().to_datetime()),
            next_update: crl.next_update().map(|at| rfc3339(at.to_datetime())),
            revoked: crl
                .iter_revoked_certificates()
                .map(|e| hex(&e.serial().to_bytes_be()))
                .collect(),
        })
    }

    pub(super) fn print(&self, out: &mut impl Write) -> io::Result<()> {
        field(out, "issuer", &self.issuer)?;
        let next = self.next_update.as_ref().map(|at| format!(", next update {at}"));
        field(out, "issued", &format!("{}{}", self.this_update, next.unwrap_or_default()))?;
        let (shown, more) = self.revoked.split_at(self.revoked.len().min(SHOWN));
        let revoked = match (shown, more.len()) {
            ([], _) => "none".into(),
            (_, 0) => shown.join(", "),
            (_, more) => format!("{} and {} more", shown.join(", "), thousands(more as u64)),
        };
        field(out, "revoked", &revoked)
    }
}
