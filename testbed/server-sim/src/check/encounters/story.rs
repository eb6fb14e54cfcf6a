//! Says in plain words what the faults did to a program's calls, and what the program did next.

use std::collections::BTreeSet;

use bytes::Bytes;
use detcd_core::KeyRange;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::types::Revision;
use detcd_sim::history::{MS, Nanos, OpId, Outcome, WatcherId};
use detcd_sim::scenario::FaultKind::*;

use super::{Call, Encounters, Lease, Watch};
use crate::operations::{key_ranges, operations, written_revision};

const SENTENCES_MAX: usize = 10;
/// How many later calls are searched for a retry.
const FOLLOWERS_MAX: usize = 1_000;

#[derive(Clone, Debug)]
pub(crate) struct Sentence {
    pub at: Nanos,
    pub text: String,
    pub(super) harm: Harm,
    /// The index of the fault that caused it.
    pub(super) fault: Option<usize>,
}

/// How likely it is that the program has gone wrong here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    Unlikely,
    Possible,
    Likely,
}

pub(crate) fn seconds(at: Nanos) -> String {
    format!("{}.{:03} s", at / MS / 1_000, at / MS % 1_000)
}

/// Keeps the most harmful sentences, and among equals the latest.
pub(super) fn select(mut sentences: Vec<Sentence>) -> Vec<Sentence> {
    sentences.sort_by_key(|it| std::cmp::Reverse((it.harm, it.at)));
    sentences.truncate(SENTENCES_MAX);
    sentences.sort_by_key(|it| it.at);
    sentences
}

fn quoted(bytes: &[u8]) -> String {
    format!("\"{}{}\"", bytes[..bytes.len().min(60)].escape_ascii(), if bytes.len() > 60 { "…" } else { "" })
}

fn named(keys: &KeyRange) -> String {
    let is_one = matches!(keys, KeyRange::One(_));
    format!("{}{}", if is_one { "" } else { "the keys from " }, quoted(keys.start()))
}

fn change(kv: &KeyValue) -> String {
    match kv.version {
        0 => format!("deleted {}", quoted(&kv.key)),
        _ => format!("set {} to {}", quoted(&kv.key), quoted(&kv.value)),
    }
}

impl Call {
    fn subject(&self) -> String {
        let keys = key_ranges(&self.request).first().map(|(keys, _)| named(keys)).unwrap_or_default();
        let what = match &self.request {
            Request::Range(range) if range.serializable => format!("serializable read of {keys}"),
            Request::Range(_) => format!("read of {keys}"),
            Request::Put(_) => format!("put of {keys}"),
            Request::DeleteRange(_) => format!("deletion of {keys}"),
            Request::Txn(_) if keys.is_empty() => "transaction".into(),
            Request::Txn(_) => format!("transaction on {keys}"),
            other => format!("{} call", other.name().replace('_', " ")),
        };
        format!("the {what} at {}", seconds(self.at))
    }

    fn response(&self) -> Option<&Response> {
        if let Some((_, Outcome::Ok(response))) = &self.end { Some(response) } else { None }
    }

    fn written(&self) -> Option<Revision> {
        written_revision(self.response()?)
    }

    fn has_written(&self, kv: &KeyValue) -> bool {
        operations(&self.request).iter().any(|operation| match operation {
            Op::RequestPut(put) => kv.version > 0 && put.key == kv.key && (put.ignore_value || put.value == kv.value),
            Op::RequestDeleteRange(it) => kv.version == 0 && KeyRange::new(&it.key, &it.range_end).contains(&kv.key),
            _ => false,
        })
    }
}

impl Encounters {
    pub(super) fn sentences(&self) -> Vec<Sentence> {
        let mut explained: BTreeSet<Revision> = self.served.calls.values().filter_map(Call::written).collect();
        let mut all =
            Vec::from_iter(self.served.calls.iter().filter_map(|(op, it)| self.of_call(*op, it, &mut explained)));
        let mut resumers = BTreeSet::new();
        all.extend(self.served.watches.iter().filter_map(|(id, watch)| self.of_watch(*id, watch, &mut resumers)));
        all.extend(self.leases.iter().filter_map(|(id, lease)| self.of_lease(*id, lease)));
        all
    }

    fn kv_at(&self, revision: Revision) -> Option<&KeyValue> {
        self.served.revisions.get(&revision)?.1.first()?.kv.as_ref()
    }

    /// Names a fault, for the end of a clause.
    fn cause(&self, index: Option<usize>) -> String {
        let Some(fault) = index.map(|index| &self.faults[&index]) else { return String::new() };
        let machine = fault.machine.map(|machine| format!(" {machine}")).unwrap_or_default();
        format!(" (fault: {}{machine})", fault.episode.kind.name())
    }

