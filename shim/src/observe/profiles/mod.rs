//! Serves `/debug/pprof/` under `--enable-pprof`. As in etcd, only client ports do, and they ask for no user.

mod encoding;

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::RawQuery;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use detcd_core::MemoryUse;
use futures_util::stream;

use self::encoding::ProfileBuilder;
use super::http::parameters;
use crate::metrics::MemoryMetrics;
use crate::net::http::answer;
use crate::os::host::Host;
use crate::os::profiler::{Frame, PEAK_BYTES, SAMPLES_PER_S, Samples};

const INDEX: &str = "\
/debug/pprof/profile?seconds=30   CPU time by stack
/debug/pprof/heap                 memory by part of the member, without stacks

Read them with `go tool pprof`. `detcd top` names the clients behind them.
The slow-request lines of the log, and tracing, show what requests wait for.
";

/// What only Go's runtime can provide.
const GO_PATHS: [&str; 8] = ["allocs", "block", "cmdline", "goroutine", "mutex", "symbol", "threadcreate", "trace"];

/// Go's default, which it also takes for an invalid value.
const SECONDS_DEFAULT: u64 = 30;
/// A client that needs no user must not keep others from the profiler for longer.
const SECONDS_MAX: u64 = 600;

/// Adds the routes.
pub fn with_profiles(mut router: Router, host: &Host, memory: &MemoryMetrics) -> Router {
    for name in GO_PATHS {
        let text = format!("detcd has no Go runtime, and so no `{name}`. It has:\n\n{INDEX}");
        router = router.route(&format!("/debug/pprof/{name}"), any(async move || refusal(StatusCode::NOT_FOUND, text)));
    }
    let for_cpu = (host.clone(), memory.clone());
    let for_heap = for_cpu.clone();
    let profile = async move |RawQuery(query): RawQuery| cpu(&for_cpu.0, &for_cpu.1, &query.unwrap_or_default()).await;
    let index = any(async || answer(StatusCode::OK, INDEX));
    router
        .route("/debug/pprof", index.clone())
        .route("/debug/pprof/", index)
        .route("/debug/pprof/profile", any(profile))
        .route("/debug/pprof/heap", any(async move || heap(&for_heap.0, &for_heap.1)))
}

async fn cpu(host: &Host, memory: &MemoryMetrics, query: &str) -> Response {
    let seconds = parameters(query).find(|(name, _)| *name == "seconds").and_then(|(_, value)| value.parse().ok());
    let seconds = seconds.filter(|seconds| *seconds > 0).unwrap_or(SECONDS_DEFAULT);
    if seconds > SECONDS_MAX {
        return refusal(StatusCode::BAD_REQUEST, format!("seconds must be at most {SECONDS_MAX}\n"));
    }
    let used_bytes = (memory.used.get() + memory.reserved.get()).unsigned_abs() + PEAK_BYTES;
    if (MemoryUse { used_bytes, limit_bytes: memory.limit.get().unsigned_abs() }).reaches(MemoryUse::ALARM_PERCENT) {
        let text = format!("a profile takes up to {} MiB, which could raise the NOMEMORY alarm\n", PEAK_BYTES >> 20);
        return refusal(StatusCode::SERVICE_UNAVAILABLE, text);
    }
    let duration = Duration::from_secs(seconds);
    let time_ns = host.calendar_nanos() as u64;
    let encode = move |Samples { counts, frames }| {
        let period_ns = 1_000_000_000 / i64::from(SAMPLES_PER_S);
        let mut profile = ProfileBuilder::new(&[("samples", "count"), ("cpu", "nanoseconds")], period_ns);
        for (stack, count) in counts {
            let frames = stack.addresses.iter().flat_map(|address| &frames[address]);
            profile.add(frames, Some(&stack.thread), vec![count, count * period_ns]);
        }
        profile.finish(time_ns, duration)
    };
    match host.start_profile(duration, encode).await {
        // The headers go first, because only then does an HTTP/1 connection notice that its client has left.
        Ok(profile) => file("profile", Body::from_stream(stream::once(profile))),
        Err(why) => refusal(StatusCode::INTERNAL_SERVER_ERROR, format!("Could not enable CPU profiling: {why}\n")),
    }
}

fn heap(host: &Host, memory: &MemoryMetrics) -> Response {
    let parts = memory.parts();
    let other_bytes = memory.used.get() - parts.iter().map(|(_, bytes)| bytes).sum::<i64>();
    let mut profile = ProfileBuilder::new(&[("inuse_space", "bytes")], 1);
    for (name, bytes) in parts.into_iter().chain([("other", other_bytes.max(0))]) {
        profile.add(&[Frame { function: name.into(), ..Frame::default() }], None, vec![bytes]);
    }
    file("heap", profile.finish(host.calendar_nanos() as u64, Duration::ZERO).into())
}

fn file(name: &str, profile: Body) -> Response {
    let disposition = format!("attachment; filename=\"{name}\"");
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CONTENT_DISPOSITION, &disposition),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, profile).into_response()
}

/// The header makes `go tool pprof` print the text.
fn refusal(status: StatusCode, text: String) -> Response {
    ([("x-go-pprof", "1")], answer(status, text)).into_response()
}
