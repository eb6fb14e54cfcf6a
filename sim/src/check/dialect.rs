//! Where releases of etcd respond differently on purpose. Their bugs do not belong here.

/// How one server responds. The default is that of detcd, which follows the newest etcd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dialect {
    /// Whether the history is that of real members whose version is recorded.
    is_known: bool,
    /// The version of etcd, or `None` for another server.
    version: Option<Version>,
}

/// A major, a minor and a patch version.
pub type Version = [u64; 3];

/// A behaviour that detcd does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the table describes them")]
pub enum Difference {
    KeysOnlyHasLeases,
    HashLacksRevision,
    HashRefusesCompactionRevision,
    LeaseKeysHaveNoRevision,
    ProgressMovesNoWatcher,
}

/// Each difference, with a release from which none has it any more, and its description for the reference.
#[rustfmt::skip]
pub const DIFFERENCES: &[(Difference, Option<Version>, &str)] = &[
    (Difference::HashRefusesCompactionRevision, Some([3, 5, 17]),
        "`HashKV` may refuse the revision of the last compaction."),
    (Difference::HashLacksRevision, Some([3, 6, 0]),
        "`HashKV` has no `hash_revision`. The request or the header gives it."),
    (Difference::KeysOnlyHasLeases, Some([3, 7, 0]),
        "A `keys_only` read has the keys' lease IDs."),
    (Difference::LeaseKeysHaveNoRevision, None,
        "The keys in a `LeaseTimeToLive` response are the leader's, and its header is the member's. A key that \
         they lack is counted as not checked."),
    (Difference::ProgressMovesNoWatcher, None,
        "A snapshot may cancel a watcher as compacted if only progress notifications have taken it past the \
         compaction."),
];

impl Dialect {
    /// Returns the dialect of etcd in a version such as `3.5.17`. Any other text names a server like detcd.
    pub fn of(version: &str) -> Dialect {
        let numbers: Option<Vec<u64>> = version.split(['.', '-', '+']).take(3).map(|it| it.parse().ok()).collect();
        Dialect { is_known: true, version: numbers.and_then(|numbers| numbers.try_into().ok()) }
    }

    /// Returns whether the history is that of real members whose version is recorded.
    pub(super) fn is_known(self) -> bool {
        self.is_known
    }

    /// Returns whether the server has this difference.
    pub fn has(self, difference: Difference) -> bool {
        let Some(version) = self.version else { return false };
        DIFFERENCES.iter().any(|(listed, end, _)| *listed == difference && end.is_none_or(|end| version < end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_older_etcd_has_a_difference() {
        let has_leases = |version| Dialect::of(version).has(Difference::KeysOnlyHasLeases);
        assert_eq!(["3.4.23", "3.6.18", "3.7.0-alpha.0", "3.10.1"].map(has_leases), [true, true, false, false]);
        let lacks_revision = |version| Dialect::of(version).has(Difference::LeaseKeysHaveNoRevision);
        assert_eq!(["4.0.0", "detcd 0.5.0", ""].map(lacks_revision), [true, false, false]);
    }
}
