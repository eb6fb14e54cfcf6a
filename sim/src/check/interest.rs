//! Lets a checker subscribe to only the kinds of observations that it needs.

use super::Detail;
use crate::observe::Observation;

/// A kind of observation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A step of a member that changed nothing.
    IdleStep,
    /// A step of a member that has no rare notes. See [`crate::observe::Novelty::Plain`].
    PlainStep,
    /// Any other step.
    RareStep,
    /// A member starts or crashes, its disk is corrupted, or all faults end.
    Fate,
    /// A client invokes an operation other than a compaction.
    Invoke,
    /// A client invokes a compaction.
    InvokeCompaction,
    /// A Range, Put, DeleteRange or Txn succeeds.
    KvAnswer,
    /// Any other operation returns, or an operation fails.
    Return,
    /// The store reaches a revision.
    Revision,
    /// Any other history event: those of watchers, and compactions.
    OtherHistory,
    /// A client presents its credentials.
    Caller,
    /// A lock worker does something that is not visible in its requests.
    Lock,
    /// A member reads its keys, finishes recovery or leaves its disk behind, or WAL records become durable.
    Wal,
    /// A member starts a disk operation, or learns of its completion.
    Disk,
    /// Something arrives or leaves on a member's watch stream.
    Stream,
    /// A member has finished a step, including its outputs.
    StepEnd,
    /// A member sends or receives a frame.
    Frame,
    /// A request arrives at a member, or is answered or canceled there.
    Call,
    /// The input or the output of a step, with the member's clock, or the result of a read.
    #[doc(hidden)]
    KernelStep,
    /// The commit index of the cluster advances.
    #[doc(hidden)]
    Commit,
    /// The network or a disk draws a delay.
    #[doc(hidden)]
    Delay,
    /// Anything else that only the simulation kernel can observe.
    #[doc(hidden)]
    Kernel,
}

impl Kind {
    /// All kinds, in order.
    pub const ALL: [Kind; Kind::COUNT] = [
        Kind::IdleStep,
        Kind::PlainStep,
        Kind::RareStep,
        Kind::Fate,
        Kind::Invoke,
        Kind::InvokeCompaction,
        Kind::KvAnswer,
        Kind::Return,
        Kind::Revision,
        Kind::OtherHistory,
        Kind::Caller,
        Kind::Lock,
        Kind::Wal,
        Kind::Disk,
        Kind::Stream,
        Kind::StepEnd,
        Kind::Frame,
        Kind::Call,
        Kind::KernelStep,
        Kind::Commit,
        Kind::Delay,
        Kind::Kernel,
    ];

    /// The number of kinds.
    pub const COUNT: usize = Kind::Kernel as usize + 1;

    /// Returns the kind of `what`.
    pub fn of(what: &Observation<'_>) -> Kind {
        Detail::of(what).kind()
    }
}

/// The set of observation kinds that a checker needs. A checker must ignore other kinds if it receives them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interest(u64);

