//! Every place where a checker of the server level accepts less than the contract promises. A run counts each use as
//! a mark.
//!
//! `detcd-sim contract SCENARIO` prints this list with the counts, if the scenario runs whole servers.

detcd_core::marks! {
    /// A reason for which a checker of the server level does not apply a rule in full.
    pub enum ServerExcuse {
        /// A write may be lost if a disk was rolled back after it was sent, and no quorum of the disks has had it
        /// since. That ends when the member exits for its rollback, or when its leader has outlasted its return. It
        /// does not apply while a member that has applied the write keeps running without a fault.
        Rollback = "promised-data: excused by a rollback",
        /// The same for a clone, if a fault stopped a member before the clone had met its original. A write counts
        /// for that member only if both of its disks have it.
        Clone = "promised-data: excused by a clone",
        /// After an operator's steps, a write need not be served if the operator has wiped or replaced all disks that
        /// showed it. If that holds for all writes, there is no advice to follow.
        NoDiskLeft = "promised-data: excused without a disk",
        /// After an operator's steps that leave several histories, the operator keeps one. The others' writes are not
        /// served.
        OtherHistory = "promised-data: excused in another history",

        /// Two clusters may both take writes for 10 s after the last fault, or the last start or stop of a member.
        NotMetYet = "split-brain: excused before a meeting",
        /// A cluster that the operator has founded on one host of another may take writes beside it.
        ReusedHost = "split-brain: excused on a reused host",
        /// In an operator's steps, empty members may found a cluster if no member with data runs all the while that
        /// they list or that dials them. A killed host is not dialled for 7 s. A sole founder is held back only
        /// by a cluster whose other members all take writes. If that cluster has another ID, all of these members must
        /// still run. The founders need not stop beside their former cluster if the operator has changed the members
        /// or put back a disk since.
        UnguardedFounder = "split-brain: excused for an unguarded founder",

        /// Either a member or its clone may stay, if the member was down or a fault stopped any before they had met.
        EitherTwin = "identity: excused for either twin",

        /// A member may exit with the errors that its procedure expects, and in an operator's steps with any error.
        ExpectedExit = "procedures: excused an exit",
        /// A ready member may fail two liveness probes in a row, because it may stop between two requests.
        FailedProbe = "procedures: excused a probe",
        /// Before the operator follows the advice, nobody has to serve after its steps unless a quorum has kept its
        /// disks, or all were emptied. A displaced founder does not count, nor does an image of a removed member beside
        /// another history, nor a cluster that was founded although an initial member holds earlier writes.
        NoQuorum = "procedures: excused without a quorum",
        /// An emptied member does not count as empty if it has written a WAL, and exited. It may have bootstrapped
        /// just before it met a peer with the data that it had lost.
        ExitedFounder = "procedures: excused for a founder that exited",
        /// `detcd verify` may take two directories for different histories although clients have seen no difference.
        VerifyRefuses = "procedures: excused a refused directory",
        /// The operator may have to force a serving cluster if its quorum needed the members that served nobody.
        ForcedAfterReplacement = "procedures: excused a lost quorum",
        /// Founders whose IDs a former cluster has removed may agree on an incarnation ID before it returns.
        RemovedFounders = "procedures: excused for removed founders",

        /// A member may exit within 6 s of a failed disk action, or of the end of a fault that slows it.
        DiskError = "no-halt: excused after a disk error",
        /// A member may exit if it joins and no peer answers or lists it, or if its SRV lookup fails during the faults.
        FailedJoin = "no-halt: excused a join",

        /// The probes for convergence end at a member that refuses them for an alarm which the workload may have left.
        AlarmLeft = "convergence: excused by an alarm",
        /// A member that is stopping may fail a call with unusual HTTP/2 frames.
        StoppingMember = "protocol: excused while stopping",
        /// A drill is repeated a few times if a call fails, but not if a result is wrong.
        DrillRepeated = "drills: excused an attempt",
    }
}

impl ServerExcuse {
    /// Returns the name of the checker that has this excuse.
    pub fn checker(self) -> &'static str {
        self.text().split_once(':').map_or(self.text(), |(checker, _)| checker)
    }
}
