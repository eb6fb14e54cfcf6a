//! Checks what the Election service reports about leaders (contract, section 1.7). The leader of an election is the key
//! that owns the lock with the same name.
//!
//! Rules:
//! * **Leader.** The response is the leader as of the revision in its header, and that state was still current when the
//!   call was invoked. If it reports no leader, there was none at some time between request and response.
//! * **Observe.** Each reported leader led, with that value, at some revision up to the one in the header. The first
//!   one was still current when the call was invoked. Leaders are reported in the order of their election, each with
//!   all values that it proclaimed after the first reported one, in order. A leader may be skipped if it was gone
//!   before its predecessor's end was noticed, as in etcd. Proclaimed values may be skipped if a compaction overtakes
//!   the observer's watcher, which then reads the leader again.
//! * Once the cluster has converged, every observer knows the current leader.

use std::collections::VecDeque;

use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::proto::mvccpb::event::EventType;
use detcd_core::proto::v3electionpb::LeaderResponse;
use detcd_core::types::Revision;

use crate::check::Finding;
use crate::check::model::show;
use crate::history::{ClientId, Nanos};
use crate::sorted::SortedMap;

/// How many states are kept. No response is older than that.
const STATES_MAX: usize = 10_000;

/// The leader's key, or `None` if there is no leader, from a revision on.
#[derive(Debug)]
struct State {
    from: Revision,
    at: Nanos,
    leader: Option<KeyValue>,
}

/// The history of an election's leaders, and what each client has received of it.
#[derive(Debug, Default)]
pub(super) struct Leading {
    /// The keys by their create revisions.
    contenders: SortedMap<Revision, KeyValue>,
    /// The states in order, the newest last.
    states: VecDeque<State>,
    /// Older states were forgotten.
    is_cut: bool,
    /// The responses to observers that have skipped a state, since the checker last took this count.
    pub misses: u64,
    callers: SortedMap<ClientId, Call>,
}

/// A `Leader` or `Observe` call.
#[derive(Debug)]
struct Call {
    invoked_at: Nanos,
    /// The create and mod revisions of the last leader that it returned.
    last: Option<(Revision, Revision)>,
    /// The last compaction revision that has overtaken its watcher, or 0.
    compacted: Revision,
}

impl Leading {
    /// Records a put or delete of a key under the lock's prefix.
    pub fn changes(&mut self, at: Nanos, revision: Revision, what: EventType, kv: &KeyValue) {
        match what {
            EventType::Put => drop(self.contenders.insert(kv.create_revision, kv.clone())),
            EventType::Delete => self.contenders.retain(|_, contender| contender.key != kv.key),
        }
        let leader = self.contenders.first_key_value().map(|(_, kv)| kv);
        if self.states.back().and_then(|state| state.leader.as_ref()) == leader {
            return;
        }
        self.states.push_back(State { from: revision, at, leader: leader.cloned() });
        if self.states.len() > STATES_MAX {
            self.states.pop_front();
            self.is_cut = true;
        }
    }

    /// Records that a client invoked `Leader` or `Observe`.
    pub fn asks(&mut self, at: Nanos, who: ClientId) {
        self.callers.insert(who, Call { invoked_at: at, last: None, compacted: 0 });
    }

    /// Records that a compaction at `compacted` has cancelled the watcher that serves `who`.
    pub fn overtaken(&mut self, who: ClientId, compacted: Revision) {
        self.callers.entry(who).and_modify(|call| call.compacted = call.compacted.max(compacted));
    }

    /// Checks the response to a `Leader` call. `leader` is `None` if it reported no leader.
    ///
    /// # Errors
    /// Describes the violation.
    pub fn answered(&mut self, at: Nanos, who: ClientId, leader: Option<&LeaderResponse>) -> Result<(), Finding> {
        let asked = self.callers.remove(&who).map_or(at, |call| call.invoked_at);
        match leader {
            Some(response) => self.check_answer(asked, response),
            None => self.check_vacancy(asked),
        }
    }

