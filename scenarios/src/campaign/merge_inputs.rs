//! Tracks the inputs of `detcd-sim merge`, in order to count duplicate runs once and to report missing shards.

use std::collections::{BTreeMap, BTreeSet};

use detcd_core::digest::Digest;

use crate::campaign::results::SessionHeader;
use crate::campaign::run_result::RunResult;
use crate::campaign::seeds::{Shard, parse_shard};

/// The maximum number of missing shards that are listed for one campaign.
const NAMED_MAX: usize = 8;

/// The runs and shards that `detcd-sim merge` has read so far.
#[derive(Debug, Default)]
pub struct MergeInputs {
    /// A digest of each run; there may be millions of runs.
    runs: BTreeSet<Digest>,
    repeated: u64,
    shards: BTreeMap<Campaign, BTreeSet<u64>>,
}

/// What all shards of a campaign have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Campaign {
    scenarios: Vec<String>,
    /// The seed range, or `None` if each shard picks random seeds.
    seeds: Option<(u64, u64)>,
    parts: u64,
}

impl MergeInputs {
    /// Records a run. Returns true if it is new, and false if the same run was recorded before.
    pub fn is_new(&mut self, row: &RunResult) -> bool {
        let RunResult { scenario, seed, digest, verdict, .. } = row;
        // The events of a seed change with the build and the scenario, so the digest is part of a run's identity. So is
        // the verdict: if only one of two builds reports a failure, that must not be dropped as a duplicate.
        let run = format!("{scenario}\n{seed}\n{digest}\n{}", verdict.word());
        let is_new = self.runs.insert(Digest::of(run.as_bytes()));
        self.repeated += u64::from(!is_new);
        is_new
    }

    /// Records the shard that a session header belongs to.
    ///
    /// # Errors
    /// Fails if the header's `shard` field is not of the form `I/N`.
    pub fn shard(&mut self, head: &SessionHeader) -> Result<(), String> {
        let Shard { remainder, parts } = parse_shard(&head.shard)?;
        let seeds = head.end_seed.map(|end| (head.first_seed, end));
        let campaign = Campaign { scenarios: head.scenarios.clone(), seeds, parts };
        self.shards.entry(campaign).or_default().insert(remainder);
        Ok(())
    }

    /// Returns notes for the summary about duplicate runs and missing shards.
    pub fn notes(&self) -> Vec<String> {
        let said = format!("duplicate runs, counted only once: {}", self.repeated);
        let repeated = (self.repeated > 0).then_some(said);
        let missing = self.shards.iter().filter_map(|(campaign, present)| campaign.missing(present));
        repeated.into_iter().chain(missing).collect()
    }
}

impl Campaign {
    /// Describes the shards of this campaign that are not `present`, if there are any.
    fn missing(&self, present: &BTreeSet<u64>) -> Option<String> {
        let Campaign { seeds, parts, .. } = self;
        // With fewer seeds than shards some shards are empty, and have no results.
        let (first, shards) = seeds.map_or((0, *parts), |(start, end)| (start, end.saturating_sub(start).min(*parts)));
        let missing = shards.saturating_sub(present.len() as u64);
        let all = (0..shards).map(|index| (first + index) % parts);
        let mut named: Vec<u64> = all.filter(|remainder| !present.contains(remainder)).take(NAMED_MAX).collect();
        named.sort_unstable();
        if named.is_empty() {
            return None;
        }
        let names: Vec<String> =
            named.iter().map(|remainder| Shard { remainder: *remainder, parts: *parts }.to_string()).collect();
        let more = match missing.saturating_sub(named.len() as u64) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let seeds = seeds.map_or("random seeds".to_string(), |(start, end)| format!("seeds {start}..{end}"));
        Some(format!("missing shards of the campaign on {seeds}: {}{more}", names.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::campaign::results::Commit;
    use crate::campaign::run_result::Verdict;
    use crate::campaign::seeds::SeedRange;
    use crate::campaign::seeds::Seeds;

    fn notes(seeds: Seeds, shards: &[&str]) -> Vec<String> {
        let mut inputs = MergeInputs::default();
        for shard in shards {
            let head = SessionHeader::new(&Commit::default(), &[], seeds, shard.to_string());
            inputs.shard(&head).expect("it names a shard");
        }
        inputs.notes()
    }

    #[test]
    fn a_run_is_new_once_for_each_digest_and_verdict() {
        let mut inputs = MergeInputs::default();
        let row = RunResult { scenario: "calm".into(), seed: 7, ..RunResult::default() };
        assert!(inputs.is_new(&row) && inputs.is_new(&RunResult { digest: Digest(1).to_string(), ..row.clone() }));
        assert!(inputs.is_new(&RunResult { verdict: Verdict::Safety, ..row.clone() }));
        assert!(inputs.notes().is_empty());
        assert!(!inputs.is_new(&RunResult { wall_ms: 9, ..row }));
        assert_eq!(inputs.notes(), ["duplicate runs, counted only once: 1"]);
    }

    #[test]
    fn missing_shards_are_named_and_empty_ones_are_not() {
        let range = |start, end| Seeds::Range(SeedRange { start, end });
        assert!(notes(range(0, 9), &["1/3", "2/3", "3/3"]).is_empty());
        let missing = "missing shards of the campaign on seeds 0..9: 1/3, 3/3";
        assert_eq!(notes(range(0, 9), &["2/3"]), [missing]);
        assert!(notes(range(7, 9), &["8/1000000000000", "9/1000000000000"]).is_empty(), "the others have no seed");
        let many = notes(Seeds::From(5), &["1/1000000000000"]);
        assert!(
            many[0].contains("random seeds") && many[0].ends_with(", 9/1000000000000 and 999999999991 more"),
            "{many:?}"
        );
    }

    #[test]
    fn shards_on_fresh_seeds_belong_together_wherever_they_begin() {
        let mut inputs = MergeInputs::default();
        for (start, shard) in [(5, "1/2"), (900, "2/2")] {
            let head = SessionHeader::new(&Commit::default(), &[], Seeds::From(start), shard.to_string());
            inputs.shard(&head).expect("it names a shard");
        }
        assert!(inputs.notes().is_empty());
    }
}
