//! The outputs of [`crate::Node::step`]: the effects that a driver performs, and notes for observers.
//!
//! **Every effect may be performed immediately.** The node holds back anything that is not yet safe, such as an
//! acknowledgement whose fsync has not completed.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::activity::Activity;
use crate::contract::{ReadRequest, Response, Status};
use crate::digest::Digest;
use crate::input::{DiskError, Input};
use crate::job::Job;
use crate::log::{ConfState, Entry};
use crate::mark::Mark;
use crate::proto::etcdserverpb::ResponseHeader;
use crate::state_machine::{StoreView, Unreadable, hash};
use crate::types::{CallId, DiskOp, HashId, LeaseId, LogIndex, NodeId, Revision, StreamId, Term};
use crate::watch_message::WatchMessage;

/// A `/`-separated path relative to the data directory. Cheap to clone.
pub type FileName = Arc<str>;

/// An action for the driver to perform. Effects are ordered, and disk actions must be issued in that order.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Send a message to a peer. The network may drop, delay, duplicate or reorder it.
    Send {
        /// The recipient.
        to: NodeId,
        /// The message type, for metrics and for simulated faults that target certain messages.
        kind: &'static str,
        /// The encoded `detcdpeer.Frame`.
        frame: Bytes,
    },
    /// Send the response to a client request.
    Reply {
        /// The call to respond to.
        call: CallId,
        /// The response, including its header, or an error.
        result: Result<Response, Status>,
    },
    /// Respond to a read request by running [`crate::api::read::execute`] on `view`, at any time and on any thread.
    Read {
        /// The call to respond to.
        call: CallId,
        /// The read to execute.
        request: ReadRequest,
        /// The store to read from. The node has checked that it is recent enough for the request.
        view: StoreView,
        /// The cluster ID, member ID and term for the response header. The revision comes from the view.
        header: ResponseHeader,
    },
    /// Send responses on a watch stream, in order. Their size is deducted from the stream's credit.
    Push {
        /// The watch stream.
        stream: StreamId,
        /// The responses to send.
        batch: Vec<WatchMessage>,
    },
    /// Close a watch stream with an error, for example because the node is stopping or the client sends requests
    /// without reading responses. The node emits nothing more for the stream and ignores further inputs for it.
    EndStream {
        /// The watch stream.
        stream: StreamId,
        /// The error to send to the client.
        status: Status,
    },
    /// Perform a disk operation in the data directory, and report its completion with [`Input::DiskDone`].
    Disk {
        /// The ID to report with the completion.
        op: DiskOp,
        /// The operation to perform.
        action: DiskAction,
    },
    /// Run [`HashWork::execute`], at any time and on any thread, and pass the input that it returns to the node.
    Hash(HashWork),
    /// Drop this value on another thread, because freeing it may be slow.
    Discard(Garbage),
    /// The node has shut down gracefully and will emit no more effects.
    Stopped,
    /// The node has halted because it cannot safely continue, and will emit no more effects.
    Halt(HaltReason),
}

/// A large value that is slow to drop.
#[derive(Clone, Debug)]
pub struct Garbage(pub StoreView);

/// A request to hash the key-value history up to a revision, as `HashKV` does.
#[derive(Clone, Debug)]
pub struct HashWork {
    /// The ID to report with the result.
    pub id: HashId,
    /// The store to hash.
    pub view: StoreView,
    /// The last revision to include.
    pub revision: Revision,
}

impl HashWork {
    /// Computes the hash and returns the input that delivers it to the node. Takes time linear in the history size.
    pub fn execute(self) -> Input {
        Input::Hashed { id: self.id, hash: hash::hash_up_to(&self.view.store.mvcc, self.revision) }
    }

    /// Computes the hash record by record, for a driver that pauses in between. The last item is the result, to be
    /// passed to the node in [`Input::Hashed`]. There is at least one.
    pub fn partial_hashes(&self) -> impl Iterator<Item = u32> {
        hash::partial_hashes(&self.view.store.mvcc, self.revision)
    }
}

