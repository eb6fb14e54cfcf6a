//! `--force-new-cluster`: turns a surviving member of a cluster that has permanently lost its quorum into a new
//! single-member cluster.
//!
//! The member keeps all its entries, including those beyond its commit index. The lost leader may have acknowledged
//! them based on this member's copy, and they cannot be distinguished from uncommitted entries, whose clients got no
//! response. Only membership changes beyond the commit index are discarded.
//!
//! The new cluster starts one entry later, in a higher term and with a new cluster incarnation ID. If the former
//! members come back, their messages are rejected, so the two histories never mix (ARCHITECTURE.md,
//! "Member identity").
//!
//! If the others could commit without this member, clients may have seen later revisions. The new cluster then bumps
//! its revision and compacts, so that they list again.

use super::inspect::{compress_cold, load, lost};
use super::source::Source;
use super::value_files::spool_state;
use super::write::{Perform, Target, term_after, write_state};
use crate::config::{INCARNATION_ID_SINCE, NodeConfig};
use crate::effect::HaltReason;
use crate::encryption::{Encryption, Keyring, READABLE_SINCE};
use crate::incarnation;
use crate::input::Listing;
use crate::log::{ConfState, Entry, EntryKind, SnapshotMeta};
use crate::proto::etcdserverpb as pb;
use crate::seed;
use crate::snapshot::checkpoint_name;
use crate::state_machine::store::{Settled, Store};
use crate::state_machine::value_file::SPOOLED_NUMBERS;
use crate::state_machine::{
    Command, Compressor, MemberAction, MemberChange, StateMachine, StoreView, parse_value_file_name, value_file_name,
};
use crate::term_starts::TermStarts;
use crate::types::{ClusterId, LogIndex, NodeId, Revision};
use crate::values::directory::ValueDirectory;
use crate::voters::BINDINGS_SINCE;
use crate::wal::{EntryReader, ReadFile, Recovered, Recovery, WalConfig, directory_ids, draw_directory_id};

/// What a force that may have lost writes adds to the revision. A restore adds more than two of them, so that an
/// operator who falls back to an earlier backup reuses no revision.
pub const FORCE_BUMP: Revision = 400_000_000;

/// The key that separates the random draw of the new cluster incarnation ID from other draws.
const FOUNDING: u64 = 0xf1;

/// The WAL and state of a stopped member that is to become a single-member cluster.
#[derive(Debug)]
pub struct Survivor {
    log: Recovered,
    state: StateMachine,
    this_member: pb::Member,
    /// The members that entries beyond the commit index add. A sole voter would commit those at its next start.
    pending: Vec<pb::Member>,
    /// The IDs that the directory has stored.
    directories: Vec<u64>,
    last_value_file: u64,
    lost_value_files: Vec<(String, u64)>,
    /// Whether the old cluster may have committed an entry that this log lacks.
    may_lack_writes: bool,
}

impl Survivor {
    /// Reads a member's data directory. Nothing is written.
    ///
    /// # Errors
    /// Fails if the directory holds no member or a removed one, or is so damaged that acknowledged entries may be
    /// missing, or if this binary does not support its cluster version.
    pub fn find(
        config: &NodeConfig,
        keyring: &Keyring,
        listing: &Listing,
        read: ReadFile<'_>,
    ) -> Result<Survivor, HaltReason> {
        let log = Recovery::read_outline(WalConfig::with_keyring(config, keyring), listing, read)?;
        if let Some(damage) = lost(log.cut.as_ref(), log.lost_until) {
            return Err(damage);
        }
        if log.fresh || log.hard_state.commit == LogIndex(0) {
            return Err(HaltReason::Foreign { what: "it contains no cluster data".to_string() });
        }
        let state = newest_state(config, &log, keyring, listing, read)?;
        let (version, supported) = (state.as_view().version(), config.version);
        if version > supported {
            let what = format!("the cluster version is {version}, and this binary supports up to {supported}");
            return Err(HaltReason::TooOld { what });
        }
        let this_member = state.as_view().members().find(|member| member.id == log.node_id.0).cloned();
        let this_member = this_member.ok_or(HaltReason::Removed)?;
        let uncommitted = log.entries.iter().filter(|entry| entry.index > log.hard_state.commit);
        let pending = uncommitted.filter_map(added_member).collect();
        let last_value_file = listing.files.iter().filter_map(|(name, _)| parse_value_file_name(name)).max();
        let last_value_file = last_value_file.unwrap_or(0);
        let lost_value_files = lost_value_files(state.as_view(), listing);
        let directories = directory_ids(listing);
        let may_lack_writes = !was_in_every_quorum(&log, state.as_view()) || Source::doubt(listing, read).is_some();
        Ok(Survivor {
            log,
            state,
            this_member,
            pending,
            directories,
            last_value_file,
            lost_value_files,
            may_lack_writes,
        })
    }

