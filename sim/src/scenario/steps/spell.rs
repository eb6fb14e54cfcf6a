//! Writes requests as the commands of steps, for the shrinker. Each request is destructured without `..`, so that a
//! new field is a compile error here.

use bytes::Bytes;
use detcd_core::accounts::prefix_range;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_core::proto::etcdserverpb::compare::TargetUnion;
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op};

use super::command::ALARMS;
use super::keys::{COMPARE_TARGETS, FILTERS, KEYWORDS, OPERATORS, ORDERS, SORT_TARGETS};
use crate::scenario::{JOINS_MAX, NODES_MAX};

/// Formats microseconds in the largest unit that keeps them whole.
pub fn spell_duration(us: u64) -> String {
    let units = [("s", 1_000_000), ("ms", 1_000)];
    let (unit, length) = units.into_iter().find(|(_, length)| us.is_multiple_of(*length)).unwrap_or(("us", 1));
    format!("{}{unit}", us / length)
}

fn word(bytes: &[u8]) -> String {
    let spell = |byte: &u8| match byte.is_ascii_alphanumeric() || b"/-_+:".contains(byte) {
        true => char::from(*byte).to_string(),
        false => format!("\\x{byte:02x}"),
    };
    let text: String = bytes.iter().map(spell).collect();
    if text.is_empty() || text.starts_with("--") || KEYWORDS.contains(&&*text) { format!("'{text}'") } else { text }
}

fn switch(flag: &str, is_set: bool) -> String {
    if is_set { format!(" {flag}") } else { String::new() }
}

fn number(flag: &str, value: i64) -> String {
    switch(&format!("{flag}={value}"), value != 0)
}

fn range(key: &Bytes, end: &Bytes) -> String {
    match (&key[..], &end[..]) {
        (_, b"") => word(key),
        (b"\0", b"\0") => "'' --prefix".into(),
        ([_, ..], b"\0") => format!("{} --from-key", word(key)),
        ([_, ..], _) if prefix_range(key.clone()).1 == end => format!("{} --prefix", word(key)),
        _ => format!("{} {}", word(key), word(end)),
    }
}

fn get(request: &pb::RangeRequest) -> Option<String> {
    let pb::RangeRequest {
        ref key,
        ref range_end,
        limit,
        revision,
        sort_order,
        sort_target,
        serializable,
        keys_only,
        count_only,
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    } = *request;
    let parts = [
        format!("get {}", range(key, range_end)),
        number("--rev", revision),
        number("--limit", limit),
        switch(&format!("--order={}", ORDERS.get(sort_order as usize)?), sort_order != 0),
        switch(&format!("--sort-by={}", SORT_TARGETS.get(sort_target as usize)?), sort_target != 0),
        switch("--consistency=s", serializable),
        switch("--keys-only", keys_only),
        switch("--count-only", count_only),
        number("--min-mod-rev", min_mod_revision),
        number("--max-mod-rev", max_mod_revision),
        number("--min-create-rev", min_create_revision),
        number("--max-create-rev", max_create_revision),
    ];
    Some(parts.concat())
}

fn delete(request: &pb::DeleteRangeRequest) -> String {
    let pb::DeleteRangeRequest { ref key, ref range_end, prev_kv } = *request;
    format!("del {}{}", range(key, range_end), switch("--prev-kv", prev_kv))
}

/// Names the machine of a member of the core level, whose ID is that machine's number.
fn member(id: u64) -> Option<String> {
    (1..=NODES_MAX + JOINS_MAX).contains(&id).then(|| format!("m{id}"))
}

/// Returns the position of `item` in `seen`, counted from 1, and adds it if it is new.
fn ordinal<T: PartialEq>(seen: &mut Vec<T>, item: T) -> usize {
    1 + seen.iter().position(|other| *other == item).unwrap_or_else(|| {
        seen.push(item);
        seen.len() - 1
    })
}

/// Spells the requests of one run.
#[derive(Debug, Default)]
pub struct Speller {
    /// Whether values and lease IDs are kept. Otherwise they are numbered from 1, and values only keep their sizes.
    pub is_exact: bool,
    values: Vec<Bytes>,
    leases: Vec<i64>,
}

