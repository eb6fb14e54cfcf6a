//! Replays a recording step by step, and compares each outcome with the recorded one.

use std::collections::{BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::snapshot::SnapshotLoader;
use detcd_core::types::CallId;
use detcd_core::{Input, Instant, Listing, Node, NodeStatus, Outputs, Phase, StoreView};

use crate::file::Reader;
use crate::keys::PrivateKey;
use crate::outcome::{self, Done, Outcome};
use crate::record::{self, Beginning, Record, SOURCE};
use crate::store::Store;
use crate::watchers::Watchers;

/// What triggered a step.
#[derive(Clone, Debug)]
pub enum Happening {
    /// The member started.
    Start,
    /// The member received this input.
    Input(Box<Input>),
    /// The member stopped, halted or panicked, and the input that caused it was not recorded.
    End,
}

/// One replayed step, with its recorded and its replayed outcome.
#[derive(Clone, Debug)]
pub struct Step {
    /// The header of the segment at which this gapless replay began. If its `steps` is 0, that is the member's start
    /// and a full node is replayed; otherwise it is a checkpoint, and only the store is.
    pub since: Arc<Beginning>,
    /// The number of this incarnation's steps that are missing from the recording just before this one.
    pub missing: u64,
    /// The time of the step on the member's monotonic clock.
    pub now: Instant,
    /// What triggered the step.
    pub what: Happening,
    /// The recorded outcome.
    pub was: Outcome,
    /// The outputs that the replay produced.
    pub out: Outputs,
    /// The member's status after the step.
    pub status: NodeStatus,
    /// The member's store after the step.
    pub view: StoreView,
    /// The [`Node::proposals`] that are new in this step. Empty if only the store is replayed.
    pub proposals: Vec<(CallId, Bytes)>,
    /// The panic message, if the step panicked.
    pub panic: Option<String>,
}

/// The reason why a replay stopped before the end of the recording, with a one-line message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// A segment is unreadable, corrupt, or cannot be decrypted.
    Unreadable(String),
    /// The replay diverged: a step produced a different outcome than the recorded one.
    Parted(String),
}

enum Member {
    Whole(Box<Node>),
    Store(Box<Store>),
    /// Its checkpoint is being read.
    Loading(Box<SnapshotLoader>),
    Gone,
}

/// Replays the recording segments of one member.
pub struct Player {
    files: VecDeque<PathBuf>,
    key: Option<PrivateKey>,
    reader: Option<Reader>,
    block: Bytes,
    since: Option<Arc<Beginning>>,
    steps: u64,
    missing: u64,
    member: Member,
    /// The calls whose proposals were pending after the last step.
    proposed: BTreeSet<CallId>,
    watchers: Watchers,
    last_status: Option<NodeStatus>,
    status: NodeStatus,
}

/// Runs `step` and returns its result, catching a panic.
///
/// # Errors
/// Returns the panic message, on one line, if `step` panics.
pub fn caught<T>(step: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(step)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
        text.unwrap_or("no panic message").split_whitespace().collect::<Vec<_>>().join(" ")
    })
}

impl Beginning {
    /// Reads the header of the segment file at `segment`. Returns `None` if it cannot be read or decrypted.
    pub fn of(segment: &Path, key: Option<&PrivateKey>) -> Option<Beginning> {
        match record::take(&mut Reader::open(segment, key).ok()?.block().ok()??)? {
            Record::Beginning(beginning, _) => Some(*beginning),
            _ => None,
        }
    }

    /// Opens a node with the recorded configuration, file listing and time. Its first effects go to `out`.
    pub fn open(&self, out: &mut Outputs) -> Node {
        Node::open(self.config.clone(), Listing { files: self.files.clone() }, Instant::from_nanos(self.opened_ns), out)
    }
}

