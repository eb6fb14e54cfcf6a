//! Recovery at startup: reads the WAL, loads the checkpoint that it continues from, and opens the WAL for writing.
//! Nothing is written until everything has been read and verified, except for value files (`opening_values.rs`).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use crate::activity::Event;
use crate::config::{Member, NodeConfig};
use crate::consensus::Start;
use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, FileName, HaltReason, Note, Outputs};
use crate::encryption::{Encryption, Entropy, Keyring};
use crate::input::{DiskError, DiskReply, Listing};
use crate::log::{ConfState, Entry, EntryKind, HardState, SnapshotMeta};
use crate::mark::Mark;
use crate::proto::etcdserverpb as pb;
use crate::snapshot::{
    CHECKPOINT_DIR, CheckpointLoader, SnapshotError, SnapshotLoader, check_cluster, checkpoint_name,
    parse_checkpoint_name,
};
use crate::state_machine::{
    Command, MemberAction, MemberAttributes, MemberChange, StateMachine, bootstrap_entries, value_file_name,
};
use crate::types::{DiskOp, LogIndex, NodeId, Term};
use crate::voters::BINDINGS_SINCE;
use crate::wal::{
    CutTail, Membership, Rebuild, Recovered, Recovery, WAL_DIR, WalConfig, WriteId, Writer, directory_ids,
    draw_directory_id,
};

use crate::node::clients::deferred::ReadBarrier;
use crate::node::directory_id::DirectoryId;
use crate::node::directory_owner;
use crate::node::member::MemberStart;
use crate::node::member::diverged_peers::DivergedPeers;
use crate::node::member::older_versions::AbstentionMarker;
use crate::node::member::rekeying::{Rekeying, check_hold};
use crate::node::opening_values::OpeningValues;
use crate::node::read_ahead::ReadAhead;
use crate::node::replay::{Loaded, Replay};
use crate::node::snapshots::checkpoint::{Checkpoints, Extent};
use crate::node::store::values::{lost_marker, parse_lost_marker};
use crate::node_status::Phase;

/// A node that is recovering from its data directory.
pub(super) struct Opening {
    reading: Reading,
    stage: Stage,
}

/// The state that all stages of recovery share.
struct Reading {
    config: NodeConfig,
    keyring: Keyring,
    /// The entropy of a node with a keyring, until the WAL writer takes it.
    entropy: Option<Entropy>,
    rekeying: Rekeying,
    /// The name check for a rebuild, once the WAL's initial members have replaced the configured ones.
    rebuild_name_check: Option<Result<(), HaltReason>>,
    /// The IDs of the directory's ID files.
    directories: Vec<u64>,
    listing: Listing,
    disk: DiskQueue,
    /// The files in the checkpoint directory, with their sizes.
    checkpoint_files: Vec<(FileName, u64)>,
    /// All WAL segment files, including obsolete ones.
    segment_files: Vec<FileName>,
    /// Damaged files, which are kept until the member has been rebuilt from its peers.
    damaged_files: Vec<FileName>,
    reads: ReadAhead,
    values: OpeningValues,
    /// Whether the stage has taken its last read, and waits for `values` before it asks for the next.
    is_paused: bool,
    read_bytes: u64,
    total_bytes: u64,
}

enum Stage {
    Log(Box<Recovery>),
    Checkpoint(Box<LoadingCheckpoint>),
    Replay(Box<Replay>),
    Writer(Box<OpeningWriter>),
}

impl Stage {
    /// Returns what is known for a rebuild from peers, in case the data that this stage reads is damaged.
    fn rebuild(&self) -> Option<Rebuild> {
        match self {
            Stage::Log(recovery) => recovery.rebuild(),
            Stage::Checkpoint(loading) => loading.recovered.rebuild(),
            Stage::Replay(replay) => replay.recovered.rebuild(),
            Stage::Writer(_) => None,
        }
    }
}

struct LoadingCheckpoint {
    recovered: Recovered,
    meta: SnapshotMeta,
    size_bytes: u64,
    offset: u64,
    loader: CheckpointLoader,
    has_header: bool,
    named_files: BTreeSet<u64>,
}

struct OpeningWriter {
    writer: Writer,
    directory_id: DirectoryId,
    /// The write that must be durable before the member starts serving.
    wait_for: WriteId,
    start: Start,
    state: StateMachine,
    checkpointed: Vec<Entry>,
    read_barrier: ReadBarrier,
    is_founding: bool,
    is_from_flags: bool,
    checkpoints: Checkpoints,
    /// Older checkpoints, which can be removed once the WAL is durable.
    superseded: Vec<FileName>,
    incomplete_files: Vec<u64>,
}

