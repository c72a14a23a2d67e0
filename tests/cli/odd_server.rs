//! Servers that are no nodes, or no good ones.

use std::net::{SocketAddr, UdpSocket};

use cluster_quic::certs::DevCertificate;
use cluster_quic::{DevCa, DevCertOptions};
use kit::raw::{ALPN, server_config};
use quinn::Endpoint;

/// A QUIC server with any certificate for 127.0.0.1, which never greets.
pub(crate) struct OddServer {
    pub(crate) certificate: DevCertificate,
    pub(crate) alpn: &'static str,
    /// What it closes every connection with.
    pub(crate) close: Option<(u32, &'static str)>,
}

pub(crate) struct Running(SocketAddr);

impl OddServer {
    pub(crate) fn new(ca: &DevCa, options: &DevCertOptions) -> Self {
        let certificate = ca.issue_with(&["127.0.0.1"], options).unwrap();
        Self { certificate, alpn: ALPN, close: None }
    }

    pub(crate) fn good(ca: &DevCa) -> Self {
        Self::new(ca, &DevCertOptions::default())
    }

    /// Runs until the test's runtime ends.
    pub(crate) fn start(self) -> Running {
        let config = server_config(None, &self.certificate.into(), self.alpn);
        let endpoint = Endpoint::server(config, ([127, 0, 0, 1], 0).into()).unwrap();
        let address = endpoint.local_addr().unwrap();
        tokio::spawn(async move {
            let mut held = Vec::new();
            while let Some(incoming) = endpoint.accept().await {
                let Ok(connection) = incoming.await else { continue };
                if let Some((code, text)) = self.close {
                    connection.close(code.into(), text.as_bytes());
                }
                held.push(connection);
            }
        });
        Running(address)
    }
}

impl Running {
    pub(crate) fn address(&self, system: &str) -> String {
        format!("akka.quic://{system}@{}", self.0)
    }
}

/// Answers probes of QUIC's version as a server does, and nothing else; until the process ends.
pub(crate) fn probes_alone() -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut packet = [0; 2048];
        while let Ok((length, from)) = socket.recv_from(&mut packet) {
            // RFC 9000, section 17.2: version, then both connection ids, each with its length.
            let known = packet[1..5] == [0, 0, 0, 1];
            if packet[0] & 0x80 == 0 || known || length < 1200 {
                continue;
            }
            let destination = &packet[5..6 + usize::from(packet[5])];
            let rest = &packet[5 + destination.len()..];
            let source = &rest[..1 + usize::from(rest[0])];
            let answer = [&[0x80, 0, 0, 0, 0], source, destination, &[0, 0, 0, 1]].concat();
            socket.send_to(&answer, from).unwrap();
        }
    });
    address
}