impl Player {
    /// Creates a player for the segment `files`, given oldest first. `key` is needed if they are encrypted.
    pub fn new(files: impl IntoIterator<Item = PathBuf>, key: Option<PrivateKey>) -> Player {
        Player {
            files: files.into_iter().collect(),
            key,
            reader: None,
            block: Bytes::new(),
            since: None,
            steps: 0,
            missing: 0,
            member: Member::Gone,
            proposed: BTreeSet::new(),
            watchers: Watchers::default(),
            last_status: None,
            status: NodeStatus::of_phase(Phase::Halted),
        }
    }

    /// Returns the member's active watchers after the last replayed step.
    pub fn watchers(&self) -> &Watchers {
        &self.watchers
    }

    /// Replays the next step. Returns `None` at the end of the recording.
    ///
    /// # Errors
    /// Fails if a segment is unreadable, or if the step's outcome differs from the recorded one.
    pub fn step(&mut self) -> Result<Option<Step>, Stop> {
        while self.fill()? {
            match self.record()? {
                Record::Beginning(beginning, watchers) => {
                    let (now, is_start) = (Instant::from_nanos(beginning.opened_ns), beginning.steps == 0);
                    self.begin(*beginning, watchers);
                    if is_start {
                        return self.play(now, Happening::Start).map(Some);
                    }
                }
                Record::Checkpoint(chunk) => self.load(&chunk).map_err(|why| self.unreadable(&why))?,
                Record::Input(now, input) => return self.play(now, Happening::Input(input)).map(Some),
                Record::End(now) => return self.play(now, Happening::End).map(Some),
                Record::Outcome(_) => return Err(self.disorder()),
            }
        }
        Ok(None)
    }

    fn begin(&mut self, beginning: Beginning, watchers: Watchers) {
        let is_same_incarnation = self.since.as_ref().is_some_and(|since| since.epoch_ns == beginning.epoch_ns);
        let is_contiguous = is_same_incarnation && beginning.steps == self.steps;
        if self.since.is_some() {
            self.missing = self.missing.saturating_add(beginning.steps.saturating_sub(if is_same_incarnation {
                self.steps
            } else {
                0
            }));
        }
        if !(is_contiguous && matches!(self.member, Member::Whole(_))) {
            self.member = Member::Loading(Box::default());
        }
        (self.steps, self.watchers, self.last_status) = (beginning.steps, watchers, None);
        if !is_contiguous {
            self.since = Some(Arc::new(beginning));
        }
    }

    fn load(&mut self, chunk: &[u8]) -> Result<(), String> {
        let Member::Loading(loader) = &mut self.member else { return Ok(()) };
        if !chunk.is_empty() {
            return loader.feed(chunk).map_err(|error| error.to_string());
        }
        let (_, state) = std::mem::take(loader).finish().map_err(|error| error.to_string())?;
        self.member = Member::Store(Box::new(Store::new(state)));
        Ok(())
    }

    fn play(&mut self, now: Instant, what: Happening) -> Result<Step, Stop> {
        // An input and its outcome are always in the same block.
        let then = match (!self.block.is_empty()).then(|| self.record()).transpose()? {
            Some(Record::Outcome(bytes)) => Some(bytes),
            Some(_) => return Err(self.disorder()),
            None => None,
        };
        let was = outcome::take(then.clone().unwrap_or_default()).ok_or_else(|| self.disorder())?;
        let since = self.since.clone().ok_or_else(|| self.disorder())?;
        (self.steps, self.status) = (self.steps.saturating_add(1), was.status.unwrap_or(self.status));
        let (out, view, proposals) = Default::default();
        let missing = std::mem::take(&mut self.missing);
        let mut step = Step { since, missing, now, what, was, out, status: self.status, view, proposals, panic: None };
        step.panic = match (caught(|| self.again(&mut step, then.as_ref())), then) {
            (Ok(Err(stop)), _) => return Err(stop),
            (Ok(Ok(())), Some(_)) => {
                if let Member::Whole(node) = &self.member {
                    step.proposals = node.proposals();
                    let pending = step.proposals.iter().map(|(call, _)| *call).collect();
                    let known = std::mem::replace(&mut self.proposed, pending);
                    step.proposals.retain(|(call, _)| !known.contains(call));
                }
                return Ok(step);
            }
            (Err(words), Some(_)) => {
                return Err(self.diverged(&format!("the replay panics, but the member did not: {words}")));
            }
            (Ok(Ok(())), None) if step.since.steps == 0 => {
                return Err(self.diverged("the member panicked, but the replay does not"));
            }
            (Ok(Ok(())), None) => Some("see the member's log for the message".into()),
            (Err(words), None) => Some(words),
        };
        self.member = Member::Gone;
        Ok(step)
    }

