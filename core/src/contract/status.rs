//! Every error that a client can receive, with etcd's gRPC codes and messages (contract, section 2).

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
        /// An error returned to a client. Each variant corresponds to one etcd gRPC code and message.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Status {
            $($(#[$doc])* $name,)*
        }

        impl Status {
            /// All errors.
            pub const ALL: &'static [Status] = &[$(Status::$name,)*];

            /// Returns the gRPC status code.
            pub fn code(self) -> Code {
                match self {
                    $(Status::$name => Code::$code,)*
                }
            }

            /// Returns the error message. It matches etcd's exactly, because clients compare it.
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
    /// `ignore_value` or `ignore_lease` was set for a missing key, or a transaction has an empty operation.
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
    /// The downgrade target is not a valid version.
    WrongDowngradeFormat => InvalidArgument, "etcdserver: wrong downgrade target version format";
    /// The downgrade target is not the previous minor version.
    InvalidDowngradeTarget => InvalidArgument, "etcdserver: invalid downgrade target version";
    /// A downgrade was requested, but no older etcd can read detcd's data. etcd has no such error.
    DowngradeNotPossible => Unimplemented, "etcdserver: no older etcd reads this data; restore a backup there";
    /// The requested action does not exist.
    UnknownMethod => Unknown, "etcdserver: unknown method";
    /// The requested revision has been compacted.
    Compacted => OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    /// A revision that does not exist yet.
    FutureRevision => OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    /// A lease of more than 9,000,000,000 seconds.
    LeaseTtlTooLarge => OutOfRange, "etcdserver: too large lease TTL";
    /// A lease that does not exist.
    LeaseNotFound => NotFound, "etcdserver: requested lease not found";
    /// A lease with the requested ID already exists.
    LeaseExists => FailedPrecondition, "etcdserver: lease already exists";
    /// A member that does not exist, or that was removed.
    MemberNotFound => NotFound, "etcdserver: member not found";
    /// A member with this ID already exists.
    MemberExists => FailedPrecondition, "etcdserver: member ID already exist";
    /// Another member already uses one of the peer URLs.
    PeerUrlExists => FailedPrecondition, "etcdserver: Peer URLs already exists";
    /// The member to promote is already a voter.
    MemberNotLearner => FailedPrecondition, "etcdserver: can only promote a learner member";
    /// A learner that has not caught up with the leader.
    LearnerNotReady => FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    /// More learners than `--max-learners`.
    TooManyLearners => FailedPrecondition, "etcdserver: too many learner members in cluster";
    /// The request was sent to a learner, which does not serve it.
    NotForLearner => FailedPrecondition, "etcdserver: rpc not supported for learner";
    /// The cluster version does not support the request.
    NotCapable => FailedPrecondition, "etcdserver: not capable";
    /// A held cluster version was not raised in time. etcd has no such error.
    NotFinalized => FailedPrecondition, "etcdserver: upgrade is not finalized yet; all members must be up and upgraded";
    /// A client tried to log in while authentication is disabled. Clients continue without a token.
    AuthNotEnabled => FailedPrecondition, "etcdserver: authentication is not enabled";
    /// The request is unauthenticated while authentication is enabled, or a new user has no name.
    UserEmpty => InvalidArgument, "etcdserver: user name is empty";
    /// A new role without a name.
    RoleEmpty => InvalidArgument, "etcdserver: role name is empty";
    /// The user name or the password is wrong. The error does not reveal which.
    AuthFailed => InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    /// A request to grant a permission contains no permission.
    PermissionNotGiven => InvalidArgument, "etcdserver: permission not given";
    /// The change would leave no user able to manage authentication, or a permission has an empty key range.
    InvalidAuthManagement => InvalidArgument, "etcdserver: invalid auth management";
    /// Users or roles have changed since the client authenticated. Clients log in again.
    AuthOldRevision => InvalidArgument, "etcdserver: revision of auth store is old";
    /// The token has expired or was never valid. Clients log in again.
    InvalidAuthToken => Unauthenticated, "etcdserver: invalid auth token";
    /// The caller lacks the required permission.
    PermissionDenied => PermissionDenied, "etcdserver: permission denied";
    /// Authentication cannot be enabled without the root user.
    RootUserMissing => FailedPrecondition, "etcdserver: root user does not exist";
    /// Authentication cannot be enabled unless the root user has the root role.
    RootRoleMissing => FailedPrecondition, "etcdserver: root user does not have root role";
    /// A new user with a name that is taken.
    UserExists => FailedPrecondition, "etcdserver: user name already exists";
    /// A user that does not exist.
    UserNotFound => FailedPrecondition, "etcdserver: user name not found";
    /// A new role with a name that is taken.
    RoleExists => FailedPrecondition, "etcdserver: role name already exists";
    /// A role that does not exist.
    RoleNotFound => FailedPrecondition, "etcdserver: role name not found";
    /// The role to revoke is not granted to the user.
    RoleNotGranted => FailedPrecondition, "etcdserver: role is not granted to the user";
    /// The permission to revoke is not granted to the role.
    PermissionNotGranted => FailedPrecondition, "etcdserver: permission is not granted to the role";
    /// A password was given for a user that can only authenticate by certificate.
    NoPasswordUser => Unknown, "auth: authentication failed, password was given for no password user";
    /// The password is longer than the 72 bytes that bcrypt uses.
    PasswordTooLong => Unknown, "bcrypt: password length exceeds 72 bytes";
    /// The member cannot issue tokens, because it has only the public key.
    VerifyOnly => Unknown, "auth: token signing attempted with verify-only key";
    /// The peer URLs are missing or invalid.
    MemberBadUrls => InvalidArgument, "etcdserver: given member URLs are invalid";
    /// After the membership change, the members that have started would not form a quorum.
    NotEnoughStarted => Unknown, "etcdserver: re-configuration failed due to not enough started members";
    /// After the membership change, the members with stable connections might not form a quorum.
    Unhealthy => Unavailable, "etcdserver: unhealthy cluster";
    /// A leadership transfer was requested from a member that is not the leader.
    NotLeader => FailedPrecondition, "etcdserver: not leader";
    /// The target of a leadership transfer is not a voter.
    BadLeaderTransferee => FailedPrecondition, "etcdserver: bad leader transferee";
    /// Too many requests are pending, or applying lags too far behind committing.
    TooManyRequests => Unknown, "etcdserver: too many requests";
    /// The leader's disk is full. etcd has no such error, because it exits instead. The code is gRPC's for a full file
    /// system, and no etcd client retries it automatically.
    DiskFull => ResourceExhausted, "etcdserver: no space left on device";
    /// The storage quota is exhausted.
    NoSpace => ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    /// The CORRUPT alarm is active: the members' data differs.
    Corrupt => DataLoss, "etcdserver: corrupt cluster";
    /// The member knows of no leader.
    NoLeader => Unavailable, "etcdserver: no leader";
    /// The leader was lost while a read waited for it.
    LeaderChanged => Unavailable, "etcdserver: leader changed";
    /// The member is stopping or not yet serving.
    Stopped => Unavailable, "etcdserver: server stopped";
    /// The request timed out, and its outcome is unknown.
    Timeout => Unavailable, "etcdserver: request timed out";
    /// The client's deadline has passed; the message is Go's. A member also returns this for a write that it could not
    /// propose for lack of a leader: the write had no effect, and etcd's Go client retries it.
    DeadlineExceeded => DeadlineExceeded, "context deadline exceeded";
    /// The key of a client waiting for a lock was deleted, or its lease expired (contract, section 1.7).
    LockKeyLost => Unknown, "mutex: session is expired";
    /// The election has no leader.
    NobodyElected => Unknown, "election: no leader";
    /// The caller is not the election's leader: its key was deleted or has been recreated.
    NotElected => Unknown, "election: not leader";
    /// An election request lacks the `leader` field.
    LeaderMissing => Unknown, "\"leader\" field must be provided";
    /// The request timed out, probably because of a leader change. Its outcome is unknown.
    TimeoutLeaderFail => Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    /// The request timed out, probably because of a lost connection. Its outcome is unknown.
    TimeoutConnectionLost => Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    /// A member is close to its memory limit. etcd has no such error.
    NoMemory => ResourceExhausted, "etcdserver: a member is low on memory; delete keys and compact";
    /// The member cannot reach the leader or apply entries, although a quorum works. etcd has no such error.
    Stranded => Unavailable, "etcdserver: member is stranded; try another endpoint";
    /// A stranded member refuses a write, which has no effect. The message is one of the two after which etcd's Go
    /// client retries a write on another endpoint.
    NotForwarded => Unavailable, "there is no connection available";
    /// The cluster follows another one, which has the current data. etcd has no such error.
    Standby => FailedPrecondition, "etcdserver: cluster is a standby; it serves only serializable reads and watches";
    /// A change for a standby has reached a cluster that is none, or is no longer one. etcd has no such error.
    NotStandby => FailedPrecondition, "etcdserver: cluster is not a standby";
    /// A change for a standby was made for another revision or takeover, or for a standby that still follows.
    StandbyOutdated => FailedPrecondition, "etcdserver: the standby has changed meanwhile";
    /// An event of the source contradicts the standby's data.
    StandbyDiverged => FailedPrecondition, "etcdserver: an event of the source does not continue the standby's data";
    /// A value is damaged on this member's disk, and is not repaired yet. A write that gets this error had no effect.
    /// etcd has no such error.
    ValueUnreadable => Unavailable, "etcdserver: cannot read a value from disk";
}

impl Status {
    /// Returns the error with exactly this message, if there is one.
    pub fn of_message(message: &str) -> Option<Status> {
        Status::ALL.iter().copied().find(|status| status.message() == message)
    }

    /// Returns whether this is an authentication or authorization failure (contract, section 1.6).
    pub fn refuses_caller(self) -> bool {
        matches!(
            self,
            Status::UserEmpty | Status::InvalidAuthToken | Status::AuthOldRevision | Status::PermissionDenied
        )
    }

    /// Formats the error as Go's gRPC library does. This is the cancel reason of a rejected watcher.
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
