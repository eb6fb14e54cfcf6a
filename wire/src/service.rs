//! What the server needs to know of those who answer.

use std::error::Error;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, TryFutureExt, TryStreamExt};
use http_body_util::combinators::UnsyncBoxBody;
use prost::Message;

use crate::grpc::{Code, Status};
use crate::messages::Messages;
use crate::request::Request;

/// The body of a request or an answer that is no call.
pub type Body = UnsyncBoxBody<Bytes, Box<dyn Error + Send + Sync>>;

/// Who is at the other end of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// Where it is; `None` behind a unix socket.
    pub address: Option<SocketAddr>,
    /// The certificate that it has shown, in DER.
    pub certificate: Option<Bytes>,
}

/// What a client asks for, beside the messages.
#[derive(Debug)]
pub struct Call {
    /// What [`Service::find`] gave for the path.
    pub method: Method,
    /// The request's head. Its path is that of the method, its fields are the metadata.
    pub request: Request,
    /// Who asks.
    pub peer: Arc<Peer>,
    /// How long the client waits. When that is over, the call is ended.
    pub timeout: Option<Duration>,
}

/// A message that answers.
pub trait Reply: Send {
    /// How long it is.
    fn length(&self) -> usize;
    /// Appends it, so many bytes.
    fn write(&self, out: &mut Vec<u8>);
}

impl<M: Message> Reply for M {
    fn length(&self) -> usize {
        self.encoded_len()
    }

    fn write(&self, out: &mut Vec<u8>) {
        // A `Vec` always has room.
        self.encode_raw(out);
    }
}

/// One message, or why there is none.
pub type Answer = Result<Box<dyn Reply>, Status>;

/// Messages that answer.
pub type Many = Pin<Box<dyn Stream<Item = Answer> + Send>>;

/// Messages that answer, if there will be any. The client learns at once that there will.
pub type Beginning = Pin<Box<dyn Future<Output = Result<Many, Status>> + Send>>;

/// The answer to a call. It is dropped when the client does not want it any more.
pub enum Answers {
    /// One message.
    One(Pin<Box<dyn Future<Output = Answer> + Send>>),
    /// Any number of messages. The next one is asked for when the client has room for it.
    Many(Beginning),
}

impl Answers {
    /// An answer of one message.
    pub fn one<M: Reply + 'static>(answer: impl Future<Output = Result<M, Status>> + Send + 'static) -> Answers {
        // An `async` block would have room for the future twice.
        Answers::One(Box::pin(answer.map_ok(|message| Box::new(message) as Box<dyn Reply>)))
    }

    /// An answer of many messages, if it can begin at all.
    pub fn many<M, S>(answers: impl Future<Output = Result<S, Status>> + Send + 'static) -> Answers
    where
        M: Reply + 'static,
        S: Stream<Item = Result<M, Status>> + Send + 'static,
    {
        let boxed = |message: M| Box::new(message) as Box<dyn Reply>;
        Answers::Many(Box::pin(async move { Ok(Box::pin(answers.await?.map_ok(boxed)) as Many) }))
    }

    /// No answer.
    pub fn refused(status: Status) -> Answers {
        Answers::One(Box::pin(std::future::ready(Err(status))))
    }
}

/// How a call has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The method, if there is one.
    pub method: Option<Method>,
    /// Its path.
    pub path: Bytes,
    /// What the client was told, or would have been: [`Code::Cancelled`] if it went away.
    pub code: Code,
    /// The bytes of its messages, with what stands before each.
    pub received_bytes: u64,
    /// The same of the answer's.
    pub sent_bytes: u64,
    /// Who asked.
    pub peer: Arc<Peer>,
    /// How long it took.
    pub took: Duration,
}

/// How many messages a client sends for one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asks {
    /// One.
    Once,
    /// Any number.
    Often,
}

/// A method, as its service knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Method {
    /// Names it to the service.
    pub number: usize,
    /// What clients send.
    pub asks: Asks,
}

/// Who answers. All of it is called on the tasks of connections, and must not block them.
pub trait Service: Send + Sync + 'static {
    /// The method with this path.
    ///
    /// # Errors
    /// There is none; [`Status::unknown_method`] says so.
    fn find(&self, path: &[u8]) -> Result<Method, Status>;

    /// Answers a call with one message.
    fn one(&self, call: Call, message: Bytes) -> Answers;

    /// Answers a call with many messages.
    fn many(&self, call: Call, messages: Messages) -> Answers;

    /// Answers a request that is no call, of any version of HTTP. An `Arc<Peer>` among its extensions says who asks.
    fn plain(&self, request: http::Request<Body>) -> impl Future<Output = http::Response<Body>> + Send + 'static;

    /// Whether there are calls at all. While there are none, connections for them are closed, as if nobody listened: so
    /// their clients go elsewhere at once.
    fn takes_calls(&self) -> bool {
        true
    }

    /// Whether requests are refused that begin now. Clients repeat them elsewhere, since nothing was done.
    fn is_refusing(&self) -> bool {
        false
    }

    /// Learns that a call has begun.
    fn begun(&self, method: Method) {
        let _ = method;
    }

    /// Learns how a call has ended.
    fn ended(&self, report: Report) {
        drop(report);
    }
}
