//! The kinds of observation that the hooks see, and their usual falsifications.

use bytes::Bytes;
use detcd_core::api::{Code, Status};
use http::{Response, StatusCode};
use hyper::body::Incoming;
use prost::Message;

use crate::clients::raw::{End, Received};
use crate::falsify::{Falsification, alter};
use crate::launch::Exit;

/// The next message of a call, or its end.
pub(super) type Next = Result<Received, End>;
/// The head of an HTTP response on the client port.
pub(super) type Head = Result<Response<Incoming>, End>;
/// The type, flags, stream and payload of an HTTP/2 frame, or `None` at the end of the connection.
pub(super) type Frame = Option<(u8, u8, u32, Vec<u8>)>;

pub(super) fn error(status: Status) -> End {
    failure(status.code(), status.message())
}

pub(super) fn failure(code: Code, message: &str) -> End {
    End::Failed(code as i32, message.into())
}

pub(super) fn decoded<M: Message + Default>(next: &Next) -> Option<M> {
    let Ok(Received::Protobuf(bytes)) = next else { return None };
    M::decode(bytes.clone()).ok()
}

/// A call ends like this instead of returning a message.
pub(super) fn fails(path: &'static str, end: End) -> Falsification {
    alter(path, Next::is_ok, move |next| *next = Err(end.clone()))
}

/// A call ends like this instead of with OK.
pub(super) fn fails_at_end(path: &'static str, end: End) -> Falsification {
    alter(path, |next: &Next| matches!(next, Err(End::Ok)), move |next| *next = Err(end.clone()))
}

/// A gRPC call returns a message and OK instead of a refusal.
pub(super) fn succeeds(path: &'static str, is_refusal: fn(&End) -> bool) -> Falsification {
    let is_refused = move |last: &Vec<Next>| matches!(&last[..], [Err(end)] if is_refusal(end));
    alter(path, is_refused, |last| *last = vec![Ok(Received::Protobuf(Bytes::new())), Err(End::Ok)])
}

/// Changes the head of an HTTP response.
pub(super) fn head(
    path: &'static str,
    condition: fn(&Response<Incoming>) -> bool,
    change: fn(&mut Response<Incoming>),
) -> Falsification {
    alter(path, move |head: &Head| head.as_ref().is_ok_and(condition), move |head| head.iter_mut().for_each(change))
}

/// A path gets the status 200 instead of 404.
pub(super) fn exists(path: &'static str) -> Falsification {
    head(path, |it| it.status() == StatusCode::NOT_FOUND, |it| *it.status_mut() = StatusCode::OK)
}

/// The response of a stream begins instead of being refused.
pub(super) fn begins(path: &'static str) -> Falsification {
    head(path, |it| it.headers().contains_key("grpc-status"), |it| _ = it.headers_mut().remove("grpc-status"))
}

pub(super) fn is_frame(kind: u8) -> impl Fn(&Frame) -> bool {
    move |frame| frame.as_ref().is_some_and(|frame| frame.0 == kind)
}

/// Replaces an HTTP/2 frame of this type.
pub(super) fn frame(kind: u8, replacement: Frame) -> Falsification {
    alter("frame", is_frame(kind), move |frame| frame.clone_from(&replacement))
}

/// Changes the payload of an HTTP/2 frame of this type.
pub(super) fn payload(kind: u8, change: impl Fn(&mut [u8]) + 'static) -> Falsification {
    alter("frame", is_frame(kind), move |frame| frame.iter_mut().for_each(|frame| change(&mut frame.3)))
}

/// A member whose command line ends with `flag` exits with this error instead of getting ready.
pub(super) fn exits(flag: &'static str, error: &'static str) -> Falsification {
    alter(flag, Option::is_none, move |exit| *exit = Some(Exit::Failure(error.into())))
}

/// A member gets ready instead of exiting with an error that contains `cause`.
pub(super) fn starts(cause: &'static str) -> Falsification {
    let has_cause = move |exit: &Option<Exit>| matches!(exit, Some(Exit::Failure(error)) if error.contains(cause));
    alter("", has_cause, |exit| *exit = None)
}
