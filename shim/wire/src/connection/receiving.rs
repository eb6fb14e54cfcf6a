//! The receiving half of a connection: parses and validates frames, and turns them into events.

use std::collections::VecDeque;
use std::time::Duration;

use super::sending::AfterBody;
use super::{Connection, Draining, Failure, REPLIES_PER_STREAM, Stream, WINDOW_BYTES_MAX, protocol_error};
use crate::frame::{self, HEAD_BYTES, Head, PAYLOAD_BYTES_MAX, PREFACE, Reason, flag, kind, setting};
use crate::hpack::Field;
use crate::limits::{CONNECTION_WINDOW_BYTES, FIELDS_BYTES_MAX, FIELDS_FRAMES_MAX, STREAM_WINDOW_BYTES};
use crate::request::{self, Request};

/// The state of the frame parser: what it expects to read next.
#[derive(Debug)]
pub(super) enum Expected {
    /// The connection preface, [`PREFACE`].
    Preface,
    /// The header of the first frame, which must be SETTINGS.
    FirstSettings,
    /// A frame header.
    Head,
    /// The payload of a frame other than DATA or CONTINUATION.
    Payload(Head),
    /// The Pad Length byte of a padded DATA frame.
    Padding(Head),
    /// The remaining `left` data bytes of a DATA frame, and then its padding.
    Body { stream: u32, left: usize, padding: usize, is_last: bool },
    /// The header of a CONTINUATION frame, for this incomplete header block.
    Fields(Fields),
    /// The payload of that CONTINUATION frame.
    ContinuationPayload(Fields, Head),
}

/// A header block that is still waiting for CONTINUATION frames.
#[derive(Debug)]
pub(super) struct Fields {
    stream: u32,
    is_last: bool,
    block: Vec<u8>,
    frames: u32,
}

/// Something that the client did, as reported by [`Connection::receive`].
#[derive(Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// The client opened a stream with a request.
    Begun {
        /// The stream ID.
        stream: u32,
        /// The request headers.
        request: Request,
        /// Whether the request ends here, without a body.
        is_last: bool,
    },
    /// The client sent part of a request body. Call [`Connection::taken`] once it is consumed, to return the window.
    Body {
        /// The stream ID.
        stream: u32,
        /// The received bytes.
        bytes: &'a [u8],
        /// Whether this is the end of the request.
        is_last: bool,
    },
    /// The stream was reset, by the client or because of a stream error. No response can be sent.
    Canceled {
        /// The stream ID.
        stream: u32,
    },
}

type ReceiveResult<'a> = Result<Option<Event<'a>>, Failure>;

fn size_error(why: &'static str) -> Failure {
    Failure { reason: Reason::FrameSizeError, why }
}

fn window_error(why: &'static str) -> Failure {
    Failure { reason: Reason::FlowControlError, why }
}

fn enhance_your_calm(why: &'static str) -> Failure {
    Failure { reason: Reason::EnhanceYourCalm, why }
}

fn head_of(frame: &[u8]) -> Result<Head, Failure> {
    let head = Head::read(frame.first_chunk().expect("as long as a head"));
    match head.length > PAYLOAD_BYTES_MAX {
        true => Err(size_error("frame exceeds the maximum frame size")),
        false => Ok(head),
    }
}

