//! Encryption at rest: key changes in an idle cluster, wrong keys, tampering, damage, and held upgrades.

use std::collections::BTreeSet;
use std::ops::Range;

use detcd_core::api::Request;
use detcd_core::backup::inspect;
use detcd_core::config::CLUSTER_VERSION;
use detcd_core::encryption::{Encryption, EncryptionState, EncryptionStatus, Entropy, KeyError, Keyring, MasterKey};
use detcd_core::proto::etcdserverpb::{DowngradeRequest, PutRequest, downgrade_request::DowngradeAction};
use detcd_core::testing::cluster::Cluster;
use detcd_core::testing::disk::{Files, listing, reader};
use detcd_core::wal::MARKS_FILE;
use detcd_core::{HaltReason, Input, Node, Phase, RecoveryOutcome};

const SECRET: &str = "planted secret";
/// The CRC-32C polynomial. XOR with it changes data, but not its checksum.
const POLYNOMIAL: [u8; 5] = [0xf1, 0x76, 0xec, 0x05, 0x01];

/// Key 0 stands for plaintext.
fn key(number: u8) -> Option<MasterKey> {
    (number > 0).then(|| MasterKey::new(&[number; 32]))
}

fn keyring(numbers: &[u8]) -> Keyring {
    let previous = numbers[1..].iter().filter_map(|number| key(*number)).collect();
    Keyring { active: key(numbers[0]), previous, rejects_plaintext: false }
}

fn restart(cluster: &mut Cluster, numbers: &[u8]) {
    cluster.kill(0);
    cluster.keyrings.insert(0, keyring(numbers));
    cluster.open(0);
    cluster.run_ms(4_000);
}

fn put(cluster: &mut Cluster) {
    let (leader, put) =
        (cluster.leader(), PutRequest { key: SECRET.into(), value: SECRET.into(), ..Default::default() });
    cluster.ask(leader, Request::Put(put)).unwrap();
    cluster.run_ms(1_500);
}

fn has_secret(disk: &Files) -> bool {
    disk.values().any(|file| file.windows(SECRET.len()).any(|bytes| bytes == SECRET.as_bytes()))
}

fn complete(number: u8) -> EncryptionStatus {
    EncryptionStatus { key: key(number).map(|key| key.id()), state: EncryptionState::Complete }
}

/// A cluster whose first member has one checkpoint and one segment, under key 1.
fn encrypted(size: usize) -> Cluster {
    let mut cluster = Cluster::new(size, |config| config.wal_segment_bytes = 4 << 10);
    put(&mut cluster);
    assert!(has_secret(&cluster.disks[0]));
    restart(&mut cluster, &[1]);
    put(&mut cluster);
    assert_eq!(cluster.node(0).status().encryption, complete(1));
    cluster
}

fn file(disk: &Files, suffix: &str) -> String {
    disk.keys().find(|name| name.ends_with(suffix)).unwrap().clone()
}

fn try_open(cluster: &mut Cluster, keyring: &Keyring, disk: &Files) -> RecoveryOutcome {
    let config = cluster.config_mut(0).clone();
    Node::try_open(config, keyring, listing(disk), &reader(disk))
}

/// Returns the location of the data of each record after the metadata.
fn records(segment: &[u8]) -> Vec<Range<usize>> {
    let mut at = 0;
    let all = std::iter::from_fn(|| {
        let length = u32::from_le_bytes(*segment[at..].first_chunk()?) as usize;
        let (start, end) = (at + 8, at + 8 + length);
        at = end.next_multiple_of(8);
        // Three keys and three varints precede the data.
        let head = (start..end).filter(|at| segment[*at] < 0x80).nth(5);
        (length > 0).then(|| head.map_or(end, |last| last + 1)..end)
    });
    all.skip(2).collect()
}

