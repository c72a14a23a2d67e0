//! A UDP port with its quinn endpoint: the listening one, or a spare one for paths that drop the listening port's flow.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use quinn::{AsyncUdpSocket, Endpoint, EndpointConfig, ServerConfig, VarInt};
use tokio::time::{Instant, sleep, timeout};

use super::closable::Closable;
use super::settings::{bind_socket, endpoint_config};
use super::tasks::Tasks;
use crate::config::Config;
use crate::identity::Identity;

/// How long `close` waits for the last packets of closed connections to leave. quinn would keep each connection
/// for three probe timeouts to answer late packets, but peers that have said goodbye send none.
const LINGER: Duration = Duration::from_millis(200);

/// How long `close` then waits for the tasks of an idle endpoint to end. Each of them has to run once for that.
const FREED: Duration = Duration::from_secs(2);

/// Dials share a spare port for so long. The next dial to a peer then tries a new flow.
const FRESH: Duration = Duration::from_secs(2);

/// Limits the sockets and receive buffers. Beyond it, dials take turns with the open ports.
const MAX_SPARES: usize = 8;

/// The socket stays open while there is this or a connection on it.
pub(super) struct Port {
    pub(super) endpoint: Endpoint,
    pub(super) local: SocketAddr,
    /// Cannot be upgraded any more once quinn has released the socket.
    socket: Weak<Closable>,
    opened: Instant,
}

impl Port {
    pub(super) fn new(
        socket: Arc<dyn AsyncUdpSocket>,
        settings: EndpointConfig,
        server: Option<ServerConfig>,
    ) -> io::Result<Arc<Self>> {
        let local = socket.local_addr()?;
        let closable = Arc::new(Closable::new(socket, local));
        let socket = Arc::downgrade(&closable);
        let tasks = Arc::new(Tasks::new(socket.clone()));
        let endpoint = Endpoint::new_with_abstract_socket(settings, server, closable, tasks)?;
        Ok(Arc::new(Self { endpoint, local, socket, opened: Instant::now() }))
    }

    /// Closes all connections, and frees the port.
    pub(super) async fn close(self: Arc<Self>) {
        self.endpoint.close(VarInt::from_u32(0), b"");
        let idle = timeout(LINGER, self.endpoint.wait_idle()).await.is_ok();
        let socket = self.socket.clone();
        drop(self);
        release(&socket, if idle { FREED } else { Duration::ZERO }).await;
    }
}

/// Waits up to `limit` for quinn to release the socket, and then takes it away. quinn keeps it until its last connection
/// is gone. With a distant or overloaded peer that takes seconds, in which no other node could bind the address.
async fn release(socket: &Weak<Closable>, limit: Duration) {
    let until = Instant::now() + limit;
    // quinn does not report when its endpoint's task ends.
    while socket.strong_count() > 0 && Instant::now() < until {
        sleep(Duration::from_millis(1)).await;
    }
    if let Some(socket) = socket.upgrade() {
        socket.close();
    }
}

/// Ephemeral ports that only dial. Routers and firewalls take each for another flow. The dials and links that use one
/// keep it open.
#[derive(Default)]
pub(super) struct Spares(Mutex<Vec<(Weak<Port>, Weak<Closable>)>>);

impl Spares {
    /// A port other than `avoid`.
    pub(super) fn get(
        &self,
        config: &Config,
        identity: &Identity,
        avoid: Option<u16>,
    ) -> io::Result<Arc<Port>> {
        let mut spares = self.lock();
        spares.retain(|(_, socket)| socket.strong_count() > 0);
        let open: Vec<_> = spares.iter().filter_map(|(port, _)| port.upgrade()).collect();
        let full = open.len() >= MAX_SPARES;
        if full {
            spares.rotate_left(1);
        }
        let usable = |port: &Arc<Port>| {
            Some(port.local.port()) != avoid && (full || port.opened.elapsed() < FRESH)
        };
        if let Some(port) = open.into_iter().find(usable) {
            return Ok(port);
        }
        let mut any_port = config.bind;
        any_port.set_port(0);
        let socket = bind_socket(any_port, config.socket_buffer)?;
        let settings = endpoint_config(config, identity, socket.local_addr()?.port());
        let port = Port::new(wrap_socket(socket)?, settings, None)?;
        spares.push((Arc::downgrade(&port), port.socket.clone()));
        Ok(port)
    }

    /// Frees all ports, after a moment for the last packets of their connections.
    pub(super) async fn close(&self) {
        let (spares, until) = (std::mem::take(&mut *self.lock()), Instant::now() + LINGER);
        for (_, socket) in spares {
            release(&socket, until.saturating_duration_since(Instant::now())).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(Weak<Port>, Weak<Closable>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Prepares a bound socket for an endpoint. On Linux it needs protection from dead hosts.
pub(super) fn wrap_socket(socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    #[cfg(target_os = "linux")]
    return Ok(Arc::new(super::socket::Socket::new(socket)?));
    #[cfg(not(target_os = "linux"))]
    quinn::Runtime::wrap_udp_socket(&quinn::TokioRuntime, socket)
}
