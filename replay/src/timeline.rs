//! A replayed run with its events held in memory, for the views that need random access to them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use detcd_core::{Note, Role};
use detcd_scenarios::campaign::run_result::describe_knobs;
use detcd_scenarios::failure::Ending;
use detcd_scenarios::usage::UsageError;
use detcd_sim::RunOptions;
use detcd_sim::check::Finding;
use detcd_sim::history::{MS, Nanos};
use detcd_sim::impact::overview::Overview;
use detcd_sim::impact::{Impact, Meter};
use detcd_sim::plan::Plan;
use detcd_sim::report::TraceLine;
use detcd_sim::zero::Zero;

use crate::difference::{self, Side};
use crate::divergence;
use crate::moments::StateHistory;
use crate::origin::{INCONCLUSIVE, Origin, Played, Simulated, window};
use crate::short_ids::ShortIds;
use crate::subjects::{Subject, Subjects};
use crate::trace::text_of;

/// Maximum number of events kept. The beginning of a longer run is dropped.
const EVENTS_MAX: usize = 300_000;
/// How many events an abridged run keeps on either side of a notable time.
const NEIGHBOURS_MAX: usize = 8_000;

/// Which events of a run a timeline has.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Scope {
    /// If set, the first events from this time on are kept, and otherwise the last ones.
    pub from_ms: Option<u64>,
    pub to_ms: Option<u64>,
    /// Whether a long run keeps the events around its outages, and only before a violation its last ones.
    pub is_abridged: bool,
}

impl Scope {
    pub fn is_part(&self) -> bool {
        self.from_ms.is_some() || self.to_ms.is_some()
    }
}

/// The events of a run, the cluster state at each of them, and the verdict.
pub(crate) struct Timeline {
    pub title: String,
    pub zero: Zero,
    /// The inputs that repeat the run, if it is simulated.
    pub run: Option<Box<Simulated>>,
    pub warning: Option<String>,
    /// The scenario as TOML; empty for a recording.
    pub scenario: String,
    /// The events in order, with short IDs in their texts; never empty.
    pub lines: Vec<TraceLine>,
    pub scope: Scope,
    /// The start of a command that writes another report of this run.
    pub command: Option<String>,
    /// The whole run, as far as it can be replayed.
    pub overview: Overview,
    /// What two members have, if the violation is that their states differ.
    pub sides: Option<[Side; 2]>,
    /// Whether events before the last of `lines` are omitted.
    pub is_truncated: bool,
    /// The operations, watchers, keys and leases that each event involves.
    pub about: Vec<BTreeSet<Subject>>,
    /// The state of members, faults and keys at each event.
    pub moments: StateHistory,
    pub ids: ShortIds,
    pub ending: Option<Ending>,
    /// The facts and subjects of the violation, or of an earlier divergence that explains it, and their time.
    pub finding: Finding,
    pub found_at: Nanos,
    /// The verdict, formatted for display.
    pub said: String,
    /// What the clients experienced up to the last event, including the events that are not kept.
    pub impact: Impact,
    /// The knobs that the seed drew, formatted for display. Only a simulated run has them.
    pub knobs: Option<String>,
    pub program: Option<ProgramRun>,
}

/// What a report of a user's program opens with.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct ProgramRun {
    /// The label of the run's tab.
    pub name: &'static str,
    /// The headline, if it is not the violation's message.
    pub headline: Option<String>,
    pub command: String,
    /// The end of the command's output.
    pub output: String,
    /// What the faults did to the program's calls, each with its time in nanoseconds.
    pub story: Vec<(u64, String)>,
    /// Further lines, such as warnings and the command that repeats the run.
    pub notes: Vec<String>,
}

/// Returns the start and the end of what exceeds a bound, and of the largest incidents.
pub(crate) fn notable_times(overview: &Overview, excess: &str) -> Vec<Nanos> {
    let incidents = overview.headlines(excess).into_iter().map(|headline| (headline.from, headline.to));
    overview.excess_interval(excess).into_iter().chain(incidents).flat_map(<[Nanos; 2]>::from).collect()
}

fn excess_of(ending: Option<&Ending>) -> &str {
    ending.filter(|ending| ending.checker == "expect").map_or("", |ending| &ending.detail)
}

/// What a first replay without trace texts finds out.
struct Survey {
    /// The run's violation, and the same if the timeline ends with it.
    failure: Option<Ending>,
    ending: Option<Ending>,
    finding: Option<Finding>,
    warnings: Vec<String>,
    overview: Overview,
    /// The applied index of each member at the end.
    applied: Vec<u64>,
    /// The times of the events to keep, in order and disjoint. There is at least one.
    windows: Vec<Range<Nanos>>,
}