#[test]
fn an_idle_member_changes_its_key_without_a_restart_and_then_needs_no_other() {
    for size in [1, 3] {
        let mut cluster = encrypted(size);
        let revision = cluster.node(0).view().revision();
        for number in [2, 0, 3] {
            cluster.input(0, Input::ActiveKey(key(number)));
            cluster.run_ms(1_000);
            assert_eq!(cluster.node(0).status().encryption, complete(number));
            assert_eq!(has_secret(&cluster.disks[0]), number == 0);
            restart(&mut cluster, &[number]);
            assert_eq!(cluster.node(0).view().revision(), revision);
        }
        restart(&mut cluster, &[0, 3]);
        assert_eq!(cluster.node(0).status().encryption, complete(0));
    }
}

#[test]
fn a_wrong_or_missing_key_writes_nothing_even_if_the_disk_is_damaged() {
    let mut cluster = encrypted(3);
    cluster.kill(0);
    let segment = file(&cluster.disks[0], ".wal");
    for zeroed in [0, 512] {
        cluster.disks[0].get_mut(&segment).unwrap()[..zeroed].fill(0);
        let before = cluster.disks[0].clone();
        for wrong in [0, 2] {
            restart(&mut cluster, &[wrong]);
            assert!(matches!(cluster.halted[0], Some(HaltReason::Encryption { error: KeyError::Missing { .. }, .. })));
            assert!(cluster.disks[0] == before);
        }
    }
    restart(&mut cluster, &[1]);
    cluster.run_ms(10_000);
    assert_eq!((cluster.node(0).status().phase, cluster.node(0).status().encryption), (Phase::Serving, complete(1)));
}

#[test]
fn any_change_that_keeps_the_checksum_halts_the_member() {
    let mut cluster = encrypted(3);
    let disk = cluster.disks[0].clone();
    let (segment, checkpoint) = (file(&disk, ".wal"), file(&disk, ".ckpt"));
    let mut ranges: Vec<_> = records(&disk[&segment]).into_iter().map(|range| (&segment, range)).collect();
    let mut at = 0;
    while let Some(length) = disk[&checkpoint][at..].first_chunk().map(|bytes| u32::from_le_bytes(*bytes) as usize) {
        ranges.push((&checkpoint, at + 12..at + 12 + length));
        at += 16 + length;
    }
    assert!(ranges.len() > 8);
    let strict = Keyring { rejects_plaintext: true, ..keyring(&[1]) };
    assert_eq!(try_open(&mut cluster, &strict, &disk), RecoveryOutcome::GoesOn);
    for (name, range) in ranges {
        for at in (range.start..=range.end - POLYNOMIAL.len()).step_by(3) {
            let mut forged = disk.clone();
            forged.get_mut(name).unwrap()[at..].iter_mut().zip(POLYNOMIAL).for_each(|(byte, mask)| *byte ^= mask);
            let outcome = try_open(&mut cluster, &strict, &forged);
            assert!(
                matches!(outcome, RecoveryOutcome::Halts(HaltReason::Encryption { .. })),
                "{name} at {at}: {outcome:?}"
            );
        }
    }
}

#[test]
fn any_bit_flip_is_repaired_by_the_peers() {
    let mut cluster = encrypted(3);
    let mut disk = cluster.disks[0].clone();
    disk.retain(|name, _| !name.ends_with(".tmp"));
    let (segment, checkpoint) = (file(&disk, ".wal"), file(&disk, ".ckpt"));
    let strict = Keyring { rejects_plaintext: true, ..keyring(&[1]) };
    for (name, end) in [(&segment, records(&disk[&segment]).iter().nth_back(1).unwrap().end), (&checkpoint, 150)] {
        for bit in 0..end * 8 {
            let mut damaged = disk.clone();
            damaged.get_mut(name).unwrap()[bit / 8] ^= 1 << (bit % 8);
            let outcome = try_open(&mut cluster, &strict, &damaged);
            assert!(matches!(outcome, RecoveryOutcome::BeginsAnew(_)), "{name}, bit {bit}: {outcome:?}");
        }
    }
}

