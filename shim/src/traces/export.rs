//! Sends spans to the collector in batches, by OTLP over gRPC.

use std::time::Duration;

use detcd_core::Instant;
use futures_util::stream::{self, StreamExt as _};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::InstrumentationScope;
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span};
use prost::Message as _;
use tokio::sync::mpsc::Receiver;
use tokio::sync::oneshot;

use super::attributes::attribute;
use super::failures::retry_delay;
use crate::client::{CallError, Client, Endpoints};
use crate::config::diagnosis::TracingConfig;
use crate::config::tls::TlsConfig;
use crate::logging::Repeated;
use crate::metrics::TraceMetrics;
use crate::net::tls::Tls;
use crate::os::host::Host;

const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
/// A batch of this many spans stays below the 4 MiB that a collector accepts.
const BATCH_SPANS_MAX: usize = 1_024;
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// How long a span waits for others.
const BATCH_DELAY: Duration = Duration::from_millis(100);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failure doubles from the first to the second. A collector may ask for up to the third.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
const THROTTLE_MAX: Duration = Duration::from_secs(300);
/// A batch that still fails after this time is dropped, as in etcd, so that it does not block the others.
const RETRY_TIME_MAX: Duration = Duration::from_secs(60);

struct Exporter {
    endpoints: Endpoints,
    client: Option<Client>,
    config: TracingConfig,
    queued: Receiver<Span>,
    batch: Vec<Span>,
    /// When the batch was first sent.
    first_sent_at: Option<Instant>,
    metrics: TraceMetrics,
}

/// An export that the collector has not fully accepted, or has warned of.
struct Failure {
    error: String,
    /// The shortest pause before the batch is sent again, or `None` if it is not.
    retry_delay: Option<Duration>,
}

/// Sends the `queued` spans. Once `stop` is dropped, it sends those that are left, until an export fails.
pub(super) async fn run(
    host: Host,
    config: TracingConfig,
    queued: Receiver<Span>,
    metrics: TraceMetrics,
    mut stop: oneshot::Receiver<()>,
) {
    let tls = Tls::new(host.clone(), TlsConfig::default()).expect("there is no file to read");
    let endpoints = Endpoints { host: host.clone(), tls, urls: Vec::new(), login: None };
    let mut exporter =
        Exporter { endpoints, client: None, config, queued, batch: Vec::new(), first_sent_at: None, metrics };
    let mut logged = Repeated::default();
    let mut backoff = BACKOFF_MIN;
    loop {
        tokio::select! {
            biased;
            _ = &mut stop => return exporter.flush().await,
            () = exporter.wait_for_spans() => {}
        }
        let Err(Failure { error, retry_delay }) = exporter.export_batch().await else {
            backoff = BACKOFF_MIN;
            continue;
        };
        if let Some(error) = logged.due(Some(error), host.now()) {
            let dropped = exporter.metrics.dropped.get();
            match retry_delay {
                Some(_) => tracing::warn!(error, "dropped-spans" = dropped, "failed to export spans; retrying"),
                None => tracing::warn!(error, "dropped-spans" = dropped, "failed to export spans; not retrying"),
            }
        }
        let Some(retry_delay) = retry_delay else { continue };
        let percent = 50 + (host.seed().unwrap_or(0) % 50) as u32;
        let pause = retry_delay.min(THROTTLE_MAX).max(backoff * percent / 100);
        if host.within(pause, &mut stop).await.is_some() {
            return;
        }
        backoff = BACKOFF_MAX.min(backoff * 2);
    }
}

impl Exporter {
    /// Waits until the batch has a span, and a little for more.
    async fn wait_for_spans(&mut self) {
        if self.batch.is_empty() {
            let Some(first) = self.queued.recv().await else { return std::future::pending().await };
            self.batch.push(first);
        }
        if self.queued.len() < BATCH_SPANS_MAX {
            self.endpoints.host.sleep(BATCH_DELAY).await;
        }
    }

    async fn flush(&mut self) {
        while !(self.batch.is_empty() && self.queued.is_empty()) && self.export_batch().await.is_ok() {}
    }

    /// Exports the next batch. Spans stay queued while the collector cannot be reached.
    async fn export_batch(&mut self) -> Result<(), Failure> {
        let client = match self.client.take() {
            Some(client) if !client.is_closed() => client,
            _ => {
                let connected = self.endpoints.connect(&self.config.collector).await;
                connected.map_err(|error| Failure { error: error.into(), retry_delay: Some(Duration::ZERO) })?
            }
        };
        if self.first_sent_at.is_none() {
            let free = BATCH_SPANS_MAX - self.batch.len();
            self.batch.extend(std::iter::from_fn(|| self.queued.try_recv().ok()).take(free));
        }
        let host = self.endpoints.host.clone();
        let first_sent_at = *self.first_sent_at.get_or_insert(host.now());
        let mut failure = match host.within(EXPORT_TIMEOUT, self.export(&client)).await {
            Some(Ok(partial)) => {
                self.client = Some(client);
                return self.accepted(partial);
            }
            Some(Err(error)) => {
                self.client = Some(client);
                Failure { retry_delay: retry_delay(error.code, &error.details), error: error.into() }
            }
            None => {
                Failure { error: format!("{}: timed out", self.config.collector), retry_delay: Some(Duration::ZERO) }
            }
        };
        if failure.retry_delay.is_none() || host.now().since(first_sent_at) >= RETRY_TIME_MAX {
            self.end_batch(u64::MAX);
            // A pause that the collector has asked for also holds for the next batch.
            failure.retry_delay.take_if(|delay| delay.is_zero());
        }
        Err(failure)
    }

    /// A partial success is never repeated.
    fn accepted(&mut self, partial: ExportTracePartialSuccess) -> Result<(), Failure> {
        let ExportTracePartialSuccess { rejected_spans, error_message } = partial;
        self.end_batch(rejected_spans.unsigned_abs());
        if rejected_spans == 0 && error_message.is_empty() {
            return Ok(());
        }
        let extent = if rejected_spans == 0 { "a warning" } else { "some spans were rejected" };
        Err(Failure { error: format!("{}: {extent}: {error_message}", self.config.collector), retry_delay: None })
    }

    fn end_batch(&mut self, rejected: u64) {
        let count = self.batch.len() as u64;
        self.metrics.exported.inc_by(count.saturating_sub(rejected));
        self.metrics.dropped.inc_by(count.min(rejected));
        self.batch.clear();
        self.first_sent_at = None;
    }

    async fn export(&self, client: &Client) -> Result<ExportTracePartialSuccess, CallError> {
        let mut attributes = vec![attribute("service.name", &self.config.service_name)];
        attributes.extend(self.config.instance_id.as_ref().map(|id| attribute("service.instance.id", id)));
        let version = detcd_core::config::RELEASE.into();
        let scope = Some(InstrumentationScope { name: "detcd".into(), version, ..Default::default() });
        let resource_spans = vec![ResourceSpans {
            resource: Some(Resource { attributes, ..Default::default() }),
            scope_spans: vec![ScopeSpans { scope, spans: self.batch.clone(), ..Default::default() }],
            ..Default::default()
        }];
        let request = ExportTraceServiceRequest { resource_spans }.encode_to_vec();
        let mut responses = client.stream_at(EXPORT, stream::iter([request]).boxed()).await?;
        responses.bytes_max = RESPONSE_BYTES_MAX;
        let response: Option<ExportTraceServiceResponse> = responses.next().await?;
        responses.next().await?;
        Ok(response.and_then(|it| it.partial_success).unwrap_or_default())
    }
}