impl Interest {
    /// Starts, crashes and disk corruption of members, and the end of all faults.
    pub const FATES: Interest = Interest::in_kinds(&[Kind::Fate]);
    /// Steps that have a rare note.
    pub const RARE_STEPS: Interest = Interest::in_kinds(&[Kind::RareStep]);
    /// [`Interest::FATES`], and all steps that changed something.
    pub const CHANGES: Interest = Interest::in_kinds(&[Kind::PlainStep]).and(Interest::RARE_STEPS).and(Interest::FATES);
    /// [`Interest::FATES`], and all steps.
    pub const MEMBERS: Interest = Interest::in_kinds(&[Kind::IdleStep]).and(Interest::CHANGES);
    /// The invocations and returns of client operations.
    pub const OPERATIONS: Interest = Interest::in_kinds(&[Kind::Invoke, Kind::InvokeCompaction]).and(Interest::RETURNS);
    /// The returns of client operations.
    pub const RETURNS: Interest = Interest::in_kinds(&[Kind::KvAnswer]).and(Interest::RETURNS_BUT_KV);
    /// The returns of client operations, except for successful KV reads and writes.
    pub const RETURNS_BUT_KV: Interest = Interest::in_kinds(&[Kind::Return]);
    /// The client history, except for successful KV reads and writes and for invocations other than compactions.
    pub const CLIENTS_BUT_KV: Interest =
        Interest::in_kinds(&[Kind::InvokeCompaction, Kind::Revision, Kind::OtherHistory]).and(Interest::RETURNS_BUT_KV);
    /// The whole client history, including the revisions of the store.
    pub const HISTORY: Interest = Interest::CLIENTS_BUT_KV.and(Interest::OPERATIONS);
    /// [`Interest::HISTORY`], [`Interest::FATES`], and the events of lock workers.
    pub const CLIENTS: Interest = Interest::in_kinds(&[Kind::Lock]).and(Interest::HISTORY).and(Interest::FATES);
    /// The credentials of clients.
    pub const CALLERS: Interest = Interest::in_kinds(&[Kind::Caller]);
    /// The WAL records that are durable on each simulated disk.
    pub const WALS: Interest = Interest::in_kinds(&[Kind::Wal]);
    /// The disk operations of members.
    pub const DISKS: Interest = Interest::in_kinds(&[Kind::Disk]);
    /// The frames that members send and receive.
    pub const FRAMES: Interest = Interest::in_kinds(&[Kind::Frame]);
    /// The requests that arrive at members, and their responses.
    pub const CALLS: Interest = Interest::in_kinds(&[Kind::Call]);
    /// [`Interest::WALS`], [`Interest::FRAMES`] and [`Interest::CALLS`].
    pub const IO: Interest = Interest::WALS.and(Interest::FRAMES).and(Interest::CALLS);
    /// What arrives and leaves on the members' watch streams.
    pub const STREAMS: Interest = Interest::in_kinds(&[Kind::Stream]);
    /// The end of each step, with the member's clock and its next wakeup.
    pub const STEP_ENDS: Interest = Interest::in_kinds(&[Kind::StepEnd]);
    /// [`Interest::CHANGES`], without the steps that only append, fsync or commit entries.
    pub(super) const STATES: Interest = Interest::CHANGES.without(&[Detail::LogStep]);
    /// The Raft messages that members send and receive.
    pub(super) const RAFT: Interest = Interest::FRAMES.without(&[Detail::Forward, Detail::ForwardReply]);
    /// The rare observations of the simulation kernel.
    pub(super) const KERNEL: Interest = Interest(0).with(&[Detail::Kernel]);
    /// All observations.
    pub const ALL: Interest = Interest::in_kinds(&Kind::ALL);

    const fn in_kinds(kinds: &[Kind]) -> Interest {
        let mut interest = Interest(0);
        let mut pair = 0;
        while pair < kinds.len() * Detail::ALL.len() {
            let detail = Detail::ALL[pair / kinds.len()];
            if detail.kind() as u32 == kinds[pair % kinds.len()] as u32 {
                interest = interest.with(&[detail]);
            }
            pair += 1;
        }
        interest
    }

    pub(super) const fn with(self, details: &[Detail]) -> Interest {
        match details {
            [] => self,
            [first, rest @ ..] => Interest(self.0 | 1 << *first as u32).with(rest),
        }
    }

    pub(super) const fn without(self, details: &[Detail]) -> Interest {
        Interest(self.0 & !Interest(0).with(details).0)
    }

    pub(super) fn has(self, detail: Detail) -> bool {
        self.0 & 1 << detail as u32 != 0
    }

    /// Returns the union of this set and `more`.
    #[must_use]
    pub const fn and(self, more: Interest) -> Interest {
        Interest(self.0 | more.0)
    }

