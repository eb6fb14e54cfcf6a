//! Reads whole value files, to copy what is still in use out of them, or only to verify them.
//!
//! The history counts the garbage of each file exactly. A file is collected once it is mostly garbage, and earlier if
//! the garbage in all files would cost too much disk space. So is one that has another master key or was damaged, and
//! during an erasure any file with garbage. The scrub finds damage in time for a repair, because neither a restart
//! nor a hash reads a value.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::effect::Outputs;
use crate::encryption::KeyId;
use crate::input::{DiskError, DiskReply};
use crate::job::Pending;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::seed;
use crate::state_machine::value_file::FileUse;
use crate::state_machine::{Record, Unreadable};
use crate::time::Instant;
use crate::types::{DiskOp, JobId, LogIndex};
use crate::values::builder::{Builder, Considered};
use crate::values::directory::open;
use crate::values::new_file::NewFile;

/// The emptiest files are collected while more than one of this many parts of all files is garbage.
const GARBAGE_PARTS: u64 = 5;

/// Once the disk has been tight, a file is collected if more than one of this many parts of it is garbage.
const TIGHT_GARBAGE_PARTS: u64 = 16;

/// A file is small if less than one of this many parts of the usual size is in use.
const SMALL_PARTS: u64 = 4;

/// Small files are merged once there are this many.
const SMALL_FILES_MAX: usize = 8;

/// The scrub counts this much for each record between those of a file, because it visits them, too.
const SKIPPED_RECORD_BYTES: u64 = 8;

/// Distinguishes the draw of the scrub's first file from the node's other draws.
const SCRUB: u64 = 0x5c;

/// The progress of collection and of the scrub, which take turns.
#[derive(Default)]
pub(crate) struct Collection {
    stage: Stage,
    /// The master key of the last pass's builder, if it has one.
    pass_key: Option<Option<KeyId>>,
    /// The file that takes the survivors, once they have been read.
    pub(super) file: Option<NewFile>,
    /// Whether it is time to look for work. That visits all files, so it is not done in every step.
    pub(super) is_due: bool,
    /// Whether the disk has been tight since collection last ran out of work.
    is_thorough: bool,
    /// The files to verify at once.
    pub(crate) suspects: BTreeSet<u64>,
    /// The files that have had damaged values. Collecting them gets their remaining values away from a bad place.
    pub(crate) damaged: BTreeSet<u64>,
    /// The applied index at which the last of them was found.
    pub(crate) damage_found_at: LogIndex,
    /// The files up to this number must not keep any garbage.
    pub(crate) erased_until: u64,
    /// The last file that the scrub has read, and when it may read the next one.
    scrubbed: Option<u64>,
    scrub_at: Instant,
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    Reading(DiskOp, Box<Pass>),
    Verifying(Pending<(Box<Pass>, Vec<Damaged>)>),
}

type Damaged = (Record, Box<Unreadable>);

/// The reading of one or more files.
struct Pass {
    current: u64,
    /// The later ones, last first.
    remaining: Vec<u64>,
    /// Takes the survivors. The scrub has none.
    builder: Option<Builder>,
    /// The number of visited records that are not in the files.
    skipped_records: u64,
}

impl Collection {
    pub(super) fn is_idle(&self) -> bool {
        matches!(self.stage, Stage::Idle) && self.file.is_none()
    }

    pub(super) fn job_done(&mut self, id: JobId) {
        if let Stage::Verifying(job) = &mut self.stage {
            job.on_done(id);
        }
    }

    /// Returns the master key of the survivors, while they are being read.
    pub(crate) fn key(&self) -> Option<Option<KeyId>> {
        if matches!(self.stage, Stage::Idle) { None } else { self.pass_key }
    }
}

impl Store {
    /// Takes the result of a job, and starts to read the next file.
    pub(super) fn continue_collection(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        match std::mem::take(&mut self.values.collection.stage) {
            Stage::Verifying(job) if job.is_ready() => {
                let (pass, damaged) = job.finish();
                self.on_file_verified(pass.current, damaged, out);
                self.continue_pass(ctx, log, pass);
            }
            Stage::Idle if self.values.collection.is_due && !ctx.is_stopping => {
                self.values.collection.is_due = false;
                if let Some(pass) = self.next_pass(ctx, log) {
                    self.values.collection.pass_key = pass.builder.as_ref().map(Builder::master_key);
                    self.continue_pass(ctx, log, pass);
                }
            }
            other => self.values.collection.stage = other,
        }
    }

    /// Reads the next file of `pass` that is still in use, or ends the pass.
    fn continue_pass(&mut self, ctx: &NodeContext, log: &mut Log, mut pass: Box<Pass>) {
        let files = &self.state.as_view().store.mvcc.history.files;
        let collection = &mut self.values.collection;
        let skipped_bytes = if pass.builder.is_none() { pass.skipped_records * SKIPPED_RECORD_BYTES } else { 0 };
        if let Some(used) = std::iter::from_fn(|| pass.remaining.pop()).find_map(|number| files.get(number)) {
            pass.current = used.file.number;
            let op = log.value_files.read_file(pass.current, 0..used.file.size_bytes, &mut log.disk);
            collection.stage = Stage::Reading(op, pass);
        } else if let Some(builder) = pass.builder.filter(|builder| !builder.is_empty()) {
            collection.file = Some(log.with_io(ctx, |io| NewFile::begin(io, builder, |_| Considered::default())));
        } else {
            collection.scrub_at = collection.scrub_at + time_at_scrub_rate(ctx, skipped_bytes);
            collection.is_due = true;
        }
    }