/// The progress of recovery.
pub(super) enum Opened {
    /// Recovery is waiting for the disk.
    NotYet(Box<Opening>),
    /// Recovery is complete, and the member can start.
    Ready(Box<MemberStart>),
}

impl Opening {
    /// Starts recovery from the names and sizes of the files in the data directory.
    pub(super) fn begin(
        mut config: NodeConfig,
        encryption: Option<Encryption>,
        listing: &Listing,
        out: &mut Outputs,
    ) -> Result<Opened, HaltReason> {
        let own = config.members.iter().find(|member| member.id == config.node_id);
        let listed_name = &own.expect("a node is one of its configured members").name;
        // The member list is about to be replaced by the one in the data, which may lack this member.
        config.name.get_or_insert_with(|| listed_name.clone());
        let rekeying = encryption.as_ref().map(|it| Rekeying::to(it.keyring.active.clone())).unwrap_or_default();
        let (keyring, entropy) = encryption.map(|it| (it.keyring, Some(it.entropy))).unwrap_or_default();
        let recovery = wal_recovery(&config, &keyring, listing);
        let in_dir = |name: &str| name.strip_prefix(CHECKPOINT_DIR).is_some_and(|rest| rest.starts_with('/'));
        let checkpoint_files = listing.files.iter().filter(|(name, _)| in_dir(name));
        let segments = listing.files.iter().filter(|(name, _)| name.starts_with(WAL_DIR) && name.ends_with(".wal"));
        let (read_bytes, total_bytes) = recovery.progress();
        let reading = Reading {
            checkpoint_files: checkpoint_files.map(|(name, size)| (name.as_str().into(), *size)).collect(),
            segment_files: segments.map(|(name, _)| name.as_str().into()).collect(),
            damaged_files: Vec::new(),
            listing: listing.clone(),
            disk: DiskQueue::default(),
            reads: ReadAhead::new(&config),
            values: OpeningValues::new(listing),
            is_paused: false,
            read_bytes,
            total_bytes,
            config,
            keyring,
            entropy,
            rekeying,
            rebuild_name_check: None,
            directories: directory_ids(listing),
        };
        let opening = Box::new(Opening { reading, stage: Stage::Log(Box::new(recovery)) });
        out.notes.push(Note::Phase(opening.phase()));
        opening.advance(out)
    }

    /// Returns the loading phase, with the number of bytes read so far and the total.
    pub(super) fn phase(&self) -> Phase {
        Phase::Loading { read_bytes: self.reading.read_bytes, total_bytes: self.reading.total_bytes }
    }

    /// Handles a completed disk operation, and continues recovery.
    pub(super) fn disk_done(
        mut self: Box<Self>,
        op: DiskOp,
        result: Result<DiskReply, DiskError>,
        out: &mut Outputs,
    ) -> Result<Opened, HaltReason> {
        if let Stage::Writer(opening) = &mut self.stage {
            if self.reading.reads.has(op) {
                self.reading.reads.disk_done(op, result);
            } else if self.reading.values.directory.read_done(op, &result).is_some() {
                // The replay that needed it has been given up.
            } else if !opening.directory_id.disk_done(op, &result, &mut self.reading.disk)? {
                opening.writer.on_disk_done(op, &result, &mut self.reading.disk)?;
            }
            return self.advance(out);
        }
        if self.reading.reads.has(op) {
            self.reading.reads.disk_done(op, result);
        } else if let Err(reason) = self.reading.values.disk_done(op, &result, &mut self.reading.disk) {
            self.stage = self.reading.begin_rebuild(self.stage.rebuild(), reason, out)?;
        }
        if self.reading.is_paused || self.feed(out)? { self.advance(out) } else { Ok(Opened::NotYet(self)) }
    }

    /// Does what the last read has left for value files, and returns whether that waits for the disk.
    fn waits_for_values(&mut self, out: &mut Outputs) -> Result<bool, HaltReason> {
        let Reading { config, keyring, entropy, disk, values, .. } = &mut self.reading;
        let store = match &mut self.stage {
            Stage::Log(_) | Stage::Writer(_) => return Ok(false),
            _ if values.is_fetching() => return Ok(true),
            Stage::Checkpoint(loading) => {
                if !loading.has_header && loading.loader.snapshot().header().is_some() {
                    loading.has_header = true;
                    loading.named_files = loading.loader.snapshot().value_files().collect();
                    values.keep(loading.named_files.iter().copied());
                }
                loading.loader.store_to_place()
            }
            Stage::Replay(replay) => {
                let missing = replay.apply(&mut values.held)?;
                if !missing.is_empty() {
                    values.fetch(missing, disk, out);
                    return Ok(true);
                }
                replay.store_to_place()
            }
        };
        if let Some(store) = store {
            values.place(config, store, (keyring.active.as_ref(), entropy), disk, out);
        }
        Ok(values.is_placing())
    }

