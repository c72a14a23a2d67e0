//! Calls in each form, and each way to stop waiting for them.

use std::future::pending;
use std::time::Duration;

use cluster_quic::{CallError, MethodError};
use futures_util::future::{join_all, try_join_all};
use futures_util::{FutureExt, StreamExt, stream};
use kit::Random;
use serde_bytes::ByteBuf;
use tokio::task::unconstrained;
use tokio::time::timeout;

use super::Worker;
use crate::MEMBERS;
use crate::handlers::{
    CALL, CALL_BYTES, DISCARD, METHOD, REFUSE, TIME_OUT, asking, intercept, intercepts, set_token,
};
use crate::member::Context;
use crate::operation::{Failure, Kind, Operation, ensure};
use crate::payload::{Request, size, size_between};

/// The library's default.
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);

pub(crate) const LONGEST_HANDLER: Duration = Duration::from_millis(600);

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Form {
    Method,
    FailFast,
    Raw,
    Bytes,
    Grpc,
}

const FORMS: [Form; 5] = [Form::Method, Form::FailFast, Form::Raw, Form::Bytes, Form::Grpc];

/// Makes a call, and checks its response.
async fn exchange(
    cx: &Context,
    to: usize,
    form: Form,
    request: Request,
    limit: Duration,
) -> Result<(), Failure> {
    let bytes = ByteBuf::from(request.encode());
    let method = || METHOD.call(&cx.node, &cx.addresses[to], &bytes).within(limit);
    let response: Vec<u8> = match form {
        Form::Method => method().await?.into_vec(),
        Form::FailFast => method().fail_fast().await?.into_vec(),
        Form::Raw => cx.peer(to).call::<ByteBuf>(CALL, &bytes).within(limit).await?.into_vec(),
        Form::Bytes if request.id.is_multiple_of(2) => {
            cx.peer(to).call_shared(CALL_BYTES, bytes.into_vec().into()).within(limit).await?.into()
        }
        Form::Bytes => cx.peer(to).call_bytes(CALL_BYTES, &bytes).within(limit).await?.into(),
        Form::Grpc => crate::grpc::exchange(cx, to, bytes.into_vec(), request.id, limit).await?,
    };
    ensure(response == request.answer(), "a wrong response")
}

/// Makes a call as an operation, with an id of its own.
pub(crate) async fn call(cx: &Context, to: usize, form: Form, request: Request, limit: Duration) {
    let kind = match (form, request.forward) {
        (Form::FailFast, _) => Kind::FailFastCall,
        (_, Some(_)) => Kind::NestedCall,
        _ => Kind::Call,
    };
    let operation = Operation {
        also: request.forward.map(|next| (to, next)).into_iter().collect(),
        limit: Some(limit.as_secs_f64()),
        takes: request.delay.as_secs_f64(),
        bytes: (request.len + request.response) * (1 + usize::from(request.forward.is_some())),
        ..cx.operation(kind, to)
    };
    let request = Request { id: operation.id, ..request };
    cx.attempt(operation, exchange(cx, to, form, request, limit)).await;
}

/// Makes the inner call of a handler that serves `caller`.
pub(crate) async fn nested(cx: &Context, caller: usize, to: usize, request: Request) {
    let operation = Operation {
        caller: Some(caller),
        limit: Some(DEADLINE.as_secs_f64()),
        takes: request.delay.as_secs_f64(),
        bytes: request.len + request.response,
        ..cx.operation(Kind::Call, to)
    };
    let request = Request { id: operation.id, forward: None, ..request };
    cx.attempt(operation, exchange(cx, to, Form::Method, request, DEADLINE)).await;
}

pub(super) fn request(random: &mut Random) -> Request {
    let delay =
        if random.chance(0.5) { LONGEST_HANDLER.mul_f64(random.unit()) } else { Duration::ZERO };
    Request { len: size(random), response: size(random), delay, ..Request::default() }
}

/// Some of these calls are nested, some miss a short deadline, and some are dropped by a timeout.
pub(super) async fn one_by_one(mut worker: Worker, to: usize) {
    loop {
        let Worker { cx, random } = &mut worker;
        let form = if to == cx.life.member { Form::Method } else { random.pick(&FORMS) };
        let (request, short) = (request(random), random.millis(1, 300));
        let forward = Some(random.below(MEMBERS));
        match random.below(10) {
            0 => call(cx, to, form, Request { forward, ..request }, DEADLINE).await,
            1 => call(cx, to, form, request, short).await,
            2 => _ = timeout(short, call(cx, to, form, request, DEADLINE)).await,
            _ => call(cx, to, form, request, DEADLINE).await,
        }
        worker.rest(0, 300).await;
    }
}

