//! The planted failure of every campaign: a run whose oracle is told a lie. Whoever reports no failures has to report
//! this one, or nobody can know whether there were none.

use std::path::Path;

use detcd_sim::check::serializability;

use crate::campaign::run_result::Verdict;
use crate::campaign::runner::{self, Trial};
use crate::catalogue::Source;
use crate::failure::Failure;

/// The seed on which campaigns run it.
pub const SEED: u64 = 1;

/// Whether `trial`, a run of the planted failure, was reported as it has to be: with the right verdict by the right
/// checker, and a failure file that a fresh run of the same reproduces.
///
/// # Errors
/// What is missing, in one line.
pub fn was_reported(source: &Source, trial: &Trial) -> Result<(), String> {
    let row = &trial.row;
    if row.verdict != Verdict::Safety || row.checker.as_deref() != Some(serializability::NAME) {
        let said = row.checker.as_deref().unwrap_or("nobody");
        return Err(format!(
            "the verdict is {} by {said}, not safety by {}",
            row.verdict.word(),
            serializability::NAME
        ));
    }
    let path = row.repro.as_deref().ok_or("it has no failure file")?;
    let failure = Failure::read(Path::new(path)).map_err(|error| error.to_string())?;
    let again = runner::play(source, failure.seed, &failure.options());
    if again.digest.to_string() != failure.digest || runner::ending_of(&again) != Some(failure.verdict) {
        return Err("running it again gives something else".to_string());
    }
    Ok(())
}