    /// Passes the requested read to the current stage. Returns false if it has not completed yet.
    fn feed(&mut self, out: &mut Outputs) -> Result<bool, HaltReason> {
        let Some((file, bytes)) = self.reading.reads.take()? else { return Ok(false) };
        self.reading.read_bytes += bytes.len() as u64;
        let fed = match &mut self.stage {
            Stage::Log(recovery) => {
                recovery.feed(bytes).map(|()| recovery.evict(self.reading.config.log_bytes_max / 2))
            }
            Stage::Replay(replay) => replay.feed(bytes, out),
            Stage::Checkpoint(loading) => loading.feed(bytes, &file, out),
            Stage::Writer(_) => unreachable!("it reads nothing"),
        };
        if let Err(reason) = fed {
            self.stage = self.reading.begin_rebuild(self.stage.rebuild(), reason, out)?;
        }
        Ok(true)
    }

    /// Returns how long to wait before retrying a WAL allocation that found the disk full, or `None` if none did.
    pub(super) fn space_retry_interval(&self) -> Option<Duration> {
        let lacks_space = matches!(&self.stage, Stage::Writer(opening) if opening.lacks_space());
        lacks_space.then_some(self.reading.config.heartbeat_interval)
    }

    /// Retries the WAL allocation that found the disk full, and continues recovery.
    pub(super) fn retry(mut self: Box<Self>, out: &mut Outputs) -> Result<Opened, HaltReason> {
        if let Stage::Writer(opening) = &mut self.stage {
            opening.writer.retry_allocate(&mut self.reading.disk);
            opening.directory_id.retry(&mut self.reading.disk);
        }
        self.advance(out)
    }

    /// Continues recovery until it is complete or has to wait for the disk.
    fn advance(mut self: Box<Self>, out: &mut Outputs) -> Result<Opened, HaltReason> {
        loop {
            self.reading.is_paused = self.waits_for_values(out)?;
            let reading = &mut self.reading;
            if reading.is_paused {
                reading.disk.drain(out);
                return Ok(Opened::NotYet(self));
            }
            let read = match &mut self.stage {
                Stage::Log(recovery) => recovery.next_read(),
                Stage::Checkpoint(loading) => loading.next_read(reading.config.checkpoint_read_bytes),
                Stage::Replay(replay) => replay.next_read(),
                Stage::Writer(opening) => {
                    opening.writer.flush(&mut reading.disk);
                    if opening.is_ready() && reading.reads.is_idle() {
                        for file in opening.superseded.drain(..) {
                            reading.disk.issue(DiskAction::Remove { file });
                        }
                        return Ok(Opened::Ready(Box::new(self.member_start())));
                    }
                    reading.disk.drain(out);
                    return Ok(Opened::NotYet(self));
                }
            };
            if let Some(DiskAction::Read { file, offset, len }) = read {
                reading.reads.request(file, offset, len, &reading.listing, &mut reading.disk);
                reading.disk.drain(out);
                if self.feed(out)? {
                    continue;
                }
                return Ok(Opened::NotYet(self));
            }
            let Opening { mut reading, stage } = *self;
            let stage = reading.next_stage(stage, out)?;
            self = Box::new(Opening { reading, stage });
        }
    }

    fn member_start(self) -> MemberStart {
        let Stage::Writer(opening) = self.stage else { unreachable!("the last stage") };
        MemberStart {
            config: self.reading.config,
            consensus: opening.start,
            checkpoints: opening.checkpoints,
            value_files: self.reading.values.directory,
            incomplete_files: opening.incomplete_files,
            state: opening.state,
            checkpointed: opening.checkpointed,
            directory: opening.directory_id.number(),
            abstention_marker: AbstentionMarker::find(&self.reading.listing),
            diverged_peers: DivergedPeers::find(&self.reading.listing),
            is_directory_published: opening.directory_id.is_known(),
            read_barrier: opening.read_barrier,
            is_founding: opening.is_founding,
            is_from_flags: opening.is_from_flags,
            writer: opening.writer,
            disk: self.reading.disk,
            damaged_files: self.reading.damaged_files,
            rekeying: self.reading.rekeying,
        }
    }
}

fn wal_recovery(config: &NodeConfig, keyring: &Keyring, listing: &Listing) -> Recovery {
    let mut wal = WalConfig::with_keyring(config, keyring);
    wal.read_bytes_max = wal.read_bytes_max.max(config.checkpoint_read_bytes as u64);
    Recovery::new(wal, listing)
}