    /// `explained` has the revisions whose call is known.
    fn of_call(&self, op: OpId, call: &Call, explained: &mut BTreeSet<Revision>) -> Option<Sentence> {
        let ended_at = call.end.as_ref().map_or(self.contact?, |(at, _)| *at);
        let fault = call.struck_by.or_else(|| self.cluster_fault_near(call.at, ended_at));
        let sentence =
            |harm, text| Some(Sentence { at: call.at, text: format!("{} {text}", call.subject()), harm, fault });
        let kind = call.struck_by.map(|index| self.faults[&index].episode.kind);
        let cause = self.cause(fault);
        if let Some((revision, key)) = self.missed_by(call) {
            let text = format!("was stale{cause}: it missed the change of {} at revision {revision}", quoted(&key));
            return sentence(Harm::Likely, text);
        }
        match &call.end {
            _ if fault.is_none() || matches!(call.request, Request::LeaseKeepAlive(_)) => return None,
            None => return sentence(Harm::Unlikely, format!("was still unanswered at the end{cause}")),
            Some((_, Outcome::Unknown)) => {}
            Some(_) => return None,
        }
        let revisions =
            self.served.revisions.range(call.after + 1..).take(FOLLOWERS_MAX).map(|(revision, _)| *revision);
        let is_own = |it: &Revision| !explained.contains(it) && self.kv_at(*it).is_some_and(|kv| call.has_written(kv));
        let own = revisions.filter(|_| kind != Some(LostRequest)).find(is_own);
        explained.extend(own);
        let effect = own.and_then(|it| Some(format!(" (it {} at revision {it})", change(self.kv_at(it)?))));
        let text = match (effect, kind) {
            (Some(effect), Some(LostReply)) => format!("committed{effect}, but its reply was lost"),
            (Some(effect), _) => format!("committed{effect}, but got no reply{cause}"),
            (None, Some(LostReply)) => "took effect, but its reply was lost".into(),
            (None, Some(LostRequest)) => "was lost, and failed with a timeout".into(),
            (None, _) => format!("failed{cause}"),
        };
        let (sequel, harm) = self.sequel(op, call, own);
        sentence(harm.max(if kind == Some(LostReply) { Harm::Possible } else { Harm::Unlikely }), text + &sequel)
    }

    /// Says how the program went on after a call without a reply, which has created the revision `own`, if any.
    fn sequel(&self, op: OpId, call: &Call, own: Option<Revision>) -> (String, Harm) {
        let later = self.served.calls.range(op..).skip(1).take(FOLLOWERS_MAX).map(|(_, it)| it);
        let later = later.filter(|it| it.end.as_ref().is_some_and(|(_, outcome)| *outcome != Outcome::Unknown));
        let retry = later.clone().find(|it| it.request == call.request);
        let result = retry.map(|retry| match (&retry.end, retry.written().filter(|_| own.is_some())) {
            (Some((_, Outcome::Ok(Response::Txn(txn)))), _) if !txn.succeeded => "failed its compare".into(),
            (Some((_, Outcome::Failed(status))), _) => format!("failed with \"{}\"", status.message()),
            (_, Some(again)) => format!("took effect a second time, at revision {again}"),
            _ => "succeeded".to_string(),
        });
        let mut text = match retry.zip(result) {
            Some((retry, result)) => format!("; the retry at {} {result}", seconds(retry.at)),
            None => "; the same request did not succeed later".into(),
        };
        let Some(key) = own.and_then(|it| self.kv_at(it)).map(|kv| &kv.key) else { return (text, Harm::Unlikely) };
        if retry.is_some_and(|retry| retry.written().is_some()) {
            return (text, Harm::Likely);
        }
        let mut writes = later.filter_map(|it| Some((it, self.kv_at(it.written()?).filter(|kv| kv.key == key)?)));
        text.extend(writes.next().map(|(it, kv)| format!("; a call at {} then {}", seconds(it.at), change(kv))));
        (text, if retry.is_some() { Harm::Likely } else { Harm::Possible })
    }

