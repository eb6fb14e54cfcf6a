//! What the faults did to a program's calls.

use detcd_core::KeyRange;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::types::Revision;
use detcd_sim::history::Outcome;
use detcd_sim::scenario::FaultKind::{LostReply, LostRequest};
use detcd_sim::sorted::SortedSet;
use detcd_sim::zero::Zero;

use super::story::{Effect, Harm};
use super::{Call, Encounters, Symptom};
use crate::check::names::{self, quoted, seconds};
use crate::check::served::NEIGHBOURS_MAX;
use crate::operations::{key_ranges, operations};

fn has_written(call: &Call, kv: &KeyValue) -> bool {
    operations(&call.request).iter().any(|operation| match operation {
        Op::RequestPut(put) => kv.version > 0 && put.key == kv.key && (put.ignore_value || put.value == kv.value),
        Op::RequestDeleteRange(it) => kv.version == 0 && KeyRange::new(&it.key, &it.range_end).contains(&kv.key),
        _ => false,
    })
}

/// Returns the revision as of which a call was answered.
fn answered_at(call: &Call) -> Option<Revision> {
    Some(call.response()?.header()?.revision)
}

fn describe_retry(retry: &Call, zero: Zero) -> String {
    let result = match &retry.end {
        Some((_, Outcome::Ok(Response::Txn(txn)))) if !txn.succeeded => "failed its compare".into(),
        Some((_, Outcome::Failed(status))) => format!("failed with \"{}\"", status.message()),
        _ => retry.written().map_or("succeeded".into(), |revision| format!("committed at revision {revision}")),
    };
    format!("; the same request at {} {result}", zero.time(retry.at))
}

impl Encounters {
    pub(super) fn effects_on_calls(&self) -> Vec<Effect> {
        let mut explained: SortedSet<Revision> = self.served.calls.values().filter_map(Call::written).collect();
        let with_keys = self.served.leases.expired.iter().filter(|it| it.key().is_some());
        explained.extend(with_keys.map(|it| it.after + 1));
        self.served.calls.values().filter_map(|call| self.effect_on_call(call, &mut explained)).collect()
    }

    pub(super) fn last_error(&self) -> Option<String> {
        let (call, status) = self.served.calls.values().rev().find_map(|call| Some((call, call.status?)))?;
        Some(format!("{} failed with \"{}\"", names::call(call, &self.served), status.message()))
    }

    /// `explained` has the revisions whose cause is known.
    fn effect_on_call(&self, call: &Call, explained: &mut SortedSet<Revision>) -> Option<Effect> {
        let (symptom, causes) = self.symptom_of_call(call)?;
        let fault = self.episode(&causes)?;
        let cause = self.cause(&causes);
        let effect = |sort, (text, harm)| {
            let text = format!("{} {text}", names::call(call, &self.served));
            Some(Effect { at: call.at, text, sort, harm, fault: Some(fault) })
        };
        if let Some((revision, key)) = self.missed_by(call) {
            let text = format!("was stale{cause}: it missed the change of {} at revision {revision}", quoted(&key));
            return effect("stale reads", (text, Harm::Possible));
        }
        match &call.end {
            None => return effect("unanswered calls", (format!("had no reply by the end{cause}"), Harm::Unlikely)),
            Some((at, _)) if symptom == Symptom::CallDelayed => {
                return effect("delayed calls", (format!("took {}{cause}", seconds(at - call.at)), Harm::Slight));
            }
            Some(_) if matches!(call.request, Request::LeaseKeepAlive(_)) => {
                return effect("failed keepalives", (format!("failed{cause}"), Harm::Slight));
            }
            Some((_, Outcome::Unknown)) => {}
            Some(_) => {
                let error = call.status.map(|status| format!(" with \"{}\"", status.message())).unwrap_or_default();
                return effect("failed calls", self.after_failure(call, &format!("was refused{error}{cause}")));
            }
        }
        let revisions = (call.after + 1..=self.served.revision()).take(NEIGHBOURS_MAX);
        let unexplained = revisions.filter(|revision| fault.kind != LostRequest && !explained.contains(revision));
        let own = unexplained.filter_map(|it| self.served.changes(it).next()).find(|kv| has_written(call, kv));
        explained.extend(own.map(|kv| kv.mod_revision));
        match (own, fault.kind) {
            (Some(own), LostReply) => effect("lost replies", self.after_commit(call, own, "its reply was lost")),
            (Some(own), _) => effect("lost replies", self.after_commit(call, own, &format!("got no reply{cause}"))),
            (None, LostReply) => {
                let (text, harm) = self.after_failure(call, "took effect, but its reply was lost");
                effect("lost replies", (text, harm.max(Harm::Possible)))
            }
            (None, LostRequest) => effect("failed calls", self.after_failure(call, "was lost, and timed out")),
            (None, _) => effect("failed calls", self.after_failure(call, &format!("failed{cause}"))),
        }
    }

