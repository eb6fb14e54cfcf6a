//! Replays flight recordings of real members (`detcd --record`). The steps of several members are merged by wall-clock
//! time.

mod events;
mod incarnation;
mod keys;

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;

use detcd_core::Member;
use detcd_history::Verdict;
use detcd_recording::{Beginning, Done, Happening, Player, PrivateKey, SOURCE, Step, Stop, segments};
use detcd_scenarios::failure::Ending;
use detcd_scenarios::usage::UsageError;
use detcd_sim::machine::MachineId;
use detcd_sim::members::Members;
use detcd_sim::report::TraceLine;

use self::events::{EventBuilder, MemberTrack};
pub use self::incarnation::Incarnation;
use crate::args::RunSelector;

/// The extension of the directory that holds a shrunk recording.
pub const SHRUNK: &str = "shrunk";
/// A member is shown as down once its recording has ended this long before another member's step. Recordings never end
/// at exactly the same time.
const SILENCE_NS: u64 = 500_000_000;

/// The flight recordings of one or more members of a cluster.
pub struct Flight {
    recordings: Vec<Recording>,
    /// The recorded members, sorted by name. They are shown as `m1`, `m2` and so on.
    members: Vec<Member>,
    key: Option<PrivateKey>,
    /// The wall-clock time of the first step, in nanoseconds since the Unix epoch.
    began_ns: u64,
    warnings: Vec<String>,
}

struct Recording {
    directory: PathBuf,
    files: Vec<PathBuf>,
    member: Member,
    /// The start time of each incarnation of the member in this recording.
    incarnations: BTreeSet<u64>,
}

fn refused(stop: Stop) -> UsageError {
    let (Stop::Unreadable(why) | Stop::Parted(why)) = stop;
    UsageError(why)
}

fn calendar_ns(step: &Step) -> u64 {
    step.since.epoch_ns.saturating_add(step.now.as_nanos())
}

/// If the member panicked or halted in this step, returns the name of the matching checker and the member's message.
fn failure(step: &Step) -> Option<(&'static str, String)> {
    let halt = |done: &Done| if let Done::Over(why) = done { why.clone() } else { None };
    let halted = || step.was.done.iter().find_map(halt).map(|why| ("no-halt", format!("halted: {why}")));
    step.panic.as_ref().map(|words| ("no-panic", format!("panicked: {words}"))).or_else(halted)
}

impl Flight {
    /// Opens the recording in the directory `selector.what`, or one recording in each of its subdirectories.
    ///
    /// # Errors
    /// Fails if there is no recording, if one cannot be read or decrypted, if two contain the same incarnation of a
    /// member, or if `--from` is given.
    pub fn of(selector: &RunSelector) -> Result<Flight, UsageError> {
        let wrong = |what: &dyn std::fmt::Display| UsageError(format!("{}: {what}", selector.what.display()));
        if selector.from.is_some() {
            return Err(wrong(&"a recording cannot be reseeded; --from and --reseed apply only to simulated runs"));
        }
        let key = selector.private_key.as_deref().map(PrivateKey::read).transpose().map_err(UsageError)?;
        let mut directories = vec![selector.what.clone()];
        if segments(&selector.what).map_err(|error| wrong(&error))?.is_empty() {
            directories
                .extend(selector.what.read_dir().map_err(|error| wrong(&error))?.flatten().map(|entry| entry.path()));
            directories.retain(|directory| directory.extension().is_none_or(|it| it != SHRUNK));
            directories.sort();
        }
        let mut flight =
            Flight { recordings: Vec::new(), members: Vec::new(), key, began_ns: u64::MAX, warnings: Vec::new() };
        let mut is_of_this_build = true;
        for directory in directories.into_iter().filter(|directory| directory.is_dir()) {
            let listed = segments(&directory)
                .inspect_err(|error| flight.warnings.push(format!("skipping {}: {error}", directory.display())));
            let (numbers, files): (Vec<_>, Vec<_>) = listed.unwrap_or_default().into_iter().unzip();
            for [one, next] in numbers.array_windows().filter(|[one, next]| one + 1 < *next) {
                flight.warnings.push(format!("{} lacks the segments between {one} and {next}", directory.display()));
            }
            let beginnings: Vec<_> = files.iter().filter_map(|file| Beginning::of(file, flight.key.as_ref())).collect();
            let (first, began_ns) = match (Player::new(files.clone(), flight.key.clone()).step(), beginnings.first()) {
                (Ok(Some(step)), _) => ((*step.since).clone(), calendar_ns(&step)),
                (Ok(None), _) => continue,
                // The replay reports this error later, and still replays the other members.
                (Err(_), Some(first)) => (first.clone(), first.epoch_ns.saturating_add(first.opened_ns)),
                (Err(stop), None) => return Err(refused(stop)),
            };
            let (id, all) = (first.config.node_id, &first.config.members);
            let nameless = || Member { id, name: id.to_string(), peer_urls: Vec::new() };
            let member = all.iter().find(|member| member.id == id).cloned().unwrap_or_else(nameless);
            for one in all.iter().chain([&member]) {
                flight.members.extend(flight.members.iter().all(|other| other.id != one.id).then(|| one.clone()));
            }
            flight.began_ns = flight.began_ns.min(began_ns);
            let incarnations = beginnings.iter().map(|it| it.epoch_ns).collect();
            if let Some(twin) =
                flight.recordings.iter().find(|it| it.member.id == id && !it.incarnations.is_disjoint(&incarnations))
            {
                let (one, other) = (twin.directory.display(), directory.display());
                return Err(UsageError(format!(
                    "{one} and {other} record the same incarnation of a member; move one away"
                )));
            }
            is_of_this_build &= beginnings.iter().all(|it| it.source == SOURCE);
            flight.recordings.push(Recording { directory, files, member, incarnations });
        }
        let other = "recorded by a different build; read results and watch events are recomputed by this one";
        flight.warnings.extend((!is_of_this_build).then(|| other.into()));
        flight.members.sort_by(|one, other| one.name.cmp(&other.name));
        if flight.recordings.is_empty() {
            flight.warnings.insert(0, "no recorded steps found in this directory".into());
            return Err(wrong(&flight.warnings.join("; ")));
        }
        Ok(flight)
    }