    /// `resumers` has the watchers that an earlier sentence has covered up to their creation or their compaction.
    fn of_watch(&self, id: WatcherId, first: &Watch, resumers: &mut BTreeSet<WatcherId>) -> Option<Sentence> {
        let (at, compacted) = first.broken.filter(|(_, compacted)| compacted.is_none() || !resumers.contains(&id))?;
        let fault = self.fault_near(at, at, &[WatchCut, WatchCompact]);
        let cancelled = |revision| format!("was cancelled, because history was compacted at revision {revision}");
        let end = compacted.map_or("was cut".into(), cancelled);
        let mut text =
            format!("watcher {} on {} {end} at {}{}", id.0, named(&first.keys), seconds(at), self.cause(fault));
        let mut since = at;
        let mut harm = if compacted.is_some() { Harm::Possible } else { Harm::Unlikely };
        // A client that gave up on a stalled member has resumed the watch before that member saw it end.
        let mut earlier = self.served.watches.range(id..).skip(1).map(|(_, it)| it).take_while(|it| it.at < at);
        if earlier.any(|it| it.keys == first.keys && it.from == first.next && it.next > it.from) {
            return None;
        }
        loop {
            let is_resumer = |it: &Watch| it.keys == first.keys && it.at >= since;
            let next = self.served.watches.range(id..).skip(1).find(|(id, it)| is_resumer(it) && resumers.insert(**id));
            let read = self.read_of(&first.keys, since).filter(|read| next.is_none_or(|(_, it)| *read <= it.at));
            text.extend(read.map(|read| format!("; its keys were read at {}", seconds(read))));
            let until = next.map_or(Revision::MAX, |(_, it)| it.first);
            let missed = Vec::from_iter(self.served.missed(first, until));
            match next.map(|(id, it)| (id.0, seconds(it.at), it.from)) {
                Some((id, at, 0)) => text += &format!("; watcher {id} resumed it at {at} without a start revision"),
                Some((id, at, from)) => text += &format!("; watcher {id} resumed it at {at} from revision {from}"),
                None => text += "; it was never resumed",
            }
            if let Some((at, Some(revision))) = next.and_then(|(_, it)| it.broken) {
                since = at;
                harm = Harm::Possible;
                text += &format!(", but {}", cancelled(revision));
                continue;
            }
            if let Some((at, KeyValue { key, .. })) = missed.first().filter(|_| read.is_none() || next.is_none()) {
                let more =
                    if missed.len() > 1 { format!(" and {} later ones", missed.len() - 1) } else { String::new() };
                text += &format!(", and missed the change of {} at {}{more}", quoted(key), seconds(*at));
                harm = Harm::Likely;
            }
            return Some(Sentence { at, text, harm, fault });
        }
    }

    /// Returns the time of the first successful read of `keys` since then.
    fn read_of(&self, keys: &KeyRange, since: Nanos) -> Option<Nanos> {
        let covers = |(read, is_write): &(KeyRange, bool)| !is_write && read.contains(keys.start());
        let mut later = self.served.calls.values().filter(|call| call.at >= since && call.response().is_some());
        later.find(|call| key_ranges(&call.request).iter().any(covers)).map(|call| call.at)
    }

    fn of_lease(&self, id: i64, lease: &Lease) -> Option<Sentence> {
        let (at, key): (Nanos, &Bytes) = lease.ended_at.zip(lease.keys.first())?;
        let fault = self.fault_near(at, at, &[WithheldKeepalives, LeaseExpiry]);
        let cause = self.cause(fault);
        let mut text = format!("lease {id:x} expired at {}{cause}, which deleted {}", seconds(at), quoted(key));
        let mut harm = if fault.is_some() { Harm::Possible } else { Harm::Unlikely };
        let later = self.served.revisions.values().filter(|(time, _)| *time >= at);
        let mut kvs = later.flat_map(|(time, events)| events.iter().flat_map(|it| &it.kv).map(move |kv| (*time, kv)));
        if let Some((time, _)) = kvs.find(|(_, kv)| kv.key == key && kv.version == 1 && kv.lease != id) {
            text += &format!("; that key was created again at {}, without this lease", seconds(time));
        }
        let is_refused =
            |it: &&Call| matches!(it.response(), Some(Response::LeaseKeepAlive(it)) if it.id == id && it.ttl <= 0);
        let refused =
            Vec::from_iter(self.served.calls.values().filter(is_refused).filter_map(|call| Some(call.end.as_ref()?.0)));
        match refused[..] {
            [] => text += "; no keepalive has reported that to its holder",
            [first, .., last] if last - first >= crate::check::mistakes::REACT_WITHIN => {
                let first = seconds(first);
                let last = seconds(last);
                text += &format!(
                    "; a keepalive reported the expiry at {first}, but its holder kept renewing it until {last}"
                );
                harm = Harm::Likely;
            }
            [first, ..] => text += &format!("; a keepalive reported the expiry at {}", seconds(first)),
        }
        Some(Sentence { at, text, harm, fault })
    }
}
