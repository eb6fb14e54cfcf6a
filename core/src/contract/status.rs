//! Every error that a client can get: etcd's own codes and texts (contract, section 2), all in this file.

use std::fmt;

/// A gRPC status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs, reason = "gRPC's own names")]
pub enum Code {
    Cancelled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    Aborted = 10,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

macro_rules! statuses {
    ($($(#[$doc:meta])* $name:ident => $code:ident, $text:literal;)*) => {
        /// What a client gets instead of a response. Each stands for one code and text of etcd's.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Status {
            $($(#[$doc])* $name,)*
        }

        impl Status {
            /// All of them.
            pub const ALL: &'static [Status] = &[$(Status::$name,)*];

            /// The gRPC code.
            pub fn code(self) -> Code {
                match self {
                    $(Status::$name => Code::$code,)*
                }
            }

            /// The text, to the letter: clients compare it.
            pub fn message(self) -> &'static str {
                match self {
                    $(Status::$name => $text,)*
                }
            }
        }
    };
}

statuses! {
    /// A request without a key.
    EmptyKey => InvalidArgument, "etcdserver: key is not provided";
    /// `ignore_value` or `ignore_lease` on an absent key, or an operation without content.
    KeyNotFound => InvalidArgument, "etcdserver: key not found";
    /// `ignore_value` with a value.
    ValueProvided => InvalidArgument, "etcdserver: value is provided";
    /// `ignore_lease` with a lease.
    LeaseProvided => InvalidArgument, "etcdserver: lease is provided";
    /// More operations than `--max-txn-ops`.
    TooManyOps => InvalidArgument, "etcdserver: too many operations in txn request";
    /// One key written twice in one transaction.
    DuplicateKey => InvalidArgument, "etcdserver: duplicate key given in txn request";
    /// A sort order or target that does not exist.
    InvalidSortOption => InvalidArgument, "etcdserver: invalid sort option";
    /// A proposal longer than `--max-request-bytes`.
    RequestTooLarge => InvalidArgument, "etcdserver: request is too large";
    /// A downgrade to what is no version.
    WrongDowngradeFormat => InvalidArgument, "etcdserver: wrong downgrade target version format";
    /// A downgrade by another step than one minor version.
    InvalidDowngradeTarget => InvalidArgument, "etcdserver: invalid downgrade target version";
    /// A downgrade that is to be done. etcd has no word for it: its older versions read its data.
    DowngradeNotPossible => Unimplemented, "etcdserver: no older etcd reads this data; restore a backup there";
    /// A request for something that no version knows.
    UnknownMethod => Unknown, "etcdserver: unknown method";
    /// A revision that is compacted away.
    Compacted => OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    /// A revision that does not exist yet.
    FutureRevision => OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    /// A lease of more than 9,000,000,000 seconds.
    LeaseTtlTooLarge => OutOfRange, "etcdserver: too large lease TTL";
    /// A lease that does not exist.
    LeaseNotFound => NotFound, "etcdserver: requested lease not found";
    /// A grant of an id that exists.
    LeaseExists => FailedPrecondition, "etcdserver: lease already exists";
    /// A member that does not exist, or that was removed.
    MemberNotFound => NotFound, "etcdserver: member not found";
    /// An addition of a member id that exists.
    MemberExists => FailedPrecondition, "etcdserver: member ID already exist";
    /// A peer URL that another member has.
    PeerUrlExists => FailedPrecondition, "etcdserver: Peer URLs already exists";
    /// A promotion of a member that votes already.
    MemberNotLearner => FailedPrecondition, "etcdserver: can only promote a learner member";
    /// A learner that has not caught up with the leader.
    LearnerNotReady => FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    /// More learners than `--max-learners`.
    TooManyLearners => FailedPrecondition, "etcdserver: too many learner members in cluster";
    /// A learner answers few requests.
    NotForLearner => FailedPrecondition, "etcdserver: rpc not supported for learner";
    /// Not all members know what this takes.
    NotCapable => FailedPrecondition, "etcdserver: not capable";
    /// A login while users are not checked. Clients go on without a token.
    AuthNotEnabled => FailedPrecondition, "etcdserver: authentication is not enabled";
    /// A call of nobody while users are checked, or a new user without a name.
    UserEmpty => InvalidArgument, "etcdserver: user name is empty";
    /// A new role without a name.
    RoleEmpty => InvalidArgument, "etcdserver: role name is empty";
    /// A login with a wrong name or password; it is not told which.
    AuthFailed => InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    /// A grant of nothing.
    PermissionNotGiven => InvalidArgument, "etcdserver: permission not given";
    /// A change that would leave nobody to manage users, or a permission on no keys.
    InvalidAuthManagement => InvalidArgument, "etcdserver: invalid auth management";
    /// Users or roles have changed since the caller was established. Clients log in again.
    AuthOldRevision => InvalidArgument, "etcdserver: revision of auth store is old";
    /// A token that has ended, or never was one. Clients log in again.
    InvalidAuthToken => Unauthenticated, "etcdserver: invalid auth token";
    /// The caller may not do this.
    PermissionDenied => PermissionDenied, "etcdserver: permission denied";
    /// Users cannot be checked without the user root.
    RootUserMissing => FailedPrecondition, "etcdserver: root user does not exist";
    /// Nor if that one could not manage them.
    RootRoleMissing => FailedPrecondition, "etcdserver: root user does not have root role";
    /// A new user with a name that is taken.
    UserExists => FailedPrecondition, "etcdserver: user name already exists";
    /// A user that does not exist.
    UserNotFound => FailedPrecondition, "etcdserver: user name not found";
    /// A new role with a name that is taken.
    RoleExists => FailedPrecondition, "etcdserver: role name already exists";
    /// A role that does not exist.
    RoleNotFound => FailedPrecondition, "etcdserver: role name not found";
    /// A role is taken from a user who does not have it.
    RoleNotGranted => FailedPrecondition, "etcdserver: role is not granted to the user";
    /// A permission is taken from a role that does not have it.
    PermissionNotGranted => FailedPrecondition, "etcdserver: permission is not granted to the role";
    /// A password for a user who comes by certificate alone.
    NoPasswordUser => Unknown, "auth: authentication failed, password was given for no password user";
    /// bcrypt would pass over the rest of it.
    PasswordTooLong => Unknown, "bcrypt: password length exceeds 72 bytes";
    /// A login at a member that has only the public key for tokens.
    VerifyOnly => Unknown, "auth: token signing attempted with verify-only key";
    /// Peer URLs that are none, or none at all.
    MemberBadUrls => InvalidArgument, "etcdserver: given member URLs are invalid";
    /// After the change, those who have started would be no quorum.
    NotEnoughStarted => Unknown, "etcdserver: re-configuration failed due to not enough started members";
    /// After the change, those who have been connected for a while might be no quorum.
    Unhealthy => Unavailable, "etcdserver: unhealthy cluster";
    /// Only the leader can hand its leadership on.
    NotLeader => FailedPrecondition, "etcdserver: not leader";
    /// Who is to lead has no vote.
    BadLeaderTransferee => FailedPrecondition, "etcdserver: bad leader transferee";
    /// More requests than can wait, or an apply lag.
    TooManyRequests => Unknown, "etcdserver: too many requests";
    /// The disk of the member that leads is full. etcd has no word for it, as it ends then. gRPC has this code for a
    /// full file system, too, and no client of etcd's asks again by itself after it.
    DiskFull => ResourceExhausted, "etcdserver: no space left on device";
    /// A quota is reached.
    NoSpace => ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    /// A member found its data to differ from the others'.
    Corrupt => DataLoss, "etcdserver: corrupt cluster";
    /// Nobody leads.
    NoLeader => Unavailable, "etcdserver: no leader";
    /// The leader was lost while a read waited for it.
    LeaderChanged => Unavailable, "etcdserver: leader changed";
    /// The member is stopping or not yet serving.
    Stopped => Unavailable, "etcdserver: server stopped";
    /// The outcome is unknown.
    Timeout => Unavailable, "etcdserver: request timed out";
    /// The client's own limit has passed, as etcd's language says it. A member also says so of a write for which it had
    /// no leader: nothing was done, and etcd's Go client asks again.
    DeadlineExceeded => DeadlineExceeded, "context deadline exceeded";
    /// The key that waited for a lock is gone, its lease has ended or it was deleted (contract, section 1.7).
    LockKeyLost => Unknown, "mutex: session is expired";
    /// Nobody leads an election.
    NobodyElected => Unknown, "election: no leader";
    /// The caller does not lead an election: its key is gone, or another one by now.
    NotElected => Unknown, "election: not leader";
    /// A request about an election's leader that does not say which.
    LeaderMissing => Unknown, "\"leader\" field must be provided";
    /// The outcome is unknown, and a change of leader is the likely cause.
    TimeoutLeaderFail => Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    /// The outcome is unknown, and a broken link is the likely cause.
    TimeoutConnectionLost => Unavailable, "etcdserver: request timed out, possibly due to connection lost";
}

impl Status {
    /// The one with this text.
    pub fn of_message(message: &str) -> Option<Status> {
        Status::ALL.iter().copied().find(|status| status.message() == message)
    }

    /// Whether it is about who asks, and not about what is asked (contract, section 1.6).
    pub fn refuses_caller(self) -> bool {
        matches!(
            self,
            Status::UserEmpty | Status::InvalidAuthToken | Status::AuthOldRevision | Status::PermissionDenied
        )
    }

    /// Code and text as Go's gRPC prints them, which is how a refused watcher is told.
    pub fn long_form(self) -> String {
        format!("rpc error: code = {:?} desc = {self}", self.code())
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for Status {}
