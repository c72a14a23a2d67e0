//! Messages and replies of actors, and the names of their types.

use std::any::type_name;

use atomr_core::prelude::{Actor, ActorSystem, Context, Props, async_trait};
use cluster_quic::atomr::{ActorHandle, RemoteActors, ReplyTo};
use cluster_quic::{ClusterTransport, RemoteTell};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::cases::{Interface, Value, assert_reported, test_each_case};
use crate::{first, losses, pair, text};

struct Inbox<M>(UnboundedSender<M>);

#[async_trait]
impl<M: Send + 'static> Actor for Inbox<M> {
    type Msg = M;

    async fn handle(&mut self, _: &mut Context<Self>, message: M) {
        let _ = self.0.send(message);
    }
}

struct Node {
    transport: ClusterTransport,
    actors: RemoteActors,
}

impl Node {
    async fn start(transport: ClusterTransport) -> Self {
        let system = ActorSystem::create("sys", Default::default()).await.unwrap();
        let actors = RemoteActors::new(&system, &transport);
        transport.on_tell_sink(&actors).unwrap();
        Self { transport, actors }
    }

    async fn pair() -> [Self; 2] {
        let [a, b] = pair();
        [Self::start(a).await, Self::start(b).await]
    }

    fn inbox<M: DeserializeOwned + Send + 'static>(&self) -> UnboundedReceiver<M> {
        let (sender, arrived) = unbounded_channel();
        let props = Props::create(move || Inbox(sender.clone()));
        self.actors.spawn(props, "inbox").unwrap();
        arrived
    }

    fn inbox_of<M: Serialize + Send + 'static>(&self, other: &Self) -> ActorHandle<M> {
        self.actors.handle_at(&format!("{}/user/inbox", other.transport.address())).unwrap()
    }

    async fn tell<S: Value, R: Value>(&self, to: &Self, value: S) -> Result<R, String> {
        let (arrived, losses) = (to.inbox(), losses(&self.transport));
        self.inbox_of(to).tell(value);
        first(arrived, losses).await
    }
}

/// The cases' two versions of a type are in different modules, so each has also moved.
struct Remote;

impl Interface for Remote {
    async fn carry<S: Value, R: Value>(value: S) -> Result<R, String> {
        let [a, b] = Node::pair().await;
        a.tell(&b, value).await
    }
}

struct Local;

impl Interface for Local {
    async fn carry<S: Value, R: Value>(value: S) -> Result<R, String> {
        let [a, _] = Node::pair().await;
        a.tell(&a, value).await
    }
}

/// As from a build whose type has stayed in its module.
struct SameModule;

impl Interface for SameModule {
    async fn carry<S: Value, R: Value>(value: S) -> Result<R, String> {
        let [a, b] = Node::pair().await;
        let (arrived, losses) = (b.inbox(), losses(&a.transport));
        let tell = RemoteTell::typed("/user/inbox", type_name::<R>(), &value).map_err(text)?;
        a.transport.tell(b.transport.address(), tell).unwrap();
        first(arrived, losses).await
    }
}

struct Reply;

impl Interface for Reply {
    async fn carry<S: Value, R: Value>(value: S) -> Result<R, String> {
        let [a, b] = Node::pair().await;
        let (mut questions, mut relayed) = (b.inbox::<ReplyTo<S>>(), a.inbox::<ReplyTo<R>>());
        let ask = a.inbox_of(&a).ask(|reply: ReplyTo<R>| reply, kit::LIMIT);
        // Forwarded as to a build whose reply has another type.
        let question = RemoteTell::typed(
            "/user/inbox",
            type_name::<ReplyTo<S>>(),
            &relayed.recv().await.unwrap(),
        );
        a.transport.tell(b.transport.address(), question.unwrap()).unwrap();
        questions.recv().await.unwrap().send(value);
        ask.await.map_err(text)
    }
}

test_each_case!(remote: Remote);
test_each_case!(local: Local);
test_each_case!(same_module: SameModule);
test_each_case!(reply: Reply);

