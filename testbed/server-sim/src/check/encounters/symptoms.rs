//! The one rule by which a program meets a fault: one of its own connections got an error, a delay, a stale value or an
//! expiry, or missed an event, because of that fault. A symptom whose cause is unknown counts for no fault.

use std::fmt;

use bytes::Bytes;
use detcd_core::api::{Code, Request, Status};
use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::types::Revision;
use detcd_sim::history::{MS, Nanos, Outcome};
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::FaultKind::{Delay, FastForward, LostReply, LostRequest, NoSpace, ProgramCrash, StaleMember};
use detcd_sim::sorted::{SortedMap, SortedSet};

use super::causes::{Fault, Reach};
use super::{Encounters, Hold, Wait};
use crate::check::leases::Expired;
use crate::check::served::{Call, Watch};
use crate::event::{Mishap, MishapKind};
use crate::host::world::SECOND;
use crate::operations::{kvs, serializable_keys};

/// A wait is a delay if it takes this long, and [`DELAY_FACTOR`] times as long as the fastest without a fault.
pub(super) const DELAY_MIN: Nanos = 50 * MS;
const DELAY_FACTOR: u64 = 3;
/// The most messages between members that a call waits for in a row.
const HOPS_MAX: u64 = 4;
/// How long a call that the program has sent before a halt may take to reach a member.
const HALT_NOTICE: Nanos = 200 * MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Symptom {
    ReplyLost,
    RequestLost,
    CallFailed,
    CallDelayed,
    WatchCut,
    WatchCompacted,
    WatchDelayed,
    LeaseExpired,
    StaleRead,
    ConnectionFailed,
    ProgramHalted,
}

impl Symptom {
    const NAMED: [(Symptom, &str); 11] = [
        (Symptom::ReplyLost, "replies lost"),
        (Symptom::RequestLost, "requests lost"),
        (Symptom::CallFailed, "calls failed"),
        (Symptom::CallDelayed, "calls delayed"),
        (Symptom::WatchCut, "watches cut"),
        (Symptom::WatchCompacted, "watches compacted"),
        (Symptom::WatchDelayed, "watches delayed"),
        (Symptom::LeaseExpired, "leases expired"),
        (Symptom::StaleRead, "stale reads"),
        (Symptom::ConnectionFailed, "connections failed"),
        (Symptom::ProgramHalted, "programs halted"),
    ];
}

/// How often faults have given the program each symptom.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally([u64; Symptom::NAMED.len()]);

impl Tally {
    pub(super) fn add(&mut self, symptom: Symptom) {
        self.0[symptom as usize] += 1;
    }

    pub fn of(&self, symptom: Symptom) -> u64 {
        self.0[symptom as usize]
    }

    pub fn named(&self) -> [(&'static str, u64); Symptom::NAMED.len()] {
        Symptom::NAMED.map(|(symptom, name)| (name, self.of(symptom)))
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.named().into_iter().filter(|it| it.1 > 0).map(|(name, count)| format!("{name}: {count}"));
        f.write_str(&Vec::from_iter(parts).join(", "))
    }
}

/// Returns whether an error is about the cluster's state, and not about the request.
pub(super) fn is_outage(status: Status) -> bool {
    status == Status::TooManyRequests || matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
}

/// A wrong clock delays nothing by itself, and a few milliseconds on a link do not explain a slow call.
fn can_delay(fault: &Fault) -> bool {
    let is_slight = fault.episode.kind == Delay && HOPS_MAX * fault.episode.strength * MS < DELAY_MIN;
    fault.reach != Reach::Clock && !is_slight
}

fn or_else(causes: Vec<usize>, others: impl FnOnce() -> Vec<usize>) -> Vec<usize> {
    if causes.is_empty() { others() } else { causes }
}

impl Encounters {
    /// Returns each symptom that the program has had, with the indexes of the faults that have caused it.
    pub(super) fn symptoms(&self) -> Vec<(Symptom, Vec<usize>)> {
        let mut all = Vec::from_iter(self.served.calls.values().filter_map(|call| self.symptom_of_call(call)));
        for watch in self.served.watches.values() {
            all.push((Symptom::WatchCut, self.causes_of_cut(watch)));
            all.push((Symptom::WatchCompacted, Vec::from_iter(self.cause_of_compaction(watch))));
            all.extend(self.lags(watch).into_iter().map(|(.., causes)| (Symptom::WatchDelayed, causes)));
        }
        let holds = self.holds.iter().filter(|hold| self.is_felt(hold));
        all.extend(holds.map(|hold| (Symptom::WatchDelayed, vec![hold.index])));
        let seen = self.served.leases.expired.iter().filter(|expired| self.is_seen(expired));
        all.extend(seen.map(|expired| (Symptom::LeaseExpired, self.causes_of_expiry(expired))));
        all.extend(self.noticed_mishaps().map(|(at, it)| (Symptom::ConnectionFailed, self.causes.of_mishap(*at, it))));
        let halts = self.halts.iter().filter(|(index, client)| self.has_halted(*index, client.is_none()));
        all.extend(halts.map(|(index, _)| (Symptom::ProgramHalted, vec![*index])));
        all.retain(|(_, causes)| !causes.is_empty());
        all
    }

