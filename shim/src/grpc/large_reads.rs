//! Admits, schedules and encodes the reads that may return many keys (contract, section 1, "Large reads").
//!
//! A read that is cheap to plan and fits in one piece is answered on its connection's task. Any other has a [`Ticket`],
//! which holds its memory and its connection's places in the queues. A read whose plan does not fit now drops it, waits
//! for the memory, and plans again. No connection's task reads a value from disk.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use detcd_core::Instant;
use detcd_core::api::encoder::Encoder;
use detcd_core::api::planner::{Effort, Planner, Progress, Totals};
use detcd_core::api::{Status, read};
use detcd_core::parts::SHARED_BYTES_MIN;
use detcd_core::state_machine::ReadError;
use detcd_core::types::Revision;
use detcd_wire::{Memory, Part, Peer, Pieces, Reply, grpc};
use futures_util::TryStreamExt;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::SHORT_BYTES_MAX;
use super::producer::{Produced, RANGE_EVICTABLE_AFTER, STALL_TIMEOUT, Stalled, must_release, unaffordable};
use super::status::{of_read, to_grpc};
use crate::driver::calls::{Calls, DISK_READS_MAX, Unread};
use crate::driver::lanes::{Lanes, Turn};
use crate::metrics::LargeReadMetrics;
use crate::os::environment::Limit;

/// Divides the piece size to give the number of keys that a read may visit on its connection's task: 1,024.
const BYTES_PER_INLINE_KEY: usize = 256;
/// Divides the piece size to give the keys per slice of background work: 16,384, more than Kubernetes' largest page.
const BYTES_PER_SLICE_KEY: usize = 16;
/// The memory that a waiting read is charged for its task and request, on top of its plan.
const TICKET_BYTES: usize = 4 << 10;
/// Waiting reads have 1/N of the budget again, because they wait when the running ones have left nothing.
const WAITING_PARTS: usize = 4;
/// How often a read that waits for memory evicts stalled responses.
const EVICTION_INTERVAL: Duration = Duration::from_secs(1);
/// A connection that holds at most 1/N of the budget may use the budget's last quarter.
const MODEST_PARTS: usize = 256;
/// The approximate CPU time that a connection's task needs to encrypt and send a byte.
const SEND_NANOS_PER_BYTE: u64 = 1;
/// A read is a list if it returns more keys than this, and otherwise a get.
const GET_KEYS_MAX: usize = 8;
/// How many gets from disk may be under way, on all connections together.
const GETS_MAX: usize = 4 * DISK_READS_MAX;
/// The concurrent disk reads of all lists, and of one connection's. The rest are for gets and watch events.
const LIST_READS_MAX: usize = DISK_READS_MAX / 4 * 3;
const OWN_LIST_READS_MAX: usize = DISK_READS_MAX / 2;

/// The large reads of a member.
pub struct LargeReads {
    pub(super) calls: Arc<Calls>,
    memory: Arc<Memory>,
    metrics: LargeReadMetrics,
    /// The size of the pieces in which long messages are encoded.
    pub(super) piece_bytes: usize,
    /// Runs jobs that take about a millisecond at most.
    slices: Lanes,
    /// Runs long jobs that cannot be divided, separately, so that they do not delay the short ones.
    scans: Lanes,
    stalled: Stalled,
    ledger: Mutex<Ledger>,
    /// Notified when a read releases memory.
    released: Notify,
    /// The memory for waiting reads, in units of [`TICKET_BYTES`].
    waiting_free: Semaphore,
    list_reads_free: Arc<Semaphore>,
    /// The places of gets that wait for their connection's turn at the disk.
    queued_gets_free: Semaphore,
    gets_free: Arc<Semaphore>,
}

#[derive(Default)]
struct Ledger {
    bytes: usize,
    /// The accounts, keyed by the address of the connection's [`Peer`], which its tickets keep alive. The order is
    /// never used.
    connections: BTreeMap<usize, Account>,
}

#[derive(Default)]
struct Account {
    tickets: usize,
    bytes: usize,
    turns: Turns,
}

/// A connection's places in the queues for slices, scans, memory and the disk.
#[derive(Clone)]
struct Turns {
    slice: Turn,
    scan: Turn,
    memory: Turn,
    list_reads: Arc<Semaphore>,
    gets: Arc<Semaphore>,
}