impl LoadingCheckpoint {
    fn next_read(&self, read_bytes: usize) -> Option<DiskAction> {
        let file = checkpoint_name(self.meta.term, self.meta.index).into();
        let read = DiskAction::Read { file, offset: self.offset, len: read_bytes.max(1) as u64 };
        (self.offset < self.size_bytes).then_some(read)
    }

    fn feed(&mut self, bytes: Bytes, file: &FileName, out: &mut Outputs) -> Result<(), HaltReason> {
        self.offset += bytes.len() as u64;
        if bytes.is_empty() {
            return Err(SnapshotError::Incomplete.in_file(file));
        }
        self.loader.feed_shared(bytes, &mut out.jobs).map_err(|error| error.in_file(file))
    }
}

impl OpeningWriter {
    fn lacks_space(&self) -> bool {
        self.writer.lacks_space() || self.directory_id.lacks_space()
    }

    fn is_ready(&self) -> bool {
        self.writer.is_open() && self.writer.durable() >= self.wait_for && self.directory_id.is_done()
    }
}

impl Reading {
    fn next_stage(&mut self, stage: Stage, out: &mut Outputs) -> Result<Stage, HaltReason> {
        match stage {
            Stage::Log(recovery) => {
                let rebuild = recovery.rebuild();
                let (recovered, rebuild) = match recovery.finish() {
                    Ok(recovered) => {
                        let rebuild = recovered.rebuild();
                        (recovered, rebuild)
                    }
                    Err(reason) => return self.begin_rebuild(rebuild, reason, out),
                };
                self.after_log(recovered, out).or_else(|reason| self.begin_rebuild(rebuild, reason, out))
            }
            Stage::Checkpoint(loading) => {
                let rebuild = loading.recovered.rebuild();
                let file = checkpoint_name(loading.meta.term, loading.meta.index);
                let key = loading.loader.key();
                let loaded = match loading.loader.finish() {
                    Ok((meta, _)) if (meta.index, meta.term) != (loading.meta.index, loading.meta.term) => {
                        Err(SnapshotError::NotASnapshot)
                    }
                    loaded => loaded,
                };
                let (meta, state) = match loaded {
                    Ok(loaded) => loaded,
                    Err(error) => return self.begin_rebuild(rebuild, error.in_file(&file), out),
                };
                check_cluster(&file, &state, self.config.cluster_id)?;
                let mut loaded = Loaded::new(Some(meta), state);
                loaded.checkpoints.newest_key = key;
                loaded.checkpoints.newest_extent =
                    Extent { size_bytes: loading.size_bytes, value_files: loading.named_files };
                self.values.directory.recognize(loaded.state.as_view());
                if let Some(reason) = self.lost_value(&loaded)
                    && rebuild.as_ref().is_some_and(|it| self.is_repairable(it.membership(), it.conf.as_ref()))
                {
                    return self.begin_rebuild(rebuild, reason, out);
                }
                self.after_state(loading.recovered, loaded)
            }
            Stage::Replay(replay) => {
                let (recovered, loaded) = replay.finish(out)?;
                self.after_state(recovered, loaded)
            }
            Stage::Writer(_) => unreachable!("the last stage"),
        }
    }