/// An operation on a file or subdirectory of the data directory.
///
/// Actions are issued in order and may complete in any order. Actions on the same file take effect in issue order, so a
/// file name can be reused without waiting. `Sync` covers exactly the writes to its file that were issued before it. A
/// creation or rename is durable only after `SyncDir`. There are no other ordering guarantees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskAction {
    /// Create the file if it does not exist, and preallocate zero-filled space up to `size_bytes`.
    Allocate {
        /// The file to allocate.
        file: FileName,
        /// The size of the file after the allocation.
        size_bytes: u64,
    },
    /// Write bytes at an offset of an existing file, within its allocated size or at its end.
    Append {
        /// The file to write to.
        file: FileName,
        /// The byte offset at which to write.
        offset: u64,
        /// The data to write.
        bytes: Bytes,
    },
    /// Read a range of bytes from a file.
    Read {
        /// The file to read from.
        file: FileName,
        /// The byte offset at which to start.
        offset: u64,
        /// The maximum number of bytes to read.
        len: u64,
    },
    /// Rename a file within its directory, replacing any file that has the new name.
    Rename {
        /// The current name.
        from: FileName,
        /// The new name.
        to: FileName,
    },
    /// Remove a file. It is not an error if the file does not exist.
    Remove {
        /// The file to remove.
        file: FileName,
    },
    /// Fsync the file, making all previously issued writes to it durable. If this fails, those writes may never reach
    /// the disk, even though reads still return them and a later fsync succeeds.
    Sync {
        /// The file to fsync.
        file: FileName,
    },
    /// Fsync a directory, making the creations, renames and removals in it durable.
    SyncDir {
        /// The directory, relative to the data directory.
        dir: FileName,
    },
}

/// The reason why a node halted. Its `Display` text is the error that an operator sees.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HaltReason {
    /// An essential disk operation failed.
    Disk {
        /// The operation and the file.
        what: String,
        /// The operating system's error message.
        error: String,
    },
    /// A file is corrupt in a way that a crash cannot explain. Nothing was written.
    Damaged {
        /// The corrupt file.
        file: String,
        /// The byte offset of the corruption.
        offset: u64,
        /// A description of the corruption.
        what: String,
    },
    /// A file has a valid checksum, but cannot be decrypted or authenticated. Nothing was written.
    Encryption {
        /// The file.
        file: String,
        /// The byte offset of the record or chunk.
        offset: u64,
        /// The cause.
        error: crate::encryption::KeyError,
    },
    /// Encryption was requested while the member holds a cluster version whose releases cannot read it. Nothing was
    /// written.
    EncryptionHeld {
        /// The held cluster version.
        version: u64,
    },
    /// The data directory belongs to another member or cluster. Nothing was written.
    Foreign {
        /// A description of the mismatch.
        what: String,
    },
    /// The data directory is empty, but the cluster has a different data directory on record for this member.
    Bootstrapped {
        /// The peer that reported the mismatch.
        by: NodeId,
    },
    /// The member bootstrapped a cluster of its own, but a peer has its ID bound to another data directory. Its disk
    /// was probably wiped. It must not serve again unless an operator forces it to.
    Displaced {
        /// That peer.
        by: NodeId,
    },
    /// A log entry contains a request that this version does not support. The entry was not applied.
    Unknown {
        /// The index of the entry.
        index: LogIndex,
    },
    /// The cluster or the data directory has a newer version than this build supports.
    TooOld {
        /// A description of the mismatch.
        what: String,
    },
    /// The member was permanently removed from the cluster.
    Removed,
    /// The corruption check at startup found that this member's data differs from its peers'.
    Inconsistent {
        /// The revision up to which the data was compared.
        revision: Revision,
        /// Whether a quorum agrees on the data, so that this member is the one that is wrong.
        is_outvoted: bool,
    },
    /// A peer's message proves that this member lost entries that it had acknowledged. It must be replaced.
    LostAcknowledged {
        /// A description of the evidence.
        what: String,
    },
    /// A quorum without this member agrees on a history that conflicts with this member's. Its data may have
    /// acknowledged writes that the cluster lacks. It must not run on that data again, unless an operator forces it to.
    Diverged {
        /// The leader of that quorum.
        by: NodeId,
    },
}

impl HaltReason {
    /// Builds the halt reason for the disk operation `what` that failed with `error`.
    pub(crate) fn of_disk(what: String, error: &DiskError) -> HaltReason {
        let error = match error {
            DiskError::NoSpace => "no space left on device".to_owned(),
            DiskError::Io(error) => error.clone(),
        };
        HaltReason::Disk { what, error }
    }
}

impl From<Box<Unreadable>> for HaltReason {
    fn from(value: Box<Unreadable>) -> HaltReason {
        let what = format!(
            "the value of key \"{}\" at revision {}: {}",
            value.key.escape_ascii(),
            value.at.revision,
            value.why
        );
        HaltReason::Damaged { file: value.file_name(), offset: value.offset.into(), what }
    }
}

