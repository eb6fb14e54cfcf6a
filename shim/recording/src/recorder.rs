//! Writes a recording. The node's thread only fills blocks in memory; a background thread encrypts and writes the
//! blocks and the checkpoints.
//!
//! A serving member never waits for its recording. If the writer falls behind, steps are dropped until it has caught
//! up, and then a new segment begins.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use detcd_core::types::Term;
use detcd_core::{Effect, Input, Instant, NodeStatus, Note, Outputs, Phase, Readiness, StoreView};

use crate::directory::Directory;
use crate::keys::PublicKey;
use crate::outcome;
use crate::record::{self, Beginning};
use crate::watchers::Watchers;

const BLOCK_BYTES: usize = 128 << 10;
/// A block is written at the first step after it reaches this age, so that killing the process loses few steps.
const BLOCK_TIME: Duration = Duration::from_millis(50);
const WAITING_BYTES_MAX: usize = 128 << 20;
/// How long a member that is loading or exiting waits for the recording to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// The configuration of a [`Recorder`].
pub struct Settings {
    /// The directory to record into. It is created if it does not exist.
    pub folder: PathBuf,
    /// The size limit of the directory, in bytes. A new segment begins when the steps in the current one reach a
    /// quarter of it.
    pub bytes_max: u64,
    /// The public key to encrypt the recording with; `None` writes it unencrypted.
    pub key: Option<PublicKey>,
    /// Called with a one-line message if the recording gets a gap, or stops while the member keeps running.
    pub warn: fn(&str),
}

enum Work {
    NextSegment,
    Serves,
    Release,
    Block(Vec<u8>),
    /// The last block of a segment. A step may be of any size, so there may be a small fallback for when the block does
    /// not fit.
    LastBlock(Vec<u8>, Option<Vec<u8>>),
    Checkpoint(StoreView, Term),
    /// The writer drops this sender once all earlier work is written.
    Flush(mpsc::Sender<()>),
}

/// Records one incarnation of a member. Buffered steps are flushed on drop, also while a panic unwinds.
pub struct Recorder {
    beginning: Option<Beginning>,
    watchers: Watchers,
    last_status: Option<NodeStatus>,
    now: Instant,
    block: Vec<u8>,
    block_due: Instant,
    segment_bytes: u64,
    segment_bytes_max: u64,
    is_behind: bool,
    is_in_step: bool,
    /// Whether the member has been ready for clients in the current segment.
    has_served: bool,
    has_met_value_files: bool,
    waiting_bytes: Arc<AtomicUsize>,
    work: mpsc::Sender<Work>,
    warn: fn(&str),
}

impl Recorder {
    /// Starts the writer thread and a new segment after those already in the directory.
    ///
    /// # Errors
    /// Fails if the directory is not writable, or if another recorder is using it.
    pub fn new(Settings { folder, bytes_max, key, warn }: Settings) -> io::Result<Recorder> {
        let mut folder = Directory::open(folder, key, bytes_max)?;
        let ((work, to_do), waiting_bytes) = (mpsc::channel(), Arc::new(AtomicUsize::new(0)));
        let waiting = Arc::clone(&waiting_bytes);
        std::thread::Builder::new().name("recorder".into()).spawn(move || {
            let is_done = |block: &[u8]| _ = waiting.fetch_sub(block.len(), Ordering::Relaxed);
            let done = to_do.iter().try_for_each(|work| match work {
                Work::NextSegment => folder.next_segment(),
                Work::Serves => folder.serves(),
                Work::Release => folder.release(),
                Work::LastBlock(it, instead) if !folder.has_capacity(&it) => {
                    warn("a step is too large for --record-max-bytes: the recording has a gap there");
                    is_done(&it);
                    instead.filter(|it| folder.has_capacity(it)).map_or(Ok(()), |it| folder.block(&it))
                }
                Work::Block(it) | Work::LastBlock(it, _) => folder.block(&it).map(|()| is_done(&it)),
                Work::Checkpoint(view, term) => folder.checkpoint(view, term),
                Work::Flush(_who_waits) => Ok(()),
            });
            done.unwrap_or_else(|error| warn(&format!("recording stopped; the member keeps running: {error}")));
        })?;
        Ok(Recorder {
            beginning: None,
            watchers: Watchers::default(),
            last_status: None,
            now: Instant::default(),
            block: Vec::new(),
            block_due: Instant::default(),
            segment_bytes: 0,
            segment_bytes_max: bytes_max / 4,
            is_behind: false,
            is_in_step: false,
            has_served: false,
            has_met_value_files: false,
            waiting_bytes,
            work,
            warn,
        })
    }

    /// Records the member's start. Call it just before opening the node.
    ///
    /// # Panics
    /// Panics unless the configuration has `notes_entries` set.
    pub fn opens(&mut self, beginning: Beginning) {
        assert!(beginning.config.notes_entries, "a checkpoint is of no use without the entries behind it");
        record::put_beginning(&mut self.block, &beginning, &self.watchers);
        self.beginning = Some(beginning);
    }

    /// Leaves the start out, so that the recording begins with a checkpoint. Call it after [`Recorder::opens`] for a
    /// node with encryption keys, without which it could not be opened again.
    pub fn omit_start(&mut self) {
        (self.block, self.is_behind) = (Vec::new(), true);
    }

    /// Records an input. Call it just before the node's step, so that the input is in the recording if the step panics.
    pub fn takes(&mut self, now: Instant, input: &Input) {
        (self.now, self.is_in_step) = (now, true);
        self.watchers.takes(input);
        if !self.is_behind {
            record::put_input(&mut self.block, now, input);
        }
    }

