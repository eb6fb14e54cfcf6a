//! The complete replicated state, and the code that applies entries to it.

use std::sync::Arc;

use super::alarm::{Alarms, DISPUTE_BUMP, is_dispute};
use super::auth::Auth;
use super::command::{Command, MemberAction, MemberChange};
use super::lease::Leases;
use super::members::Members;
use super::mvcc::Mvcc;
use super::put::Put;
use super::record::Record;
use super::size::Size;
use super::standby::BUMPED_REVISION_MAX;
use super::txn;
use super::value_file::{ReadError, Unreadable};
use super::{Applied, Asker, LeaseChange};
use crate::config::{DISPUTES_SINCE, PROPORTIONAL_SWEEP_SINCE};
use crate::contract::{Request, Response, Status};
use crate::digest::Digest;
use crate::key_range::KeyRange;
use crate::proto::etcdserverpb as pb;
use crate::term_starts::TermStarts;
use crate::types::{ClusterId, LeaseId, LogIndex, NodeId, Revision};
use crate::voters::{BINDINGS_SINCE, Binding};

/// Returns a response header with only the revision set. The node adds the cluster ID, member ID and term.
pub(crate) fn header(revision: Revision) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..pb::ResponseHeader::default() })
}

/// The cluster-wide settings that the members have agreed on through the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Settled {
    /// The cluster version, which all members support.
    pub(crate) version: u64,
    /// The cluster incarnation ID; 0 before cluster version 2.
    pub(crate) founding: u64,
}

impl Default for Settled {
    fn default() -> Settled {
        Settled { version: 1, founding: 0 }
    }
}

/// Everything that is replicated. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub(crate) struct Store {
    pub(crate) cluster_id: ClusterId,
    pub(crate) settled: Settled,
    pub(crate) applied: LogIndex,
    pub(crate) mvcc: Mvcc,
    pub(crate) leases: Leases,
    pub(crate) alarms: Alarms,
    pub(crate) members: Members,
    pub(crate) auth: Arc<Auth>,
    /// Set from the seed of a standby on.
    pub(crate) standby: Option<Arc<pb::StandbyState>>,
    /// Only carried here: the node records it, and no entry reads it.
    pub(crate) term_starts: TermStarts,
}

impl Store {
    /// Applies the entry at `index`, which follows the last one.
    pub(crate) fn apply(&mut self, index: LogIndex, command: &Command<'_>, asker: Asker) -> Applied {
        assert_eq!(index, self.applied.next(), "entries are applied in order, each once");
        assert!(!self.mvcc.is_unloaded(), "an unloaded store is only ever replaced");
        let mut leases = Vec::new();
        let mut scanned_keys = 0;
        let result = match command {
            _ if let Err(refusal) = self.permits_entry(command) => Err(refusal),
            Command::Empty => Ok(self.member_list()),
            Command::ConfChange(change) => self.change_member(change),
            Command::Put(put) => self.put_alone(&put.put, asker),
            Command::Request(request) => self.request(request, asker, &mut leases, &mut scanned_keys),
        };
        self.end_entry(index);
        Applied { result, leases, scanned_keys }
    }

    /// Completes the entry at `index`, after its command was executed.
    pub(super) fn end_entry(&mut self, index: LogIndex) {
        // Every entry advances the applied index and the sweep, whatever its kind and outcome. Otherwise it would be
        // applied again after a restart (the planted bug entry-kind-skips-applied-index).
        self.applied = index;
        self.mvcc.sweep_for_entry(self.settled.version >= PROPORTIONAL_SWEEP_SINCE);
    }

