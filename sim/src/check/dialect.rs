//! Where releases of etcd respond differently on purpose. Their bugs do not belong here.

/// How one release responds. The default is the newest, which detcd follows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dialect {
    /// The major and minor version, or `None` if it is unknown.
    version: Option<(u64, u64)>,
}

/// A behaviour of older releases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// `keys_only` results have lease IDs.
    KeysOnlyHasLeases,
    /// `HashKV` does not say which revision it has hashed.
    HashLacksRevision,
}

/// Each difference, with the first version that no longer has it, and its description for the reference.
pub const DIFFERENCES: &[(Difference, (u64, u64), &str)] = &[
    (Difference::KeysOnlyHasLeases, (3, 7), "A `keys_only` read has the keys' lease IDs."),
    (Difference::HashLacksRevision, (3, 6), "`HashKV` has no `hash_revision`. The request or the header gives it."),
];

impl Dialect {
    /// Returns the dialect of a server whose `Status` has this version, such as `3.5.17`.
    pub fn of(version: &str) -> Dialect {
        let mut numbers = version.split('.').map(|number| number.parse().ok());
        Dialect { version: numbers.next().flatten().zip(numbers.next().flatten()) }
    }

    /// Returns whether the history is that of real members of a known version.
    pub(super) fn is_known(self) -> bool {
        self.version.is_some()
    }

    /// Returns whether the release is older than the end of `difference`.
    pub fn has(self, difference: Difference) -> bool {
        let Some(version) = self.version else { return false };
        DIFFERENCES.iter().any(|(listed, ends_with, _)| *listed == difference && version < *ends_with)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_and_older_version_has_a_difference() {
        let has_leases = |version| Dialect::of(version).has(Difference::KeysOnlyHasLeases);
        assert_eq!(
            ["3.4.23", "3.6.18", "3.7.0-alpha.0", "3.10.1", "4.0.0"].map(has_leases),
            [true, true, false, false, false]
        );
        assert!(!has_leases("") && !has_leases("main"));
    }
}