impl Survey {
    fn of(events_max: usize, origin: &Origin, scope: Scope, zero: Zero) -> Result<Survey, UsageError> {
        let Range { start, mut end } = window(scope.from_ms, scope.to_ms);
        let mut times: Vec<Nanos> = Vec::new();
        let mut meter = Meter::with_overview();
        meter.set_zero(zero);
        let mut applied = BTreeMap::new();
        let options = |base: &RunOptions| RunOptions { worded: Some(0..0), has_overview: true, ..base.clone() };
        let Played { ending, finding, impact, warnings } = origin.play_with(end..end, &options, &mut |line| {
            times.push(line.at);
            applied.extend(line.machine.zip(line.facts.status).map(|(machine, status)| (machine, status.applied.0)));
            if !matches!(origin, Origin::Simulated(_)) {
                line.add_to(&mut meter, line.at);
            }
        })?;
        let last = times.last().copied().unwrap_or(0);
        let overview = *impact.and_then(|it| it.overview).or_else(|| meter.finish(last).overview).unwrap_or_default();
        let first = times.partition_point(|at| *at < start);
        if scope.from_ms.is_some() {
            end = times.get(first + events_max).map_or(end, |at| at + 1);
        }
        let failure = ending.filter(|it| it.at_ns < end);
        let ending = failure.clone().filter(|it| !scope.is_part() || last <= it.at_ns + MS);
        // A recording may continue after its failure, and is cut there.
        if let (Origin::Flight(_), Some(ending)) = (origin, &ending) {
            end = ending.at_ns + 1;
        }
        times.truncate(times.partition_point(|at| *at < end));
        let count = times.len();
        if first >= count {
            let when = if scope.from_ms.is_some() { " in that interval" } else { "" };
            return Err(UsageError(format!("{} has no events{when}", origin.title())));
        }
        let excess = excess_of(ending.as_ref());
        let needs_end = !scope.is_abridged || count <= events_max || ending.is_some() && excess.is_empty();
        let tail = if scope.from_ms.is_some() {
            first
        } else {
            count.saturating_sub(if needs_end { events_max } else { NEIGHBOURS_MAX })
        };
        let mut windows = Vec::from_iter(std::iter::once(times[tail]..end));
        if scope.is_abridged {
            for at in notable_times(&overview, excess).into_iter().chain([0]) {
                let index = times.partition_point(|other| *other < at);
                windows.push(
                    times[index.saturating_sub(NEIGHBOURS_MAX)]
                        ..times.get(index + NEIGHBOURS_MAX).map_or(end, |at| at + 1),
                );
            }
        }
        windows.sort_by_key(|window| window.start);
        windows.dedup_by(|next, window| {
            let overlaps = next.start <= window.end;
            if overlaps {
                window.end = window.end.max(next.end);
            }
            overlaps
        });
        Ok(Survey { failure, ending, finding, overview, warnings, applied: applied.into_values().collect(), windows })
    }

    fn hull(&self) -> Range<Nanos> {
        self.windows[0].start..self.windows[self.windows.len() - 1].end
    }

    /// Returns the options of the second replay.
    fn options(&self, base: &RunOptions) -> RunOptions {
        let viewed = match (&self.ending, &self.finding) {
            (Some(ending), Some(finding)) => difference::viewed(&ending.checker, finding, &self.applied),
            _ => 0..0,
        };
        RunOptions {
            until: Some(self.hull().end.min(base.until.unwrap_or(Nanos::MAX))),
            worded: Some(self.hull()),
            unworded: self.windows.windows(2).map(|pair| pair[0].end..pair[1].start).collect(),
            viewed,
            ..base.clone()
        }
    }
}

impl Timeline {
    /// Replays the run up to `to_ms`, or up to the violation, and collects its last events.
    pub fn of(origin: &Origin, to_ms: Option<u64>) -> Result<Timeline, UsageError> {
        Timeline::within(origin, Scope { to_ms, ..Scope::default() })
    }

    pub fn within(origin: &Origin, scope: Scope) -> Result<Timeline, UsageError> {
        Timeline::of_at_most(EVENTS_MAX, origin, scope)
    }

