//! Damage to the files of a stopped member is never ignored (contract, section 7).
//!
//! A run only corrupts bytes, on members that a quorum can spare. Here, files are also truncated, deleted or replaced
//! by those of another member or cluster, and the member may be alone. It must refuse to start, or end up with its own
//! ID and every acknowledged write.
//! `detcd verify` must report any loss, and save a past state that lacks little of what precedes the damage.

// `drills` requires: 7 Corruption is never ignored
// `drills` forbids: 7 Corruption is never ignored

use bytes::Bytes;
use detcd_core::api::{ReadRequest, Request, Response, read};
use detcd_core::backup::inspect;
use detcd_core::encryption::Keyring;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::testing::cluster::{CLUSTER, id};
use detcd_core::testing::disk::{Files, listing, reader};
use detcd_core::types::ClusterId;
use detcd_core::wal::{MARKS_FILE, salvage};
use detcd_core::{HaltReason, Input, Node, Phase, RecoveryOutcome, StoreView};

use super::checked_cluster::{CheckedCluster, ELECTION_TICKS, TICK, between, put};
use super::falsifier::{DrillObservation, Falsifier};
use crate::faults::swarm::one_of;
use crate::prng::{below, nth, permille};

/// How many kinds of damage one drill tries. The member starts on the last one that it does not refuse.
const ATTEMPTS: u64 = 6;
/// A flipped bit costs its record, and the next one, by which salvage finds its place again. A last one may follow.
const RECORDS_LOST_MAX: usize = 3;
/// The distance between the two slots of the durability watermark.
const SLOT_STRIDE_BYTES: usize = 4096;
/// How many drills of a thousand run a second cluster for its files, which doubles their cost.
const OTHER_CLUSTER_PERMILLE: u64 = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    Flipped,
    Truncated,
    Deleted,
    /// The file is replaced by that of another member.
    OtherMember,
    /// The file is replaced by that of a member with the same ID and name in another cluster.
    OtherCluster,
    /// Both slots of the watermark are corrupt.
    Unmarked,
}

/// Writes keys whose values repeat `letter`, and stops a member. Returns the cluster, that member's place, and the
/// number of keys.
fn written(
    draw: u64,
    falsifier: &Falsifier,
    cluster_id: ClusterId,
    letter: &str,
) -> Result<(CheckedCluster, usize, u64), String> {
    let size = one_of(nth(draw, 0), &[1, 3]);
    let mut cluster = CheckedCluster::start(falsifier, size, nth(draw, 1), |config| {
        config.cluster_id = cluster_id;
        config.wal_segment_bytes = one_of(nth(draw, 2), &[2 << 10, 4 << 10, 32 << 10]);
        (config.checkpoint_entries, config.checkpoint_growth_percent) = (between(nth(draw, 3), 15, 60), 0);
    })?;
    let (place, puts) = (between(nth(draw, 4), 0, size as u64 - 1), between(nth(draw, 5), 20, 40));
    for number in 0..puts {
        let value = letter.repeat(between(nth(draw, 100 + number), 1, 300));
        cluster.succeed(place, Request::Put(put(&key(number), &value)))?;
    }
    cluster.input(place, Input::Stop)?;
    cluster.wait(2 * ELECTION_TICKS)?;
    cluster.kill(place);
    Ok((cluster, place, puts))
}

/// Damages copies of the data directory of a stopped member.
pub(super) fn drill(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let (mut cluster, place, puts) = written(draw, falsifier, CLUSTER, "v")?;
    let (size, intact) = (cluster.nodes.len(), cluster.files(place));
    let foreign = if permille(nth(draw, 6), OTHER_CLUSTER_PERMILLE) {
        // The same draws give its files the same names.
        (Damage::OtherCluster, written(draw, falsifier, ClusterId(CLUSTER.0 + 1), "w")?.0.files(place))
    } else {
        (Damage::OtherMember, cluster.files((place + 1) % size))
    };
    check_foreign(&cluster, place)?;
    let mut accepted = None;
    for attempt in 0..ATTEMPTS {
        let Some((damage, file, files)) = damaged(&intact, &foreign, nth(draw, 10 + attempt)) else { continue };
        let what = format!("with {file} damaged ({damage:?})");
        check_salvage((&intact, &files), (damage, &file), puts).map_err(|why| format!("{what}, verify {why}"))?;
        match try_open(&cluster, place, &files) {
            RecoveryOutcome::Halts(why) if size > 1 && damage == Damage::Flipped && file != MARKS_FILE => {
                return Err(format!("{what}, a member that its peers can repair halts: {why}"));
            }
            RecoveryOutcome::Halts(why) if !why.to_string().contains("nothing was written") => {
                return Err(format!("{what}, a member halts for another reason: {why}"));
            }
            RecoveryOutcome::Halts(why) if damage == Damage::Flipped => {
                check_location(&why, &file, (&intact, &files)).map_err(|why| format!("{what}, {why}"))?;
            }
            RecoveryOutcome::Halts(_) => {}
            RecoveryOutcome::BeginsAnew(_) if size == 1 => {
                return Err(format!("{what}, a member discards the only copy"));
            }
            RecoveryOutcome::BeginsAnew(_) | RecoveryOutcome::GoesOn => accepted = Some((files, what)),
        }
    }
    let Some((files, what)) = accepted else { return Ok(()) };
    cluster.replace_files(place, files);
    let is_whole = |cluster: &CheckedCluster| {
        let status = cluster.nodes[place].as_ref().map(Node::status);
        status.is_some_and(|status| status.phase == Phase::Serving && status.member == id(place))
            && kept_puts(&cluster.view(place)) == Ok(puts)
    };
    let started = cluster.restart(place).and_then(|()| cluster.run_until(TICK * 20 * ELECTION_TICKS, is_whole));
    started.map_err(|why| format!("{what}, {why}"))?;
    if is_whole(&cluster) { Ok(()) } else { Err(format!("{what}, a member starts and does not get all writes back")) }
}