impl Default for Turns {
    fn default() -> Turns {
        Turns {
            slice: Turn::default(),
            scan: Turn::default(),
            memory: Turn::default(),
            list_reads: Arc::new(Semaphore::new(OWN_LIST_READS_MAX)),
            gets: Arc::new(Semaphore::new(DISK_READS_MAX)),
        }
    }
}

/// The connection and the revision of a large read.
#[derive(Clone)]
pub(super) struct Reader {
    pub connection: Arc<Peer>,
    /// The oldest revision that it reads. Once that is compacted, the response may be all that keeps its records.
    pub revision: Revision,
    /// Whether the read computes the response to a write that is already applied.
    pub has_written: bool,
}

/// A large read in progress. Dropping it releases its memory.
pub(super) struct Ticket {
    reads: Arc<LargeReads>,
    reader: Reader,
    bytes: usize,
    turns: Turns,
    /// When the read stops waiting for memory.
    deadline: Instant,
    /// Whether its disk reads count as those of a list.
    is_list: bool,
}

/// A response that fits in one piece.
struct Short(Encoder);

impl Reply for Short {
    fn length(&self) -> usize {
        self.0.remaining_bytes()
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn take_parts(&mut self) -> Option<Vec<Bytes>> {
        (self.0.indivisible_bytes() >= SHARED_BYTES_MIN).then(|| self.0.next_parts(usize::MAX))
    }
}

/// A short response whose values have been read from disk.
struct Encoded(Vec<Bytes>);

impl Reply for Encoded {
    fn length(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.0.iter().for_each(|part| out.extend_from_slice(part));
    }
}

/// An encoded piece that the connection has not taken yet. It is shared so that a failing response can free it together
/// with its memory reservation.
type Offered = Arc<Mutex<Vec<Bytes>>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl LargeReads {
    /// Creates the scheduler. The reads are charged to `memory`, the budget of the client connections.
    pub fn new(calls: &Arc<Calls>, memory: Arc<Memory>, metrics: LargeReadMetrics) -> Arc<LargeReads> {
        Arc::new(LargeReads {
            calls: Arc::clone(calls),
            waiting_free: Semaphore::new(memory.budget_bytes() / WAITING_PARTS / TICKET_BYTES),
            list_reads_free: Arc::new(Semaphore::new(LIST_READS_MAX)),
            queued_gets_free: Semaphore::new(calls.calls_max()),
            gets_free: Arc::new(Semaphore::new(GETS_MAX)),
            memory,
            piece_bytes: calls.host().limit(Limit::ResponsePiece, SHORT_BYTES_MAX),
            slices: Lanes::new(calls, metrics.busy_seconds.clone()),
            scans: Lanes::new(calls, metrics.busy_seconds.clone()),
            metrics,
            stalled: Stalled::new(calls.host(), RANGE_EVICTABLE_AFTER),
            ledger: Mutex::default(),
            released: Notify::new(),
        })
    }

    /// Plans the response to a read that came over `connection`. Its values are read as the client takes them.
    pub(super) async fn answer(
        self: &Arc<Self>,
        connection: &Arc<Peer>,
        unread: Unread,
    ) -> Result<(Box<dyn Reply>, Totals), ReadError> {
        let has_written = read::is_of_write(&unread.request);
        let progress = match planner(&unread).try_advance(Effort::Latest(self.piece_bytes / BYTES_PER_INLINE_KEY))? {
            Progress::Done(encoder, totals)
                if encoder.remaining_bytes() <= self.piece_bytes && !encoder.reads_disk() =>
            {
                return Ok((Box::new(Short(encoder)), totals));
            }
            Progress::Blocked(planner) => Progress::Paused(planner),
            progress => progress,
        };
        let reader = Reader { connection: Arc::clone(connection), revision: unread.view.revision(), has_written };
        let is_get = match &progress {
            Progress::Done(encoder, totals) => encoder.reads_disk() && totals.keys <= GET_KEYS_MAX,
            _ => !Planner::takes(&unread.request),
        };
        let mut ticket = self.ticket(reader);
        let turn = if is_get && !has_written { Some(ticket.queue_get().await?) } else { None };
        let (done, planned) = oneshot::channel();
        let _task = self.calls.host().spawn(async move {
            let _turn = turn;
            let result = async {
                let (encoder, totals) = ticket.plan(unread, progress).await?;
                ticket.reader.lower_revision(&totals);
                ticket.is_list = totals.keys > GET_KEYS_MAX;
                Ok::<_, ReadError>((ticket.reply(encoder).await?, totals))
            };
            // A short response keeps its ticket, and so its memory charge, until the connection's task receives it.
            drop(done.send(result.await));
        });
        planned.await.expect("planning has panicked").map(|((reply, _), totals)| (reply, totals))
    }

    /// Returns a planned response as a message. A long one first waits for its memory, so await this only on a task of
    /// its own.
    pub(super) async fn reply(self: &Arc<Self>, reader: Reader, encoder: Encoder) -> Result<Box<dyn Reply>, ReadError> {
        let is_short = encoder.remaining_bytes() <= self.piece_bytes;
        if is_short && !encoder.reads_disk() {
            return Ok(Box::new(Short(encoder)));
        }
        let mut ticket = self.ticket(reader);
        let bytes = self.bytes_to_send(&encoder);
        if !is_short && !ticket.hold(bytes, 0) {
            ticket.wait_for(bytes, encoder.held_bytes()).await?;
        }
        Ok(ticket.reply(encoder).await?.0)
    }

    /// Returns the memory that a planned response needs. A long one reserves only one piece: those already handed to
    /// the connection are charged to the connection.
    fn bytes_to_send(&self, encoder: &Encoder) -> usize {
        let encoded_bytes = if encoder.remaining_bytes() > self.piece_bytes {
            TICKET_BYTES + self.piece_bytes.max(encoder.indivisible_bytes())
        } else if encoder.reads_disk() {
            encoder.remaining_bytes()
        } else {
            0
        };
        encoder.held_bytes() + encoded_bytes
    }

    /// Returns how many keys a slice may visit.
    pub(super) fn slice_keys(&self) -> usize {
        self.piece_bytes / BYTES_PER_SLICE_KEY
    }

    /// Registers a read, which holds no memory yet.
    pub(super) fn ticket(self: &Arc<Self>, reader: Reader) -> Ticket {
        let mut ledger = lock(&self.ledger);
        let account = ledger.connections.entry(reader.key()).or_default();
        account.tickets += 1;
        self.metrics.running.inc();
        // A write has taken effect, so its response is worth a longer wait.
        let deadline = self.calls.host().now() + if reader.has_written { STALL_TIMEOUT } else { self.calls.timeout() };
        Ticket { reads: Arc::clone(self), reader, bytes: 0, turns: account.turns.clone(), deadline, is_list: true }
    }
}

fn planner(Unread { request, view, header }: &Unread) -> Planner {
    Planner::new(view.clone(), request.clone(), *header)
}

impl Reader {
    /// Lowers `revision` to the oldest one that the planned response reads.
    fn lower_revision(&mut self, totals: &Totals) {
        self.revision = self.revision.min(totals.oldest_revision.unwrap_or(Revision::MAX));
    }