    /// Checks a response on an `Observe` stream.
    ///
    /// # Errors
    /// Describes the violation.
    pub fn observed(&mut self, who: ClientId, leader: &LeaderResponse) -> Result<(), Finding> {
        let (revision, kv) = parts_of(leader)?;
        let state = self.states.iter().rposition(|state| state.leader.as_ref() == Some(kv));
        match state.map(|place| self.states[place].from) {
            Some(from) if from > revision => {
                return Err(finding!(
                    "it is told at revision {revision} of {}, who leads from {from} on",
                    describe(kv)
                ));
            }
            None if !self.is_cut => return Err(finding!("it is told of {}, who never led", describe(kv))),
            Some(_) | None => {}
        }
        let Some(call) = self.callers.get_mut(&who) else { return Ok(()) };
        let Call { invoked_at, compacted, .. } = *call;
        match call.last.replace((kv.create_revision, kv.mod_revision)) {
            Some(before) => self.check_missed(before, kv, compacted),
            None => self.check_age(state, invoked_at, kv),
        }
    }

    /// Checks that an observer has missed no value of the leader that it received `before`.
    fn check_missed(
        &mut self,
        before: (Revision, Revision),
        kv: &KeyValue,
        compacted: Revision,
    ) -> Result<(), Finding> {
        let this = (kv.create_revision, kv.mod_revision);
        if before >= this {
            return Err(finding!("it is told of {} after {} {}", describe(kv), before.0, before.1));
        }
        let is_between = |kv: &&KeyValue| {
            let state = (kv.create_revision, kv.mod_revision);
            state > before && state < this
        };
        // The states of the former leader come first.
        let missed = self.states.iter().filter_map(|state| state.leader.as_ref()).find(is_between);
        self.misses += u64::from(missed.is_some());
        match missed.filter(|kv| kv.create_revision == before.0 && compacted <= before.1) {
            Some(missed) => Err(finding!("it is told of {}, and was never told of {}", describe(kv), describe(missed))),
            None => Ok(()),
        }
    }

