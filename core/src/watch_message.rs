//! Watch responses, in which all watchers of an event share one copy of it.

use std::sync::{Arc, OnceLock};

use bytes::{Buf, BufMut, Bytes};
use prost::DecodeError;
use prost::Message;
use prost::encoding::{self, DecodeContext, WireType};

use crate::parts::Parts;
use crate::proto::etcdserverpb::WatchResponse;
use crate::proto::mvccpb::Event;
use crate::state_machine::{Record, StoreView, Unreadable};
use crate::types::Revision;

/// The field number of `WatchResponse::events`. It is the highest, so events can be appended to the other encoded
/// fields.
const EVENTS: u32 = 11;

/// A watch event shared between watchers. It is cheap to clone, and is encoded only once, on first use.
///
/// The node creates events without reading their values. Those are decompressed by whoever encodes the event.
#[derive(Clone, Debug)]
pub struct SharedEvent {
    inner: Arc<Inner>,
    /// Stored inline, so that measuring a large response causes no cache miss for each event.
    field_len: usize,
}

#[derive(Debug)]
struct Inner {
    /// The event's record and previous version. If this is `None`, `event` is set.
    records: Option<(Record, Option<Record>)>,
    event: OnceLock<Box<Event>>,
    field: OnceLock<Bytes>,
}

impl Inner {
    fn read_event(&self) -> Event {
        let (record, previous) = self.records.as_ref().expect("an event that is not set has records");
        Event { prev_kv: previous.as_ref().map(Record::to_key_value), ..record.to_event() }
    }
}

/// Returns the encoded size of a field with `len` bytes of contents. All field numbers of an event take one byte.
fn delimited_len(len: usize) -> usize {
    1 + encoding::encoded_len_varint(len as u64) + len
}

/// Returns the encoded size of a record as a `KeyValue` field, without reading its value.
fn key_value_len(record: &Record) -> usize {
    let numbers = [record.create_revision(), record.at().revision, record.version(), record.lease()];
    let numbers = numbers.iter().filter(|number| **number != 0).map(|number| encoding::int64::encoded_len(1, number));
    let bytes = [record.key().len(), record.value_len()].into_iter().filter(|len| *len > 0).map(delimited_len);
    delimited_len(numbers.chain(bytes).sum())
}

impl SharedEvent {
    /// Wraps an event for sharing.
    pub fn new(event: Event) -> SharedEvent {
        let field_len = encoding::message::encoded_len(EVENTS, &event);
        let inner = Inner { records: None, event: Box::new(event).into(), field: OnceLock::new() };
        SharedEvent { inner: Arc::new(inner), field_len }
    }

    /// Creates the event of `record`, with `previous` as its `prev_kv`, in O(1).
    pub(crate) fn of_record(record: &Record, previous: Option<&Record>) -> SharedEvent {
        let type_len = if record.is_tombstone() { 2 } else { 0 };
        let field_len = delimited_len(type_len + key_value_len(record) + previous.map_or(0, key_value_len));
        let records = Some((record.clone(), previous.cloned()));
        SharedEvent { inner: Arc::new(Inner { records, event: OnceLock::new(), field: OnceLock::new() }), field_len }
    }

    /// Returns the event. The first call may decompress its values.
    pub fn event(&self) -> &Event {
        self.inner.event.get_or_init(|| Box::new(self.inner.read_event()))
    }

    /// Returns the records whose values are on disk.
    fn records_on_disk(&self) -> impl Iterator<Item = &Record> {
        let records = self.inner.records.iter().flat_map(|(record, previous)| std::iter::once(record).chain(previous));
        records.filter(|record| record.is_on_disk())
    }

    /// Returns whether encoding the event may block on the disk. It then needs [`SharedEvent::load`] first.
    pub fn reads_disk(&self) -> bool {
        self.records_on_disk().next().is_some()
    }

    /// Returns the event's values that are on disk, if another reader holds them all.
    #[doc(hidden)]
    pub fn held(&self) -> Option<Vec<Bytes>> {
        self.records_on_disk().map(Record::held).collect()
    }

    /// Reads the event's values from the disk. It can be encoded without the disk for as long as the result is kept.
    /// If the `current` view has repaired or moved a value that cannot be read, it is taken from there.
    ///
    /// # Errors
    /// Fails if a value cannot be read. The event must not be skipped: try again, or end the stream.
    #[doc(hidden)]
    pub fn load(&self, current: &StoreView) -> Result<Vec<Bytes>, Box<Unreadable>> {
        let load = |record: &Record| {
            record.load().or_else(|error| {
                let newer = current.store.mvcc.history.get(record.at()).filter(|it| !it.is_same(record));
                let newer = newer.filter(|newer| newer.digest() == record.digest()).ok_or(error)?;
                Ok(Some(record.hold(newer.try_value()?.into_owned())))
            })
        };
        self.records_on_disk().filter_map(|record| load(record).transpose()).collect()
    }

    /// Returns the event's revision, without reading its values.
    pub fn revision(&self) -> Revision {
        match &self.inner.records {
            Some((record, _)) => record.at().revision,
            None => self.event().kv.as_ref().map_or(0, |kv| kv.mod_revision),
        }
    }

    /// Returns the size of the event in an encoded response, in bytes.
    pub fn field_len(&self) -> usize {
        self.field_len
    }

    /// Appends the event as a field of a response, and caches nothing.
    fn write(&self, out: &mut Vec<u8>) {
        match self.inner.event.get() {
            Some(event) => encoding::message::encode(EVENTS, event, out),
            None => encoding::message::encode(EVENTS, &self.inner.read_event(), out),
        }
    }

