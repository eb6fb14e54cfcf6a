//! Judges an impact by the upper bounds of `[expect]`.

use super::tally::Class;
use super::{Impact, Percentiles};
use crate::scenario::Expect;

impl Impact {
    /// Returns whether `expect` bounds the outages or latencies of operations whose recovery the run has not seen.
    pub(crate) fn has_unrecovered_bound(&self, expect: &Expect) -> bool {
        let bounds_writes = self.writes > 0 && expect.write_outage_ms_max.or(expect.write_p99_ms_max).is_some();
        let bounds_reads = self.reads > 0 && expect.read_outage_ms_max.or(expect.read_p99_ms_max).is_some();
        let [writes, reads] = self.is_unrecovered;
        bounds_writes && writes || bounds_reads && reads
    }

    /// Describes the first upper bound of `expect` that is exceeded, if there is one.
    pub fn excess(&self, expect: &Expect) -> Option<String> {
        let p99_ms = |it: Percentiles| it.p99.div_ceil(1_000);
        let bounds = [
            ("write_outage_ms", self.write_outage_ms, expect.write_outage_ms_max),
            ("read_outage_ms", self.read_outage_ms, expect.read_outage_ms_max),
            ("write_p99_ms", p99_ms(self.write_latency_us), expect.write_p99_ms_max),
            ("read_p99_ms", p99_ms(self.read_latency_us), expect.read_p99_ms_max),
            ("watch_lag_p99_ms", p99_ms(self.watch_lag_us), expect.watch_lag_p99_ms_max),
            ("failed", self.failed, expect.failed_max),
            ("indeterminate", self.indeterminate, expect.indeterminate_max),
            ("unsent", self.unsent, expect.unsent_max),
            ("leases_lost", self.leases_lost, expect.leases_lost_max),
        ];
        first_excess(&bounds)
            .or_else(|| unserved_p99("write", self.writes_unserved, self.writes, expect.write_p99_ms_max?))
            .or_else(|| unserved_p99("read", self.reads_unserved, self.reads, expect.read_p99_ms_max?))
    }

    /// Returns the reason for each bound of `expect` that the clients did too little to test. A percentile without
    /// samples is a shortfall instead.
    pub(crate) fn untested(&self, expect: &Expect) -> Vec<String> {
        let is_idle = self.planned == self.before_ready;
        let has_dropped = self.unsent > 0 && expect.unsent_max.is_none();
        let no_keepalives = self.leases_renewed + self.leases_lost == 0;
        let may_have_lost = expect.leases_lost_max < Some(self.leases_lost + self.leases_in_doubt);
        let bounds = [
            ("write_outage_ms_max", expect.write_outage_ms_max, self.writes == 0, "no write was due"),
            ("read_outage_ms_max", expect.read_outage_ms_max, self.reads == 0, "no linearizable read was due"),
            ("failed_max", expect.failed_max, is_idle, "no operation was due"),
            ("indeterminate_max", expect.indeterminate_max, is_idle, "no operation was due"),
            ("unsent_max", expect.unsent_max, is_idle, "no operation was due"),
            ("failed_max", expect.failed_max, has_dropped, "some operations were never sent"),
            ("indeterminate_max", expect.indeterminate_max, has_dropped, "some operations were never sent"),
            ("leases_lost_max", expect.leases_lost_max, no_keepalives, "no lease was kept alive"),
            (
                "leases_lost_max",
                expect.leases_lost_max,
                may_have_lost && self.leases_in_doubt > 0,
                "some leases may have expired unseen",
            ),
        ];
        let untested = bounds.into_iter().filter(|(_, bound, is_untested, _)| bound.is_some() && *is_untested);
        untested.map(|(name, .., why)| format!("`{name}` is untested, because {why}")).collect()
    }

    /// Returns the reason for each bound for which the clients did too little during the faults.
    #[doc(hidden)]
    pub fn unsampled(&self, expect: &Expect) -> Vec<String> {
        const WRITES: (Option<Class>, &str) = (Some(Class::Write), "too few writes were due during the faults");
        const READS: (Option<Class>, &str) = (Some(Class::Read), "too few reads were due during the faults");
        const ALL: (Option<Class>, &str) = (None, "too few operations were due during the faults");
        let bounds = [
            ("write_outage_ms_max", expect.write_outage_ms_max, true, WRITES),
            ("read_outage_ms_max", expect.read_outage_ms_max, true, READS),
            ("write_p99_ms_max", expect.write_p99_ms_max, false, WRITES),
            ("read_p99_ms_max", expect.read_p99_ms_max, false, READS),
            ("watch_lag_p99_ms_max", expect.watch_lag_p99_ms_max, false, WRITES),
            ("failed_max", expect.failed_max, false, ALL),
            ("indeterminate_max", expect.indeterminate_max, false, ALL),
            ("unsent_max", expect.unsent_max, false, ALL),
        ];
        let mut reasons = Vec::new();
        for (name, bound, is_of_outage, (class, why)) in bounds {
            if bound.is_some() && self.sampling.misses_faults(class, if is_of_outage { bound } else { None }) {
                reasons.push((name, why));
            }
        }
        if expect.leases_lost_max.is_some() && self.sampling.lacks_keepalives {
            reasons.push(("leases_lost_max", "no lease was kept alive after a fault had begun"));
        }
        if expect.watch_lag_p99_ms_max.is_some() && self.sampling.lacks_events {
            reasons.push(("watch_lag_p99_ms_max", "no watcher got an event after the faults had begun"));
        }
        reasons.into_iter().map(|(name, why)| format!("`{name}` is untested, because {why}")).collect()
    }
}

/// Describes a 99th percentile that falls on an unserved operation, and so exceeds any bound.
fn unserved_p99(class: &str, unserved: u64, all: u64, bound: u64) -> Option<String> {
    (unserved * 100 > all).then(|| {
        format!("{class}_p99_ms is above its bound of {bound}, because {unserved} of {all} {class}s did not succeed")
    })
}

/// Describes the first of these figures, each a name, a value and an upper bound, that exceeds its bound.
pub(crate) fn first_excess(figures: &[(&str, u64, Option<u64>)]) -> Option<String> {
    figures.iter().find_map(|(name, value, bound)| {
        bound.filter(|bound| value > bound).map(|bound| format!("{name} is {value}, above its bound of {bound}"))
    })
}
