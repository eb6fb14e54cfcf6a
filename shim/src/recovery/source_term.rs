//! The term that the source of a restore had reached. Clients remember it with the cluster ID, which a restore keeps
//! unless it gets another token.

use detcd_core::archive::{Archive, Objects};
use detcd_core::encryption::Keyring;
use detcd_core::types::Term;

use crate::archive::ArchiveReader;

/// What the operator must know if a former cluster may have had a higher term than the restored one.
pub(crate) const NEW_TOKEN_ADVICE: &str = "if a cluster with this --initial-cluster-token was ever restored or forced \
    before, restore with a new token; clients that remember its term, such as Patroni, may otherwise reject this one";

/// The highest term that is known of a source.
#[derive(Clone, Copy)]
pub(crate) struct SourceTerm {
    pub highest: Term,
    /// Whether it covers the clusters that were restored or forced later, as only an archive can.
    pub is_complete: bool,
}

impl SourceTerm {
    pub fn at_least(highest: Term) -> SourceTerm {
        SourceTerm { highest, is_complete: false }
    }

    /// Reads the terms of all histories in an archive. One that cannot be read must not fail the restore of another.
    pub fn of_archive(reader: &ArchiveReader<'_>, keyring: &Keyring) -> SourceTerm {
        let read = |history| Archive::open(reader, history, keyring).ok()?.highest_term().ok()?;
        let terms: Vec<Option<Term>> = Objects::histories(reader).into_iter().map(read).collect();
        let highest = terms.iter().flatten().copied().max().unwrap_or_default();
        SourceTerm { highest, is_complete: terms.iter().all(Option::is_some) }
    }
}
