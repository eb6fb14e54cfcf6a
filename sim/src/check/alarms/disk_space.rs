//! Decides which requests a full disk explains, and when (contract, section 1.5 Full disk).
//!
//! * A member reports a full disk only if that disk has refused it an allocation.
//! * A write fails with "no space left on device" only while some member reports that, or while a leader may still
//!   believe such a report.
//! * Only a leader decides that. A follower forwards the write, even if its own disk is full, unless it has an alarm.
//! * A deletion, a compaction or a revocation fails only if a leader has also used up the reserve in its WAL.

use std::time::Duration;

use detcd_core::proto::detcdpeer::refused::Reason;
use detcd_core::{DiskAction, Instant, NodeStatus, Role, StoreView};

use super::Demand;
use crate::check::Finding;
use crate::check::cluster_model::MemberModel;
use crate::history::Nanos;
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, PeerFrame};

/// An upper bound on the WAL space that a few deletions take. The last sixteenth of a segment is not theirs.
pub(in crate::check) const DELETION_BYTES_MAX: u64 = 1 << 10;

/// A member in its current incarnation.
#[derive(Debug, Default)]
struct Member {
    is_up: bool,
    leads: bool,
    /// When it last led, had an alarm and a full disk, or received a leader's refusal for lack of space.
    decided_at: Option<Nanos>,
    was_refused: bool,
    /// The space after its last WAL write, in that segment.
    wal_free_bytes: u64,
    is_full: bool,
    has_alarm: bool,
    /// Whether it leads, and may lack the WAL space for a deletion.
    lacks_wal_space: bool,
    /// Whether it may believe that a peer's disk is full.
    has_report: bool,
    /// Its clock in the first step after the last such report can have arrived.
    reports_ended_at: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct DiskSpace {
    members: PerMachine<Member>,
    message_life: Nanos,
    /// The last time at which a member reported a full disk, may have believed so, and led without WAL space.
    full_at: Nanos,
    believed_at: Option<Nanos>,
    lacked_wal_space_at: Option<Nanos>,
}

impl DiskSpace {
    pub fn new(machines: usize, message_life: Nanos) -> DiskSpace {
        let members = PerMachine::new(machines, |_| Member::default());
        DiskSpace { members, message_life, full_at: 0, believed_at: None, lacked_wal_space_at: None }
    }

    /// Extends the times of all conditions that hold `now`. Call it before and after one of them may change.
    fn extend(&mut self, now: Nanos) {
        if self.members.iter().any(|member| member.is_full) {
            self.full_at = now;
            self.members.iter_mut().for_each(|it| (it.has_report, it.reports_ended_at) = (it.is_up, None));
        }
        if self.members.iter().any(|member| member.is_full || member.has_report && member.leads) {
            self.believed_at = Some(now);
        }
        if self.members.iter().any(|member| member.lacks_wal_space) {
            self.lacked_wal_space_at = Some(now);
        }
    }

    pub fn crashed(&mut self, now: Nanos, machine: MachineId) {
        self.extend(now);
        self.members[machine] = Member::default();
    }

    pub fn opened(&mut self, now: Nanos, machine: MachineId) {
        self.extend(now);
        // A report that is still in flight may reach it.
        let has_report = self.believed_at.is_some() && now <= self.full_at + self.message_life;
        self.members[machine] = Member { is_up: true, has_report, ..Member::default() };
    }

    pub fn stepped(
        &mut self,
        now: Nanos,
        machine: MachineId,
        model: &MemberModel,
        view: &StoreView,
    ) -> Result<(), Finding> {
        let NodeStatus { is_disk_full, role, last, durable, .. } = model.status;
        if self.members[machine].leads != (role == Role::Leader) {
            self.extend(now);
            self.members[machine].leads = role == Role::Leader;
        }
        let leads = role == Role::Leader || model.status_before.role == Role::Leader;
        let had_alarm = self.members[machine].has_alarm;
        self.members[machine].has_alarm = is_disk_full && !view.alarms().is_empty();
        if leads || had_alarm || self.members[machine].has_alarm {
            self.members[machine].decided_at = Some(now);
        }
        if !self.members[machine].was_refused {
            return if is_disk_full { Err("reports a full disk, which has refused it nothing".into()) } else { Ok(()) };
        }
        self.extend(now);
        let member = &mut self.members[machine];
        let needed_bytes = model.config.as_ref().map_or(0, |config| config.wal_segment_bytes) / 16 + DELETION_BYTES_MAX;
        member.is_full = is_disk_full;
        // Entries that are not written yet take an unknown part of the space.
        member.lacks_wal_space = leads && (member.wal_free_bytes < needed_bytes || durable < last);
        self.extend(now);
        Ok(())
    }

    pub fn io(&mut self, now: Nanos, machine: MachineId, model: &MemberModel, event: IoEvent<'_>) {
        let member = &mut self.members[machine];
        match event {
            IoEvent::Received { frame: PeerFrame::ForwardReply { refusal: Some(Reason::NoSpace), .. }, .. } => {
                member.decided_at = Some(now)
            }
            IoEvent::DiskDone { is_refused: true, .. } => member.was_refused = true,
            IoEvent::DiskIssued { action: DiskAction::Append { file, offset, bytes }, disk, .. }
                if file.ends_with(".wal") =>
            {
                member.wal_free_bytes = disk.size_of(file).unwrap_or(0).saturating_sub(offset + bytes.len() as u64);
            }
            IoEvent::StepEnded(end) if member.has_report && now > self.full_at + self.message_life => {
                // A report expires at the first tick after an election timeout, by this member's clock.
                let lifetime =
                    model.config.as_ref().map_or(Duration::ZERO, |it| it.election_timeout + it.heartbeat_interval);
                if end.now > *member.reports_ended_at.get_or_insert(end.now) + lifetime && end.wakeup > end.now {
                    self.extend(now);
                    self.members[machine].has_report = self.full_at == now;
                }
            }
            _ => {}
        }
    }

    /// Checks that a full disk explains the refusal of a request that has been pending `since`.
    pub fn check_refusal(
        &mut self,
        machine: MachineId,
        since: Nanos,
        now: Nanos,
        demand: Demand,
    ) -> Result<(), &'static str> {
        self.extend(now);
        let member = &self.members[machine];
        match demand {
            Demand::Nothing => Err("it writes nothing"),
            _ if self.believed_at < Some(since) => Err("no disk was full while it was pending"),
            _ if !member.leads && !member.has_alarm && member.decided_at < Some(since) => {
                Err("it is a follower, and no leader has refused that")
            }
            Demand::Relief if self.lacked_wal_space_at < Some(since) => {
                Err("it frees space, and the leader's WAL has some")
            }
            _ => Ok(()),
        }
    }
}