    /// Returns whether the set contains any observation of `kind`.
    pub fn includes(self, kind: Kind) -> bool {
        Detail::ALL.iter().any(|detail| detail.kind() == kind && self.has(*detail))
    }

    /// Returns whether the set contains `what`.
    pub fn covers(self, what: &Observation<'_>) -> bool {
        self.has(Detail::of(what))
    }

    /// Returns whether the checker needs any part of the client history.
    pub fn needs_clients(self) -> bool {
        self.0 & Interest::HISTORY.0 != 0
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::api::Response;

    use super::*;
    use crate::observe::{KernelEvent, Notes};

    #[test]
    fn a_step_that_changed_nothing_is_for_those_who_want_all_steps() {
        let (status, view) = (detcd_core::NodeStatus::of_phase(detcd_core::Phase::Serving), Default::default());
        let covered = |interest: Interest, notes| {
            interest.covers(&Observation::Stepped { machine: crate::machine::M1, notes, status: &status, view: &view })
        };
        let rare = detcd_core::Note::Mark(detcd_core::Mark::RepairOver.text());
        let plain = detcd_core::Note::Applied {
            index: detcd_core::types::LogIndex(1),
            term: detcd_core::types::Term(1),
            state: detcd_core::digest::Digest(1),
        };
        for (notes, wanted_by) in [
            (Notes::of_idle_step(), [true, false, false, false]),
            (Notes::new(&[]), [true, true, false, false]),
            (Notes::new(&[plain]), [true, true, false, false]),
            (Notes::new(&[rare]), [true, true, true, false]),
        ] {
            let interests = [Interest::MEMBERS, Interest::CHANGES, Interest::RARE_STEPS, Interest::CLIENTS];
            assert_eq!(interests.map(|interest| covered(interest, notes)), wanted_by, "{notes:?}");
        }
    }

    #[test]
    fn answers_about_keys_are_for_those_who_want_all_returns() {
        use crate::check::observations::{answered, failed, put_answered, unknown};
        let compacted = answered(1, Response::Compact(Default::default()));
        let refused = failed(1, detcd_core::api::Status::NoSpace);
        for (event, is_of_kv) in [(put_answered(1, 2), true), (compacted, false), (refused, false), (unknown(1), false)]
        {
            let what = Observation::History(&event);
            assert!(Interest::RETURNS.covers(&what) && Interest::OPERATIONS.covers(&what), "{event:?}");
            assert_eq!(Interest::CLIENTS_BUT_KV.covers(&what), !is_of_kv, "{event:?}");
        }
    }

    /// Released programs may rely on it, and the kernel's observations borrow much of the core.
    #[test]
    fn an_observation_can_be_classified_on_another_thread() {
        fn kind_of<'a>(what: impl std::borrow::Borrow<Observation<'a>> + Send + Sync) -> Kind {
            Kind::of(what.borrow())
        }
        assert_eq!(kind_of(Observation::Kernel(KernelEvent::SnapshotQueued(0))), Kind::Kernel);
    }

    #[test]
    fn a_public_interest_has_whole_kinds() {
        for interest in [Interest::ALL, Interest::CHANGES, Interest::CLIENTS_BUT_KV, Interest::IO, Interest::DISKS] {
            assert!(Detail::ALL.iter().all(|detail| interest.has(*detail) == interest.includes(detail.kind())));
        }
    }

    #[test]
    fn everything_is_what_members_and_clients_do() {
        assert!(Kind::ALL.into_iter().all(|kind| Interest::ALL.includes(kind)));
        assert!(Kind::ALL.into_iter().map(|kind| kind as usize).eq(0..Kind::COUNT));
        assert!(Interest::CLIENTS.covers(&Observation::Healed) && Interest::MEMBERS.covers(&Observation::Healed));
        assert!(!Interest::MEMBERS.needs_clients());
        assert!([Interest::RETURNS, Interest::ALL, Interest::CLIENTS].iter().all(|some| some.needs_clients()));
    }
}
