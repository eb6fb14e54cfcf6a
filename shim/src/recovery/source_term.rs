//! The term that the source of a restore had reached. Clients remember it with the cluster ID, which a restore keeps
//! unless it gets another token.

use detcd_core::archive::{Archive, Objects};
use detcd_core::encryption::Keyring;
use detcd_core::types::{Revision, Term};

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
}

/// Returns the highest revision and term in any history of an archive, also in those that were not named.
pub(crate) fn highest_in_archive(reader: &ArchiveReader<'_>, keys: &Keyring) -> Result<(Revision, SourceTerm), String> {
    let mut revision = 0;
    let mut term = SourceTerm { highest: Term(0), is_complete: true };
    for history in Objects::histories(reader) {
        let mut archive = Archive::open(reader, history, keys)?;
        revision = revision.max(archive.newest().unwrap_or_default().revision);
        // An object that cannot be read must not fail the restore of another history.
        match archive.highest_term() {
            Ok(Some(highest)) => term.highest = term.highest.max(highest),
            Ok(None) | Err(_) => term.is_complete = false,
        }
    }
    Ok((revision, term))
}