    /// Notes that clients may have used another history, or another copy of this member, whatever its log says.
    #[doc(hidden)]
    pub fn distrust(&mut self) {
        self.may_lack_writes = true;
    }

    /// Returns the member's state after its whole log.
    #[doc(hidden)]
    pub fn view(&self) -> &StoreView {
        self.state.as_view()
    }

    /// Returns the value files that are missing or too short, with the sizes that they should have.
    #[doc(hidden)]
    pub fn lost_value_files(&self) -> &[(String, u64)] {
        &self.lost_value_files
    }

    /// Returns the cluster ID. The new cluster keeps it, because clients may know it.
    pub fn cluster_id(&self) -> ClusterId {
        self.log.cluster_id
    }

    /// Returns the member's own entry in the member list.
    pub fn member(&self) -> &pb::Member {
        &self.this_member
    }

    /// Returns whether [`Survivor::go_on_alone`] would have to raise a cluster version that `config` holds.
    pub fn breaks_hold(&self, config: &NodeConfig) -> bool {
        config.holds_version && self.state.as_view().version() < INCARNATION_ID_SINCE
    }

    /// Returns whether forcing would change nothing: the member is alone, and no other cluster can displace it.
    pub fn is_independent(&self) -> bool {
        let view = self.state.as_view();
        self.others().next().is_none() && !(view.is_from_flags() && view.has_never_had_peers())
    }

    /// Returns the other members of the old cluster, including those that were being added.
    pub fn others(&self) -> impl Iterator<Item = &pb::Member> {
        self.state.as_view().members().chain(&self.pending).filter(|member| member.id != self.this_member.id)
    }

    /// Rewrites the data directory so that the member next starts as a single-member cluster, and returns the state
    /// that it will start with. The change is atomic if it is interrupted. `encryption` is required if the
    /// directory is encrypted.
    ///
    /// # Errors
    /// Fails if a disk operation fails, or if a held cluster version does not allow encryption.
    #[doc(alias = "force_new_cluster")]
    pub fn go_on_alone(
        self,
        config: &NodeConfig,
        encryption: Option<Encryption>,
        perform: Perform<'_>,
    ) -> Result<StoreView, HaltReason> {
        let Survivor { log, state, this_member, directories, last_value_file, may_lack_writes, .. } = self;
        let id = NodeId(this_member.id);
        let mut store = Store::clone(&state.as_view().store);
        let before = std::mem::take(&mut store.members);
        store.members.set(pb::Member { is_learner: false, ..this_member });
        before.removed().for_each(|gone| store.members.set_removed(gone));
        let drawn = seed::draw(config.seed, &[id.0, log.boot, FOUNDING]);
        // Even a held version has to rise far enough to store the new incarnation ID.
        let version =
            if config.holds_version { store.settled.version.max(INCARNATION_ID_SINCE) } else { config.version };
        let has_key = encryption.as_ref().is_some_and(|it| it.keyring.active.is_some());
        if has_key && version < READABLE_SINCE && !log.is_encrypted() {
            return Err(HaltReason::EncryptionHeld { version });
        }
        let binds = version >= BINDINGS_SINCE;
        store.settled = Settled { version, founding: incarnation::new_id(drawn, binds, false) };
        // The survivor may have been unbound, or replaced. A directory that has stored no ID takes it from the state.
        let bound = state.as_view().directory_of(id);
        let is_current = !binds || bound != 0 && (directories.is_empty() || directories.contains(&bound));
        let stored = directories.first().copied().unwrap_or_else(|| draw_directory_id(config.seed, id, log.boot));
        store.members.set_directory(id, if is_current { bound } else { stored });
        store.applied = store.applied.next();
        store.term_starts = TermStarts::default();
        // A standby has its source's revisions, and fetches those that it lacks.
        if may_lack_writes && store.standby().is_none() {
            store.bump_and_compact(FORCE_BUMP);
        }
        let conf_state = ConfState { voters: vec![id], ..ConfState::default() };
        let meta = SnapshotMeta { index: store.applied, term: log.hard_state.term.next(), conf_state };
        let view = StateMachine::from_store(store).view();
        // Keep the member and cluster IDs from the WAL, whatever the flags say.
        let config = NodeConfig { node_id: log.node_id, cluster_id: log.cluster_id, ..config.clone() };
        let term = term_after(log.hard_state.term);
        let target = Target { log, last_value_file: Some(last_value_file) };
        write_state(&config, encryption, &view, meta, term, target, perform)?;
        Ok(view)
    }
}

