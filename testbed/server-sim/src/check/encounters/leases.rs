//! What the faults did to a program's leases and locks.

use bytes::Bytes;
use detcd_core::KeyRange;
use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::types::Revision;
use detcd_sim::history::{Nanos, Outcome};

use super::story::{Effect, Harm};
use super::{Call, Coverage, Encounters};
use crate::check::leases::{Expired, Place, without_id};
use crate::check::mistakes::REACT_WITHIN;
use crate::check::names::{self, quoted};
use crate::check::served::Watch;
use crate::host::world::SECOND;
use crate::operations::{conditions, executed_ranges, key_ranges, kvs, operations, would_return};

fn is_refused_keepalive(call: &Call, id: i64) -> bool {
    matches!(call.response(), Some(Response::LeaseKeepAlive(it)) if it.id == id && it.ttl <= 0)
}

/// Returns whether a call gives up the lease or its keys, as a cleanup does. A program that is done with a lease has
/// nothing left to handle.
fn is_release(call: &Call, expired: &Expired) -> bool {
    let deletes_own =
        |(keys, is_write): &(KeyRange, bool)| *is_write && expired.lease.keys.iter().any(|key| keys.contains(key));
    let has_put = operations(&call.request).iter().any(|it| matches!(it, Op::RequestPut(_)));
    matches!(call.request, Request::LeaseRevoke(_)) || !has_put && key_ranges(&call.request).iter().any(deletes_own)
}

/// Returns whether the outcome of a call shows that the lease is gone.
fn reveals(call: &Call, expired: &Expired) -> bool {
    let is_own = |key: &Bytes| expired.lease.keys.contains(key);
    match (&call.request, call.end.as_ref().map(|(_, outcome)| outcome)) {
        _ if is_release(call, expired) => false,
        (request, Some(Outcome::Failed(Status::LeaseNotFound))) => {
            operations(request).iter().any(|it| matches!(it, Op::RequestPut(put) if put.lease == expired.id))
        }
        (_, Some(Outcome::Ok(Response::LeaseTimeToLive(it)))) => it.id == expired.id && it.ttl < 0,
        (request, Some(Outcome::Ok(response))) if expired.lease.clients.contains(&call.client) => {
            match (request, response) {
                (Request::Range(range), Response::Range(found)) => is_own(&range.key) && found.count == 0,
                (_, Response::Txn(txn)) => !txn.succeeded && conditions(request).iter().any(|it| is_own(&it.key)),
                _ => is_refused_keepalive(call, expired.id),
            }
        }
        _ => is_refused_keepalive(call, expired.id),
    }
}

fn ended_at(call: &Call) -> Nanos {
    call.end.as_ref().map_or(Nanos::MAX, |(at, _)| *at)
}

impl Encounters {
    pub(super) fn effects_on_leases(&self) -> Vec<Effect> {
        self.served.leases.expired.iter().filter_map(|expired| self.effect_on_lease(expired)).collect()
    }

    /// Returns whether a reply or an event has shown the expiry to any of the program's connections.
    pub(super) fn is_seen(&self, expired: &Expired) -> bool {
        self.calls_since(expired).any(|call| reveals(call, expired))
            || self.served.watches.values().any(|watch| self.has_shown(watch, expired))
            || expired.lease.versions.values().any(|kv| self.is_found_missing(expired, kv))
    }

    /// Returns whether a read or a comparison has missed a key that the expiry has deleted, before it was put again.
    fn is_found_missing(&self, expired: &Expired, kv: &KeyValue) -> bool {
        let mut later = self.served.revisions.range(expired.after + 1..).flat_map(|(_, (_, events))| kvs(events));
        let restored = later.find(|it| it.key == kv.key && it.version > 0);
        let absence = expired.after + 1..restored.map_or(Revision::MAX, |it| it.mod_revision);
        self.calls_since(expired).filter(|call| !is_release(call, expired)).any(|call| {
            let Some(response) = call.response() else { return false };
            // A transaction reads the state before its own write.
            let current = response.header().map_or(0, |it| it.revision) - Revision::from(call.written().is_some());
            let mut compared = conditions(&call.request).iter().map(|it| KeyRange::new(&it.key, &it.range_end));
            let is_compared = absence.contains(&current) && compared.any(|keys| keys.contains(&kv.key));
            is_compared
                || executed_ranges(&call.request, response).into_iter().any(|(range, found)| {
                    let revision = if range.revision > 0 { range.revision } else { current };
                    absence.contains(&revision) && would_return(range, found, kv)
                })
        })
    }

