//! Executes reads and hash requests outside the node, on the store view that the node provided.

use std::panic::{AssertUnwindSafe, catch_unwind};

use detcd_core::api::read_stream::{self, RangeChunks};
use detcd_core::api::{ReadRequest, Response, Status, read};
use detcd_core::effect::HashWork;
use detcd_core::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_core::proto::etcdserverpb::{RangeRequest, RangeResponse};
use detcd_core::types::CallId;

use crate::check::ViolationKind;
use crate::describe;
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::weather::{Domain, below, nth, permille};
use crate::world::World;
use crate::world::event::{Answer, PendingRead};

/// Chunks become so large at most, in bytes: the ranges of a simulation are small.
const CHUNK_BYTES_MAX: u64 = 500;

/// Whether the chunks of a range are together what the range is. With a target and no order a range is sorted, and its
/// chunks come in the order of keys.
fn streams_alike(range: &RangeRequest) -> bool {
    let is_sorted = range.sort_order() == SortOrder::None && range.sort_target() != SortTarget::Key;
    read_stream::unsupported(range).is_none() && !is_sorted
}

impl World<'_> {
    /// A read is executed now. Half of the ranges that can be are told in chunks (contract, section 1.1 RangeStream);
    /// together these have to be what the range would be.
    pub(in crate::world) fn read_due(&mut self, machine: MachineId, boot: u32, call: CallId, read: &PendingRead) {
        if !self.cluster[machine].process.is_running_as(boot) {
            return;
        }
        self.run.begin(4, Some(machine));
        self.run.record.number(call.0);
        let draw = self.run.weather.draw(Domain::Read, &[machine.word(), self.run.now(), call.0, 1]);
        let chunk_bytes = match &read.request {
            ReadRequest::Range(range) if permille(draw, 500) && streams_alike(range) => {
                Some(usize::try_from(below(nth(draw, 0), CHUNK_BYTES_MAX)).expect("small"))
            }
            _ => None,
        };
        let (result, chunks) = match catch_unwind(AssertUnwindSafe(|| execute(read, chunk_bytes))) {
            Ok(done) => done,
            Err(payload) => {
                self.run.record.say(|| format!("call {call} reads {}", describe::terse(&read.request)));
                let detail = format!("{machine} panicked while it executed a read: {}", describe::panic(&*payload));
                return self.run.fail(ViolationKind::Crash, "no-panic", detail);
            }
        };
        if chunks > 1 {
            self.run.mark(Mark::RangeInChunks);
        }
        self.run.record.answer(&result);
        self.run.record.say(|| format!("call {call} reads: {}", describe::answer(&result)));
        self.reply(machine, call, Answer::Result(Box::new(result)));
    }
}

impl World<'_> {
    /// A hash is taken now, and the member hears of it.
    pub(in crate::world) fn hash_due(&mut self, machine: MachineId, boot: u32, work: HashWork) {
        if !self.cluster[machine].process.is_running_as(boot) {
            return;
        }
        self.run.begin(29, Some(machine));
        self.run.record.number(work.id.0);
        match catch_unwind(AssertUnwindSafe(|| work.execute())) {
            Ok(hashed) => self.step(machine, hashed),
            Err(payload) => {
                let why = describe::panic(&*payload);
                self.run.fail(ViolationKind::Crash, "no-panic", format!("{machine} panicked while it hashed: {why}"));
            }
        }
    }
}

/// Executes a read, a range in chunks of about so many bytes; and how many chunks it took.
fn execute(read: &PendingRead, chunk_bytes: Option<usize>) -> (Result<Response, Status>, usize) {
    match (&read.request, chunk_bytes) {
        (ReadRequest::Range(range), Some(chunk_bytes)) => in_chunks(read, range, chunk_bytes),
        (request, _) => (read::execute(&read.view, request, read.header), 1),
    }
}

/// A range as its client puts it together from chunks. Only the last has a header, a count, and says whether there is
/// more.
fn in_chunks(read: &PendingRead, range: &RangeRequest, chunk_bytes: usize) -> (Result<Response, Status>, usize) {
    let mut chunks = RangeChunks::new(read.view.clone(), range.clone(), read.header, chunk_bytes);
    let mut whole = RangeResponse::default();
    let mut count = 0;
    while let Some(chunk) = chunks.next_chunk() {
        match chunk {
            Err(status) => return (Err(status), count),
            Ok(chunk) => {
                whole.kvs.extend(chunk.kvs);
                whole = RangeResponse { kvs: whole.kvs, ..chunk };
            }
        }
        count += 1;
    }
    (Ok(Response::Range(whole)), count)
}