    fn request(
        &mut self,
        request: &pb::InternalRaftRequest,
        asker: Asker,
        changes: &mut Vec<LeaseChange>,
        scanned_keys: &mut u64,
    ) -> Result<Response, Status> {
        if let Some(put) = &request.put {
            return self.put_alone(&Put::from(put), asker);
        }
        self.check_alarms(request)?;
        if let Some(delete) = &request.delete_range {
            let response = self.try_delete_range(delete, asker).map_err(ReadError::into_refusal)?;
            self.mvcc.commit();
            Ok(Response::DeleteRange(response))
        } else if let Some(txn) = &request.txn {
            txn::txn(self, txn, asker, scanned_keys).map(Response::Txn).map_err(ReadError::into_refusal)
        } else if let Some(compaction) = &request.compaction {
            self.mvcc.compact(compaction.revision)?;
            Ok(Response::Compact(pb::CompactionResponse { header: header(self.mvcc.revision()) }))
        } else if let Some(grant) = &request.lease_grant {
            self.grant(grant, changes)
        } else if let Some(revoke) = &request.lease_revoke {
            self.revoke(revoke, changes)
        } else if let Some(alarm) = &request.alarm {
            let alarms = self.change_alarms(alarm);
            Ok(Response::Alarm(pb::AlarmResponse { header: header(self.mvcc.revision()), alarms }))
        } else if let Some(update) = &request.member_update {
            self.members.update(NodeId(update.id), &update.peer_ur_ls)?;
            Ok(Response::MemberUpdate(pb::MemberUpdateResponse { header: header(0), members: self.member_vec() }))
        } else if let Some(standby) = &request.standby {
            self.change_standby(standby)
        } else if let Some(change) = &request.auth {
            let user = request.header.as_ref().map_or("", |header| &header.username);
            let mut response = Arc::make_mut(&mut self.auth).change(change, user, self.applied.next())?;
            *response.header_mut() = header(self.mvcc.revision());
            Ok(response)
        } else {
            if let Some(checkpoint) = &request.lease_checkpoint {
                self.checkpoint_leases(checkpoint, changes);
            }
            if let Some(sweep) = &request.sweep {
                self.mvcc.sweep(sweep.records);
            }
            if let Some(reached) = &request.quota_reached {
                self.quota_reached(reached);
            }
            if let Some(publish) = &request.cluster_member_attr_set
                && let Some(attributes) = &publish.member_attributes
            {
                self.members.publish(NodeId(publish.member_id), attributes);
                if publish.directory != 0 && self.members.has(NodeId(publish.member_id)) && !self.binds() {
                    self.members.set_directory(NodeId(publish.member_id), publish.directory);
                }
            }
            if let Some(pb::ClusterVersion { version, founding }) = request.cluster_version {
                self.bind_open_members(&request.bindings);
                let Settled { version: before, founding: first } = self.settled;
                self.settled =
                    Settled { version: before.max(version), founding: if first == 0 { founding } else { first } };
            }
            Ok(self.member_list())
        }
    }

    /// Returns this state without its records and leases. It has the same digests and logical sizes.
    pub(crate) fn unloaded(&self) -> Store {
        Store { mvcc: self.mvcc.unloaded(), leases: self.leases.unloaded(), ..self.clone() }
    }

    /// Returns how much of this state is in memory.
    pub(crate) fn size(&self) -> Size {
        Size {
            stored_bytes: if self.mvcc.is_unloaded() { 0 } else { self.mvcc.history.resident_bytes() },
            keys: self.mvcc.live_keys(),
            key_bytes: self.mvcc.live_key_bytes(),
            leases: self.leases.len() as u64,
        }
    }

    /// Returns whether only bound directories count ([`crate::voters`]).
    pub(crate) fn binds(&self) -> bool {
        self.settled.version >= BINDINGS_SINCE
    }

    /// Binds the members that have counted by their ID so far. Does nothing once the cluster has version 6.
    fn bind_open_members(&mut self, bindings: &[pb::DirectoryBinding]) {
        for binding in bindings {
            let id = NodeId(binding.member_id);
            if !self.binds() && self.members.has(id) && self.members.binding(id) == Binding::Open {
                self.members.set_directory(id, binding.directory);
            }
        }
    }

    /// Rejects a request that an active alarm blocks, or that a standby takes only from its source.
    pub(super) fn check_alarms(&self, request: &pb::InternalRaftRequest) -> Result<(), Status> {
        self.check_standby(request)?;
        self.alarms.admit(request)?;
        self.alarms.check_memory(self.settled.version, || Request::cost_bytes_of_entry(request) > 0)
    }

    /// Applies a put that is not part of a transaction.
    fn put_alone(&mut self, put: &Put<'_>, asker: Asker) -> Result<Response, Status> {
        if self.standby().is_some() {
            return Err(Status::Standby);
        }
        self.alarms.admit_put(put)?;
        self.alarms.check_memory(self.settled.version, || true)?;
        txn::check_put(self, put)?;
        let previous = self.put(put, asker);
        let response = self.put_response(previous);
        self.mvcc.commit();
        Ok(Response::Put(response))
    }

