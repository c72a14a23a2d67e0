//! Operations on TCP sockets that also work while the runtime is late, and so reports no socket as ready.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use socket2::{Domain, SockRef, Socket, Type};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream};

use crate::util::standby::should_try_socket;

/// Connects `from` a local address, or else from one that the system chooses.
pub(super) async fn connect(from: Option<SocketAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
    if let Some(from) = from {
        socket.bind(&from.into())?;
    }
    // The handshake goes on after the timeout. A plain `connect` would say so with an error that differs between systems.
    match socket.connect_timeout(&to.into(), Duration::ZERO) {
        Err(error) if error.kind() == ErrorKind::TimedOut => {}
        connected => connected?,
    }
    socket.set_nonblocking(true)?;
    let stream = TcpStream::from_std(socket.into())?;
    let is_connected = |socket: &Socket| match socket.take_error()? {
        Some(error) => Err(error),
        None => socket.peer_addr().map_err(|_| ErrorKind::WouldBlock.into()),
    };
    poll_fn(|cx| poll_write(&stream, cx, is_connected)).await?;
    Ok(stream)
}

/// Cancel-safe.
pub(super) async fn accept(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    poll_fn(|cx| {
        if should_try_socket()
            && let Ok((socket, _)) = SockRef::from(listener).accept()
        {
            socket.set_nonblocking(true)?;
            let stream = TcpStream::from_std(socket.into())?;
            return Poll::Ready(stream.peer_addr().map(|from| (stream, from)));
        }
        listener.poll_accept(cx)
    })
    .await
}

/// Appends up to about `capacity` bytes to `received`, and returns how many. 0 is the end of the stream.
pub(super) fn poll_read(
    stream: &TcpStream,
    cx: &mut Context<'_>,
    received: &mut BytesMut,
    capacity: usize,
) -> Poll<io::Result<usize>> {
    if should_try_socket() {
        let mut bytes = [0; 4096];
        if let Poll::Ready(len) =
            unless_blocked(io::Read::read(&mut &*SockRef::from(stream), &mut bytes))?
        {
            received.extend_from_slice(&bytes[..len]);
            return Poll::Ready(Ok(len));
        }
    }
    loop {
        ready!(stream.poll_read_ready(cx))?;
        received.reserve(capacity);
        if let Poll::Ready(read) = unless_blocked(stream.try_read_buf(received)) {
            return Poll::Ready(read);
        }
    }
}

/// Repeats an `operation` that needs a writable socket, until it does not block.
pub(super) fn poll_write<T>(
    stream: &TcpStream,
    cx: &mut Context<'_>,
    mut operation: impl FnMut(&Socket) -> io::Result<T>,
) -> Poll<io::Result<T>> {
    let mut attempt = || operation(&SockRef::from(stream));
    if should_try_socket()
        && let Poll::Ready(done) = unless_blocked(attempt())
    {
        return Poll::Ready(done);
    }
    loop {
        ready!(stream.poll_write_ready(cx))?;
        if let Poll::Ready(done) = unless_blocked(stream.try_io(Interest::WRITABLE, &mut attempt)) {
            return Poll::Ready(done);
        }
    }
}

fn unless_blocked<T>(result: io::Result<T>) -> Poll<io::Result<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Poll::Pending,
        result => Poll::Ready(result),
    }
}
