//! Splits an HTTP request body into consecutive JSON objects, one per message, within a shared memory budget.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use detcd_core::Instant;
use detcd_core::api;
use detcd_wire::Body;
use detcd_wire::grpc::{Code, Status};
use detcd_wire::limits::SHARED_BYTES_MIN;
use futures_util::stream::try_unfold;
use http_body_util::BodyExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_stream::Stream;

use super::SHORT_BYTES_MAX;
use super::json::Translation;
use super::shared_texts::SharedTexts;
use crate::driver::calls::Calls;
use crate::grpc::status::to_grpc;

/// A simulator's smaller budget still holds the longest text that the default flags allow.
pub const TEXT_BYTES_MIN: usize = 4 << 20;
/// How long a client may take to complete a JSON object once it has started it.
const TEXT_TIME_MAX: Duration = Duration::from_secs(30);
/// How long a long response waits for the memory to be sent as one chunk.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The message size limit and the memory budget that all gateway requests and responses share.
#[derive(Clone)]
pub struct Bodies {
    calls: Arc<Calls>,
    message_bytes_max: usize,
    budget_bytes: usize,
    /// The unused budget, with one permit per byte.
    free: Arc<Semaphore>,
    joining: Arc<Semaphore>,
    shared: SharedTexts,
}

impl Bodies {
    /// Creates the budget, for messages of at most `message_bytes_max` bytes.
    pub fn new(calls: Arc<Calls>, message_bytes_max: usize) -> Bodies {
        let budget_bytes = calls.budgets.connection_bytes.max(TEXT_BYTES_MIN);
        let free = Arc::new(Semaphore::new(budget_bytes));
        let joining = Arc::new(Semaphore::new(1));
        Bodies { calls, message_bytes_max, budget_bytes, free, joining, shared: SharedTexts::default() }
    }

    /// Waits for the turn and the memory to hold a long response whole. Streams that did so at the same time would each
    /// get a part of what they need.
    pub async fn wait_to_join(&self) -> Option<OwnedSemaphorePermit> {
        let host = self.calls.host();
        let turn = async {
            let turn = Arc::clone(&self.joining).acquire_owned().await.ok();
            while !self.has_spare_memory() {
                host.sleep(JOIN_TIMEOUT / 500).await;
            }
            turn
        };
        host.within(JOIN_TIMEOUT, turn).await?
    }

    /// Returns whether a response that is held whole may grow further.
    pub fn may_join_more(&self) -> bool {
        self.free.available_permits() >= self.budget_bytes / 4
    }

    /// Charges a response to the memory budget until the returned bytes are dropped. Fails if the budget is exhausted.
    /// Equal long texts are held and charged once.
    pub fn hold(&self, text: Vec<u8>) -> Result<Bytes, Status> {
        if text.len() < SHARED_BYTES_MIN {
            self.charge(text)
        } else {
            self.shared.get_or(text, |text| self.charge(text))
        }
    }

    fn charge(&self, text: Vec<u8>) -> Result<Bytes, Status> {
        struct Held(Vec<u8>, #[expect(dead_code, reason = "it is given back with the text")] OwnedSemaphorePermit);
        impl AsRef<[u8]> for Held {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }
        let reserved = self.reserve(text.capacity())?;
        Ok(Bytes::from_owner(Held(text, reserved)))
    }

    /// Reads the first JSON object of `body`, if any. It stays charged to the memory budget until it is dropped.
    pub async fn first_object(&self, body: Body) -> Result<Option<Bytes>, Status> {
        let text = Reading::new(body, self.clone()).next().await?;
        text.map(|text| self.charge(text.into())).transpose()
    }

    /// Returns whether at least half of the budget is free.
    pub fn has_spare_memory(&self) -> bool {
        self.free.available_permits() >= self.budget_bytes / 2
    }

    fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Status> {
        let reserved = u32::try_from(bytes).ok().map(|bytes| Arc::clone(&self.free).try_acquire_many_owned(bytes));
        reserved.and_then(Result::ok).ok_or_else(|| to_grpc(api::Status::TooManyRequests))
    }
}

/// A request body that is being split into JSON objects.
struct Reading {
    body: Body,
    bodies: Bodies,
    /// The budget that `read` occupies, and when the timeout for completing its object started.
    reserved: Option<(OwnedSemaphorePermit, Instant)>,
    read: BytesMut,
    /// How many bytes of `read` the scanner has processed.
    seen: usize,
    scanner: JsonScanner,
}

/// Tracks nesting and string state in JSON text, to find where a top-level value ends.
#[derive(Clone, Copy, Debug, Default)]
struct JsonScanner {
    depth: usize,
    is_in_text: bool,
    is_escaped: bool,
}

impl JsonScanner {
    /// Processes one byte, and returns whether it ends a top-level value.
    fn advance(&mut self, byte: u8) -> bool {
        if self.is_in_text {
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = true,
                b'"' => self.is_in_text = false,
                _ => {}
            }
            return false;
        }
        match byte {
            b'"' => self.is_in_text = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => {
                self.depth = self.depth.saturating_sub(1);
                return self.depth == 0;
            }
            _ => {}
        }
        false
    }
}