    /// Executes a put that passed [`txn::check_put`], as part of the current transaction. Returns the previous version
    /// if the response needs it.
    pub(crate) fn put(&mut self, put: &Put<'_>, asker: Asker) -> Option<Record> {
        let value = (!put.ignore_value).then_some(put.value);
        let lease = (!put.ignore_lease).then_some(put.lease);
        let (previous, former_lease) = self.mvcc.put(put.key, value, lease).unzip();
        let former_lease = former_lease.unwrap_or(0);
        let new_lease = lease.unwrap_or(former_lease);
        self.leases.attach(put.key, former_lease, new_lease);
        previous.filter(|_| put.prev_kv && asker == Asker::Waits)
    }

    /// Like [`Store::put`], outside a step, where a value that the put keeps has not been fetched.
    pub(crate) fn try_put(&mut self, put: &Put<'_>, asker: Asker) -> Result<Option<Record>, Box<Unreadable>> {
        let kept = if put.ignore_value { self.previous_on_disk(put.key) } else { None };
        let _held = kept.map(Record::load).transpose()?;
        Ok(self.put(put, asker))
    }

    /// Builds the response to the put that was just executed. It is a separate function so that it is built in place.
    #[inline]
    pub(crate) fn put_response(&self, previous: Option<Record>) -> pb::PutResponse {
        let prev_kv = previous.map(|previous| previous.to_key_value());
        pb::PutResponse { header: header(self.mvcc.newest_revision()), prev_kv }
    }

    /// Executes a range deletion as part of the current transaction, and returns no previous values.
    pub(crate) fn delete_range(&mut self, request: &pb::DeleteRangeRequest) -> pb::DeleteRangeResponse {
        self.try_delete_range(request, Asker::IsElsewhere).expect("it reads no value")
    }

    /// Like [`Store::delete_range`], with the previous values if `asker` waits for them.
    pub(super) fn try_delete_range(
        &mut self,
        request: &pb::DeleteRangeRequest,
        asker: Asker,
    ) -> Result<pb::DeleteRangeResponse, ReadError> {
        let deleted = self.mvcc.delete_range(&KeyRange::new(&request.key, &request.range_end));
        for record in deleted.iter().filter(|record| record.lease() != 0) {
            self.leases.detach(record.key(), record.lease());
        }
        let returns_previous = request.prev_kv && asker == Asker::Waits;
        let returned = if returns_previous { &deleted[..] } else { &[] };
        let prev_kvs = returned.iter().map(Record::try_key_value).collect::<Result<_, _>>()?;
        let deleted = i64::try_from(deleted.len()).expect("fewer keys than 2^63");
        Ok(pb::DeleteRangeResponse { header: header(self.mvcc.newest_revision()), deleted, prev_kvs })
    }

    fn grant(&mut self, request: &pb::LeaseGrantRequest, changes: &mut Vec<LeaseChange>) -> Result<Response, Status> {
        let id = LeaseId(request.id);
        let ttl_s = request.ttl;
        self.leases.grant(id, ttl_s, self.applied.next())?;
        changes.push(LeaseChange::Granted { id, ttl_s });
        let header = header(self.mvcc.revision());
        Ok(Response::LeaseGrant(pb::LeaseGrantResponse { header, id: id.0, ttl: ttl_s, error: String::new() }))
    }

    /// Applies the leader's checkpoints of remaining lease TTLs, without creating a revision. Missing leases are
    /// skipped. Every other lease is reported in `changes` even if it is unchanged, because the leader waits for that.
    fn checkpoint_leases(&mut self, request: &pb::LeaseCheckpointRequest, changes: &mut Vec<LeaseChange>) {
        for checkpoint in &request.checkpoints {
            let id = LeaseId(checkpoint.id);
            self.leases.checkpoint(id, checkpoint.remaining_ttl, LogIndex(request.seen_index));
            if let Some(lease) = self.leases.get(id) {
                changes.push(LeaseChange::Checkpointed { id, remaining_s: lease.remaining_s });
            }
        }
    }

    /// The end of a dispute drops the holder's history, which clients may have seen. A bump makes them list again.
    fn change_alarms(&mut self, request: &pb::AlarmRequest) -> Vec<pb::AlarmMember> {
        let alarms = self.alarms.request(request);
        let ends_dispute = request.action == i32::from(pb::alarm_request::AlarmAction::Deactivate)
            && alarms.iter().any(|alarm| is_dispute(alarm.alarm, alarm.member_id));
        let may_bump = self.standby().is_none() && self.mvcc.revision() < BUMPED_REVISION_MAX;
        if ends_dispute && may_bump && self.settled.version >= DISPUTES_SINCE {
            self.bump_and_compact(DISPUTE_BUMP);
        }
        alarms
    }

