//! Records what a user's program has met: its calls, watches, leases and connections, and the faults that reached them.
//!
//! `symptoms` decides which faults the program has met, with the help of `causes`. The verdict, the tally, the story
//! and `coverage` all follow from that.

mod calls;
mod causes;
mod coverage;
mod leases;
mod steps;
mod story;
mod symptoms;
mod watches;

use std::collections::BTreeSet;

use detcd_core::api::Request;
use detcd_core::types::Revision;
use detcd_core::{KeyRange, NodeStatus};
use detcd_sim::faults::{Episode, Links};
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, WatcherId};
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::FaultKind;
use detcd_sim::sorted::SortedMap;
use detcd_sim::zero::Zero;

use self::causes::{Causes, Reach};
pub(crate) use self::coverage::Coverage;
use self::steps::Steps;
use self::story::{Effect, Harm};
use self::symptoms::DELAY_MIN;
pub(crate) use self::symptoms::{Symptom, Tally};
use super::leases::Leases;
use super::served::{Call, NEIGHBOURS_MAX, Served};
use crate::event::{Encounter, Mishap, MishapKind, WatchEnd};
use crate::host::tap::FaultKey;
use crate::host::world::SECOND;
use crate::operations::{kvs, serializable_keys};

/// How many failures of connections are kept. A program may reconnect in a tight loop.
const MISHAPS_MAX: usize = 100_000;

/// What a program waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Wait {
    /// The reply to a call. A local one needs no other member.
    Reply { rpc: &'static str, is_write: bool, is_local: bool },
    /// The event of a change that has committed.
    Event,
}

impl Wait {
    fn of(request: &Request) -> Wait {
        let is_local = !serializable_keys(request).is_empty();
        Wait::Reply { rpc: request.name(), is_write: request.is_write(), is_local }
    }
}

/// A time for which a fault has held back the creation of a watch. If the client gave up, there is no `watcher`.
struct Hold {
    index: usize,
    keys: KeyRange,
    watcher: Option<WatcherId>,
    from: Nanos,
    to: Nanos,
}

#[derive(Default)]
pub(crate) struct Encounters {
    pub(super) served: Served,
    /// The number of successful calls and created watches.
    pub answered: u64,
    causes: Causes,
    /// The time of the run's latest event.
    pub(super) now: Nanos,
    has_called: bool,
    /// The shortest wait of each sort at each member, while no fault hindered a member.
    fastest: SortedMap<(MachineId, Wait), Nanos>,
    mishaps: Vec<(Nanos, Mishap)>,
    holds: Vec<Hold>,
    /// By their revisions, the faults that have compacted the history.
    compactions: SortedMap<Revision, usize>,
    /// The faults that have paused or crashed a program, each with its client unless that is unknown.
    halts: Vec<(usize, Option<ClientId>)>,
    /// Those that have missed a child of the command. They are in the story, but are not met.
    partial_halts: Vec<usize>,
    refusals: Vec<String>,
}

/// What a program has met in a run.
#[derive(Debug, Default)]
pub(crate) struct Account {
    /// Whether it has made a call, or a fault has kept it from that.
    pub has_called: bool,
    pub tally: Tally,
    effects: Vec<Effect>,
    pub coverage: Coverage,
    /// Whether a lease has expired, also if the program has not noticed.
    pub has_expiry: bool,
    /// Whether a lease has ended before its TTL had passed.
    pub has_early_expiry: bool,
    /// Whether a watch was cut or compacted, also if the program has not noticed.
    pub has_broken_watch: bool,
    /// A member to which the program could not connect, whatever the cause.
    pub unreached: Option<MachineId>,
    /// The faults that started, those that are most likely to have harmed the program first.
    pub faults: Vec<Episode>,
    /// How many of those, from the first on, the program has met.
    pub faults_met: usize,
    /// The errors of the faults on demand that were refused.
    pub refusals: Vec<String>,
    /// Describes the last call that a member has answered with an error, whatever the cause.
    pub last_error: Option<String>,
    pub steps: Steps,
}

impl Account {
    /// Returns what the faults did to the program, ranked and with the time of each line. It fits on a screen.
    /// `is_left` says whether a fault has remained after shrinking.
    pub fn story(&self, is_left: impl Fn(&Episode) -> bool) -> Vec<(Nanos, String)> {
        [self.steps.met.clone(), story::rank(&self.effects, is_left)].concat()
    }
}

/// Recording.
impl Encounters {
    pub(super) fn new(zero: Zero) -> Encounters {
        let mut encounters = Encounters::default();
        encounters.served.zero = zero;
        encounters
    }

    /// Formats a time of the run.
    fn time(&self, at: Nanos) -> String {
        self.served.zero.time(at)
    }

