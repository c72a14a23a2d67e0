//! The calling side of a batch: sends the requests, hands out the responses, and passes cancellations on.

use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::io::ReadBuf;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};

use crate::backend::{BidiError, ReceiveHalf, SendHalf};
use crate::error::{AssociationError, CallError};
use crate::messaging::rpc::call::response::{explain, receive_response};
use crate::messaging::rpc::messages::{keeping, read_exact, receive, write_all};
use crate::node_state::NodeState;
use crate::peer::PeerCore;
use crate::peer::batches::Batch;
use crate::util::sync::Mutex;
use crate::util::tasks::{run_unlocked, until};
use crate::util::yielding::after_ready_tasks;
use crate::wire::batch::{BatchId, HEAD, Index, OPENING, put_opening, read_response_head};
use crate::wire::bidi::Kind;

/// The task of a batch. If its runtime drops it, the calls fail.
pub(crate) struct Client {
    pub(crate) batch: Arc<Batch>,
    pub(crate) out: Box<dyn SendHalf>,
    pub(crate) arriving: Box<dyn ReceiveHalf>,
}

impl Client {
    /// Sends the batch when the tasks that are ready now have added their calls.
    pub(crate) fn spawn(self, node: &NodeState) {
        let gathering = node.is_across_runtimes().then(|| node.after_application_tasks());
        let application = node.application.clone();
        node.runtime.spawn(async move {
            match gathering {
                Some(gathering) => gathering.await,
                None => after_ready_tasks().await,
            }
            self.run(&application).await;
        });
    }

    /// Ends when no call waits any more. Dropping the stream then cancels whatever the peer still runs.
    async fn run(mut self, application: &Handle) {
        let Self { batch, out, arriving } = &mut self;
        let exchange = async {
            let ended = tokio::select! {
                biased;
                sent = send(batch, &mut **out) => sent,
                received = receive_responses(batch, &mut **arriving, application) => received,
            };
            if let Err(error) = ended {
                batch.fail(&explain(error, &*batch.link).await);
            }
        };
        let deadlines = async {
            while let Some(next) = batch.expire(Instant::now()) {
                sleep_until(next).await;
            }
        };
        tokio::select! {
            biased;
            () = exchange => {}
            () = deadlines => {}
        }
    }
}

/// Receives a moved response for its call, unless that has ended.
pub(crate) fn on_moved(
    peer: &Arc<PeerCore>,
    id: BatchId,
    index: Index,
    mut arriving: impl ReceiveHalf,
) -> Option<()> {
    let batch = peer.batches.get(id)?;
    let (mut call, link, core) = (batch.take(index)?, Arc::clone(&batch.link), Arc::clone(peer));
    batch.changed.notify_one();
    // Not a task of the connection, because what has arrived can be read after its end.
    peer.node.runtime.spawn(async move {
        let deadline = call.terms.deadline;
        let receiving = pin!(async {
            match receive_response(&mut arriving, &core).await {
                Ok(response) => Ok(response),
                Err(error) => Err(CallError::ConnectionLost(explain(error, &*link).await)),
            }
        });
        tokio::select! {
            biased;
            () = call.owner.closed() => {}
            reply = until(Some(deadline), receiving) => call.end(reply.unwrap_or(Err(CallError::DeadlinePassed))),
        }
    });
    Some(())
}

impl Drop for Client {
    fn drop(&mut self) {
        self.batch.fail(&AssociationError::ShuttingDown);
    }
}

async fn send(batch: &Batch, out: &mut dyn SendHalf) -> Result<(), BidiError> {
    let requests = batch.seal(Instant::now());
    let len: usize = requests.iter().map(|request| request.message.len()).sum();
    let mut copies = BytesMut::with_capacity(HEAD + OPENING + len);
    put_opening(&mut copies, Kind::Batch, batch.id, requests.len() as u8);
    requests.iter().for_each(|request| copies.extend_from_slice(&request.message.buf));
    if !batch.is_over() {
        write_all(out, keeping(copies, requests)).await?;
    }
    while !batch.is_over() {
        // The peer stops this direction after its last response, which may still be on its way.
        let _ = write_all(out, batch.take_cancelled().into()).await;
        batch.changed.notified().await;
    }
    Ok(())
}

/// The responses that arrive together cross to the `application`'s runtime in one task.
async fn receive_responses(
    batch: &Batch,
    arriving: &mut dyn ReceiveHalf,
    application: &Handle,
) -> Result<(), BidiError> {
    let crossing = Mutex::new(Vec::new());
    let mut receiving = pin!(async {
        loop {
            let (index, response) = next_response(batch, arriving).await?;
            match batch.take(index) {
                Some(call) if call.terms.is_across_runtimes => {
                    let wake = call.conclude(Ok(response));
                    crossing.lock().push(wake);
                }
                Some(call) => call.end(Ok(response)),
                None => {}
            }
            if batch.is_over() {
                return Ok(());
            }
        }
    });
    poll_fn(|cx| {
        let (polled, wakes) = (receiving.as_mut().poll(cx), mem::take(&mut *crossing.lock()));
        if !wakes.is_empty() {
            run_unlocked(application, || wakes.into_iter().for_each(|wake| wake()));
        }
        polled
    })
    .await
}

async fn next_response(
    batch: &Batch,
    arriving: &mut dyn ReceiveHalf,
) -> Result<(Index, Bytes), BidiError> {
    let mut head = [0; HEAD];
    let mut begun = ReadBuf::new(&mut head);
    poll_fn(|cx| arriving.poll_read(cx, &mut begun)).await?;
    let begun = begun.filled().len();
    if begun == 0 {
        // The other responses have moved, or are past their deadlines.
        return Err(BidiError::Link(batch.link.closed().await));
    }
    read_exact(arriving, &mut head[begun..]).await?;
    let (index, len) = read_response_head(head).ok_or(BidiError::Reset(0))?;
    Ok((index, receive(arriving, len).await?.freeze()))
}
