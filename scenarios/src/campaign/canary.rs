//! The canary: a run at the start of every campaign that must fail, because its checker is given a falsified response.
//! If the canary's failure is not reported, the campaign's "no failures" cannot be trusted. The results call it the
//! planted failure.

use std::path::Path;

use detcd_sim::check::serializability;

use crate::campaign::run_result::Verdict;
use crate::campaign::runner::{self, RunOutcome};
use crate::catalogue::Source;
use crate::failure::Failure;

/// The seed of the canary run.
pub const SEED: u64 = 1;

/// Verifies that the canary run `outcome` was reported correctly: as a safety violation, by the serializability
/// checker, and with a failure file that reproduces it.
///
/// # Errors
/// Returns a one-line description of what was wrong.
pub fn was_reported(source: &Source, outcome: &RunOutcome) -> Result<(), String> {
    let row = &outcome.row;
    if row.verdict != Verdict::Safety || row.checker.as_deref() != Some(serializability::NAME) {
        let said = row.checker.as_deref().unwrap_or("no checker");
        return Err(format!(
            "the verdict is {} by {said}, not safety by {}",
            row.verdict.word(),
            serializability::NAME
        ));
    }
    let path = row.repro.as_deref().ok_or("no failure file was written")?;
    let failure = Failure::read(Path::new(path)).map_err(|error| error.to_string())?;
    let again = runner::simulate(source, failure.seed, &failure.options());
    if again.digest.to_string() != failure.digest || runner::ending_of(&again) != Some(failure.verdict) {
        return Err("its failure file does not reproduce it".to_string());
    }
    Ok(())
}
