//! Asks: their order, their errors, and the process that gets the reply.

use std::time::Duration;

use atomr_core::prelude::{Actor, ActorSystem, Context, Props, async_trait};
use cluster_quic::atomr::{RemoteActors, ReplyTo};
use cluster_quic::errors::AssociationError;
use cluster_quic::simulation::Link;
use cluster_quic::{CallError, ClusterTransport, Config, InProcessNetwork};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::actors::{Node, nodes};
use super::secs;
use super::world::{CLUSTER, World, address};

const LONG: Duration = secs(600);

#[derive(Debug, Serialize, Deserialize)]
enum Counter {
    Add,
    Get(ReplyTo<u64>),
}

type Question = ReplyTo<String>;

struct Replier;

#[async_trait]
impl Actor for Replier {
    type Msg = Question;

    async fn handle(&mut self, _: &mut Context<Self>, reply: Question) {
        reply.send(String::new());
    }
}

#[tokio::test(start_paused = true)]
async fn ask_keeps_its_order_among_tells_on_any_node() {
    let (_simulation, nodes) = nodes::<2>(Link::new().loss(0.05)).await;
    for (host, node) in nodes.iter().enumerate() {
        let count = std::sync::atomic::AtomicU64::new(0);
        node.spawn("counter", move |_, message| match message {
            Counter::Add => _ = count.fetch_add(1, std::sync::atomic::Ordering::Relaxed),
            Counter::Get(reply) => reply.send(count.load(std::sync::atomic::Ordering::Relaxed)),
        });
        // The tells go through atomr's own reference.
        let path = format!("{}/user/counter", address(host));
        let counter = nodes[0].actors.actor_selection(&path).unwrap();
        let handle = nodes[0].actors.handle_of(&counter).unwrap();
        let asks = Vec::from_iter((0..1000).map(|_| {
            let ask = handle.ask(Counter::Get, LONG);
            counter.tell(Counter::Add);
            ask
        }));
        for (n, ask) in asks.into_iter().enumerate().rev() {
            assert_eq!(ask.await, Ok(n as u64));
        }
    }
}

