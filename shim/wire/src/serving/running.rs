//! The state of one request in progress, gRPC or plain HTTP, from its headers to the end of its response.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http_body::Body as _;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::block_in_place;

use super::panics::catch_panic;
use super::{Server, plain};
use crate::connection::Connection;
use crate::frame::Reason;
use crate::grpc::{Code, MessageDecoder, PREFIX_BYTES, Status};
use crate::limits::SHARED_BYTES_MIN;
use crate::messages::MessageSender;
use crate::ready::CallWaker;
use crate::responses::{Many, Part, Pieces, Reply};
use crate::service::{Beginning, Body, Call, CallResponse, ReplyResult, Report, Service};

/// The largest message that gRPC clients accept.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// A longer message is encoded with [`run_blocking`], so that it does not stall other connections. That takes
/// another thread, so an event with two values of the default limit stays below it.
const LONG_MESSAGE_BYTES: usize = 4 << 20;

/// How the body of a request is consumed.
pub enum Intake {
    /// A single message is expected. The call starts when it is complete.
    One(Option<Call>, MessageDecoder),
    /// Messages are streamed to a call that has already started.
    Many(MessageSender, MessageDecoder),
    /// The body of a non-gRPC request is streamed to the service, which has already started.
    Plain(MessageSender),
    /// Any further body is discarded.
    Nothing,
}

/// The progress of the response.
pub enum Work {
    /// The request is not complete yet.
    Waiting,
    One(Pin<Box<dyn Future<Output = ReplyResult> + Send>>),
    Beginning(Beginning),
    /// A response stream, and the remaining pieces of the message that is being sent, if any.
    Many(Many, Option<Pieces>),
    Plain(Pin<Box<dyn Future<Output = Response<Body>> + Send>>),
    Body(Body),
}

/// A request in progress.
pub struct Running {
    pub intake: Intake,
    pub work: Work,
    pub call_waker: Arc<CallWaker>,
    pub waker: Waker,
    /// When the request arrived, relative to the start of the connection.
    pub begun: Duration,
    /// When the client's timeout expires, relative to the start of the connection.
    pub deadline: Option<Duration>,
    /// The error that ends the call once the message that is being sent is complete.
    pub error: Option<Status>,
    /// Whether this is a gRPC call rather than a plain HTTP request.
    pub is_call: bool,
    /// Whether the method is HEAD, so that the response has no body.
    pub is_head: bool,
    /// The memory that the request headers occupy.
    pub head_bytes: usize,
    pub report: Report,
}

impl From<CallResponse> for Work {
    fn from(answers: CallResponse) -> Work {
        match answers {
            CallResponse::One(answer) => Work::One(answer),
            CallResponse::Many(beginning) => Work::Beginning(beginning),
        }
    }
}

fn unexpected_eof() -> Status {
    Status::new(Code::Internal, "unexpected EOF")
}

const CONTENT_TYPE: (&[u8], &[u8]) = (b"content-type", b"application/grpc");

/// Ends a gRPC response with its status: as trailers if `has_begun`, and otherwise as a trailers-only response.
pub fn end(connection: &mut Connection, number: u32, has_begun: bool, end: &Result<(), Status>) {
    let ok: (&[u8], &[u8]) = (b"grpc-status", b"0");
    let (code, message);
    let fields: &[(&[u8], &[u8])] = match end {
        Ok(()) => &[CONTENT_TYPE, ok],
        Err(status) => {
            (code, message) = (status.code.text(), status.encoded_message());
            &[CONTENT_TYPE, (b"grpc-status", code.as_bytes()), (b"grpc-message", &message)]
        }
    };
    match has_begun {
        true => connection.end(number, Some(&fields[1..])),
        false => connection.head(number, 200, fields, true),
    }
}

impl Intake {
    /// Returns the number of buffered bytes of an incomplete message.
    pub fn held_bytes(&self) -> usize {
        match self {
            Intake::One(_, decoder) | Intake::Many(_, decoder) => decoder.held_bytes(),
            Intake::Plain(_) | Intake::Nothing => 0,
        }
    }
}

