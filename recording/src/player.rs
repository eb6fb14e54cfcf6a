//! Playing a recording: each step again, compared with what came of it then.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::snapshot::SnapshotLoader;
use detcd_core::{Input, Instant, Listing, Node, NodeStatus, Outputs, Phase, StoreView};

use crate::file::Reader;
use crate::keys::PrivateKey;
use crate::outcome::{self, Done, Outcome};
use crate::record::{self, Beginning, Record};
use crate::store::Store;
use crate::watchers::Watchers;

/// What a step begins with.
#[derive(Clone, Debug)]
pub enum Happening {
    /// The member starts.
    Start,
    /// It takes an input.
    Input(Box<Input>),
    /// It stops, halts or panics, and what led there is not recorded.
    End,
}

/// A step that was made again.
#[derive(Clone, Debug)]
pub struct Step {
    /// Of the member's life, or of what is recorded of it without a gap: then it has `steps`, and there is no node.
    pub since: Arc<Beginning>,
    /// So many steps of this life are not recorded since the last step that was played.
    pub missing: u64,
    /// When, on the member's clock.
    pub now: Instant,
    /// What happened.
    pub what: Happening,
    /// What came of it then.
    pub was: Outcome,
    /// What comes of it now.
    pub out: Outputs,
    /// How the member stands after it.
    pub status: NodeStatus,
    /// Its store then.
    pub view: StoreView,
    /// What it said, if it panicked.
    pub panic: Option<String>,
}

/// Why a recording is not played to its end; one line each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// A file cannot be used.
    Unreadable(String),
    /// A step comes to something else than it did.
    Parted(String),
}

enum Member {
    Whole(Box<Node>),
    Store(Box<Store>),
    /// Its checkpoint is being read.
    Loading(Box<SnapshotLoader>),
    Gone,
}

/// Plays the stretches of one member.
pub struct Player {
    files: VecDeque<PathBuf>,
    key: Option<PrivateKey>,
    reader: Option<Reader>,
    block: Bytes,
    since: Option<Arc<Beginning>>,
    steps: u64,
    missing: u64,
    member: Member,
    watchers: Watchers,
    told: Option<NodeStatus>,
    status: NodeStatus,
}

/// What a step gives, or what it says when it panics.
///
/// # Errors
/// Those words, in one line.
pub fn caught<T>(step: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(step)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
        text.unwrap_or("no words").split_whitespace().collect::<Vec<_>>().join(" ")
    })
}

impl Beginning {
    /// That of a stretch, if it can be read.
    pub fn of(stretch: &Path, key: Option<&PrivateKey>) -> Option<Beginning> {
        match record::take(&mut Reader::open(stretch, key).ok()?.block().ok()??)? {
            Record::Beginning(beginning, _) => Some(*beginning),
            _ => None,
        }
    }

    /// Opens the node as it was opened then.
    pub fn open(&self, out: &mut Outputs) -> Node {
        Node::open(self.config.clone(), Listing { files: self.files.clone() }, Instant::from_nanos(self.opened_ns), out)
    }
}

impl Player {
    /// One for these stretches, the oldest first.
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
            watchers: Watchers::default(),
            told: None,
            status: NodeStatus::of_phase(Phase::Halted),
        }
    }

    /// The member's watchers after the last step.
    pub fn watchers(&self) -> &Watchers {
        &self.watchers
    }

    /// Makes the next step; nothing at the end.
    ///
    /// # Errors
    /// Why it cannot go on.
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
        let is_same_life = self.since.as_ref().is_some_and(|since| since.epoch_ns == beginning.epoch_ns);
        let goes_on = is_same_life && beginning.steps == self.steps;
        if self.since.is_some() {
            self.missing =
                self.missing.saturating_add(beginning.steps.saturating_sub(if is_same_life { self.steps } else { 0 }));
        }
        if !(goes_on && matches!(self.member, Member::Whole(_))) {
            self.member = Member::Loading(Box::default());
        }
        (self.steps, self.watchers, self.told) = (beginning.steps, watchers, None);
        if !goes_on {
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
        // An input and its outcome are in one block.
        let then = match (!self.block.is_empty()).then(|| self.record()).transpose()? {
            Some(Record::Outcome(bytes)) => Some(bytes),
            Some(_) => return Err(self.disorder()),
            None => None,
        };
        let was = outcome::take(then.clone().unwrap_or_default()).ok_or_else(|| self.disorder())?;
        let since = self.since.clone().ok_or_else(|| self.disorder())?;
        (self.steps, self.status) = (self.steps.saturating_add(1), was.status.unwrap_or(self.status));
        let (out, view) = Default::default();
        let missing = std::mem::take(&mut self.missing);
        let mut step = Step { since, missing, now, what, was, out, status: self.status, view, panic: None };
        step.panic = match (caught(|| self.again(&mut step, then.as_ref())), then) {
            (Ok(Err(stop)), _) => return Err(stop),
            (Ok(Ok(())), Some(_)) => return Ok(step),
            (Err(words), Some(_)) => return Err(self.parted(&format!("it went on, and now panics: {words}"))),
            (Ok(Ok(())), None) if step.since.steps == 0 => return Err(self.parted("it panicked, and now goes on")),
            (Ok(Ok(())), None) => Some("its log has the words".into()),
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
                (step.view, step.out) = (store.state.view(), out.map_err(|what| self.parted(&what))?);
            }
            _ => return Err(self.disorder()),
        }
        let (Member::Whole(node), Some(then)) = (&self.member, then) else { return Ok(()) };
        (step.status, step.view) = (node.status(), node.view());
        step.out.effects.iter().for_each(|effect| self.watchers.does(effect));
        let mut now = Vec::with_capacity(then.len());
        outcome::put(&mut now, &step.out, &step.status, &mut self.told);
        if now == *then {
            return Ok(());
        }
        Err(self.parted(&difference(&step.was, &outcome::take(now.into()).unwrap_or_default())))
    }

    /// Whether there is another record.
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
        self.unreadable("it has a record that this build does not expect; take the version that made it")
    }

    fn parted(&self, how: &str) -> Stop {
        Stop::Parted(self.here(&format!("in step {} of that life, {how}", self.steps)))
    }
}

fn difference(was: &Outcome, is: &Outcome) -> String {
    let same = was.done.iter().zip(&is.done).take_while(|(one, other)| one == other).count();
    let brief = |done: Option<&Done>| done.map_or("nothing more".into(), |done| format!("{done:?}"));
    match (was.done.get(same), is.done.get(same)) {
        (None, None) => format!("it came to {:?}, and now to {:?}", was.status, is.status),
        (then, now) => format!("it did {:.300}, and now does {:.300}", brief(then), brief(now)),
    }
}
