//! What happens when two processes run as one member, because a copy of its data directory was started elsewhere.
//!
//! Both have the same member, incarnation and directory IDs, so [`crate::voters`] cannot tell them apart. Each process
//! therefore draws an ID at its start, and regularly sends its peers a [`Presence`]. A peer that hears two processes is
//! their *witness*:
//!
//! - It ignores the one whose log is behind, because that may lack what the member has acknowledged.
//! - It tells each of the other, as soon as it has proof that both run.
//!
//! A process that learns of another one then decides by [`must_yield`] whether it exits.
//!
//! Copies of a whole cluster elect a leader of their own, often in the same term as the originals. So a leader is
//! known by its process, and a process that follows the witness's leader is never behind one that does not.
//!
//! A restart also gives a member a second process, and frames of the first may still be under way. So the proof is a
//! connection to one process that was opened after the other had been heard. No clock is involved.
//!
//! A leader may reach a clone before any witness has that proof. The clone then halts like a rolled-back disk. So a
//! process also asks the member's listed URL who runs there: after that halt, and before `--auto-replace` applies.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::Instant;
use crate::types::{LogIndex, Term};

/// A process that has been silent for this long keeps no other from being heard. It sends its presence every second.
const HEARD_FOR: Duration = Duration::from_secs(3);
/// The number of processes that a witness remembers for each member.
const PROCESSES_MAX: usize = 4;

/// What a running process says of itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Presence {
    /// A random ID, which is new at each start.
    pub process: u64,
    /// The cluster incarnation ID.
    pub incarnation: u64,
    /// The directory ID.
    pub directory: u64,
    /// The term of its last durable entry.
    pub last_term: Term,
    /// The index of that entry.
    pub last_index: LogIndex,
    /// Its current term, if it knows a leader.
    pub leader_term: Option<Term>,
    /// The process ID of that leader, or 0 until it has heard that.
    pub leader_process: u64,
}

impl Presence {
    fn is_twin_of(&self, other: &Presence) -> bool {
        self.process != other.process && self.incarnation == other.incarnation && self.directory == other.directory
    }

    /// Returns whether both have a leader, and may have the same one.
    fn follows_leader_of(&self, judge: &Presence) -> bool {
        let are_known = self.leader_process != 0 && judge.leader_process != 0;
        self.leader_term.is_some()
            && self.leader_term == judge.leader_term
            && (!are_known || self.leader_process == judge.leader_process)
    }

    /// Returns whether `judge` has a leader, and this process another one that is not older.
    fn has_rival_leader(&self, judge: &Presence) -> bool {
        judge.leader_term.is_some() && self.leader_term >= judge.leader_term && !self.follows_leader_of(judge)
    }

    /// Returns whether its log is ahead of that of `other`, as in an election. If `judge` has a leader, a follower of
    /// that leader is ahead of all others, and a log of a later term behind them: clones of a quorum have elected a
    /// leader among themselves.
    fn is_ahead_of(&self, other: &Presence, judge: &Presence) -> bool {
        let rank = |it: &Presence| {
            let is_known = judge.leader_term.is_none_or(|term| it.last_term <= term);
            (it.follows_leader_of(judge), is_known, it.last_term, it.last_index)
        };
        rank(self) > rank(other)
    }
}

/// Another process that runs as the same member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Twin {
    /// What it has last said of itself.
    pub presence: Presence,
    /// Whether it is the one that answers at the member's listed peer URL.
    pub is_listed: bool,
}

/// Returns whether the process `own` must exit for the `twin` that `witness` has reported. The one at the listed URL
/// stays, unless the other's log is ahead.
///
/// A process with a leader yields to no twin away from the listed URL. If it is behind, the witnesses shut it out, and
/// it loses its leader.
pub fn must_yield(own: &Presence, twin: &Twin, witness: &Presence) -> bool {
    if !own.is_twin_of(&twin.presence) || witness.incarnation != own.incarnation {
        return false;
    }
    if twin.is_listed {
        !own.is_ahead_of(&twin.presence, witness)
    } else {
        own.leader_term.is_none() && twin.presence.is_ahead_of(own, own)
    }
}

/// The place of a connection in the order in which a witness has opened or accepted them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionNumber(u64);

/// The processes that a witness has heard for one member.
#[derive(Debug, Default)]
pub struct Sightings {
    newest: ConnectionNumber,
    processes: Vec<Sighting>,
    /// The newest connection to a listed URL on which a process was heard, and that process.
    listed: Option<(ConnectionNumber, u64)>,
}