impl Running {
    /// Polls the response and queues as much of it as possible. Returns the status code if the response has ended.
    pub fn poll_response(&mut self, number: u32, connection: &mut Connection) -> Option<Code> {
        let path = self.report.path.clone();
        let polled = catch_panic(&path, || self.step(number, connection));
        match polled {
            Ok(Poll::Pending) => None,
            Ok(Poll::Ready(result)) => {
                if result.as_ref().is_err_and(|status| status.resets_stream) {
                    connection.reset(number, Reason::RefusedStream);
                } else if !matches!(self.work, Work::Body(_) | Work::Plain(_)) {
                    end(connection, number, self.has_begun(), &result);
                }
                Some(result.map_or_else(|status| status.code, |()| Code::Ok))
            }
            Err(status) => {
                match &self.work {
                    Work::Body(_) => connection.reset(number, Reason::InternalError),
                    Work::Plain(_) => connection.head(number, 500, &[], true),
                    _ => end(connection, number, self.has_begun(), &Err(status)),
                }
                Some(Code::Internal)
            }
        }
    }

    /// Consumes a chunk of the request body. Returns an error status if the request must be rejected, and the number of
    /// bytes of flow-control window to give back to the client.
    pub fn receive_body<S: Service>(
        &mut self,
        mut bytes: &[u8],
        is_last: bool,
        server: &Server<S>,
    ) -> (Result<(), Status>, usize) {
        let length = bytes.len();
        let taken = match &mut self.intake {
            Intake::Nothing => Ok(()),
            Intake::Many(sender, decoder) => {
                let taken = loop {
                    match decoder.next(&mut bytes) {
                        Ok(Some(message)) => sender.put(message),
                        Ok(None) if is_last && decoder.is_partial() => break Err(unexpected_eof()),
                        Ok(None) => break Ok(()),
                        Err(status) => break Err(status),
                    }
                };
                let (is_over, window) = (taken.is_err(), sender.release_window(length, &self.waker));
                // The service receives the error after the earlier messages, so it can respond to those first.
                if is_last || is_over {
                    sender.end(taken);
                }
                if is_over {
                    self.intake = Intake::Nothing;
                }
                return (Ok(()), window);
            }
            Intake::One(call, decoder) => match decoder.next(&mut bytes) {
                Ok(Some(message)) => {
                    let call = call.take().expect("a call begins once");
                    self.intake = Intake::Nothing;
                    catch_panic(&self.report.path, || server.service.one(call, message))
                        .map(|answers| self.work = answers.into())
                }
                Ok(None) if is_last => Err(unexpected_eof()),
                Ok(None) => Ok(()),
                Err(status) => Err(status),
            },
            Intake::Plain(sender) => {
                if length > 0 {
                    sender.put(Bytes::copy_from_slice(bytes));
                }
                let window = sender.release_window(length, &self.waker);
                if is_last {
                    sender.end(Ok(()));
                    self.intake = Intake::Nothing;
                }
                return (Ok(()), window);
            }
        };
        (taken, length)
    }

    /// Returns whether the response headers have been sent.
    pub fn has_begun(&self) -> bool {
        self.report.sent_bytes > 0 || matches!(self.work, Work::Many(..) | Work::Body(_))
    }

    fn step(&mut self, number: u32, connection: &mut Connection) -> Poll<Result<(), Status>> {
        let waker = self.waker.clone();
        let context = &mut Context::from_waker(&waker);
        loop {
            match &mut self.work {
                Work::Waiting => return Poll::Pending,
                Work::One(answer) => {
                    let Poll::Ready(answer) = answer.as_mut().poll(context) else { return Poll::Pending };
                    let message = answer?;
                    let length = length_of(&*message)?;
                    connection.head(number, 200, &[CONTENT_TYPE], false);
                    match send(number, length, message, &mut self.report, connection) {
                        None => return Poll::Ready(Ok(())),
                        pieces => self.work = Work::Many(Many::finished(), pieces),
                    }
                }
                Work::Beginning(beginning) => {
                    let Poll::Ready(answers) = beginning.as_mut().poll(context) else { return Poll::Pending };
                    self.work = match answers {
                        Ok(answers) => Work::Many(answers, None),
                        Err(status) => return Poll::Ready(Err(status)),
                    };
                    connection.head(number, 200, &[CONTENT_TYPE], false);
                }
                Work::Many(answers, unfinished) => {
                    // Backpressure: poll the next message only when the previous one is in the write buffer.
                    if connection.is_full() || !connection.is_all_sent(number) {
                        return Poll::Pending;
                    }
                    if let Some(pieces) = unfinished {
                        match std::task::ready!(pieces.poll_piece(context)).transpose()? {
                            Some(piece) => send_piece(number, piece, &mut self.report, connection),
                            None => *unfinished = None,
                        }
                        continue;
                    }
                    if let Some(status) = self.error.take() {
                        return Poll::Ready(Err(status));
                    }
                    match std::task::ready!(answers.poll_part(context))? {
                        Part::Message(message) => {
                            *unfinished = send(number, length_of(&*message)?, message, &mut self.report, connection);
                        }
                        Part::Finished => return Poll::Ready(Ok(())),
                    }
                }
                Work::Plain(_) | Work::Body(_) => return self.step_plain(number, connection, context),
            }
        }
    }

