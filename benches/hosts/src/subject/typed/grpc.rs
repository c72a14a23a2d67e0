//! The same with tonic and prost.

use std::pin::Pin;

use anyhow::{Result, bail};
use tokio_stream::Stream;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use self::generated::typed_client::TypedClient;
use self::generated::typed_server::{Typed, TypedServer};
use super::{Data, Row, call_rate, receipt};
use crate::control::{Api, Shape};
use crate::grpc_service::Ready;
use crate::meter;

#[allow(unreachable_pub, reason = "as tonic generates it")]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/bench.Typed.rs"));
}

/// Has one kind of data. The other fields take no bytes.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Message {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, optional, tag = "2")]
    small: Option<Row>,
    #[prost(bytes = "vec", tag = "3")]
    bytes: Vec<u8>,
    #[prost(message, repeated, tag = "4")]
    list: Vec<Row>,
}

impl Message {
    fn new(shape: Shape) -> Self {
        match shape {
            Shape::Small => Self { small: Some(Data::new(shape)), ..Self::default() },
            Shape::Vec(_) | Shape::SerdeBytes(_) => {
                Self { bytes: Data::new(shape), ..Self::default() }
            }
            Shape::List => Self { list: Data::new(shape), ..Self::default() },
        }
    }

    fn size(&self) -> usize {
        self.small.as_ref().map_or(0, Row::size) + self.bytes.size() + self.list.size()
    }

    fn with_id(&self, id: u64) -> Self {
        Self { id, ..self.clone() }
    }

    fn copies(self) -> impl Iterator<Item = Self> {
        harness::stamps(0).map(move |id| self.with_id(id))
    }
}

pub(crate) fn server() -> TypedServer<Service> {
    TypedServer::new(Service)
}

/// See [`Transport::typed`](crate::subject::Transport::typed).
pub(crate) async fn run(to: Channel, api: Api, shape: Shape) -> Result<f64> {
    let (mut client, message) = (TypedClient::new(to), Message::new(shape));
    match api {
        Api::Topic => drop(client.topic(Ready(message.copies())).await?),
        Api::Feed => record(client.feed(message).await?.into_inner()).await?,
        Api::Method(timing) => {
            let call = move |id| {
                let (mut client, request) = (client.clone(), message.with_id(id));
                async move { Ok(client.method(request).await?.into_inner().id) }
            };
            return call_rate(call, shape, timing).await;
        }
    }
    bail!("the messages have ended")
}

async fn record(mut messages: Streaming<Message>) -> Result<(), Status> {
    while let Some(message) = messages.message().await? {
        meter::record_message(message.id, message.size());
    }
    Ok(())
}

pub(crate) struct Service;

#[tonic::async_trait]
impl Typed for Service {
    type FeedStream = Pin<Box<dyn Stream<Item = Result<Message, Status>> + Send>>;

    async fn topic(&self, all: Request<Streaming<Message>>) -> Result<Response<Message>, Status> {
        record(all.into_inner()).await.map(|()| Response::new(Message::default()))
    }

    /// Repeats the request.
    async fn feed(&self, request: Request<Message>) -> Result<Response<Self::FeedStream>, Status> {
        Ok(Response::new(Box::pin(Ready(request.into_inner().copies().map(Ok)))))
    }

    async fn method(&self, request: Request<Message>) -> Result<Response<Message>, Status> {
        let id = receipt(request.get_ref().id, request.get_ref().size());
        Ok(Response::new(Message { id, ..Message::default() }))
    }
}
