//! A UDP port on other systems than Linux. Unlike quinn's own socket it returns the errors of sends, so that a dial learns of a missing route.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::net::UdpSocket;

use super::poller::Poller;
use crate::util::standby::should_try_socket;

#[derive(Debug)]
pub(super) struct Socket {
    udp: UdpSocketState,
    io: UdpSocket,
}

impl Socket {
    /// Takes over a bound socket. Must be called within a tokio runtime.
    pub(super) fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        Ok(Self { udp: UdpSocketState::new((&socket).into())?, io: UdpSocket::from_std(socket)? })
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Poller::boxed(move || {
            let socket = Arc::clone(&self);
            Some(async move { socket.io.writable().await })
        })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.io.try_io(Interest::WRITABLE, || self.udp.try_send((&self.io).into(), transmit))
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        if should_try_socket()
            && let Ok(count) = self.udp.recv((&self.io).into(), buffers, metas)
        {
            return Poll::Ready(Ok(count));
        }
        loop {
            ready!(self.io.poll_recv_ready(cx))?;
            // An error concerns one packet. Passed on, it would end the endpoint.
            if let Ok(count) = self
                .io
                .try_io(Interest::READABLE, || self.udp.recv((&self.io).into(), buffers, metas))
            {
                return Poll::Ready(Ok(count));
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.udp.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.udp.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.udp.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn packets_arrive_and_a_missing_route_is_an_error() {
        let socket =
            Arc::new(Socket::new(std::net::UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap());
        let mut poller = Arc::clone(&socket).create_io_poller();
        poll_fn(|cx| poller.as_mut().poll_writable(cx)).await.unwrap();
        let send = |destination| {
            socket.try_send(&Transmit {
                destination,
                ecn: None,
                contents: b"hello",
                segment_size: None,
                src_ip: None,
            })
        };
        send(socket.local_addr().unwrap()).unwrap();
        let (mut buffer, mut metas) = ([0; 16], [RecvMeta::default()]);
        poll_fn(|cx| socket.poll_recv(cx, &mut [IoSliceMut::new(&mut buffer)], &mut metas))
            .await
            .unwrap();
        assert_eq!(&buffer[..metas[0].len], b"hello");

        // Only Linux takes this for the broadcast address of loopback.
        if cfg!(target_os = "linux") {
            let error = send(([127, 255, 255, 255], 9).into()).unwrap_err();
            assert!(super::super::missing_route(&error).is_some(), "{error}");
        }
    }
}
