//! The sending half of a connection: response headers, bodies and trailers, subject to flow control.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{Connection, Stream};
use crate::frame::{self, Head, PAYLOAD_BYTES_MAX, flag, kind};
use crate::hpack::Field;
use crate::limits::{SHARED_BYTES_MIN, UNSENT_BYTES_MAX};
use crate::memory::SharedCharge;

/// The rest of a part of a response body.
#[derive(Debug)]
pub(super) struct Waiting {
    /// It is dropped first, because the address of the bytes identifies it.
    charge: Option<SharedCharge>,
    pub bytes: Bytes,
}

impl Waiting {
    pub fn shared_bytes(&self) -> usize {
        if self.charge.is_some() { self.bytes.len() } else { 0 }
    }
}

/// What to send on a stream once its waiting body data is sent.
#[derive(Debug)]
pub(super) enum AfterBody {
    /// The response has not ended yet, so more data may follow.
    Unknown,
    /// END_STREAM, without trailers.
    Nothing,
    /// These trailers.
    Fields(Vec<Field>),
}

impl Stream {
    /// Adds the stream to the send queue if it has data and an open send window, and is not queued already.
    pub(super) fn queue(&mut self, number: u32, queue: &mut VecDeque<u32>) {
        if !self.is_queued && !self.waiting.is_empty() && self.send_window > 0 {
            self.is_queued = true;
            queue.push_back(number);
        }
    }
}

impl Connection {
    /// Queues the response headers on stream `number`. With `is_last`, they end the stream, and there is no body.
    pub fn head(&mut self, number: u32, status: u16, fields: &[(&[u8], &[u8])], is_last: bool) {
        if self.streams.contains_key(&number) {
            self.write_headers(number, Some(status), fields, is_last);
        }
    }

    /// Writes a header block as a HEADERS frame, followed by CONTINUATION frames if it is too long for one.
    fn write_headers(&mut self, number: u32, status: Option<u16>, fields: &[(&[u8], &[u8])], is_last: bool) {
        self.pings.is_excused = true;
        let out = self.out.buffer();
        let begin = out.len();
        let end_stream = if is_last { flag::END_STREAM } else { 0 };
        let head = Head { length: 0, kind: kind::HEADERS, flags: end_stream | flag::END_HEADERS, stream: number };
        head.write(out);
        let block = out.len();
        self.encoder.begin(out);
        if let Some(status) = status {
            self.encoder.status(status, out);
        }
        fields.iter().for_each(|(name, value)| self.encoder.field(name, value, out));
        let length = out.len() - block;
        if length <= PAYLOAD_BYTES_MAX {
            let length = u32::try_from(length).expect("short").to_be_bytes();
            out[begin..begin + 3].copy_from_slice(&length[1..]);
        } else {
            let whole = out.split_off(block);
            out.truncate(begin);
            let last = whole.len().div_ceil(PAYLOAD_BYTES_MAX) - 1;
            for (position, part) in whole.chunks(PAYLOAD_BYTES_MAX).enumerate() {
                let (kind, flags) = if position == 0 { (kind::HEADERS, end_stream) } else { (kind::CONTINUATION, 0) };
                let flags = if position == last { flags | flag::END_HEADERS } else { flags };
                frame::write(out, kind, flags, number, part);
            }
        }
        if is_last {
            self.finish(number);
        }
    }

    /// Returns whether `bytes` bytes of body can be sent on stream `number` right now, in one DATA frame.
    pub fn has_room(&self, number: u32, bytes: usize) -> bool {
        let fits = |window: i64| i64::try_from(bytes).is_ok_and(|bytes| bytes <= window);
        bytes <= PAYLOAD_BYTES_MAX
            && fits(self.send_window)
            && self.streams.get(&number).is_some_and(|stream| stream.waiting.is_empty() && fits(stream.send_window))
    }

    /// Queues one DATA frame, whose payload `write` appends directly to the write buffer. Check
    /// [`Connection::has_room`] first.
    ///
    /// # Panics
    /// Panics unless `write` appends exactly `bytes` bytes.
    pub fn piece(&mut self, number: u32, bytes: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let Some(stream) = self.streams.get_mut(&number) else { return };
        let length = i64::try_from(bytes).expect("it fits the send window");
        (stream.send_window, self.send_window) = (stream.send_window - length, self.send_window - length);
        self.count_data(bytes);
        let out = self.out.buffer();
        Head { length: bytes, kind: kind::DATA, flags: 0, stream: number }.write(out);
        let begin = out.len();
        write(out);
        assert_eq!(out.len() - begin, bytes, "a message is as long as it says");
    }

