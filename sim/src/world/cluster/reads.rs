//! Executes reads and hash requests outside the node, on the store view that the node provided.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use detcd_core::api::encoder::Encoder;
use detcd_core::api::planner::{Effort, Planner, Progress};
use detcd_core::api::read_stream::{self, RangeChunks};
use detcd_core::api::{ReadRequest, Response, Status, read};
use detcd_core::effect::HashWork;
use detcd_core::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_core::proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use detcd_core::types::CallId;
use prost::Message;

use super::host::without_reads;
use crate::describe;
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::observe::{ExecutedRead, KernelEvent, Task};
use crate::prng::{Domain, below, nth, permille};
use crate::tag;
use crate::world::World;
use crate::world::event::{Answer, PendingRead};

/// The largest chunk or piece of a response. The ranges of a simulation are small.
const CHUNK_BYTES_MAX: u64 = 500;
/// The most keys that a slice of a planned read visits.
const SLICE_KEYS_MAX: u64 = 60;

/// Returns whether `RangeStream` gives the same result as `Range`. With a sort target and no sort order, `Range` sorts,
/// but the chunks of a stream are in key order.
fn streams_alike(range: &RangeRequest) -> bool {
    let is_sorted = range.sort_order() == SortOrder::None && range.sort_target() != SortTarget::Key;
    read_stream::unsupported(range).is_none() && !is_sorted
}

impl World<'_> {
    /// Executes a read that is due, by a random [`Method`].
    pub(in crate::world) fn read_due(&mut self, machine: MachineId, boot: u32, call: CallId, read: &PendingRead) {
        if !self.cluster[machine].process.is_running_as(boot) {
            return;
        }
        self.run.begin(tag::READ, Some(machine));
        self.run.record.number(call.0);
        let draw = self.run.prng.draw(Domain::Read, &[machine.word(), self.run.now(), call.0, 1]);
        let execute = || catch_unwind(AssertUnwindSafe(|| execute(read, draw)));
        let (executed, unreadable) = self.read_as_driver(machine, nth(draw, 4), execute);
        let (result, chunks) = match executed {
            Ok(done) => done,
            Err(payload) => {
                self.run.record.say(|| format!("call {call} reads {}", describe::terse(&read.request)));
                return self.run.report_panic(machine, Task::Read, &*payload);
            }
        };
        if chunks > 1 {
            self.run.mark(Mark::RangeInChunks);
        }
        self.run.record.answer(&result);
        self.run.record.say(|| format!("call {call} reads: {}", describe::answer(&result)));
        let (request, view, header) = (&read.request, &read.view, read.header);
        self.run.report(KernelEvent::Read(&ExecutedRead { machine, request, view, header, result: &result }));
        self.reply(machine, call, Answer::Result(Box::new(result)));
        unreadable.into_iter().for_each(|input| self.step(machine, input));
    }

    /// Computes a hash that is due, and delivers the result to the member.
    pub(in crate::world) fn hash_due(&mut self, machine: MachineId, boot: u32, work: HashWork) {
        if !self.cluster[machine].process.is_running_as(boot) {
            return;
        }
        self.run.begin(tag::HASH, Some(machine));
        self.run.record.number(work.id.0);
        let execute = || catch_unwind(AssertUnwindSafe(|| work.execute()));
        match without_reads(self.cluster[machine].values.as_deref(), execute) {
            Ok(hashed) => self.step(machine, hashed),
            Err(payload) => self.run.report_panic(machine, Task::Hash, &*payload),
        }
    }
}

/// How a read is executed. The server uses all of these, and they must give the same response.
#[derive(Clone, Copy)]
enum Method {
    AtOnce,
    /// As a `RangeStream`, in chunks of about this many bytes.
    InChunks(usize),
    /// Planned in slices of this effort.
    Planned(Effort),
}