    /// Chooses the initial state after the WAL has been read: the newest checkpoint that has a WAL snapshot record, or
    /// else the bootstrap state.
    fn after_log(&mut self, recovered: Recovered, out: &mut Outputs) -> Result<Stage, HaltReason> {
        if recovered.is_rebuilding() {
            return self.open_for_rebuild(recovered);
        }
        (self.config.node_id, self.config.cluster_id) = (recovered.node_id, recovered.cluster_id);
        if has_founders(&recovered) {
            let by_flags = self.check_configured_name();
            self.config.members = founders(&recovered.bootstrap());
            // The current names follow from the initial members only if all later entries are in memory.
            let is_whole = recovered.first_index == LogIndex(1);
            let by_log = if is_whole { self.check_name(&recovered, LogIndex(0)) } else { Ok(()) };
            self.rebuild_name_check = Some(by_log.and(by_flags));
        } else {
            self.may_begin()?;
        }
        self.check_cut_tail(&recovered, out)?;
        out.activity.events.extend(recovered.is_live_copy.then_some(Event::LiveCopy));
        // With a second checkpoint, or after a loss, a restart may still need the files that the newest does not name.
        let has_file = |meta: &&SnapshotMeta| self.size_of(&checkpoint_name(meta.term, meta.index)).is_some();
        if recovered.lost_until.is_none() && recovered.marks.iter().filter(has_file).count() <= 1 {
            self.values.removable = Some(self.values.directory.files.keys().copied().collect());
        }
        let size_of = |meta: &SnapshotMeta| self.size_of(&checkpoint_name(meta.term, meta.index));
        if let Some(meta) = recovered.newest_checkpoint(|meta| size_of(meta).is_some()).cloned() {
            let size_bytes = size_of(&meta).expect("its file is there");
            self.total_bytes += size_bytes;
            let loader = CheckpointLoader::new(SnapshotLoader::for_recovery(&self.config), &self.keyring);
            let loading = LoadingCheckpoint {
                recovered,
                meta,
                size_bytes,
                offset: 0,
                loader,
                has_header: false,
                named_files: BTreeSet::new(),
            };
            return Ok(Stage::Checkpoint(Box::new(loading)));
        }
        if recovered.oldest_index() > LogIndex(1) {
            return Err(missing_checkpoint(&recovered));
        }
        if self.begins_with_nothing(&recovered) {
            let state = StateMachine::introduced(self.config.cluster_id, &self.config.members, 0);
            return Ok(self.open_writer(recovered, Loaded::new(None, state)));
        }
        let bootstrap = bootstrap_entries(self.config.cluster_id, &self.config.members);
        if has_founders(&recovered) && !starts_with(&recovered.bootstrap(), &bootstrap) {
            let what = "the WAL does not begin with the cluster's initial members".to_string();
            return Err(HaltReason::Foreign { what });
        }
        let state = StateMachine::genesis(self.config.cluster_id, &self.config.members);
        self.after_state(recovered, Loaded::new(None, state))
    }

    /// Returns the value files in which the last run has found a value to be lost (`store/values/repair.rs`).
    fn lost_files(&self) -> impl Iterator<Item = u64> {
        self.listing.files.iter().filter_map(|(name, _)| parse_lost_marker(name))
    }

    /// Returns the damage, if the checkpoint still names such a file. A later file is written again from the WAL.
    fn lost_value(&self, loaded: &Loaded) -> Option<HaltReason> {
        let number = self.lost_files().find(|number| loaded.checkpoints.newest_extent.value_files.contains(number))?;
        let what = "an entry needs a damaged value that the peers have compacted".to_string();
        Some(HaltReason::Damaged { file: value_file_name(number), offset: 0, what })
    }

    /// Replays the entries after `loaded` that are not in memory, or opens the WAL if there are none.
    fn after_state(&mut self, recovered: Recovered, loaded: Loaded) -> Result<Stage, HaltReason> {
        if loaded.is_behind(&recovered) {
            let reader = wal_recovery(&self.config, &self.keyring, &self.listing);
            self.total_bytes += reader.progress().1;
            return Ok(Stage::Replay(Box::new(Replay::new(&self.config, recovered, reader, loaded))));
        }
        if loaded.applied.is_some() {
            self.config.members = loaded.state.as_view().members().map(Member::from).collect();
        }
        self.check_name(&recovered, loaded.state.applied())?;
        self.values.check_complete(&recovered, loaded.state.as_view())?;
        if self.keyring.active.is_some()
            && has_founders(&recovered)
            && !self.has_never_served(&recovered.entries, &loaded.state)
        {
            check_hold(&self.config, &recovered, &loaded.state)?;
        }
        Ok(self.open_writer(recovered, loaded))
    }

    /// Starts a rebuild from peers after damage was found. Returns `reason` as an error instead if the peers cannot
    /// elect a leader without this member, or if no watermark bounds the terms in which it may have voted.
    fn begin_rebuild(
        &mut self,
        rebuild: Option<Rebuild>,
        reason: HaltReason,
        out: &mut Outputs,
    ) -> Result<Stage, HaltReason> {
        let Some(rebuild) = rebuild.filter(|_| matches!(reason, HaltReason::Damaged { .. })) else {
            return Err(reason);
        };
        if !self.is_repairable(rebuild.membership(), rebuild.conf.as_ref()) {
            return Err(reason);
        }
        let stage = self.open_for_rebuild(rebuild.into_recovered())?;
        out.mark(Mark::BegunAnew);
        out.notes.push(Note::Damaged(reason));
        Ok(stage)
    }

    /// Returns whether the peers can elect a leader without this member, according to the membership that its watermark
    /// has `recorded`. Release 0.1.0 recorded none; the best guess is then `conf`, from the newest readable snapshot
    /// record, or else the initial members.
    fn is_repairable(&self, recorded: Option<Membership>, conf: Option<&ConfState>) -> bool {
        let guess = || conf.unwrap_or(&self.founders_meta().conf_state).elects_without(self.config.node_id);
        recorded.map_or_else(guess, |recorded| recorded.is_repairable)
    }