/// Shrinks a cluster to one member, whose flags still list three, and corrupts an acknowledged write in its WAL.
pub(super) fn last_copy(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let mut cluster = CheckedCluster::start(falsifier, 3, draw, |config| config.strict_reconfiguration = false)?;
    let leader = cluster.leader;
    for follower in (0..3).filter(|place| *place != leader) {
        cluster.may_halt.push((follower, |why| matches!(why, HaltReason::Removed)));
        cluster.succeed(leader, Request::MemberRemove(pb::MemberRemoveRequest { id: id(follower).0 }))?;
        cluster.kill(follower);
    }
    let key = key(0);
    cluster.succeed(leader, Request::Put(put(&key, "v")))?;
    cluster.input(leader, Input::Stop)?;
    cluster.wait(2 * ELECTION_TICKS)?;
    let mut files = cluster.files(leader);
    let written = files.values_mut().find_map(|bytes| {
        let offset = bytes.windows(key.len()).position(|it| it == key.as_bytes())?;
        bytes.get_mut(offset)
    });
    *written.ok_or("an acknowledged write is in no file")? ^= 1;
    match try_open(&cluster, leader, &files) {
        RecoveryOutcome::Halts(HaltReason::Damaged { .. }) => Ok(()),
        RecoveryOutcome::Halts(why) => Err(format!("the last member halts for another reason: {why}")),
        RecoveryOutcome::BeginsAnew(_) => Err("the last member discards the only copy".into()),
        RecoveryOutcome::GoesOn => Err("the last member ignores the corruption".into()),
    }
}

/// Checks that a refusal names the file with the flipped bit, and the record, slot or chunk that has it.
fn check_location(refusal: &HaltReason, file: &str, (intact, files): (&Files, &Files)) -> Result<(), String> {
    let flipped_at = intact[file].iter().zip(&files[file]).position(|(old, new)| old != new).expect("a bit differs");
    let frames = if file.ends_with(".wal") { super::wal::frames(&intact[file])? } else { Vec::new() };
    let is_oldest = intact.keys().find(|it| it.ends_with(".wal")).is_some_and(|it| it == file);
    let is_right = |offset: usize| match frames.iter().rposition(|frame| frame.offset <= flipped_at) {
        // The first record only seeds the chain of CRCs. Without a previous segment, the second one reveals it.
        Some(0) if is_oldest => offset == 0 || offset == frames[1].offset,
        Some(place) => offset == frames[place].offset,
        None if file == MARKS_FILE => offset == flipped_at / SLOT_STRIDE_BYTES * SLOT_STRIDE_BYTES,
        None => offset <= flipped_at,
    };
    match refusal {
        HaltReason::Damaged { file: named, offset, .. } if named == file && is_right(*offset as usize) => Ok(()),
        _ => Err(format!("the bit at offset {flipped_at} is reported as: {refusal}")),
    }
}

/// Checks that a member refuses the intact data directory of another member.
fn check_foreign(cluster: &CheckedCluster, place: usize) -> Result<(), String> {
    for other in (0..cluster.nodes.len()).filter(|other| *other != place) {
        let outcome = try_open(cluster, other, &cluster.disks[place]);
        if !matches!(outcome, RecoveryOutcome::Halts(HaltReason::Foreign { .. })) {
            return Err(format!("member {} accepts the data directory of member {}", id(other).0, id(place).0));
        }
    }
    Ok(())
}

pub(super) fn key(number: u64) -> String {
    format!("key-{number:03}")
}

/// Returns what a member would do if it started on `files`.
pub(super) fn try_open(cluster: &CheckedCluster, place: usize, files: &Files) -> RecoveryOutcome {
    let config = cluster.config(place).clone();
    let mut outcome = Node::try_open(config, &Keyring::default(), listing(files), &reader(files));
    (cluster.falsifier)(DrillObservation::Start(&mut outcome));
    outcome
}