/// Returns the messages in `body` as protobuf bytes, yielding each as soon as its JSON object is complete.
pub fn requests(
    body: Body,
    translation: Translation,
    bodies: Bodies,
) -> impl Stream<Item = Result<Bytes, Status>> + Send + 'static {
    try_unfold((Reading::new(body, bodies), translation), async |(mut reading, translation)| {
        let Some(text) = reading.next().await? else { return Ok(None) };
        let request = match text.len() <= SHORT_BYTES_MAX {
            true => translation.request(&text),
            false => {
                let translation = translation.clone();
                reading.bodies.calls.spawn_blocking(move || translation.request(&text), ()).await
            }
        }?;
        let (length, bytes_max) = (request.len(), reading.bodies.message_bytes_max);
        if length > bytes_max {
            return Err(Status::too_long("", length, bytes_max));
        }
        Ok(Some((request, (reading, translation))))
    })
}

impl Reading {
    fn new(body: Body, bodies: Bodies) -> Reading {
        Reading { body, bodies, reserved: None, read: BytesMut::new(), seen: 0, scanner: JsonScanner::default() }
    }

    /// Returns the text of the next object, or `None` at the end of the body. The text may be invalid JSON.
    async fn next(&mut self) -> Result<Option<BytesMut>, Status> {
        // Restart the timeout: the client is not to blame for the time in which the service was not reading.
        if let Some((_, since)) = &mut self.reserved {
            *since = self.bodies.calls.host().now();
        }
        loop {
            while let Some(byte) = self.read.get(self.seen) {
                self.seen += 1;
                if self.scanner.advance(*byte) {
                    return Ok(Some(self.take()));
                }
            }
            let frame = match &self.reserved {
                Some((_, since)) => {
                    let left = TEXT_TIME_MAX.saturating_sub(self.bodies.calls.host().now().since(*since));
                    let frame = self.bodies.calls.host().within(left, self.body.frame()).await;
                    frame.ok_or_else(|| to_grpc(api::Status::DeadlineExceeded))?
                }
                None => self.body.frame().await,
            };
            match frame {
                Some(Ok(frame)) => self.keep(&frame.into_data().unwrap_or_default())?,
                Some(Err(error)) => return Err(Status::new(Code::Cancelled, error.to_string())),
                None if self.read.trim_ascii().is_empty() => return Ok(None),
                None => return Ok(Some(self.take())),
            }
        }
    }

    fn take(&mut self) -> BytesMut {
        let text = self.read.split_to(std::mem::take(&mut self.seen));
        let blank = self.read.len() - self.read.trim_ascii_start().len();
        self.read.advance(blank);
        if self.read.len() < text.len() {
            // Otherwise the rest keeps the whole buffer alive, although only the rest is charged to the budget.
            self.read = BytesMut::from(&self.read[..]);
        }
        self.reserved = self.reserved.take().filter(|_| !self.read.is_empty()).map(|(mut reserved, _)| {
            drop(reserved.split(reserved.num_permits() - self.read.len()));
            (reserved, self.bodies.calls.host().now())
        });
        text
    }

