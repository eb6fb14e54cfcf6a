//! The verdict of a simulated run or of a checked history, and the one-line description of a violation.

use detcd_sim::check::ViolationKind;
use detcd_sim::zero::Zero;
use serde::{Deserialize, Serialize};

/// The verdict of a simulated run or a checked history. The variants are ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// No invariant was violated.
    #[default]
    Ok,
    /// A liveness violation: the cluster did not make the required progress in time.
    Liveness,
    /// A safety violation, such as a lost write or a stale linearizable read.
    Safety,
    /// A node panicked.
    Crash,
}

impl Verdict {
    /// Returns the verdict for a violation of this kind.
    pub fn of(kind: ViolationKind) -> Verdict {
        match kind {
            ViolationKind::Safety => Verdict::Safety,
            ViolationKind::Liveness => Verdict::Liveness,
            ViolationKind::Crash => Verdict::Crash,
        }
    }

    /// Returns the process exit status for this verdict. A campaign exits with the status of its worst verdict.
    pub fn exit_status(self) -> u8 {
        match self {
            Verdict::Ok => 0,
            Verdict::Safety => 1,
            Verdict::Liveness => 2,
            Verdict::Crash => 3,
        }
    }

    /// Returns the name of the verdict, as used in JSON output, failure files and tables.
    pub fn word(self) -> &'static str {
        match self {
            Verdict::Ok => "ok",
            Verdict::Safety => "safety",
            Verdict::Liveness => "liveness",
            Verdict::Crash => "crash",
        }
    }
}

/// Formats a violation as one line: the checker, the time (given in nanoseconds), the verdict and the detail.
pub fn describe_violation(checker: &str, at_ns: u64, verdict: Verdict, detail: &str) -> String {
    describe_violation_from(Zero::default(), checker, at_ns, verdict, detail)
}

/// Like [`describe_violation`], with the time on the clock of a scenario.
#[doc(hidden)]
pub fn describe_violation_from(zero: Zero, checker: &str, at_ns: u64, verdict: Verdict, detail: &str) -> String {
    format!("{checker} violated at {} ({}): {detail}", zero.exact(at_ns), verdict.word())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_is_worse_than_a_safety_violation_and_that_than_a_liveness_violation() {
        assert!(Verdict::Crash > Verdict::Safety);
        assert!(Verdict::Safety > Verdict::Liveness);
        assert!(Verdict::Liveness > Verdict::Ok);
    }
}