impl fmt::Display for HaltReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HaltReason::Disk { what, error } => write!(f, "disk failed: {what}: {error}"),
            HaltReason::Damaged { file, offset, what } => {
                write!(f, "data is damaged: {file} at offset {offset}: {what}; nothing was written")
            }
            HaltReason::Encryption { file, offset: 0, error } => {
                write!(f, "cannot read {file}: {error}; nothing was written")
            }
            HaltReason::Encryption { file, offset, error } => {
                write!(f, "cannot read {file} at offset {offset}: {error}; nothing was written")
            }
            HaltReason::EncryptionHeld { version } => write!(
                f,
                "cannot enable encryption while cluster version {version} is held, because its release cannot read \
                 encrypted files; nothing was written. Start without the key, and finalize the upgrade first"
            ),
            HaltReason::Foreign { what } => write!(f, "data directory mismatch: {what}; nothing was written"),
            HaltReason::Bootstrapped { by } => {
                write!(
                    f,
                    "this member has already been bootstrapped with a different data directory, according to member \
                     {by}: restore that directory, or remove the member and add it again"
                )
            }
            HaltReason::Displaced { by } => write!(
                f,
                "this member started a cluster of its own, but has already been bootstrapped with a different data \
                 directory, according to member {by}. Its data is kept: move it away and add the member to that \
                 cluster again, or keep the new cluster with --force-new-cluster"
            ),
            HaltReason::Unknown { index } => {
                write!(
                    f,
                    "log entry {index} requires a newer version of detcd and was not applied; upgrade this member"
                )
            }
            HaltReason::TooOld { what } => {
                write!(f, "this version of detcd is too old: {what}; the data is intact, so upgrade this member")
            }
            HaltReason::Removed => f.write_str(
                "this member was removed from the cluster permanently; to add it again, use an empty data directory",
            ),
            HaltReason::Inconsistent { revision, is_outvoted } => {
                let advice = if *is_outvoted {
                    "remove this member and add it again"
                } else {
                    "no quorum agrees on the data; stop all members, and restore one directory or backup on all"
                };
                write!(f, "found data inconsistency with peers up to revision {revision}: {advice}")
            }
            HaltReason::LostAcknowledged { what } => {
                write!(f, "this member lost data that it had acknowledged: {what}; remove it and add it again")
            }
            HaltReason::Diverged { by } => {
                write!(f, "this member's history differs from that of a quorum, which member {by} leads")
            }
        }
    }
}

/// The output of a step: ordered effects, and notes for observers. The caller owns this buffer and reuses it.
#[derive(Clone, Debug, Default)]
pub struct Outputs {
    /// The effects to perform, in order.
    pub effects: Vec<Effect>,
    /// The work for background threads, in any order. It is empty unless [`crate::NodeConfig::background_threads`] is
    /// set.
    pub jobs: Vec<Job>,
    /// Events inside the node. They are informational, and a driver may ignore them.
    pub notes: Vec<Note>,
    /// Counts and events for metrics and the log. A driver may ignore them.
    pub activity: Activity,
}

impl Outputs {
    /// Clears everything, and keeps the capacity of the lists.
    pub fn clear(&mut self) {
        self.effects.clear();
        self.jobs.clear();
        self.notes.clear();
        self.activity.clear();
    }

    /// Records that a coverage mark was reached. `docs/reference/coverage-marks.md` lists the marks.
    #[cold]
    pub fn mark(&mut self, mark: Mark) {
        self.notes.push(Note::Mark(mark.text()));
    }
}