    pub(crate) fn title(&self) -> String {
        let name = |it: &Recording| format!("{} ({})", self.machine(it), it.member.name.escape_debug());
        let (names, ms) = (self.recordings.iter().map(name).collect::<Vec<_>>().join(", "), self.began_ns / 1_000_000);
        format!("the recording of {names} from Unix time {}.{:03}", ms / 1_000, ms % 1_000)
    }

    /// Returns a warning if segments are missing or unreadable, or if a different build made the recording.
    pub fn warning(&self) -> Option<String> {
        (!self.warnings.is_empty()).then(|| self.warnings.join("; "))
    }

    pub(crate) fn check_machine(&self, machine: MachineId) -> Result<(), UsageError> {
        let is_there = self.recordings.iter().any(|recording| self.machine(recording) == machine);
        is_there.then_some(()).ok_or_else(|| UsageError(format!("--node {machine} is not in {}", self.title())))
    }

    /// Returns the mapping from the recorded members' IDs to the names `m1`, `m2` and so on.
    fn names(&self) -> Members {
        Members::in_order(self.members.iter().map(|member| member.id))
    }

    fn machine(&self, recording: &Recording) -> MachineId {
        self.names().machine_of(recording.member.id).expect("it was added")
    }

    fn player(&self, recording: &Recording) -> Player {
        Player::new(recording.files.clone(), self.key.clone())
    }

