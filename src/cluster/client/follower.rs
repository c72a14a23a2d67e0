//! [`Follower`]: the task of a client. It subscribes to the directory of each member, and passes the latest to the router.
//!
//! One subscription would do for the directory. But a connection to each member is needed anyway, because a reply may come from any,
//! and nobody dials a plain client. And a member that leaves learns by its subscriptions whom it has to wait for.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, AbortHandle, BoxStream, SelectAll};
use tokio::time::sleep;

use crate::cluster::actors::ActorsCore;
use crate::cluster::directory::{DIRECTORY, Directory, Request};
use crate::cluster::entities::Region;
use crate::error::CallError;
use crate::transport::WeakTransport;
use crate::transport::seeds::Seeds;
use crate::typed::{MethodError, Subscription};
use crate::wire::address::Address;

/// The pause before a subscription that has ended or failed is opened again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A member's next directory, or why there is none for now. That is `None` if its membership has ended.
type News = Result<Directory, Option<MethodError>>;

pub(super) struct Follower {
    actors: Arc<ActorsCore>,
    region: Arc<Region>,
    /// The one that the router has.
    present: Option<Directory>,
    sources: BTreeMap<Address, Source>,
    news: SelectAll<BoxStream<'static, (Address, News)>>,
}

/// A member or a seed.
struct Source {
    request: Request,
    /// `None` while no subscription is open.
    latest: Option<Directory>,
    is_refusal_logged: bool,
    subscribing: AbortHandle,
}

impl Drop for Source {
    fn drop(&mut self) {
        self.subscribing.abort();
    }
}

impl Follower {
    pub(super) fn new(actors: Arc<ActorsCore>, region: Arc<Region>) -> Self {
        region.explain_no_placement("this client has reached no member through its seeds".into());
        Self { actors, region, present: None, sources: BTreeMap::new(), news: SelectAll::new() }
    }

    /// Runs until the node ends, or shuts down and has no message left.
    pub(super) async fn run(mut self, mut seeds: Seeds) {
        let (node, region) = (Arc::clone(&self.actors.node), Arc::clone(&self.region));
        let mut done = pin!(async {
            node.shutting_down().await;
            region.settled().await;
        });
        loop {
            tokio::select! {
                biased;
                _ = node.closing() => return,
                () = &mut done => return,
                Some((from, news)) = self.news.next() => self.on_news(&from, news),
                () = region.news() => {}
                Some(_) = seeds.step(&|_| true) => {}
            }
            self.update_sources(&seeds);
        }
    }

    fn on_news(&mut self, from: &Address, news: News) {
        let Some(source) = self.sources.get_mut(from) else { return };
        if let Err(Some(error)) = &news {
            self.region.explain_no_placement(format!(
                "this client has reached no member: {from}: {error}"
            ));
            let is_refusal =
                matches!(error, MethodError::Call { error: CallError::Refused(_), .. });
            if is_refusal && !std::mem::replace(&mut source.is_refusal_logged, true) {
                tracing::warn!(member = %from, %error, "a member refuses this client");
            }
        }
        source.latest = news.ok();
        // Terms grow with each view, and from one cluster to the next unless the clocks were set back. Even then, only the new cluster has
        // open subscriptions in the end.
        let open = self.sources.values().filter_map(|source| source.latest.as_ref());
        let Some(latest) = open.max_by_key(|directory| directory.term) else { return };
        if self
            .present
            .as_ref()
            .is_none_or(|it| it.cluster != latest.cluster || it.term < latest.term)
        {
            self.adopt(latest.clone());
        }
    }

    fn adopt(&mut self, directory: Directory) {
        self.region.on_placement_of_client(directory.placement());
        for member in self.present.iter().flat_map(|before| &before.members) {
            if directory.members.iter().all(|it| it.id != member.id) {
                self.actors.on_removed(&member.address, member.incarnation);
            }
        }
        self.present = Some(directory);
    }

    /// Subscribes to each member and each seed. A new request for a member that is leaving releases it.
    fn update_sources(&mut self, seeds: &Seeds) {
        let found = seeds.addresses().into_iter().filter(|(_, is_found)| *is_found);
        let mut wanted = BTreeMap::from_iter(found.map(|(seed, _)| (seed, Request::default())));
        for member in self.present.iter().flat_map(|directory| &directory.members) {
            let is_released = member.is_leaving && self.region.is_flushed(member.id);
            wanted.insert(
                member.address.clone(),
                Request { released: is_released.then_some(member.id) },
            );
        }
        wanted.remove(&self.actors.own);
        self.sources.retain(|address, source| wanted.get(address) == Some(&source.request));
        for (address, request) in wanted {
            self.sources.entry(address).or_insert_with_key(|address| {
                let news = subscribe(self.actors.transport.clone(), address.clone(), request);
                let (news, subscribing) = stream::abortable(news);
                self.news.push(news.boxed());
                Source { request, latest: None, is_refusal_logged: false, subscribing }
            });
        }
    }
}

/// Where a source's stream is.
enum Stage {
    New,
    Open(Box<Subscription<Directory>>),
    Failed,
}

/// The news of the node at `to`, over one subscription after another.
fn subscribe(
    node: WeakTransport,
    to: Address,
    request: Request,
) -> BoxStream<'static, (Address, News)> {
    let next = move |stage| {
        let (node, to) = (node.clone(), to.clone());
        async move {
            let (news, stage) = receive(node, &to, request, stage).await;
            Some(((to, news), stage))
        }
    };
    stream::unfold(Stage::New, next).boxed()
}

async fn receive(
    node: WeakTransport,
    to: &Address,
    request: Request,
    stage: Stage,
) -> (News, Stage) {
    if let Stage::Failed = stage {
        sleep(RETRY_INTERVAL).await;
    }
    let mut subscription = match stage {
        Stage::Open(subscription) => subscription,
        Stage::New | Stage::Failed => {
            match DIRECTORY.subscribe_despite_drain(node, to, &request).await {
                Ok(subscription) => Box::new(subscription),
                Err(error) => return (Err(Some(error)), Stage::Failed),
            }
        }
    };
    match subscription.recv().await {
        Some(Ok(directory)) => (Ok(directory), Stage::Open(subscription)),
        end => (Err(end.and_then(Result::err)), Stage::Failed),
    }
}