    /// Opens the new WAL of a member that is being rebuilt. The old files are kept until the rebuild is complete.
    fn open_for_rebuild(&mut self, recovered: Recovered) -> Result<Stage, HaltReason> {
        self.keep_former_checkpoints(&[]);
        // The configured IDs are derived from flags, which may have changed. Those in the WAL take precedence.
        let configured_id = std::mem::replace(&mut self.config.node_id, recovered.node_id);
        self.rebuild_name_check.take().unwrap_or_else(|| self.check_configured_name())?;
        self.config
            .members
            .iter_mut()
            .filter(|member| member.id == configured_id)
            .for_each(|own| own.id = recovered.node_id);
        self.config.cluster_id = recovered.cluster_id;
        // Without its incarnation ID, the member could be rebuilt by the cluster from which it was forced apart.
        let founding = recovered.membership().map_or(0, |membership| membership.founding);
        let state = StateMachine::introduced(self.config.cluster_id, &self.config.members, founding);
        Ok(self.open_writer(recovered, Loaded::new(None, state)))
    }

    /// Keeps the checkpoints that have none of the new WAL's snapshot `records` until the rebuild is complete.
    fn keep_former_checkpoints(&mut self, records: &[SnapshotMeta]) {
        let is_former = |name| records.iter().all(|record| (record.term, record.index) != name);
        let former =
            self.checkpoint_files.extract_if(.., |(file, _)| parse_checkpoint_name(file).is_some_and(is_former));
        self.damaged_files.extend(former.map(|(file, _)| file));
    }

    /// Checks that a member may bootstrap or join a cluster in this directory, whose WAL holds no member yet.
    fn may_begin(&self) -> Result<(), HaltReason> {
        let NodeConfig { may_found, joins, node_id, members, .. } = &self.config;
        // A joining member may have crashed before its snapshot record was written. An initial member has a WAL first.
        let checkpoint = self.checkpoint_files.iter().find(|(file, _)| parse_checkpoint_name(file).is_some());
        if let Some((file, _)) = checkpoint.filter(|_| !joins) {
            let what = "the WAL that continues from this checkpoint is missing".to_string();
            return Err(HaltReason::Damaged { file: file.to_string(), offset: 0, what });
        }
        let what = if !may_found && !joins {
            "it holds no member, and this member is not configured to bootstrap a new cluster; if it is an initial \
             member, start it with --initial-cluster-state new"
                .to_string()
        } else if !members.iter().any(|member| member.id == *node_id) {
            format!("it was created for member {node_id}, which is not among the configured members")
        } else {
            return Ok(());
        };
        Err(HaltReason::Foreign { what })
    }

    /// Returns whether the member is joining or being rebuilt, and has not received anything yet.
    fn begins_with_nothing(&self, recovered: &Recovered) -> bool {
        (self.config.joins || recovered.is_rebuilding()) && !has_founders(recovered)
    }

    /// Rejects a data directory that was copied from another member, which would otherwise run twice. The configured
    /// members are those at `index`.
    fn check_name(&self, recovered: &Recovered, index: LogIndex) -> Result<(), HaltReason> {
        let committed = |entry: &&Entry| entry.index > index && entry.index <= recovered.hard_state.commit;
        let later = recovered.entries.iter().filter(committed);
        directory_owner::check_name(&self.config, later)
    }

    /// Like [`Reading::check_name`], but by the configured members alone.
    fn check_configured_name(&self) -> Result<(), HaltReason> {
        directory_owner::check_name(&self.config, std::iter::empty())
    }

    /// Checks that the member may start after the WAL's tail was truncated. A torn tail is assumed to be
    /// unacknowledged. Damage that no crash explains may have hit acknowledged entries, so the peers must be able to
    /// repair it.
    fn check_cut_tail(&self, recovered: &Recovered, out: &mut Outputs) -> Result<(), HaltReason> {
        let Some(CutTail { file, offset, zero_until, rot }) = &recovered.cut else { return Ok(()) };
        assert!(zero_until > offset, "a cut tail has bytes");
        let truncated = Event::WalTruncated { file: file.to_string(), offset: *offset, is_corrupt: rot.is_some() };
        let Some(rot) = rot else {
            out.mark(Mark::TornTailCut);
            out.activity.events.push(truncated);
            return Ok(());
        };
        let newest = recovered.marks.iter().rev().find(|record| record.index > LogIndex(0));
        if !self.is_repairable(recovered.membership(), newest.map(|record| &record.conf_state)) {
            let what =
                format!("{rot}, in entries that may have been acknowledged; too few other voters exist to repair it");
            return Err(HaltReason::Damaged { file: file.to_string(), offset: *offset, what });
        }
        out.mark(Mark::RottenTailCut);
        out.activity.events.push(truncated);
        Ok(())
    }