    fn keep(&mut self, bytes: &[u8]) -> Result<(), Status> {
        // Many clients end each object with a newline. It must not start the timeout for the next object.
        let bytes = if self.read.is_empty() { bytes.trim_ascii_start() } else { bytes };
        if bytes.is_empty() {
            return Ok(());
        }
        let length = self.read.len() + bytes.len();
        // Allow twice the message limit, because base64 turns three bytes into four characters.
        if length > 2 * self.bodies.message_bytes_max {
            return Err(Status::too_long("", length, self.bodies.message_bytes_max));
        }
        let reserved = self.bodies.reserve(bytes.len())?;
        match &mut self.reserved {
            Some((own, _)) => own.merge(reserved),
            None => self.reserved = Some((reserved, self.bodies.calls.host().now())),
        }
        self.read.extend_from_slice(bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use axum::response::IntoResponse;
    use detcd_wire::limits::STALL_TIMEOUT;
    use detcd_wire::{Call, CallResponse, Manners, Memory, Messages, Method, Peer, Server, Service};
    use futures_util::{StreamExt, stream};
    use http_body::Frame;
    use http_body_util::StreamBody;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::driver::budgets::CONNECTION_BYTES_DEFAULT as TEXT_BYTES_MAX;
    use crate::driver::fake_node::FakeNode;

    const ANSWER_BYTES: usize = 1 << 20;

    /// Answers every request with a text that fills half of its buffer.
    struct LongAnswers(Bodies);

    impl Service for LongAnswers {
        fn find(&self, path: &[u8]) -> Result<Method, Status> {
            Err(Status::unknown_method(path, false))
        }

        fn one(&self, _: Call, _: Bytes) -> CallResponse {
            unreachable!("there is no method")
        }

        fn many(&self, _: Call, _: Messages) -> CallResponse {
            unreachable!("there is no method")
        }

        fn plain(&self, _: http::Request<Body>) -> impl Future<Output = http::Response<Body>> + Send + 'static {
            let mut text = vec![b'a'; ANSWER_BYTES];
            text.truncate(ANSWER_BYTES / 2);
            std::future::ready(crate::net::http::boxed(self.0.hold(text).expect("it fits").into_response()))
        }

        fn waits_for_slow_readers(&self) -> bool {
            self.0.has_spare_memory()
        }
    }

    /// Contract, section 3, "JSON gateway".
    #[tokio::test(start_paused = true)]
    async fn an_unread_response_is_charged_until_its_client_is_disconnected() {
        let http1 = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n".to_vec();
        let (settings, get) = (b"\0\0\0\x04\0\0\0\0\0", b"\0\0\x03\x01\x05\0\0\0\x01\x82\x86\x84");
        let http2 = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], settings, get].concat();
        for (version, request) in [("HTTP/2", http2), ("HTTP/1.1", http1)] {
            let bodies = Bodies::new(Arc::clone(&FakeNode::new(1).calls), 1_000);
            let _others = bodies.reserve(TEXT_BYTES_MAX / 2).expect("it fits");
            let held = || TEXT_BYTES_MAX / 2 - bodies.free.available_permits();
            let server = Server::new(LongAnswers(bodies.clone()), 1_000, Manners::default(), Memory::new(usize::MAX));
            let (mut client, socket) = tokio::io::duplex(4 << 10);
            let serving = tokio::time::timeout(2 * STALL_TIMEOUT, server.serve(socket, Peer::default(), pending()));
            let stalling = async {
                client.write_all(&request).await.expect("written");
                client.read_exact(&mut [0; 1_000]).await.expect("the response has begun");
                assert_eq!(held(), ANSWER_BYTES, "{version}");
            };
            let (served, ()) = tokio::join!(serving, stalling);
            assert!(matches!(served, Ok(Err(_))), "{version}: {served:?}");
            assert_eq!(held(), 0, "{version}");
        }
    }

    #[test]
    fn objects_end_at_their_closing_bracket_outside_strings() {
        let text = br#" {"a":{"b":"}\"}"},"c":[{}]}{} nonsense"#;
        let mut scanner = JsonScanner::default();
        let ends: Vec<usize> = (0..text.len()).filter(|at| scanner.advance(text[*at])).collect();
        assert_eq!(ends, [27, 29]);
    }

    /// Trailing whitespace is not charged to the budget, and does not start the timeout.
    #[tokio::test]
    async fn only_incomplete_objects_are_charged_to_the_budget() {
        let pieces = ["{} ", "{}\n", "\n", "\r\n {}{", "}"];
        let frames = stream::iter(pieces.map(|piece| Ok(Frame::data(Bytes::from(piece)))));
        let bodies = Bodies::new(Arc::clone(&FakeNode::new(1).calls), 1_000);
        let reading = Reading {
            body: Body::new(StreamBody::new(frames)),
            bodies: bodies.clone(),
            reserved: None,
            read: BytesMut::new(),
            seen: 0,
            scanner: JsonScanner::default(),
        };
        let texts = stream::unfold(reading, async |mut reading| {
            let text = reading.next().await.expect("whole objects")?;
            let held = TEXT_BYTES_MAX - reading.bodies.free.available_permits();
            assert_eq!((held, reading.reserved.is_some()), (reading.read.len(), !reading.read.is_empty()));
            Some((text, reading))
        });
        assert_eq!(texts.count().await, 4);
        assert_eq!(bodies.free.available_permits(), TEXT_BYTES_MAX);
        let answer = bodies.hold(vec![0; 10]).expect("it fits");
        assert_eq!(bodies.free.available_permits(), TEXT_BYTES_MAX - 10);
        drop(answer);
        assert_eq!(bodies.free.available_permits(), TEXT_BYTES_MAX);
    }
}
