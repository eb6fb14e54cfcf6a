//! The `[releases]` section, which mixes members of the previous release with those of the current one.

use serde::{Deserialize, Serialize};

use super::section::section;
use super::{Field, Span};

section! {
    /// The `[releases]` section. With it, members also run the core of the previous release, and `testbed/mixed/run`
    /// runs the scenario.
    pub struct ReleaseSpec {
        /// Out of 1,000 machines, how many have the previous release when their member first starts.
        previous_permille: Span = Span::new(600, 1_000), 0..=1_000;
        /// The newest cluster version that the previous release announces. A run with users takes at least 4.
        previous_version: Span = Span::new(2, 7), 2..=7;
        /// Out of 1,000 restarts of a member of the previous release, how many upgrade it.
        upgrade_permille: Span = Span::new(300, 1_000), 0..=1_000;
        /// Out of 1,000 restarts of a member of the current release, how many roll it back. If the cluster version is
        /// too new for it, it halts and is upgraded again.
        rollback_permille: Span = Span::new(0, 500), 0..=1_000;
        /// Out of 1,000 runs, in how many the upgraded members hold the cluster version until a client finalizes it.
        held_permille: u32 = 600, 0..=1_000;
        /// Out of 1,000 requests of the kind `admin`, how many finalize the upgrade.
        finalize_permille: Span = Span::new(0, 100), 0..=1_000;
    }
}
