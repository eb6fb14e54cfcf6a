//! Recordings of real members. Those of several are put in one order by their calendars.

mod life;
mod telling;

use std::ops::Range;
use std::path::PathBuf;

use detcd_core::Member;
use detcd_recording::{Done, Happening, Player, PrivateKey, Step, Stop, stretches};
use detcd_scenarios::failure::Ending;
use detcd_scenarios::row::Verdict;
use detcd_scenarios::usage::UsageError;
use detcd_sim::machine::MachineId;
use detcd_sim::members::Members;
use detcd_sim::report::TraceLine;

pub use self::life::Life;
use self::telling::{Lane, Telling};
use crate::args::Which;

/// The recordings of some members.
pub struct Flight {
    recordings: Vec<Recording>,
    /// They are `m1`, `m2` and so on, in the order of their names.
    members: Vec<Member>,
    key: Option<PrivateKey>,
    /// Of the first step, since 1970.
    began_ns: u64,
}

struct Recording {
    folder: PathBuf,
    files: Vec<PathBuf>,
    member: Member,
}

fn refused(stop: Stop) -> UsageError {
    let (Stop::Unreadable(why) | Stop::Parted(why)) = stop;
    UsageError(why)
}

fn calendar_ns(step: &Step) -> u64 {
    step.since.epoch_ns.saturating_add(step.now.as_nanos())
}

/// If the member panicked or halted in this step: the checker that would object, and what the member said.
fn failure(step: &Step) -> Option<(&'static str, String)> {
    let halt = |done: &Done| if let Done::Over(why) = done { why.clone() } else { None };
    let halted = || step.was.done.iter().find_map(halt).map(|why| ("no-halt", format!("halted: {why}")));
    step.panic.as_ref().map(|words| ("no-panic", format!("panicked: {words}"))).or_else(halted)
}

impl Flight {
    /// The recording in a folder, or those in its folders.
    ///
    /// # Errors
    /// There is none, or one cannot be opened.
    pub fn of(which: &Which) -> Result<Flight, UsageError> {
        let wrong = |what: &dyn std::fmt::Display| UsageError(format!("{}: {what}", which.what.display()));
        if which.from.is_some() {
            return Err(wrong(&"a recording has one future; --from and --weather are for simulated runs"));
        }
        let key = which.private_key.as_deref().map(PrivateKey::read).transpose().map_err(UsageError)?;
        let mut folders = vec![which.what.clone()];
        if stretches(&which.what).map_err(|error| wrong(&error))?.is_empty() {
            folders.extend(which.what.read_dir().map_err(|error| wrong(&error))?.flatten().map(|entry| entry.path()));
            folders.sort();
        }
        let mut flight = Flight { recordings: Vec::new(), members: Vec::new(), key, began_ns: u64::MAX };
        for folder in folders.into_iter().filter(|folder| folder.is_dir()) {
            let files: Vec<_> = stretches(&folder).map_err(|error| wrong(&error))?.into_iter().map(|it| it.1).collect();
            let Some(first) = Player::new(files.clone(), flight.key.clone()).step().map_err(refused)? else { continue };
            let (id, all) = (first.since.config.node_id, &first.since.config.members);
            let nameless = || Member { id, name: id.to_string(), peer_urls: Vec::new() };
            let member = all.iter().find(|member| member.id == id).cloned().unwrap_or_else(nameless);
            for one in all.iter().chain([&member]) {
                flight.members.extend(flight.members.iter().all(|other| other.id != one.id).then(|| one.clone()));
            }
            flight.began_ns = flight.began_ns.min(calendar_ns(&first));
            flight.recordings.push(Recording { folder, files, member });
        }
        flight.members.sort_by(|one, other| one.name.cmp(&other.name));
        if flight.recordings.is_empty() { Err(wrong(&"no step of a member is recorded there")) } else { Ok(flight) }
    }

    pub(crate) fn title(&self) -> String {
        let name = |it: &Recording| format!("{} ({})", self.machine(it), it.member.name.escape_debug());
        let (names, ms) = (self.recordings.iter().map(name).collect::<Vec<_>>().join(", "), self.began_ns / 1_000_000);
        format!("the recording of {names} from Unix time {}.{:03}", ms / 1_000, ms % 1_000)
    }

    pub(crate) fn check_machine(&self, machine: MachineId) -> Result<(), UsageError> {
        let is_there = self.recordings.iter().any(|recording| self.machine(recording) == machine);
        is_there.then_some(()).ok_or_else(|| UsageError(format!("--node {machine}: this is {}", self.title())))
    }

    fn names(&self) -> Members {
        Members::in_order(self.members.iter().map(|member| member.id))
    }