    /// Returns the failures of connections, less those of idle connections to members that the program is done with.
    /// A call or a watch that the break itself has ended is a symptom of its own.
    pub(super) fn noticed_mishaps(&self) -> impl Iterator<Item = &(Nanos, Mishap)> {
        let calls = self.served.calls.values().map(|it| (it.route.machine, it.end.as_ref().map(|(at, _)| *at)));
        let watches = self.served.watches.values().map(|it| (it.route.machine, it.ended.map(|(at, _)| at)));
        let mut used_until = SortedMap::<MachineId, Nanos>::new();
        for (machine, end) in calls.chain(watches) {
            let until = used_until.entry(machine).or_default();
            *until = end.unwrap_or(Nanos::MAX).max(*until);
        }
        let is_noticed = move |(at, mishap): &&(Nanos, Mishap)| {
            mishap.kind != MishapKind::Broken || used_until.get(&mishap.machine) >= Some(at)
        };
        self.mishaps.iter().filter(is_noticed)
    }

    /// Returns whether a fault that was sent to the program has stopped it. A signal to a whole command may reach only
    /// a wrapper, whose child keeps making calls.
    pub(super) fn has_halted(&self, index: usize, is_whole_command: bool) -> bool {
        let fault = &self.causes.faults[&index];
        let silence = fault.from + HALT_NOTICE..fault.to.unwrap_or(Nanos::MAX);
        let calls = || self.served.calls.values();
        let goes_on = || calls().any(|call| silence.contains(&call.at));
        // The next start of a command has none of the connections of the last.
        let survives = || {
            let earlier = SortedSet::from_iter(calls().filter(|it| it.at < fault.from).map(|it| it.route.connection));
            calls().any(|call| call.at >= silence.start && earlier.contains(&call.route.connection))
        };
        match fault.episode.kind {
            FastForward => false,
            _ if !is_whole_command => true,
            ProgramCrash => !goes_on() && !survives(),
            _ => !goes_on(),
        }
    }

    fn is_delay(&self, machine: MachineId, wait: Wait, time: Nanos) -> bool {
        // Without a like wait to compare it with, it must stand out from all sorts.
        let usual = self.fastest.get(&(machine, wait)).or_else(|| self.fastest.values().max());
        time >= DELAY_MIN.max(DELAY_FACTOR * usual.copied().unwrap_or(0))
    }