    fn key(&self) -> usize {
        Arc::as_ptr(&self.connection).addr()
    }
}

impl Ticket {
    /// Runs a job in the connection's turn. A job that `is_scan` may take long.
    pub(super) async fn run<T: Send + 'static>(&self, is_scan: bool, job: impl FnOnce() -> T + Send + 'static) -> T {
        let reads = &self.reads;
        let (lanes, turn) = if is_scan { (&reads.scans, &self.turns.scan) } else { (&reads.slices, &self.turns.slice) };
        let host = reads.calls.host().clone();
        let job = move || {
            host.simulated().filter(|_| is_scan).inspect(|environment| environment.observe_scan());
            job()
        };
        lanes.run(turn, Duration::ZERO, job).await
    }

    /// Waits until the connection and the member have few enough gets from disk under way. Until then, a get reserves
    /// no memory, like a pending request, and the number of such gets has the same limit.
    async fn queue_get(&self) -> Result<[OwnedSemaphorePermit; 2], Status> {
        let reads = &self.reads;
        let turn = match reads.queued_gets_free.try_acquire() {
            Ok(_place) => {
                let turn = async {
                    let own = Arc::clone(&self.turns.gets).acquire_owned().await.ok()?;
                    Some([own, Arc::clone(&reads.gets_free).acquire_owned().await.ok()?])
                };
                reads.calls.host().within(reads.calls.timeout(), turn).await.flatten()
            }
            Err(_) => None,
        };
        reads.metrics.refused.inc_by(turn.is_none().into());
        turn.ok_or(Status::TooManyRequests)
    }

