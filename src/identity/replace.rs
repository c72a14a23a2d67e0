//! Derives an identity with other trust from the one in use, and keeps a reload from lifting a revocation by accident.

use std::sync::Arc;
use std::time::SystemTime;

use super::bundle::{self, Findings};
use super::crl::Crl;
use super::trust::{Bundle, Trust};
use super::{Identity, IdentityError, Inner, Pem, load, validate};

impl Identity {
    /// Returns an identity with the same certificate and key but another CA bundle, for
    /// [`renew`](crate::ClusterTransport::renew).
    ///
    /// Unlike [`from_pem`](Self::from_pem), this succeeds even if the certificate has expired or the bundle revokes it, and
    /// reports that among the [`warnings`](Self::warnings). So a node with such a certificate can still apply new CRLs and
    /// disconnect revoked peers.
    ///
    /// # Errors
    /// What is wrong with the bundle.
    pub fn with_ca_bundle(&self, ca_bundle: &[u8]) -> Result<Self, IdentityError> {
        let now = SystemTime::now();
        let mut inner = self.inner.with_bundle(&Pem::in_memory("CA bundle", ca_bundle), now)?;
        let own = validate::check_chain(&inner.chain, &inner.trust, "this node's certificate", now);
        inner.warnings.extend(own.err().map(|error| error.to_string()));
        Ok(Self::logged(inner))
    }

    /// What a node with this identity can take from files that do not load as a whole: the bundle if the certificate is still
    /// this one, and otherwise its CRLs. Another certificate's bundle may be a stranger's.
    pub(crate) fn salvage(&self, chain: Option<&Pem>, bundle: &Pem, now: SystemTime) -> Self {
        let chain = chain.and_then(|file| file.certificates().ok());
        let is_own = chain.is_some_and(|chain| chain == self.inner.chain);
        match is_own.then(|| self.inner.with_bundle(bundle, now)) {
            Some(Ok(inner)) => Self { inner: Arc::new(inner) },
            _ => {
                let intact = bundle.crls().iter().filter_map(|crl| Crl::parse(crl).ok());
                self.with_crls(&Vec::from_iter(intact.map(Arc::new)))
            }
        }
    }

    pub(crate) fn with_crls_of(&self, other: &Self) -> Self {
        self.with_crls(&other.inner.trust.bundle.crls)
    }

    fn with_crls(&self, crls: &[Arc<Crl>]) -> Self {
        let mut bundle = self.inner.trust.bundle.clone();
        for crl in crls {
            if !bundle.crls.contains(crl) {
                bundle.crls.push(Arc::clone(crl));
            }
        }
        let Inner { chain, findings, warnings, .. } = &*self.inner;
        let trust = Trust::new(bundle, chain).expect("it was built from these CAs before");
        Self { inner: Arc::new(self.inner.with_trust(trust, findings.clone(), warnings.clone())) }
    }

    /// The identity to use in place of `old`. If the bundle is damaged, `old`'s revocations stay in force.
    ///
    /// # Errors
    /// If the damage is new, and a CA or a revocation is missing.
    pub(crate) fn replacing(&self, old: &Self) -> Result<Self, IdentityError> {
        let (ours, Bundle { roots, crls, .. }) = (&self.inner.trust, &old.inner.trust.bundle);
        let (damage, known) = (&self.inner.findings.damage, &ours.restrictions.revocations);
        // A wrong bit leaves a list that can be parsed.
        let may_be_corrupt = |crl| !crls.contains(crl) && known.signer(crl).is_none();
        if damage.is_empty() && !known.crls.iter().any(may_be_corrupt) {
            return Ok(self.clone());
        }
        let lost = crls.iter().filter(|crl| !known.cover(crl));
        let lost: Vec<_> = lost.cloned().collect();
        let drops_ca = roots.roots.iter().any(|ca| !ours.bundle.roots.roots.contains(ca));
        match damage.iter().find(|warning| !old.warnings().contains(warning)) {
            Some(warning) if drops_ca || !lost.is_empty() => {
                Err(IdentityError::Incomplete { warning: warning.clone() })
            }
            _ => Ok(self.with_crls(&lost)),
        }
    }

    /// A warning for each CRL of `old` that is gone without a successor. A file that is cut between two blocks looks intact.
    pub(crate) fn missing_crls(&self, old: &Self) -> Vec<String> {
        let [new, old] = [self, old].map(|one| &one.inner.trust.restrictions.revocations);
        let is_missing = |crl: &&Arc<Crl>| {
            let succeeds = |next: &Arc<Crl>| next.issued >= crl.issued && !old.crls.contains(next);
            let ca_is_gone = old.signer(crl).is_some() && new.signer(crl).is_none();
            !ca_is_gone && !new.complete_lists_like(crl).any(succeeds) && !new.cover(crl)
        };
        let warning = |crl: &Arc<Crl>| {
            let issuer = &crl.issuer_text;
            format!(
                "a CRL of {issuer} was removed from the CA bundle without a replacement, so its revocations no longer apply"
            )
        };
        let mut warnings: Vec<_> = old.crls.iter().filter(is_missing).map(warning).collect();
        warnings.dedup();
        warnings
    }

    /// Whether `other` has the same certificate chain, and the same CAs and revocation lists in the same order.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|one| &one.inner.trust.bundle);
        self.inner.chain == other.inner.chain && ours.cas == theirs.cas && ours.crls == theirs.crls
    }
}

impl Inner {
    fn with_bundle(&self, file: &Pem, now: SystemTime) -> Result<Self, IdentityError> {
        let (trust, findings) = bundle::load(file, &self.chain, now)?;
        let (_, certificate) = load::describe(&self.chain, "this node's certificate", &trust)?;
        let warnings = [&findings.damage[..], &findings.doubts].concat();
        Ok(Self { certificate, ..self.with_trust(trust, findings, warnings) })
    }

    pub(super) fn with_trust(
        &self,
        trust: Trust,
        findings: Findings,
        warnings: Vec<String>,
    ) -> Self {
        Self {
            chain: self.chain.clone(),
            key: self.key.clone_key(),
            own: self.own.clone(),
            names: self.names.clone(),
            certificate: self.certificate,
            secret: self.secret.clone(),
            trust,
            findings,
            warnings,
        }
    }
}
