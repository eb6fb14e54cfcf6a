//! Leases (contract, section 1.3).

use std::time::Duration;

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::LeaseId;
use detcd_core::{Instant, Note, StoreView};

use super::claim::{Applied, Output, Part, Table, only, set};
use super::facts::Facts;

pub const PARTS: &[Part] = &[calls, expiry];

const TTL_S: i64 = 2;
const LEASES: &str = r#"
nodes = 3
phases = { faults_ms = 7000 }
workload = { ops_per_second = 12, lease_ttl_s = 2, mix = { lease = 1, others = 0 } }
faults = [{ kind = "restart", place = "leader", at_ms = 4000, duration_ms = 300 }]
"#;

const LATE_REVOCATIONS: &str = "
nodes = 1
phases = { faults_ms = 8000 }
workload = { ops_per_second = 10, mix = { lease_reuse = 1, others = 0 } }
";

fn has_ended(facts: &Facts, view: &StoreView, id: i64) -> bool {
    facts.lease_terms.contains_key(&LeaseId(id))
        && [view, &facts.view].iter().all(|it| it.lease_ttl_s(LeaseId(id)).is_none())
}

fn calls(table: &mut Table) {
    table.select("leases", LEASES);
    table
        .requires("1.3 KeepAlive", "A keepalive of an existing lease gets TTL 0.")
        .response(|_, _, response| set(&mut variant!(Response::LeaseKeepAlive, response).ttl, 0));
    table.forbids("1.3 KeepAlive", "A lease that has ended is renewed.").response(|facts, op, response| {
        let renewal = variant!(Response::LeaseKeepAlive, response);
        renewal.ttl = TTL_S;
        only(has_ended(facts, &op.view, renewal.id))
    });
    table.requires("1.3 TimeToLive", "The remaining TTL is rounded up.").response(|_, _, response| {
        let time = variant!(Response::LeaseTimeToLive, response);
        time.ttl += 1;
        only(time.granted_ttl > 0)
    });
    table.forbids("1.3 TimeToLive", "A lease that has ended has TTL 0 instead of -1.").response(
        |facts, op, response| {
            let time = variant!(Response::LeaseTimeToLive, response);
            time.ttl = 0;
            time.granted_ttl = TTL_S;
            only(has_ended(facts, &op.view, time.id))
        },
    );
    table
        .requires("1.3 Revoke; 2 NotFound", "A revocation does not find an existing lease.")
        .fail(Status::LeaseNotFound, |_, op| only(matches!(op.request, Request::LeaseRevoke(_))));

    table.select("serializability", LATE_REVOCATIONS);
    let rules = "1.3 Revoke; 2 NotFound";
    table.forbids(rules, "A lease that has ended is revoked.").succeed(Status::LeaseNotFound, |facts, op| {
        only(has_ended(facts, &op.view, variant!(Request::LeaseRevoke, &op.request).id))?;
        Some(Response::LeaseRevoke(Default::default()))
    });

    table.select("responses", LEASES);
    table
        .requires("1.3 Leases", "The list lacks its last lease.")
        .read(|_, response| variant!(Response::LeaseLeases, response).leases.pop().map(drop));
    table.forbids("1.3 Leases", "The list has a lease that has ended.").read(|facts, response| {
        let list = variant!(Response::LeaseLeases, response);
        let ended = facts.lease_terms.keys().find(|id| has_ended(facts, &facts.view, id.0))?;
        list.leases.push(pb::LeaseStatus { id: ended.0 });
        Some(())
    });
}

/// Finds the note of an expiry. An inherited lease was last granted or renewed by an earlier leader.
fn find_expiry(facts: &Facts, step: &Output, is_inherited: bool) -> Option<usize> {
    step.out.notes.iter().position(|note| match note {
        Note::LeaseExpired { lease, term } => (facts.lease_terms.get(lease) != Some(term)) == is_inherited,
        _ => false,
    })
}

fn omit_expiry(facts: &Facts, step: &mut Output, is_inherited: bool) -> Applied {
    let place = find_expiry(facts, step, is_inherited)?;
    step.out.notes.remove(place);
    Some(())
}

fn make_earlier(step: &mut Output, by: Duration) -> Applied {
    let elapsed = Duration::from_nanos(step.now.as_nanos()) - by;
    set(&mut step.now, Instant::default() + elapsed)
}

fn expiry(table: &mut Table) {
    table.select("leases", LEASES);
    table
        .requires("1.3 Expiry", "The leader proposes no expiry at the deadline.")
        .output(|facts, step| omit_expiry(facts, step, false));
    table.forbids("1.3 Expiry", "The leader proposes an expiry 10 ms early.").output(|facts, step| {
        find_expiry(facts, step, false)?;
        make_earlier(step, Duration::from_millis(10))
    });
    table
        .requires("1.3 Leader change", "A new leader does not expire a lease of its predecessor.")
        .output(|facts, step| omit_expiry(facts, step, true));
    table.forbids("1.3 Leader change", "A new leader adds no election timeout to a lease.").output(|facts, step| {
        find_expiry(facts, step, true)?;
        make_earlier(step, Duration::from_secs(1))
    });
}
