//! The declarations of cluster-quic.

use std::future::ready;

use anyhow::{Result, anyhow, bail};
use cluster_quic::{Address, ClusterTransport, Feed, Method, Topic};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{Data, Row, call_rate, receipt};
use crate::control::{Api, Shape, Timing};
use crate::grpc_service::Ready;
use crate::meter;

#[derive(Serialize, Deserialize)]
struct Message<D> {
    id: u64,
    data: D,
}

/// The declarations for one type of data.
struct Service<D> {
    topic: Topic<Message<D>>,
    feed: Feed<Shape, Message<D>>,
    method: Method<Message<D>, u64>,
}

const SMALL: Service<Row> = Service::new("typed/small");
const VEC: Service<Vec<u8>> = Service::new("typed/vec");
const SERDE_BYTES: Service<ByteBuf> = Service::new("typed/bytes");
const LIST: Service<Vec<Row>> = Service::new("typed/list");

pub(crate) fn serve(node: &ClusterTransport) -> Result<()> {
    SMALL.serve(node)?;
    VEC.serve(node)?;
    SERDE_BYTES.serve(node)?;
    LIST.serve(node)
}

/// See [`Transport::typed`](crate::subject::Transport::typed).
pub(crate) async fn run(
    node: ClusterTransport,
    to: Address,
    api: Api,
    shape: Shape,
) -> Result<f64> {
    match shape {
        Shape::Small => SMALL.run(node, to, api, shape).await,
        Shape::Vec(_) => VEC.run(node, to, api, shape).await,
        Shape::SerdeBytes(_) => SERDE_BYTES.run(node, to, api, shape).await,
        Shape::List => LIST.run(node, to, api, shape).await,
    }
}

fn messages<D: Data>(shape: Shape) -> impl Iterator<Item = Message<D>> {
    let data = D::new(shape);
    harness::stamps(0).map(move |id| Message { id, data: data.clone() })
}

impl<D: Data + Unpin + Serialize + DeserializeOwned> Service<D> {
    const fn new(name: &'static str) -> Self {
        Self { topic: Topic::new(name), feed: Feed::new(name), method: Method::new(name) }
    }

    fn serve(self, node: &ClusterTransport) -> Result<()> {
        self.topic.serve(node, |_, Message { id, data }| async move {
            meter::record_message(id, data.size());
        })?;
        self.feed.serve(node, |_, shape| ready(Ok(Ready(messages(shape)))))?;
        self.method.serve(node, |_, Message { id, data }| ready(Ok(receipt(id, data.size()))))?;
        Ok(())
    }

    async fn run(self, node: ClusterTransport, to: Address, api: Api, shape: Shape) -> Result<f64> {
        match api {
            Api::Topic => {
                for message in messages(shape) {
                    let sent = self.topic.tell_when_ready(&node, &to, &message).await;
                    sent.map_err(|error| anyhow!("{error}"))?;
                }
            }
            Api::Feed => {
                let mut items = self.feed.subscribe(&node, &to, &shape).await?;
                while let Some(Message { id, data }) = items.recv().await.transpose()? {
                    meter::record_message(id, data.size());
                }
            }
            Api::Method(timing) => return self.call(node, to, shape, timing).await,
        }
        bail!("the messages have ended")
    }

    async fn call(
        self,
        node: ClusterTransport,
        to: Address,
        shape: Shape,
        timing: Timing,
    ) -> Result<f64> {
        let (method, data) = (self.method, D::new(shape));
        let call = move |id| {
            let call = method.call(&node, &to, &Message { id, data: data.clone() });
            async { Ok(call.await?) }
        };
        call_rate(call, shape, timing).await
    }
}
