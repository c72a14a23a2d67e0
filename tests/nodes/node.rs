//! Nodes without handlers, numbered tells, and certificates.

use std::time::{Duration, SystemTime};

use cluster_quic::certs::DevCertificate;
use cluster_quic::errors::{AssociationError, CertificateProblem, Side};
use cluster_quic::{
    ClusterTransport, Config, ConfigBuilder, DevCa, DevCertOptions, Identity, InProcessNetwork,
    RemoteTell,
};
use kit::HOST;

pub(crate) type Node = kit::Node;

pub(crate) const DAY: Duration = Duration::from_secs(86_400);

/// A tell with a number. All have the same target, so they arrive in order.
pub(crate) fn tell(n: u64) -> RemoteTell {
    RemoteTell::new("/user/target", "number", n.to_le_bytes())
}

/// What is wrong with a certificate, as `by` has found.
#[track_caller]
pub(crate) fn problem(error: &AssociationError, by: Side) -> CertificateProblem {
    match error {
        AssociationError::Certificate(failure) => {
            assert_eq!(failure.by, by, "{failure}");
            failure.problem.clone()
        }
        other => panic!("{other}"),
    }
}

/// A certificate that is valid from now on.
pub(crate) fn issue(ca: &DevCa, life: Duration) -> DevCertificate {
    let now = SystemTime::now();
    let options =
        DevCertOptions { not_before: now, not_after: now + life, ..DevCertOptions::default() };
    ca.issue_with(&[HOST], &options).unwrap()
}

/// An identity with a certificate of `ca`, which trusts all of `trusted`.
pub(crate) fn identity(ca: &DevCa, trusted: &[&DevCa], life: Duration) -> Identity {
    let issued = issue(ca, life);
    let bundle: String = trusted.iter().map(|ca| ca.certificate()).collect();
    Identity::from_pem(issued.chain.as_bytes(), issued.key.as_bytes(), bundle.as_bytes()).unwrap()
}

/// Nodes without handlers, on an in-process network of their own.
pub(crate) fn in_process<const N: usize>(
    configure: impl Fn(ConfigBuilder) -> ConfigBuilder,
) -> [ClusterTransport; N] {
    let network = InProcessNetwork::new();
    std::array::from_fn(|n| {
        let config = configure(Config::builder("sys")).build().unwrap();
        ClusterTransport::in_process(config, &network, &format!("node-{n}")).unwrap()
    })
}
