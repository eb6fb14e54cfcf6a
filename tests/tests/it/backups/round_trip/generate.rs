//! Generates stores with extreme IDs, names and values, and with sizes around bbolt's page boundaries.

use bytes::Bytes;
use detcd_core::api::validate::{Proposal, propose};
use detcd_core::api::{Caller, Request};
use detcd_core::proto::authpb::{Permission, UserAddOptions};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::state_machine::{Command, StateMachine};
use detcd_core::types::{ClusterId, LeaseId};
use detcd_tests::differential::Prng;

use crate::backups::backup_of;

/// The password of root.
pub const PASSWORD: &str = "secret";
/// Its bcrypt hash at the lowest cost, in base64.
const PASSWORD_HASH: &str = "JDJhJDA0JGFiY2RlZmdoaWprbG1ub3BxcnN0dXUycjlPZkpuZkNzZG5lQVhBR0huUzRVcEZGUDhXSXJX";

/// The numbers of leaves in the bucket of keys, by seed. A branch page holds at most 123 children.
const LEAVES: [usize; 12] = [124, 0, 1, 247, 2, 123, 3, 125, 5, 122, 9, 124];
const LEASE_IDS: [i64; 10] = [5, -5, 1, -1, i64::MAX, i64::MIN, i64::MIN + 1, 1 << 32, -(1 << 32), 0x5f << 56];
/// Around the sizes at which three, two, one and no names fit into a branch page, and bbolt's maximum.
const NAME_BYTES: [usize; 12] = [0, 0, 0, 0, 200, 1_344, 1_345, 2_024, 2_025, 4_064, 4_065, 32_768];

/// Applies a client's request as root, and returns whether it succeeded.
pub fn apply(state: &mut StateMachine, request: Request) -> bool {
    let proposal = Proposal { id: 1, drawn_lease: LeaseId(1), lease_ttl_min_s: 1 };
    let entry = propose(request, &Caller::certified("root"), proposal).expect("it is a write");
    state.apply(state.applied().next(), &Command::from(entry)).result.is_ok()
}

/// Returns a put of a key that nothing deletes. etcd hashes a store without keys differently
/// (docs/reference/differences.md).
pub fn anchor() -> Request {
    Request::Put(pb::PutRequest { key: "anchor".into(), ..Default::default() })
}

/// Returns a request that changes a NOSPACE alarm.
pub fn alarm(action: pb::alarm_request::AlarmAction) -> Request {
    Request::Alarm(pb::AlarmRequest {
        action: action.into(),
        member_id: u64::MAX,
        alarm: pb::AlarmType::Nospace.into(),
    })
}

/// Returns the number of leaves in a backup that hold versions of keys.
fn leaves_of_keys(backup: &[u8]) -> usize {
    let number = |page: &[u8], at: usize| u32::from_le_bytes(page[at..at + 4].try_into().expect("four")) as usize;
    let (mut leaves, mut rest) = (0, backup);
    while !rest.is_empty() {
        let is_leaf = rest[8] == 2 && rest[10] > 0;
        // Only a revision has 17 or 18 bytes and starts with a zero.
        leaves += usize::from(is_leaf && matches!(number(rest, 24), 17 | 18) && rest[16 + number(rest, 20)] == 0);
        rest = &rest[4_096 * (1 + number(rest, 12))..];
    }
    leaves
}

/// The source of one round's requests.
pub struct Generator {
    pub prng: Prng,
    names: Vec<String>,
    leases: Vec<i64>,
}

impl Generator {
    pub fn new(seed: u64) -> Generator {
        let mut prng = Prng::new(seed, 0);
        let name = |prng: &mut Prng, number: u64| {
            let start = format!("{}{number}", prng.pick(&["a", "Z", " ", "é", "\u{1}", "\u{10ffff}"]));
            start.clone() + &"n".repeat(prng.pick(&NAME_BYTES).saturating_sub(start.len()))
        };
        let names = (0..1 + prng.below(14)).map(|number| name(&mut prng, number)).collect();
        // A leaf holds about 100 leases.
        let more = prng.pick(&[0, 0, 0, 90, 100, 250]);
        let leases = LEASE_IDS.into_iter().chain((0..more).map(|_| prng.below(u64::MAX) as i64 | 2)).collect();
        Generator { prng, names, leases }
    }

    /// Returns the store that the round with this seed starts from.
    pub fn store(&mut self, seed: u64) -> StateMachine {
        let mut state = StateMachine::genesis(ClusterId(1), &[]);
        let leaves = LEAVES[seed as usize % LEAVES.len()];
        if leaves == 0 {
            return state;
        }
        let mut requests = vec![anchor()];
        for id in self.leases.clone() {
            requests.extend(self.prng.chance(90).then(|| self.grant(id)));
        }
        for name in self.names.clone() {
            requests.extend(self.prng.chance(80).then(|| add_user(name.clone(), self.prng.chance(50))));
            requests.extend(self.prng.chance(80).then(|| Request::RoleAdd(pb::AuthRoleAddRequest { name })));
        }
        requests.extend((0..self.prng.below(4 * leaves.min(20) as u64)).map(|_| self.request(false)));
        for request in requests {
            apply(&mut state, request);
        }
        if self.prng.chance(40) {
            self.compact(&mut state);
            while state.view().is_sweeping() {
                state.apply(state.applied().next(), &Command::Empty);
            }
        }
        self.fill(&mut state, leaves);
        if seed > 0 {
            self.finish(&mut state);
        }
        state
    }

