//! The hello: both nodes say on the control lane who they are, and check it, before they send anything else.

use std::mem::DropGuard;

use bytes::BytesMut;
use tokio::time::Instant;

use crate::backend::{Backend, BackendLink, DynLink, Incoming, LaneWriter, Route};
use crate::error::AssociationError;
use crate::node_state::NodeState;
use crate::peer::PeerCore;
use crate::peer::inbound::stream::ControlReader;
use crate::util::standby::time::{timeout, timeout_at};
use crate::util::text::escape_truncated;
use crate::wire::address::{Address, GUESSING_SYSTEM};
use crate::wire::control::{Control, Greeting, Instance, Resume, extensions, stream_header};
use crate::wire::lane::{Lane, MAX_TELL_LANES};

/// A link whose peer has sent its hello. Its hello is checked, and its certificate covers its address.
pub(crate) struct Candidate<L: BackendLink> {
    pub(crate) link: L,
    /// The other end, for the log.
    pub(crate) remote: String,
    pub(crate) hello: Greeting,
    pub(crate) reader: ControlReader<L::Reader>,
    /// If we dialled: our control lane, which is already open, and where our `Hello` asked the peer to resume.
    pub(crate) dialled: Option<(L::Writer, Option<Resume>)>,
}

/// This node's hello to `to`, with nothing of an association in it.
pub(crate) fn plain(node: &NodeState, to: Address) -> Greeting {
    Greeting {
        cluster: node.cluster().into(),
        address: node.address.clone(),
        to,
        instance: Instance { incarnation: node.incarnation, session: 0 },
        attempt: 0,
        lanes: node.config.tell_lanes,
        stream_window: node.config.stream_window,
        resume: None,
        extensions: extensions(node.config.concurrency()),
    }
}

/// This node's hello to a peer.
pub(crate) fn of_this_node(node: &NodeState, peer: &PeerCore, attempt: u64) -> Greeting {
    let hello = plain(node, peer.address.clone());
    Greeting { instance: peer.instance, attempt, resume: peer.inbound.resume(), ..hello }
}

/// Opens our control lane and sends `first` on it.
pub(crate) async fn open_control<L: BackendLink>(
    link: &L,
    first: &Control,
) -> Result<L::Writer, AssociationError> {
    let mut writer = link.open_lane(Lane::Control).await?;
    let mut buf = BytesMut::from(&stream_header(Lane::Control, 0)[..]);
    first.encode(&mut buf).map_err(|e| AssociationError::Protocol(e.to_string()))?;
    writer.write(buf.freeze()).await?;
    Ok(writer)
}

/// Accepts the peer's control lane, and reads its first message.
async fn accept_control<L: BackendLink>(
    link: &L,
) -> Result<(Control, ControlReader<L::Reader>), AssociationError> {
    let mut reader = ControlReader::open(link.accept_lane().await?).await?;
    let ended = || AssociationError::Protocol("the control lane ended before `Hello`".into());
    Ok((reader.next().await?.ok_or_else(ended)?, reader))
}

/// Dials `peer` and exchanges hellos. Awaits `may_proceed` before the first one. Dropping the future closes the link.
///
/// A name may have outdated records, which lead to other nodes. So after a refusal the other records are tried.
pub(crate) async fn dial<B: Backend, F: Future<Output = Result<(), AssociationError>>>(
    node: &NodeState,
    backend: &B,
    peer: &PeerCore,
    attempt: u64,
    mut route: Route,
    may_proceed: impl FnOnce(B::Link) -> F,
) -> Result<Candidate<B::Link>, AssociationError> {
    use AssociationError as E;
    let until = Instant::now() + node.config.dial_timeout;
    let mut link = connect(node, backend, &peer.address, &route).await?;
    let (mut may_proceed, mut first_refusal) = (Some(may_proceed), None);
    loop {
        let open = close_on_drop(&link);
        if let Some(may_proceed) = may_proceed.take() {
            may_proceed(link.clone()).await?;
        }
        let remote = link.info().remote;
        let refusal = match introduce(node, &link, peer, attempt).await {
            Ok(candidate) => {
                DropGuard::dismiss(open);
                return Ok(candidate);
            }
            Err(error) => error,
        };
        link.close(&refusal);
        // These come from the peer itself.
        let is_final = matches!(refusal, E::Superseded | E::Quarantined | E::Outdated(_));
        let Some(remote) = remote.filter(|_| !is_final) else { return Err(refusal) };
        route.refused.push(remote);
        let refusal = first_refusal.get_or_insert(refusal);
        link = match timeout_at(until, backend.dial(&peer.address, &route)).await {
            Ok(Ok(link)) => link,
            Ok(Err(error @ E::Resolve { .. })) => return Err(error),
            _ => return Err(refusal.clone()),
        };
    }
}

