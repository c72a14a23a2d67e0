//! The manual. For typed messages, read the [tutorial] and then the [guide]. A [secret] can take the place of certificates.
//!
//! # Further pages
//!
//! These are in `docs/`, in the package and the repository. `docs/README.md` lists them all. The examples are in `examples/`.
//!
//! | topic | file |
//! |---|---|
//! | an actor cluster | `atomr.md`, `entities.md`, `atomr-migration.md` |
//! | deadlines, retries and overload; membership; tests | `overload.md`, `membership.md`, `testing.md` |
//! | gRPC | `tonic.md` |
//! | shutdown and restarts, firewalls, memory, settings | `operations.md`, `networking.md`, `memory.md`, `settings.md` |
//! | metrics and logs, errors, the CLI, new releases | `observability.md`, `troubleshooting.md`, `tool.md`, `upgrading.md` |
//! | guarantees, measurements, the protocol | `reliability.md`, `throughput.md`, `wire.md` |

// Rustdoc cannot follow a link to a file. So these pages use reference links, and the first definition of a label wins.

/// Builds and tests a chat of three nodes.
///
/// [guide]: crate::manual::guide
///
// Its blocks are parts of one program, which is compiled as `examples/tutorial.rs`.
#[cfg_attr(not(doctest), doc = include_str!("../docs/tutorial.md"))]
pub mod tutorial {}

/// How to use each kind of message, and its limits.
///
/// [certificate]: crate::Identity
/// [flattened]: crate::Method#flattened-structs-and-tagged-enums
/// [flush]: crate::Peer::flush
/// [group retries]: crate::group::Group::any
/// [membership]: crate::manual#further-pages
/// [networking]: crate::manual#further-pages
/// [overload]: crate::manual#further-pages
/// [partitions]: crate::manual#further-pages
/// [secret]: crate::ClusterSecret
/// [settings]: crate::ConfigBuilder
/// [troubleshooting]: crate::manual#further-pages
/// [tutorial]: crate::manual::tutorial
///
#[doc = include_str!("../docs/guide.md")]
pub mod guide {}

/// One actor for each key, and one for the whole cluster.
///
/// [dead letters]: crate::ClusterTransport::on_dead_letter
/// [guarantees]: crate::manual#further-pages
/// [lease]: crate::atomr::ClusterBuilder::lease
/// [member]: crate::atomr::Cluster
/// [memory]: crate::ConfigBuilder::total_memory
/// [observability]: crate::manual#further-pages
/// [secret]: crate::ClusterSecret
/// [speed]: crate::manual#further-pages
/// [testing]: crate::manual#further-pages
/// [tool]: crate::manual#further-pages
///
#[cfg(feature = "atomr")]
#[doc = include_str!("../docs/entities.md")]
pub mod entities {}

/// Forms a cluster from one shared secret.
///
/// [certificates]: crate::Identity
/// [settings]: crate::Settings
///
#[doc = include_str!("../docs/secret.md")]
pub mod secret {}

/// Runs tonic's generated clients and servers on a node.
///
/// [both]: crate::manual#further-pages
/// [cli]: crate::manual#further-pages
/// [cluster]: crate::manual#further-pages
/// [interceptors]: crate::manual::guide#context-and-interceptors
/// [observability]: crate::manual#further-pages
/// [memory]: crate::manual#further-pages
/// [overload]: crate::manual#further-pages
/// [secret]: crate::manual::secret
/// [throughput]: crate::manual#further-pages
///
#[cfg(feature = "tonic")]
#[doc = include_str!("../docs/tonic.md")]
pub mod tonic {}

/// The project's terms.
///
#[doc = include_str!("../docs/glossary.md")]
pub mod glossary {}

/// When to choose tonic, zenoh, NATS or iroh instead.
///
/// [throughput]: crate::manual#further-pages
/// [tonic]: crate::manual#further-pages
///
#[doc = include_str!("../docs/alternatives.md")]
pub mod alternatives {}

/// Makes doctests of the other pages' code.
#[cfg(doctest)]
mod pages {
    #[doc = include_str!("../README.md")]
    struct Readme;

    #[cfg(feature = "atomr")]
    #[doc = include_str!("../docs/atomr.md")]
    struct Atomr;

    #[doc = include_str!("../docs/memory.md")]
    struct Memory;
}