#[test]
fn a_plaintext_member_that_is_rebuilt_with_a_key_writes_no_plaintext() {
    let mut cluster = Cluster::new(3, |_| ());
    put(&mut cluster);
    cluster.kill(0);
    cluster.disks[0].iter_mut().filter(|(name, _)| *name != MARKS_FILE).for_each(|(_, bytes)| bytes.fill(0));
    cluster.keyrings.insert(0, keyring(&[1]));
    cluster.open(0);
    for _ in 0..10_000 {
        cluster.run_ms(1);
        assert_ne!(cluster.node(0).status().encryption.state, EncryptionState::Blocked);
    }
    assert_eq!(cluster.node(0).status().encryption, complete(1));
    assert!(!has_secret(&cluster.disks[0]));
}

#[test]
fn entries_are_salvaged_from_a_segment_whose_first_key_record_is_lost() {
    let cluster = encrypted(1);
    let mut disk = cluster.disks[0].clone();
    disk.get_mut(&file(&disk, ".wal")).unwrap()[..180].fill(0);
    let found = inspect(&listing(&disk), &keyring(&[1]), &reader(&disk));
    assert!(found.damage.is_some() && found.log.missing_key.is_none());
    let keyless = inspect(&listing(&disk), &keyring(&[2]), &reader(&disk));
    assert!(keyless.log.missing_key.is_some());
    assert_eq!(found.newest.unwrap().view.revision(), cluster.node(0).view().revision());
}

#[test]
fn a_disk_that_is_rolled_back_gets_new_data_keys() {
    let mut cluster = encrypted(1);
    let before = cluster.disks[0].clone();
    let segment = file(&before, ".wal");
    let mut tags = BTreeSet::new();
    for _ in 0..3 {
        cluster.kill(0);
        cluster.disks[0] = before.clone();
        restart(&mut cluster, &[1]);
        let bytes = &cluster.disks[0][&segment];
        for record in &records(bytes)[records(&before[&segment]).len()..] {
            assert!(tags.insert(bytes[record.end - 16..record.end].to_vec()));
        }
    }
    assert!(tags.len() >= 9);
}

#[test]
fn a_held_upgrade_stays_plaintext_until_it_is_finalized() {
    let mut cluster = Cluster::new(3, |config| config.version = 4);
    put(&mut cluster);
    for at in 0..3 {
        cluster.kill(at);
        let config = cluster.config_mut(at);
        (config.version, config.holds_version) = (CLUSTER_VERSION, true);
        cluster.open(at);
    }
    put(&mut cluster);
    let before = cluster.disks[0].clone();
    restart(&mut cluster, &[1]);
    assert_eq!(cluster.halted[0], Some(HaltReason::EncryptionHeld { version: 4 }));
    assert!(cluster.disks[0] == before);
    // Only its peers hold the version now.
    cluster.config_mut(0).holds_version = false;
    restart(&mut cluster, &[1]);
    put(&mut cluster);
    assert_eq!(cluster.node(0).status().encryption.state, EncryptionState::Blocked);
    assert!(cluster.disks[0][MARKS_FILE].starts_with(b"detcdwal"));
    let finalize = DowngradeRequest { action: DowngradeAction::Cancel as i32, ..Default::default() };
    cluster.ask(1, Request::Downgrade(finalize)).unwrap();
    cluster.run_ms(2_000);
    assert_eq!(cluster.node(0).status().encryption, complete(1));
    assert!(!has_secret(&cluster.disks[0]));
}

#[test]
fn debug_output_shows_only_key_ids() {
    let encryption = Encryption { keyring: keyring(&[1]), entropy: Entropy::new([2; 32]) };
    let keyring = "Keyring { active: Some(MasterKey(88b99dfd7f17b17f)), previous: [], rejects_plaintext: false }";
    assert_eq!(format!("{encryption:?}"), format!("Encryption {{ keyring: {keyring}, entropy: Entropy }}"));
}
