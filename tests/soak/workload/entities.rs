//! Asks to entities, which move with the faults. The generated schedules judge their losses, and this their results and what they leak.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_quic::atomr::{
    Cluster, ClusterClient, Entities, Entity, EntityKind, Instance, ReplyTo,
};
use cluster_quic::{Address, CallError, ClusterTransport};
use futures_util::future::join_all;

use super::Worker;
use crate::journal::Entry;
use crate::member::{Context, IDS};

pub(crate) const PATH_PREFIX: &str = "/entity/";

/// So many that some are idle and stop all the time.
const KEYS: usize = 40;
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// As for an actor's asks.
const TIMEOUT: Duration = Duration::from_secs(29);

/// The key that runs without a message.
const LISTED: &str = "0";

const KIND: &str = "account";

/// The reply is the id and the fencing number. `None` is from a timer.
pub(crate) type Message = Option<(u64, ReplyTo<(u64, u64)>)>;

struct Account {
    cx: Arc<Context>,
    /// The last id from each process.
    latest: HashMap<u64, u64>,
}

impl Entity for Account {
    type Msg = Message;

    async fn handle(&mut self, instance: &Instance<Self>, message: Message) {
        let Some((id, reply)) = message else { return };
        if self.latest.insert(id / IDS, id) >= Some(id) {
            self.cx
                .journal
                .write(Entry::Wrong(format!("{instance:?} got {id} twice or out of order")));
        }
        reply.send((id, instance.fence()));
    }
}

pub(crate) fn declare(cluster: &Cluster, cx: &Arc<Context>) -> Entities<Message> {
    let cx = Arc::clone(cx);
    let start = move |instance: Instance<Account>| {
        instance.keep_alive(instance.key() == LISTED);
        instance.tell_every(IDLE_TIMEOUT / 3, || None).unwrap();
        std::future::ready(Ok(Account { cx: Arc::clone(&cx), latest: HashMap::new() }))
    };
    let kind = EntityKind::new(KIND).idle_timeout(IDLE_TIMEOUT);
    cluster.entities(kind.start_keys(async || Ok(vec![LISTED.into()])), start).unwrap()
}

pub(super) async fn ask(mut worker: Worker, accounts: Entities<Message>) {
    let mut fences = [0; KEYS];
    loop {
        worker.rest(0, 200).await;
        let Worker { cx, random } = &mut worker;
        let key = random.below(KEYS);
        let (account, ids) = (accounts.get(key.to_string()).unwrap(), [cx.id(), cx.id()]);
        let replies = join_all(ids.map(|id| account.ask(|reply| Some((id, reply)), TIMEOUT))).await;
        for (asked, (id, fence)) in
            ids.into_iter().zip(replies).filter_map(|(id, reply)| Some((id, reply.ok()?)))
        {
            if id != asked || fence < std::mem::replace(&mut fences[key], fence) {
                cx.journal.write(Entry::Wrong(format!(
                    "{account:?} replied {id} and {fence} to {asked}"
                )));
            }
            cx.journal.write(Entry::EntityReplied);
        }
    }
}

/// Makes `node` a client of the cluster, and asks an entity of its own with this `id`.
pub(crate) async fn ask_as_client(
    node: &ClusterTransport,
    seed: &Address,
    id: u64,
) -> Result<(), String> {
    let accounts = ClusterClient::connect(node, [seed]).unwrap().entities::<Message>(KIND).unwrap();
    let account = accounts.get(format!("client-{id}")).unwrap();
    match account.ask(|reply| Some((id, reply)), TIMEOUT).await {
        Ok((replied, _)) if replied == id => Ok(()),
        // A later fault may hit the owner.
        Err(
            CallError::Unreachable { .. }
            | CallError::ConnectionLost(_)
            | CallError::NotConnected(_)
            | CallError::DeadlinePassed,
        ) => Ok(()),
        result => Err(format!("{account:?} replied {result:?} to a client")),
    }
}
