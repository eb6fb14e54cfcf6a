//! Checks what the server does with the effects of its node. `disk-actions`: an action that is reported as done has
//! had its effect on the disk. `links`: a node receives only frames that their sender addressed to it, and the
//! transport's notice of a removal that some member has applied.

// `disk-actions` requires: 7 Acknowledged writes are durable

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use detcd_core::digest::Digest;
use detcd_core::effect::FileName;
use detcd_core::peer::Body;
use detcd_core::proto::detcdpeer::Frame;
use detcd_core::types::{DiskOp, NodeId};
use detcd_core::{DiskAction, DiskError, DiskReply, Effect, Input};
use detcd_sim::check::ViolationKind;
use detcd_sim::finding;
use detcd_sim::history::Nanos;
use prost::Message as _;

use super::process::Process;
use super::volume::{Volume, parent};

/// The size of one generation of remembered frames: far more than the queues and sockets of a cluster hold.
const FRAMES_MAX: usize = 1 << 20;

/// What the running node expects of its disk. The node learns of a completion late, so an expectation is dropped as
/// soon as a later action may have changed its subject.
#[derive(Default)]
pub(crate) struct DiskAudit {
    in_flight: BTreeMap<DiskOp, DiskAction>,
    /// The writes that no completed fsync has covered, by file.
    writes: BTreeMap<FileName, Vec<(DiskOp, u64, Bytes)>>,
    /// The names that no completed directory fsync has covered, and whether each must exist.
    names: BTreeMap<FileName, (DiskOp, bool)>,
    /// After an I/O error nothing is expected, because the node halts.
    has_failed: bool,
}

/// The frames that nodes have sent, by sender, recipient and contents. Each has the time at which it was last sent,
/// unless it has arrived since.
#[derive(Default)]
pub(crate) struct FrameAudit {
    sent: BTreeMap<(NodeId, NodeId, u128), Option<Nanos>>,
    /// The previous generation of `sent`, which is replaced after every `FRAMES_MAX` frames.
    earlier: BTreeMap<(NodeId, NodeId, u128), Option<Nanos>>,
}

impl FrameAudit {
    fn send(&mut self, from: NodeId, to: NodeId, frame: &[u8], now: Nanos) {
        if self.sent.len() == FRAMES_MAX {
            self.earlier = std::mem::take(&mut self.sent);
        }
        self.sent.insert((from, to, Digest::of(frame).0), Some(now));
    }

    /// Records the arrival of a frame, and returns whether it was sent.
    fn receive(&mut self, from: NodeId, to: NodeId, frame: &[u8]) -> bool {
        let key = (from, to, Digest::of(frame).0);
        self.sent.get_mut(&key).or_else(|| self.earlier.get_mut(&key)).map(Option::take).is_some()
    }

    /// Returns the sender and the recipient of a frame that was sent `during` this time and has not arrived.
    pub fn missing(&self, during: Range<Nanos>) -> Option<(NodeId, NodeId)> {
        let earlier = self.earlier.iter().filter(|(key, _)| !self.sent.contains_key(key));
        let mut frames = self.sent.iter().chain(earlier);
        frames.find(|(_, sent)| sent.is_some_and(|at| during.contains(&at))).map(|(key, _)| (key.0, key.1))
    }
}

fn is_removal_notice(frame: &Bytes) -> bool {
    let body = Frame::decode(frame.clone()).ok().and_then(|frame| frame.body);
    matches!(body, Some(Body::Hello(hello)) if hello.is_removed)
}

impl DiskAudit {
    fn issue(&mut self, op: DiskOp, action: &DiskAction) {
        match action {
            DiskAction::Allocate { file, .. } => self.expect_name(file, op, true),
            DiskAction::Append { file, offset, bytes } => {
                self.forget_reads(file);
                let (writes, end) = (self.writes.entry(file.clone()).or_default(), offset + bytes.len() as u64);
                writes.retain(|(_, at, earlier)| end <= *at || at + earlier.len() as u64 <= *offset);
                writes.push((op, *offset, bytes.clone()));
            }
            DiskAction::Rename { from, to } => {
                self.writes.retain(|file, _| file != from && file != to);
                self.expect_name(from, op, false);
                self.expect_name(to, op, true);
            }
            DiskAction::Remove { file } => {
                self.writes.remove(file);
                self.expect_name(file, op, false);
            }
            DiskAction::Read { .. } | DiskAction::Sync { .. } | DiskAction::SyncDir { .. } => {}
        }
        self.in_flight.insert(op, action.clone());
    }