macro_rules! modules {
    ($($module:ident { $($item:item)* })*) => {$(
        mod $module {
            $(#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)] $item)*
        }
    )*};
}

modules! {
    shop {
        pub(super) struct Settings { pub(super) id: u8, pub(super) currency: Option<char> }
        pub(super) enum Command { Pay(u8), Stop { refund: bool }, Reset }
        pub(super) struct Ping;
        pub(super) struct Limits { pub(super) orders: Option<u8> }
        pub(super) struct Flat { pub(super) price: u8 }
        pub(super) struct Query { pub(super) price: u8 }
        #[serde(tag = "type")]
        pub(super) enum Event { Paid, Update { price: u8 } }
    }
    moved {
        pub(super) struct Settings { pub(super) id: u8, pub(super) currency: Option<char> }
        pub(super) enum Command { Pay(u8), Stop { refund: bool }, Reset }
        pub(super) struct Options { pub(super) id: u8, pub(super) currency: Option<char> }
    }
    mail {
        pub(super) struct Settings { id: u8, relay: Option<String> }
        pub(super) enum Command { Stop, Reset { #[serde(default)] queue: u8 }, #[serde(other)] Unknown }
        pub(super) struct Ping { hops: Option<u8> }
        pub(super) struct Limits { recipients: Option<u8> }
        pub(super) struct Flat { #[serde(flatten)] limits: Limits }
        #[serde(untagged)]
        pub(super) enum Query { All { folder: Option<u8> } }
        #[serde(tag = "type")]
        pub(super) enum Event { Update { relay: Option<u8> }, #[serde(other)] Unknown }
    }
}

#[tokio::test(start_paused = true)]
async fn type_may_move_to_another_module() {
    let sent =
        (vec![shop::Settings { id: 1, currency: None }], shop::Command::Stop { refund: true });
    let moved =
        (vec![moved::Settings { id: 1, currency: None }], moved::Command::Stop { refund: true });
    assert_eq!(Remote::carry(sent).await, Ok(moved));
}

#[tokio::test(start_paused = true)]
async fn unrelated_type_is_reported_and_not_made_of_defaults() {
    async fn refused<R: Value>(value: impl Value) {
        assert_reported(
            Remote::carry::<_, R>(value).await,
            &format!("expects `{}`", type_name::<R>()),
        );
    }
    let settings = shop::Settings { id: 1, currency: Some('€') };
    refused::<moved::Options>(settings.clone()).await;
    refused::<mail::Settings>(settings).await;
    refused::<mail::Limits>(shop::Limits { orders: Some(1) }).await;
    refused::<Vec<mail::Limits>>(vec![shop::Limits { orders: Some(1) }]).await;
    refused::<mail::Ping>(shop::Ping).await;
    for command in
        [shop::Command::Pay(1), shop::Command::Stop { refund: true }, shop::Command::Reset]
    {
        refused::<mail::Command>(command).await;
    }
    refused::<mail::Flat>(shop::Flat { price: 1 }).await;
    refused::<mail::Query>(shop::Query { price: 1 }).await;
    refused::<mail::Event>(shop::Event::Paid).await;
    refused::<mail::Event>(shop::Event::Update { price: 1 }).await;
    refused::<u64>(1_u32).await;
}

#[tokio::test(start_paused = true)]
async fn handles_work_in_an_untagged_enum_and_when_forwarded() {
    #[derive(Serialize, serde::Deserialize)]
    #[serde(untagged)]
    enum Store {
        Put { reply: ReplyTo<u8>, value: u8 },
        Get { reply: ReplyTo<u8>, next: Option<ActorHandle<Store>> },
    }
    let [a, b] = Node::pair().await;
    let (mut at_a, mut at_b) = (a.inbox(), b.inbox());
    let ask =
        a.inbox_of(&b).ask(|reply| Store::Get { reply, next: Some(a.inbox_of(&a)) }, kit::LIMIT);
    let Some(Store::Get { reply, next: Some(next) }) = at_b.recv().await else { panic!("at b") };
    next.tell(Store::Get { reply, next: None });
    let Some(Store::Get { reply, next: None }) = at_a.recv().await else { panic!("at a") };
    reply.send(7);
    assert_eq!(ask.await, Ok(7));
}
