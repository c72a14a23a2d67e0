//! Where a node's identity comes from, and how the node notices a change.

use cluster_quic::{ClusterSecret, ClusterTransport, Config, Identity, IdentityFiles};

use crate::failure::Failure;
use crate::identity::IdentityArgs;

pub(super) enum Credentials {
    Files(IdentityFiles),
    /// With the options that name it.
    Secret(ClusterSecret, Box<IdentityArgs>),
}

impl Credentials {
    pub(super) fn of(args: &IdentityArgs) -> Result<Self, Failure> {
        match args.secret()? {
            Some(secret) => Ok(Self::Secret(secret, Box::new(args.clone()))),
            None => args.files().map(Self::Files),
        }
    }

    pub(super) fn load(&self, config: &Config) -> Result<Identity, Failure> {
        match self {
            Self::Files(files) => files.load().map_err(Failure::wrong),
            Self::Secret(secret, _) => secret.identity(config).map_err(Failure::wrong),
        }
    }

    /// Renews the node's identity whenever its files change.
    pub(super) fn watch(self, node: &ClusterTransport, config: Config) {
        let (mut present, args) = match self {
            Self::Files(files) => {
                return node.watch_identity(files, IdentityFiles::PERIOD).detach();
            }
            Self::Secret(secret, args) => (secret, args),
        };
        let (node, mut reported) = (node.downgrade(), None);
        // A thread, because a file system may hang.
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(IdentityFiles::PERIOD);
                let renewed = args.secret().and_then(|secret| {
                    let changed = secret.filter(|secret| *secret != present);
                    let (Some(secret), Some(node)) = (changed, node.upgrade()) else {
                        return Ok(());
                    };
                    node.renew(&secret.identity(&config).map_err(Failure::wrong)?)
                        .map_err(Failure::wrong)?;
                    present = secret;
                    Ok(())
                });
                let problem = match renewed {
                    Err(Failure::Wrong(text) | Failure::Usage(text)) => Some(text),
                    _ => None,
                };
                if let Some(text) = problem.as_ref().filter(|_| problem != reported) {
                    crate::say(&format!("keeping the current secret: {text}"));
                }
                reported = problem;
            }
        });
    }
}
