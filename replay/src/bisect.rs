//! `detcd-replay bisect`: the probability of a failure against the time from which the run is reseeded.
//!
//! The probability jumps after the event whose random outcome decided the failure: the fate of a message that it sent,
//! the latency of an fsync that it started, or what a crash left on a disk.

use std::time::{Duration, Instant};

use detcd_scenarios::interrupt;
use detcd_scenarios::usage::UsageError;
use detcd_sim::sorted::SortedMap;
use detcd_sim::zero::Zero;
use serde_json::{Value, json};

use crate::args::{BisectArgs, RunSelector};
use crate::origin::{Origin, Simulated};
use crate::reseed;
use crate::timeline::Timeline;
use crate::trace::text_of;

const POINTS_MAX: usize = 40;
/// The run is split into this many equal parts, and the curve gets at least one point in each.
const PARTS: u64 = 8;
/// The smallest rise of the failure probability that counts as a jump. A smaller one may be sampling noise.
const JUMP_PERCENT_MIN: u64 = 25;
const BAR_WIDTH: u64 = 40;

/// How many reseeded runs fail the same checker, by the time from which they are reseeded.
pub(crate) struct Curve {
    runs: u64,
    /// The times at which a run can branch: its start, and just after each event. In nanoseconds, ascending.
    times: Vec<u64>,
    /// The number of failures at some of those times, by their index.
    failed: SortedMap<usize, u64>,
    is_finished: bool,
    /// Whether omitted events lie between the first two times.
    is_truncated: bool,
    zero: Zero,
}

impl Curve {
    /// Measures the curve for at most `time`. Returns `None` if the run passes.
    pub fn of(run: &Simulated, timeline: &Timeline, runs: u64, time: Duration) -> Option<Curve> {
        let (ending, began) = (timeline.ending.as_ref()?, Instant::now());
        let events = timeline.lines.iter().map(|line| line.at);
        let mut times: Vec<u64> = [0].into_iter().chain(events.chain([ending.at_ns]).map(|at| at + 1)).collect();
        times.extend(timeline.is_truncated.then(|| timeline.lines[0].at));
        times.sort_unstable();
        times.dedup();
        interrupt::catch();
        let is_over = || began.elapsed() >= time || interrupt::is_requested();
        let curve = Curve::search(times, runs, |at| {
            let failures = reseed::failures(run, at, 0..runs, &is_over)?;
            Some(failures.values().filter(|it| it.checker == ending.checker).count() as u64)
        });
        Some(Curve { is_truncated: timeline.is_truncated, zero: timeline.zero, ..curve })
    }

    /// Returns whether a point was measured. The last point is known without a run.
    pub fn is_measured(&self) -> bool {
        self.failed.len() > 1
    }

    fn points(&self) -> impl Iterator<Item = (&usize, &u64)> {
        self.failed.iter().filter(|_| self.is_measured())
    }

    /// Returns whether all events between two points are simultaneous.
    fn is_one_moment(&self, from: usize, to: usize) -> bool {
        from + 1 == to && (from > 0 || !self.is_truncated)
    }

    /// Bisects the largest rise until it is narrowed down to one event, and then fills the gaps in the curve.
    fn search(times: Vec<u64>, runs: u64, failures: impl Fn(u64) -> Option<u64>) -> Curve {
        // Reseeding after the violation changes nothing, so all runs fail at the last point.
        let failed = [(times.len() - 1, runs)].into();
        let mut curve = Curve { runs, failed, times, is_finished: false, is_truncated: false, zero: Zero::default() };
        while let Some(point) = curve.next_point() {
            let Some(failed) = failures(curve.times[point]) else { return curve };
            curve.failed.insert(point, failed);
        }
        Curve { is_finished: true, ..curve }
    }

    fn next_point(&self) -> Option<usize> {
        let middle = self.jump().filter(|_| self.failed.len() < POINTS_MAX).map(|(from, to)| from.midpoint(to));
        let end = self.times[self.times.len() - 1];
        let grid = (0..PARTS).map(|part| self.times.partition_point(|at| *at < end / PARTS * part));
        middle.into_iter().chain(grid).find(|point| !self.failed.contains_key(point))
    }

    fn percent(&self, point: usize) -> u64 {
        self.failed[&point] * 100 / self.runs
    }

    /// Returns the neighbouring points with the largest rise, unless that is small.
    fn jump(&self) -> Option<(usize, usize)> {
        let rise = |(from, to): &(usize, usize)| self.percent(*to).saturating_sub(self.percent(*from));
        let points = self.failed.keys().copied();
        points.clone().zip(points.skip(1)).max_by_key(rise).filter(|pair| rise(pair) >= JUMP_PERCENT_MIN)
    }

    /// Returns the index of the event that decided the failure. Of simultaneous events, a crash is the likeliest.
    pub fn decisive_event(&self, Timeline { lines, .. }: &Timeline) -> Option<usize> {
        let (_, to) = self.jump().filter(|(from, to)| self.is_one_moment(*from, *to))?;
        let simultaneous = (0..lines.len()).filter(|event| lines[*event].at + 1 == self.times[to]);
        simultaneous.max_by_key(|event| (!lines[*event].facts.died.is_empty(), lines[*event].facts.io.len()))
    }

