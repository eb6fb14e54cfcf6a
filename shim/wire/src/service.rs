//! The interface between the server and the application that handles its requests.

use std::error::Error;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, TryFutureExt, TryStreamExt};
use http_body_util::combinators::UnsyncBoxBody;

use crate::grpc::{Code, Status};
use crate::messages::Messages;
use crate::request::Request;
use crate::responses::{IntoPart, Many, Reply};

/// The body of a non-gRPC HTTP request or response.
pub type Body = UnsyncBoxBody<Bytes, Box<dyn Error + Send + Sync>>;

/// The client at the other end of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// The client's address; `None` on a Unix socket.
    pub address: Option<SocketAddr>,
    /// The TLS certificate that the client presented, DER-encoded.
    pub certificate: Option<Bytes>,
}

/// The properties of a connection that the server cannot see for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transport {
    /// Whether the connection uses TLS.
    pub is_tls: bool,
    /// Whether a client that pings too often is disconnected, by gRPC's keepalive enforcement policy.
    pub limits_pings: bool,
}

impl Default for Transport {
    fn default() -> Transport {
        Transport { is_tls: false, limits_pings: true }
    }
}

/// An incoming gRPC call, without its messages.
#[derive(Debug)]
pub struct Call {
    /// The method that [`Service::find`] returned for the path.
    pub method: Method,
    /// The request headers. The path names the method, and the other fields are the call's metadata.
    pub request: Request,
    /// The client that made the call.
    pub peer: Arc<Peer>,
    /// The client's `grpc-timeout`. When it expires, the server ends the call with `DeadlineExceeded`.
    pub timeout: Option<Duration>,
}

/// A response message, or the status with which the call fails.
pub type ReplyResult = Result<Box<dyn Reply>, Status>;

/// A future that resolves to the response stream, or to the status that rejects the call. The response headers are sent
/// as soon as it resolves, before the first message.
pub type Beginning = Pin<Box<dyn Future<Output = Result<Many, Status>> + Send>>;

/// The pending response to a call. It is dropped if the client cancels the call.
pub enum CallResponse {
    /// A single response message.
    One(Pin<Box<dyn Future<Output = ReplyResult> + Send>>),
    /// A stream of response messages. The next one is polled only when flow control allows sending it.
    Many(Beginning),
}

impl CallResponse {
    /// Creates a unary response from a future that yields the message.
    pub fn one<M: Reply + 'static>(answer: impl Future<Output = Result<M, Status>> + Send + 'static) -> CallResponse {
        // An `async` block would store the future twice, doubling the allocation.
        CallResponse::One(Box::pin(answer.map_ok(|message| Box::new(message) as Box<dyn Reply>)))
    }

    /// Creates a streaming response from a future that yields the stream, or fails with a status. The call ends with
    /// OK only if the stream yields [`Part::Finished`](crate::Part::Finished).
    pub fn many<M, S>(answers: impl Future<Output = Result<S, Status>> + Send + 'static) -> CallResponse
    where
        M: IntoPart + 'static,
        S: Stream<Item = Result<M, Status>> + Send + 'static,
    {
        CallResponse::Many(Box::pin(async move { Ok(Many::new(answers.await?.map_ok(M::into_part))) }))
    }

    /// Creates a response that fails the call with `status` immediately.
    pub fn refused(status: Status) -> CallResponse {
        CallResponse::One(Box::pin(std::future::ready(Err(status))))
    }
}

/// A summary of a finished call, for metrics and logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The called method; `None` if the path is unknown.
    pub method: Option<Method>,
    /// The request path.
    pub path: Bytes,
    /// The call's status code; [`Code::Cancelled`] if the client canceled or disconnected.
    pub code: Code,
    /// The total size of the request messages, including their gRPC length prefixes.
    pub received_bytes: u64,
    /// The total size of the response messages, including their gRPC length prefixes.
    pub sent_bytes: u64,
    /// The client that made the call.
    pub peer: Arc<Peer>,
    /// The duration of the call.
    pub took: Duration,
}

/// How many request messages a method takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestCount {
    /// Exactly one: a unary or server-streaming method.
    Once,
    /// Any number: a client-streaming or bidirectional method.
    Often,
}

/// A gRPC method, as resolved by [`Service::find`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Method {
    /// The service's own identifier for the method.
    pub number: usize,
    /// Whether the client sends one message or a stream.
    pub asks: RequestCount,
}

/// The application that handles a server's requests. Its methods are called on the connections' tasks and must not
/// block.
pub trait Service: Send + Sync + 'static {
    /// Resolves a request path such as `/package.Service/Method` to a method.
    ///
    /// # Errors
    /// Fails if there is no such method; [`Status::unknown_method`] builds the usual status for that.
    fn find(&self, path: &[u8]) -> Result<Method, Status>;

    /// Handles a call that has a single request message, once that message has arrived.
    fn one(&self, call: Call, message: Bytes) -> CallResponse;

    /// Handles a call that has a stream of request messages, as soon as its headers have arrived.
    fn many(&self, call: Call, messages: Messages) -> CallResponse;

    /// Handles a non-gRPC request, over HTTP/1 or HTTP/2, as soon as its headers have arrived. The request's extensions
    /// hold the client as an `Arc<Peer>`, and the [`Transport`]. Over HTTP/1.1, the response may have an
    /// [`Upgrade`](crate::Upgrade).
    fn plain(&self, request: http::Request<Body>) -> impl Future<Output = http::Response<Body>> + Send + 'static;

    /// Returns whether the service accepts gRPC calls yet. While it does not, new HTTP/2 connections are closed at
    /// once, so that clients fail over to another endpoint.
    fn takes_calls(&self) -> bool {
        true
    }

    /// Waits until an open connection must be shut down gracefully, although the server keeps running.
    fn disconnects(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Returns whether new streams are rejected with REFUSED_STREAM, which tells clients that it is safe to retry
    /// elsewhere.
    fn is_refusing(&self) -> bool {
        false
    }

    /// Returns whether a client may keep its connection although it has read nothing of a non-gRPC response for
    /// [`STALL_TIMEOUT`](crate::limits::STALL_TIMEOUT). Asked again after each such period. Socket buffers are large,
    /// so a client that reads slowly can look stalled for minutes. If so, an HTTP/1 connection also stays open after
    /// its last response until the client closes it.
    fn waits_for_slow_readers(&self) -> bool {
        false
    }

    /// Called when a call to a known method starts.
    fn begun(&self, method: Method) {
        let _ = method;
    }

    /// Called with a summary when a call has ended.
    fn ended(&self, report: Report) {
        drop(report);
    }
}