    fn of_at_most(events_max: usize, origin: &Origin, scope: Scope) -> Result<Timeline, UsageError> {
        let zero = origin.zero();
        let survey = Survey::of(events_max, origin, scope, zero)?;
        let mut lines: Vec<TraceLine> = Vec::new();
        let mut about = Vec::new();
        let mut subjects = Subjects::default();
        let mut moments = StateHistory::default();
        let mut meter = Meter::default();
        meter.set_zero(zero);
        let mut ids = origin.short_ids();
        let mut now = 0;
        let mut left_out = 0;
        let mut gap = 0;
        let played = origin.play_with(survey.hull(), &|base| survey.options(base), &mut |line| {
            // Keep time monotonic, because the clocks of real members may disagree.
            now = line.at.max(now);
            line.add_to(&mut meter, now);
            let is_kept = survey.windows.iter().any(|window| window.contains(&line.at));
            if is_kept && gap > 0 || gap == events_max {
                moments.retain(&Vec::from_iter(0..lines.len()));
                left_out += std::mem::take(&mut gap);
            }
            moments.take(line);
            let its = subjects.of(line);
            ids.learn(&its, line.facts.conversation);
            if is_kept {
                lines.push(ids.line(line));
                about.push(its);
            } else {
                gap += 1;
            }
        })?;
        let Survey { failure, ending, finding, overview, warnings, .. } = survey;
        let to_ms = if scope.from_ms.is_some() { Some(now / MS) } else { scope.to_ms };
        let mut said = match (to_ms.map(|ms| zero.time(ms.saturating_mul(MS))), &ending, &failure) {
            (Some(time), None, Some(_)) => format!("up to {time}; before that, {}", origin.said(failure.as_ref())),
            (Some(time), None, None) => format!("up to {time}"),
            (None, None, _) if warnings.first().is_some_and(|it| it.starts_with(INCONCLUSIVE)) => INCONCLUSIVE.into(),
            _ => origin.said(ending.as_ref()),
        };
        if left_out > 0 && !scope.is_abridged {
            said += &format!(" (the first {left_out} events are omitted)");
        }
        let (scenario, knobs) = match origin {
            Origin::Simulated(run) => {
                let knobs = Plan::draw(&run.source.scenario, run.seed, &run.options).knobs();
                (run.source.toml.clone(), Some(describe_knobs(&knobs)))
            }
            Origin::Observed(run) => (run.scenario.clone(), None),
            Origin::Flight(_) => (String::new(), None),
        };
        let impact = played.impact.unwrap_or_else(|| meter.finish(now));
        let run = if let Origin::Simulated(run) = origin { Some(run.clone()) } else { None };
        let (mut finding, found_at) =
            ending.as_ref().map(|it| cause_of(it, finding, run.as_deref(), &lines)).unwrap_or_default();
        Ok(Timeline {
            zero,
            sides: difference::sides(&lines, &mut finding),
            finding,
            found_at,
            scope,
            command: None,
            overview,
            title: origin.title(),
            run,
            warning: origin.warning().into_iter().chain(warnings).reduce(|one, other| format!("{one}; {other}")),
            scenario,
            lines,
            is_truncated: left_out > 0,
            about,
            moments,
            ending,
            said: ids.shorten(&said),
            ids,
            impact,
            knobs,
            program: None,
        })
    }

    /// Returns the index of the event that caused the event at `index`.
    pub fn cause(&self, index: usize) -> Option<usize> {
        self.lines.binary_search_by_key(&self.lines[index].facts.cause?, |line| line.event).ok()
    }

    /// Returns the number of events up to the last one, including those that are omitted.
    pub fn event_count(&self) -> u64 {
        self.lines[self.lines.len() - 1].event
    }

    /// Returns the message of the bound that the run has exceeded, or an empty string.
    pub fn excess(&self) -> &str {
        excess_of(self.ending.as_ref())
    }

    /// Keeps only the events with these indexes, which are in order and include the last one.
    pub fn retain(&mut self, kept: &[usize]) {
        self.lines = kept.iter().map(|index| self.lines[*index].clone()).collect();
        self.about = kept.iter().map(|index| std::mem::take(&mut self.about[*index])).collect();
        self.moments.retain(kept);
    }
}

/// Returns the finding that a report explains, and its time. Without one, the member of the last event has failed.
fn cause_of(
    ending: &Ending,
    finding: Option<Finding>,
    run: Option<&Simulated>,
    lines: &[TraceLine],
) -> (Finding, Nanos) {
    if let Some(earlier) = run.and_then(|run| divergence::find(run, &ending.checker)) {
        return (earlier.finding, earlier.at);
    }
    let failed = lines.last().and_then(|line| line.machine);
    let finding = finding.unwrap_or_else(|| failed.into_iter().fold(ending.detail.clone().into(), Finding::about));
    (finding, ending.at_ns)
}

/// Returns whether the event is a key event: a change to the cluster, a client event or a new revision.
pub(crate) fn is_key_event(line: &TraceLine) -> bool {
    changes_cluster(line)
        || !line.facts.history.is_empty()
        || line.facts.conversation.is_some()
        || line.facts.kind == "program"
}

/// Returns whether the event changes the cluster: a fault, crash, restart, new leader, snapshot or disk corruption.
pub(crate) fn changes_cluster(line: &TraceLine) -> bool {
    let facts = &line.facts;
    let counts = |note: &Note| {
        matches!(note, Note::Role { role: Role::Leader, .. } | Note::Installing { .. } | Note::Damaged(_))
    };
    facts.kind == "fault"
        || (facts.kind == "start" && line.at > 0)
        || !facts.died.is_empty()
        || facts.notes.iter().any(counts)
}

