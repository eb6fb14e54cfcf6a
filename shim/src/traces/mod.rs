//! OpenTelemetry tracing. The SDK parses the W3C trace context and makes the sampling decision. Its span processor and
//! exporter are not used, because they have a clock, entropy and threads of their own, which no simulation reaches.

mod attributes;
mod export;
mod failures;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use detcd_core::{Instant, seed};
use detcd_wire::grpc::{Code, Status};
use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::{SpanKind, TraceContextExt as _};
use opentelemetry::{Context, TraceId};
use opentelemetry_proto::tonic::trace::v1 as otlp;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SamplingDecision, ShouldSample as _};
use tokio::sync::{mpsc, oneshot};

use self::attributes::attribute;
use crate::config::diagnosis::TracingConfig;
use crate::driver::stages::StageTimes;
use crate::metrics::TraceMetrics;
use crate::os::host::{Host, Task};

/// The spans that may wait for the collector. Each has at most about 2 KB.
const SPANS_MAX: usize = 8_192;
/// Longer headers are ignored. W3C requires this much of `tracestate` to be passed on.
const HEADER_BYTES_MAX: usize = 512;
/// How long a stopping member waits for the collector.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The task that sends the spans. Dropping it ends that at once.
pub struct Exporting {
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
    task: Task,
}

impl Exporting {
    /// Sends the spans that are left, if the collector takes them in time.
    pub async fn finish(self, host: &Host) {
        drop(self.stop);
        host.within(FLUSH_TIMEOUT, self.ended).await;
        self.task.end().await;
    }
}

/// Starts the spans of a member, and queues those that have ended.
pub struct Tracer {
    host: Host,
    sampler: Sampler,
    seed: u64,
    draws: AtomicU64,
    ended: mpsc::Sender<otlp::Span>,
    metrics: TraceMetrics,
}

/// The place in a sampled trace below which spans can be started.
pub struct Parent {
    tracer: Arc<Tracer>,
    trace_id: TraceId,
    /// Empty above the root of a trace.
    span_id: Vec<u8>,
    /// Whether that span is the client's.
    is_remote: bool,
    trace_state: String,
}

/// A span, which ends when it is dropped.
pub struct Span {
    tracer: Arc<Tracer>,
    trace_id: TraceId,
    message: Box<otlp::Span>,
    began: Instant,
}

/// `traceparent` and `tracestate`.
struct Headers<'a>([(&'static str, Option<&'a str>); 2]);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| *name == key)?.1
    }

    fn keys(&self) -> Vec<&str> {
        self.0.iter().filter(|(_, value)| value.is_some()).map(|(name, _)| *name).collect()
    }
}

impl Tracer {
    /// Returns a tracer, and the task that sends its spans. `seed` makes the IDs.
    pub fn start(host: &Host, config: &TracingConfig, seed: u64, metrics: TraceMetrics) -> (Arc<Tracer>, Exporting) {
        let (ended, queued) = mpsc::channel(SPANS_MAX);
        let (stop, stops) = oneshot::channel();
        let (end, has_ended) = oneshot::channel();
        let export = export::run(host.clone(), config.clone(), queued, metrics.clone(), stops);
        let task = host.spawn(async move {
            export.await;
            drop(end);
        });
        let sampler = Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(config.sampling_ratio)));
        let tracer = Tracer { host: host.clone(), sampler, seed, draws: AtomicU64::new(0), ended, metrics };
        (Arc::new(tracer), Exporting { stop, ended: has_ended, task })
    }

    /// Decides whether a call is traced, by etcd's rule: its client does if it sends a context, and otherwise the rate.
    /// `field` looks up the call's metadata.
    pub fn sample<'a>(self: &Arc<Self>, field: impl Fn(&str) -> Option<&'a [u8]>) -> Option<Arc<Parent>> {
        let header = |name| str::from_utf8(field(name)?).ok().filter(|text| text.len() <= HEADER_BYTES_MAX);
        let headers = Headers(["traceparent", "tracestate"].map(|name| (name, header(name))));
        let context = TraceContextPropagator::new().extract_with_context(&Context::new(), &headers);
        let span = context.span();
        let remote = span.span_context();
        let (trace_id, span_id) = match remote.is_valid() {
            true => (remote.trace_id(), remote.span_id().to_bytes().into()),
            false => (TraceId::from(u128::from(self.draw()) << 64 | u128::from(self.draw())), Vec::new()),
        };
        let decision = self.sampler.should_sample(Some(&context), trace_id, "", &SpanKind::Server, &[], &[]).decision;
        (decision == SamplingDecision::RecordAndSample).then(|| {
            let trace_state = remote.trace_state().header();
            Arc::new(Parent { tracer: Arc::clone(self), trace_id, span_id, is_remote: remote.is_valid(), trace_state })
        })
    }

    /// Returns a random ID, which is never 0.
    fn draw(&self) -> u64 {
        seed::draw(self.seed, &[self.draws.fetch_add(1, Ordering::Relaxed)]).max(1)
    }

    /// Queues a span without waiting.
    fn end(&self, span: otlp::Span) {
        if self.ended.try_send(span).is_err() {
            self.metrics.dropped.inc();
        }
    }
}

impl Parent {
    /// Starts the span of the gRPC call with this path. It counts as canceled until [`Span::set_result`].
    pub fn call(&self, path: &str) -> Span {
        let name = path.trim_start_matches('/');
        let mut span = self.child(name);
        span.message.kind = otlp::span::SpanKind::Server.into();
        span.message.attributes = vec![attribute("rpc.system.name", "grpc"), attribute("rpc.method", name)];
        span.message.attributes.push(attributes::status_code(Code::Cancelled));
        span
    }

