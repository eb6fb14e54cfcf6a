//! Remembers the members whose history a quorum has contradicted (`histories.rs`).
//!
//! Such a member halts and stays silent, although it may have the only copy of acknowledged writes. To an operator it
//! looks like any member that is down, so the others report it. That lasts until it is removed, or until it has applied
//! the cluster's history beyond the conflict, which takes other data.
//!
//! An alarm would fail the probes, and a new kind of entry would need a cluster version. So each member keeps an empty
//! file for each report. The leader and each follower repeat their reports to each other, and one that knows a report
//! to be over says so. A report therefore survives on any one disk, and reaches members that were down or added later.

use std::collections::{BTreeMap, BTreeSet};

use crate::effect::{FileName, HaltReason, Outputs};
use crate::input::{DiskError, DiskReply, Listing};
use crate::node::marker_file::{MarkerChange, MarkerProgress};
use crate::node::member::Member;
use crate::peer::Body;
use crate::proto::detcdpeer as pb;
use crate::types::{DiskOp, LogIndex, NodeId};

/// The member ID and the index of a report follow this in the name of its file.
const FILE_PREFIX: &str = "member/wal/diverged-peer-";

/// A member, and an index at which its history was not the cluster's.
type Report = (NodeId, LogIndex);

/// The reports, and their files.
pub(crate) struct DivergedPeers {
    reports: BTreeMap<NodeId, LogIndex>,
    /// The reports whose files existed after the last completed change.
    files: BTreeSet<Report>,
    /// The report whose file is being created or removed.
    change: Option<(Report, MarkerChange)>,
}

impl DivergedPeers {
    /// Reads the reports from the listing of a data directory.
    pub(crate) fn find(listing: &Listing) -> DivergedPeers {
        let files: BTreeSet<Report> = listing.files.iter().filter_map(|(file, _)| parse_file_name(file)).collect();
        DivergedPeers { reports: files.iter().copied().collect(), files, change: None }
    }

    pub(super) fn first(&self) -> Option<NodeId> {
        self.reports.keys().next().copied()
    }

    fn all(&self) -> BTreeSet<Report> {
        self.reports.iter().map(|(member, index)| (*member, *index)).collect()
    }
}

fn file_name((member, index): Report) -> FileName {
    format!("{FILE_PREFIX}{:016x}-{:016x}", member.0, index.0).into()
}

fn parse_file_name(file: &str) -> Option<Report> {
    let (member, index) = file.strip_prefix(FILE_PREFIX)?.split_once('-')?;
    let report = (NodeId(u64::from_str_radix(member, 16).ok()?), LogIndex(u64::from_str_radix(index, 16).ok()?));
    (*file_name(report) == *file).then_some(report)
}

impl Member {
    /// Records that the history of `member` is not the cluster's at `index`, and passes that on if it is new.
    pub(super) fn record_diverged_peer(&mut self, member: NodeId, index: LogIndex, out: &mut Outputs) {
        let is_new = member != self.ctx.config.node_id && !self.diverged_peers.reports.contains_key(&member);
        if is_new && !self.is_divergence_over((member, index)) {
            self.diverged_peers.reports.insert(member, index);
            self.advance_diverged_peers(out);
        }
    }

    /// Handles a peer's report, or its reply to one.
    pub(super) fn on_diverged_peer_reported(&mut self, from: NodeId, message: pb::DivergedPeer, out: &mut Outputs) {
        let member = NodeId(message.member);
        let index = LogIndex(message.index);
        if message.is_over {
            self.diverged_peers.reports.retain(|known, at| *known != member || *at > index);
        } else if self.is_divergence_over((member, index)) {
            self.send_diverged_peer(from, pb::DivergedPeer { is_over: true, ..message }, out);
        } else {
            self.record_diverged_peer(member, index, out);
        }
    }

    /// Drops the reports that are over, repeats the others, and updates one file. Called periodically.
    pub(super) fn advance_diverged_peers(&mut self, out: &mut Outputs) {
        let own = self.ctx.config.node_id;
        let leader = self.log.consensus.soft_state().leader;
        for (member, index) in self.diverged_peers.all() {
            if self.is_divergence_over((member, index)) {
                self.diverged_peers.reports.remove(&member);
                continue;
            }
            let message = pb::DivergedPeer { member: member.0, index: index.0, is_over: false };
            for peer in self.store.state.as_view().members().map(|it| NodeId(it.id)) {
                if peer != own && (leader == own || leader == peer) {
                    self.send_diverged_peer(peer, message, out);
                }
            }
        }
        self.update_diverged_peer_file();
    }

    /// An older state proves nothing: it may not list the member yet.
    fn is_divergence_over(&self, (member, index): Report) -> bool {
        let is_listed = self.store.state.as_view().members().any(|it| it.id == member.0);
        let agrees = member == self.ctx.config.node_id || self.histories.has_agreed(member, index);
        self.store.applied() >= index && (agrees || !is_listed)
    }

    fn send_diverged_peer(&self, to: NodeId, message: pb::DivergedPeer, out: &mut Outputs) {
        self.ctx.send_peer(to, Body::Hello(pb::Hello { diverged_peer: Some(message), ..pb::Hello::default() }), out);
    }

    /// Starts creating a missing file, or else removing an obsolete one, unless a change is in progress.
    fn update_diverged_peer_file(&mut self) {
        let peers = &mut self.diverged_peers;
        if peers.change.is_some() {
            return;
        }
        let wanted = peers.all();
        if let Some(missing) = wanted.difference(&peers.files).next() {
            peers.change = Some((*missing, MarkerChange::create(file_name(*missing), &mut self.log.disk)));
        } else if let Some(obsolete) = peers.files.difference(&wanted).next() {
            peers.change = Some((*obsolete, MarkerChange::remove(file_name(*obsolete), &mut self.log.disk)));
        }
    }

    /// Handles a completed disk operation, and returns whether it was for a report's file. Halts the member on an I/O
    /// error. A change that finds the disk full is retried by the next update.
    pub(super) fn diverged_peer_disk_done(&mut self, op: DiskOp, result: &Result<DiskReply, DiskError>) -> bool {
        let peers = &mut self.diverged_peers;
        let Some((report, change)) = &mut peers.change else { return false };
        let report = *report;
        match change.disk_done(op, result, &mut self.log.disk) {
            Ok(MarkerProgress::NotOurs) => return false,
            Ok(MarkerProgress::Busy) => {}
            Ok(MarkerProgress::NoSpace) => peers.change = None,
            Ok(MarkerProgress::Durable) => {
                peers.change = None;
                if !peers.files.remove(&report) {
                    peers.files.insert(report);
                }
            }
            Err(error) => self.halt(HaltReason::of_disk(format!("create or remove {}", file_name(report)), error)),
        }
        true
    }
}
