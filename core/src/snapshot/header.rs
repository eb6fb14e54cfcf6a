//! Decodes the first chunk of a snapshot. The input is untrusted and is fully validated.

use std::sync::Arc;

use prost::Message;

use super::codec::Decoder;
use super::records::{FileTable, decode_position};
use super::{
    ChunkKind, MAGIC, MAGIC_COMPRESSED, MAGIC_OF_STANDBY, MAGIC_OF_VERSION_1, MAGIC_WITH_TERM_STARTS, MAGIC_WITH_USERS,
    MAGIC_WITH_VALUE_FILES, SnapshotError, SnapshotHeader,
};
use crate::encryption::{KeyError, Keyring};
use crate::log::{ConfState, SnapshotMeta};
use crate::proto::etcdserverpb as pb;
use crate::state_machine::Auth;
use crate::state_machine::alarm::Alarms;
use crate::state_machine::lease::Leases;
use crate::state_machine::members::Members;
use crate::state_machine::mvcc::Mvcc;
use crate::state_machine::record::Position;
use crate::state_machine::store::{Settled, Store};
use crate::state_machine::value_file::{SPOOLED_NUMBERS, VALUE_FILE_MAGIC, ValueFile, value_file_name};
use crate::term_starts::{TermStart, TermStarts};
use crate::types::{ClusterId, LogIndex, NodeId, Revision, Term};
use crate::value_disk::ValueDisk;

/// The highest valid revision in a snapshot. It is low enough that later writes cannot overflow.
const REVISION_MAX: Revision = Revision::MAX / 2;

/// The contents of the first chunk.
pub(super) struct Header<'a> {
    pub(super) header: SnapshotHeader,
    /// The state without its users, leases and records.
    pub(super) store: Store,
    /// Whether the form of its value follows each record.
    pub(super) has_forms: bool,
    /// The table of `detcdck9`. It is empty in a snapshot, which contains all values.
    pub(super) files: Option<Vec<ListedFile<'a>>>,
}

pub(super) struct ListedFile<'a> {
    number: u64,
    size_bytes: u64,
    /// The wrapped data key; empty for plaintext.
    envelope: &'a [u8],
}

impl Header<'_> {
    /// Unwraps the keys of the value files, and gives each file its reader.
    pub(super) fn open_files(&self, keyring: &Keyring, disk: Option<&dyn ValueDisk>) -> Result<FileTable, KeyError> {
        let open = |&ListedFile { number, size_bytes, envelope }: &ListedFile<'_>| {
            let key = match envelope {
                [] if keyring.rejects_plaintext => return Err(KeyError::Plaintext),
                [] => None,
                _ => Some((envelope.to_vec(), keyring.unwrap(envelope, VALUE_FILE_MAGIC)?)),
            };
            let reader = disk.map(|disk| disk.open(&value_file_name(number)));
            Ok((number, Arc::new(ValueFile { number, size_bytes, key, reader })))
        };
        self.files.iter().flatten().map(open).collect()
    }
}

fn decode_files<'a>(decoder: &mut Decoder<'a>) -> Option<Vec<ListedFile<'a>>> {
    let mut files: Vec<ListedFile<'a>> = Vec::new();
    for _ in 0..decoder.u32()? {
        let file = ListedFile { number: decoder.u64()?, size_bytes: decoder.u64()?, envelope: decoder.string()? };
        let numbers = files.last().map_or(0, |last| last.number + 1)..SPOOLED_NUMBERS;
        if !numbers.contains(&file.number) || file.size_bytes > 2 * u64::from(u32::MAX) {
            return None;
        }
        files.push(file);
    }
    Some(files)
}

fn decode_term_starts(decoder: &mut Decoder<'_>) -> Option<TermStarts> {
    let mut starts = Vec::new();
    for _ in 0..decoder.u32()? {
        let index = LogIndex(decoder.u64()?);
        starts.push(TermStart { index, term: Term(decoder.u64()?), fingerprint: decoder.u64()? });
    }
    TermStarts::new(starts)
}

/// Returns the error for a first chunk that has a valid checksum, but cannot be decoded.
pub(super) fn unknown_header(payload: &[u8]) -> SnapshotError {
    let [name @ .., newest] = MAGIC_COMPRESSED;
    let format = payload.strip_prefix(&[ChunkKind::Header as u8]).and_then(|rest| rest.strip_prefix(name)?.first());
    let prefixes = [MAGIC_OF_STANDBY, MAGIC_WITH_VALUE_FILES, MAGIC_WITH_TERM_STARTS];
    let is_newer = format > Some(newest) && prefixes.iter().all(|magic| magic.last() != format);
    if is_newer { SnapshotError::NewerFormat } else { SnapshotError::NotASnapshot }
}

