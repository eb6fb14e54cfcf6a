//! The shrinking passes. Except in the first, which runs once, every candidate is smaller in one respect and no larger
//! in any other. So shrinking terminates.

use std::collections::BTreeSet;
use std::mem::discriminant;

use detcd_sim::Scenario;
use detcd_sim::history::MS;
use detcd_sim::scenario::{Only, Span};
use detcd_sim::workload::{OpKind, PlannedOp};

use super::case::{Case, ended_at};
use super::halves::halves;
use super::search::Search;
use crate::subjects::{Subject, named_in};

/// Effort levels: the maximum number of chunks that a list is split into, and the number of extra seeds that each
/// candidate is tried with. Cheap levels come first, because what they remove speeds up every later run.
pub(super) const EFFORTS: [(usize, u64); 7] = [(4, 0), (16, 0), (4, 3), (64, 1), (8, 15), (usize::MAX, 3), (32, 40)];

/// The sections that may be removed from a scenario. Time limits are kept, because they define what a failure is.
const SECTIONS: [&str; 7] = ["archive", "clock", "disk", "knobs", "members", "network", "users"];

/// For a run of at least this many operations, how many workloads are tried without faults, by cluster size.
const REDRAWN_OPERATIONS_MIN: u64 = 500;
const REDRAWS: [(u64, u64); 2] = [(1, 12), (3, 3)];

/// The sections that add operations or work to every second of a run. They are removed first.
const FEATURES: [&str; 4] = ["archive", "workload.locks", "users", "members"];

/// How much of a run before its violation is kept when its beginning is cut, and the time left for a first election.
const ENDINGS_MS: [u64; 4] = [1_000, 3_000, 7_000, 15_000];
const WARMUP_MS: u64 = 2_000;

/// Below this many operations, delta debugging is as fast as halving.
const HALVED_OPERATIONS_MIN: usize = 16;

/// The events that the extra seeds of one halved candidate may take, and the least that a run counts for.
const HALVING_EVENTS: u64 = 60_000;
const RUN_EVENTS_MIN: u64 = 4_000;

/// Selects one of the lists of `[only]`: operations or faults.
type List = fn(&mut Only) -> &mut BTreeSet<u64>;

/// A pass, which may split a list into so many parts, and the percentage of a long run that it is expected to remove.
pub(super) type Pass = (fn(&mut Search, usize), u64);

/// The passes, in the order in which a short run takes them.
pub(super) const PASSES: [Pass; 12] = [
    (|search, _| search.cut_tail(), 1),
    (|search, _| search.fewer_steps(), 10),
    (|search, _| search.only_the_end(), 70),
    (|search, _| search.fewer_members(), 50),
    (|search, parts| search.fewer_faults(parts), 10),
    (|search, _| search.fewer_features(), 20),
    (|search, _| search.fewer_bystanders(), 60),
    (|search, _| search.halve(), 40),
    (|search, _| search.fewer_groups(|op| discriminant(&op.kind), usize::MAX), 20),
    (|search, parts| search.fewer_groups(|op| op.client, parts), 10),
    (|search, parts| search.fewer_operations(parts), 30),
    (|search, _| search.less_time(), 5),
];

impl Search {
    /// Repeats all passes until the highest effort level finds nothing smaller, or the time is up.
    pub fn shrink(&mut self) {
        if self.has_excess() {
            return self.shrink_excess();
        }
        if self.best.scenario.has_operator_steps() {
            return self.shrink_operator_steps();
        }
        if self.best.has_only && self.needs_workload() {
            return self.shrink_under_load();
        }
        if !self.best.scenario.steps.is_empty() {
            self.only_steps();
        }
        if !self.best.has_only {
            return self.shrink_steps();
        }
        if !self.is_long() {
            self.without_faults(&self.best.clone());
        }
        self.shrink_long_run();
        let mut effort = 0;
        while let Some(&(parts, extra_seeds)) = EFFORTS.get(effort).filter(|_| !self.is_over()) {
            let before = self.best.clone();
            self.extra_seeds = extra_seeds;
            PASSES.iter().for_each(|(pass, _)| pass(self, parts));
            if self.best.only == before.only {
                self.fewer_settings();
            }
            effort = if self.best == before { effort + 1 } else { effort.saturating_sub(1) };
        }
    }

    /// Shrinks a run that exceeds a bound of `[expect]`. The bound is meant for this cluster: with fewer members or
    /// other timeouts, a run would exceed it for another cause. It also needs the whole workload, without which one
    /// lost request looks like an outage, and one slow request is the 99th percentile.
    fn shrink_excess(&mut self) {
        self.fewer_faults(usize::MAX);
        let best = self.best.clone();
        let last_end_ms = best.plan().faults.iter().map(|fault| fault.end / MS).max().unwrap_or(WARMUP_MS);
        let ends = ENDINGS_MS.map(|ms| best.only.until_ms.min(best.only.from_ms + last_end_ms + ms));
        self.take_first(ends.map(|until_ms| best.with(|case| case.only.until_ms = until_ms)));
        // Steps need no list of the operations.
        if !best.scenario.steps.is_empty() && best.only.faults.is_empty() {
            self.take_first([best.with(|case| {
                case.scenario.faults = None;
                case.has_only = false;
            })]);
        }
        self.fewer_steps();
    }

