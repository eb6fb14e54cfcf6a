//! Tests of the WAL writer and recovery on a model disk that loses unsynced writes.

mod crashes;
mod damage;
mod etcds_log;
mod format;
mod rot;
mod salvage;
mod writing;

use bytes::Bytes;

use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, Effect, HaltReason, Outputs};
use crate::input::{DiskError, DiskReply};
use crate::log::{ConfState, Entry, EntryKind, SnapshotMeta};
use crate::testing::disk::Disk;
use crate::types::{ClusterId, DiskOp, LogIndex, NodeId, Term};

use super::{Progress, Recovered, Recovery, WalConfig, Writer};

/// Small limits, so that a few entries reach all of them.
fn small_config() -> WalConfig {
    WalConfig {
        node_id: NodeId(0x2e12_59d4_15f2_a040),
        cluster_id: ClusterId(0x0482_76a8_f75b_6a87),
        segment_bytes: 2048,
        writes_in_flight_max: 2,
        write_bytes_max: 512,
        record_bytes_max: 256,
        mark_interval_bytes: 700,
        terms_ahead: 16,
        read_bytes_max: 333,
        keyring: Default::default(),
    }
}

fn entry(term: u64, index: u64, data: &[u8]) -> Entry {
    Entry { term: Term(term), index: LogIndex(index), kind: EntryKind::Normal, data: Bytes::copy_from_slice(data) }
}

fn mark(term: u64, index: u64) -> SnapshotMeta {
    let conf_state = ConfState { voters: vec![NodeId(1), NodeId(2)], ..ConfState::default() };
    SnapshotMeta { index: LogIndex(index), term: Term(term), conf_state }
}

/// Reads a log back from a disk that works.
fn recover(config: &WalConfig, disk: &mut Disk) -> Result<Recovered, HaltReason> {
    let mut recovery = Recovery::new(config.clone(), &disk.listing());
    while let Some(read) = recovery.next_read() {
        assert!(recovery.next_read().is_none(), "one read at a time");
        let Ok(DiskReply::Data(bytes)) = disk.perform(&read) else { panic!("a read gives bytes") };
        recovery.feed(bytes)?;
        let (read_bytes, total_bytes) = recovery.progress();
        assert!(read_bytes <= total_bytes, "more is read than there is");
    }
    assert!(recovery.is_done());
    recovery.finish()
}

/// The WAL of a node between one start and the next crash or stop.
struct Incarnation {
    disk: Disk,
    queue: DiskQueue,
    /// The operations in flight, each with the result that it will have.
    outstanding: Vec<(Result<DiskReply, DiskError>, DiskOp, DiskAction)>,
    writer: Writer,
}

impl Incarnation {
    /// Recovers the WAL from `disk`, and opens its writer.
    fn begin(config: &WalConfig, mut disk: Disk) -> Result<(Incarnation, Recovered), HaltReason> {
        let recovered = recover(config, &mut disk)?;
        let mut queue = DiskQueue::default();
        let writer = Writer::open(config.clone(), recovered.start.clone(), &mut queue);
        let mut wal = Incarnation { disk, queue, outstanding: Vec::new(), writer };
        wal.issue();
        Ok((wal, recovered))
    }

    /// Starts on an empty disk, and runs until the WAL is open.
    fn fresh(config: &WalConfig) -> Incarnation {
        let (mut wal, recovered) = Incarnation::begin(config, Disk::default()).expect("an empty disk is fine");
        assert!(recovered.fresh);
        wal.settle();
        assert!(wal.writer.is_open());
        wal
    }

    /// Issues the actions that the writer has queued.
    fn issue(&mut self) {
        let mut out = Outputs::default();
        self.queue.drain(&mut out);
        for effect in out.effects {
            let Effect::Disk { op, action } = effect else { panic!("only disk actions are queued") };
            if let DiskAction::Rename { to, .. } = &action {
                assert!(!self.disk.files().contains_key(&**to), "{to} is replaced");
            }
            self.outstanding.push((self.disk.issue(op, &action), op, action));
        }
    }

    /// Completes the operation in flight at index `at`, which must succeed.
    fn complete(&mut self, at: usize) -> Progress {
        self.try_complete(at).expect("the disk works")
    }

    /// Completes the operation in flight at index `at`, which may fail.
    fn try_complete(&mut self, at: usize) -> Result<Progress, HaltReason> {
        let (result, op, _) = self.outstanding.remove(at);
        self.disk.complete(op);
        let progress = self.writer.on_disk_done(op, &result, &mut self.queue)?;
        assert!(progress.ours);
        self.writer.flush(&mut self.queue);
        self.issue();
        Ok(progress)
    }

    /// Flushes and completes everything, in order.
    fn settle(&mut self) {
        self.writer.flush(&mut self.queue);
        self.issue();
        while !self.outstanding.is_empty() {
            self.complete(0);
        }
    }

    fn append(&mut self, entries: &[Entry]) {
        self.writer.append(entries.to_vec(), None, None);
        self.settle();
    }

    fn stop(mut self) -> Disk {
        self.writer.stop(&mut self.queue);
        self.settle();
        assert!(self.writer.is_stopped());
        self.disk
    }

    fn segments(&self) -> Vec<String> {
        self.writer.segment_files().map(|file| file.to_string()).collect()
    }
}
