//! What the log advises an operator to do about an alarm.

/// What to do when memory is low.
pub const FREE_MEMORY: &str = "delete keys and run `etcdctl compact`, or give the member more memory";

/// What to do about a NOSPACE alarm.
pub const FREE_SPACE: &str =
    "delete keys and run `etcdctl compact`, or raise --quota-backend-bytes; then run `etcdctl alarm disarm`";

/// What to do about a CORRUPT alarm.
pub const REPLACE_MEMBER: &str = "replace the member that `etcdctl alarm list` names, then run \
    `etcdctl alarm disarm`; if it names none, no quorum has the same data, so restore one backup on all members";