    fn again(&mut self, step: &mut Step, then: Option<&Bytes>) -> Result<(), Stop> {
        if let Happening::Input(input) = &step.what {
            self.watchers.takes(input);
        }
        match (&step.what, &mut self.member) {
            (Happening::End, member) => *member = Member::Gone,
            (Happening::Start, member) => *member = Member::Whole(Box::new(step.since.open(&mut step.out))),
            (Happening::Input(input), Member::Whole(node)) => node.step(step.now, (**input).clone(), &mut step.out),
            (Happening::Input(input), Member::Store(store)) => {
                let out = store.step(input, &step.was, &mut self.watchers);
                (step.view, step.out) = (store.state.view(), out.map_err(|what| self.diverged(&what))?);
            }
            _ => return Err(self.disorder()),
        }
        let (Member::Whole(node), Some(then)) = (&self.member, then) else { return Ok(()) };
        (step.status, step.view) = (node.status(), node.view());
        step.out.effects.iter().for_each(|effect| self.watchers.does(effect));
        let mut now = Vec::with_capacity(then.len());
        outcome::put(&mut now, &step.out, &step.status, &mut self.last_status);
        if now == *then {
            return Ok(());
        }
        let replayed = outcome::take(now.into()).unwrap_or_default();
        if step.since.source != SOURCE && step.was.is_same_halt(&replayed) {
            return Ok(());
        }
        Err(self.diverged(&difference(&step.was, &replayed)))
    }

    /// Reads blocks until one has a record. Returns `false` at the end of the recording.
    fn fill(&mut self) -> Result<bool, Stop> {
        while self.block.is_empty() {
            match self.reader.as_mut().map_or(Ok(None), Reader::block).map_err(|why| self.unreadable(&why))? {
                Some(block) => self.block = block,
                None => {
                    let Some(path) = self.files.pop_front() else { return Ok(false) };
                    let reader = Reader::open(&path, self.key.as_ref());
                    self.reader = Some(reader.map_err(|why| Stop::Unreadable(format!("{}: {why}", path.display())))?);
                }
            }
        }
        Ok(true)
    }

    fn record(&mut self) -> Result<Record, Stop> {
        record::take(&mut self.block).ok_or_else(|| self.disorder())
    }

    fn here(&self, what: &str) -> String {
        format!("{}: {what}", self.reader.as_ref().expect("something was read").path.display())
    }

    fn unreadable(&self, why: &str) -> Stop {
        Stop::Unreadable(self.here(why))
    }

    fn disorder(&self) -> Stop {
        self.unreadable("unexpected record; replay it with the version of detcd that recorded it")
    }

    fn diverged(&self, how: &str) -> Stop {
        Stop::Parted(self.here(&format!("at step {} of the incarnation, {how}", self.steps)))
    }
}

fn difference(was: &Outcome, is: &Outcome) -> String {
    let same = was.done.iter().zip(&is.done).take_while(|(one, other)| one == other).count();
    let brief = |done: Option<&Done>| done.map_or("nothing more".into(), |done| format!("{done:?}"));
    match (was.done.get(same), is.done.get(same)) {
        (None, None) => format!("the recorded status is {:?}, but the replay has {:?}", was.status, is.status),
        (then, now) => format!("the recording has {:.300}, but the replay has {:.300}", brief(then), brief(now)),
    }
}
