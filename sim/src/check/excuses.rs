//! Counts the cases in which a checker accepts what it would otherwise report, or cannot decide. `detcd-sim contract`
//! prints the counts, together with the excuses that are not counted.

use std::collections::BTreeMap;

detcd_core::marks! {
    /// A reason for which a checker does not apply a rule in full.
    pub enum Excuse {
        /// A write is durable on a majority only if a copy counts that disk corruption has destroyed since.
        DamagedCopyCounts = "durability: damaged copy",
        /// A member whose disk was wiped reported a term, which is not compared with its earlier terms.
        WipedMembersTerm = "elections: term after a wipe",
        /// A member restarted with a shorter log than was durable, after its disk was corrupted or wiped.
        LogLostToDamage = "log-matching: log lost to damage",
        /// A member crashed while it installed a snapshot, so it may have the snapshot or its old log.
        InstallInterrupted = "log-matching: interrupted installation",
        /// A new leader's log is long enough, but the term of the newest applied entry in it is unknown.
        LeadersTermUnknown = "log-matching: unknown term",
        /// An append response was held back until a later term, and the disk has had its entry but overwritten it.
        AcknowledgedThenOverwritten = "acknowledgements: overwritten since",
        /// No delivered append shows the term of an acknowledged entry, so only its index is checked.
        AcknowledgedTermUnknown = "acknowledgements: unknown term",
        /// A member reported a durable index while a snapshot was replacing its log.
        DurableWhileInstalling = "acknowledgements: during an installation",
        /// A member's role as learner or voter changed while it had a call, so either response is accepted.
        LearnerChanged = "errors: role changed",
        /// A write failed with "too many requests" below the limit of pending requests. The leader may be busy.
        LeaderBusy = "errors: busy leader",
        /// A member accepted a token, and a fault may have delayed its report of that use.
        TokenUseDuringFault = "permissions: token use during a fault",
        /// No new cluster was forced from a member that is damaged, alone, or not in its own committed member list.
        NotForced = "recovery: not forced",
        /// A member may halt after an I/O error.
        HaltAfterIoError = "no-halt: I/O error",
        /// A corrupt member may refuse to start if its watermark is corrupt, or it was disturbed just before.
        RefusalInsteadOfRepair = "no-halt: refusal instead of repair",
        /// A member with a wiped disk may halt.
        HaltAfterWipe = "no-halt: wiped disk",
    }
}

/// How often each excuse was used.
#[derive(Clone, Debug, Default)]
pub struct Excuses(BTreeMap<Excuse, u64>);

impl Excuses {
    /// Counts one use of `excuse`.
    pub fn count(&mut self, excuse: Excuse) {
        *self.0.entry(excuse).or_default() += 1;
    }

    /// Returns the excuses that were used, each with its count.
    pub fn iter(&self) -> impl Iterator<Item = (Excuse, u64)> {
        self.0.iter().map(|(excuse, count)| (*excuse, *count))
    }
}