/// Returns whether the cluster could commit nothing without the member of `log`, whose committed state is `view`.
fn was_in_every_quorum(log: &Recovered, view: &StoreView) -> bool {
    let conf = view.conf_state();
    let mut uncommitted = log.entries.iter().filter(|entry| entry.index > log.hard_state.commit);
    conf.voters.contains(&log.node_id)
        && !conf.elects_without(log.node_id)
        && uncommitted.all(|entry| entry.kind == EntryKind::Normal)
}

fn lost_value_files(view: &StoreView, listing: &Listing) -> Vec<(String, u64)> {
    let listed = ValueDirectory::new(listing).files;
    let is_lost = |(number, size_bytes): &(u64, u64)| {
        *number < SPOOLED_NUMBERS && listed.get(number).is_none_or(|file| file.size_bytes < *size_bytes)
    };
    view.value_files().filter(is_lost).map(|(number, size_bytes)| (value_file_name(number), size_bytes)).collect()
}

/// Returns the member that an entry adds, if any.
fn added_member(entry: &Entry) -> Option<pb::Member> {
    let change = (entry.kind == EntryKind::ConfChange).then(|| MemberChange::decode(&entry.data))?.ok()?;
    let (MemberAction::AddVoter(added) | MemberAction::AddLearner(added)) = change.action else { return None };
    Some(pb::Member { id: change.node_id.0, peer_ur_ls: added.peer_urls, ..Default::default() })
}

/// Loads the member's newest checkpoint and applies all later entries of its WAL, of which `log` is the outline.
fn newest_state(
    config: &NodeConfig,
    log: &Recovered,
    keyring: &Keyring,
    listing: &Listing,
    read: ReadFile<'_>,
) -> Result<StateMachine, HaltReason> {
    let file_of = |mark: &SnapshotMeta| {
        let name = checkpoint_name(mark.term, mark.index);
        listing.files.iter().find(|(file, _)| *file == name)
    };
    let mut state = match log.newest_checkpoint(|mark| file_of(mark).is_some()).and_then(file_of) {
        Some((file, size_bytes)) => load((file, *size_bytes), Some(log.cluster_id), config, keyring, read)?.1,
        None if log.first_index > LogIndex(1) => {
            let newest = log.marks.last().cloned().unwrap_or_default();
            let what = "the WAL continues from this checkpoint, but the file is missing".to_string();
            return Err(HaltReason::Damaged { file: checkpoint_name(newest.term, newest.index), offset: 0, what });
        }
        None => StateMachine::genesis(log.cluster_id, &[]),
    };
    let mut reader = EntryReader::new(WalConfig::with_keyring(config, keyring), listing, read);
    let mut compressor = Compressor::new(config.compress_value_bytes_min);
    for entry in log.entries_after(state.applied()) {
        let entry = reader.complete(entry)?;
        let is_void = entry.kind != EntryKind::Normal && entry.index > log.hard_state.commit;
        let command = if is_void { Ok(Command::Empty) } else { Command::decode(entry.kind, &entry.data) };
        let known = command.ok().filter(Command::is_known).ok_or(HaltReason::Unknown { index: entry.index })?;
        state.apply_reading(entry.index, &known)?;
        compress_cold(&mut state, &mut compressor, config);
        spool_state(config, &mut state)?;
    }
    Ok(state)
}