    fn size_of(&self, name: &str) -> Option<u64> {
        self.checkpoint_files.iter().find(|(file, _)| &**file == name).map(|(_, size_bytes)| *size_bytes)
    }

    /// Opens the WAL for writing, after everything has been read and verified. This issues the first writes.
    fn open_writer(&mut self, recovered: Recovered, loaded: Loaded) -> Stage {
        let Loaded { state, checkpoint, checkpoints, applied } = loaded;
        if recovered.lost_until.is_some() {
            // The WAL does not remove former segments during a repair, which may have begun in an earlier boot.
            self.damaged_files.extend(self.segment_files.drain(..).filter(|file| !recovered.has_segment(file)));
            if !self.damaged_files.is_empty() {
                self.keep_former_checkpoints(&recovered.marks);
            }
        }
        let mut superseded = self.remove_leftovers(&recovered.marks, checkpoint.as_ref());
        superseded.extend(self.lost_files().map(lost_marker));
        let incomplete_files = self.values.directory.recognize(state.as_view());
        let begins_with_nothing = checkpoint.is_none() && self.begins_with_nothing(&recovered);
        let applied = match applied {
            Some(meta) => meta,
            None if begins_with_nothing => SnapshotMeta::default(),
            None => self.founders_meta(),
        };
        let mut start = Start {
            hard_state: recovered.hard_state,
            base: (applied.index, applied.term),
            entries: Vec::new(),
            applied: applied.clone(),
            boot: recovered.boot,
            lost_until: recovered.lost_until,
        };
        let founds = checkpoint.is_none() && !has_founders(&recovered) && !begins_with_nothing;
        if founds {
            let term = recovered.hard_state.term.max(Term(1));
            start.hard_state = HardState { term, vote: NodeId(0), commit: applied.index };
        } else {
            start.entries = recovered.entries_after(applied.index).to_vec();
            let last = start.entries.last().map_or(applied.index, |entry| entry.index);
            assert_eq!(last, recovered.last_index(), "the log in memory ends where the WAL ends");
        }
        let checkpointed = recovered.entries_up_to(&applied).filter(|_| self.config.notes_entries);
        let checkpointed = checkpointed.unwrap_or_default().to_vec();
        let read_barrier = self.read_barrier_of(&start);
        let is_founding = founds || !begins_with_nothing && self.has_never_served(&start.entries, &state);
        // A member without data does not know the cluster version, and must not write its first snapshot in plaintext.
        let is_new = is_founding || begins_with_nothing && !(recovered.is_rebuilding() && self.config.holds_version);
        let keys =
            (self.keyring.key_at(state.as_view().version(), is_new || recovered.is_encrypted()), self.entropy.take());
        let mut writer = Writer::open_encrypted(WalConfig::of(&self.config), recovered.start, keys, &mut self.disk);
        writer.defer_allocation(writer.has_older_segment());
        let wait_for = if founds {
            let bootstrap = bootstrap_entries(self.config.cluster_id, &self.config.members);
            writer.append(bootstrap, Some(start.hard_state), None)
        } else {
            writer.durable()
        };
        // A member without data of its own could never be bound without an ID.
        let directory_id = self.open_directory_id(&start, &state, is_founding || begins_with_nothing);
        Stage::Writer(Box::new(OpeningWriter {
            writer,
            directory_id,
            wait_for,
            start,
            state,
            checkpointed,
            read_barrier,
            is_founding,
            is_from_flags: !begins_with_nothing && checkpoint.is_none(),
            checkpoints,
            superseded,
            incomplete_files,
        }))
    }

    /// Recovers or draws the directory ID, and starts to store it. If it `is_required`, startup waits for disk space.
    fn open_directory_id(&mut self, start: &Start, state: &StateMachine, is_required: bool) -> DirectoryId {
        let NodeConfig { seed, node_id: own, version, .. } = self.config;
        let logged = start.entries.iter().rev().find_map(|entry| Command::directory_bound_by(entry, own));
        let known = logged
            .or(Some(state.as_view().directory_of(own)))
            // A new directory receives the ID of its predecessor from the leader.
            .filter(|known| self.directories.is_empty() || self.directories.contains(known))
            .filter(|known| *known != 0);
        let drawn = if version > 1 { draw_directory_id(seed, own, start.boot) } else { 0 };
        let number = known.or(self.directories.first().copied()).unwrap_or(drawn);
        let is_required = is_required && version >= BINDINGS_SINCE;
        DirectoryId::begin(&self.directories, number, (known.is_some(), is_required), &mut self.disk)
    }

