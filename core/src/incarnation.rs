//! The cluster incarnation ID: 56 random bits, and flags that say how the cluster began. Releases before cluster
//! version 6 set no flag.

/// The cluster has had version 6 or later since it got this ID.
const BINDS: u64 = 1 << 56;
/// The cluster was bootstrapped from its flags, not restored or forced.
const FROM_FLAGS: u64 = 1 << 57;

/// Makes an ID from a random number. `binds` says whether the cluster has version 6 or later.
pub(crate) fn new_id(drawn: u64, binds: bool, is_from_flags: bool) -> u64 {
    let flags = if is_from_flags { BINDS | FROM_FLAGS } else { BINDS };
    drawn >> 8 | 1 | if binds { flags } else { 0 }
}

/// Returns whether `id` may belong to a cluster whose voters are not bound to their directories.
pub(crate) fn predates_bindings(id: u64) -> bool {
    id != 0 && id & BINDS == 0
}

/// Returns whether `id` belongs to a cluster that is known to have been bootstrapped from its flags.
pub(crate) fn is_from_flags(id: u64) -> bool {
    id & FROM_FLAGS != 0
}