    /// Records the outputs of the step that just ran, or of opening the node. May start a new segment with a checkpoint
    /// of `view`.
    pub fn gave(&mut self, out: &Outputs, status: &NodeStatus, view: &StoreView) {
        self.count_step();
        out.effects.iter().for_each(|effect| self.watchers.does(effect));
        let has_state = status.phase.takes_part() && view.applied().0 > 0;
        let can_checkpoint = has_state && !view.is_unloaded();
        let was_loading =
            self.last_status.is_some_and(|last_status| matches!(last_status.phase, Phase::Loading { .. }));
        let end = out.effects.iter().find(|effect| matches!(effect, Effect::Halt(_) | Effect::Stopped));
        let is_starting = was_loading || (!has_state && end.is_none());
        if is_starting && !self.is_behind && self.is_segment_full() {
            self.omit_start();
            (self.warn)("this start takes over a quarter of --record-max-bytes: it is left out of the recording");
        }
        if let Some(end) = end {
            record::put_outcome(&mut self.block, |to| outcome::put(to, out, status, &mut self.last_status));
            return self.ends(Some((end, status)));
        }
        if view.has_value_files() {
            return self.pause_for_value_files(out, status);
        }
        if self.is_behind {
            if can_checkpoint && self.waiting_bytes.load(Ordering::Relaxed) == 0 {
                self.next_segment(view, status.term);
            }
            return;
        }
        if status.readiness == Readiness::Ready && !std::mem::replace(&mut self.has_served, true) {
            self.send(Work::Serves);
        }
        record::put_outcome(&mut self.block, |to| outcome::put(to, out, status, &mut self.last_status));
        let is_replaced = out.notes.iter().any(|note| matches!(note, Note::Installed { .. }));
        if can_checkpoint && (is_replaced || self.is_segment_full()) {
            self.next_segment(view, status.term);
        } else if self.block.len() >= BLOCK_BYTES || self.now >= self.block_due {
            self.send_block(Work::Block);
        } else {
            return;
        }
        if !has_state && self.lags() {
            self.flush();
        }
        if self.lags() {
            self.is_behind = true;
            (self.warn)("the recording's disk is too slow; dropping steps until the next checkpoint");
        }
    }

    /// Begins a gap, because a replay cannot read the member's value files.
    fn pause_for_value_files(&mut self, out: &Outputs, status: &NodeStatus) {
        if !self.is_behind {
            record::put_outcome(&mut self.block, |to| outcome::put(to, out, status, &mut self.last_status));
            self.send_block(Work::Block);
            self.is_behind = true;
        }
        if !std::mem::replace(&mut self.has_met_value_files, true) {
            (self.warn)("no step is recorded while the store has value files; --value-memory-bytes=-1 prevents them");
        }
    }

    /// Waits until everything recorded so far is written to the file, for at most five seconds.
    pub fn flush(&mut self) {
        self.send_block(Work::Block);
        let (flushed, wait) = mpsc::channel();
        self.send(Work::Flush(flushed));
        let _ = wait.recv_timeout(FLUSH_TIMEOUT);
    }

    fn count_step(&mut self) {
        self.beginning.as_mut().expect("it was opened").steps += 1;
        self.is_in_step = false;
    }

    /// Records how the incarnation ended, even inside a gap: with this effect and status, or with a panic if `None`.
    fn ends(&mut self, how: Option<(&Effect, &NodeStatus)>) {
        let mut bare = Vec::new();
        record::put_beginning(&mut bare, self.beginning.as_ref().expect("it was opened"), &Watchers::default());
        record::put_end(&mut bare, self.now);
        if let Some((end, status)) = how {
            let mut only = Outputs::default();
            only.effects.push(end.clone());
            record::put_outcome(&mut bare, |to| outcome::put(to, &only, status, &mut None));
        }
        if self.is_behind {
            self.block.clone_from(&bare);
        }
        self.send_block(|block| Work::LastBlock(block, Some(bare)));
    }

    fn is_segment_full(&self) -> bool {
        self.segment_bytes + self.block.len() as u64 > self.segment_bytes_max
    }

    fn lags(&self) -> bool {
        self.waiting_bytes.load(Ordering::Relaxed) > WAITING_BYTES_MAX
    }

    fn next_segment(&mut self, view: &StoreView, term: Term) {
        self.send_block(|block| Work::LastBlock(block, None));
        (self.is_behind, self.has_served, self.last_status) = (false, false, None);
        self.send(Work::NextSegment);
        record::put_beginning(&mut self.block, self.beginning.as_ref().expect("it was opened"), &self.watchers);
        self.send_block(Work::Block);
        self.send(Work::Checkpoint(view.clone(), term));
        self.segment_bytes = 0;
    }

    fn send_block(&mut self, work: impl FnOnce(Vec<u8>) -> Work) {
        let bytes = self.block.len();
        if bytes > 0 {
            let block = std::mem::replace(&mut self.block, Vec::with_capacity(2 * bytes.min(BLOCK_BYTES)));
            (self.block_due, self.segment_bytes) = (self.now + BLOCK_TIME, self.segment_bytes + bytes as u64);
            self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
            self.send(work(block));
        }
    }

    /// Queues work for the writer thread. If that has exited, the recorder stays behind for good.
    fn send(&mut self, work: Work) {
        self.is_behind |= self.work.send(work).is_err();
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        if self.is_in_step {
            self.count_step();
            self.ends(None);
        }
        self.send_block(|block| Work::LastBlock(block, None));
        self.send(Work::Release);
        self.flush();
    }
}