/// Has calls refused or timed out by interceptors. In between, changes the node's token and replaces its interceptors.
pub(super) async fn intercepted(mut worker: Worker) {
    loop {
        worker.rest(300, 1500).await;
        let Worker { cx, random } = &mut worker;
        let node = cx.node.upgrade().unwrap();
        set_token(&node, cx.id());
        if intercepts(cx.life.member) {
            intercept(&node, cx);
        }
        drop(node);
        let to = 2 * random.below(MEMBERS.div_ceil(2));
        let (kind, action, expected) = match random.chance(0.5) {
            true => (Kind::RefusedCall, REFUSE, CallError::Refused(REFUSE.into())),
            false => (Kind::Call, TIME_OUT, CallError::Failed(TIME_OUT.into())),
        };
        let operation = Operation { limit: Some(DEADLINE.as_secs_f64()), ..cx.operation(kind, to) };
        let request = Request { id: operation.id, delay: DEADLINE, ..Request::default() };
        let call = async {
            match METHOD
                .call(asking(&cx.node, action), &cx.addresses[to], &request.encode().into())
                .await
            {
                Err(MethodError::Call { error, .. }) if error == expected => Ok(()),
                result => ensure(result.map(|_| false)?, "the interceptor has let a call pass"),
            }
        };
        cx.attempt(operation, call).await;
    }
}

/// Asks two members, and takes the first response.
pub(super) async fn hedged(mut worker: Worker) {
    loop {
        let (first, second) = (worker.other(), worker.other());
        let Worker { cx, random } = &mut worker;
        tokio::select! {
            biased;
            () = call(cx, first, random.pick(&FORMS), request(random), DEADLINE) => {}
            () = call(cx, second, random.pick(&FORMS), request(random), DEADLINE) => {}
        }
        worker.rest(200, 1000).await;
    }
}

/// Makes small calls at once, so that they share batches. Some responses are large, and some calls are dropped.
pub(super) async fn together(mut worker: Worker) {
    loop {
        let to = worker.other();
        let Worker { cx, random } = &mut worker;
        let calls = (0..12).map(|_| {
            let (form, request) =
                (random.pick(&FORMS), Request { len: random.below(200), ..request(random) });
            let patience = if random.chance(0.2) { random.millis(1, 300) } else { 2 * DEADLINE };
            timeout(patience, call(cx, to, form, request, DEADLINE))
        });
        join_all(calls).await;
        worker.rest(500, 2000).await;
    }
}

/// Starts many small calls, and drops them after their first poll or a little later.
pub(super) async fn cancelled(mut worker: Worker) {
    loop {
        let to = worker.other();
        let Worker { cx, random } = &mut worker;
        let (form, wait) = (random.pick(&[Form::Method, Form::Bytes]), random.millis(1, 30));
        let calls = try_join_all((0..20).map(|_| {
            let request = Request { id: cx.id(), delay: DEADLINE, ..Request::default() };
            exchange(cx, to, form, request, DEADLINE)
        }));
        let calls = cx.attempt(cx.operation(Kind::CancelledCalls, to), calls);
        if random.chance(0.5) {
            calls.now_or_never();
        } else {
            _ = timeout(wait, calls).await;
        }
        worker.rest(300, 1000).await;
    }
}

/// Drops calls whose requests exceed the flow control window. Nothing yields in between, so that costs no traffic, unless the
/// transport has a thread of its own.
pub(super) async fn cancelled_large(mut worker: Worker) {
    let cx = worker.cx.clone();
    let request = Request { id: cx.id(), len: 300_000, ..Request::default() }.encode();
    loop {
        let to = worker.other();
        let calls = async {
            for _ in 0..20 {
                unconstrained(cx.peer(to).call_bytes(DISCARD, &request)).now_or_never();
            }
            pending::<Result<(), Failure>>().await
        };
        cx.attempt(cx.operation(Kind::CancelledCalls, to), calls).now_or_never();
        worker.rest(100, 300).await;
    }
}

/// While the loop's body runs, nothing polls the buffered calls.
pub(super) async fn buffered(mut worker: Worker) {
    const CALLS: usize = 6;
    loop {
        worker.rest(5000, 40_000).await;
        let to = worker.other();
        let Worker { cx, random } = &mut worker;
        let (form, response) =
            (random.pick(&[Form::Method, Form::Bytes]), size_between(random, 20_000, 5_000_000));
        let call = || {
            exchange(
                cx,
                to,
                form,
                Request { id: cx.id(), response, ..Request::default() },
                DEADLINE,
            )
        };
        let work = async {
            let mut calls = stream::repeat_with(call).take(CALLS).buffer_unordered(CALLS);
            let mut first = true;
            while let Some(result) = calls.next().await {
                result?;
                if std::mem::take(&mut first) {
                    call().await?;
                }
            }
            Ok(())
        };
        let bytes = (CALLS + 1) * response;
        cx.attempt(Operation { bytes, ..cx.operation(Kind::BufferedCalls, to) }, work).await;
    }
}