    pub(super) fn has_excess(&self) -> bool {
        self.violates("expect")
    }

    /// Returns whether the violated invariant presumes the workload's rate. Without its requests, nothing would be
    /// committed in a correct cluster, either.
    pub(super) fn needs_workload(&self) -> bool {
        self.has_excess() || self.violates("progress")
    }

    /// Shrinks all but the operations.
    fn shrink_under_load(&mut self) {
        for extra_seeds in [0, 2] {
            self.extra_seeds = extra_seeds;
            self.cut_tail();
            self.only_the_end();
            self.fewer_faults(usize::MAX);
            self.fewer_members();
            self.fewer_features();
        }
    }

    fn fewer_faults(&mut self, parts_max: usize) {
        self.thin(self.best.plan().faults.iter().map(|fault| fault.id).collect(), |only| &mut only.faults, parts_max);
    }

    fn fewer_operations(&mut self, parts_max: usize) {
        self.thin(self.best.plan().ops.iter().map(|op| op.id).collect(), |only| &mut only.operations, parts_max);
    }

    /// Tries to remove the watches of a long run, or those that end before its violation. They make many events, but
    /// no peer message or disk write, so even a rare race survives that.
    fn fewer_bystanders(&mut self) {
        if !self.is_long() {
            return;
        }
        let ops = self.best.plan().ops;
        let ending_before = |end: u64| {
            let watches = ops.iter().filter(|op| matches!(op.kind, OpKind::Watch { until } if until <= end));
            Vec::from_iter(watches.map(|op| op.id))
        };
        self.leave_out(&[u64::MAX, ended_at(&self.report)].map(ending_before), |only| &mut only.operations);
    }

    /// Looks for the violation in a small cluster without faults, also with other operations from the same mix.
    ///
    /// Under faults, almost any removal changes the rest of a long run, and loses the violation. Many bugs need no
    /// fault, and a run without faults is both cheap and stable.
    pub(super) fn without_faults(&mut self, best: &Case) {
        // A redrawn run has all its operations again, so a run that was shrunk before would grow.
        let all = || Case::drawn(&best.scenario, best.only.seed, &best.options()).only.operations.len();
        if best.size(&self.report).operations < REDRAWN_OPERATIONS_MIN
            || best.crash.is_some()
            || best.only.operations.len() < all()
        {
            return;
        }
        let draws = REDRAWS.into_iter().filter(|(nodes, _)| *nodes <= best.scenario.nodes.min);
        self.take_first(draws.flat_map(|(nodes, count)| (0..count).map(move |n| (nodes, n))).map(|(nodes, n)| {
            let faults = best.scenario.faults.as_ref().map(|_| Vec::new());
            let scenario = Scenario { nodes: Span::fixed(nodes), faults, ..best.scenario.clone() };
            Case::drawn(&scenario, best.only.seed.wrapping_add(n), &best.options())
        }));
    }

    /// Tries to remove everything that is planned after the violation, and then the injected crash point.
    pub(super) fn cut_tail(&mut self) {
        let plan = self.best.plan();
        let end = ended_at(&self.report);
        self.take_first([self.best.with(|case| {
            case.only.until_ms = case.only.until_ms.min(case.only.from_ms + end / MS + 1_000);
            case.only.operations = plan.ops.iter().filter(|op| op.at <= end).map(|op| op.id).collect();
            case.only.faults = plan.faults.iter().filter(|fault| fault.start <= end).map(|fault| fault.id).collect();
        })]);
        self.take_first([self.best.with(|case| case.crash = None)]);
    }

    pub(super) fn fewer_members(&mut self) {
        let best = self.best.clone();
        let least = best.crash.as_ref().map_or(1, |crash| crash.machine.place() as u64 + 1);
        let sizes = least..best.scenario.nodes.min;
        self.take_first(sizes.map(|nodes| best.with(|case| case.scenario.nodes = Span::fixed(nodes))));
    }

    /// Tries to start the run shortly before its violation, without what was planned earlier.
    fn only_the_end(&mut self) {
        let (best, plan) = (self.best.clone(), self.best.plan());
        let end = ended_at(&self.report).min(plan.heal_at);
        let starts = ENDINGS_MS.iter().filter_map(|ms| end.checked_sub(ms * MS)).filter(|at| *at > 2 * WARMUP_MS * MS);
        self.take_first(starts.map(|start| {
            best.with(|case| {
                case.only.from_ms += start / MS - WARMUP_MS;
                case.only.operations = plan.ops.iter().filter(|op| op.at >= start).map(|op| op.id).collect();
                case.only.faults = plan.faults.iter().filter(|it| it.end >= start).map(|fault| fault.id).collect();
            })
        }));
    }

    /// Tries to remove each feature, with all its operations.
    fn fewer_features(&mut self) {
        for path in FEATURES {
            let path: Vec<String> = path.split('.').map(String::from).collect();
            self.take_first(self.best.without(&path));
        }
    }