    /// Polls the response to a non-gRPC request.
    fn step_plain(
        &mut self,
        number: u32,
        connection: &mut Connection,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Status>> {
        if let Work::Plain(answer) = &mut self.work {
            let Poll::Ready(response) = answer.as_mut().poll(context) else { return Poll::Pending };
            let (mut head, body) = response.into_parts();
            let is_last = body.is_end_stream() || self.is_head;
            let length = body.size_hint().exact().filter(|length| *length > 0);
            connection.head(number, head.status.as_u16(), &plain::fields(&mut head, length), is_last);
            self.work = Work::Body(body);
            if is_last {
                return Poll::Ready(Ok(()));
            }
        }
        let Work::Body(body) = &mut self.work else { return Poll::Pending };
        while !connection.is_full() && connection.is_all_sent(number) {
            match std::task::ready!(Pin::new(&mut *body).poll_frame(context)) {
                None => {
                    connection.end(number, None);
                    return Poll::Ready(Ok(()));
                }
                // Trailers of a plain HTTP response are dropped.
                Some(Ok(frame)) => connection.body(number, frame.into_data().unwrap_or_default()),
                Some(Err(_)) => {
                    connection.reset(number, Reason::InternalError);
                    return Poll::Ready(Err(Status::new(Code::Internal, "the response body failed")));
                }
            }
        }
        Poll::Pending
    }
}

fn send_piece(number: u32, parts: impl IntoIterator<Item = Bytes>, report: &mut Report, connection: &mut Connection) {
    for part in parts {
        report.sent_bytes += part.len() as u64;
        connection.body(number, part);
    }
}

/// Sends a message: directly into the write buffer if flow control allows, and otherwise through the stream's queue.
/// For a message that comes in pieces, sends only the length prefix, and returns the pieces.
fn send(
    number: u32,
    length: usize,
    mut message: Box<dyn Reply>,
    report: &mut Report,
    connection: &mut Connection,
) -> Option<Pieces> {
    let prefix = u32::try_from(length).expect("this was checked").to_be_bytes();
    let head = || std::iter::once(Bytes::from([&[0], &prefix[..]].concat()));
    if let Some(pieces) = message.take_pieces() {
        send_piece(number, head(), report, connection);
        return Some(pieces);
    }
    if length >= SHARED_BYTES_MIN
        && let Some(parts) = message.take_parts()
    {
        send_piece(number, head().chain(parts), report, connection);
        return None;
    }
    let write = |out: &mut Vec<u8>| {
        out.push(0);
        out.extend_from_slice(&prefix);
        message.write(out);
    };
    let bytes = PREFIX_BYTES + length;
    report.sent_bytes += bytes as u64;
    if connection.has_room(number, bytes) {
        connection.piece(number, bytes, write);
    } else {
        let make = || {
            let mut whole = Vec::with_capacity(bytes);
            write(&mut whole);
            whole
        };
        let whole = if bytes > LONG_MESSAGE_BYTES { run_blocking(make) } else { make() };
        connection.body(number, whole.into());
    }
    None
}

/// Runs CPU-heavy `work` on this thread. A multi-threaded runtime moves the thread's other tasks elsewhere meanwhile.
fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(work),
        _ => work(),
    }
}

fn length_of(message: &dyn Reply) -> Result<usize, Status> {
    let length = message.length();
    match length > MESSAGE_BYTES_MAX {
        true => {
            let text = format!("grpc: trying to send message larger than max ({length} vs. {MESSAGE_BYTES_MAX})");
            Err(Status::new(Code::ResourceExhausted, text))
        }
        false => Ok(length),
    }
}