    /// Says which message or disk action of the decisive event is lost or takes longest, which is often what decides.
    fn slowest_effect(&self, timeline: &Timeline) -> Option<String> {
        let event = &timeline.lines[self.decisive_event(timeline)?];
        if let Some(to) = event.facts.lost.first() {
            return Some(format!(" That event's message to {to} is lost."));
        }
        let mut effects = timeline.lines.iter().filter(|line| line.facts.cause == Some(event.event));
        let last = effects.rfind(|line| line.facts.from.is_some() || line.facts.kind == "disk")?;
        let what = if last.facts.kind == "disk" { "disk I/O".into() } else { format!("message to {}", last.machine?) };
        Some(format!(" That event's {what} takes {:.1} ms.", (last.at - event.at) as f64 / 1e6))
    }

    fn time(&self, point: usize) -> String {
        self.zero.exact(self.times[point].saturating_sub(1))
    }

    fn conclusion(&self) -> String {
        let Some((from, to)) = self.jump() else {
            return match self.failed.contains_key(&0).then(|| self.percent(0)) {
                None => "The time ran out before the first point; shrink the failure, or allow more time.".into(),
                Some(start) if start + JUMP_PERCENT_MIN > 100 => {
                    format!("The operations and faults decide it, not the timing: {start} % fail from the start.")
                }
                Some(start) => format!("No single event decides it: failures rise gradually from {start} %."),
            };
        };
        let when = if self.is_one_moment(from, to) { "at".into() } else { format!("between {} and", self.time(from)) };
        let (before, after) = (self.percent(from), self.percent(to));
        format!("Decided {when} {}, where failures jump from {before} % to {after} %.", self.time(to))
    }

    pub fn json(&self, timeline: &Timeline) -> Value {
        let points = self.points().map(|(point, failed)| json!({"at_ns": self.times[*point], "failed": failed}));
        json!({
            "runs": self.runs, "points": points.collect::<Value>(), "finished": self.is_finished,
            "event": self.decisive_event(timeline).map(|event| timeline.lines[event].event),
            "conclusion": self.conclusion() + &self.slowest_effect(timeline).unwrap_or_default(),
        })
    }

    fn plot(&self, timeline: &Timeline) -> String {
        let mut text = format!("{}\n\n reseeded after  failures in {} runs\n", timeline.said, self.runs);
        for (point, failed) in self.points() {
            let bar = "#".repeat((failed * BAR_WIDTH).div_ceil(self.runs) as usize);
            text.extend([format!("{:>15}  {:>3} % {bar}", self.time(*point), self.percent(*point)).trim_end(), "\n"]);
        }
        text += &format!("\n{}{}\n", self.conclusion(), self.slowest_effect(timeline).unwrap_or_default());
        text.extend(self.decisive_event(timeline).map(|event| text_of(&timeline.lines[event], self.zero) + "\n"));
        text + if self.is_finished { "" } else { "stopped early; --for allows more time" }
    }
}

/// Measures the curve of a failure, and returns it as text or JSON.
///
/// # Errors
/// Fails if the run cannot be loaded, is not simulated, or has no violation.
pub fn bisect(args: &BisectArgs) -> Result<String, UsageError> {
    let origin = Origin::of(&RunSelector { what: args.file.clone(), ..RunSelector::default() })?;
    let refusal = |why| UsageError(format!("{}: {why}", args.file.display()));
    let Origin::Simulated(run) = &origin else { return Err(refusal("only a simulated run can be reseeded")) };
    let timeline = Timeline::of(&origin, None)?;
    let curve = Curve::of(run, &timeline, args.runs, args.for_time);
    let curve = curve.ok_or_else(|| refusal("the run violates no invariant with this build"))?;
    Ok(if args.json { curve.json(&timeline).to_string() } else { curve.plot(&timeline) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn curve(failures: impl Fn(u64) -> Option<u64>) -> Curve {
        Curve::search((0..100_000).collect(), 100, failures)
    }

    #[test]
    fn the_larger_of_two_jumps_is_found_with_few_points() {
        let found = curve(|at| Some(5 + 60 * u64::from(at > 777) + 35 * u64::from(at > 91_000)));
        assert_eq!(found.jump(), Some((777, 778)));
        assert!(found.is_finished && found.failed.len() < 30);
    }

    #[test]
    fn no_event_is_blamed_for_a_flat_gradual_or_unfinished_curve() {
        assert!(curve(|_| Some(100)).conclusion().contains("not the timing"));
        assert!(curve(|at| Some(at / 1_000)).conclusion().contains("gradually"));
        assert!(curve(|at| (at == 0).then_some(0)).conclusion().contains("between"));
        assert!(curve(|_| None).conclusion().contains("time ran out"));
        assert_eq!(curve(|_| None).points().count(), 0);
    }

    #[test]
    fn a_jump_among_omitted_events_has_no_exact_time() {
        let whole = curve(|at| Some(100 * u64::from(at > 0)));
        assert!(whole.conclusion().contains("Decided at"));
        assert!(Curve { is_truncated: true, ..whole }.conclusion().contains("between"));
    }
}