    fn expect_name(&mut self, file: &FileName, op: DiskOp, exists: bool) {
        self.forget_reads(file);
        self.names.insert(file.clone(), (op, exists));
    }

    fn forget_reads(&mut self, changed: &FileName) {
        self.in_flight.retain(|_, action| !matches!(action, DiskAction::Read { file, .. } if file == changed));
    }

    /// Checks the result of an action against the volume, on which the data directory is `dir`.
    fn complete(
        &mut self,
        (op, result): (DiskOp, &Result<DiskReply, DiskError>),
        volume: &mut Volume,
        dir: &Path,
    ) -> Result<(), String> {
        let action = self.in_flight.remove(&op);
        self.has_failed |= matches!(result, Err(DiskError::Io(_)));
        let (Some(action), false) = (action, self.has_failed) else { return Ok(()) };
        let locate = |volume: &mut Volume, file: &str| volume.resolve(&dir.join(file), true).unwrap_or_default();
        match (action, result) {
            (_, Err(_)) => self.names.retain(|_, (changed_by, _)| *changed_by != op),
            (DiskAction::Read { file, offset, len }, Ok(reply)) => {
                let name = locate(volume, &file);
                if *reply != DiskReply::Data(volume.drive.disk.peek(&name, offset, len)) {
                    return Err(format!("a read of {file} at {offset} returns other bytes than the file has"));
                }
            }
            (DiskAction::Allocate { file, size_bytes }, _) if self.names.get(&file) == Some(&(op, true)) => {
                let name = locate(volume, &file);
                if volume.drive.disk.size_of(&name) < Some(size_bytes) {
                    return Err(format!("{file} is reported as allocated, but has less than {size_bytes} bytes"));
                }
            }
            (DiskAction::Sync { file }, _) => {
                let name = locate(volume, &file);
                for (_, offset, bytes) in self.writes.entry(file.clone()).or_default().extract_if(.., |it| it.0 < op) {
                    if volume.drive.disk.peek_durable(&name, offset, bytes.len() as u64) != bytes {
                        return Err(format!("{file} is reported as fsynced, but its write at {offset} is not durable"));
                    }
                }
            }
            (DiskAction::SyncDir { dir }, _) => {
                for (file, (_, exists)) in self.names.extract_if(.., |file, it| it.0 < op && *parent(file) == *dir) {
                    let (name, disk) = (locate(volume, &file), &volume.drive.disk);
                    if disk.size_of(&name).is_some() != exists || !disk.is_name_durable(&name) {
                        return Err(format!("{dir} is reported as fsynced, but the change of {file} is not durable"));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl Process {
    /// Records the frames and disk actions of a step, except in runs with a user's program, which may be too long.
    pub(super) fn audit_effects(&self, member: NodeId, effects: &[Effect]) {
        for effect in effects.iter().filter(|_| !self.world.settings.is_for_program) {
            match effect {
                Effect::Disk { op, action } => _ = self.on_machine(|machine| machine.disk_audit.issue(*op, action)),
                Effect::Send { to, frame, .. } => self.world.lock().frames.send(member, *to, frame, self.world.now()),
                _ => {}
            }
        }
    }

    pub(super) fn audit_input(&self, input: &Input) {
        let (world, machine) = (&self.world, self.owner.machine);
        match input {
            _ if world.settings.is_for_program => {}
            Input::DiskDone { op, result } => {
                let checked = self.on_machine(|it| {
                    it.disk_audit.complete((*op, result), &mut it.volume, &Path::new("/data").join(it.cluster))
                });
                if let Some(Err(detail)) = checked {
                    world.fail(ViolationKind::Safety, "disk-actions", finding!("{machine}: {detail}").about(machine));
                }
            }
            Input::Peer { from, frame } => {
                let Some(Some(status)) = self.on_machine(|machine| machine.status) else { return };
                let mut state = world.lock();
                let was_sent = state.frames.receive(*from, status.member, frame)
                    || is_removal_notice(frame)
                        && state.machines.iter().any(|machine| machine.view.has_removed(status.member));
                drop(state);
                if !was_sent {
                    let detail = finding!("receives a frame from {from}, which has not sent it there").by(machine);
                    world.fail(ViolationKind::Safety, "links", detail);
                }
            }
            _ => {}
        }
    }
}
