//! One instance of an entity, from its first message to its `post_stop`.

use std::any::{Any, type_name};
use std::mem::DropGuard;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::time::Duration;

use atomr_core::supervision::{Directive, PanicPayload};
use futures_util::FutureExt;
use futures_util::future::{Either, select};
use tokio::task::coop;
use tokio::time::{Instant, Sleep, sleep};

use super::Region;
use super::caller::Caller;
use super::delivery::{Delivery, send_back};
use super::durations::Durations;
use super::entity::{Entity, Instance};
use super::slot::triggers::Source;
use super::slot::{Next, Order};
use crate::cluster::actors::checks::compare_types;
use crate::messaging::mailbox::{Backlog, Deferral, Fate};
use crate::telemetry::event::Interruption;
use crate::util::tasks::{after, has_passed};
use crate::util::text::{MAX_ERROR_BYTES, escape_truncated};
use crate::wire::mailbox::Return;
use crate::wire::mailbox::micros;

/// How an instance has ended.
#[derive(Clone, Copy)]
pub(super) enum End {
    Stopped,
    /// It has stopped itself before its first message, although one waits.
    Quit,
    Panicked {
        /// Whether it had finished another message.
        has_served: bool,
    },
    Interrupted(Interruption),
    /// By [`Order::Abort`], whose giver reports it.
    Aborted,
}

/// What a handler begins with.
enum Work<M> {
    Message(M, Deferral),
    Trigger(Source),
}

enum Unfinished {
    Panicked(Box<dyn Any + Send>),
    Cancelled,
}

pub(super) async fn serve<E: Entity>(
    mut entity: E,
    instance: Instance<E>,
    idle_timeout: Duration,
    hook_timeout: Duration,
) -> End {
    let Instance { region, slot, .. } = &instance;
    let host = &region.host;
    let mut has_served = false;
    let mut durations = Durations::default();
    // When the last handler has ended, unless the entity has been idle since.
    let mut last_end = None;
    // When the last message has ended, if no further one has come. Triggers do not count.
    let mut idle_since = None;
    let mut has_fired = false;
    let mut has_backlog = false;
    // Postponing a timer takes no lock, unlike starting one.
    let mut timer = pin!(sleep(idle_timeout));
    loop {
        coop::consume_budget().await;
        // Triggers and messages take turns.
        let may_fire = !has_fired && has_passed(slot.triggers.next());
        // The lease takes three readings of clocks, which an instance that is about to rest does without.
        let has_work = may_fire || has_backlog || slot.has_next();
        // Nothing waits between this check and the handler.
        if has_work && !host.has_lease() {
            host.until(|| host.has_lease()).await;
            last_end = None;
        }
        let may_fire = may_fire && slot.order() == Some(Order::Serve);
        let fired = may_fire.then(|| slot.triggers.fire()).flatten();
        has_fired = fired.is_some();
        let began = last_end.take().unwrap_or_else(Instant::now);
        let work = match fired {
            Some(source) => Work::Trigger(source),
            None => match has_work.then(|| slot.next()).flatten() {
                Some(Next::Stop) => break,
                Some(Next::Message { delivery, is_last }) => {
                    idle_since = None;
                    has_backlog = !is_last;
                    let Some(work) = accept(&instance, delivery, began, &durations) else {
                        continue;
                    };
                    work
                }
                None => {
                    has_backlog = false;
                    durations = Durations::default();
                    let since = *idle_since.get_or_insert(began);
                    rest(&instance, since, began, idle_timeout, timer.as_mut()).await;
                    continue;
                }
            },
        };
        let outcome = handle(&mut entity, &instance, work, hook_timeout).await;
        let took = *last_end.insert(Instant::now()) - began;
        if has_fired {
            slot.triggers.on_handled(began + took);
        }
        slot.counters.handler_micros.add(micros(took));
        durations.push(took);
        // That was no accident, because the next handler may wait for the same entity.
        if Caller::end_step() {
            durations.push(took);
        }
        match outcome {
            Ok(()) => {}
            Err(Unfinished::Cancelled) => {
                // Each further message could take as long.
                send_back(region, &slot.path, slot.take_all(), None);
                return End::Interrupted(Interruption::HandlerTimedOut);
            }
            Err(Unfinished::Panicked(panic)) => {
                slot.counters.panics.add(1);
                let panic = text_of(&*panic);
                if region.node.may_log(std::time::Instant::now()) {
                    let panic = escape_truncated(&panic, MAX_ERROR_BYTES);
                    tracing::error!(entity = ?slot.path, %panic, "an entity has panicked");
                }
                match entity.supervisor_strategy().decide(&panic) {
                    Directive::Restart => {
                        Caller::explain_stop("it has panicked");
                        return End::Panicked { has_served };
                    }
                    Directive::Stop | Directive::Escalate => instance.stop(),
                    _ => {}
                }
            }
        }
        has_served = true;
    }
    Caller::explain_stop(match slot.order() {
        Some(Order::Abort) => return End::Aborted,
        Some(Order::Move) => "it has moved to another member, or needs a new fencing number",
        Some(Order::Stop) => "it has called `stop`, or its supervisor strategy has",
        _ if host.is_closed() => "its member is leaving",
        _ => "it was idle",
    });
    if host.hook_timer.run(hook_timeout, pin!(entity.post_stop(&instance))).await.is_none() {
        return End::Interrupted(Interruption::PostStopTimedOut);
    }
    let has_quit = !has_served && slot.order() == Some(Order::Stop) && slot.bytes() > 0;
    if has_quit { End::Quit } else { End::Stopped }
}