    /// Returns what faults have done to a call, and which.
    pub(super) fn symptom_of_call(&self, call: &Call) -> Option<(Symptom, Vec<usize>)> {
        let machine = call.route.machine;
        let end = call.end.as_ref().map_or(self.now, |(at, _)| *at);
        let is_delayed = self.is_delay(machine, Wait::of(&call.request), end - call.at);
        let is_dropped = matches!(call.end, Some((_, Outcome::Unknown))) && call.status.is_none();
        let late = if is_dropped { Symptom::CallFailed } else { Symptom::CallDelayed };
        if let Some(index) = call.struck_by {
            let symptom = match self.causes.faults[&index].episode.kind {
                LostReply => call.status.and(Some(Symptom::ReplyLost)),
                LostRequest => call.status.and(Some(Symptom::RequestLost)),
                StaleMember => self.missed_by(call).and(Some(Symptom::StaleRead)),
                // A keepalive that was withheld.
                _ => is_delayed.then_some(late),
            };
            return symptom.map(|symptom| (symptom, vec![index]));
        }
        let at_member = |fits: &dyn Fn(&Fault) -> bool| self.causes.at_member(machine, call.at, end, fits);
        let (symptom, causes) = match call.status {
            Some(status) if is_outage(status) => (Symptom::CallFailed, at_member(&|_| true)),
            Some(Status::DiskFull | Status::NoSpace) => {
                (Symptom::CallFailed, self.causes.anywhere(call.at, end, |it| it.episode.kind == NoSpace))
            }
            _ if let Some((revision, _)) = self.missed_by(call) => {
                // A healthy follower lags, too.
                let age = call.at.saturating_sub(self.served.revisions[&revision].0);
                let is_old = self.is_delay(machine, Wait::Event, age);
                (Symptom::StaleRead, at_member(&|it| it.reach.blocks() || is_old && can_delay(it)))
            }
            _ if is_dropped => {
                let died = at_member(&|it| it.reach == Reach::Stops && it.strikes(machine) && call.has_lost_member);
                let broken = or_else(died, || self.causes_of_break(call.route.connection, call.at, end));
                // On a slow link, a program's timeout may be shorter than what counts as a delay.
                let has_waited = end - call.at >= DELAY_MIN;
                let hinders = |it: &Fault| is_delayed && can_delay(it) || has_waited && it.reach.blocks();
                (late, or_else(broken, || at_member(&hinders)))
            }
            _ if is_delayed => (late, at_member(&can_delay)),
            _ => return None,
        };
        (!causes.is_empty()).then_some((symptom, causes))
    }

    /// Returns the revision and key of the first change that a serializable read has missed, and that would have
    /// changed its result.
    pub(super) fn missed_by(&self, call: &Call) -> Option<(Revision, Bytes)> {
        let seen = call.response()?.header()?.revision;
        let ranges = serializable_keys(&call.request);
        if ranges.is_empty() || seen >= call.after {
            return None;
        }
        let later = self.served.revisions.range(seen + 1..=call.after).flat_map(|(_, (_, events))| kvs(events));
        // By key, its first and its last change.
        let mut changes = SortedMap::<&Bytes, (&KeyValue, &KeyValue)>::new();
        for kv in later.filter(|kv| ranges.iter().any(|keys| keys.contains(&kv.key))) {
            changes.entry(&kv.key).or_insert((kv, kv)).1 = kv;
        }
        let is_count = matches!(&call.request, Request::Range(range) if range.count_only);
        let differs = |(first, last): &&(&KeyValue, &KeyValue)| {
            let existed = first.version != 1;
            let exists = last.version > 0;
            if is_count { existed != exists } else { existed || exists }
        };
        changes.values().filter(differs).map(|(first, _)| (first.mod_revision, first.key.clone())).min()
    }

    /// Returns the faults that have broken a connection between `from` and `to`. The program may notice a little later.
    fn causes_of_break(&self, connection: u64, from: Nanos, to: Nanos) -> Vec<usize> {
        let mut near = self.mishaps.iter().filter(|(at, _)| (from..=to.saturating_add(DELAY_MIN)).contains(at));
        let found = near.find(|(_, it)| it.connection == Some(connection) && it.kind == MishapKind::Broken);
        found.map(|(at, mishap)| self.causes.of_mishap(*at, mishap)).unwrap_or_default()
    }

    /// Returns the faults that have ended a watch, if the program got an error, or the watch has missed a change.
    pub(super) fn causes_of_cut(&self, watch: &Watch) -> Vec<usize> {
        let Some((at, None)) = watch.broken else { return Vec::new() };
        if let Some(index) = watch.cut_by {
            return vec![index];
        }
        let machine = watch.route.machine;
        let causes = self.causes_of_break(watch.route.connection, watch.at, Nanos::MAX);
        or_else(causes, || match watch.is_refused {
            true => self.causes.at_member(machine, at, at, |_| true),
            // A client that closes its watch at a member without a leader has lost nothing by that.
            false if watch.has_lost_member && self.served.missed(watch, Revision::MAX).next().is_some() => {
                self.causes.at_member(machine, at, at, |it| it.reach == Reach::Stops && it.strikes(machine))
            }
            false => Vec::new(),
        })
    }

