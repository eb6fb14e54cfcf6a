//! The marks that the simulator makes: rare places that no member can know of by itself.

detcd_core::marks! {
    /// The marks that the simulator makes; [`detcd_core::Mark`] has those of members.
    pub enum Mark {
        /// A client put a range together from a stream.
        RangeInChunks = "range: told in several chunks",
        /// A clock ended it that is not the granting leader's.
        LeaseExpiredUnderNextLeader = "lease: expired after a change of leader",
        /// A read came before the leader was elected who confirmed it.
        ReadAcrossElection = "read: confirmed across an election",
        /// What a client wrote without an answer was read.
        UnknownWriteSeen = "client: a write of unknown outcome was seen later",
        /// It was lost before one, and went on after it with the next event.
        WatchResumedAcrossCompaction = "watch: resumed across a compaction",
        /// A write or a sync failed, and the member halted.
        HaltedOverDisk = "disk: a member halted over a failed operation",
        /// Damage was named by file and offset, and nothing was written.
        DamagedDiskRefused = "disk: a member refused a damaged disk",
        /// The others knew its member with another one.
        EmptiedDiskRefused = "disk: a member refused to go on with an emptied disk",
        /// Something was committed all through a partition.
        WentOnThroughPartition = "partition: a core went on throughout a long one",
        /// A worker was not the first, and got the lock in its turn.
        LockAfterWaiting = "lock: owned after waiting for others",
        /// Its lease had ended before it knew, most often while it stood still.
        FormerOwnerFencedOff = "lock: a former owner could not write",
        /// It noticed when it was first, and did not take the lock.
        WaiterLostLease = "lock: a waiter lost its lease in the queue",
        /// A member watched for a client until it was first, and it was told.
        ServiceLockAfterWaiting = "lock service: owned after waiting",
        /// The same, of a candidate.
        ElectedAfterWaiting = "election service: elected after waiting",
        /// The worker gave none, and learned it from its key.
        LockWithNewLease = "lock service: owned by a lease that was made for it",
        /// Its key has another value.
        LeaderProclaimed = "election service: a leader proclaimed something",
        /// Its key had gone before it knew.
        FormerLeaderFencedOff = "election service: a former leader could not proclaim",
        /// A worker was told who leads, or that nobody does.
        LeaderAskedFor = "election service: a leader was asked for",
        /// By a call that goes on until it is left.
        ObserverTold = "election service: an observer was told of a leader",
        /// And it had to know who led.
        ObserverAtTheEnd = "election service: an observer was there at the end",
        /// A member noticed while it watched, and told its client.
        ServiceWaiterLostLease = "lock service: a waiter lost its lease in the queue",
        /// A member undid what its client left behind.
        CallerWentAway = "lock service: a caller went away and its key was taken back",
        /// It had been added, and began with nothing.
        MemberJoined = "members: one that was added was started",
        /// It was told so, or applied it itself.
        MemberLeft = "members: one that was removed went for good",
        /// Somebody who is not root got an answer while users were checked.
        UserLetIn = "auth: a user was let in",
        /// The roles did not cover what was asked.
        PermissionDenied = "auth: a user was denied a permission",
        /// Users or roles had changed since the caller was established.
        CallerStale = "auth: a caller was refused as stale",
        /// A quorum had lost what it had synced, and the run ended there.
        EntitledToBeStuck = "run: entitled to be stuck",
    }
}
