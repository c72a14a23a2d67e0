//! rustls over the kernel's TCP, with `TCP_NODELAY` and batched reads and writes.
//!
//! The first byte says what the connection carries. Tells and requests have a length prefix. Calls are pipelined, and
//! their responses come in order. There are no acknowledgements, priorities or timeouts: this is a lower bound on cost.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use harness::{Load, MANIFEST, Sending, Subject};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector, client};

use super::{CHUNK, Caller, SMALL, TARGET_PATH, Transport, read_stream, response, write_stream};
use crate::control::{Credentials, Setup};
use crate::meter;

const TELLS: u8 = 0;
const STREAM: u8 = 1;
const CALLS: u8 = 2;
const PREFIX: usize = size_of::<u32>();
const ENVELOPE: usize = TARGET_PATH.len() + MANIFEST.len();
const IP_AND_TCP_HEADERS: u16 = 40;

pub(crate) struct Tcp(TlsConnector);

impl Transport for Tcp {
    type Connection = Connection;

    fn listen(setup: &Setup) -> Result<(Self, SocketAddr)> {
        let (connector, acceptor) = mutual_tls(&setup.credentials)?;
        let listener = listener(setup)?;
        let address = listener.local_addr()?;
        meter::spawn(async move {
            loop {
                let handshake = acceptor.accept(buffered(listener.accept().await?.0)?);
                meter::spawn(async { serve(handshake.await?).await });
            }
        });
        Ok((Self(connector), address))
    }

    async fn connect(&self, to: SocketAddr) -> Result<Self::Connection> {
        let socket = buffered(TcpStream::connect(to).await?)?;
        let mut stream = self.0.connect(to.ip().into(), socket).await?;
        // The default of 64 KiB would split each batch into a large and a tiny write.
        stream.get_mut().1.set_buffer_limit(Some(4 * CHUNK));
        stream.read_u8().await?;
        Ok(Connection(stream))
    }

    async fn send_stream(Connection(mut to): Connection) -> Result<()> {
        to.write_u8(STREAM).await?;
        write_stream(to).await
    }

    fn caller(Connection(to): Connection) -> impl Caller {
        let (reader, writer) = tokio::io::split(to);
        let (pipeline, mut requests) = mpsc::unbounded_channel();
        let pipeline = Pipeline(pipeline);
        let (sent, in_flight) = mpsc::unbounded_channel();
        meter::spawn(read_responses(reader, in_flight));
        meter::spawn(async move {
            let mut writer = BufWriter::with_capacity(CHUNK, writer);
            writer.write_u8(CALLS).await?;
            while let Some((request, responder)) = requests.recv().await {
                sent.send(responder)?;
                writer.write_u32(request.len() as u32).await?;
                writer.write_all(&request).await?;
                if requests.is_empty() {
                    // Lets the other callers add to the batch.
                    tokio::task::yield_now().await;
                }
                if requests.is_empty() {
                    writer.flush().await?;
                }
            }
            Ok(())
        });
        pipeline
    }
}

pub(crate) struct Connection(client::TlsStream<BufReader<TcpStream>>);

impl Subject for Connection {
    fn send_tells(&mut self, load: Load) -> Sending<'_> {
        Box::pin(async move {
            let mut payload = vec![0x5a; load.payload];
            let mut batch = vec![TELLS];
            for stamp in load.stamps() {
                payload[..8].copy_from_slice(&stamp.to_le_bytes());
                batch.put_u32((ENVELOPE + load.payload) as u32);
                batch.put_slice(TARGET_PATH.as_bytes());
                batch.put_slice(MANIFEST.as_bytes());
                batch.put_slice(&payload);
                if batch.len() >= CHUNK {
                    self.0.write_all(&batch).await?;
                    batch.clear();
                }
            }
            self.0.write_all(&batch).await?;
            Ok(self.0.flush().await?)
        })
    }
}

type Responder = oneshot::Sender<Bytes>;

#[derive(Clone)]
struct Pipeline(mpsc::UnboundedSender<(Bytes, Responder)>);

impl Caller for Pipeline {
    async fn request(&self, request: Bytes) -> Result<Bytes> {
        let (responder, response) = oneshot::channel();
        self.0.send((request, responder))?;
        Ok(response.await?)
    }
}

async fn read_responses(
    mut reader: impl AsyncRead + Unpin,
    mut in_flight: mpsc::UnboundedReceiver<Responder>,
) -> Result<()> {
    loop {
        let mut response = vec![0; SMALL];
        reader.read_exact(&mut response).await?;
        let _ = in_flight.try_recv()?.send(response.into());
    }
}

async fn serve(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> Result<()> {
    // Tells the client that this side has finished the handshake too.
    stream.write_u8(0).await?;
    stream.flush().await?;
    let kind = stream.read_u8().await?;
    if kind == STREAM {
        return Ok(read_stream(stream).await?);
    }
    let (mut input, mut output) = (BytesMut::with_capacity(4 * CHUNK), Vec::new());
    while stream.read_buf(&mut input).await? > 0 {
        while let Some(frame) = input.get(PREFIX..frame_end(&input)) {
            match kind {
                TELLS => meter::record_tell(frame.get(ENVELOPE..).context("a short tell")?),
                _ => output.put_slice(&response(frame)),
            }
            input.advance(PREFIX + frame.len());
        }
        input.reserve((frame_end(&input) - input.len()).max(CHUNK));
        if !output.is_empty() {
            stream.write_all(&output).await?;
            stream.flush().await?;
            output.clear();
        }
    }
    Ok(())
}

/// Where the first frame ends, as far as is known.
fn frame_end(input: &[u8]) -> usize {
    PREFIX + input.first_chunk().map_or(0, |prefix| u32::from_be_bytes(*prefix) as usize)
}

/// Without a buffer, rustls makes a system call for every 4 KiB that it reads.
fn buffered(socket: TcpStream) -> Result<BufReader<TcpStream>> {
    socket.set_nodelay(true)?;
    Ok(BufReader::with_capacity(2 * CHUNK, socket))
}

/// Accepted sockets inherit its options, and its segment size limits both directions.
pub(super) fn listener(setup: &Setup) -> Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.set_nodelay(true)?;
    if let Some(mtu) = setup.packet_cap {
        SockRef::from(&socket).set_tcp_mss((mtu - IP_AND_TCP_HEADERS).into())?;
    }
    socket.bind(SocketAddr::new(setup.ip, 0))?;
    Ok(socket.listen(128)?)
}

fn mutual_tls(credentials: &Credentials) -> Result<(TlsConnector, TlsAcceptor)> {
    let chain = vec![CertificateDer::from_pem_slice(credentials.chain.as_bytes())?];
    let key = PrivateKeyDer::from_pem_slice(credentials.key.as_bytes())?;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(credentials.ca.as_bytes())?)?;
    let provider = CryptoProvider::get_default().context("no crypto provider")?;
    let verifier =
        WebPkiClientVerifier::builder_with_provider(roots.clone().into(), provider.clone());
    let server = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier.build()?)
        .with_single_cert(chain.clone(), key.clone_key())?;
    let client = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)?;
    Ok((Arc::new(client).into(), Arc::new(server).into()))
}
