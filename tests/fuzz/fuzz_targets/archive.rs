//! Fuzzes the names and the objects of an archive, and the files that configure its store.

#![no_main]

use std::collections::BTreeMap;

use bytes::Bytes;
use detcd_core::archive::{Archive, History, Target};
use detcd_core::encryption::Keyring;
use detcd_core::log::SnapshotMeta;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::snapshot::SnapshotWriter;
use detcd_core::state_machine::{Command, StateMachine};
use detcd_core::types::{ClusterId, LogIndex};

const HISTORY: History = History { cluster_id: ClusterId(1), incarnation: 1, branch: 0 };

/// Returns an object with a valid checksum around `body`.
fn object(name: &str, body: &[u8]) -> (String, Bytes) {
    let name = format!("{HISTORY}/{name}");
    let mut object = [b"detcdar1", &[name.len() as u8][..], name.as_bytes(), body].concat();
    object.extend(crc32c::crc32c(&object).to_le_bytes());
    (name, object.into())
}

/// Returns the body of a plaintext object: no key, and a zstd frame with one raw block.
fn stored(plain: &[u8]) -> Vec<u8> {
    let length = plain.len() as u32;
    [b"\0\x28\xb5\x2f\xfd\xa0", &length.to_le_bytes()[..], &(length << 3 | 1).to_le_bytes()[..3], plain].concat()
}

fn base() -> Vec<u8> {
    let mut state = StateMachine::genesis(HISTORY.cluster_id, &[]);
    let cluster_version = Some(pb::ClusterVersion { version: 6, founding: HISTORY.incarnation });
    state.apply(LogIndex(1), &Command::from(pb::InternalRaftRequest { cluster_version, ..Default::default() }));
    let meta = SnapshotMeta { index: LogIndex(1), ..Default::default() };
    let mut writer = SnapshotWriter::new(state.view(), meta, HISTORY.cluster_id);
    std::iter::from_fn(|| writer.next_chunk(1_000)).collect::<Vec<_>>().concat()
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    detcd::fuzzing::archive_settings(data);
    let name = String::from_utf8_lossy(&data[..data.len().min(100)]);
    let store = BTreeMap::from([
        object("bases/0000000000000001-1-0-0000000000000000-0", &stored(&base())),
        object("log/00000000/0000/0000000000000003-2-0-1-1-0000000000000001", &stored(data)),
        object("log/00000000/0000/0000000000000002-2-0-1-1-0000000000000001", data),
        object(&format!("bases/{name}"), &[]),
        object(&format!("log/00000000/0000/{name}"), &[]),
    ]);
    let mut archive = Archive::open(&store, HISTORY, &Keyring::default()).expect("memory does not fail");
    drop(archive.restore(Target::Time(0)));
    archive.verify().expect("memory does not fail");
    assert!(archive.spans().iter().any(|span| span.bases[0].index == LogIndex(1)), "the base is valid");
});