/// The paused clock advances only if every task waits for a timer.
#[tokio::test(start_paused = true)]
async fn no_ask_or_reply_waits_for_a_timer() {
    let network = InProcessNetwork::new();
    let system = ActorSystem::create("shop", Default::default()).await.unwrap();
    let [(_a, asking), (b, asked)] = ["a", "b"].map(|name| {
        let config = Config::builder("shop").build().unwrap();
        let node = ClusterTransport::in_process(config, &network, name).unwrap();
        let actors = RemoteActors::new(&system, &node);
        node.on_tell_sink(&actors).unwrap();
        (node, actors)
    });
    asked.spawn(Props::create(|| Replier), "replier").unwrap();
    let replier = asking.handle_at(&format!("{}/user/replier", b.address())).unwrap();
    replier.ask(|it: Question| it, LONG).await.unwrap();
    let begun = Instant::now();
    for askers in [1, 4, 64] {
        for _ in 0..400 {
            let asks = (0..askers).map(|_| replier.ask(|it: Question| it, LONG));
            futures_util::future::try_join_all(asks).await.unwrap();
        }
    }
    assert_eq!(begun.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn alternating_askers_get_their_own_replies() {
    let (_simulation, [a, b, c]) = nodes(Link::new()).await;
    c.spawn("echo", |_, (text, reply): (String, Question)| reply.send(text));
    for (node, text) in [(&a, "a"), (&a, "a"), (&b, "b"), (&a, "a"), (&c, "c"), (&b, "b")] {
        let reply = node.handle(2, "echo").ask(|it: Question| (text.to_owned(), it), LONG).await;
        assert_eq!(reply.unwrap(), text);
    }
}

#[tokio::test(start_paused = true)]
async fn third_node_replies_to_a_forwarded_ask() {
    let (_simulation, [a, b, c]) = nodes(Link::new()).await;
    let next = b.handle::<Question>(2, "last");
    b.spawn("first", move |_, reply| next.tell(reply));
    c.spawn("last", |_, reply: Question| reply.send("from c".into()));
    assert_eq!(a.handle(1, "first").ask(|reply: Question| reply, LONG).await.unwrap(), "from c");
}

#[tokio::test(start_paused = true)]
async fn ask_fails_at_once_with_its_cause_on_any_node() {
    let (_simulation, nodes) = nodes::<2>(Link::new()).await;
    // A node that has just started may still expose the actor.
    sleep(secs(3)).await;
    let begin = Instant::now();
    for (host, node) in nodes.iter().enumerate() {
        node.spawn("drops", |_, reply: Question| drop(reply));
        node.spawn("talks", |_, reply: Question| reply.send("x".repeat(128 << 20)));
        node.spawn("numbers", |_, _: u64| {});
        let ask = async |name| {
            nodes[0].handle(host, name).ask(|it: Question| it, LONG).await.unwrap_err()
        };
        assert_eq!(ask("nobody").await, CallError::NoHandler);
        assert!(matches!(ask("numbers").await, CallError::QuestionRefused(_)));
        assert!(ask("drops").await.to_string().contains("dropped without a reply"));
        assert!(ask("talks").await.to_string().contains("the reply cannot be sent"));
        let large =
            nodes[0].handle(host, "drops").ask(|it: Question| (it, "x".repeat(128 << 20)), LONG);
        assert!(matches!(large.await, Err(CallError::TooLarge { .. })));
    }
    assert!(begin.elapsed() < secs(1));
}

#[tokio::test(start_paused = true)]
async fn hook_reroutes_a_forwarded_ask_but_not_one_that_has_failed() {
    let (_simulation, nodes) = nodes::<2>(Link::new()).await;
    let a = &nodes[0];
    a.spawn("spare", |_, reply: Question| reply.send("rerouted".into()));
    let (actors, spare) = (a.actors.clone(), a.handle::<Question>(0, "spare"));
    let hook = a.transport.on_dead_letter(move |letter| {
        if let Some(message) = actors.decode_dead_letter(&letter) {
            spare.tell(message.unwrap());
        }
    });
    hook.unwrap();
    for host in 0..2 {
        let nobody = a.handle::<Question>(host, "nobody");
        assert_eq!(nobody.ask(|reply| reply, LONG).await, Err(CallError::NoHandler));
        let name = format!("forwards-{host}");
        a.spawn(&name, move |_, reply| nobody.tell(reply));
        assert_eq!(a.handle(0, &name).ask(|it: Question| it, LONG).await.unwrap(), "rerouted");
    }
}

#[tokio::test(start_paused = true)]
async fn ask_that_is_first_polled_after_a_restart_fails_at_once() {
    let (simulation, [a, b]) = nodes(Link::new()).await;
    let _inbox = b.inbox::<Question>("slow");
    let ask = a.handle(1, "slow").ask(|reply: Question| reply, LONG);
    sleep(secs(1)).await;
    simulation.crash(&address(1));
    let _restarted = Node::start(&simulation, 1).await;
    sleep(secs(10)).await;
    assert_eq!(ask.await, Err(CallError::ConnectionLost(AssociationError::Reset)));
}

#[tokio::test(start_paused = true)]
async fn ask_fails_with_its_cause_at_the_deadline() {
    let (simulation, [a, b]) = nodes(Link::new()).await;
    let letters = b.dead_letters();
    let (_, mut questions) = b.inbox::<Question>("slow");
    let ask = || a.handle(1, "slow").ask(|reply: Question| reply, secs(5));
    let begin = Instant::now();
    assert_eq!(ask().await, Err(CallError::DeadlinePassed));
    assert_eq!(begin.elapsed(), secs(5));
    // Nothing waits for these replies any more.
    drop(ask());
    for _ in 0..2 {
        questions.recv().await.unwrap().send("late".into());
    }
    sleep(secs(1)).await;
    assert_eq!((letters.lock().unwrap().len(), a.actors.late_replies()), (0, 2));

    simulation.partition(&address(0), &address(1));
    let error = ask().await.unwrap_err();
    assert!(matches!(error, CallError::Unreachable { .. }) && !error.is_unhandled(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn ask_fails_when_the_node_is_removed_restarts_or_shuts_down() {
    let mut world = World::formed(1, 5, CLUSTER).await;
    let asker = Node::of(&world, 0);
    let mut inboxes = Vec::new();
    let [removed, restarted, shut_down, own] = [1, 2, 3, 4].map(|host| {
        inboxes.push(Node::of(&world, host).inbox::<Question>("slow"));
        let ask = asker.handle(host, "slow").ask(|reply: Question| reply, LONG);
        tokio::spawn(async { (ask.await.unwrap_err(), Instant::now()) })
    });
    world.run(secs(1)).await;

    world.crash(1);
    world.settle(secs(30)).await;
    let (error, at) = removed.await.unwrap();
    assert!(matches!(error, CallError::Unreachable { reason: AssociationError::Quarantined, .. }));
    assert_eq!(Some(at), world[0].removed(1));

    let begin = Instant::now();
    world.crash(2);
    world.start(2, CLUSTER).await;
    assert_eq!(restarted.await.unwrap().0, CallError::ConnectionLost(AssociationError::Reset));
    world.shut_down(3).await;
    let (error, _) = shut_down.await.unwrap();
    assert!(matches!(error, CallError::Unreachable { reason: AssociationError::Goodbye, .. }));
    world.shut_down(0).await;
    assert_eq!(own.await.unwrap().0, CallError::ConnectionLost(AssociationError::ShuttingDown));
    assert!(begin.elapsed() < secs(5));
}

#[tokio::test(start_paused = true)]
async fn restarted_client_gets_no_reply_to_its_predecessor() {
    thread_local! {
        /// The fields of each `ReplyTo` that was sent.
        static SENT: std::cell::RefCell<Vec<serde_json::Value>> = const { std::cell::RefCell::new(Vec::new()) };
    }
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Noted(#[serde(serialize_with = "note")] Question);
    fn note<S: serde::Serializer>(reply: &Question, serializer: S) -> Result<S::Ok, S::Error> {
        SENT.with_borrow_mut(|sent| sent.push(serde_json::to_value(reply).unwrap()));
        serde::Serialize::serialize(reply, serializer)
    }
    let (simulation, [first, server]) = nodes(Link::new()).await;
    let letters = server.dead_letters();
    let (_, mut questions) = server.inbox::<Noted>("slow");
    let _old = first.handle(1, "slow").ask(Noted, LONG);
    let Noted(old) = questions.recv().await.unwrap();
    let to_sender = server.handle::<u8>(0, "client");
    simulation.crash(&address(0));

    let second = Node::start(&simulation, 0).await;
    let (_, mut told) = second.inbox::<u8>("client");
    let ask = second.handle(1, "slow").ask(Noted, LONG);
    let Noted(new) = questions.recv().await.unwrap();
    // A real process numbers its asks from the start again. So give the old handle the new number.
    let sent = SENT.take();
    let mut payload = sent[0]["process"].as_u64().unwrap().to_be_bytes().to_vec();
    payload.extend(sent[sent.len() - 1]["number"].as_u64().unwrap().to_be_bytes());
    payload.extend(b"\x03old");
    let stale = cluster_quic::RemoteTell::new("/temp/ask", "atomr/reply", payload);
    server.transport.tell(&address(0), stale).unwrap();
    old.send("old".into());
    new.send("new".into());
    assert_eq!(ask.await.unwrap(), "new");
    to_sender.tell(7);
    assert_eq!(told.recv().await, Some(7));
    sleep(secs(1)).await;
    assert_eq!((letters.lock().unwrap().len(), second.actors.late_replies()), (0, 2));
}

#[tokio::test(start_paused = true)]
async fn reply_after_the_timeout_is_late_and_not_lost() {
    let (_simulation, nodes) = nodes::<2>(Link::new()).await;
    for (host, node) in nodes.iter().enumerate() {
        let letters = node.dead_letters();
        let (_, mut questions) = node.inbox::<Question>("slow");
        let ask = nodes[0].handle(host, "slow").ask(|reply: Question| reply, secs(1));
        assert_eq!(ask.await, Err(CallError::DeadlinePassed));
        questions.recv().await.unwrap().send("late".into());
        sleep(secs(1)).await;
        assert_eq!(nodes[0].actors.late_replies(), host as u64 + 1);
        assert_eq!(*letters.lock().unwrap(), []);
    }
    assert_eq!(nodes[1].flush(0).await, Ok(()));
}
