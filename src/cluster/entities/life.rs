//! The task of one entity on its owner. It runs one instance after another, for as long as there are messages.

use std::any::{Any, type_name};
use std::marker::PhantomData;
use std::mem::DropGuard;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use atomr_core::supervision::{Directive, PanicPayload};
use futures_util::FutureExt;
use tokio::task::coop;
use tokio::time::{sleep, timeout};

use super::Region;
use super::delivery::{Delivery, send_back};
use super::entity::{Entity, Instance, StartFailure};
use super::slot::{Next, Order, Slot};
use crate::cluster::actors::checks::compare_types;
use crate::messaging::mailbox::{Backlog, Fate};
use crate::util::tasks::{BoxFuture, after};
use crate::util::text::{MAX_ERROR_BYTES, escape_truncated};
use crate::wire::mailbox::Return;

/// The pause after a failed start. It doubles with each further failure.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// After so many failed starts in a row, which take 3 s, the messages in the mailbox return to their senders.
const MAX_ATTEMPTS: u32 = 6;

/// A kind of entity that this node hosts.
pub(super) struct Kind {
    pub(super) manifest: &'static str,
    /// Set for a singleton, which starts without a message.
    pub(super) singleton: Option<Arc<str>>,
    run: Box<Run>,
}

/// Runs one instance with this fencing number.
type Run = dyn Fn(Arc<Region>, Arc<Slot>, u64) -> BoxFuture<'static, End> + Send + Sync;

/// How an instance has ended.
enum End {
    Stopped,
    Panicked,
    /// It has taken no message, for this reason.
    NotStarted(String),
}