pub(crate) async fn connect<B: Backend>(
    node: &NodeState,
    backend: &B,
    to: &Address,
    route: &Route,
) -> Result<B::Link, AssociationError> {
    if node.config.learns_cluster && !node.learnt_cluster.initialized() {
        Box::pin(async { learn_cluster(node, &handshake(node, backend, to, route).await?).await })
            .await?;
    }
    handshake(node, backend, to, route).await
}

/// Has the peer refuse a hello, because the refusal names its cluster.
async fn learn_cluster(node: &NodeState, link: &impl BackendLink) -> Result<(), AssociationError> {
    let _open = close_on_drop(link);
    let mut guess =
        Greeting { cluster: node.config.cluster.clone(), ..plain(node, Address::any()) };
    guess.address = Address::new(GUESSING_SYSTEM, node.address.host(), node.address.port())
        .unwrap_or(guess.address);
    let Err(refusal) = exchange(node, link, guess).await else { return Ok(()) };
    if let AssociationError::Cluster(text) = &refusal
        && let Some(name) = text.rsplit('`').nth(1)
    {
        let _ = node.learnt_cluster.set(name.into());
        return Ok(());
    }
    Err(refusal)
}

async fn handshake<B: Backend>(
    node: &NodeState,
    backend: &B,
    to: &Address,
    route: &Route,
) -> Result<B::Link, AssociationError> {
    let limit = node.config.dial_timeout;
    let link = timeout(limit, backend.dial(to, route)).await;
    link.map_err(|_| AssociationError::NoAnswer(limit))?.map_err(|error| match error {
        AssociationError::TimedOut => AssociationError::NoAnswer(node.config.idle_timeout),
        error => error,
    })
}

async fn introduce<L: BackendLink>(
    node: &NodeState,
    link: &L,
    peer: &PeerCore,
    attempt: u64,
) -> Result<Candidate<L>, AssociationError> {
    let own = of_this_node(node, peer, attempt);
    let resume = own.resume.clone();
    let (hello, reader, writer) = exchange(node, link, own).await?;
    if hello.address != peer.address {
        let text = format!("{} answered in place of {}", hello.address, peer.address);
        return Err(AssociationError::Claim(text));
    }
    link.may_claim(&hello.address)?;
    check_extensions(&hello)?;
    let remote = link.info().remote;
    let remote = remote.map_or_else(|| peer.address.to_string(), |remote| remote.to_string());
    Ok(Candidate { link: link.clone(), remote, hello, reader, dialled: Some((writer, resume)) })
}

/// Sends `hello`, and returns the peer's `Accepted` with both control lanes. The caller checks the peer's address.
pub(crate) async fn exchange<L: BackendLink>(
    node: &NodeState,
    link: &L,
    hello: Greeting,
) -> Result<(Greeting, ControlReader<L::Reader>, L::Writer), AssociationError> {
    let exchange = async {
        let writer = open_control(link, &Control::Hello(hello)).await?;
        match accept_control(link).await? {
            (Control::Accepted(hello), reader) => Ok((hello, reader, writer)),
            _ => Err(AssociationError::Protocol(
                "expected `Accepted` as the first control message".into(),
            )),
        }
    };
    // If the peer is dialling us at the same time, it may respond only after its own dial has failed. That takes up
    // to its whole limit, and it may have begun a little later than we did.
    let limit = node.config.dial_timeout + node.config.dial_timeout / 4;
    let exchanged = timeout(limit, exchange).await;
    let exchanged = exchanged.map_err(|_| AssociationError::GreetingTimeout(limit))??;
    check(node, &exchanged.0, &node.address)?;
    Ok(exchanged)
}

