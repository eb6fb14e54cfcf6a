//! The channel that carries the request messages of a streaming call from the connection's task to the service, with
//! backpressure on the client.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::Stream;

use crate::grpc::Status;

/// While more than this is queued, the client gets no WINDOW_UPDATE for the stream.
const WAITING_BYTES_MAX: usize = 256 << 10;
/// The overhead that is charged for each queued message, on top of its length.
const MESSAGE_BYTES: usize = 64;

/// The stream of request messages of a call, still encoded, in the order in which they were received.
pub struct Messages(Source);

enum Source {
    Connection(MessageReceiver),
    Other(Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>),
}

impl Messages {
    /// Wraps a stream of messages that did not arrive over gRPC, such as those from the JSON gateway.
    pub fn new(messages: impl Stream<Item = Result<Bytes, Status>> + Send + 'static) -> Messages {
        Messages(Source::Other(Box::pin(messages)))
    }
}

/// The receiving end of the channel, read by the service.
struct MessageReceiver(Arc<Shared>);

/// The sending end of the channel, written by the connection.
#[derive(Debug)]
pub(crate) struct MessageSender {
    shared: Arc<Shared>,
    /// Received bytes whose flow-control window has not been returned to the client yet.
    withheld: usize,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// The queued bytes of all calls of the connection.
    held: Arc<AtomicUsize>,
}

#[derive(Debug, Default)]
struct State {
    messages: VecDeque<Bytes>,
    bytes: usize,
    end: Option<Result<(), Status>>,
    /// Whether the receiver was dropped. Further messages are discarded.
    is_abandoned: bool,
    reader: Option<Waker>,
    /// Woken when the queue has drained enough to return the withheld window.
    writer: Option<Waker>,
}

fn cost(message: &Bytes) -> usize {
    message.len() + MESSAGE_BYTES
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Creates the channel that carries a call's request messages from the connection to the service. Its queued bytes are
/// counted in `held`.
pub(crate) fn channel(held: Arc<AtomicUsize>) -> (MessageSender, Messages) {
    let shared = Arc::new(Shared { state: Mutex::default(), held });
    (MessageSender { shared: Arc::clone(&shared), withheld: 0 }, Messages(Source::Connection(MessageReceiver(shared))))
}

impl MessageSender {
    /// Queues a message for the service.
    pub(crate) fn put(&self, message: Bytes) {
        let mut state = self.shared.lock();
        if state.is_abandoned {
            return;
        }
        state.bytes += cost(&message);
        self.shared.held.fetch_add(cost(&message), Ordering::Relaxed);
        state.messages.push_back(message);
        let reader = state.reader.take();
        drop(state);
        reader.into_iter().for_each(Waker::wake);
    }

    /// Ends the stream after the queued messages, cleanly or with an error.
    pub(crate) fn end(&self, how: Result<(), Status>) {
        let mut state = self.shared.lock();
        state.end.get_or_insert(how);
        let reader = state.reader.take();
        drop(state);
        reader.into_iter().for_each(Waker::wake);
    }

    /// Accounts for `bytes` more received bytes, and returns how many bytes of flow-control window can be given back to
    /// the client now. If the queue is too long, returns 0 and wakes `writer` when it has drained.
    pub(crate) fn release_window(&mut self, bytes: usize, writer: &Waker) -> usize {
        self.withheld += bytes;
        let mut state = self.shared.lock();
        if state.bytes > WAITING_BYTES_MAX {
            state.writer = Some(writer.clone());
            return 0;
        }
        std::mem::take(&mut self.withheld)
    }
}

impl Drop for MessageSender {
    fn drop(&mut self) {
        // The call was canceled or has ended. This has no effect if the stream was already ended.
        let status = Status::new(crate::grpc::Code::Cancelled, "context canceled");
        self.end(Err(status));
    }
}

impl Stream for Messages {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match &mut self.0 {
            Source::Connection(receiver) => receiver.poll(context),
            Source::Other(messages) => messages.as_mut().poll_next(context),
        }
    }
}

impl MessageReceiver {
    fn poll(&self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let mut state = self.0.lock();
        let Some(message) = state.messages.pop_front() else {
            return match &mut state.end {
                Some(end) => Poll::Ready(std::mem::replace(end, Ok(())).err().map(Err)),
                None => {
                    state.reader = Some(context.waker().clone());
                    Poll::Pending
                }
            };
        };
        state.bytes -= cost(&message);
        self.0.held.fetch_sub(cost(&message), Ordering::Relaxed);
        let writer = if state.bytes <= WAITING_BYTES_MAX / 2 { state.writer.take() } else { None };
        drop(state);
        writer.into_iter().for_each(Waker::wake);
        Poll::Ready(Some(Ok(message)))
    }
}

impl Drop for MessageReceiver {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_abandoned = true;
        let bytes = std::mem::take(&mut state.bytes);
        let messages = std::mem::take(&mut state.messages);
        self.0.held.fetch_sub(bytes, Ordering::Relaxed);
        let writer = state.writer.take();
        drop((state, messages));
        writer.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt};

    use super::*;

    #[test]
    fn the_window_is_withheld_while_the_service_does_not_read() {
        let held = Arc::new(AtomicUsize::new(0));
        let (mut sender, mut messages) = channel(Arc::clone(&held));
        let message = Bytes::from(vec![0; 100_000]);
        let mut window = 0;
        for _ in 0..5 {
            sender.put(message.clone());
            window += sender.release_window(message.len(), Waker::noop());
        }
        assert_eq!(window, 200_000, "the third is more than may wait");
        assert!(held.load(Ordering::Relaxed) > 500_000);
        for _ in 0..4 {
            assert!(messages.next().now_or_never().is_some());
        }
        assert_eq!(sender.release_window(0, Waker::noop()), 300_000);
        drop(messages);
        sender.put(message);
        assert_eq!(held.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn the_end_is_reported_once_after_the_messages() {
        let held = Arc::new(AtomicUsize::new(0));
        let (sender, mut messages) = channel(Arc::clone(&held));
        assert!(messages.next().now_or_never().is_none());
        sender.put("a".into());
        drop(sender);
        let mut next = || messages.next().now_or_never().expect("at once");
        assert_eq!(next(), Some(Ok("a".into())));
        assert!(matches!(next(), Some(Err(_))), "its client went away");
        assert_eq!(next(), None);
        assert_eq!(held.load(Ordering::Relaxed), 0);
    }
}
