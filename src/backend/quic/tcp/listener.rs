//! Accepts TCP connections, and limits those without a finished handshake in number, time and memory.
//!
//! The TCP listener closes a connection that sends a wrong preface or packet length, or that has not completed the TLS
//! handshake within `dial_timeout`.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use socket2::{Domain, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};

use super::{Socket, Tunnel, Tunnels, nonblocking};
use crate::backend::host;
use crate::util::standby::cover;
use crate::util::standby::time::{sleep, timeout};
use crate::wire::tcp::{PREFACE, has_begun};

/// How many sockets may be without a finished handshake. Beyond it, the host with the most loses its oldest.
const MAX_STRANGERS: usize = 256;
const BACKLOG: i32 = 1024;

/// The wait after `accept` has failed, as it does without a free file descriptor.
const AFTER_ERROR: Duration = Duration::from_millis(100);

pub(in crate::backend::quic) struct Listener(TcpListener);

/// A socket on which a first packet has come. It is closed unless `authenticated` is sent in time.
pub(in crate::backend::quic) struct Accepted {
    pub(in crate::backend::quic) socket: Socket,
    pub(in crate::backend::quic) authenticated: oneshot::Sender<()>,
}

impl Listener {
    pub(in crate::backend::quic) fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        if address.is_ipv6() {
            let _ = socket.set_only_v6(false);
        }
        // A restart must not wait for the connections of the last process. On Windows it would permit a second listener.
        socket.set_reuse_address(cfg!(unix))?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        TcpListener::from_std(socket.into()).map(Self)
    }

    /// `limit` is the time that a stranger has.
    pub(in crate::backend::quic) async fn run(
        self,
        tunnels: Arc<Tunnels>,
        limit: Duration,
        accepted: mpsc::Sender<Accepted>,
    ) {
        let (mut tasks, mut strangers) = (JoinSet::new(), VecDeque::<(IpAddr, AbortHandle)>::new());
        loop {
            let (stream, from) = tokio::select! {
                Some(_) = tasks.join_next() => continue,
                next = nonblocking::accept(&self.0) => match next {
                    Ok(next) => next,
                    Err(error) => {
                        tracing::debug!(%error, "cannot accept a TCP connection");
                        sleep(AFTER_ERROR).await;
                        continue;
                    }
                },
            };
            strangers.retain(|(_, task)| !task.is_finished());
            if strangers.len() == MAX_STRANGERS {
                let count = |host| strangers.iter().filter(|(other, _)| *other == host).count();
                let oldest = (0..MAX_STRANGERS).rev().max_by_key(|n| count(strangers[*n].0));
                oldest
                    .and_then(|n| strangers.remove(n))
                    .into_iter()
                    .for_each(|(_, task)| task.abort());
            }
            let guard = guard(stream, Arc::clone(&tunnels), accepted.clone());
            let task = tasks.spawn(cover(async move {
                if let Err(error) =
                    timeout(limit, guard).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()))
                {
                    tracing::debug!(%from, %error, "closed a TCP connection before its handshake");
                }
            }));
            strangers.push_back((host(from.ip()), task));
            // Lets a peer's first packet be read before a flood can displace it.
            tokio::task::yield_now().await;
        }
    }
}

/// Returns when the handshake is done. Dropping it before that closes the connection.
async fn guard(
    stream: TcpStream,
    tunnels: Arc<Tunnels>,
    accepted: mpsc::Sender<Accepted>,
) -> io::Result<()> {
    let mut received = BytesMut::new();
    while !has_begun(&received).map_err(io::Error::other)? {
        if poll_fn(|cx| nonblocking::poll_read(&stream, cx, &mut received, 2048)).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    received.advance(PREFACE.len());
    let socket = tunnels.open(stream, received)?;
    let (tunnel, (authenticated, done)) = (Arc::clone(&socket.tunnel), oneshot::channel());
    let mut stranger = Stranger(Some(&tunnel));
    let _ = accepted.send(Accepted { socket, authenticated }).await;
    if done.await.is_err() {
        // quinn still has to tell the other side why the handshake has failed.
        tunnel.ended().await;
    }
    stranger.0.take();
    Ok(())
}

struct Stranger<'a>(Option<&'a Tunnel>);

impl Drop for Stranger<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|tunnel| tunnel.end("handshake timed out"));
    }
}