    pub(super) fn observe(&mut self, now: Nanos, event: &HistoryEvent) {
        self.served.observe(now, event);
        match event {
            HistoryEvent::Invoke { .. } | HistoryEvent::WatchOpen { .. } => self.has_called = true,
            HistoryEvent::Return { op, .. } => {
                let Some(call) = self.served.calls.get(op).filter(|call| call.response().is_some()) else { return };
                self.answered += 1;
                if call.struck_by.is_none() {
                    self.note_wait(call.route.machine, Wait::of(&call.request), now - call.at);
                }
            }
            HistoryEvent::WatchReceive { watcher, response } => {
                self.answered += u64::from(response.created);
                kvs(&response.events).take(1).for_each(|kv| self.note_event(*watcher, kv.mod_revision));
            }
            _ => {}
        }
    }

    fn note_wait(&mut self, machine: MachineId, wait: Wait, time: Nanos) {
        if self.causes.is_calm() {
            let fastest = self.fastest.entry((machine, wait)).or_insert(time);
            *fastest = time.min(*fastest);
        }
    }

    fn note_event(&mut self, watcher: WatcherId, revision: Revision) {
        let Some(watch) = self.served.watches.get_mut(&watcher) else { return };
        let due = self.served.revisions.get(&revision).map_or(self.now, |(at, _)| watch.at.max(*at));
        if self.now - due >= DELAY_MIN && watch.lags.len() < NEIGHBOURS_MAX {
            watch.lags.push((due, self.now));
        }
        // An event from the history says nothing about how fast a new one arrives.
        if due > watch.at {
            let machine = watch.route.machine;
            self.note_wait(machine, Wait::Event, self.now - due);
        }
    }

    pub(super) fn fault(&mut self, (index, machine): FaultKey, episode: Episode, is_active: bool, cut: Links) {
        match is_active {
            true => self.causes.start(self.now, index, episode, machine, cut),
            false => self.causes.end(self.now, index),
        }
    }

    /// Notes the status of a member after a step, or `None` if it has no running node.
    pub(super) fn set_status(&mut self, machine: MachineId, status: Option<NodeStatus>) {
        self.causes.set_status(self.now, machine, status);
    }

    /// Notes which strikes have had their effect on the members, by their numbers.
    pub fn confirm(&mut self, has_hit_members: impl Fn(usize) -> bool) {
        let hit = Vec::from_iter(self.causes.faults.keys().copied().filter(|index| has_hit_members(*index)));
        hit.into_iter().for_each(|index| self.causes.confirm(index));
    }

    pub(super) fn encounter(&mut self, encounter: Encounter) {
        let now = self.now;
        match encounter {
            Encounter::CallStruck(index, op) => {
                let Some(call) = self.served.calls.get_mut(&op) else { return };
                call.struck_by = Some(index);
                if let Request::LeaseKeepAlive(renewal) = &call.request {
                    self.served.leases.withhold(renewal.id, index);
                }
            }
            Encounter::CallOrphaned(op) => _ = self.served.calls.get_mut(&op).map(|call| call.has_lost_member = true),
            Encounter::WatchBroken(watcher, end) => {
                let Some(watch) = self.served.watches.get_mut(&watcher).filter(|it| !it.is_closed) else { return };
                watch.broken.get_or_insert((now, None));
                match end {
                    WatchEnd::Cut(index) => watch.cut_by = Some(index),
                    WatchEnd::Refused => watch.is_refused = true,
                    WatchEnd::Orphaned => watch.has_lost_member = true,
                    WatchEnd::Abandoned => {}
                }
            }
            Encounter::WatchHeld { index, keys, watcher, from } => {
                self.holds.push(Hold { index, keys, watcher, from, to: now });
            }
            Encounter::Compacted(index, revision) => _ = self.compactions.insert(revision, index),
            Encounter::LeaseChosen(index, lease) => self.served.leases.aim_at(lease, index),
            Encounter::Halted(index, client) => self.halts.push((index, client)),
            Encounter::PartlyHalted(index) => self.partial_halts.push(index),
            Encounter::Connection(mishap) => self.add_mishap(mishap),
            Encounter::Closed(connection) => {
                let watches = self.served.watches.values_mut().filter(|it| it.route.connection == connection);
                watches.for_each(|watch| watch.is_closed = true);
            }
            Encounter::DemandRefused(why) => self.refusals.push(why),
        }
    }

    fn add_mishap(&mut self, mishap: Mishap) {
        let now = self.now;
        let watches = self.served.watches.values_mut().filter(|it| Some(it.route.connection) == mishap.connection);
        for watch in watches {
            // The member may have noticed first.
            let ended_at = watch.ended.map_or(now, |(at, _)| at);
            if mishap.kind == MishapKind::Broken && now <= ended_at + DELAY_MIN {
                watch.broken.get_or_insert((ended_at, None));
            }
        }
        if self.mishaps.len() < MISHAPS_MAX {
            self.mishaps.push((now, mishap));
        }
    }

    /// Notes that a member has removed a lease. Call it before the revision that deletes the keys.
    pub(super) fn end_lease(&mut self, id: i64) {
        let revision = self.served.revision();
        self.served.leases.end(self.now, revision, id);
    }
}

/// Queries.
impl Encounters {
    pub fn leases(&self) -> &Leases {
        &self.served.leases
    }

