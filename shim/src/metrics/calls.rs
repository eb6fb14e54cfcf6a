//! Prometheus metrics for client RPCs.

use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use detcd_wire::grpc::Code;
use detcd_wire::{Call, Report, RequestCount};
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, Opts};

use super::{Metrics, add, counter, counters, histograms};

/// Describes an RPC method for the purpose of labelling its metrics.
#[derive(Clone, Copy, Debug)]
pub struct MethodInfo<'a> {
    /// The gRPC path, such as `/etcdserverpb.KV/Range`.
    pub path: &'a str,
    /// Whether the method is client-streaming, and whether it is server-streaming.
    pub streams: (bool, bool),
    /// Whether the method is a write.
    pub writes: bool,
}

/// The counters and histograms for client RPCs.
pub struct CallMetrics {
    /// The counters of each method, by its index in the method table.
    methods: Vec<MethodCounters>,
    received: IntCounter,
    sent: IntCounter,
    /// The number of writes that ended with `Unavailable` or `DeadlineExceeded`.
    failed: IntCounter,
    /// The latencies of range requests, for failure and success.
    ranges: [Histogram; 2],
    /// The number of calls, by type (unary or stream) and by the API version that the client reports.
    client_requests: IntCounterVec,
    versions: RwLock<Vec<(Bytes, [IntCounter; 2])>>,
    other_versions: [IntCounter; 2],
}

/// The length prefix of a gRPC message.
pub(crate) const PREFIX_BYTES: u64 = 5;
/// The maximum number of distinct version labels. Clients choose the value, so it must be bounded.
const VERSIONS_MAX: usize = 16;
/// The maximum length of a version label. No real version is longer.
const VERSION_BYTES_MAX: usize = 32;

/// Returns the counters of unary and of streaming calls for an API version.
fn by_version(client_requests: &IntCounterVec, version: &str) -> [IntCounter; 2] {
    ["unary", "stream"].map(|kind| client_requests.with_label_values(&[kind, version]))
}

struct MethodCounters {
    is_range: bool,
    writes: bool,
    /// Whether the client sends a stream, and whether the server does.
    streams: (bool, bool),
    begun: IntCounter,
    messages_received: IntCounter,
    messages_sent: IntCounter,
    ended: Arc<Handled>,
    /// The latency histogram, with `--metrics=extensive`.
    times: Option<Histogram>,
}

/// A method's finished calls, by status code. All methods have nearly a thousand of these counters, which would take
/// most of a start's CPU time, so each is created at its first use or scrape.
struct Handled {
    family: IntCounterVec,
    labels: [String; 3],
    counters: [OnceLock<IntCounter>; Code::ALL.len()],
}

impl Handled {
    fn of(&self, code: Code) -> &IntCounter {
        let [kind, service, method] = &self.labels;
        self.counters[code as usize]
            .get_or_init(|| self.family.with_label_values(&[kind, service, method, code.name()]))
    }
}

/// Exports the counters of all methods and codes, also those that are still 0.
#[derive(Clone)]
struct AllHandled {
    family: IntCounterVec,
    methods: Vec<Arc<Handled>>,
}

impl Collector for AllHandled {
    fn desc(&self) -> Vec<&Desc> {
        self.family.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        for method in &self.methods {
            for code in Code::ALL {
                method.of(*code);
            }
        }
        self.family.collect()
    }
}

