//! Confines a panic in a service to the call that caused it.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;

use crate::grpc::{Code, Status};

/// Runs `work`, and converts a panic into an `Internal` status, so that only this call fails.
pub(crate) fn catch_panic<T>(path: &[u8], work: impl FnOnce() -> T) -> Result<T, Status> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|_| {
        let path = String::from_utf8_lossy(path);
        tracing::error!(%path, "request failed with a panic; this is a bug, please report it with the lines above");
        Status::new(Code::Internal, "the call panicked; see the server's log")
    })
}

/// Awaits `future`, which serves a request to `path`.
///
/// # Errors
/// If the future panics, logs that and returns the `Internal` status that a gRPC client would get.
pub async fn catching_panics<F: Future>(path: &[u8], future: F) -> Result<F::Output, Status> {
    let mut future = pin!(future);
    poll_fn(|context| match catch_panic(path, || future.as_mut().poll(context)) {
        Ok(polled) => polled.map(Ok),
        Err(status) => Poll::Ready(Err(status)),
    })
    .await
}