    /// Runs a job that reads values from disk. Those of lists take turns, and leave some of the reads to gets.
    async fn read_disk<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let mut permits = Vec::new();
        if self.is_list {
            for free in [&self.turns.list_reads, &self.reads.list_reads_free] {
                permits.push(Arc::clone(free).acquire_owned().await.expect("this semaphore is never closed"));
            }
        }
        let (result, _permits) = self.reads.calls.read_disk(move || (job(), permits)).await;
        result
    }

    /// Sets the memory that the read holds, and returns whether it fits. It may grow until the connection has half of
    /// the budget, or all connections three quarters. The rest is for connections that hold little, and for the
    /// responses to writes. `written_bytes` of it always fit: they copy what an applied write has added to the store.
    fn hold(&mut self, bytes: usize, written_bytes: usize) -> bool {
        let (reads, budget) = (&self.reads, self.reads.memory.budget_bytes());
        let ledger = &mut *lock(&reads.ledger);
        let account = ledger.connections.get_mut(&self.reader.key()).expect("a ticket has an account");
        let (own, total) = (account.bytes - self.bytes + bytes, ledger.bytes - self.bytes + bytes);
        let total_max = if self.reader.has_written || own <= budget / MODEST_PARTS { budget } else { budget / 4 * 3 };
        if bytes > self.bytes && (own - written_bytes > budget / 2 || total - written_bytes > total_max) {
            if own - written_bytes <= budget / 2 {
                reads.stalled.evict();
            }
            return false;
        }
        if bytes < self.bytes {
            reads.released.notify_waiters();
        }
        reads.memory.adjust(self.bytes, bytes);
        reads.metrics.held_bytes.set(total as i64);
        (account.bytes, ledger.bytes, self.bytes) = (own, total, bytes);
        true
    }

    /// Waits until the read holds `bytes`, and holds `waiting_bytes` meanwhile. Fails at its deadline, or if they
    /// can never fit. Unless it answers a write, it also fails if not even a waiting read fits.
    async fn wait_for(&mut self, bytes: usize, waiting_bytes: usize) -> Result<(), Status> {
        let reads = Arc::clone(&self.reads);
        let has_written = self.reader.has_written;
        let host = reads.calls.host();
        let place =
            reads.waiting_free.try_acquire_many(u32::try_from(1 + waiting_bytes / TICKET_BYTES).unwrap_or(u32::MAX));
        let held_bytes = if place.is_ok() { 0 } else { TICKET_BYTES + waiting_bytes };
        if bytes <= reads.memory.budget_bytes() / 2 && (self.hold(held_bytes, 0) || has_written) {
            let turn = Arc::clone(&self.turns.memory);
            let time_left = self.deadline.since(host.now());
            let held = async {
                let _turn = turn.lock().await;
                loop {
                    let released = reads.released.notified();
                    if self.hold(bytes, 0) {
                        break;
                    }
                    host.within(EVICTION_INTERVAL, released).await;
                }
            };
            if host.within(time_left, held).await.is_some() {
                return Ok(());
            }
        }
        reads.metrics.refused.inc();
        // "Too many requests" would imply that the write was not applied.
        Err(if has_written { Status::Timeout } else { Status::TooManyRequests })
    }

    /// Continues to plan a response, and reserves the memory to send it.
    async fn plan(&mut self, unread: Unread, mut progress: Progress) -> Result<(Encoder, Totals), ReadError> {
        // What an earlier attempt has shown to be needed.
        let mut needed_bytes = 0;
        loop {
            let (bytes, written_bytes) = match &progress {
                Progress::Done(encoder, _) => (self.reads.bytes_to_send(encoder), 0),
                Progress::Paused(planner) | Progress::Blocked(planner) => {
                    ((planner.held_bytes() + TICKET_BYTES).max(needed_bytes), planner.written_bytes())
                }
            };
            progress = match (self.hold(bytes, written_bytes), progress) {
                (true, Progress::Done(encoder, totals)) => return Ok((encoder, totals)),
                (true, Progress::Paused(planner)) => {
                    let effort = Effort::Keys(self.reads.slice_keys());
                    self.run(false, move || planner.try_advance(effort)).await?
                }
                (true, Progress::Blocked(planner)) => self.run(true, move || planner.try_advance(Effort::Step)).await?,
                (false, plan) => {
                    drop(plan);
                    let planner = planner(&unread);
                    needed_bytes = needed_bytes.max(bytes - written_bytes);
                    self.wait_for(needed_bytes, planner.held_bytes()).await?;
                    Progress::Paused(planner)
                }
            };
        }
    }

    /// Returns a response that fits in one piece, after reading the values that it has on disk.
    async fn short(&self, mut encoder: Encoder) -> Result<Box<dyn Reply>, ReadError> {
        if !encoder.reads_disk() {
            return Ok(Box::new(Short(encoder)));
        }
        Ok(Box::new(Encoded(self.read_disk(move || encoder.try_next_parts(usize::MAX)).await?)))
    }

    /// Reads all values of a long response before it begins, because an error cannot interrupt a message.
    async fn verify_values(&self, mut encoder: Encoder) -> Result<Encoder, ReadError> {
        let piece_bytes = self.reads.piece_bytes;
        let mut next = Some(0);
        while let Some(skipped) = next {
            let (result, rest) = self.read_disk(move || (encoder.verify_values(skipped, piece_bytes), encoder)).await;
            (next, encoder) = (result?, rest);
        }
        Ok(encoder)
    }

    /// Starts the task that encodes a long response. For a short one, returns the ticket as well.
    async fn reply(self, mut encoder: Encoder) -> Result<(Box<dyn Reply>, Option<Ticket>), ReadError> {
        let length = encoder.remaining_bytes();
        if length <= self.reads.piece_bytes {
            return Ok((self.short(encoder).await?, Some(self)));
        }
        if encoder.reads_disk() && self.reads.calls.published().damaged_values.load(Ordering::Relaxed) > 0 {
            encoder = self.verify_values(encoder).await?;
        }
        let host = self.reads.calls.host().clone();
        let parts = Produced::spawn(&host, |pieces| self.encode(encoder, pieces));
        let pieces = parts.map_ok(|part| match part {
            Part::Message(piece) => std::mem::take(&mut *lock(&piece)),
            Part::Finished => Vec::new(),
        });
        Ok((Pieces::in_parts(length, pieces).into_reply(), None))
    }

    /// Encodes each piece when the connection has taken the previous one.
    async fn encode(mut self, mut encoder: Encoder, pieces: mpsc::Sender<Offered>) -> Result<(), grpc::Status> {
        let reads = Arc::clone(&self.reads);
        let piece_bytes = reads.piece_bytes;
        let plan_bytes = encoder.held_bytes() + TICKET_BYTES;
        let mut offered = Offered::default();
        let mut sent_bytes = piece_bytes;
        let mut unaffordable = pin!(unaffordable(&reads.calls, encoder.remaining_bytes() as u64));
        loop {
            let must_release = |stalled_for| must_release(&reads.calls, self.reader.revision, stalled_for);
            let slot = tokio::select! {
                biased;
                why = &mut unaffordable => Err(why),
                slot = reads.stalled.reserve(&pieces, must_release) => slot,
            };
            let slot = slot.map_err(|why| {
                lock(&offered).clear();
                if self.reader.has_written { to_grpc(Status::Timeout) } else { why }
            })?;
            if encoder.remaining_bytes() == 0 {
                return Ok(());
            }
            // The connection is charged for the pieces that it has taken, and shares their long values with others.
            self.hold(self.bytes.min(plan_bytes + encoder.remaining_bytes()), 0);
            let sending = Duration::from_nanos(sent_bytes as u64 * SEND_NANOS_PER_BYTE);
            let reads_disk = encoder.reads_disk();
            let job = move || (encoder.try_next_parts(piece_bytes), encoder);
            // The lanes are sized for the CPUs, and a disk needs more reads at once.
            let (piece, rest) = if reads_disk {
                self.read_disk(job).await
            } else {
                reads.slices.run(&self.turns.slice, sending, job).await
            };
            encoder = rest;
            // The damage is known by the time that the client repeats its read.
            let resets_stream = !self.reader.has_written;
            let piece = piece.map_err(|error| grpc::Status { resets_stream, ..of_read(error) })?;
            sent_bytes = piece.iter().map(Bytes::len).sum();
            offered = Arc::new(Mutex::new(piece));
            slot.send(Arc::clone(&offered));
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.hold(0, 0);
        self.reads.metrics.running.dec();
        let connections = &mut lock(&self.reads.ledger).connections;
        let account = connections.get_mut(&self.reader.key()).expect("a ticket has an account");
        account.tickets -= 1;
        if account.tickets == 0 {
            connections.remove(&self.reader.key());
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
