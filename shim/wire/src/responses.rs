//! Response messages and streams. A stream succeeds only by an explicit [`Part::Finished`]: one that just stops because
//! its sender was dropped or its task panicked or was aborted fails the call.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _};
use prost::Message;

use crate::grpc::{Code, Status};

/// A response message that can be encoded. Every prost message implements it.
pub trait Reply: Send {
    /// Returns the encoded length in bytes.
    fn length(&self) -> usize;
    /// Appends the encoded message to `out`: exactly [`Reply::length`] bytes.
    fn write(&self, out: &mut Vec<u8>);
    /// Returns the pieces of a message that is too long to encode at once. A transport asks for them first, and calls
    /// [`Reply::write`] only if there are none.
    fn take_pieces(&mut self) -> Option<Pieces> {
        None
    }
    /// Returns the whole encoding as parts, some of which other responses may share. A transport asks for them if there
    /// are no pieces, and the message has at least [`SHARED_BYTES_MIN`](crate::limits::SHARED_BYTES_MIN).
    fn take_parts(&mut self) -> Option<Vec<Bytes>> {
        None
    }
}

/// The encoding of one message, as a stream that is polled when the client has taken the previous piece. It yields
/// exactly the announced number of bytes, or an error. A piece may consist of several parts, which the stream yields
/// one by one.
pub struct Pieces {
    remaining_bytes: usize,
    source: Pin<Box<dyn Stream<Item = Result<Vec<Bytes>, Status>> + Send>>,
    /// The rest of the piece that is being yielded.
    parts: VecDeque<Bytes>,
}

impl Pieces {
    /// Wraps the pieces of a message of `length` bytes.
    pub fn new(length: usize, source: impl Stream<Item = Result<Bytes, Status>> + Send + 'static) -> Pieces {
        Pieces::in_parts(length, source.map_ok(|piece| vec![piece]))
    }

    /// Like [`Pieces::new`], for pieces that consist of parts.
    pub fn in_parts(length: usize, source: impl Stream<Item = Result<Vec<Bytes>, Status>> + Send + 'static) -> Pieces {
        Pieces { remaining_bytes: length, source: Box::pin(source), parts: VecDeque::new() }
    }

    /// Polls for all parts of the next piece.
    pub fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Vec<Bytes>, Status>>> {
        if self.remaining_bytes == 0 {
            return Poll::Ready(None);
        }
        let parts = ready!(self.source.as_mut().poll_next(context)).unwrap_or_else(|| Err(cut_short()))?;
        let bytes = parts.iter().map(Bytes::len).sum();
        self.remaining_bytes = self.remaining_bytes.checked_sub(bytes).expect("a message is as long as it says");
        Poll::Ready(Some(Ok(parts)))
    }

    /// Returns the message that consists of these pieces.
    pub fn into_reply(self) -> Box<dyn Reply> {
        Box::new(Piecewise(self.remaining_bytes, Some(self)))
    }
}

impl Stream for Pieces {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while self.parts.is_empty() {
            let Some(parts) = ready!(self.poll_piece(context)) else { return Poll::Ready(None) };
            self.parts = parts?.into();
        }
        Poll::Ready(self.parts.pop_front().map(Ok))
    }
}

struct Piecewise(usize, Option<Pieces>);

impl Reply for Piecewise {
    fn length(&self) -> usize {
        self.0
    }

    fn write(&self, _: &mut Vec<u8>) {
        unreachable!("a transport takes the pieces instead")
    }

    fn take_pieces(&mut self) -> Option<Pieces> {
        self.1.take()
    }
}

fn cut_short() -> Status {
    Status::new(Code::Internal, "the response stream was cut short; see the server's log")
}

impl<M: Message> Reply for M {
    fn length(&self) -> usize {
        self.encoded_len()
    }

    fn write(&self, out: &mut Vec<u8>) {
        // Unlike `encode`, this skips the capacity check, which a growable `Vec` does not need.
        self.encode_raw(out);
    }
}

/// An item of a response stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part<M = Box<dyn Reply>> {
    /// A response message.
    Message(M),
    /// The response is complete, and the call ends with OK.
    Finished,
}

/// What a service's stream may yield: a [`Part`], or a bare message if the stream never finishes, such as a watch.
pub trait IntoPart {
    /// Boxes the message, if there is one.
    fn into_part(self) -> Part;
}

impl<M: Reply + 'static> IntoPart for M {
    fn into_part(self) -> Part {
        Part::Message(Box::new(self))
    }
}

impl<M: Reply + 'static> IntoPart for Part<M> {
    fn into_part(self) -> Part {
        match self {
            Part::Message(message) => Part::Message(Box::new(message)),
            Part::Finished => Part::Finished,
        }
    }
}

impl IntoPart for Part {
    fn into_part(self) -> Part {
        self
    }
}

/// The responses of a server-streaming call. It is not a [`Stream`], so that a transport has no `None` to mistake for
/// success.
pub struct Many(State);

enum State {
    Open(Pin<Box<dyn Stream<Item = Result<Part, Status>> + Send>>),
    Ended(Result<(), Status>),
}

impl Many {
    /// Wraps `parts`, which is dropped after its first error or [`Part::Finished`]. If it ends without either, the call
    /// fails with `Internal`.
    pub fn new(parts: impl Stream<Item = Result<Part, Status>> + Send + 'static) -> Many {
        Many(State::Open(Box::pin(parts)))
    }

    /// Creates a stream that fails with `status` before its first message.
    pub fn failed(status: Status) -> Many {
        Many(State::Ended(Err(status)))
    }

    /// Creates a stream that has ended with OK.
    pub(crate) fn finished() -> Many {
        Many(State::Ended(Ok(())))
    }

    /// Polls for the next message or the end. After the end, it returns the same end again.
    pub fn poll_part(&mut self, context: &mut Context<'_>) -> Poll<Result<Part, Status>> {
        loop {
            let end = match &mut self.0 {
                State::Ended(end) => return Poll::Ready(end.clone().map(|()| Part::Finished)),
                State::Open(parts) => match ready!(parts.as_mut().poll_next(context)) {
                    Some(Ok(Part::Finished)) => Ok(()),
                    Some(Ok(message)) => return Poll::Ready(Ok(message)),
                    Some(Err(status)) => Err(status),
                    None => Err(cut_short()),
                },
            };
            self.0 = State::Ended(end);
        }
    }

    /// Waits for the next message or the end.
    ///
    /// # Errors
    /// Returns the status with which the call fails.
    pub async fn part(&mut self) -> Result<Part, Status> {
        poll_fn(|context| self.poll_part(context)).await
    }
}