impl Kind {
    pub(super) fn new<E, F>(
        singleton: Option<Arc<str>>,
        idle_timeout: Duration,
        start: impl Fn(Instance<E>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        E: Entity,
        F: Future<Output = Result<E, StartFailure>> + Send + 'static,
    {
        let start = Arc::new(start);
        let run = move |region, slot, fence| -> BoxFuture<'static, End> {
            let start = Arc::clone(&start);
            let instance = Instance { region, slot, fence, entity: PhantomData };
            Box::pin(async move {
                match AssertUnwindSafe(async { start(instance.clone()).await }).catch_unwind().await
                {
                    Ok(Ok(entity)) => serve(entity, &instance, idle_timeout).await,
                    Ok(Err(error)) => End::NotStarted(error.to_string()),
                    Err(panic) => End::NotStarted(format!("it has panicked: {}", text_of(&*panic))),
                }
            })
        };
        Self { manifest: type_name::<E::Msg>(), singleton, run: Box::new(run) }
    }
}

pub(super) async fn run(region: Arc<Region>, kind: Arc<Kind>, slot: Arc<Slot>) {
    let host = &region.host;
    let _is_actor = region.node.actor_tasks.add_caller();
    let mut failures = 0;
    let mut has_panicked = false;
    let mut is_wanted = kind.singleton.is_some();
    while let Some(fence) = host.admit(&slot, is_wanted).await {
        let instance = async {
            tokio::select! {
                biased;
                () = slot.aborted() => End::Stopped,
                end = (kind.run)(Arc::clone(&region), Arc::clone(&slot), fence) => end,
            }
        };
        // `post_stop` and the entity's destructor may panic too.
        let end = AssertUnwindSafe(instance).catch_unwind().await.unwrap_or(End::Panicked);
        let order = host.on_stopped(&region, &slot, !matches!(end, End::Stopped));
        let has_stopped_itself = matches!((&end, order), (End::Stopped, Some(Order::Stop)));
        is_wanted = kind.singleton.is_some() && !has_stopped_itself;
        let had_panicked = std::mem::replace(&mut has_panicked, matches!(end, End::Panicked));
        let End::NotStarted(error) = end else {
            failures = 0;
            // An entity may send itself the message on which it panics.
            if had_panicked && has_panicked {
                sleep(MIN_BACKOFF).await;
            }
            continue;
        };
        let error = escape_truncated(&error, MAX_ERROR_BYTES);
        if region.node.may_log(std::time::Instant::now()) {
            tracing::warn!(entity = ?slot.path, %error, "an entity cannot start");
        }
        failures += 1;
        if failures >= MAX_ATTEMPTS {
            send_back(&region, &slot.path, slot.take_all(), Some(Return::StartFailed(&error)));
        }
        let backoff = MAX_BACKOFF.min(MIN_BACKOFF * 2_u32.pow((failures - 1).min(MAX_ATTEMPTS)));
        let _ = timeout(backoff, host.until(|| host.is_closed() && slot.bytes() == 0)).await;
    }
}

async fn serve<E: Entity>(mut entity: E, instance: &Instance<E>, idle_timeout: Duration) -> End {
    let Instance { region, slot, .. } = instance;
    let host = &region.host;
    let mut has_taken = false;
    // Postponing a timer takes no lock, unlike starting one.
    let mut idle = pin!(sleep(idle_timeout));
    loop {
        coop::consume_budget().await;
        // Nothing waits between this check and the handler.
        host.until(|| host.has_lease()).await;
        let delivery = match slot.next() {
            Some(Next::Message(delivery)) => delivery,
            Some(Next::Stop) => break,
            None => {
                idle.as_mut().reset(after(idle_timeout));
                tokio::select! {
                    biased;
                    () = slot.woken() => {}
                    () = &mut idle => { slot.give_order(Order::Finish); }
                }
                continue;
            }
        };
        has_taken = true;
        let Err(panic) = handle(&mut entity, instance, delivery).await else { continue };
        let panic = text_of(&*panic);
        if region.node.may_log(std::time::Instant::now()) {
            let panic = escape_truncated(&panic, MAX_ERROR_BYTES);
            tracing::error!(entity = ?slot.path, %panic, "an entity has panicked");
        }
        match entity.supervisor_strategy().decide(&panic) {
            Directive::Restart => return End::Panicked,
            Directive::Stop | Directive::Escalate => instance.stop(),
            _ => {}
        }
    }
    if slot.order() == Some(Order::Abort) {
        return End::Stopped;
    }
    entity.post_stop(instance).await;
    if !has_taken && slot.order() == Some(Order::Stop) && slot.bytes() > 0 {
        return End::NotStarted("it has stopped itself before its first message".into());
    }
    End::Stopped
}

/// Fails with the handler's panic.
async fn handle<E: Entity>(
    entity: &mut E,
    instance: &Instance<E>,
    delivery: Delivery,
) -> Result<(), Box<dyn Any + Send>> {
    let Instance { region, slot, .. } = instance;
    let expected = type_name::<E::Msg>();
    let got = &*delivery.manifest;
    let decoded = match compare_types(expected, got) {
        Some(sender) => {
            catch_unwind(AssertUnwindSafe(|| region.actors.decode(sender, &delivery.message)))
                .unwrap_or_else(|_| Err("the decoder has panicked".into()))
        }
        None => Err(format!("the entity expects `{expected}`, but received `{got}`")),
    };
    let message = match decoded {
        Ok(message) => message,
        Err(error) => {
            let error = escape_truncated(&error, MAX_ERROR_BYTES);
            send_back(region, &slot.path, [delivery], Some(Return::Undecodable(&error)));
            return Ok(());
        }
    };
    drop(delivery.message);
    // The instance may be aborted at an await of its handler.
    let deferral = DropGuard::new(delivery.deferral, |deferral| deferral.settle(Fate::Interrupted));
    let handled =
        AssertUnwindSafe(async { entity.handle(instance, message).await }).catch_unwind().await;
    let fate = if handled.is_ok() { Fate::Handled } else { Fate::Interrupted };
    DropGuard::dismiss(deferral).settle(fate);
    region.node.note_progress();
    handled
}

/// As atomr passes it to a strategy.
fn text_of(panic: &(dyn Any + Send)) -> String {
    if let Some(payload) = panic.downcast_ref::<PanicPayload>() {
        return payload.to_wire();
    }
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("actor panic").into()
}