    /// Appends to the response body on stream `number`. [`Connection::send`] sends it as flow control allows.
    pub fn body(&mut self, number: u32, bytes: Bytes) {
        if let Some(stream) = self.streams.get_mut(&number).filter(|_| !bytes.is_empty()) {
            self.waiting_bytes += bytes.len();
            let charge = match &self.memory {
                Some(memory) if bytes.len() >= SHARED_BYTES_MIN => Some(SharedCharge::new(memory, &bytes)),
                _ => None,
            };
            let waiting = Waiting { charge, bytes };
            self.shared_bytes += waiting.shared_bytes();
            stream.waiting.push_back(waiting);
            stream.queue(number, &mut self.queue);
        }
    }

    /// Ends the response on stream `number` after its pending body, with `fields` as trailers if given.
    pub fn end(&mut self, number: u32, fields: Option<&[(&[u8], &[u8])]>) {
        let Some(stream) = self.streams.get_mut(&number) else { return };
        if !stream.waiting.is_empty() {
            let copy = |(name, value): &(&[u8], &[u8])| (Bytes::copy_from_slice(name), Bytes::copy_from_slice(value));
            stream.rest =
                fields.map_or(AfterBody::Nothing, |fields| AfterBody::Fields(fields.iter().map(copy).collect()));
            return;
        }
        match fields {
            Some(fields) => self.write_headers(number, None, fields, true),
            None => {
                frame::write(self.out.buffer(), kind::DATA, flag::END_STREAM, number, &[]);
                self.finish(number);
            }
        }
    }

    /// Returns whether stream `number` has no body data left that waits to be sent.
    pub fn is_all_sent(&self, number: u32) -> bool {
        self.streams.get(&number).is_none_or(|stream| stream.waiting.is_empty())
    }

    /// Returns whether the write buffer has reached [`UNSENT_BYTES_MAX`].
    pub fn is_full(&self) -> bool {
        self.out.len() >= UNSENT_BYTES_MAX
    }

    /// Moves pending body data into the write buffer, round-robin across streams, until flow control or the buffer's
    /// limit stops it. Calls `sent` with each stream whose pending data is now exhausted.
    pub fn send(&mut self, mut sent: impl FnMut(u32)) {
        while !self.is_full() && self.send_window > 0 {
            let Some(number) = self.queue.pop_front() else { return };
            let Some(stream) = self.streams.get_mut(&number) else { continue };
            stream.is_queued = false;
            let window = usize::try_from(stream.send_window.min(self.send_window)).unwrap_or_default();
            let is_only = stream.waiting.len() == 1 && matches!(stream.rest, AfterBody::Nothing);
            let Some(first) = stream.waiting.front_mut().filter(|_| window > 0) else { continue };
            let length = first.bytes.len().min(window).min(PAYLOAD_BYTES_MAX);
            let flags = if is_only && length == first.bytes.len() { flag::END_STREAM } else { 0 };
            Head { length, kind: kind::DATA, flags, stream: number }.write(self.out.buffer());
            self.shared_bytes -= first.shared_bytes().min(length);
            let is_whole = length == first.bytes.len();
            // The address is free for reuse once the last bytes are written, or copied into the buffer.
            first.charge.take_if(|_| is_whole);
            self.out.body(first.bytes.split_to(length));
            self.waiting_bytes -= length;
            if is_whole {
                stream.waiting.pop_front();
            }
            let used = i64::try_from(length).expect("short");
            stream.send_window -= used;
            self.send_window -= used;
            stream.queue(number, &mut self.queue);
            let rest = stream.waiting.is_empty().then(|| std::mem::replace(&mut stream.rest, AfterBody::Unknown));
            self.count_data(length);
            let Some(rest) = rest else { continue };
            match rest {
                AfterBody::Unknown => {}
                AfterBody::Nothing => self.finish(number),
                AfterBody::Fields(fields) => {
                    let fields: Vec<_> = fields.iter().map(|(name, value)| (&name[..], &value[..])).collect();
                    self.write_headers(number, None, &fields, true);
                }
            }
            sent(number);
        }
    }
}
