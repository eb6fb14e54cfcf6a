//! The one rule that says whether a run without a violation has tested anything. Every runner uses it.

/// The reason why a run is inconclusive if it has met none of its faults.
pub const NO_EFFECT: &str = "no fault had an effect";

/// What a run was asked to test, and what it did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tested {
    /// Whether any client, or the user's program, has made a call.
    pub has_calls: bool,
    /// Whether the scenario or the command asks for a fault.
    pub expects_faults: bool,
    /// The number of faults that had an effect.
    pub faults_met: u64,
    /// A clause for each entry or step whose fault had no effect, or less than it asks for.
    pub unmet: Vec<String>,
    /// The faults, sections and fields that the level has left out.
    pub left_out: Vec<String>,
    /// The minima of `[expect]` that the run has missed.
    pub shortfalls: Vec<String>,
    /// A clause for each upper bound of `[expect]` that the run has not tested.
    pub untested_bounds: Vec<String>,
}

impl Tested {
    /// Returns the reason why the run is inconclusive, or `None` if it may be called `ok`.
    pub fn why_inconclusive(&self) -> Option<String> {
        if !self.has_calls {
            Some("no call was made".into())
        } else if self.expects_faults && self.faults_met == 0 {
            Some(NO_EFFECT.into())
        } else if !self.shortfalls.is_empty() {
            Some(format!("[expect] is not met: {}", self.shortfalls.join(", ")))
        } else {
            self.untested_bounds.first().cloned()
        }
    }

    /// Lists what the run was asked to test, and has not tested. A run that is `ok` may have such gaps, too.
    pub fn not_tested(&self) -> Vec<String> {
        let left_out = self.left_out.iter().map(|name| format!("{name} was left out"));
        self.unmet.iter().cloned().chain(left_out).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_needs_a_call_and_one_effect_but_gaps_beside_that_are_only_listed() {
        let healthy = Tested { has_calls: true, ..Tested::default() };
        let idle = Tested { expects_faults: true, left_out: vec!["fault rot".into()], ..healthy.clone() };
        let partial = Tested { faults_met: 1, unmet: vec!["fault 2 had no effect".into()], ..idle.clone() };
        assert_eq!(Tested::default().why_inconclusive().as_deref(), Some("no call was made"));
        assert_eq!(healthy.why_inconclusive(), None);
        assert_eq!(idle.why_inconclusive().as_deref(), Some("no fault had an effect"));
        assert_eq!(partial.why_inconclusive(), None);
        assert_eq!(partial.not_tested(), ["fault 2 had no effect", "fault rot was left out"]);
        assert!(Tested { shortfalls: vec!["1 of 2 faults".into()], ..partial.clone() }.why_inconclusive().is_some());
        assert!(Tested { untested_bounds: vec!["no write was due".into()], ..partial }.why_inconclusive().is_some());
    }
}