    /// Replays each recording, and passes a summary of each to `print`. Returns whether every step produced its
    /// recorded outcome.
    ///
    /// # Errors
    /// Fails if a segment is unreadable. The recordings of the other members are still replayed.
    pub fn run(&self, print: &mut dyn FnMut(&str)) -> Result<bool, UsageError> {
        let mut are_same = Ok(true);
        'all: for recording in &self.recordings {
            let (mut player, mut steps, mut starts) = (self.player(recording), [0; 2], 0);
            let (mut state, mut remarks, mut until_s) = (None, String::new(), 0);
            let parting = loop {
                match player.step() {
                    Ok(Some(step)) => {
                        steps[usize::from(step.since.steps > 0)] += 1;
                        starts += u64::from(matches!(step.what, Happening::Start));
                        state = step.status.phase.takes_part().then_some(step.status).or(state);
                        until_s = calendar_ns(&step) / 1_000_000_000;
                        let at_ms = calendar_ns(&step).saturating_sub(self.began_ns) / 1_000_000;
                        if step.missing > 0 {
                            remarks += &format!("\n  before {at_ms} ms, {} steps are not recorded", step.missing);
                        }
                        remarks.extend(failure(&step).map(|(_, what)| format!("\n  at {at_ms} ms it {what}")));
                    }
                    Ok(None) => break None,
                    Err(Stop::Parted(how)) => break Some(how),
                    Err(stop) => {
                        are_same = are_same.and(Err(refused(stop)));
                        continue 'all;
                    }
                }
            };
            let starts = if starts == 1 { "1 start".into() } else { format!("{starts} starts") };
            let mut said = format!("reproduced: {}: {} steps from {starts}", recording.directory.display(), steps[0]);
            said.extend((steps[1] > 0).then(|| format!(", {} from a checkpoint, without Raft", steps[1])));
            said.extend(state.map(|it| format!("; after entry {} digest {}", it.applied, it.state)));
            said += &format!("; ends at Unix time {until_s}");
            are_same = are_same.map(|so_far| so_far && parting.is_none());
            print(&parting.map_or(said + &remarks, |how| format!("not reproduced: {how}")));
        }
        are_same
    }

    /// Implements [`crate::origin::Origin::play`] for recordings. The violation is the first panic or halt; if the
    /// window is bounded, it is the last one before the window's end.
    pub(crate) fn play(
        &self,
        window: &Range<u64>,
        sink: &mut dyn FnMut(&TraceLine),
    ) -> Result<Option<Ending>, UsageError> {
        let (mut builder, mut lanes, mut ending, mut at) = (EventBuilder::new(self.names()), Vec::new(), None, 0);
        for recording in &self.recordings {
            let mut player = self.player(recording);
            lanes.push((player.step().map_err(refused)?, player, MemberTrack::new(self.machine(recording))));
        }
        // The members whose recordings ended while they were still running, with the time of their last step.
        let mut silent: Vec<(u64, MemberTrack)> = Vec::new();
        loop {
            let earliest = lanes.iter_mut().filter(|it| it.0.is_some()).min_by_key(|it| it.0.as_ref().map(calendar_ns));
            let Some((next, player, lane)) = earliest else { return Ok(ending) };
            let step = next.take().expect("it has one");
            // Keep time monotonic: the wall clock may have been set back between two incarnations.
            at = at.max(calendar_ns(&step).saturating_sub(self.began_ns));
            if at >= window.end {
                return Ok(ending);
            }
            let mut line = builder.line(lane, &step, player.watchers(), at, window.contains(&at));
            let (following, failure) = (player.step(), failure(&step));
            let is_over = failure.is_some() || step.was.done.contains(&Done::Over(None));
            let is_new =
                |next: &Step| matches!(next.what, Happening::Start) || next.since.epoch_ns != step.since.epoch_ns;
            if is_over || matches!(&following, Ok(Some(next)) if is_new(next)) {
                lane.dies(&mut line);
            } else if matches!(following, Ok(None)) {
                silent.push((at, std::mem::replace(lane, MemberTrack::new(lane.machine))));
            }
            // Such a member is down after `SILENCE_NS`, or once its next incarnation appears in another directory.
            let is_down = |(since, it): &mut (u64, MemberTrack)| {
                at - *since > SILENCE_NS || (at > *since && it.machine == lane.machine)
            };
            for (_, mut down) in silent.extract_if(.., is_down) {
                down.dies(&mut line);
            }
            sink(&line);
            if let Some((checker, what)) = failure.filter(|_| ending.is_none() || window.end < u64::MAX) {
                let detail = format!("{} {what}", lane.machine);
                ending = Some(Ending { kind: Verdict::Crash, checker: checker.into(), detail, at_ns: at });
            }
            *next = following.map_err(|stop| {
                let before = (at / 1_000_000)
                    .checked_sub(1)
                    .map(|ms| format!("use --until {ms}ms to see the earlier events, or "));
                UsageError(format!(
                    "{}; {}move that file away to replay the rest",
                    refused(stop).0,
                    before.unwrap_or_default()
                ))
            })?;
        }
    }

    /// Returns the earliest incarnation that is recorded without a gap from its start to a panic or halt.
    ///
    /// # Errors
    /// Fails if there is no such incarnation, or if a recording cannot be replayed.
    pub fn failing_incarnation(&self) -> Result<Incarnation, UsageError> {
        let mut incarnations = Vec::new();
        for recording in &self.recordings {
            let (mut player, mut inputs) = (self.player(recording), Vec::new());
            while let Some(step) = player.step().map_err(refused)? {
                let (at, failure) = (calendar_ns(&step), failure(&step).filter(|_| step.since.steps == 0));
                match step.what {
                    Happening::Input(input) if step.since.steps == 0 => inputs.push((step.now, *input)),
                    _ => inputs.clear(),
                }
                if let Some((_, end)) = failure {
                    let key = self.key.as_ref().map(PrivateKey::public);
                    incarnations.push((
                        at,
                        Incarnation { beginning: (*step.since).clone(), inputs, end, names: self.names(), key },
                    ));
                    break;
                }
            }
        }
        let first = incarnations.into_iter().min_by_key(|(at, _)| *at).map(|(_, incarnation)| incarnation);
        first.ok_or_else(|| {
            UsageError(format!("{} does not cover a member from its start to a panic or halt", self.title()))
        })
    }
}