    /// Returns whether the strike with this index has cut watches, none of whose keys has changed since.
    pub fn has_cut_idle_watches(&self, index: usize) -> bool {
        let cut = || self.served.watches.values().filter(|it| it.cut_by == Some(index) && !it.is_observer());
        cut().next().is_some() && cut().all(|watch| !self.served.has_changed_since_end(watch))
    }

    /// Returns the last time at which a fault may have kept a reply from the program, while its requests still arrived.
    pub(super) fn replies_may_lag_until(&self) -> Nanos {
        let faults = self.causes.faults.values().filter(|it| matches!(it.reach, Reach::Connections | Reach::Clients));
        faults.map(|fault| fault.to.unwrap_or(Nanos::MAX)).max().unwrap_or(0)
    }

    /// Names the first of these faults, for the end of a clause.
    fn cause(&self, causes: &[usize]) -> String {
        let Some(fault) = causes.first().map(|index| &self.causes.faults[index]) else { return String::new() };
        let machine = fault.machine.map(|machine| format!(" {machine}")).unwrap_or_default();
        format!(" (fault: {}{machine})", fault.episode.kind.name())
    }

    fn episode(&self, causes: &[usize]) -> Option<Episode> {
        causes.first().map(|index| self.causes.faults[index].episode)
    }

    fn describe_mishap(&self, at: Nanos, mishap: &Mishap) -> String {
        let what = match mishap.kind {
            MishapKind::Refused => "was refused",
            MishapKind::Unanswered => "was not answered",
            MishapKind::Stalled => "stalled",
            MishapKind::Broken => "broke",
        };
        format!("a connection to {} {what} at {}", mishap.machine, self.time(at))
    }

    fn effects_on_connections(&self) -> Vec<Effect> {
        let effect = |(at, mishap): &(Nanos, Mishap)| {
            let causes = self.causes.of_mishap(*at, mishap);
            let text = self.describe_mishap(*at, mishap) + &self.cause(&causes);
            let fault = Some(self.episode(&causes)?);
            Some(Effect { at: *at, text, sort: "failed connections", harm: Harm::Slight, fault })
        };
        self.noticed_mishaps().filter_map(effect).collect()
    }

    fn effects_on_the_command(&self) -> Vec<Effect> {
        let effect = |index: &usize| {
            let fault = &self.causes.faults[index];
            let (what, sequel) = match fault.episode.kind {
                FaultKind::ProgramCrash => ("killed", "started again"),
                _ => ("paused", "continued"),
            };
            let mut text = format!("the command was {what} at {}{}", self.time(fault.from), self.cause(&[*index]));
            text.extend(fault.to.map(|to| format!(", and {sequel} at {}", self.time(to))));
            Effect { at: fault.from, text, sort: "halts", harm: Harm::Possible, fault: Some(fault.episode) }
        };
        let halts = self.halts.iter().filter(|(index, client)| client.is_none() && self.has_halted(*index, true));
        let mut effects = Vec::from_iter(halts.map(|(index, _)| effect(index)));
        for mut partial in self.partial_halts.iter().map(effect) {
            partial.text += "; a child outside its process group ran on, so this does not count as met";
            effects.push(partial);
        }
        effects
    }

    pub fn account(&self) -> Account {
        let mut tally = Tally::default();
        let mut met = BTreeSet::new();
        for (symptom, causes) in self.symptoms() {
            tally.add(symptom);
            met.extend(causes);
        }
        let effects = [
            self.effects_on_calls(),
            self.effects_on_watches(),
            self.effects_on_leases(),
            self.effects_on_connections(),
            self.effects_on_the_command(),
        ];
        let effects = effects.concat();
        let harm = |episode: Episode| effects.iter().filter(|it| it.fault == Some(episode)).map(|it| it.harm).max();
        let strikes = self.causes.faults.iter();
        let mut faults =
            Vec::from_iter(strikes.map(|(index, it)| ((met.contains(index), harm(it.episode), it.from), it.episode)));
        faults.sort_by_key(|(rank, _)| std::cmp::Reverse(*rank));
        let mut seen = BTreeSet::new();
        faults.retain(|(_, episode)| seen.insert(episode.id));
        let expired = &self.served.leases.expired;
        let is_unreached = |it: &&Mishap| matches!(it.kind, MishapKind::Refused | MishapKind::Unanswered);
        Account {
            has_called: self.has_called || tally.of(Symptom::ConnectionFailed) + tally.of(Symptom::WatchDelayed) > 0,
            tally,
            faults_met: faults.iter().filter(|((is_met, ..), _)| *is_met).count(),
            faults: faults.into_iter().map(|(_, episode)| episode).collect(),
            coverage: self.coverage(),
            has_expiry: !expired.is_empty(),
            has_early_expiry: expired.iter().any(|it| it.early_by() >= SECOND),
            has_broken_watch: self.served.watches.values().any(|watch| watch.broken.is_some()),
            unreached: self.mishaps.iter().map(|(_, it)| it).find(is_unreached).map(|it| it.machine),
            effects,
            refusals: self.refusals.clone(),
            last_error: self.last_error(),
            steps: Steps::default(),
        }
    }
}
