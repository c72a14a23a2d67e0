//! The settings that say who may join.

use std::sync::Arc;

use super::{Config, ConfigBuilder};
use crate::error::ConfigError;
use crate::identity::peer::is_pattern;
use crate::identity::{Naming, PeerIdentity, redact};
use crate::text::escape;

impl ConfigBuilder {
    /// What the nodes' certificates name. Default [`Naming::Host`]. Set it alike on all nodes.
    pub fn naming(mut self, naming: Naming) -> Self {
        self.0.policy.naming = naming;
        self
    }

    /// Admits only peers whose certificate has one of these names or URIs. By default everyone may join who has a
    /// certificate from a CA in the bundle.
    ///
    /// `*.db.internal` stands for one label, and `spiffe://example.org/db/*` for all paths below. The list applies to
    /// dialled and accepted connections, before the hello exchange. The in-process backend has no certificates, and
    /// ignores it.
    pub fn allow(mut self, names: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let names = names.into_iter().map(|name| name.as_ref().trim().to_owned());
        self.0.policy.allow.get_or_insert_default().extend(names);
        self
    }

    /// Admits only peers for which `hook` returns `true`, besides [`allow`](Self::allow). It is called once for each new
    /// connection, and must not block. A panic refuses the peer.
    pub fn authorize(
        mut self,
        hook: impl Fn(&PeerIdentity) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.0.policy.hook = Some(Arc::new(hook));
        self
    }
}

impl Config {
    pub(super) fn check_policy(&self) -> Result<(), ConfigError> {
        let value = match self.policy.allow.as_deref() {
            None => return Ok(()),
            Some([]) => "empty".into(),
            Some(list) => match list.iter().find(|pattern| !is_pattern(pattern)) {
                Some(pattern) => format!("`{}`", escape(&redact::name(pattern))),
                None => return Ok(()),
            },
        };
        let must = "hosts, `*.DOMAIN`, URIs or `URI/*`".into();
        Err(ConfigError::OutOfRange { field: "allow", value, must })
    }
}