    /// Starts the job that verifies a file that has been read, and copies its survivors.
    pub(crate) fn on_file_read(&mut self, op: DiskOp, result: &Result<DiskReply, DiskError>, log: &mut Log) {
        let stage = &mut self.values.collection.stage;
        if !matches!(stage, Stage::Reading(awaited, _) if *awaited == op) {
            return;
        }
        let Stage::Reading(_, mut pass) = std::mem::take(stage) else { unreachable!("it was just matched") };
        let history = self.state.as_view().store.mvcc.history.clone();
        let result = result.clone();
        *stage = Stage::Verifying(log.jobs.start(move || {
            let number = pass.current;
            let records = history.files.get(number).into_iter().flat_map(|used| history.range(used.first..=used.last));
            let mut damaged = Vec::new();
            for record in records {
                if record.location().is_none_or(|it| it.file.number != number) {
                    pass.skipped_records += 1;
                    continue;
                }
                match (open(record, 0, &result), &mut pass.builder) {
                    (Ok(stored), Some(builder)) => builder.add(record, &stored),
                    (Ok(_), None) => {}
                    (Err(unreadable), _) => damaged.push((record.clone(), unreadable)),
                }
            }
            (pass, damaged)
        }));
    }

    /// Chooses what to read next: a file that is probably damaged, files to collect, or the scrub's next one.
    fn next_pass(&mut self, ctx: &NodeContext, log: &mut Log) -> Option<Box<Pass>> {
        let pass = |remaining, builder| Some(Box::new(Pass { current: 0, remaining, builder, skipped_records: 0 }));
        if let Some(suspect) = self.values.collection.suspects.pop_first() {
            return pass(vec![suspect], None);
        }
        let files = &self.state.as_view().store.mvcc.history.files;
        self.values.collection.damaged.retain(|number| log.value_files.files.contains_key(number));
        // A scrub that is a whole interval late goes first, so that steady collection does not stop it.
        let is_scrub_late = ctx.now >= self.values.collection.scrub_at + scrub_time(ctx, ctx.config.value_file_bytes);
        let may_collect = !is_scrub_late && self.values.collection.file.is_none();
        self.values.collection.is_thorough |= log.grants.is_tight;
        let victims = if may_collect { self.victims(ctx, log) } else { Vec::new() };
        if !victims.is_empty() {
            let mut builder = Builder::new(log.with_io(ctx, |io| (io.generate_key)()));
            builder.reserve(victims.iter().map(|used| used.live_bytes).sum());
            return pass(victims.iter().rev().map(|used| used.file.number).collect(), Some(builder));
        }
        let Collection { scrubbed, scrub_at, is_thorough, .. } = &mut self.values.collection;
        *is_thorough &= !may_collect || self.state.as_view().is_sweeping();
        if ctx.now < *scrub_at {
            return None;
        }
        // A member that restarts often would never get past its first files.
        let drawn = || seed::draw_below(ctx.config.seed, &[ctx.boot, SCRUB], files.totals.files.max(1)) as usize;
        let next = match *scrubbed {
            Some(last) => files.iter().find(|used| used.file.number > last).or(files.iter().next()),
            None => files.iter().nth(drawn()),
        }?;
        *scrubbed = Some(next.file.number);
        *scrub_at = ctx.now + scrub_time(ctx, next.file.size_bytes);
        pass(vec![next.file.number], None)
    }

    /// Returns the files to collect into one, in the order of their records.
    fn victims(&self, ctx: &NodeContext, log: &Log) -> Vec<&FileUse> {
        let view = self.state.as_view();
        let files = &view.store.mvcc.history.files;
        let file_bytes = ctx.config.value_file_bytes;
        let garbage_bytes: u64 = files.iter().map(FileUse::garbage_bytes).sum();
        let is_wasteful = garbage_bytes > files.totals.file_bytes / GARBAGE_PARTS;
        let is_small = |used: &FileUse| used.live_bytes < file_bytes / SMALL_PARTS;
        let merges = files.iter().filter(|used| is_small(used)).count() >= SMALL_FILES_MAX;
        let must_go = |used: &FileUse| {
            used.file.master_key() != log.writer.active_key()
                || self.values.collection.damaged.contains(&used.file.number)
                || used.file.number <= self.values.collection.erased_until && used.garbage_bytes() > 0
        };
        let usual_parts = if is_wasteful { GARBAGE_PARTS } else { 2 };
        let parts = if self.values.collection.is_thorough { TIGHT_GARBAGE_PARTS } else { usual_parts };
        // During a sweep, a file may be on its way to having no survivors at all.
        let is_worthwhile = |used: &FileUse| {
            !view.is_sweeping() && (used.garbage_bytes() > used.file.size_bytes / parts || merges && is_small(used))
        };
        let mut candidates: Vec<&FileUse> = files.iter().filter(|used| must_go(used) || is_worthwhile(used)).collect();
        candidates.retain(|used| !self.values.repair.has_damage_in(used.file.number));
        candidates.sort_by_key(|used| used.live_bytes * 1024 / used.file.size_bytes.max(file_bytes));
        let mut live_bytes = 0;
        let fits = |used: &&&FileUse| {
            live_bytes += used.live_bytes;
            live_bytes == used.live_bytes || live_bytes <= file_bytes
        };
        candidates.truncate(candidates.iter().take_while(fits).count());
        candidates.sort_by_key(|used| used.first);
        candidates
    }
}

/// Returns the time that the scrub takes for a file of `bytes`. It is at least a tick, so collection gets its turn.
fn scrub_time(ctx: &NodeContext, bytes: u64) -> Duration {
    time_at_scrub_rate(ctx, bytes).max(ctx.config.heartbeat_interval)
}

fn time_at_scrub_rate(ctx: &NodeContext, bytes: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1_000) / ctx.config.value_scrub_bytes_per_s.max(1))
}
