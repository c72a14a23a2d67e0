//! Continues the caller's trace on the node that answers a call (feature `opentelemetry`).

use tracing::Span;

use crate::wire::call::Trace;

/// The current span's context, to be sent with a call.
#[cfg(feature = "opentelemetry")]
pub(crate) fn current() -> Trace {
    use opentelemetry::trace::TraceContextExt;
    use tracing_opentelemetry::OpenTelemetrySpanExt;

    let context = Span::current().context();
    let span = context.span();
    let span = span.span_context();
    if !span.is_valid() {
        return Trace::default();
    }
    let (trace, id, flags) = (span.trace_id(), span.span_id(), span.trace_flags().to_u8());
    Trace { parent: format!("00-{trace}-{id}-{flags:02x}"), state: span.trace_state().header() }
}

/// Makes `span` a child of the caller's span.
#[cfg(feature = "opentelemetry")]
pub(crate) fn set_parent(span: &Span, trace: &Trace) {
    use opentelemetry::Context;
    use opentelemetry::trace::{
        SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TraceState,
    };
    use tracing_opentelemetry::OpenTelemetrySpanExt;

    let mut parts = trace.parent.split('-').skip(1);
    let mut next = || parts.next().unwrap_or_default();
    let (Ok(trace_id), Ok(id), Ok(flags)) =
        (TraceId::from_hex(next()), SpanId::from_hex(next()), u8::from_str_radix(next(), 16))
    else {
        return;
    };
    let state = trace.state.parse::<TraceState>().unwrap_or_default();
    let caller = SpanContext::new(trace_id, id, TraceFlags::new(flags), true, state);
    if caller.is_valid() {
        // Fails if no subscriber exports spans.
        let _ = span.set_parent(Context::new().with_remote_span_context(caller));
    }
}

#[cfg(not(feature = "opentelemetry"))]
pub(crate) fn current() -> Trace {
    Trace::default()
}

#[cfg(not(feature = "opentelemetry"))]
pub(crate) fn set_parent(_: &Span, _: &Trace) {}