impl Speller {
    /// Returns the command that sends `request`, if there is one.
    pub fn request(&mut self, request: &Request) -> Option<String> {
        Some(match *request {
            Request::Range(ref it) => get(it)?,
            Request::Put(ref it) => self.put(it),
            Request::DeleteRange(ref it) => delete(it),
            Request::Txn(ref it) => self.txn(it)?,
            Request::Compact(pb::CompactionRequest { revision, physical }) => {
                format!("compact {revision}{}", switch("--physical", physical))
            }
            Request::LeaseGrant(pb::LeaseGrantRequest { ttl, id }) => {
                format!("lease grant {ttl}{}", number("--id", self.lease(id)))
            }
            Request::LeaseRevoke(pb::LeaseRevokeRequest { id }) => format!("lease revoke {}", self.lease(id)),
            Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id }) => {
                format!("lease keep-alive --once {}", self.lease(id))
            }
            Request::LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id, keys }) => {
                format!("lease timetolive {}{}", self.lease(id), switch("--keys", keys))
            }
            Request::LeaseLeases(pb::LeaseLeasesRequest {}) => "lease list".into(),
            Request::Status(pb::StatusRequest {}) => "endpoint status".into(),
            Request::HashKv(pb::HashKvRequest { revision }) => format!("endpoint hashkv{}", number("--rev", revision)),
            Request::Defragment(pb::DefragmentRequest {}) => "defrag".into(),
            Request::MoveLeader(pb::MoveLeaderRequest { target_id }) => format!("move-leader {}", member(target_id)?),
            Request::MemberList(pb::MemberListRequest { linearizable }) => {
                format!("member list{}", switch("--consistency=s", !linearizable))
            }
            // The URLs follow from the machine.
            Request::MemberAdd(pb::MemberAddRequest { peer_ur_ls: _, is_learner, id }) => {
                format!("member add {}{}", member(id)?, switch("--learner", is_learner))
            }
            Request::MemberRemove(pb::MemberRemoveRequest { id }) => format!("member remove {}", member(id)?),
            Request::MemberPromote(pb::MemberPromoteRequest { id }) => format!("member promote {}", member(id)?),
            Request::Alarm(pb::AlarmRequest { action, member_id, alarm }) => match action.try_into().ok()? {
                AlarmAction::Get => "alarm list".into(),
                AlarmAction::Deactivate => "alarm disarm".into(),
                AlarmAction::Activate => {
                    format!("alarm raise {} {}", ALARMS.get((alarm as usize).checked_sub(1)?)?, member(member_id)?)
                }
            },
            _ => return None,
        })
    }

    /// Returns the command that creates this watcher.
    pub fn watch(request: &pb::WatchCreateRequest) -> String {
        // A step has one watcher on its stream, which needs no ID.
        let pb::WatchCreateRequest {
            ref key,
            ref range_end,
            start_revision,
            progress_notify,
            ref filters,
            prev_kv,
            watch_id: _,
            fragment,
        } = *request;
        let parts = [
            format!("watch {}", range(key, range_end)),
            number("--rev", start_revision),
            switch("--prev-kv", prev_kv),
            switch("--progress-notify", progress_notify),
            switch("--fragment", fragment),
            (0..).zip(FILTERS).map(|(filter, flag)| switch(flag, filters.contains(&filter))).collect(),
        ];
        parts.concat()
    }

    fn lease(&mut self, id: i64) -> i64 {
        if self.is_exact || id == 0 { id } else { ordinal(&mut self.leases, id) as i64 }
    }

    fn put(&mut self, request: &pb::PutRequest) -> String {
        let pb::PutRequest { ref key, ref value, lease, prev_kv, ignore_value, ignore_lease } = *request;
        let value = match self.is_exact || value.is_empty() {
            true => word(value),
            false => format!("v{} --size={}", ordinal(&mut self.values, value.clone()), value.len()),
        };
        let parts = [
            format!("put {} {value}", word(key)),
            number("--lease", self.lease(lease)),
            switch("--prev-kv", prev_kv),
            switch("--ignore-value", ignore_value),
            switch("--ignore-lease", ignore_lease),
        ];
        parts.concat()
    }

    fn txn(&mut self, pb::TxnRequest { compare, success, failure }: &pb::TxnRequest) -> Option<String> {
        let clauses: [(&str, Option<Vec<String>>); 3] = [
            ("if", compare.iter().map(|compare| self.compare(compare)).collect()),
            ("then", success.iter().map(|op| self.op(op)).collect()),
            ("else", failure.iter().map(|op| self.op(op)).collect()),
        ];
        clauses.into_iter().try_fold("txn".to_string(), |text, (keyword, parts)| {
            let parts = parts?;
            Some(text + &switch(&format!("{keyword} {}", parts.join(" and ")), !parts.is_empty()))
        })
    }

    fn op(&mut self, pb::RequestOp { request }: &pb::RequestOp) -> Option<String> {
        match request.as_ref()? {
            Op::RequestRange(it) => get(it),
            Op::RequestPut(it) => Some(self.put(it)),
            Op::RequestDeleteRange(it) => Some(delete(it)),
            Op::RequestTxn(it) => Some(self.txn(it)? + " end"),
        }
    }

    fn compare(&mut self, compare: &pb::Compare) -> Option<String> {
        let pb::Compare { result, target, ref key, ref range_end, ref target_union } = *compare;
        let operand = match target_union.as_ref()? {
            TargetUnion::Version(n) | TargetUnion::CreateRevision(n) | TargetUnion::ModRevision(n) => n.to_string(),
            TargetUnion::Lease(id) => self.lease(*id).to_string(),
            TargetUnion::Value(value) => word(value),
        };
        let end = if range_end.is_empty() { String::new() } else { format!("..{}", word(range_end)) };
        let target = COMPARE_TARGETS.get(target as usize)?;
        Some(format!("{target}({}{end}) {} {operand}", word(key), OPERATORS.get(result as usize)?))
    }
}