    /// Adds a span for each stage of a request. A stage that was interrupted is shown in one piece.
    pub fn add_stages(&self, times: &StageTimes) {
        let now = self.tracer.host.now();
        let unix_ns = self.unix_ns();
        for (name, began, took) in times.iter() {
            let start_time_unix_nano = unix_ns.saturating_sub(detcd_core::time::nanos(now.since(began)));
            let end_time_unix_nano = start_time_unix_nano + detcd_core::time::nanos(took);
            self.tracer.end(otlp::Span { start_time_unix_nano, end_time_unix_nano, ..self.message(name) });
        }
    }

    fn child(&self, name: &str) -> Span {
        let message = Box::new(otlp::Span { start_time_unix_nano: self.unix_ns(), ..self.message(name) });
        Span { tracer: Arc::clone(&self.tracer), trace_id: self.trace_id, message, began: self.tracer.host.now() }
    }

    fn message(&self, name: &str) -> otlp::Span {
        let is_remote = if self.is_remote { otlp::SpanFlags::ContextIsRemoteMask as u32 } else { 0 };
        let sampled = u32::from(opentelemetry::TraceFlags::SAMPLED.to_u8());
        otlp::Span {
            trace_id: self.trace_id.to_bytes().into(),
            span_id: self.tracer.draw().to_be_bytes().into(),
            parent_span_id: self.span_id.clone(),
            trace_state: self.trace_state.clone(),
            flags: sampled | otlp::SpanFlags::ContextHasIsRemoteMask as u32 | is_remote,
            name: name.into(),
            kind: otlp::span::SpanKind::Internal.into(),
            ..Default::default()
        }
    }

    fn unix_ns(&self) -> u64 {
        self.tracer.host.calendar_nanos() as u64
    }
}

impl Span {
    /// Returns the place of this span's children.
    pub fn as_parent(&self) -> Parent {
        Parent {
            tracer: Arc::clone(&self.tracer),
            trace_id: self.trace_id,
            span_id: self.message.span_id.clone(),
            is_remote: false,
            trace_state: self.message.trace_state.clone(),
        }
    }

    /// Sets the result of a call. By OpenTelemetry's conventions, a mistake of the client is no error of the server.
    pub fn set_result(&mut self, result: Result<(), &Status>) {
        use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
        let code = result.map_or_else(|status| status.code, |()| Code::Ok);
        self.message.attributes.pop();
        self.message.attributes.push(attributes::status_code(code));
        if let (Err(status), Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss) =
            (result, code)
        {
            let code = otlp::status::StatusCode::Error.into();
            self.message.status = Some(otlp::Status { code, message: status.message.to_string() });
        }
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        let took = self.tracer.host.now().since(self.began);
        self.message.end_time_unix_nano = self.message.start_time_unix_nano + detcd_core::time::nanos(took);
        self.tracer.end(std::mem::take(&mut *self.message));
    }
}

#[cfg(test)]
mod tests {
    use prometheus::Registry;

    use super::*;

    fn tracer(ratio: f64, capacity: usize) -> (Arc<Tracer>, mpsc::Receiver<otlp::Span>) {
        let (ended, queued) = mpsc::channel(capacity);
        let sampler = Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(ratio)));
        let metrics = TraceMetrics::new(&Registry::new());
        (Arc::new(Tracer { host: Host::start(), sampler, seed: 1, draws: 0.into(), ended, metrics }), queued)
    }

    #[test]
    fn a_client_with_a_context_decides_and_otherwise_the_rate_does() {
        let count = |ratio, header: &str| {
            let (tracer, _queued) = tracer(ratio, 1);
            let field = |name: &str| (name == "traceparent").then_some(header.as_bytes());
            (0..1_000).filter(|_| tracer.sample(field).is_some()).count()
        };
        let context = |flags| format!("00-{:032x}-{:016x}-{flags}", 7, 9);
        assert_eq!([count(0.0, &context("01")), count(1.0, &context("00"))], [1_000, 0]);
        assert_eq!([count(0.0, "damaged"), count(1.0, "damaged")], [0, 1_000]);
        assert!((200..300).contains(&count(0.25, "")));
    }

    #[test]
    fn a_span_says_whether_its_parent_is_the_clients() {
        let (tracer, mut queued) = tracer(0.0, 2);
        let header = format!("00-{:032x}-{:016x}-01", 7, 9);
        let client = tracer.sample(|name| (name == "traceparent").then_some(header.as_bytes())).expect("sampled");
        let call = client.call("/etcdserverpb.KV/Put");
        drop(call.as_parent().child("put"));
        drop(call);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| queued.try_recv().ok()).map(|it| it.flags)), [0x101, 0x301]);
    }

    #[test]
    fn spans_beyond_the_buffer_are_dropped_and_counted() {
        let (tracer, mut queued) = tracer(1.0, 2);
        let root = tracer.sample(|_| None).expect("all are sampled");
        (0..5).for_each(|_| drop(root.call("/etcdserverpb.KV/Put")));
        assert_eq!(tracer.metrics.dropped.get(), 3);
        let span = queued.try_recv().expect("the first is kept");
        assert!(span.name == "etcdserverpb.KV/Put" && span.parent_span_id.is_empty());
    }
}