/// An event inside a node, reported for checkers, traces and metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Note {
    /// The member granted a vote (not a pre-vote), and the vote is durable.
    Voted {
        /// The term of the election.
        term: Term,
        /// The candidate that received the vote.
        candidate: NodeId,
    },
    /// The member became leader, follower or candidate.
    Role {
        /// The new role.
        role: crate::node_status::Role,
        /// The current term.
        term: Term,
        /// The known leader, or 0 if there is none.
        leader: NodeId,
    },
    /// An entry was appended and is now the last one in the member's log.
    Appended {
        /// The index of the entry.
        index: LogIndex,
        /// The term of the entry.
        term: Term,
        /// The digest of the entry's kind and data.
        entry: Digest,
    },
    /// This entry is about to be applied. Emitted only if [`crate::NodeConfig::notes_entries`] is set.
    Applying(Entry),
    /// An entry was applied.
    Applied {
        /// The index of the entry.
        index: LogIndex,
        /// The term of the entry.
        term: Term,
        /// The state digest after the entry.
        state: Digest,
    },
    /// The member started to install a snapshot. A crash before [`Note::Installed`] leaves either the old log or the
    /// snapshot.
    Installing {
        /// The index of the last entry in the snapshot.
        index: LogIndex,
        /// That entry's term.
        term: Term,
    },
    /// A snapshot replaced the member's log and state.
    Installed {
        /// The index of the last entry in the snapshot.
        index: LogIndex,
        /// That entry's term.
        term: Term,
        /// The state digest after the installation.
        state: Digest,
    },
    /// Precedes a [`Note::Configured`] in which some Raft learners are listed to clients as voters.
    Unbound {
        /// Those members. They become voters when the leader binds their data directories.
        members: Vec<NodeId>,
    },
    /// The member's current Raft configuration (voters and learners). Emitted at startup and on every change.
    Configured {
        /// The index of the last applied entry, or of the entry being applied.
        index: LogIndex,
        /// The configuration.
        conf: ConfState,
    },
    /// The member's current log is durable up to `index`, together with this term and vote.
    Durable {
        /// The last durable index. Entries that an in-flight write overwrites are excluded, even if still on disk.
        index: LogIndex,
        /// The durable term.
        term: Term,
        /// The durable vote.
        vote: NodeId,
    },
    /// A ReadIndex round confirmed a read that had arrived at this member in an earlier term.
    ReadConfirmed {
        /// The call that requested the read.
        call: CallId,
        /// The term of the leader that confirmed the read.
        term: Term,
    },
    /// A lease was granted by an applied entry.
    LeaseGranted {
        /// The lease.
        lease: LeaseId,
        /// The index of the entry.
        index: LogIndex,
    },
    /// A lease expired according to the leader's clock, and the leader proposes to revoke it.
    LeaseExpired {
        /// The lease.
        lease: LeaseId,
        /// The term of the proposal.
        term: Term,
    },
    /// The leader reset a lease's deadline for a keepalive. The response may still wait for a checkpoint to be cleared.
    LeaseRenewed {
        /// The lease.
        lease: LeaseId,
    },
    /// The leader proposed a lease checkpoint.
    LeaseCheckpointProposed {
        /// The lease.
        lease: LeaseId,
        /// The remaining TTL in seconds, or 0 to clear an earlier checkpoint.
        remaining_s: i64,
    },
    /// The leader could not propose an expiry or a lease checkpoint now.
    LeaseProposalPostponed,
    /// A lease checkpoint was applied.
    LeaseCheckpointed {
        /// The lease.
        lease: LeaseId,
        /// The TTL that a new leader now starts from, in seconds; 0 means the full TTL.
        remaining_s: i64,
        /// The index of the entry.
        index: LogIndex,
    },
    /// A transaction scanned key ranges while its entry was applied.
    Scanned {
        /// The number of keys.
        keys: u64,
    },
    /// An entry, or a slice of one, deleted keys.
    Deleted {
        /// The number of keys.
        keys: u64,
    },
    /// An applied entry revoked a lease and deleted its keys.
    #[doc(alias = "LeaseRevoked")]
    LeaseGone {
        /// The lease.
        lease: LeaseId,
        /// The index of the entry.
        index: LogIndex,
    },
    /// An entry that affects authorization was applied: it changes users, roles or tokens, or it revokes a lease while
    /// authentication is enabled.
    #[doc(alias = "AuthApplied")]
    Judged {
        /// The index of the entry.
        index: LogIndex,
        /// The store revision before the entry.
        revision: Revision,
        /// The entry's payload.
        entry: Bytes,
        /// The error, if the entry was rejected and had no effect.
        refusal: Option<Status>,
    },
    /// The leader proposed an automatic compaction.
    CompactionProposed {
        /// The revision to compact to.
        revision: Revision,
        /// The request ID, which is unique for this member across restarts.
        request: u64,
    },
    /// The store was compacted by an applied entry.
    Compacted {
        /// The compacted revision. That revision itself remains readable.
        revision: Revision,
        /// The member that proposed the entry, for a client or on its own behalf.
        proposer: NodeId,
        /// The id that the proposer gave the request.
        request: u64,
    },
    /// The leader detected that the members' key-value hashes differ, and raises the CORRUPT alarm.
    MembersDiffer {
        /// The revision up to which the hashes were compared.
        revision: Revision,
        /// The members that disagree with a quorum, or member 0 if no quorum agrees.
        corrupt: Vec<NodeId>,
    },
    /// A member's state digest differs from the leader's at the same index, although their key-value hashes match as
    /// far as they could be compared.
    StateDiffers {
        /// The member whose state differs.
        member: NodeId,
    },
    /// The member found its data corrupt, and rebuilds it from its peers instead of halting for the given reason.
    Damaged(HaltReason),
    /// The node entered a new lifecycle phase.
    Phase(crate::node_status::Phase),
    /// A coverage mark was reached. The value is the text of the [`Mark`].
    Mark(&'static str),
}