    /// Makes clients list again and log in again, after a recovery that may have lost writes.
    pub(crate) fn bump_and_compact(&mut self, bump: Revision) {
        self.mvcc.bump_and_compact(bump);
        Arc::make_mut(&mut self.auth).bump(bump);
    }

    /// Revokes a lease and deletes its keys, in byte order and in one revision (contract, section 1.3;
    /// `scenarios/bugs/lease-delete-order`).
    pub(super) fn revoke(
        &mut self,
        request: &pb::LeaseRevokeRequest,
        changes: &mut Vec<LeaseChange>,
    ) -> Result<Response, Status> {
        let id = LeaseId(request.id);
        let lease = self.leases.revoke(id)?;
        for key in &lease.keys {
            let deleted = self.mvcc.delete_key(key);
            assert!(deleted.is_some_and(|record| record.lease() == id.0), "a lease holds the keys that hang on it");
        }
        self.mvcc.commit();
        changes.push(LeaseChange::Gone { id });
        Ok(Response::LeaseRevoke(pb::LeaseRevokeResponse { header: header(self.mvcc.revision()) }))
    }

    /// Raises a member's NOSPACE alarm, unless the store has shrunk below the quota since the entry was proposed.
    fn quota_reached(&mut self, reached: &pb::QuotaReached) {
        let (logical_bytes, _) = self.mvcc.logical_bytes();
        if logical_bytes.saturating_add(reached.cost_bytes) >= reached.quota_bytes {
            self.alarms.activate((pb::AlarmType::Nospace.into(), NodeId(reached.member_id)));
        }
    }

    fn change_member(&mut self, change: &MemberChange) -> Result<Response, Status> {
        self.members.apply(change, self.binds())?;
        let header = header(0);
        let members = self.member_vec();
        Ok(match change.action {
            MemberAction::AddVoter(_) | MemberAction::AddLearner(_) => {
                let member = members.iter().find(|member| member.id == change.node_id.0).cloned();
                Response::MemberAdd(pb::MemberAddResponse { header, member, members })
            }
            MemberAction::Promote => Response::MemberPromote(pb::MemberPromoteResponse { header, members }),
            MemberAction::Remove => Response::MemberRemove(pb::MemberRemoveResponse { header, members }),
            MemberAction::Update { .. } => Response::MemberUpdate(pb::MemberUpdateResponse { header, members }),
            MemberAction::Bind { .. } | MemberAction::Unbind => self.member_list(),
        })
    }

    fn member_vec(&self) -> Vec<pb::Member> {
        self.members.iter().cloned().collect()
    }

    /// Returns a member list response. Responses about the cluster leave the revision unset (contract, section 1).
    pub(crate) fn member_list(&self) -> Response {
        Response::MemberList(pb::MemberListResponse { header: header(0), members: self.member_vec() })
    }

    /// Returns the state digest, which is equal on all members at the same applied index.
    pub(crate) fn digest(&self) -> Digest {
        self.digests().into_iter().fold(self.scalars_digest(), |sum, (_, part)| sum.with(part))
    }

    pub(super) fn digests(&self) -> [(&'static str, Digest); 5] {
        [
            ("MVCC history", self.mvcc.digest()),
            ("leases", self.leases.digest()),
            ("alarms", self.alarms.digest()),
            ("member list", self.members.digest()),
            ("users, roles or tokens", self.auth.digest()),
        ]
    }

    /// Recomputes the state digest from the contents.
    pub(crate) fn recompute_digest(&self) -> Digest {
        let contents = self.mvcc.recompute_digest().with(self.leases.recompute_digest());
        let contents = contents.with(self.alarms.recompute_digest()).with(self.auth.recompute_digest());
        contents.with(self.members.recompute_digest()).with(self.scalars_digest())
    }

    fn scalars_digest(&self) -> Digest {
        let mut bytes = [0u8; 36];
        bytes[0..4].copy_from_slice(b"sto1");
        bytes[4..12].copy_from_slice(&self.cluster_id.0.to_le_bytes());
        bytes[12..20].copy_from_slice(&self.applied.0.to_le_bytes());
        bytes[20..28].copy_from_slice(&self.settled.version.to_le_bytes());
        bytes[28..36].copy_from_slice(&self.settled.founding.to_le_bytes());
        // At cluster version 1, hash only the fields that such members have, so that the digests match.
        let digest = Digest::of(if self.settled.version == 1 { &bytes[..20] } else { &bytes });
        self.standby.as_ref().map_or(digest, |standby| digest.with(standby.digest()))
    }
}
