//! The WAL has etcd's format, is written and fsynced in the promised order, and keeps space for deletions (contract,
//! section 7). The parser here follows that section, and shares no code with the core.

// `drills` requires: 7 Ordering; 7 The WAL has etcd's format; 7 Disk space is reserved
// `drills` forbids: 7 Ordering

use detcd_core::NodeConfig;
use detcd_core::api::{Request, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::testing::cluster::{CLUSTER, id};
use prost::Message as _;

use super::checked_cluster::{CheckedCluster, ELECTION_TICKS, between, put};
use super::damage::key;
use super::falsifier::Falsifier;
use crate::check::encryption::is_zero;
use crate::faults::swarm::one_of;
use crate::prng::nth;

const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const CHECKSUM: i64 = 4;
const SNAPSHOT: i64 = 5;
const VALUE_BYTES_MAX: u64 = 300;
/// The records of one put take at most this much.
const WRITE_BYTES_MAX: usize = VALUE_BYTES_MAX as usize + 200;

#[derive(prost::Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// The first three fields of metadata (member, cluster) and of an entry (type, term, index).
#[derive(prost::Message)]
struct Numbers {
    #[prost(uint64, tag = "1")]
    first: u64,
    #[prost(uint64, tag = "2")]
    second: u64,
    #[prost(uint64, tag = "3")]
    third: u64,
}

/// A record and its place in a segment.
pub(super) struct Frame {
    pub offset: usize,
    end: usize,
    record: Record,
}

/// Splits a segment into its records.
pub(super) fn frames(segment: &[u8]) -> Result<Vec<Frame>, String> {
    let (mut frames, mut offset) = (Vec::new(), 0);
    while let Some(field) = segment[offset..].first_chunk().map(|it| u64::from_le_bytes(*it)).filter(|it| *it != 0) {
        let (top, length) = (field >> 56, (field & ((1 << 56) - 1)) as usize);
        let (start, padding) = (offset + 8, length.next_multiple_of(8) - length);
        let end = start + length + padding;
        ensure!(top == if padding == 0 { 0 } else { 0x80 | padding as u64 }, "a length field misstates its padding");
        ensure!(segment.get(start + length..end).is_some_and(is_zero), "a record is not padded with zeros");
        let record = Record::decode(&segment[start..start + length]).map_err(|_| "a record is no protobuf message")?;
        frames.push(Frame { offset, end, record });
        offset = end;
    }
    ensure!(is_zero(&segment[offset..]), "a segment has data after its last record");
    Ok(frames)
}

/// Writes several segments, with a restart in between, and parses them.
pub(super) fn format(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let default_bytes = NodeConfig::with_etcd_defaults(CLUSTER, id(0), Vec::new(), 0).wal_segment_bytes;
    ensure!(default_bytes == 64_000_000, "segments have {default_bytes} bytes by default");
    let (size, segment_bytes): (usize, u64) = (one_of(nth(draw, 0), &[1, 2]), between(nth(draw, 1), 2_000, 4_000));
    let mut cluster =
        CheckedCluster::start(falsifier, size, nth(draw, 2), |config| config.wal_segment_bytes = segment_bytes)?;
    let place = size - 1 - cluster.leader;
    for number in 0..40 {
        let value = "v".repeat(between(nth(draw, 100 + number), 0, VALUE_BYTES_MAX));
        cluster.succeed(place, Request::Put(put(&key(number), &value)))?;
        if number == 20 {
            cluster.restart(place)?;
            cluster.wait(4 * ELECTION_TICKS)?;
        }
    }
    let files = cluster.files(place);
    let segments: Vec<_> = files.iter().filter(|(file, _)| file.ends_with(".wal")).collect();
    let (mut crc, mut next_index) = (0, 1);
    for (sequence, (file, segment)) in segments.iter().enumerate() {
        let first_index = if sequence == 0 { 0 } else { next_index };
        let name = format!("member/wal/{sequence:016x}-{first_index:016x}.wal");
        ensure!(**file == name, "segment {file} should be named {name}");
        let frames = frames(segment)?;
        let head = frames.iter().map(|frame| frame.record.kind).take(2);
        ensure!(head.eq([CHECKSUM, METADATA]), "a segment does not begin with a checksum and metadata");
        for Frame { record: Record { kind, crc: stored, data }, .. } in &frames {
            crc = crc32c::crc32c_append(crc, data);
            ensure!(*stored == crc, "a record of type {kind} breaks the chain of CRCs");
            ensure!((METADATA..=SNAPSHOT).contains(kind), "a record has type {kind}");
            let Numbers { first, second, third } = Numbers::decode(&data[..]).unwrap_or_default();
            ensure!(*kind != METADATA || (first, second) == (id(place).0, CLUSTER.0), "the metadata has other IDs");
            ensure!(*kind != ENTRY || third == next_index, "entry {third} stands in place of {next_index}");
            next_index += u64::from(*kind == ENTRY);
        }
        let used_bytes = frames.last().map_or(0, |frame| frame.end);
        let is_cut_in_time = used_bytes.abs_diff(segment_bytes as usize) <= WRITE_BYTES_MAX
            || sequence + 1 == segments.len() && used_bytes < segment_bytes as usize;
        ensure!(is_cut_in_time, "a segment of {segment_bytes} bytes has {used_bytes} bytes of records");
    }
    let last = cluster.node(place).status().last.0;
    ensure!(next_index == last + 1, "the WAL ends before index {next_index}, and the log at {last}");
    Ok(())
}

/// Stalls the leader's disk during a put, and counts the fsyncs of another.
pub(super) fn ordering(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let size = between(nth(draw, 0), 2, 3);
    let mut cluster = CheckedCluster::start(falsifier, size, nth(draw, 1), |_| {})?;
    let (leader, place) = (cluster.leader, between(nth(draw, 2), 0, size as u64 - 1));
    cluster.wait(ELECTION_TICKS)?;
    cluster.stall_disk(leader, true);
    cluster.call(place, Request::Put(put("parallel", "")));
    cluster.run_until(std::time::Duration::ZERO, |_| false)?;
    let has_entry = |member: usize| cluster.disks[member].values().any(|it| it.windows(8).any(|it| it == b"parallel"));
    ensure!((0..size).all(has_entry), "the leader waits for its own fsync before it replicates an entry");
    cluster.stall_disk(leader, false);
    cluster.answer()?.map_err(|error| format!("a put fails with \"{error}\""))?;
    let before = cluster.wal_fsyncs;
    cluster.succeed(place, Request::Put(put("k", "")))?;
    cluster.wait(3)?;
    let fsyncs = cluster.wal_fsyncs - before;
    ensure!(fsyncs == size, "{size} members fsync their WALs {fsyncs} times for one entry and its commit");
    Ok(())
}

/// On a disk that others have filled, puts until that is refused, and then fills one more segment with deletions.
pub(super) fn reserve(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let (keys, value) = (between::<u64>(nth(draw, 0), 20, 80), "v".repeat(between(nth(draw, 1), 500, 1_000)));
    let mut cluster = CheckedCluster::start(falsifier, 1, nth(draw, 2), |_| {})?;
    let write = |number| Request::Put(put(&key(number), &value));
    (0..keys).try_for_each(|number| cluster.succeed(0, write(number)).map(drop))?;
    cluster.wait(4 * ELECTION_TICKS)?;
    cluster.fill_disks(0);
    for number in keys.. {
        ensure!(number < 1_000, "a full disk never refuses a put");
        match cluster.ask(0, write(number))? {
            Ok(_) => {}
            Err(Status::DiskFull) => break,
            Err(error) => return Err(format!("a put on a full disk fails with \"{error}\"")),
        }
    }
    let delete = |key: String, end: &'static str| {
        Request::DeleteRange(pb::DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: false })
    };
    for _ in 0..cluster.config(0).wal_segment_bytes / 600 {
        free_space(&mut cluster, delete("absent".repeat(80), ""))?;
    }
    free_space(&mut cluster, delete("k".into(), "l"))?;
    let revision = cluster.view(0).revision();
    free_space(&mut cluster, Request::Compact(pb::CompactionRequest { revision, physical: true }))?;
    cluster.wait(10 * ELECTION_TICKS)?;
    cluster.succeed(0, write(0)).map(drop)
}

/// Sends a request that must succeed on a full disk, at the latest when the member has had time to use its reserve.
fn free_space(cluster: &mut CheckedCluster, request: Request) -> Result<(), String> {
    if cluster.ask(0, request.clone())?.is_err() {
        cluster.wait(6 * ELECTION_TICKS)?;
        cluster.succeed(0, request)?;
    }
    Ok(())
}