    /// Appends the event to a piece, which shares its long values. With `caches`, a short event keeps its encoding.
    fn write_parts(&self, piece: &mut Parts, caches: bool) {
        if piece.is_long(self.field_len) {
            let event = self.inner.event.get().map_or_else(|| self.inner.read_event(), |event| Event::clone(event));
            piece.nested(EVENTS, [event]);
        } else if caches {
            piece.open.extend_from_slice(self.field());
        } else {
            self.write(&mut piece.open);
        }
    }

    /// Returns the event encoded as a field of a response. All clones share these bytes.
    pub fn field(&self) -> &Bytes {
        self.inner.field.get_or_init(|| {
            let mut field = Vec::with_capacity(self.field_len);
            self.write(&mut field);
            assert_eq!(field.len(), self.field_len, "an event has the size that was computed for it");
            field.into()
        })
    }
}

/// A response on a watch stream. It encodes as the `etcdserverpb.WatchResponse` that [`WatchMessage::into_response`]
/// returns.
#[derive(Clone, Debug, Default)]
pub struct WatchMessage {
    /// Everything but the events.
    head: WatchResponse,
    events: Vec<SharedEvent>,
}

impl WatchMessage {
    /// Creates a response from `events` and `head`, which must have no events itself.
    pub fn new(head: WatchResponse, events: Vec<SharedEvent>) -> WatchMessage {
        assert!(head.events.is_empty(), "a response has its events in one place");
        WatchMessage { head, events }
    }

    /// Returns all fields of the response except the events.
    pub fn head(&self) -> &WatchResponse {
        &self.head
    }

    /// Returns the events.
    pub fn events(&self) -> &[SharedEvent] {
        &self.events
    }

    /// Converts the message into a plain `WatchResponse`, without copying keys or values.
    pub fn into_response(self) -> WatchResponse {
        let events = self.events.iter().map(|shared| shared.event().clone()).collect();
        WatchResponse { events, ..self.head }
    }

    /// Encodes the response in pieces of at most `bytes_max` bytes, or of one event. No value outlives its piece.
    pub fn into_pieces(self, bytes_max: usize) -> impl Iterator<Item = Vec<u8>> {
        self.into_parts(bytes_max, false).map(|parts| parts.concat())
    }

    /// Like [`WatchMessage::into_pieces`], with each piece as [`Parts`] that share the long values. With `caches`,
    /// short events keep their encoding for other watchers.
    #[doc(hidden)]
    pub fn into_parts(self, bytes_max: usize, caches: bool) -> impl Iterator<Item = Vec<Bytes>> {
        let mut remaining_bytes = self.encoded_len();
        let mut head = Some(self.head);
        let mut events = self.events.into_iter().peekable();
        std::iter::from_fn(move || {
            let mut piece = Parts::of_piece(bytes_max);
            piece.open.reserve_exact(bytes_max.min(remaining_bytes));
            head.take().inspect(|head| piece.fields(head));
            while let Some(event) = events.next_if(|it| piece.len() == 0 || piece.len() + it.field_len <= bytes_max) {
                event.write_parts(&mut piece, caches);
            }
            remaining_bytes -= piece.len();
            (piece.len() > 0).then(|| piece.finish())
        })
    }

    /// Splits off what makes the next piece of [`WatchMessage::into_parts`]. The encodings of the two messages, one
    /// after the other, are that of the whole.
    #[doc(hidden)]
    pub fn split_piece(&mut self, bytes_max: usize) -> WatchMessage {
        let mut len = self.head.encoded_len();
        let fits = |event: &&SharedEvent| {
            len += event.field_len;
            len == event.field_len || len <= bytes_max
        };
        let count = self.events.iter().take_while(fits).count();
        WatchMessage { head: std::mem::take(&mut self.head), events: self.events.drain(..count).collect() }
    }

    /// Passes the response to `send`, split at event boundaries into fragments shorter than `bytes_max` where
    /// possible. All but the last fragment have the `fragment` flag set (contract, section 1.2).
    pub(super) fn cut(self, bytes_max: usize, mut send: impl FnMut(WatchMessage)) {
        if self.events.len() < 2 || self.encoded_len() < bytes_max {
            send(self);
            return;
        }
        let piece =
            |fragment| WatchMessage { head: WatchResponse { fragment, ..self.head.clone() }, events: Vec::new() };
        let head_len = piece(true).encoded_len();
        let (mut filling, mut len) = (piece(true), head_len);
        for event in self.events {
            len += event.field_len();
            if !filling.events.is_empty() && len >= bytes_max {
                len = head_len + event.field_len();
                send(std::mem::replace(&mut filling, piece(true)));
            }
            filling.events.push(event);
        }
        filling.head.fragment = false;
        send(filling);
    }
}

impl From<WatchResponse> for WatchMessage {
    fn from(mut response: WatchResponse) -> WatchMessage {
        let events = std::mem::take(&mut response.events).into_iter().map(SharedEvent::new).collect();
        WatchMessage { head: response, events }
    }
}

/// Encoded and decoded as a `WatchResponse`.
impl Message for WatchMessage {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        self.head.encode_raw(buf);
        for event in &self.events {
            buf.put_slice(event.field());
        }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        if tag != EVENTS {
            return self.head.merge_field(tag, wire_type, buf, context);
        }
        let mut event = Event::default();
        encoding::message::merge(wire_type, &mut event, buf, context)?;
        self.events.push(SharedEvent::new(event));
        Ok(())
    }

    fn encoded_len(&self) -> usize {
        self.head.encoded_len() + self.events.iter().map(SharedEvent::field_len).sum::<usize>()
    }

    fn clear(&mut self) {
        *self = WatchMessage::default();
    }
}

#[cfg(test)]
#[path = "watch_message_tests.rs"]
mod tests;