#[derive(Debug)]
struct Sighting {
    presence: Presence,
    heard_at: Instant,
    /// The newest connection that existed when the process was first heard.
    known_since: ConnectionNumber,
    /// The newest connection on which it was heard.
    connection: ConnectionNumber,
}

impl Sightings {
    /// Numbers a connection. Call this before the witness writes its part of the handshake.
    pub fn open(&mut self) -> ConnectionNumber {
        self.newest.0 += 1;
        self.newest
    }

    /// Records a presence that has arrived on `connection`, which `is_listed` if the witness has dialled a listed URL.
    /// Returns whether the process is new and has a twin. The witness should then find out who is at that URL.
    pub fn record(&mut self, now: Instant, connection: ConnectionNumber, is_listed: bool, presence: Presence) -> bool {
        if is_listed {
            self.listed = self.listed.max(Some((connection, presence.process)));
        }
        if let Some(known) = self.processes.iter_mut().find(|it| it.presence.process == presence.process) {
            known.presence = presence;
            known.heard_at = now;
            known.connection = known.connection.max(connection);
            return false;
        }
        self.processes.sort_by_key(|it| std::cmp::Reverse(it.heard_at));
        self.processes.truncate(PROCESSES_MAX - 1);
        self.processes.push(Sighting { presence, heard_at: now, known_since: self.newest, connection });
        self.twins(now, presence.process).next().is_some()
    }

    /// Returns whether `witness` may exchange frames with `process`: no twin that still answers is ahead of it. Away
    /// from the listed URL, it must not have a rival leader, either: it may be a copy of a member that is down.
    pub fn admits(&self, now: Instant, process: u64, witness: &Presence) -> bool {
        let is_listed = self.listed.is_some_and(|(_, id)| id == process);
        let is_rival = |it: &Sighting| it.presence.process == process && it.presence.has_rival_leader(witness);
        (is_listed || !self.processes.iter().any(is_rival))
            && !self.twins(now, process).any(|(own, twin)| twin.presence.is_ahead_of(&own.presence, witness))
    }

    /// Returns the twins of `process` that have answered since it was first heard.
    pub fn proven_twins(&self, now: Instant, process: u64) -> Vec<Twin> {
        let proven = self.twins(now, process).filter(|(own, twin)| twin.connection > own.known_since);
        let report = |(own, twin): (&Sighting, &Sighting)| {
            // The URL may have led to the twin only before the member was moved.
            let is_listed = self.listed.is_some_and(|(at, id)| id == twin.presence.process && at > own.known_since);
            Twin { presence: twin.presence, is_listed }
        };
        proven.map(report).collect()
    }