impl Metrics {
    /// Registers the RPC metrics for `methods`. `is_extensive` adds latency histograms, like etcd's `--metrics
    /// extensive`.
    pub fn calls<'a>(&self, methods: impl Iterator<Item = MethodInfo<'a>>, is_extensive: bool) -> CallMetrics {
        let labels = ["grpc_type", "grpc_service", "grpc_method"];
        let counters = |name: &str, help: &str, labels: &[&str]| counters(&self.registry, name, help, labels);
        let started = counters("grpc_server_started_total", "Total number of RPCs started.", &labels);
        let received = counters("grpc_server_msg_received_total", "Messages received from clients.", &labels);
        let sent = counters("grpc_server_msg_sent_total", "Messages sent to clients.", &labels);
        let with_code = [&labels[..], &["grpc_code"]].concat();
        let handled = Opts::new("grpc_server_handled_total", "Total number of RPCs completed, by status code.");
        let handled = IntCounterVec::new(handled, &with_code).expect("the name is valid");
        let times = is_extensive.then(|| {
            let times = HistogramOpts::new("grpc_server_handling_seconds", "Latency of RPCs in seconds.");
            add(&self.registry, HistogramVec::new(times, &labels).expect("a right name"))
        });
        let bytes = |name, help| counter(&self.registry, name, help);
        let methods = methods.map(|MethodInfo { path, streams, writes }| {
            let kind = match streams {
                (false, false) => "unary",
                (false, true) => "server_stream",
                (true, false) => "client_stream",
                (true, true) => "bidi_stream",
            };
            let (service, method) = path.trim_start_matches('/').split_once('/').expect("a service and its method");
            let labels = [kind, service, method].map(String::from);
            MethodCounters {
                is_range: method == "Range",
                writes,
                begun: started.with_label_values(&[kind, service, method]),
                streams,
                messages_received: received.with_label_values(&[kind, service, method]),
                messages_sent: sent.with_label_values(&[kind, service, method]),
                ended: Arc::new(Handled { family: handled.clone(), labels, counters: Default::default() }),
                times: times.as_ref().map(|times| times.with_label_values(&[kind, service, method])),
            }
        });
        let methods = Vec::from_iter(methods);
        let ended = methods.iter().map(|method| Arc::clone(&method.ended)).collect();
        add(&self.registry, AllHandled { family: handled, methods: ended });
        let name = "etcd_server_range_duration_seconds";
        let help = "Latency of Range RPCs in seconds.";
        let ranges = histograms(&self.registry, name, help, &["success"], (0.0001, 20));
        let client_requests = counters(
            "etcd_server_client_requests_total",
            "Total number of client requests, by client API version.",
            &["type", "client_api_version"],
        );
        CallMetrics {
            ranges: ["false", "true"].map(|success| ranges.with_label_values(&[success])),
            other_versions: by_version(&client_requests, "other"),
            client_requests,
            versions: RwLock::default(),
            failed: self.failed.clone(),
            methods,
            received: bytes("etcd_network_client_grpc_received_bytes_total", "Total bytes received from gRPC clients."),
            sent: bytes("etcd_network_client_grpc_sent_bytes_total", "Total bytes sent to gRPC clients."),
        }
    }
}

impl CallMetrics {
    /// Counts the start of an RPC. `method` is its index in the method table.
    pub fn begun(&self, method: usize) {
        self.methods[method].begun.inc();
    }

    /// Counts a request under the API version in its `client-api-version` metadata.
    pub fn count_client_version(&self, call: &Call) {
        let version = call.request.field("client-api-version").unwrap_or(b"unknown");
        self.count_version(version, call.method.asks);
    }

    /// Counts a request under this API version.
    pub fn count_version(&self, version: &[u8], asks: RequestCount) {
        let kind = usize::from(asks == RequestCount::Often);
        let versions = self.versions.read().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, counters)) = versions.iter().find(|(known, _)| known == version) {
            return counters[kind].inc();
        }
        if versions.len() >= VERSIONS_MAX || version.len() > VERSION_BYTES_MAX {
            return self.other_versions[kind].inc();
        }
        drop(versions);
        let counters = by_version(&self.client_requests, &String::from_utf8_lossy(version));
        counters[kind].inc();
        // A concurrent call may have added this version, too. The duplicate is harmless, because both share the
        // counters.
        let mut versions = self.versions.write().unwrap_or_else(PoisonError::into_inner);
        versions.push((Bytes::copy_from_slice(version), counters));
    }

    /// Counts a message of `bytes` bytes from a client-streaming method.
    pub fn received_on_stream(&self, method: usize, bytes: usize) {
        self.methods[method].messages_received.inc();
        self.received.inc_by(PREFIX_BYTES + bytes as u64);
    }

    /// Counts a message of `bytes` bytes of a server-streaming method.
    pub fn sent_on_stream(&self, method: usize, bytes: usize) {
        self.methods[method].messages_sent.inc();
        self.sent.inc_by(PREFIX_BYTES + bytes as u64);
    }

    /// Records a finished RPC: its status code, latency and bytes.
    pub fn ended(&self, report: &Report) {
        let of_method = report.method.map(|method| &self.methods[method.number]);
        // The messages of streams were counted as they passed.
        let (has_counted_requests, has_counted_responses) = of_method.map_or((false, false), |method| method.streams);
        if let Some(of_method) = of_method {
            let has_request = report.received_bytes > 0;
            if !has_counted_requests && has_request {
                of_method.messages_received.inc();
            }
            // etcd counts an error as a response, too.
            if !has_counted_responses && has_request {
                of_method.messages_sent.inc();
            }
            of_method.ended.of(report.code).inc();
            if of_method.is_range {
                self.ranges[usize::from(report.code == Code::Ok)].observe(report.took.as_secs_f64());
            }
            if of_method.writes && matches!(report.code, Code::Unavailable | Code::DeadlineExceeded) {
                self.failed.inc();
            }
            of_method.times.iter().for_each(|times| times.observe(report.took.as_secs_f64()));
        }
        if !has_counted_requests {
            self.received.inc_by(report.received_bytes);
        }
        if !has_counted_responses {
            self.sent.inc_by(report.sent_bytes);
        }
    }
}