    /// Halves the operations for as long as that succeeds. Cheaper runs are tried with more seeds.
    fn halve(&mut self) {
        let extra_seeds = self.extra_seeds;
        while self.best.only.operations.len() >= HALVED_OPERATIONS_MIN {
            let named = self.report.verdict.violation().map(|it| named_in(&it.finding)).unwrap_or_default();
            let ops = named.into_iter().filter_map(|it| if let Subject::Op(id) = it { Some(id) } else { None });
            let candidates = halves(&self.best, &ops.collect());
            self.extra_seeds = 0;
            let mut taken = self.take_first(candidates.clone());
            self.extra_seeds = extra_seeds + HALVING_EVENTS / self.report.events.max(RUN_EVENTS_MIN);
            if taken.is_none() && self.extra_seeds > 0 {
                taken = self.take_first(candidates);
            }
            self.extra_seeds = extra_seeds;
            if taken.is_none() {
                return;
            }
            self.cut_tail();
        }
    }

    /// Tries to remove all operations of one group at once, for each group, or for `parts_max` sets of them. The
    /// largest come first.
    fn fewer_groups<T: PartialEq>(&mut self, group_of: impl Fn(&PlannedOp) -> T, parts_max: usize) {
        let (mut ops, mut groups) = (self.best.plan().ops, Vec::new());
        while let Some(group) = ops.first().map(&group_of) {
            groups.push(ops.extract_if(.., |op| group_of(op) == group).map(|op| op.id).collect::<Vec<_>>());
        }
        groups.retain(|ids| ids.len() > 1);
        groups.sort_by_key(|ids| std::cmp::Reverse(ids.len()));
        let parts: Vec<_> = groups.chunks(groups.len().div_ceil(parts_max).max(1)).map(<[_]>::concat).collect();
        self.leave_out(&parts, |only| &mut only.operations);
    }

    /// Delta debugging: tries to remove all of `ids` from `list`, then each half, each quarter and so on.
    fn thin(&mut self, mut ids: Vec<u64>, list: List, parts_max: usize) {
        let mut length = ids.len();
        while length > 0 && ids.len() / length <= parts_max && !self.must_yield() {
            self.leave_out(&ids.chunks(length).map(<[u64]>::to_vec).collect::<Vec<_>>(), list);
            ids.retain(|id| list(&mut self.best.only).contains(id));
            length = if length == 1 { 0 } else { length.min(ids.len()).div_ceil(2) };
        }
    }

    /// Tries to remove each of `groups` from `list`, and keeps the removals with which the run still fails.
    fn leave_out(&mut self, mut groups: &[Vec<u64>], list: List) {
        loop {
            let best = self.best.clone();
            let less = |ids: &Vec<u64>| best.with(|case| ids.iter().for_each(|id| _ = list(&mut case.only).remove(id)));
            let Some(index) = self.take_first(groups.iter().map(less)) else { return };
            groups = &groups[index + 1..];
        }
    }

    /// Tries to cut the idle time after the last planned operation or fault, and before the first.
    fn less_time(&mut self) {
        let plan = self.best.plan();
        let starts = || plan.ops.iter().map(|op| op.at / MS).chain(plan.faults.iter().map(|fault| fault.start / MS));
        let (best, tail) = (self.best.clone(), (plan.heal_at / MS).saturating_sub(starts().max().unwrap_or(0) + 1));
        let cuts = [tail, tail / 2].into_iter().filter(|ms| *ms >= 200);
        self.take_first(cuts.map(|ms| best.with(|case| case.only.until_ms -= ms)));
        // Leave some time at the start, because most failures need a first election.
        let (best, head) = (self.best.clone(), starts().min().unwrap_or(0));
        let cuts = [1_000, 2_500].into_iter().map(|left| head.saturating_sub(left)).filter(|ms| *ms >= 200);
        self.take_first(cuts.map(|ms| best.with(|case| case.only.from_ms += ms)));
    }

    /// Returns the paths of the sections and fields that a smaller case may lack.
    pub(super) fn removable_settings(&self) -> Vec<Vec<String>> {
        let mut paths = self.best.settings();
        paths.retain(|path| match &path.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["phases", "minority_left_behind_permille"] | ["faults"] => true,
            ["workload", field] => !self.best.has_only && *field != "ops_per_second",
            other => SECTIONS.contains(&other[0]),
        });
        paths
    }

    pub(super) fn fewer_settings(&mut self) {
        let mut paths = self.removable_settings();
        loop {
            let best = self.best.clone();
            let plainer = paths.iter().map(|path| best.without(path).unwrap_or_else(|| best.clone()));
            let Some(index) = self.take_first(plainer) else { break };
            paths.drain(..=index);
        }
        let (best, clients) = (self.best.clone(), self.best.size(&self.report).clients);
        self.take_first((1..clients.min(5)).map(|clients| {
            best.with(|case| case.scenario.workload.get_or_insert_default().clients = Span::fixed(clients))
        }));
    }
}
