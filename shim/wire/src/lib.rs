//! An HTTP/2 server built for gRPC.
//!
//! [`connection`] is the protocol state machine: it turns received bytes into requests, and responses into bytes to
//! send. It does no I/O and reads no clock. [`Server`] connects it to a socket, and runs all calls of a connection on
//! one task, so that everything produced by one wake-up is written in one system call. The application implements
//! [`Service`], which depends on neither.
//!
//! Non-gRPC requests, over HTTP/2 or HTTP/1, go to [`Service::plain`]. [`limits`] bounds the resources that one client
//! can use.
//!
//! This crate knows nothing about etcd, and does not interpret messages.

#[doc(hidden)]
pub mod connection;
#[doc(hidden)]
pub mod frame;
#[doc(hidden)]
pub mod grpc;
#[doc(hidden)]
pub mod hpack;
#[doc(hidden)]
pub mod limits;
mod memory;
mod messages;
#[doc(hidden)]
pub mod outgoing;
mod ready;
mod request;
mod responses;
mod service;
mod serving;

#[doc(hidden)]
pub use limits::ConnectionConfig;
#[doc(hidden)]
pub use memory::Memory;
#[doc(hidden)]
pub use messages::Messages;
#[doc(hidden)]
pub use request::Request;
#[doc(hidden)]
pub use responses::{IntoPart, Many, Part, Pieces, Reply};
#[doc(hidden)]
pub use service::{
    Beginning, Body, Call, CallResponse, Method, Peer, ReplyResult, Report, RequestCount, Service, Transport,
};
#[doc(hidden)]
pub use serving::{Protocol, Server, Socket, Upgrade, catching_panics};

// Former names, which keep working.
#[doc(hidden)]
pub use self::{CallResponse as Answers, ConnectionConfig as Manners, ReplyResult as Answer, RequestCount as Asks};
