//! Durability, recovery, encryption and archives (contract, section 7).

use detcd_core::encryption::EncryptionState;
use detcd_core::{DiskAction, NodeStatus, Phase, Role};
use detcd_sim::disk::WalRecord;
use detcd_sim::machine::MachineId;
use detcd_sim::observe::{ArchiveChange, IoEvent, KernelEvent, Observation, PeerFrame, RaftHeader, StepEnd};

use super::claim::{Part, Table, only, set};

pub const PARTS: &[Part] = &[durability, recovery, erasure, encryption, archives];

const SOLE_MEMBER: &str = r#"
nodes = 1
phases = { faults_ms = 12000 }
knobs = { heartbeat_interval_ms = 20, election_timeout_ms = 100, checkpoint_entries = 20 }
workload = { ops_per_second = 20, mix = { put = 1, others = 0 } }
faults = [{ kind = "crash", per_minute = 150, duration_ms = 50 }]
"#;

const COMPACTIONS: &str = r#"
nodes = 1
phases = { faults_ms = 2000 }
workload = { ops_per_second = 50, mix = { put = 10, compact = 1, others = 0 } }
"#;

const DAMAGE: &str = r#"
nodes = 3
phases = { faults_ms = 3000 }
disk = { sync_us = 20000 }
workload = { mix = { put = 1, others = 0 } }
faults = [{ kind = "rot-tail", at_ms = 2000, duration_ms = 100 }]
"#;

const BACKUP: &str = r#"
nodes = 1
phases = { faults_ms = 3000 }
archive = { max_lag_ms = 500, failure_permille = 0, outage_permille = 0 }
workload = { ops_per_second = 20, mix = { put = 1, others = 0 } }
faults = [{ kind = "key-change", at_ms = 2000 }]
"#;

const SHORT_RETENTION: &str = r#"
nodes = 3
phases = { faults_ms = 5000 }
archive = { max_lag_ms = 200, retention_ms = 1000, latency_ms = 1, failure_permille = 0, outage_permille = 0 }
workload = { ops_per_second = 20, mix = { put = 1, others = 0 } }
"#;

fn durability(table: &mut Table) {
    let rule = "7 Acknowledged writes are durable";
    table.select("durability", SOLE_MEMBER);
    table.requires(rule, "A sole member has not fsynced the put that it acknowledges.").observation(
        |facts, what, _| {
            let Observation::Io { event: IoEvent::Fsynced(records), .. } = *what else { return None };
            only(facts.calls.len() == 1 && records.iter().any(|record| matches!(record, WalRecord::Entry(..))))
        },
    );

    table.select("commit-rule", DAMAGE);
    table.forbids(rule, "A leader of three commits an entry after only its own fsync.").step(|_, step| {
        let status = &mut step.status;
        only(status.role == Role::Leader && step.view.revision() > 1 && status.durable > status.commit)?;
        set(&mut status.commit, status.durable)
    });

    table.select("acknowledgements", DAMAGE);
    table.forbids("7 Ordering", "A follower acknowledges an entry before its fsync.").observation(
        |facts, what, show| {
            let Observation::Io { machine, event: IoEvent::Sent { to, frame } } = *what else { return None };
            let message = variant!(PeerFrame::Raft, *frame);
            let status = facts.status(machine);
            only(facts.view.revision() > 1)?;
            only(
                to == status.leader
                    && !message.reject
                    && message.index == status.durable
                    && status.last > status.durable,
            )?;
            let frame = &PeerFrame::Raft(RaftHeader { index: message.index.next(), ..message });
            show(Observation::Io { machine, event: IoEvent::Sent { to, frame } })
        },
    );
}

