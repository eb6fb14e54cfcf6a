//! Lets a simulator observe a client's calls and inject faults into them, whether they come by gRPC or by the gateway.
//!
//! The hook is in the services instead of a proxy. One typed hook then covers the Lock service as well, and the program
//! under test still talks to the real HTTP/2 server.

use std::sync::Arc;

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb::WatchRequest;
use detcd_core::watch::WatchMessage;
use futures_util::future::BoxFuture;

/// The future result of a request to the node.
pub type Reply<'a> = BoxFuture<'a, Result<Response, Status>>;

/// Intercepts one call of a client.
pub trait Interceptor: Send {
    /// Wraps a request of the client, or of the Lock or Election service on its behalf. The node gets the request when
    /// `reply` is first polled.
    fn call(self: Box<Self>, request: Request, reply: Reply<'_>) -> Reply<'_>;

    /// Intercepts a new watch stream. The result is dropped when the stream ends.
    fn watch(self: Box<Self>) -> Arc<dyn WatchInterceptor>;

    /// Intercepts a stream of `Election.Observe`. Waits until it must end, and returns its status.
    fn observe(self: Box<Self>, _election: bytes::Bytes) -> BoxFuture<'static, Status> {
        Box::pin(std::future::pending())
    }
}

/// Intercepts one watch stream.
pub trait WatchInterceptor: Send + Sync {
    /// Waits until the node may have `request`.
    fn admit<'a>(&'a self, request: &'a WatchRequest) -> BoxFuture<'a, ()>;

    /// Observes a response that is about to be sent.
    fn observe(&self, response: &WatchMessage);

    /// Waits until the stream must end, and returns its status.
    fn cut(&self) -> BoxFuture<'_, Status>;

    /// Observes that the member ends the stream with an error.
    fn fail(&self) {}
}
