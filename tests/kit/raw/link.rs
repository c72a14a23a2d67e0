//! [`Link`]: a raw peer's connection, with the flow stream of each side.

use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use quinn::{Connection, ConnectionError, RecvStream, SendStream, StreamId};
use tokio::sync::Mutex;

/// The kinds of flow messages.
#[derive(Debug, Clone, Copy)]
pub enum Flow {
    Consumed = 1,
    MaxWindow = 6,
    Stopped = 10,
}

/// It says nothing on its flow stream unless the test does, so a node may send it the base window of each stream.
#[derive(Debug, Clone)]
pub struct Link {
    connection: Connection,
    flows: Arc<Flows>,
}

#[derive(Debug)]
struct Flows {
    /// `None` if the connection was closed at once.
    ours: Mutex<Option<SendStream>>,
    theirs: Mutex<Option<RecvStream>>,
}

impl Link {
    /// How many unread bytes each stream may have without credit.
    pub const BASE_WINDOW: usize = 16 * 1024;

    /// Opens the flow stream, which must be the first.
    pub fn new(connection: Connection) -> Self {
        let opened = pin!(connection.open_uni()).poll(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(ours) = opened else { panic!("the node permits no stream") };
        let flows = Arc::new(Flows { ours: ours.ok().into(), theirs: None.into() });
        let link = Self { connection, flows };
        // Dropping a flow stream would break the protocol.
        let kept = link.clone();
        tokio::spawn(async move { kept.closed().await });
        link
    }

    /// Accepts the node's next lane.
    pub async fn accept_uni(&self) -> Result<RecvStream, ConnectionError> {
        let stream = self.connection.accept_uni().await?;
        if stream.id().index() > 0 {
            return Ok(stream);
        }
        *self.flows.theirs.lock().await = Some(stream);
        self.connection.accept_uni().await
    }

    /// Sends a flow message. Does nothing if the connection is closed.
    pub async fn send_flow(&self, kind: Flow, stream: impl Into<u64>, value: u64) {
        let message =
            [&[kind as u8][..], &stream.into().to_be_bytes(), &value.to_be_bytes()].concat();
        if let Some(ours) = &mut *self.flows.ours.lock().await {
            let _ = ours.write_all(&message).await;
        }
    }

    /// Waits for the node's next report of how far it has read `stream`. A lane must have been accepted.
    pub async fn consumed(&self, stream: StreamId) -> u64 {
        let mut theirs = self.flows.theirs.lock().await;
        let head = [&[Flow::Consumed as u8][..], &u64::from(stream).to_be_bytes()].concat();
        loop {
            let mut message = [0; 17];
            theirs.as_mut().unwrap().read_exact(&mut message).await.unwrap();
            if let Some(offset) = message.strip_prefix(&head[..]) {
                return u64::from_be_bytes(offset.try_into().unwrap());
            }
        }
    }
}

impl Deref for Link {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}