/// Waits until an instance with an empty mailbox may have work. Lets it stop if it has been idle `since` long enough.
async fn rest<E>(
    instance: &Instance<E>,
    since: Instant,
    now: Instant,
    idle_timeout: Duration,
    mut timer: Pin<&mut Sleep>,
) {
    let Instance { region, slot, fence, .. } = instance;
    let idle_end = since.checked_add(idle_timeout).filter(|_| !slot.is_kept_alive());
    if idle_end.is_some_and(|end| end <= now) {
        let host = &region.host;
        if host.has_lease() {
            slot.give_order(Order::Finish);
        } else {
            // It could not stop now, and the messages that come meanwhile must not find it stopping.
            Box::pin(host.until(|| host.has_lease())).await;
        }
        return;
    }
    if idle_end.is_some() {
        region.host.residents.on_idle(slot, *fence, since);
    }
    let next = idle_end.into_iter().chain(slot.triggers.next()).min();
    timer.as_mut().reset(next.unwrap_or_else(|| after(Duration::MAX)));
    tokio::select! {
        biased;
        () = slot.woken() => {}
        () = timer => {}
    }
}

/// Whether `delivery` is an ask whose reply would come after its deadline.
fn is_too_late(region: &Region, delivery: &Delivery, durations: &Durations) -> bool {
    let Some(time_left) = delivery.time_left() else { return false };
    // The asker's clock has also run while the message was on its way.
    let needed = durations.expected().map(|handler| handler + delivery.round_trip(region));
    time_left.is_zero() || Some(time_left) < needed
}

/// Decodes the message, or returns it to its sender.
fn accept<E: Entity>(
    instance: &Instance<E>,
    delivery: Delivery,
    now: Instant,
    durations: &Durations,
) -> Option<Work<E::Msg>> {
    let Instance { region, slot, .. } = instance;
    if is_too_late(region, &delivery, durations) {
        slot.counters.expired_asks.add(1);
        send_back(region, &slot.path, [delivery], Some(Return::Expired));
        return None;
    }
    let expected = type_name::<E::Msg>();
    let got = &*delivery.manifest;
    let decoded = match compare_types(expected, got) {
        Some(sender) => {
            let decode = || region.actors.decode(sender, &delivery.message, delivery.age(now));
            catch_unwind(AssertUnwindSafe(decode))
                .unwrap_or_else(|_| Err("the decoder has panicked".into()))
        }
        None => Err(format!("the entity expects `{expected}`, but received `{got}`")),
    };
    match decoded {
        Ok(message) => Some(Work::Message(message, delivery.deferral)),
        Err(error) => {
            let error = escape_truncated(&error, MAX_ERROR_BYTES);
            send_back(region, &slot.path, [delivery], Some(Return::Undecodable(&error)));
            None
        }
    }
}

async fn handle<E: Entity>(
    entity: &mut E,
    instance: &Instance<E>,
    work: Work<E::Msg>,
    hook_timeout: Duration,
) -> Result<(), Unfinished> {
    let Instance { region, slot, .. } = instance;
    let (message, deferral) = match work {
        Work::Message(message, deferral) => (message, Some(deferral)),
        Work::Trigger(source) => {
            let message = catch_unwind(AssertUnwindSafe(|| source.into_message()));
            (message.map_err(Unfinished::Panicked)?, None)
        }
    };
    let settle =
        |deferral: Option<Deferral>, fate| deferral.into_iter().for_each(|it| it.settle(fate));
    // The instance may be aborted at an await of its handler.
    let deferral = DropGuard::new(deferral, |deferral| settle(deferral, Fate::Interrupted));
    let handler = AssertUnwindSafe(async { entity.handle(instance, message).await });
    let mut handler = pin!(handler.catch_unwind());
    // tokio's `select!` may yield before it polls a branch, and the lease could end meanwhile.
    let handled = match select(handler.as_mut(), pin!(slot.closed())).await {
        Either::Left((handled, _)) => Some(handled),
        Either::Right(((), handler)) => {
            Box::pin(finish_in_time(region, hook_timeout, handler)).await
        }
    };
    region.node.note_progress();
    handled.ok_or(Unfinished::Cancelled)?.map_err(Unfinished::Panicked)?;
    settle(DropGuard::dismiss(deferral), Fate::Handled);
    Ok(())
}

/// Runs a `handler` whose member is leaving. `None` if it has to be cancelled.
async fn finish_in_time<F: Future>(
    region: &Region,
    hook_timeout: Duration,
    mut handler: Pin<&mut F>,
) -> Option<F::Output> {
    match region.host.hook_timer.run(hook_timeout, handler.as_mut()).await {
        // A shutdown has a deadline of its own.
        None if !region.node.is_running() => Some(handler.await),
        None => {
            Caller::explain_stop(
                "its member is leaving, and has cancelled the handler after `hook_timeout`",
            );
            None
        }
        handled => handled,
    }
}

/// As atomr passes it to a strategy.
pub(super) fn text_of(panic: &(dyn Any + Send)) -> String {
    if let Some(payload) = panic.downcast_ref::<PanicPayload>() {
        return payload.to_wire();
    }
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("actor panic").into()
}