    /// Checks that the state at `place` was still current when the call was invoked, because the service reads
    /// linearizably.
    fn check_age(&self, place: Option<usize>, asked: Nanos, kv: &KeyValue) -> Result<(), Finding> {
        match place.and_then(|place| self.states.get(place + 1)) {
            Some(next) if next.at < asked => {
                let ms = (asked - next.at) / 1_000_000;
                Err(finding!("it is told of {}, which was over {ms} ms before it asked", describe(kv)))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn check_vacancy(&self, asked: Nanos) -> Result<(), Finding> {
        // A state lasts until the next one begins; before the first one, nobody leads.
        let mut until_now = self.states.iter().rev();
        let mut was_vacant = self.states.front().is_none_or(|first| first.at >= asked);
        while let Some(state) = until_now.next()
            && !was_vacant
        {
            was_vacant = state.leader.is_none();
            if state.at < asked {
                break;
            }
        }
        if was_vacant || self.is_cut {
            Ok(())
        } else {
            Err("it is told that nobody leads, and somebody always did".into())
        }
    }

    fn check_answer(&self, asked: Nanos, response: &LeaderResponse) -> Result<(), Finding> {
        let (revision, kv) = parts_of(response)?;
        let place = self.states.iter().rposition(|state| state.from <= revision);
        let leader = place.and_then(|place| self.states[place].leader.as_ref());
        if leader == Some(kv) || (place.is_none() && self.is_cut) {
            return self.check_age(place, asked, kv);
        }
        let leader = leader.map_or("nobody".into(), describe);
        Err(finding!("it is told that {} leads at revision {revision}, where {leader} does", describe(kv)))
    }

    /// Checks that an observer has received every change that is older than `settle` at the end of the run.
    ///
    /// # Errors
    /// Describes what the observer has missed.
    pub fn knows(&self, at: Nanos, who: ClientId, settle: Nanos) -> Result<(), Finding> {
        let Some(State { leader: Some(kv), at: since, .. }) = self.states.back() else { return Ok(()) };
        let received = self.callers.get(&who).and_then(|call| call.last);
        if received == Some((kv.create_revision, kv.mod_revision)) || at < since + settle {
            return Ok(());
        }
        Err(finding!("it has not been told of {}, who has led for {} ms", describe(kv), (at - since) / 1_000_000))
    }
}

fn parts_of(response: &LeaderResponse) -> Result<(Revision, &KeyValue), Finding> {
    let header = response.header.as_ref().ok_or("an answer has no header")?;
    Ok((header.revision, response.kv.as_ref().ok_or("an answer has no key")?))
}

fn describe(kv: &KeyValue) -> String {
    format!("{} (created in revision {}, written in {})", show(&kv.key), kv.create_revision, kv.mod_revision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_core::proto::etcdserverpb::ResponseHeader;

    const MS: Nanos = 1_000_000;
    const WHO: ClientId = ClientId(7);
    const SETTLE: Nanos = 2_500 * MS;

    fn kv(key: &str, created: Revision, written: Revision) -> KeyValue {
        KeyValue { key: key.to_owned().into(), create_revision: created, mod_revision: written, ..KeyValue::default() }
    }

    /// `a` enters at 2 and proclaims at 4 and 5, `b` enters at 3; `a` resigns at 6, and `b` at 7, each 10 s after the
    /// other.
    fn two_lead() -> Leading {
        let mut leading = Leading::default();
        let puts = [kv("a", 2, 2), kv("b", 3, 3), kv("a", 2, 4), kv("a", 2, 5)];
        for (revision, kv) in (2..).zip(puts) {
            leading.changes(at(revision), revision, EventType::Put, &kv);
        }
        leading.changes(at(6), 6, EventType::Delete, &kv("a", 0, 6));
        leading.changes(at(7), 7, EventType::Delete, &kv("b", 0, 7));
        leading
    }

    fn at(revision: Revision) -> Nanos {
        revision.unsigned_abs() * 10_000 * MS
    }

    fn response(revision: Revision, kv: KeyValue) -> LeaderResponse {
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        LeaderResponse { header, kv: Some(kv) }
    }

    /// Checks these responses to an observer, each with its header revision, after a compaction at
    /// `compacted` has overtaken its watcher.
    fn observed(compacted: Revision, responses: &[(Revision, KeyValue)]) -> Result<(), String> {
        let mut leading = two_lead();
        leading.asks(0, WHO);
        leading.overtaken(WHO, compacted);
        leading.overtaken(ClientId(8), 9);
        responses.iter().try_for_each(|(revision, kv)| {
            let response = response(*revision, kv.clone());
            leading.observed(WHO, &response).map_err(|finding| finding.to_string())
        })
    }

    #[test]
    fn an_answer_is_the_leader_of_its_revision() {
        let checked = |revision, kv| {
            let response = response(revision, kv);
            let mut leading = two_lead();
            leading.asks(at(2), WHO);
            leading.answered(at(9), WHO, Some(&response))
        };
        assert_eq!(checked(2, kv("a", 2, 2)), Ok(()));
        assert_eq!(checked(3, kv("a", 2, 2)), Ok(()), "who enters later does not lead");
        assert_eq!(checked(5, kv("a", 2, 5)), Ok(()));
        assert_eq!(checked(6, kv("b", 3, 3)), Ok(()));
        for (revision, wrong) in [(5, kv("a", 2, 4)), (6, kv("a", 2, 5)), (3, kv("b", 3, 3)), (7, kv("b", 3, 3))] {
            assert!(
                checked(revision, wrong).expect_err("wrong").to_string().contains("it is told that"),
                "at {revision}"
            );
        }
    }

    #[test]
    fn a_leadership_that_ended_before_the_call_is_not_reported() {
        let checked = |asked| {
            let mut leading = two_lead();
            leading.asks(asked, WHO);
            let response = response(5, kv("a", 2, 5));
            (leading.observed(WHO, &response), leading.answered(at(9), WHO, Some(&response)))
        };
        assert_eq!(checked(at(6)), (Ok(()), Ok(())), "it may have been so");
        let (observed, answered) = checked(at(6) + 2 * MS);
        for error in [observed.expect_err("b leads"), answered.expect_err("b leads")] {
            assert!(error.to_string().contains("written in 5), which was over 2 ms before it asked"), "{error}");
        }
    }

    #[test]
    fn no_leader_is_reported_only_if_there_was_none_during_the_call() {
        let checked = |asked| {
            let mut leading = two_lead();
            leading.asks(asked, WHO);
            leading.answered(at(9), WHO, None)
        };
        assert_eq!((checked(at(8)), checked(at(3))), (Ok(()), Ok(())), "nobody leads from 7 on");
        let mut leading = two_lead();
        leading.changes(at(8), 8, EventType::Put, &kv("c", 8, 8));
        let mut checked = |asked| {
            leading.asks(asked, WHO);
            leading.answered(at(9), WHO, None)
        };
        assert_eq!((checked(at(7) + 1), checked(0)), (Ok(()), Ok(())), "and did not until 8, nor before 2");
        assert!(checked(at(8) + 1).expect_err("c leads").to_string().contains("nobody leads, and somebody always did"));
    }

    #[test]
    fn an_observer_receives_all_that_a_leader_proclaims_and_later_leaders() {
        let all = [(2, kv("a", 2, 2)), (4, kv("a", 2, 4)), (9, kv("a", 2, 5)), (6, kv("b", 3, 3))];
        assert_eq!(observed(0, &all), Ok(()));
        assert_eq!(observed(0, &all[1..]), Ok(()), "it may come late");
        assert_eq!(observed(0, &all[3..]), Ok(()), "even for the next leader");
        let [first, _, third, next] = all.clone();
        let missed = |compacted| observed(compacted, &[first.clone(), third.clone()]);
        assert!(missed(2).expect_err("4").contains("was never told of \"a\" (created in revision 2, written in 4)"));
        assert_eq!(missed(3), Ok(()), "its watcher was overtaken by a compaction");
        assert!(observed(0, &[first, next]).expect_err("4 and 5").contains("was never told of"));
    }

    #[test]
    fn an_observer_receives_no_leader_too_early_twice_or_out_of_order() {
        let error = |responses: &[(Revision, KeyValue)]| observed(0, responses).expect_err("wrong");
        assert!(error(&[(5, kv("b", 3, 3))]).contains("leads from 6 on"));
        assert!(error(&[(9, kv("b", 3, 4))]).contains("never led"));
        assert!(error(&[(4, kv("a", 2, 4)), (4, kv("a", 2, 4))]).contains("after 2 4"));
        assert!(error(&[(6, kv("b", 3, 3)), (9, kv("a", 2, 5))]).contains("after 3 3"));
    }

    #[test]
    fn an_observer_of_a_converged_cluster_knows_the_leader() {
        let mut leading = two_lead();
        leading.asks(0, WHO);
        assert_eq!(leading.knows(at(9), WHO, SETTLE), Ok(()), "nobody leads");
        leading.changes(at(9), 8, EventType::Put, &kv("c", 8, 8));
        assert_eq!(leading.knows(at(9) + 2_499 * MS, WHO, SETTLE), Ok(()), "that is news");
        let knows = |leading: &Leading| leading.knows(at(9) + 2_500 * MS, WHO, SETTLE);
        assert!(knows(&leading).expect_err("c leads").to_string().contains("has not been told of \"c\""));
        leading.observed(WHO, &response(8, kv("c", 8, 8))).expect("right");
        assert_eq!(knows(&leading), Ok(()));
    }
}