    /// Adds keys up to this number of leaves. The last leaf gets versions that a compaction removes.
    fn fill(&mut self, state: &mut StateMachine, leaves: usize) {
        let missing = leaves.saturating_sub(leaves_of_keys(&backup_of(state)));
        for number in 1..missing {
            let (key, value) = (format!("k{:03}", number % 200).into(), vec![b'v'; 4_020].into());
            apply(state, Request::Put(pb::PutRequest { key, value, ..Default::default() }));
        }
        for _ in 0..3 {
            apply(state, anchor());
        }
        assert!(missing < 2 || leaves_of_keys(&backup_of(state)) == leaves);
    }

    /// May leave a lease checkpointed, a compaction unfinished, an alarm active and authentication enabled.
    fn finish(&mut self, state: &mut StateMachine) {
        let checkpoints = vec![pb::LeaseCheckpoint { id: self.prng.pick(&self.leases), remaining_ttl: 3_000 }];
        let lease_checkpoint = Some(pb::LeaseCheckpointRequest { checkpoints, seen_index: u64::MAX });
        let entry = pb::InternalRaftRequest { lease_checkpoint, ..Default::default() };
        state.apply(state.applied().next(), &Command::from(entry));
        if self.prng.chance(25) {
            self.compact(state);
        }
        if self.prng.chance(10) {
            assert!(apply(state, alarm(pb::alarm_request::AlarmAction::Activate)));
        }
        if self.prng.chance(25) {
            let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
            let enable = Request::AuthEnable(pb::AuthEnableRequest {});
            for request in [add_user("root".into(), true), Request::UserGrantRole(grant), enable] {
                assert!(apply(state, request));
            }
        }
    }

    fn compact(&mut self, state: &mut StateMachine) {
        let revision = self.prng.between(1, state.view().revision());
        apply(state, Request::Compact(pb::CompactionRequest { revision, physical: false }));
    }

    /// Returns a write, which may fail. With `shrinks`, it mostly removes things, so that bbolt merges pages.
    pub fn request(&mut self, shrinks: bool) -> Request {
        let removal = if shrinks { 4 } else { 1 };
        let weights = [(8, 0), (2, 1), (1, 2), (1, 3), (2, 4), (2, 5), (removal, 6), (removal, 7), (removal, 8)];
        match self.prng.weighted(&weights) {
            0 => Request::Put(self.put()),
            1 => {
                let mut puts: Vec<pb::PutRequest> = (0..self.prng.below(6)).map(|_| self.put()).collect();
                puts.sort_by(|one, other| one.key.cmp(&other.key));
                puts.dedup_by(|one, other| one.key == other.key);
                let success = puts.into_iter().map(|put| pb::RequestOp { request: Some(Op::RequestPut(put)) });
                Request::Txn(pb::TxnRequest { success: success.collect(), ..Default::default() })
            }
            2 => {
                let id = self.prng.pick(&self.leases);
                self.grant(id)
            }
            3 => add_user(self.name(), false),
            4 => Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: self.name(), role: self.name() }),
            5 => {
                let perm =
                    Permission { perm_type: self.prng.pick(&[0, 1, 2]), key: self.key(), range_end: "\0".into() };
                Request::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: self.name(), perm: Some(perm) })
            }
            6 if self.prng.chance(50) => {
                Request::DeleteRange(pb::DeleteRangeRequest { key: self.key(), ..Default::default() })
            }
            6 => {
                let first = self.prng.below(200);
                let [key, range_end] = [first, first + self.prng.below(200)].map(|at| format!("k{at:03}").into());
                Request::DeleteRange(pb::DeleteRangeRequest { key, range_end, ..Default::default() })
            }
            7 => Request::LeaseRevoke(pb::LeaseRevokeRequest { id: self.prng.pick(&self.leases) }),
            _ if self.prng.chance(50) => Request::UserDelete(pb::AuthUserDeleteRequest { name: self.name() }),
            _ => Request::RoleDelete(pb::AuthRoleDeleteRequest { role: self.name() }),
        }
    }

    fn name(&mut self) -> String {
        self.names[self.prng.below(self.names.len() as u64) as usize].clone()
    }

    fn key(&mut self) -> Bytes {
        if self.prng.chance(70) {
            return format!("k{:03}", self.prng.below(200)).into();
        }
        vec![self.prng.pick(&[0, b'_', b't', 0xff]); self.prng.pick(&[1, 1, 2, 17, 4_096, 40_000])].into()
    }

    fn put(&mut self) -> pb::PutRequest {
        // A record of about this size fills one page, half a page, or two pages exactly.
        let base = self.prng.weighted(&[(6, 0), (1, 1_960), (2, 4_000), (1, 8_096)]);
        let value = vec![self.prng.pick(&[0, b'v', 0xff]); base + self.prng.below(60) as usize].into();
        let lease = if self.prng.chance(40) { self.prng.pick(&LEASE_IDS) } else { 0 };
        pb::PutRequest { key: self.key(), value, lease, ..Default::default() }
    }

    fn grant(&mut self, id: i64) -> Request {
        Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl: self.prng.pick(&[3_600, 1 << 31, 9_000_000_000]) })
    }
}

fn add_user(name: String, has_password: bool) -> Request {
    let hashed_password = if has_password { PASSWORD_HASH } else { "" }.to_owned();
    let options = Some(UserAddOptions { no_password: !has_password });
    Request::UserAdd(pb::AuthUserAddRequest { name, password: String::new(), options, hashed_password })
}