    /// Returns the calls that arrived after `call`, and have a definite outcome.
    fn followers(&self, call: &Call) -> impl Iterator<Item = &Call> {
        let later = self.served.calls.range(call.op..).skip(1).take(NEIGHBOURS_MAX).map(|(_, it)| it);
        later.filter(|it| it.end.as_ref().is_some_and(|(_, outcome)| *outcome != Outcome::Unknown))
    }

    /// Describes a call that has changed no key, and what the program did next.
    fn after_failure(&self, call: &Call, what: &str) -> (String, Harm) {
        if let Some(retry) = self.followers(call).find(|it| it.request == call.request) {
            return (format!("{what}{}", describe_retry(retry, self.served.zero)), Harm::Slight);
        }
        let keys = key_ranges(&call.request);
        let is_alike = |it: &&Call| it.request.name() == call.request.name() && key_ranges(&it.request) == keys;
        match self.followers(call).filter(|it| it.response().is_some()).find(is_alike) {
            Some(it) => (format!("{what}; a similar call succeeded at {}", self.time(it.at)), Harm::Slight),
            None => (format!("{what}; no similar call succeeded later"), Harm::Unlikely),
        }
    }

    /// Describes a call that has made the change `own` without a reply, and what the program did next. The order of
    /// events is that of their revisions, since a request may be delayed past its retry.
    fn after_commit(&self, call: &Call, own: &KeyValue, loss: &str) -> (String, Harm) {
        let revision = own.mod_revision;
        let subject = key_ranges(&call.request).first().map(|(keys, _)| keys.start().clone()).unwrap_or_default();
        let change = |kv: &KeyValue| names::change_of(kv, &subject);
        let retry = self.followers(call).find(|it| it.request == call.request);
        let touches = |it: &&Call| key_ranges(&it.request).iter().any(|(keys, _)| keys.contains(&own.key));
        let undone = |first, second| {
            let kv = self.served.undone_between(first, second)?;
            Some(format!(", and so undid revision {}, which {}", kv.mod_revision, change(kv)))
        };
        let is_next_round = |it: &Call| it.written().is_some_and(|again| undone(revision, again).is_some());
        let retry = retry.filter(|it| !is_next_round(it) || !self.served.is_routine(call));
        if let Some(retry) = retry
            && let Some(earlier) = answered_at(retry).filter(|it| *it < revision)
        {
            let retry = describe_retry(retry, self.served.zero);
            let text = format!("was delayed, and {loss}{retry}; then the first one committed, at revision {revision}");
            let undone = undone(earlier, revision);
            return undone.map_or((text.clone(), Harm::Possible), |it| (text + &it, Harm::Suspect));
        }
        let mut text = format!("committed (it {} at revision {revision}), but {loss}", change(own));
        if let Some(retry) = retry
            && let Some(again) = retry.written()
        {
            let at = self.time(retry.at);
            text += &format!("; the same request at {at} took effect a second time, at revision {again}");
            let undone = undone(revision, again);
            return undone.map_or((text.clone(), Harm::Possible), |it| (text + &it, Harm::Suspect));
        }
        let overtaken_at = self.followers(call).filter_map(Call::written).min();
        if call.struck_by.is_none()
            && let Some(undone) = overtaken_at.and_then(|first| undone(first - 1, revision))
        {
            let text = format!("was delayed, and {loss}; it committed after a later call, at revision {revision}");
            return (text + &undone, Harm::Suspect);
        }
        let is_overtaken_by = |it: &&Call| {
            matches!(it.request, Request::DeleteRange(_)) && answered_at(it).is_some_and(|at| at < revision)
        };
        if let Some(deletion) = self.followers(call).filter(touches).find(is_overtaken_by) {
            let at = self.time(deletion.at);
            return (format!("was delayed, and {loss}; it committed after the deletion at {at}"), Harm::Suspect);
        }
        text += &retry.map(|retry| describe_retry(retry, self.served.zero)).unwrap_or_default();
        let later = Vec::from_iter(self.followers(call).filter(|it| answered_at(it) >= Some(revision)).filter(touches));
        let write = |it: &&Call| Some((it.at, self.served.changes(it.written()?).find(|kv| kv.key == own.key)?));
        match (later.iter().find_map(write), later.first()) {
            (Some((at, kv)), _) => text += &format!("; a call at {} then {}", self.time(at), change(kv)),
            _ if retry.is_some() => {}
            (None, Some(read)) => text += &format!("; the key was read at {}", self.time(read.at)),
            (None, None) => return (text + "; no later call has read or written the key", Harm::Lasting),
        }
        (text, Harm::Possible)
    }
}