pub(super) fn decode_header(payload: &[u8]) -> Option<Header<'_>> {
    let mut decoder = Decoder::new(payload);
    if decoder.u8()? != ChunkKind::Header as u8 {
        return None;
    }
    let mut magic = decoder.take(MAGIC.len())?;
    let mut term_starts = TermStarts::default();
    if magic == MAGIC_WITH_TERM_STARTS {
        term_starts = decode_term_starts(&mut decoder)?;
        magic = decoder.take(MAGIC.len())?;
    }
    let mut files = None;
    if magic == MAGIC_WITH_VALUE_FILES {
        files = Some(decode_files(&mut decoder)?);
        magic = decoder.take(MAGIC.len())?;
    }
    let mut standby = None;
    if magic == MAGIC_OF_STANDBY {
        standby = Some(Arc::new(pb::StandbyState::decode(decoder.string()?).ok()?));
        magic = decoder.take(MAGIC.len())?;
    }
    let has_forms = magic == MAGIC_COMPRESSED;
    if !has_forms && (files.is_some() || magic != MAGIC && magic != MAGIC_OF_VERSION_1 && magic != MAGIC_WITH_USERS) {
        return None;
    }
    let cluster_id = ClusterId(decoder.u64()?);
    let index = LogIndex(decoder.u64()?);
    let term = Term(decoder.u64()?);
    let mut ids = || decoder.ids().map(|ids| ids.into_iter().map(NodeId).collect::<Vec<_>>());
    let (voters, learners, voters_outgoing, learners_next) = (ids()?, ids()?, ids()?, ids()?);
    let auto_leave = decoder.bool()?;
    let conf_state = ConfState { voters, learners, voters_outgoing, learners_next, auto_leave };
    let mut mvcc = decode_scalars(&mut decoder)?;
    let mut members = decode_members(&mut decoder)?;
    let alarms = decode_alarms(&mut decoder)?;
    let settled =
        if magic == MAGIC_OF_VERSION_1 { Settled::default() } else { decode_settled(&mut decoder, &mut members)? };
    if has_forms {
        let written = Position::first_of(2)..Position::first_of(mvcc.revision() + 1);
        let is_valid = |at: &Position| written.contains(at) || files.is_some() && *at == Position::default();
        mvcc.history.compress_next = decode_position(&mut decoder).filter(is_valid)?;
    }
    let has_users = magic == MAGIC_WITH_USERS || has_forms && decoder.bool()?;
    let auth = if has_users { Auth::with_scalars(decoder.bool()?, decoder.u64()?)? } else { Auth::default() };
    if !decoder.is_empty() || (magic == MAGIC && settled.version == 1) {
        return None;
    }
    let store = Store {
        cluster_id,
        settled,
        applied: index,
        mvcc,
        leases: Leases::default(),
        alarms,
        members,
        auth: Arc::new(auth),
        standby,
        term_starts,
    };
    let header = SnapshotHeader { cluster_id, meta: SnapshotMeta { index, term, conf_state } };
    Some(Header { header, store, has_forms, files })
}

fn decode_scalars(decoder: &mut Decoder<'_>) -> Option<Mvcc> {
    let (revision, compacted) = (decoder.i64()?, decoder.i64()?);
    let sweep_next = decode_position(decoder)?;
    let plausible = (1..=REVISION_MAX).contains(&revision)
        && (-1..=revision).contains(&compacted)
        && sweep_next >= Position::default()
        && sweep_next <= Position::first_of(compacted + 1);
    plausible.then(|| Mvcc::with_scalars(revision, compacted, sweep_next))
}

fn decode_members(decoder: &mut Decoder<'_>) -> Option<Members> {
    let mut members = Members::default();
    let mut last = None;
    for _ in 0..decoder.u32()? {
        let member = pb::Member::decode(decoder.string()?).ok()?;
        if last.is_some_and(|last| last >= member.id) {
            return None;
        }
        last = Some(member.id);
        members.set(member);
    }
    for id in decoder.ids()? {
        members.set_removed(NodeId(id));
    }
    Some(members)
}

/// Decodes the cluster version, the cluster incarnation ID and the members' data directory IDs.
fn decode_settled(decoder: &mut Decoder<'_>, members: &mut Members) -> Option<Settled> {
    let settled = Settled { version: decoder.u64()?, founding: decoder.u64()? };
    let mut last = None;
    for _ in 0..decoder.u32()? {
        let (id, directory) = (NodeId(decoder.u64()?), decoder.u64()?);
        if last.is_some_and(|last| last >= id) || directory == 0 || !members.has(id) {
            return None;
        }
        last = Some(id);
        members.set_directory(id, directory);
    }
    (settled.version > 0).then_some(settled)
}

fn decode_alarms(decoder: &mut Decoder<'_>) -> Option<Alarms> {
    let mut alarms = Alarms::default();
    let mut last = None;
    for _ in 0..decoder.u32()? {
        let alarm = (i32::try_from(decoder.i64()?).ok()?, NodeId(decoder.u64()?));
        if last.is_some_and(|last| last >= alarm) {
            return None;
        }
        last = Some(alarm);
        alarms.activate(alarm);
    }
    Some(alarms)
}