    fn machine(&self, recording: &Recording) -> MachineId {
        self.names().machine_of(recording.member.id).expect("it was added")
    }

    fn player(&self, recording: &Recording) -> Player {
        Player::new(recording.files.clone(), self.key.clone())
    }

    /// Plays each recording and tells what came of it; whether all steps came to what they did then.
    ///
    /// # Errors
    /// A file cannot be used.
    pub fn run(&self, tell: &mut dyn FnMut(&str)) -> Result<bool, UsageError> {
        let mut are_same = true;
        for recording in &self.recordings {
            let (mut player, mut steps, mut starts) = (self.player(recording), [0; 2], 0);
            let (mut state, mut failures, mut until_s) = (None, String::new(), 0);
            let parting = loop {
                match player.step() {
                    Ok(Some(step)) => {
                        steps[usize::from(step.since.steps > 0)] += 1;
                        starts += u64::from(matches!(step.what, Happening::Start));
                        state = step.status.phase.takes_part().then_some(step.status).or(state);
                        until_s = calendar_ns(&step) / 1_000_000_000;
                        let at_ms = calendar_ns(&step).saturating_sub(self.began_ns) / 1_000_000;
                        failures.extend(failure(&step).map(|(_, what)| format!("\n  at {at_ms} ms it {what}")));
                    }
                    Ok(None) => break None,
                    Err(Stop::Parted(how)) => break Some(how),
                    Err(stop) => return Err(refused(stop)),
                }
            };
            let starts = if starts == 1 { "1 start".into() } else { format!("{starts} starts") };
            let mut said = format!("reproduced: {}: {} steps from {starts}", recording.folder.display(), steps[0]);
            said.extend((steps[1] > 0).then(|| format!(", {} from a checkpoint, without consensus", steps[1])));
            said.extend(state.map(|it| format!("; after entry {} digest {}", it.applied, it.state)));
            said += &format!("; it ends at Unix time {until_s}");
            are_same &= parting.is_none();
            tell(&parting.map_or(said + &failures, |how| format!("not reproduced: {how}")));
        }
        Ok(are_same)
    }

    /// As [`crate::origin::Origin::play`]; the ending is the first panic or halt.
    pub(crate) fn play(
        &self,
        window: &Range<u64>,
        sink: &mut dyn FnMut(&TraceLine),
    ) -> Result<Option<Ending>, UsageError> {
        let (mut telling, mut lanes, mut ending, mut at) = (Telling::new(self.names()), Vec::new(), None, 0);
        for recording in &self.recordings {
            let mut player = self.player(recording);
            lanes.push((player.step().map_err(refused)?, player, Lane::new(self.machine(recording))));
        }
        loop {
            let earliest = lanes.iter_mut().filter(|it| it.0.is_some()).min_by_key(|it| it.0.as_ref().map(calendar_ns));
            let Some((next, player, lane)) = earliest else { return Ok(ending) };
            let step = next.take().expect("it has one");
            // A calendar may have been set back between two lives.
            at = at.max(calendar_ns(&step).saturating_sub(self.began_ns));
            if at >= window.end {
                return Ok(ending);
            }
            let mut line = telling.line(lane, &step, player.watchers(), at, window.contains(&at));
            let (following, failure) = (player.step(), failure(&step));
            if failure.is_some() || matches!(following, Ok(Some(Step { what: Happening::Start, .. }))) {
                lane.dies(&mut line);
            }
            sink(&line);
            if let Some((checker, what)) = failure {
                let detail = format!("{} {what}", lane.machine);
                ending.get_or_insert(Ending { kind: Verdict::Crash, checker: checker.into(), detail, at_ns: at });
            }
            *next = following.map_err(refused)?;
        }
    }

    /// The first life that is recorded from its start to a panic or a halt.
    ///
    /// # Errors
    /// There is none.
    pub fn failing_life(&self) -> Result<Life, UsageError> {
        for recording in &self.recordings {
            let (mut player, mut inputs) = (self.player(recording), Vec::new());
            while let Some(step) = player.step().map_err(refused)? {
                let failure = failure(&step).filter(|_| step.since.steps == 0);
                match step.what {
                    Happening::Input(input) if step.since.steps == 0 => inputs.push((step.now, *input)),
                    _ => inputs.clear(),
                }
                if let Some((_, end)) = failure {
                    let key = self.key.as_ref().map(PrivateKey::public);
                    return Ok(Life { beginning: (*step.since).clone(), inputs, end, names: self.names(), key });
                }
            }
        }
        Err(UsageError(format!("{} has no life from a start to a panic or a halt", self.title())))
    }
}