impl Connection {
    /// Consumes bytes from the front of `input` until they produce an event. Returns `None` when `input` is exhausted.
    ///
    /// # Errors
    /// Returns a connection error if the client violates the protocol or a limit. Pass it to [`Connection::fail`], and
    /// close the connection.
    pub fn receive<'a>(&mut self, now: Duration, input: &mut &'a [u8]) -> ReceiveResult<'a> {
        loop {
            if let Expected::Body { .. } = self.expected {
                match self.read_data(input) {
                    Some(event) => return Ok(Some(event)),
                    None if input.is_empty() => return Ok(None),
                    None => continue,
                }
            }
            let length = match &self.expected {
                Expected::Preface => PREFACE.len(),
                Expected::FirstSettings | Expected::Head | Expected::Fields(_) => HEAD_BYTES,
                Expected::Payload(head) | Expected::ContinuationPayload(_, head) => head.length,
                Expected::Padding(_) | Expected::Body { .. } => 1,
            };
            // Parse in place if `input` has all `length` bytes. Otherwise collect them in `partial`.
            let event = if self.partial.is_empty() && input.len() >= length {
                let (whole, rest) = input.split_at(length);
                *input = rest;
                self.next(now, whole)?
            } else {
                let (more, rest) = input.split_at(input.len().min(length - self.partial.len()));
                self.partial.extend_from_slice(more);
                *input = rest;
                if self.partial.len() < length {
                    return Ok(None);
                }
                let whole = std::mem::take(&mut self.partial);
                self.next(now, &whole)?
            };
            if let Expected::Head | Expected::Body { .. } = self.expected {
                self.parsed_items += 1;
            }
            if event.is_some() {
                return Ok(event);
            }
        }
    }

    fn next(&mut self, now: Duration, whole: &[u8]) -> ReceiveResult<'static> {
        match std::mem::replace(&mut self.expected, Expected::Head) {
            Expected::Preface if whole == PREFACE => self.expected = Expected::FirstSettings,
            Expected::Preface => return Err(protocol_error("invalid HTTP/2 connection preface")),
            Expected::FirstSettings => {
                let head = head_of(whole)?;
                if head.kind != kind::SETTINGS || head.has(flag::ACK) {
                    return Err(protocol_error("the first frame must be SETTINGS"));
                }
                self.expected = Expected::Payload(head);
            }
            Expected::Head => {
                let head = head_of(whole)?;
                match head.kind {
                    kind::DATA if head.has(flag::PADDED) && head.length > 0 => self.expected = Expected::Padding(head),
                    kind::DATA => return self.begin_body(now, head, None),
                    _ => self.expected = Expected::Payload(head),
                }
            }
            Expected::Padding(head) => return self.begin_body(now, head, Some(whole[0])),
            Expected::Payload(head) => return self.frame(now, head, whole),
            Expected::Fields(fields) => {
                let head = head_of(whole)?;
                if head.kind != kind::CONTINUATION || head.stream != fields.stream {
                    return Err(protocol_error("expected a CONTINUATION frame"));
                }
                self.expected = Expected::ContinuationPayload(fields, head);
            }
            Expected::ContinuationPayload(mut fields, head) => {
                if whole.is_empty() && !head.has(flag::END_HEADERS) {
                    self.idle_frame(now)?;
                }
                fields.block.extend_from_slice(whole);
                fields.frames += 1;
                return self.gather(now, fields, head.has(flag::END_HEADERS));
            }
            Expected::Body { .. } => unreachable!("a body is not put together"),
        }
        Ok(None)
    }

    /// For a stream that is not open, returns whether the server closed it early, so that frames in flight must be
    /// ignored. Returns `None` if the stream was never opened.
    fn is_late(&self, stream: u32) -> Option<bool> {
        let is_late = || self.lingering.contains_key(&stream) || self.ended.contains(&(stream, true));
        (1..=self.last).contains(&stream).then(is_late)
    }

    /// Resets a stream because of a stream error. Too many of these are a connection error.
    fn refuse(&mut self, now: Duration, stream: u32, reason: Reason) -> ReceiveResult<'static> {
        self.count_reset(now)?;
        let was_open = self.streams.contains_key(&stream);
        self.reset(stream, reason);
        Ok(was_open.then_some(Event::Canceled { stream }))
    }

    fn count_reset(&mut self, now: Duration) -> Result<(), Failure> {
        self.resets.take(now).then_some(()).ok_or(enhance_your_calm("too many stream errors"))
    }

    fn idle_frame(&mut self, now: Duration) -> Result<(), Failure> {
        self.idle_frames.take(now).then_some(()).ok_or(enhance_your_calm("too many control or empty frames"))
    }

    /// Counts a frame that is normal in reply to the server's, at any rate, and otherwise makes no progress.
    fn reply_frame(&mut self, now: Duration) -> Result<(), Failure> {
        match self.replies_due.checked_sub(1) {
            Some(left) => self.replies_due = left,
            None => self.idle_frame(now)?,
        }
        Ok(())
    }

    fn begin_body(&mut self, now: Duration, head: Head, padding: Option<u8>) -> ReceiveResult<'static> {
        let number = head.stream;
        let (padding_bytes, before) = padding.map_or((0, 0), |padding| (usize::from(padding), 1));
        let left = head
            .length
            .checked_sub(padding_bytes + before)
            .ok_or(protocol_error("padding exceeds the frame length"))?;
        let length = i64::try_from(head.length).expect("frames are short");
        self.receive_window -= length;
        if self.receive_window < 0 {
            return Err(window_error("connection flow-control window exceeded"));
        }
        // Return the connection window on receipt, not on consumption, so that a stalled stream cannot block the
        // others.
        self.taken += u32::try_from(length).expect("frames are short");
        if self.taken >= CONNECTION_WINDOW_BYTES / 2 {
            self.receive_window += i64::from(self.taken);
            let taken = std::mem::take(&mut self.taken).to_be_bytes();
            frame::write(self.out.buffer(), kind::WINDOW_UPDATE, 0, 0, &taken);
        }
        let is_last = head.has(flag::END_STREAM);
        self.expected = Expected::Body { stream: number, left, padding: padding_bytes, is_last };
        if left == 0 && !is_last {
            self.idle_frame(now)?;
        }
        let Some(stream) = self.streams.get_mut(&number) else {
            if is_last {
                self.reply_frame(now)?;
                self.stop_lingering(number);
            } else if left > 0
                && let Some(reset_at) = self.lingering.get_mut(&number)
            {
                *reset_at = None;
            }
            return match self.is_late(number) {
                None => Err(protocol_error("DATA on an idle stream")),
                Some(true) => Ok(None),
                Some(false) => self.refuse(now, number, Reason::StreamClosed),
            };
        };
        stream.receive_window -= length;
        let wrong = match () {
            () if stream.is_request_complete => Some(Reason::StreamClosed),
            () if stream.receive_window < 0 => Some(Reason::FlowControlError),
            () => match &mut stream.announced {
                Some(announced) => {
                    let rest = announced.checked_sub(left as u64);
                    *announced = rest.unwrap_or_default();
                    (rest.is_none() || is_last && rest != Some(0)).then_some(Reason::ProtocolError)
                }
                None => None,
            },
        };
        if let Some(reason) = wrong {
            return self.refuse(now, number, reason);
        }
        stream.is_request_complete = is_last;
        self.taken(number, padding_bytes + before);
        Ok(None)
    }

    /// Consumes the available bytes of the current DATA frame, and returns them as an event if the stream is open.
    fn read_data<'a>(&mut self, input: &mut &'a [u8]) -> Option<Event<'a>> {
        let Expected::Body { stream, left, padding, is_last } = &mut self.expected else { return None };
        let (bytes, rest) = input.split_at(input.len().min(*left));
        *left -= bytes.len();
        let (stream, is_whole, is_last) = (*stream, *left == 0, *is_last && *left == 0);
        let mut has_event = !bytes.is_empty();
        *input = rest;
        if is_whole {
            let skipped = input.len().min(*padding);
            *padding -= skipped;
            *input = &input[skipped..];
            if *padding > 0 {
                // The end of the request is reported only after all padding has arrived.
                if !has_event {
                    return None;
                }
                return self.streams.contains_key(&stream).then_some(Event::Body { stream, bytes, is_last: false });
            }
            self.expected = Expected::Head;
            has_event |= is_last;
        }
        (has_event && self.streams.contains_key(&stream)).then_some(Event::Body { stream, bytes, is_last })
    }

    fn frame(&mut self, now: Duration, head: Head, payload: &[u8]) -> ReceiveResult<'static> {
        let on_connection = matches!(head.kind, kind::SETTINGS | kind::PING | kind::GOAWAY);
        let on_stream = matches!(head.kind, kind::HEADERS | kind::PRIORITY | kind::RST_STREAM | kind::CONTINUATION);
        if on_connection && head.stream != 0 || on_stream && head.stream == 0 {
            return Err(protocol_error("invalid stream ID for this frame type"));
        }
        match head.kind {
            kind::HEADERS => return self.headers(now, head, payload),
            kind::PRIORITY => {
                self.idle_frame(now)?;
                let Some(other) = frame::number(payload).filter(|_| payload.len() == 5) else {
                    return self.refuse(now, head.stream, Reason::FrameSizeError);
                };
                if other & 0x7fff_ffff == head.stream {
                    return self.refuse(now, head.stream, Reason::ProtocolError);
                }
            }
            kind::RST_STREAM => return self.canceled(now, head.stream, payload),
            kind::SETTINGS => self.settings(now, head, payload)?,
            kind::PUSH_PROMISE => return Err(protocol_error("clients must not send PUSH_PROMISE")),
            kind::PING => {
                if payload.len() != 8 {
                    return Err(size_error("PING must have 8 bytes"));
                }
                if head.has(flag::ACK) {
                    self.idle_frame(now)?;
                    self.on_ping_ack(payload);
                } else if self.pings.is_violation(now, self.ping_pause_min()) {
                    // gRPC clients recognize this exact text, and then ping less often.
                    return Err(enhance_your_calm("too_many_pings"));
                } else {
                    self.reply_frame(now)?;
                    self.acknowledge(kind::PING, payload);
                }
            }
            kind::GOAWAY => {
                if payload.len() < 8 {
                    return Err(size_error("GOAWAY must have at least 8 bytes"));
                }
                self.idle_frame(now)?;
            }
            kind::WINDOW_UPDATE => return self.window(now, head.stream, payload),
            kind::CONTINUATION => return Err(protocol_error("unexpected CONTINUATION frame")),
            _ => self.idle_frame(now)?,
        }
        Ok(None)
    }

    fn ping_pause_min(&self) -> Option<Duration> {
        (!self.streams.is_empty()).then_some(self.config.ping_pause_min)
    }

    fn canceled(&mut self, now: Duration, stream: u32, payload: &[u8]) -> ReceiveResult<'static> {
        if payload.len() != 4 {
            return Err(size_error("RST_STREAM must have 4 bytes"));
        }
        if stream > self.last {
            return Err(protocol_error("RST_STREAM on an idle stream"));
        }
        self.stop_lingering(stream);
        let Some(Stream { opened_at, .. }) = self.remove(stream) else {
            return self.reply_frame(now).map(|()| None);
        };
        self.remember_closed(stream, false);
        if now < opened_at + Duration::from_secs(1) && !self.resets.take(now) {
            return Err(enhance_your_calm("too many requests were canceled"));
        }
        Ok(Some(Event::Canceled { stream }))
    }

    fn settings(&mut self, now: Duration, head: Head, payload: &[u8]) -> Result<(), Failure> {
        self.idle_frame(now)?;
        let (settings, rest) = payload.as_chunks::<6>();
        if !rest.is_empty() || head.has(flag::ACK) && !payload.is_empty() {
            return Err(size_error("invalid SETTINGS length"));
        }
        if head.has(flag::ACK) {
            return Ok(());
        }
        for [n1, n2, value @ ..] in settings {
            let value = u32::from_be_bytes(*value);
            match u16::from_be_bytes([*n1, *n2]) {
                setting::HEADER_TABLE_SIZE => self.encoder.table(value.try_into().unwrap_or(usize::MAX)),
                setting::ENABLE_PUSH if value > 1 => return Err(protocol_error("ENABLE_PUSH must be 0 or 1")),
                setting::INITIAL_WINDOW_SIZE => {
                    // This visits every stream, and one frame can ask for it thousands of times.
                    self.idle_frame(now)?;
                    self.set_initial_window(value.into())?;
                }
                setting::MAX_FRAME_SIZE if !(1 << 14..1 << 24).contains(&value) => {
                    return Err(protocol_error("MAX_FRAME_SIZE is out of range"));
                }
                _ => {}
            }
        }
        self.acknowledge(kind::SETTINGS, &[]);
        Ok(())
    }

    /// Applies the client's SETTINGS_INITIAL_WINDOW_SIZE. The send windows of open streams change by the difference.
    fn set_initial_window(&mut self, bytes: i64) -> Result<(), Failure> {
        if bytes > WINDOW_BYTES_MAX {
            return Err(window_error("flow-control window overflow"));
        }
        let more = bytes - std::mem::replace(&mut self.initial_send_window, bytes);
        for (number, stream) in &mut self.streams {
            stream.send_window += more;
            if stream.send_window > WINDOW_BYTES_MAX {
                return Err(window_error("flow-control window overflow"));
            }
            stream.queue(*number, &mut self.queue);
        }
        Ok(())
    }

    fn window(&mut self, now: Duration, number: u32, payload: &[u8]) -> ReceiveResult<'static> {
        let more = frame::number(payload).filter(|_| payload.len() == 4);
        let more = i64::from(more.ok_or(size_error("WINDOW_UPDATE must have 4 bytes"))? & 0x7fff_ffff);
        self.reply_frame(now)?;
        if number == 0 {
            self.send_window += more;
            return match more {
                0 => Err(protocol_error("WINDOW_UPDATE with an increment of 0")),
                _ if self.send_window > WINDOW_BYTES_MAX => Err(window_error("flow-control window overflow")),
                _ => Ok(None),
            };
        }
        let Some(stream) = self.streams.get_mut(&number) else {
            return if number > self.last { Err(protocol_error("WINDOW_UPDATE on an idle stream")) } else { Ok(None) };
        };
        stream.send_window += more;
        if more == 0 {
            return self.refuse(now, number, Reason::ProtocolError);
        }
        if stream.send_window > WINDOW_BYTES_MAX {
            return self.refuse(now, number, Reason::FlowControlError);
        }
        stream.queue(number, &mut self.queue);
        Ok(None)
    }

    fn headers(&mut self, now: Duration, head: Head, mut block: &[u8]) -> ReceiveResult<'static> {
        if head.has(flag::PADDED) {
            let (padding, rest) = block.split_first().ok_or(protocol_error("missing pad length"))?;
            let length = rest.len().checked_sub(usize::from(*padding));
            block = &rest[..length.ok_or(protocol_error("padding exceeds the frame length"))?];
        }
        let mut waits_for_itself = false;
        if head.has(flag::PRIORITY) {
            let other = frame::number(block).ok_or(size_error("truncated priority fields"))?;
            waits_for_itself = other & 0x7fff_ffff == head.stream;
            block = block.get(5..).ok_or(size_error("truncated priority fields"))?;
        }
        if waits_for_itself {
            return Err(protocol_error("stream depends on itself"));
        }
        let is_last = head.has(flag::END_STREAM);
        if head.has(flag::END_HEADERS) {
            return self.decode_header_block(now, head.stream, is_last, block);
        }
        let fields = Fields { stream: head.stream, is_last, block: block.to_vec(), frames: 1 };
        self.gather(now, fields, false)
    }

    fn gather(&mut self, now: Duration, fields: Fields, is_whole: bool) -> ReceiveResult<'static> {
        if fields.block.len() > FIELDS_BYTES_MAX || fields.frames > FIELDS_FRAMES_MAX {
            return Err(enhance_your_calm("header block too large"));
        }
        if is_whole {
            return self.decode_header_block(now, fields.stream, fields.is_last, &fields.block);
        }
        self.expected = Expected::Fields(fields);
        Ok(None)
    }

    fn decode_header_block(
        &mut self,
        now: Duration,
        number: u32,
        is_last: bool,
        block: &[u8],
    ) -> ReceiveResult<'static> {
        let broken = |_| Failure { reason: Reason::CompressionError, why: "invalid HPACK header block" };
        let fields = self.reader.read(block, FIELDS_BYTES_MAX).map_err(broken)?;
        if let Some(stream) = self.streams.get_mut(&number) {
            let is_right = |fields: Vec<Field>| fields.iter().all(|(name, value)| request::is_allowed(name, value));
            let wrong = match () {
                () if stream.is_request_complete => Some(Reason::StreamClosed),
                () if !is_last || stream.announced.is_some_and(|left| left > 0) => Some(Reason::ProtocolError),
                () => (!fields.is_some_and(is_right)).then_some(Reason::ProtocolError),
            };
            stream.is_request_complete = true;
            return match wrong {
                Some(reason) => self.refuse(now, number, reason),
                None => Ok(Some(Event::Body { stream: number, bytes: &[], is_last: true })),
            };
        }
        if number.is_multiple_of(2) {
            return Err(protocol_error("client stream IDs must be odd"));
        }
        if number <= self.last {
            // Only trailers can follow on a lingering stream, and they end its request.
            self.reply_frame(now)?;
            self.stop_lingering(number);
            return match self.ended.iter().find(|(other, _)| *other == number) {
                Some((_, true)) => Ok(None),
                Some((_, false)) => Err(Failure { reason: Reason::StreamClosed, why: "HEADERS on a closed stream" }),
                None => Err(protocol_error("stream IDs must increase")),
            };
        }
        self.last = number;
        self.replies_due += REPLIES_PER_STREAM;
        if self.draining == Draining::Acknowledged {
            self.count_reset(now)?;
            self.remember_closed(number, true);
            return Ok(None);
        }
        self.begin(now, number, is_last, fields.map(Request::new))
    }

    /// Opens a stream, or rejects it. `request` is `None` if the headers were too large, and `Some(None)` if they were
    /// malformed.
    fn begin(
        &mut self,
        now: Duration,
        number: u32,
        is_last: bool,
        request: Option<Option<Request>>,
    ) -> ReceiveResult<'static> {
        if self.streams.len() >= self.config.streams_max {
            self.remember_closed(number, true);
            return self.refuse(now, number, Reason::RefusedStream);
        }
        let announced = match request.iter().flatten().next().and_then(|request| request.field("content-length")) {
            Some(text) => std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).map(Some),
            None => Some(None),
        };
        let stream = Stream {
            is_request_complete: is_last,
            receive_window: STREAM_WINDOW_BYTES.into(),
            taken: 0,
            announced: announced.flatten(),
            send_window: self.initial_send_window,
            waiting: VecDeque::new(),
            rest: AfterBody::Unknown,
            is_queued: false,
            // Headers that were too large do not show whether this is a gRPC call.
            may_linger: request.is_none(),
            opened_at: now,
        };
        let is_wrong = announced.is_none() || is_last && stream.announced.is_some_and(|left| left > 0);
        self.streams.insert(number, stream);
        match request {
            None => {
                self.count_reset(now)?;
                self.head(number, 431, &[], true);
                Ok(None)
            }
            Some(Some(request)) if !is_wrong => Ok(Some(Event::Begun { stream: number, request, is_last })),
            Some(_) => self.refuse(now, number, Reason::ProtocolError).map(|_| None),
        }
    }
}