/// Completes the handshake of an incoming connection, and reads and checks its `Hello`. The association decides
/// later whether to accept it. The hello may be for [`Address::any`].
pub(crate) async fn receive<I: Incoming>(
    node: &NodeState,
    incoming: I,
) -> Result<Candidate<I::Link>, AssociationError> {
    let limit = node.config.dial_timeout;
    let remote = incoming.remote();
    let link = timeout(limit, incoming.complete()).await;
    let link = link.map_err(|_| AssociationError::GreetingTimeout(limit))??;
    let open = close_on_drop(&link);
    let receive = async {
        match accept_control(&link).await? {
            (Control::Hello(hello), reader) => Ok((hello, reader)),
            _ => Err(AssociationError::Protocol(
                "expected `Hello` as the first control message".into(),
            )),
        }
    };
    let result = async {
        let received = timeout(limit, receive).await;
        let (hello, reader) = received.map_err(|_| AssociationError::GreetingTimeout(limit))??;
        let discovers = hello.to == Address::any();
        match check(node, &hello, if discovers { &hello.to } else { &node.address }) {
            // The peer learns the cluster's name from this. Nobody is misconfigured, so it does not count as a refusal.
            Err(error @ AssociationError::Cluster(_))
                if discovers && hello.address.system() == GUESSING_SYSTEM =>
            {
                link.close(&error);
                return Err(AssociationError::Superseded);
            }
            checked => checked?,
        }
        if hello.address == node.address && !discovers {
            return Err(AssociationError::Claim(format!("{} is this node", node.address)));
        }
        link.may_claim(&hello.address)?;
        if !discovers {
            check_extensions(&hello)?;
        }
        Ok((hello, reader))
    };
    let (hello, reader) = result.await.inspect_err(|error| link.close(error))?;
    DropGuard::dismiss(open);
    Ok(Candidate { link, remote, hello, reader, dialled: None })
}

fn check(node: &NodeState, hello: &Greeting, to: &Address) -> Result<(), AssociationError> {
    let ours = node.cluster();
    if hello.cluster.trim() != ours.trim() {
        let [theirs, ours] = [&*hello.cluster, ours].map(|name| escape_truncated(name, 60));
        // The other node logs the same text, and a plain client reads the last name in it.
        let text = format!("{} is in `{theirs}`, and {} in `{ours}`", hello.address, node.address);
        return Err(AssociationError::Cluster(text));
    }
    if hello.to != *to {
        let text = format!("dialled as {}, but this is {}", hello.to, node.address);
        return Err(AssociationError::Claim(text));
    }
    if !(1..=MAX_TELL_LANES).contains(&hello.lanes) {
        return Err(AssociationError::Protocol(format!(
            "invalid number of tell lanes: {}",
            hello.lanes
        )));
    }
    Ok(())
}

/// Only for an association. A node that merely asks for an address need not list any extension.
fn check_extensions(hello: &Greeting) -> Result<(), AssociationError> {
    let Some(id) = hello.missing_extension() else { return Ok(()) };
    // The other node logs the same text.
    Err(AssociationError::Version(format!(
        "upgrade the node that is older than release 0.1.6: the hello of {} lacks extension {id}",
        hello.address
    )))
}

/// Closes the link when its hello exchange is dropped. The peer must hear of it, because it may have put its own connection on
/// hold until this dial is decided.
pub(crate) fn close_on_drop<L: BackendLink>(link: &L) -> DropGuard<L, fn(L)> {
    // Most often it is closed already, with a better reason.
    DropGuard::new(link.clone(), |link| link.close(&AssociationError::Superseded))
}