/// Formats the last `most` events under a heading. Returns an empty string if there are no events.
pub(crate) fn section<'a>(
    zero: Zero,
    heading: &str,
    lines: impl IntoIterator<Item = &'a TraceLine>,
    most: usize,
) -> String {
    const WIDTH_MAX: usize = 500;
    let lines: Vec<_> = lines.into_iter().collect();
    let mut text = match lines.len() {
        0 => return String::new(),
        count if count > most => format!("\n{heading} (the last {most} of {count})\n"),
        _ => format!("\n{heading}\n"),
    };
    for line in lines[lines.len().saturating_sub(most)..].iter().map(|line| text_of(line, zero)) {
        let end = line.floor_char_boundary(WIDTH_MAX);
        text.extend([&line[..end], if end < line.len() { "…\n" } else { "\n" }]);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::RunSelector;
    use crate::origin::Observed;

    #[test]
    fn the_impact_is_that_of_the_run_even_if_few_events_are_kept() {
        let selector = RunSelector { what: "crash-storm:1".into(), ..RunSelector::default() };
        let (run, mut lines) = (Simulated::of(&selector).expect("there is one"), Vec::new());
        let options = detcd_sim::RunOptions { worded: Some(0..0), ..run.options.clone() };
        let report = detcd_sim::run_traced(&run.source.scenario, 1, &options, &mut |line| lines.push(line.clone()));
        let observed = Origin::Observed(Box::new(Observed { lines, ..Observed::default() }));
        assert!(report.impact.faults.iter().any(|fault| fault.write_outage_ms > 500));
        let impact_of = |origin| Timeline::of_at_most(1_000, &origin, Scope::default()).expect("it has events").impact;
        assert_eq!(impact_of(Origin::Simulated(run.into())), report.impact);
        // Without the plan, an operation is due when it is sent.
        let figures = |it: Impact| (it.failed, it.indeterminate, it.write_latency_from_send_us.max, it.faults.len());
        assert_eq!(figures(impact_of(observed)), figures(report.impact));
    }

    #[test]
    fn an_abridged_run_keeps_its_outage_and_has_the_right_state_after_each_gap() {
        let text = "name = 'a'\nnodes = 3\nsteps = ['rate 100', 'sleep 20s', 'crash leader for 3s', 'sleep 20s']";
        let source = detcd_scenarios::catalogue::parse("", text).expect("valid");
        let origin =
            Origin::Simulated(Simulated { source, seed: 1, options: Default::default(), warning: None }.into());
        let all = Timeline::of(&origin, None).expect("it runs");
        let mut some =
            Timeline::of_at_most(3_000, &origin, Scope { is_abridged: true, ..Scope::default() }).expect("it runs");
        assert!(some.is_truncated && some.lines.iter().any(|line| line.text.starts_with("FAULT crash")));
        let last = some.lines.len() - 1;
        some.retain(&Vec::from_iter((0..last).step_by(500).chain([last])));
        let state = |it: &Timeline, index: usize| {
            (it.lines[index].text.clone(), it.moments.keys(index), it.moments.table(index, false))
        };
        for (index, line) in some.lines.iter().enumerate() {
            assert_eq!(state(&some, index), state(&all, line.event as usize - 1));
        }
    }

    #[test]
    fn a_run_whose_beginning_is_left_out_has_all_its_keys_members_and_faults() {
        let selector = RunSelector { what: "leader-partition:1".into(), ..RunSelector::default() };
        let mut run = Simulated::of(&selector).expect("there is one");
        run.options.until = Some(12_000 * MS);
        let origin = Origin::Simulated(Box::new(run));
        let all = Timeline::of(&origin, None).expect("it runs");
        let ended = all.moments.faults.iter().filter(|span| !span.cut.is_empty()).filter_map(|span| span.to);
        let to_ms = ended.map(|to| all.lines[to].at / MS - 1).max();
        let [whole, end] = [EVENTS_MAX, 20].map(|most| {
            let Timeline { lines, moments, said, .. } =
                Timeline::of_at_most(most, &origin, Scope { to_ms, ..Scope::default() }).expect("it runs");
            assert_eq!(said.contains("events are omitted"), most == 20, "{said}");
            (moments.keys(lines.len()), moments.table(lines.len(), false))
        });
        assert!(whole.0.len() > 3 && whole.1[1].ends_with("m1,m2,m3,m4"), "{whole:?}");
        assert!(whole.1.iter().any(|row| row.contains("faults: ") && !row.ends_with("none")), "{whole:?}");
        assert_eq!(whole, end);
    }
}