fn recovery(table: &mut Table) {
    let rule = "7 Corruption is never ignored";
    table.select("no-halt", SOLE_MEMBER);
    table.requires(rule, "A member takes what a crash has left for corruption.").step(|facts, step| {
        only(facts.last_down.contains_key(&step.machine) && step.status.phase == Phase::Serving)?;
        set(&mut step.status.phase, Phase::Repairing)
    });

    table.select("storage", DAMAGE);
    table.forbids(rule, "A member cuts off a corrupt tail, and serves without a repair.").step_end(|status| {
        only(status.phase == Phase::Repairing)?;
        set(&mut status.phase, Phase::Serving)
    });

    table.select("replicas-agree", SOLE_MEMBER);
    table.requires("7 Checkpoints", "A member has another state after loading its checkpoint.").step(|facts, step| {
        only(!step.before.phase.takes_part() && step.status.phase.takes_part())?;
        step.status.state.0 ^= 1;
        only(facts.last_down.get(&step.machine)?.0.files().any(|file| file.ends_with(".ckpt")))
    });

    // The checker forces a new cluster after only a sample of the crashes.
    table.select("recovery", SOLE_MEMBER);
    let claim = table.requires("4 --force-new-cluster", "Every forced cluster lacks the writes since the last start.");
    claim.repeated().observation(|facts, what, show| {
        let Observation::Io { machine, event: IoEvent::Down { status, view, .. } } = *what else { return None };
        let (disk, _) = facts.last_down.get(&machine)?;
        show(Observation::Io { machine, event: IoEvent::Down { disk, status, view } })
    });
}

fn erasure(table: &mut Table) {
    table.select("erasure", COMPACTIONS);
    table
        .forbids("1.5 Defragment", "A member has erased nothing of a compaction that it reports as erased.")
        .observation(|_, what, show| {
            let Observation::Io { machine, event: IoEvent::StepEnded(end) } = *what else { return None };
            only(end.view.compacted() > 1)?;
            let status = &NodeStatus { erased: end.view.compacted(), ..*end.status };
            show(Observation::Io { machine, event: IoEvent::StepEnded(&StepEnd { status, ..*end }) })
        });
}

fn encryption(table: &mut Table) {
    table.select("encryption", BACKUP);
    let rule = "7 Encryption at rest";
    table.requires(rule, "A member does not use its key at a cluster version that allows it.").step_end(|status| {
        only(status.version >= 5 && status.encryption.key.is_some())?;
        set(&mut status.encryption.state, EncryptionState::Blocked)
    });
    table.forbids(rule, "A member with a key writes plaintext into a WAL record.").observation(|facts, what, show| {
        const PLAINTEXT: &[u8] = b"a value";
        /// This is behind the length, the type and the CRC of the first record.
        const AT: usize = 24;
        let Observation::Io { machine, event: IoEvent::DiskIssued { op, action, disk } } = *what else { return None };
        let DiskAction::Append { file, offset, bytes } = action else { return None };
        let status = facts.status(machine).encryption;
        only(status.state == EncryptionState::Complete && status.key.is_some())?;
        only(file.ends_with(".wal") && !facts.calls.is_empty())?;
        let mut bytes = bytes.to_vec();
        bytes.get_mut(AT..AT + PLAINTEXT.len())?.copy_from_slice(PLAINTEXT);
        let action = &DiskAction::Append { file: file.clone(), offset: *offset, bytes: bytes.into() };
        show(Observation::Io { machine, event: IoEvent::DiskIssued { op, action, disk } })
    });
}

fn archives(table: &mut Table) {
    table.select("archive", BACKUP);
    let rule = "7 An archive restores every revision";
    table.requires(rule, "A stored segment lacks its last byte.").observation(|facts, what, show| {
        let Observation::Kernel(KernelEvent::Archive(objects, change)) = *what else { return None };
        let name = variant!(ArchiveChange::Stored, change);
        only(facts.view.revision() > 5 && name.contains("/log/"))?;
        let mut objects = objects.clone();
        let body = objects.get_mut(name)?;
        body.truncate(body.len() - 1);
        show(Observation::Kernel(KernelEvent::Archive(&objects, change)))
    });
    table.forbids(rule, "A member reports one revision more than it has archived.").observation(|facts, what, show| {
        let Observation::Kernel(KernelEvent::Archive(objects, mut change)) = *what else { return None };
        let ArchiveChange::Restorable { point, .. } = &mut change else { return None };
        point.revision += 1;
        only(point.revision <= facts.view.revision())?;
        show(Observation::Kernel(KernelEvent::Archive(objects, change)))
    });
    table.select("archive", SHORT_RETENTION);
    table.requires(rule, "A member leaves an expired base in a full store.").observation(|_, what, show| {
        let Observation::Kernel(KernelEvent::Archive(objects, change)) = *what else { return None };
        let name = variant!(ArchiveChange::Deleted, change);
        only(name.contains("/bases/"))?;
        let mut objects = objects.clone();
        objects.insert(name.into(), Default::default());
        let refusal = ArchiveChange::Full(MachineId::first(1).next()?);
        (0..100).try_for_each(|_| show(Observation::Kernel(KernelEvent::Archive(&objects, refusal))))
    });
}
