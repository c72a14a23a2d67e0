//! The subject `udp`: a bare round trip between the two processes, which is the limit for one ask after another.

use std::sync::Arc;

use anyhow::Result;
use harness::call_rate;
use tokio::net::UdpSocket;

use crate::child::{Child, serve_at};
use crate::client::Figures;

const DATAGRAM_BYTES: usize = 64;

pub(crate) async fn run(child: &Child) -> Result<()> {
    let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").await?);
    let Some(server) = &child.server else {
        let address = socket.local_addr()?;
        return tokio::select! {
            served = serve_at(&address) => served,
            failed = echo(&socket) => failed,
        };
    };
    socket.connect(server).await?;
    let round_trip = move |_| {
        let socket = Arc::clone(&socket);
        async move {
            let mut datagram = [0; DATAGRAM_BYTES];
            socket.send(&datagram).await?;
            socket.recv(&mut datagram).await?;
            Ok(())
        }
    };
    call_rate([round_trip.clone()].into_iter(), child.time / 10).await?;
    let per_second = call_rate([round_trip].into_iter(), child.time).await?;
    println!("{}", Figures { per_second, ask_p99_ms: f64::NAN, gossip_p99_ms: f64::NAN });
    Ok(())
}

async fn echo(socket: &UdpSocket) -> Result<()> {
    let mut datagram = [0; DATAGRAM_BYTES];
    loop {
        let (_, from) = socket.recv_from(&mut datagram).await?;
        socket.send_to(&datagram, from).await?;
    }
}