    /// Returns the fault whose compaction has cancelled a watch.
    pub(super) fn cause_of_compaction(&self, watch: &Watch) -> Option<usize> {
        self.compactions.get(&watch.compacted()?).copied()
    }

    /// Returns from when to when faults have kept changes from a watch that was open, and which faults.
    pub(super) fn lags(&self, watch: &Watch) -> Vec<(Nanos, Nanos, Vec<usize>)> {
        let machine = watch.route.machine;
        let (end, last) = watch.ended.unwrap_or((self.now, self.served.revision()));
        let causes = |from, to| self.causes.at_member(machine, from, to, can_delay);
        let mut lags = watch.lags.clone();
        if watch.is_created && watch.compacted().is_none() && !causes(watch.at, end).is_empty() {
            lags.extend(self.served.missed(watch, last + 1).next().map(|(at, _)| (at.max(watch.at), end)));
        }
        lags.retain(|(from, to)| self.is_delay(machine, Wait::Event, to.saturating_sub(*from)));
        let with_causes = lags.into_iter().map(|(from, to)| (from, to, causes(from, to)));
        with_causes.filter(|(.., causes)| !causes.is_empty()).collect()
    }

    /// Returns whether a watch that was held back was delayed, or has skipped a change meanwhile.
    pub(super) fn is_felt(&self, hold: &Hold) -> bool {
        let watch = hold.watcher.map(|id| &self.served.watches[&id]);
        let has_skipped = watch.is_some_and(|it| self.served.skipped_since_list(it).any(|(at, _)| at > hold.from));
        hold.to - hold.from >= DELAY_MIN || has_skipped && hold.to > hold.from
    }

    /// Returns the faults that have made a lease expire.
    pub(super) fn causes_of_expiry(&self, expired: &Expired) -> Vec<usize> {
        let Expired { ref lease, at, .. } = *expired;
        let from = lease.renewed_at;
        if expired.is_early() {
            let clocks = || self.causes.anywhere(from, at, |it| it.reach == Reach::Clock);
            return or_else(Vec::from_iter(lease.aimed_by), clocks);
        }
        let has_halted = |(index, client): &&(usize, Option<_>)| {
            let fault = &self.causes.faults[index];
            let is_holder = lease.is_renewed && Option::is_none_or(*client, |it| lease.clients.contains(&it));
            // A lease that is never renewed runs out anyway, so a short skip does not explain that.
            let skipped = fault.to.unwrap_or(at).saturating_sub(fault.from);
            let is_hastened = fault.overlaps(at, at) || 2 * skipped >= lease.ttl_s as u64 * SECOND;
            fault.overlaps(from, at)
                && match fault.episode.kind {
                    FastForward => is_holder || is_hastened,
                    _ => is_holder && self.has_halted(*index, client.is_none()),
                }
        };
        if let Some(index) = lease.withheld_by.or(self.halts.iter().rfind(has_halted).map(|(index, _)| *index)) {
            return vec![index];
        }
        // A lease that is never renewed is meant to expire.
        if !lease.is_renewed {
            return Vec::new();
        }
        let is_renewal = |call: &&Call| matches!(&call.request, Request::LeaseKeepAlive(it) if it.id == expired.id);
        let renewals = self.served.calls.values().filter(|call| (from..=at).contains(&call.at)).filter(is_renewal);
        let of_renewal = renewals.rev().find_map(|call| self.symptom_of_call(call)).map(|(_, causes)| causes);
        let mishaps = self.mishaps.iter().rev().filter(|(time, _)| (from..=at).contains(time));
        let own = mishaps.filter(|(_, it)| it.connection.is_none() || lease.clients.contains(&it.client));
        let mut of_mishaps = own.map(|(time, mishap)| self.causes.of_mishap(*time, mishap));
        of_renewal.or_else(|| of_mishaps.find(|causes| !causes.is_empty())).unwrap_or_default()
    }
}