    /// Pairs `process` with each of its twins that was heard lately.
    fn twins(&self, now: Instant, process: u64) -> impl Iterator<Item = (&Sighting, &Sighting)> {
        let own = self.processes.iter().find(|it| it.presence.process == process);
        let recent = self.processes.iter().filter(move |it| now.since(it.heard_at) < HEARD_FOR);
        recent.filter_map(move |other| Some((own?, other))).filter(|(own, it)| own.presence.is_twin_of(&it.presence))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_nanos(0);
    const REAL: u64 = 1;
    const CLONE: u64 = 2;

    fn at(process: u64, last_term: u64, last_index: u64) -> Presence {
        let last_term = Term(last_term);
        let last_index = LogIndex(last_index);
        Presence { process, incarnation: 7, directory: 8, last_term, last_index, ..Presence::default() }
    }

    fn witness(leader_term: Option<u64>) -> Presence {
        Presence { directory: 9, leader_term: leader_term.map(Term), ..at(3, 1, 1) }
    }

    fn hear(sightings: &mut Sightings, is_listed: bool, presence: Presence) -> bool {
        let connection = sightings.open();
        sightings.record(NOW, connection, is_listed, presence)
    }

    /// Returns the processes that exit once the witness has heard both twice.
    fn exits(listed: Presence, away: Presence, witness: Presence) -> Vec<u64> {
        let mut sightings = Sightings::default();
        for _ in 0..2 {
            hear(&mut sightings, true, listed);
            hear(&mut sightings, false, away);
        }
        let yields = |own: &Presence| {
            sightings.proven_twins(NOW, own.process).iter().any(|twin| must_yield(own, twin, &witness))
        };
        [listed, away].into_iter().filter(yields).map(|it| it.process).collect()
    }

    #[test]
    fn the_process_away_from_the_listed_url_exits_unless_its_log_is_ahead() {
        for (away, loser) in [((2, 90), CLONE), ((2, 200), CLONE), ((3, 100), CLONE), ((3, 101), REAL), ((4, 99), REAL)]
        {
            for witness in [witness(None), witness(Some(4))] {
                assert_eq!(exits(at(REAL, 3, 100), at(CLONE, away.0, away.1), witness), [loser], "{away:?}");
            }
        }
    }

    #[test]
    fn clones_that_have_elected_a_leader_among_themselves_stop_no_member_that_has_one() {
        let real = Presence { leader_term: Some(Term(3)), ..at(REAL, 3, 100) };
        let clone = Presence { leader_term: Some(Term(4)), ..at(CLONE, 4, 200) };
        assert_eq!(exits(real, clone, witness(Some(3))), [CLONE]);
        assert!(exits(real, clone, witness(Some(4))).is_empty());
    }

    #[test]
    fn copies_with_a_longer_log_in_the_same_term_stop_no_member_that_has_a_leader() {
        let following = |process, it: Presence| Presence { leader_term: Some(Term(3)), leader_process: process, ..it };
        let real = following(5, at(REAL, 3, 100));
        let witness = following(5, witness(None));
        let copy = following(6, at(CLONE, 3, 200));
        assert_eq!(exits(real, copy, witness), [CLONE]);
        assert_eq!(exits(real, at(CLONE, 3, 200), witness), [CLONE], "the copy has lost its leader");

        let mut sightings = Sightings::default();
        hear(&mut sightings, false, copy);
        assert!(!sightings.admits(NOW, CLONE, &witness), "the original is down");
        assert!(sightings.admits(NOW, CLONE, &Presence { leader_term: None, ..witness }), "it may have moved");
    }

    #[test]
    fn another_directory_or_incarnation_is_no_twin() {
        let clone = at(CLONE, 3, 90);
        for other in [Presence { directory: 5, ..clone }, Presence { incarnation: 5, ..clone }] {
            assert!(exits(at(REAL, 3, 100), other, witness(None)).is_empty());
        }
        assert!(exits(at(REAL, 3, 100), clone, Presence { incarnation: 5, ..witness(None) }).is_empty());
    }

    #[test]
    fn late_frames_from_before_a_restart_prove_no_twin() {
        let mut sightings = Sightings::default();
        let old = sightings.open();
        assert!(!sightings.record(NOW, old, true, at(REAL, 3, 100)));
        assert!(hear(&mut sightings, false, at(CLONE, 3, 100)));
        assert!(!sightings.record(NOW, old, true, at(REAL, 3, 100)));
        assert!(sightings.proven_twins(NOW, CLONE).is_empty());
        assert!(sightings.admits(NOW, CLONE, &witness(None)));
    }

    #[test]
    fn a_url_that_led_to_the_twin_before_a_move_proves_nothing() {
        let mut sightings = Sightings::default();
        hear(&mut sightings, true, at(REAL, 3, 100));
        hear(&mut sightings, false, at(CLONE, 3, 100));
        hear(&mut sightings, false, at(REAL, 3, 100));
        assert_eq!(sightings.proven_twins(NOW, CLONE), [Twin { presence: at(REAL, 3, 100), is_listed: false }]);
    }

    #[test]
    fn a_process_that_is_behind_is_ignored_at_any_address_until_its_twin_falls_silent() {
        let mut sightings = Sightings::default();
        hear(&mut sightings, false, at(CLONE, 3, 101));
        hear(&mut sightings, true, at(REAL, 3, 100));
        let admitted = |now| [REAL, CLONE].map(|process| sightings.admits(now, process, &witness(None)));
        assert_eq!(admitted(NOW), [false, true]);
        assert_eq!(admitted(NOW + HEARD_FOR), [true, true]);
    }

    #[test]
    fn a_crash_loop_does_not_make_the_witness_forget_the_process_that_answers() {
        let mut sightings = Sightings::default();
        for round in 0..20 {
            let now = NOW + Duration::from_millis(round);
            for presence in [at(REAL, 3, 100), at(CLONE + round, 3, 90)] {
                let connection = sightings.open();
                sightings.record(now, connection, false, presence);
            }
            assert!(!sightings.admits(now, CLONE + round, &witness(None)));
        }
        assert_eq!(sightings.processes.len(), PROCESSES_MAX);
    }
}
