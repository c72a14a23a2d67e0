//! Takes tells through the interceptor, one after another.

use std::sync::Arc;

use super::hand_over::{HandOver, Scope};
use super::handler::Handler;
use crate::error::CallError;
use crate::payload::context::CallContext;
use crate::peer::pipeline::intercept::{Failure, Interceptor, Subject};
use crate::peer::pipeline::table::Entry;
use crate::peer::pipeline::{PANICKED, Pipeline};
use crate::util::tasks::catch_panic;
use crate::wire::frame::RemoteTellRef;

/// Tells that follow each other to one path, and so share the lookup of their handler.
pub(super) struct InterceptedRun<'a, L> {
    pub(super) pipeline: &'a Pipeline,
    pub(super) hook: Arc<Interceptor>,
    pub(super) entry: Arc<Entry<Handler>>,
    /// Finds the present handler of a tell.
    pub(super) lookup: L,
}

impl<L: Fn(&RemoteTellRef<'_>) -> Option<Arc<Entry<Handler>>>> InterceptedRun<'_, L> {
    /// Takes the next tell, and those after it that are messages of the same topic.
    pub(super) async fn take(&self, held: &mut Option<HandOver>) -> Option<()> {
        let Self { pipeline, hook, entry, .. } = self;
        let tells = held.as_mut()?;
        tells.compact();
        let path: Arc<str> = tells.peek(|tell| tell.target_path.into())?;
        let subject_of = |from| Subject::incoming(&entry.registration, Arc::clone(&path), from);
        tells.prepare_sender();
        let mut subject = subject_of(tells.sender());
        let (mut taken, mut failures) = (0, Vec::new());
        loop {
            let served = hook
                .around(
                    &subject,
                    None,
                    entry.cancellable,
                    |changed| self.handle(held, changed),
                    |outcome| *outcome,
                )
                .await;
            taken += 1;
            failures.extend(Failure::of(&served, |outcome| *outcome).err());
            let tells = held.as_mut()?;
            tells.limit_to(Scope::Raw);
            match served {
                Ok(_) => {}
                // The next round takes the tell again.
                Err(CallError::Cancelled) => break,
                Err(error) => tells.stopped(&path, error),
            }
            // A slow handler's tells must not stay out of the metrics for long.
            if tells.has_had_its_turn()
                || entry.handler.topic.is_none()
                || !tells.prepare_sender_of(&path)
            {
                break;
            }
            if !Subject::reuse(&mut subject, tells.context()) {
                subject = subject_of(tells.sender());
            }
        }
        pipeline.stats.count(entry.registration.name(), taken, &failures);
        Some(())
    }

    /// Gives the next tell to the handler, with its context if the interceptor has `changed` that.
    async fn handle(
        &self,
        held: &mut Option<HandOver>,
        changed: Option<Box<CallContext>>,
    ) -> Result<Result<(), Failure>, CallError> {
        held.as_mut().ok_or(CallError::Cancelled)?.limit_to(Scope::One(changed));
        loop {
            let handled = catch_panic(|| self.entry.handler.take(held)).await;
            handled.ok_or_else(|| CallError::Failed(PANICKED.into()))?;
            let tells = held.as_mut().ok_or(CallError::Cancelled)?;
            if tells.passed > 0 {
                return Ok(tells.failures.first().copied().map_or(Ok(()), Err));
            }
            // The handler did not get the tell, because some handler or the interceptor has changed.
            let had_expired = !std::mem::replace(&mut tells.pass, self.pipeline.pass()).is_valid();
            let entry = tells.peek(&self.lookup).ok_or(CallError::Cancelled)?;
            let is_same_handler = entry.is_some_and(|entry| Arc::ptr_eq(&entry, &self.entry));
            let is_same_hook =
                self.pipeline.incoming.get().is_some_and(|hook| Arc::ptr_eq(&hook, &self.hook));
            if !(had_expired && is_same_handler && is_same_hook) {
                return Err(CallError::Cancelled);
            }
        }
    }
}