impl Method {
    fn draw(request: &ReadRequest, draw: u64) -> Method {
        let small = |bound| usize::try_from(below(nth(draw, 0), bound)).expect("small");
        match request {
            ReadRequest::Range(range) if permille(draw, 500) && streams_alike(range) => {
                Method::InChunks(small(CHUNK_BYTES_MAX))
            }
            _ if Planner::takes(request) && permille(nth(draw, 1), 500) => {
                let effort = if permille(nth(draw, 2), 500) { Effort::Latest } else { Effort::Keys };
                Method::Planned(effort(small(SLICE_KEYS_MAX)))
            }
            _ => Method::AtOnce,
        }
    }
}

/// Executes a read. Returns its result and the number of its chunks.
fn execute(read: &PendingRead, draw: u64) -> (Result<Response, Status>, usize) {
    let piece_bytes = usize::try_from(below(nth(draw, 3), CHUNK_BYTES_MAX)).expect("small");
    match (&read.request, Method::draw(&read.request, draw)) {
        (ReadRequest::Range(range), Method::InChunks(chunk_bytes)) => in_chunks(read, range, chunk_bytes, piece_bytes),
        (request, Method::Planned(effort)) => {
            let response = plan(read, effort).and_then(|encoder| match request {
                ReadRequest::Range(_) => receive(encoder, piece_bytes).map(Response::Range),
                ReadRequest::Txn(_) => receive(encoder, piece_bytes).map(Response::Txn),
                _ => receive(encoder, piece_bytes).map(Response::DeleteRange),
            });
            (response, 1)
        }
        (request, _) => (read::execute(&read.view, request, read.header), 1),
    }
}

/// Plans a read as the server does: in slices, and a step that exceeds a slice on its own.
fn plan(read: &PendingRead, slice: Effort) -> Result<Encoder, Status> {
    let (mut planner, mut effort) = (Planner::new(read.view.clone(), read.request.clone(), read.header), slice);
    loop {
        (planner, effort) = match planner.advance(effort)? {
            Progress::Done(encoder, _) => return Ok(encoder),
            Progress::Paused(planner) => (planner, slice),
            Progress::Blocked(planner) => {
                assert_ne!(effort, Effort::Step, "a read makes no progress");
                (planner, Effort::Step)
            }
        };
    }
}

/// Encodes a message, in pieces if it is longer than `piece_bytes`, and decodes it as a client would.
fn receive<M: Message + Default>(mut encoder: Encoder, piece_bytes: usize) -> Result<M, Status> {
    let (length, piece_bytes_max) = (encoder.remaining_bytes(), piece_bytes.max(encoder.indivisible_bytes()));
    let mut message = Vec::with_capacity(length);
    if length <= piece_bytes && !encoder.reads_disk() {
        encoder.write(&mut message);
    }
    while message.len() < length {
        let piece = encoder.try_next_parts(piece_bytes).map_err(|error| error.status())?.concat();
        assert!((1..=piece_bytes_max).contains(&piece.len()), "a piece of a response is empty or too long");
        message.extend(piece);
    }
    assert_eq!(message.len(), length, "a response is longer than announced");
    Ok(M::decode(Bytes::from(message)).expect("a response is malformed"))
}

/// Joins the chunks of a range as its client does. Only the last has a header, a count and `more`.
fn in_chunks(
    read: &PendingRead,
    range: &RangeRequest,
    chunk_bytes: usize,
    piece_bytes: usize,
) -> (Result<Response, Status>, usize) {
    let mut chunks = RangeChunks::new(read.view.clone(), range.clone(), read.header, chunk_bytes);
    let mut whole = RangeResponse::default();
    let mut count = 0;
    while let Some(chunk) = chunks.next_encoder() {
        match chunk.map_err(|error| error.status()).and_then(|encoder| receive(encoder, piece_bytes)) {
            Err(status) => return (Err(status), count),
            Ok(RangeStreamResponse { range_response, .. }) => {
                let chunk = range_response.unwrap_or_default();
                whole.kvs.extend(chunk.kvs);
                whole = RangeResponse { kvs: whole.kvs, ..chunk };
            }
        }
        count += 1;
    }
    (Ok(Response::Range(whole)), count)
}