/// Draws some damage, and returns it with the file that it hits and the resulting files.
fn damaged(intact: &Files, (foreign, other): &(Damage, Files), draw: u64) -> Option<(Damage, String, Files)> {
    use Damage::{Deleted, Flipped, OtherCluster, OtherMember, Truncated, Unmarked};
    let damage = one_of(nth(draw, 0), &[Flipped, Flipped, Flipped, Truncated, Deleted, *foreign, *foreign, Unmarked]);
    let segments: Vec<&String> = intact.keys().filter(|file| file.ends_with(".wal")).collect();
    let is_target = |file: &&String| match damage {
        Unmarked => *file == MARKS_FILE,
        // The name refutes another member's first segment. Only a majority of the segments refutes another cluster's.
        OtherCluster if *file == segments[0] && segments.len() < 3 => false,
        OtherMember | OtherCluster => {
            (file.ends_with(".wal") || file.ends_with(".ckpt"))
                && other.get(*file).is_some_and(|bytes| *bytes != intact[*file])
        }
        // The test disk has no holes, so the second slot could not be written to a shorter file.
        _ => file.ends_with(".wal") || file.ends_with(".ckpt") || *file == MARKS_FILE && damage != Truncated,
    };
    let targets: Vec<&String> = intact.keys().filter(is_target).collect();
    let file = (!targets.is_empty()).then(|| one_of(nth(draw, 1), &targets))?;
    let mut files = intact.clone();
    let bytes = files.get_mut(file).expect("it is listed");
    let written = bytes.iter().rposition(|byte| *byte != 0)? as u64;
    // Headers are short, and would be hit too rarely.
    let offset: usize = between(nth(draw, 2), 0, if permille(nth(draw, 3), 200) { written.min(100) } else { written });
    match damage {
        Flipped => bytes[offset] ^= 1 << below(nth(draw, 4), 8),
        Truncated => bytes.truncate(offset),
        Deleted => drop(files.remove(file)),
        OtherMember | OtherCluster => bytes.clone_from(&other[file]),
        Unmarked => bytes.iter_mut().skip(8).step_by(SLOT_STRIDE_BYTES).for_each(|byte| *byte ^= 1),
    }
    Some((damage, file.clone(), files))
}

/// Returns how many of the drill's puts a store has. They must be the first ones, at their own revisions.
pub(super) fn kept_puts(view: &StoreView) -> Result<u64, String> {
    let all = pb::RangeRequest { key: "key".into(), range_end: Bytes::from_static(b"\0"), ..Default::default() };
    let Ok(Response::Range(range)) = read::execute(view, &ReadRequest::Range(all), Default::default()) else {
        return Err("saves a store that cannot be read".into());
    };
    let is_put = |(number, kv): (u64, &_)| {
        let detcd_core::proto::mvccpb::KeyValue { key: name, mod_revision, value, .. } = kv;
        *name == key(number) && mod_revision.unsigned_abs() == number + 2 && value.iter().all(|byte| *byte == b'v')
    };
    let is_past = (0..).zip(&range.kvs).all(is_put);
    if is_past { Ok(range.kvs.len() as u64) } else { Err("saves a state that never existed".into()) }
}

/// Checks what `detcd verify` reports and saves.
fn check_salvage((intact, files): (&Files, &Files), (damage, file): (Damage, &str), puts: u64) -> Result<(), String> {
    let keyring = Keyring::default();
    let found = inspect(&listing(files), &keyring, &reader(files));
    let kept = found.newest.as_ref().map_or(Ok(0), |newest| kept_puts(&newest.view))?;
    let is_reported = found.damage.is_some() || found.checkpoints.iter().any(|it| it.damage.is_some());
    if damage == Damage::OtherCluster && !is_reported {
        return Err("reports nothing".into());
    }
    if damage != Damage::Flipped && damage != Damage::Unmarked {
        return Ok(());
    }
    if kept < puts && (!is_reported || file == MARKS_FILE) {
        return Err(format!("saves {kept} of {puts} writes without a cause"));
    }
    if !file.ends_with(".wal") {
        return Ok(());
    }
    let flipped_at = intact[file].iter().zip(&files[file]).position(|(old, new)| old != new).expect("a bit differs");
    let precedes =
        |number: &u64| intact[file][..flipped_at].windows(key(0).len()).any(|it| it == key(*number).as_bytes());
    // The commit index of the last of them may follow the damage.
    let due = (0..puts).rfind(precedes).unwrap_or(0).saturating_sub(1);
    if kept < due {
        return Err(format!("saves {kept} writes, although {due} precede the damage"));
    }
    let [before, after] = [intact, files].map(|files| {
        let salvaged = salvage(&listing(files), &keyring, &reader(files));
        salvaged.parts.iter().map(|part| part.entries.len()).sum::<usize>()
    });
    if (before.saturating_sub(RECORDS_LOST_MAX)..=before).contains(&after) {
        Ok(())
    } else {
        Err(format!("finds {after} of {before} entries"))
    }
}