    /// Returns whether this is an initial member that has not published its client URLs yet, as after a restore.
    fn has_never_served(&self, entries: &[Entry], state: &StateMachine) -> bool {
        let NodeConfig { node_id: NodeId(own), joins, client_urls, .. } = &self.config;
        let is_unpublished = |member: &pb::Member| member.id == *own && member.client_ur_ls.is_empty();
        !joins
            && !client_urls.is_empty()
            && state.as_view().members().any(is_unpublished)
            && !entries.iter().filter_map(Command::publication).any(|published| published.member_id == *own)
    }

    /// Computes the read barrier: the newest state that clients may have seen before the restart.
    fn read_barrier_of(&self, start: &Start) -> ReadBarrier {
        let last = start.entries.last().map_or(start.base, |entry| (entry.index, entry.term));
        let knows_all = last.0 > self.founders_meta().index && start.lost_until.is_none();
        ReadBarrier { last: knows_all.then_some(last.0), term: start.lost_until.unwrap_or_default().max(last.1) }
    }

    /// Returns the position of the bootstrap state: after one conf change for each initial member, in term 1.
    fn founders_meta(&self) -> SnapshotMeta {
        let mut voters: Vec<NodeId> = self.config.members.iter().map(|member| member.id).collect();
        voters.sort_unstable();
        let conf_state = ConfState { voters, ..ConfState::default() };
        SnapshotMeta { index: LogIndex(self.config.members.len() as u64), term: Term(1), conf_state }
    }

    /// Removes temporary files and checkpoints that no restart would use. Returns the older checkpoints that have a WAL
    /// snapshot record. They may be removed only when the recovered WAL is durable: until then the newest record could
    /// be lost, and a restart would need an older checkpoint.
    fn remove_leftovers(&mut self, records: &[SnapshotMeta], checkpoint: Option<&SnapshotMeta>) -> Vec<FileName> {
        let mut superseded = Vec::new();
        let is_recorded = |term, index| records.iter().any(|record| (record.term, record.index) == (term, index));
        for (file, _) in std::mem::take(&mut self.checkpoint_files) {
            let name = parse_checkpoint_name(&file);
            let newer = |index| checkpoint.is_none_or(|newest| index > newest.index);
            let is_leftover = match name {
                Some((term, index)) => {
                    let begins_here = checkpoint.is_some_and(|newest| (newest.term, newest.index) == (term, index));
                    !begins_here && (!is_recorded(term, index) || !newer(index))
                }
                None => file.ends_with(".tmp"),
            };
            if is_leftover && name.is_some_and(|(term, index)| is_recorded(term, index)) {
                superseded.push(file);
            } else if is_leftover {
                self.disk.issue(DiskAction::Remove { file });
            }
        }
        superseded
    }
}

/// Builds the error for a WAL whose checkpoint is missing. If the WAL's tail is corrupt, that is reported as the cause:
/// the tail held the snapshot record of a newer checkpoint, which had replaced the missing one.
fn missing_checkpoint(recovered: &Recovered) -> HaltReason {
    if let Some(CutTail { file, offset, rot: Some(rot), .. }) = &recovered.cut {
        let what = format!("{rot}, and no checkpoint is left from which the intact part of the WAL continues");
        return HaltReason::Damaged { file: file.to_string(), offset: *offset, what };
    }
    let newest = recovered.marks.last().cloned().unwrap_or_default();
    let what = "the WAL continues from this checkpoint, but the file is missing".to_string();
    HaltReason::Damaged { file: checkpoint_name(newest.term, newest.index), offset: 0, what }
}

/// Returns whether the WAL was bootstrapped. The hard state that commits the bootstrap entries follows them in the very
/// first write. A WAL without it has never served, and is bootstrapped again.
fn has_founders(recovered: &Recovered) -> bool {
    !recovered.fresh && recovered.hard_state.commit > LogIndex(0)
}

/// Returns the initial members, from the conf changes of term 1, which never has a leader.
fn founders(entries: &[Entry]) -> Vec<Member> {
    let bootstrap = entries.iter().take_while(|entry| entry.term == Term(1) && entry.kind == EntryKind::ConfChange);
    let member = |entry: &Entry| match MemberChange::decode(&entry.data).ok()? {
        MemberChange {
            caller: _,
            node_id: id,
            action: MemberAction::AddVoter(MemberAttributes { peer_urls, name, .. }),
            ..
        } => Some(Member { id, name, peer_urls }),
        _ => None,
    };
    bootstrap.filter_map(member).collect()
}

fn starts_with(entries: &[Entry], bootstrap: &[Entry]) -> bool {
    entries.len() >= bootstrap.len() && entries.iter().zip(bootstrap).all(|(entry, founder)| entry == founder)
}
