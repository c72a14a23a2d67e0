//! The byte stream that carries a snapshot.
//!
//! It begins with a head, after its length in four bytes. The snapshot follows, up to the end of the stream. The
//! follower sends one response.

use std::io;
use std::pin::pin;

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeek, AsyncSeekExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Mutex, Notify};

use crate::messaging::rpc::stream::ByteStream;
use crate::payload::raw;

/// How much of a snapshot is in memory at a time, beside what the stream holds.
const PART: usize = 256 << 10;

/// The longest head that a follower accepts, which holds the membership; and the longest response.
const MAX_HEAD: u32 = 1 << 20;

/// Why a transfer failed.
pub(super) enum TransferError {
    /// This node cannot read or write the snapshot.
    Storage(io::Error),
    Stream(io::Error),
}

/// Sends a snapshot, and waits for the follower's response.
pub(super) async fn send<A: DeserializeOwned>(
    stream: ByteStream,
    head: &impl Serialize,
    data: impl AsyncRead + AsyncSeek + Unpin,
) -> Result<A, TransferError> {
    let (from, to) = stream.into_split();
    let mut from = from.take(MAX_HEAD.into());
    let mut sending = pin!(write(to, head, data));
    let mut sent = false;
    // The follower responds early if it knows a later leader. So read while sending.
    let mut response = Vec::new();
    let mut reading = pin!(from.read_to_end(&mut response));
    let read = loop {
        tokio::select! {
            biased;
            read = &mut reading => break read,
            result = &mut sending, if !sent => {
                result.map_err(TransferError::Storage)?;
                sent = true;
            }
        }
    };
    read.and_then(|_| raw::decode(&response).map_err(io::Error::other))
        .map_err(TransferError::Stream)
}

/// Returns an error only if the snapshot cannot be read. If the stream breaks, reading the response says why.
async fn write(
    mut to: impl AsyncWrite + Unpin,
    head: &impl Serialize,
    mut data: impl AsyncRead + AsyncSeek + Unpin,
) -> io::Result<()> {
    let mut part = encode(head)?;
    let mut ended = to.write_u32(part.len() as u32).await.is_err();
    data.rewind().await?;
    while !part.is_empty() && !ended {
        ended = to.write_all(&part).await.is_err();
        part.clear();
        part.reserve(PART);
        data.read_buf(&mut part).await?;
    }
    let _ = to.shutdown().await;
    Ok(())
}

pub(super) async fn read_head<H: DeserializeOwned>(stream: &mut ByteStream) -> io::Result<H> {
    let len = stream.read_u32().await?;
    if len > MAX_HEAD {
        return Err(io::Error::other("the snapshot header is too long"));
    }
    let mut head = vec![0; len as usize];
    stream.read_exact(&mut head).await?;
    raw::decode(&head).map_err(io::Error::other)
}

/// Copies the rest of the stream into `data`, and shuts `data` down.
pub(super) async fn read_data(
    stream: &mut ByteStream,
    data: &mut (impl AsyncWrite + Unpin),
) -> Result<(), TransferError> {
    let mut part = BytesMut::with_capacity(PART);
    while stream.read_buf(&mut part).await.map_err(TransferError::Stream)? > 0 {
        data.write_all(&part).await.map_err(TransferError::Storage)?;
        part.clear();
    }
    data.shutdown().await.map_err(TransferError::Storage)
}

pub(super) async fn respond(mut stream: ByteStream, response: &impl Serialize) -> io::Result<()> {
    stream.write_all(&encode(response)?).await?;
    stream.shutdown().await
}

fn encode(value: &impl Serialize) -> io::Result<BytesMut> {
    let mut bytes = BytesMut::new();
    raw::encode(value, &mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

/// Admits one snapshot at a time. A new one cancels the one before, which is from an earlier leader or attempt.
#[derive(Default)]
pub(super) struct Latest {
    newer: Notify,
    one: Mutex<()>,
}

impl Latest {
    pub(super) async fn run<T>(
        &self,
        install: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        self.newer.notify_waiters();
        let alone = async {
            let _one = self.one.lock().await;
            install.await
        };
        tokio::select! {
            installed = alone => installed,
            () = self.newer.notified() => Err(io::Error::other("superseded by a newer snapshot")),
        }
    }
}