    /// Returns whether a reply or an event has shown the expiry to the lease's own client.
    fn is_seen_by_owner(&self, expired: &Expired) -> bool {
        // The next contender watches the key, too, and may share the connection.
        let has_rival = expired.places.iter().any(|place| place.before.is_some());
        let is_own = |watch: &Watch| !has_rival && expired.lease.clients.contains(&watch.client);
        self.calls_since(expired).any(|call| reveals(call, expired))
            || self.served.watches.values().any(|watch| is_own(watch) && self.has_shown(watch, expired))
    }

    /// Returns the calls after an expiry, up to that of the next lease with the same ID.
    fn calls_since(&self, expired: &Expired) -> impl DoubleEndedIterator<Item = &Call> {
        let next = self.served.leases.expired.iter().find(|it| it.id == expired.id && it.at > expired.at);
        let until = next.map_or(Nanos::MAX, |it| it.at);
        self.served.calls.values().filter(move |call| ended_at(call) >= expired.at && call.at < until)
    }

    fn has_shown(&self, watch: &Watch, expired: &Expired) -> bool {
        let deleted_at = expired.after + 1;
        watch.first <= deleted_at
            && expired.lease.keys.iter().any(|it| self.served.has_delivered(watch, it, deleted_at))
    }

    /// A program that ends before its next keepalive has not handled the expiry.
    pub(super) fn note_unseen_expiry(&self, expired: &Expired, coverage: &mut Coverage) {
        let has_owner = expired.lease.is_renewed || !expired.places.is_empty();
        let is_seen = if has_owner { self.is_seen_by_owner(expired) } else { self.is_seen(expired) };
        let name = match expired.places.first() {
            Some(Place { lock, behind: None, .. }) => format!("its lease to the holder of {}", names::lock(lock)),
            Some(Place { lock, .. }) => format!("its lease to a waiter for {}", names::lock(lock)),
            None if expired.lease.directory.is_empty() => "a lease without keys".into(),
            None => quoted(&expired.lease.directory),
        };
        coverage.note("no reply showed the expiry of {}", name, is_seen);
    }

    /// A lock is at risk only while a rival has it. One whose lease the same fault has ended does not count.
    pub(super) fn note_takeover(&self, expired: &Expired, coverage: &mut Coverage) {
        let leases = &self.served.leases;
        let causes = self.causes_of_expiry(expired);
        let is_spared = |key: &Bytes, created_after: Revision| {
            let mut with_key =
                leases.expired.iter().filter(|it| it.after >= created_after && it.lease.keys.contains(key));
            with_key.next().is_none_or(|it| self.causes_of_expiry(it) != causes)
        };
        for place in expired.places.iter().filter(|place| place.behind.is_none()) {
            let later = self.served.revisions.range(expired.after + 1..).flat_map(|(_, (_, events))| kvs(events));
            let mut contenders =
                later.filter(|kv| kv.version == 1 && leases.lock_keys.get(&kv.key) == Some(&place.lock));
            let is_taken = place.before.as_ref().is_some_and(|key| is_spared(key, expired.after))
                || contenders.any(|kv| is_spared(&kv.key, kv.mod_revision));
            coverage.note(
                "nobody took over {} after its holder's lease had expired",
                names::lock(&place.lock),
                is_taken,
            );
        }
    }

    fn effect_on_lease(&self, expired: &Expired) -> Option<Effect> {
        let Expired { at, ref lease, .. } = *expired;
        let early_s = expired.early_by() / SECOND;
        // A lease that is never renewed is meant to expire.
        let is_kept = lease.is_renewed
            || !expired.places.is_empty()
            || self.served.calls.values().any(|call| is_refused_keepalive(call, expired.id));
        let causes = self.causes_of_expiry(expired);
        if early_s == 0 && !is_kept && causes.is_empty() {
            return None;
        }
        let early = if early_s > 0 { format!(" {early_s} s early,") } else { String::new() };
        let mut text = format!("{} expired{early} at {}{}", names::lease(expired), self.time(at), self.cause(&causes));
        let mut sort = "expired leases";
        let mut harm = Harm::Slight;
        match expired.places.first() {
            Some(place) => {
                sort = "lost locks";
                harm = Harm::Likely;
                text += &self.after_lost_place(expired, place);
            }
            None if lease.keys.is_empty() => {}
            None if let Some(key) = lease.keys.iter().find(|key| !self.is_restored(expired, key)) => {
                let key = if Some(key) == expired.key() { "that key".into() } else { quoted(key) };
                text += &format!(", which deleted {key}; it was not created again");
                harm = if is_kept { Harm::Lasting } else { Harm::Possible };
            }
            None => text += ", and its keys were created again",
        }
        let (sequel, reaction) = if is_kept { self.reaction(expired) } else { (String::new(), Harm::Unlikely) };
        let reaction = if lease.keys.is_empty() { reaction.min(Harm::Possible) } else { reaction };
        Some(Effect { at, text: text + &sequel, sort, harm: harm.max(reaction), fault: self.episode(&causes) })
    }

    /// Returns whether a key was created again after its lease had expired. It may have the new lease's ID in its name.
    fn is_restored(&self, expired: &Expired, key: &Bytes) -> bool {
        let stem = without_id(key, expired.id);
        let mut later = self.served.revisions.range(expired.after + 1..).flat_map(|(_, (_, events))| kvs(events));
        later.any(|kv| kv.version == 1 && (kv.key == key || without_id(&kv.key, kv.lease) == stem))
    }

    /// Says who has taken over a holder's lock, or whether a waiter has kept waiting.
    fn after_lost_place(&self, expired: &Expired, place: &Place) -> String {
        let lock = names::lock(&place.lock);
        let later = self.served.revisions.range(expired.after + 1..).map(|(_, it)| it);
        let mut changes = later.flat_map(|(at, events)| kvs(events).map(move |kv| (*at, kv)));
        let Some(ahead) = &place.behind else {
            let is_of_lock = |key| self.served.leases.lock_keys.get(key) == Some(&place.lock);
            let created = changes.find(|(_, kv)| kv.version == 1 && is_of_lock(&kv.key));
            let successor = match (&place.before, created) {
                (Some(next), _) => format!(", which passed to {}", quoted(next)),
                (None, Some((at, kv))) => {
                    format!(", which was acquired again at {} (it {})", self.time(at), names::change_of(kv, &place.key))
                }
                (None, None) => String::new(),
            };
            let lock = if place.lock == place.key { "that lock".into() } else { format!("the lock {lock}") };
            return format!(", so its holder lost {lock}{successor}");
        };
        let mut text = format!(", which deleted the key of a candidate that was waiting for {lock}");
        let watches = || self.served.watches.values().filter(|it| it.keys == KeyRange::One(ahead.clone()));
        let since = watches().map(|it| it.at).rfind(|at| *at <= expired.at);
        let watch = since.and_then(|since| watches().find(|it| it.at >= since && it.broken.is_none()));
        if let Some(watch) = watch.filter(|it| it.ended.is_none_or(|(end, _)| end > expired.at)) {
            match changes.find(|(_, kv)| kv.key == ahead && kv.version == 0 && kv.mod_revision < watch.next) {
                Some((at, _)) => {
                    text += &format!("; it kept waiting without a key, and its turn came at {}", self.time(at))
                }
                None if watch.ended.map_or(self.now, |(at, _)| at) < expired.at + REACT_WITHIN => {}
                None => text += "; it kept waiting without a key",
            }
        }
        text
    }

    /// Says whether the program has learned of an expiry, and what it did until it took a new lease.
    fn reaction(&self, expired: &Expired) -> (String, Harm) {
        let later = || self.calls_since(expired);
        let is_own = |call: &Call| expired.lease.clients.contains(&call.client);
        let report = later().filter(|call| reveals(call, expired)).min_by_key(|call| ended_at(call));
        let reported_at = report.map_or(Nanos::MAX, ended_at);
        let mut grants = later().filter(|call| matches!(call.response(), Some(Response::LeaseGrant(_))));
        let grant = grants.find(|call| is_own(call) || call.at >= reported_at);
        let mut harm = match (grant, report) {
            (Some(_), _) => Harm::Slight,
            (None, Some(_)) => Harm::Likely,
            (None, None) if self.now < expired.at + 2 * SECOND => Harm::Possible,
            (None, None) => Harm::Lasting,
        };
        let mut text = String::new();
        let mut meanwhile = later().take_while(|call| grant.is_none_or(|grant| call.op < grant.op));
        let lacks_lock = |revision| self.served.lost_lock(expired, revision).is_some();
        if let Some(write) =
            meanwhile.find(|it| is_own(it) && self.served.unfenced_revision(it).is_some_and(lacks_lock))
        {
            text += &format!("; its client then made {}, which had no condition", names::call(write, &self.served));
            harm = harm.max(Harm::Suspect);
        }
        text += &match report {
            None if self.is_seen_by_owner(expired) => "; a watch showed the expiry to its client".into(),
            None => "; no reply showed the expiry to its client".into(),
            Some(call) if is_refused_keepalive(call, expired.id) => {
                format!("; a keepalive reported the expiry at {}", self.time(reported_at))
            }
            Some(call) => format!("; {} showed the expiry", names::call(call, &self.served)),
        };
        let mut refused = later().filter(|call| is_refused_keepalive(call, expired.id));
        if let Some((first, last)) = refused.next().zip(refused.next_back())
            && ended_at(first) + REACT_WITHIN <= last.at
        {
            text += &format!(", but its client kept renewing it until {}", self.time(last.at));
            harm = Harm::Lasting;
        }
        text.extend(grant.map(|grant| format!("; a new lease was granted at {}", self.time(grant.at))));
        (text, harm)
    }
}
