//! Draws the overview of a run as HTML: rows of bars and plots over one time axis.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use detcd_sim::history::{MS, Nanos};
use detcd_sim::impact::overview::{Bar, Bucket, Headline, Incident, Overview, Series, State, duration};
use detcd_sim::machine::MachineId;

use super::{escaped, round_up};

/// The most faults or steps that are drawn, and the most lines that they take.
const BARS_MAX: usize = 1_500;
const LINES_MAX: usize = 4;
/// A point of the load is the mean of at least about this many operations.
const OPERATIONS_PER_POINT: u64 = 12;
/// About what share of the width, in percent, a letter takes on a narrow screen.
const LETTER_WIDTH: f64 = 0.95;

const LEGEND: [(&str, &str); 10] = [
    ("Write", "write"),
    ("Other", "read or other"),
    ("Failed", "failed"),
    ("Indeterminate", "indeterminate"),
    ("offered", "offered load"),
    ("Leader", "leader"),
    ("Follower", "follower"),
    ("Leaderless", "knows no leader"),
    ("Down", "down or removed"),
    ("lag", "lag"),
];

/// The ranges of the axes, which several overviews can share.
#[derive(Clone, Copy, Debug, Default)]
pub struct Axes {
    /// The time before and after the end of the warm-up.
    before: Nanos,
    after: Nanos,
    /// The lowest and the highest latency, as powers of ten of microseconds.
    decades: [u32; 2],
    /// The writes and the other operations per second.
    rates: [u64; 2],
    lag: u64,
}

/// Returns the intervals over which the load is averaged, each with its offered and its completed rates.
fn load(overview: &Overview, group: usize) -> Vec<(Nanos, Nanos, [f64; 2])> {
    let busy = overview.buckets.iter().map(|bucket| bucket.offered[group].min(OPERATIONS_PER_POINT));
    let count = OPERATIONS_PER_POINT * overview.buckets.len() as u64 / busy.sum::<u64>().max(1);
    let count = count.clamp(2, 12);
    let width = count * overview.bucket_ns;
    let point = |(index, bucket): (u64, Bucket)| {
        let rates = [bucket.offered, bucket.completed].map(|counts| counts[group] as f64 * 1e9 / width as f64);
        (index * width, overview.end.min((index + 1) * width), rates)
    };
    (0..).zip(overview.coarser(count as usize)).map(point).collect()
}

impl Axes {
    /// Returns axes that fit all of `overviews`.
    pub fn of<'a>(overviews: impl IntoIterator<Item = &'a Overview>) -> Axes {
        let mut axes = Axes { after: 1, decades: [3, 4], rates: [1; 2], lag: 10, ..Axes::default() };
        for overview in overviews {
            axes.before = axes.before.max(overview.origin.min(overview.end));
            axes.after = axes.after.max(overview.end.saturating_sub(overview.origin));
            for bucket in &overview.buckets {
                for (_, us) in bucket.latencies.keys() {
                    axes.decades[0] = axes.decades[0].min(us.ilog10()).max(2);
                    axes.decades[1] = axes.decades[1].max(us.ilog10() + 1);
                }
                axes.lag = bucket.members.values().fold(axes.lag, |lag, member| lag.max(member.lag));
            }
            for (group, top) in axes.rates.iter_mut().enumerate() {
                let peaks = load(overview, group).into_iter().map(|(.., rates)| rates[0].max(rates[1]).ceil() as u64);
                let mut peaks = Vec::from_iter(peaks.filter(|rate| *rate > 0));
                peaks.sort_unstable();
                // A burst, such as a `fill`, would flatten the rest. It is cut off, and gets a label.
                let highest = peaks.last().map_or(0, |highest| (2 * peaks[peaks.len() / 2]).min(*highest));
                *top = round_up(highest).max(*top);
            }
        }
        axes
    }
}

/// Draws `overview`, and explains its incidents above it. `excess` is the message of an exceeded bound, or empty.
pub fn html(overview: &Overview, axes: Axes, excess: &str) -> String {
    let chart = Chart { overview, axes };
    let headlines = overview.headlines(excess);
    let mut html = format!("<h2>{}</h2><ol class='incidents'>", overview.heading(&headlines));
    for Headline { from, to, title, lines } in &headlines {
        let lines = String::from_iter(lines.iter().map(|line| format!("<div>{}</div>", escaped(line))));
        html += &format!("<li data-from='{from}' data-to='{to}'><b>{}</b>{lines}</li>", escaped(title));
    }
    html += &format!("</ol><div class='chart'><div class='shade' data-end='{}'>", axes.before + axes.after);
    html += &chart.span("warmup", 0, overview.origin.min(overview.end), "");
    html += &format!("<svg viewBox='0 0 100 100' preserveAspectRatio='none'>{}</svg></div>", chart.background());
    html += &chart.axis();
    html += &chart.bars("steps", &overview.steps);
    html += &chart.bars("faults", &overview.faults);
    html += &chart.incidents(&headlines);
    html += &chart.latencies();
    html += &chart.load("writes/s", 0, Series::Write);
    html += &chart.load("others/s", 1, Series::Other);
    let alarms = chart.stretches(|bucket| bucket.alarm).into_iter();
    html += &strip(
        "alarm",
        16,
        &String::from_iter(alarms.map(|(from, to, it)| chart.span("alarm", from, to, it.as_str_name()))),
    );
    let machines = BTreeSet::from_iter(overview.buckets.iter().flat_map(|bucket| bucket.members.keys()));
    html.extend(machines.into_iter().map(|machine| chart.member(*machine) + &chart.errors(*machine)));
    html += "</div><p class='legend faint'>";
    html.extend(LEGEND.map(|(class, meaning)| format!(" <span><i class='{class}'></i>{meaning}</span>")));
    html + &format!(", full height at {} entries. Latency is drawn where an operation was due.</p>", axes.lag)
}

/// Returns a row of the chart, or nothing if it has no contents.
fn strip(label: &str, height: usize, contents: &str) -> String {
    if contents.is_empty() {
        return String::new();
    }
    format!("<div class='strip'><label>{label}</label><div style='height:{height}px'>{contents}</div></div>\n")
}

/// Returns paths, each with its class, in a square of 100 units that fills its row.
fn plot(paths: impl IntoIterator<Item = (String, String)>) -> String {
    let paths = String::from_iter(paths.into_iter().map(|(class, path)| format!("<path class='{class}' d='{path}'/>")));
    format!("<svg viewBox='0 0 100 100' preserveAspectRatio='none'>{paths}</svg>")
}

fn level(y: f64, text: &str) -> String {
    format!("<span class='level' style='top:{y:.1}%'><small>{text}</small></span>")
}

struct Chart<'a> {
    overview: &'a Overview,
    axes: Axes,
}

impl Chart<'_> {
    /// Returns the position of a time, in percent.
    fn x(&self, at: Nanos) -> f64 {
        let offset = self.axes.before.saturating_sub(self.overview.origin);
        (at + offset) as f64 * 100.0 / (self.axes.before + self.axes.after) as f64
    }

    fn span(&self, class: &str, from: Nanos, to: Nanos, text: &str) -> String {
        let left = self.x(from);
        let width = self.x(to) - left;
        let title = format!("{text} from {} for {}", self.overview.zero().time(from), duration(to - from));
        let text = if width < LETTER_WIDTH * text.len() as f64 { "" } else { text };
        format!("<span class='span {class}' style='left:{left:.2}%;width:{width:.2}%' title='{title}'>{text}</span>")
    }

    /// Shades the times in which a fault is active.
    fn background(&self) -> String {
        let mut covered = 0;
        let mut path = String::new();
        for fault in &self.overview.faults {
            if self.x(fault.to) > self.x(fault.from.max(covered)) + 0.01 {
                path += &format!("M{:.2} 0V100H{:.2}V0Z", self.x(fault.from.max(covered)), self.x(fault.to));
                covered = fault.to;
            }
        }
        format!("<path d='{path}'/>")
    }

    fn axis(&self) -> String {
        let least = (self.axes.before + self.axes.after) / 9;
        let unit = if least > 50_000 * MS { 60_000 * MS } else { MS };
        let step = round_up(least / unit) * unit;
        let first = self.overview.origin % step;
        let ticks = (0..).map(|count| first + count * step).take_while(|at| self.x(*at) < 96.0);
        let zero = self.overview.zero();
        let tick = |at| format!("<span class='tick' style='left:{:.2}%'>{}</span>", self.x(at), zero.time(at));
        strip("time", 16, &String::from_iter(ticks.map(tick)))
    }

    /// Draws all incidents, and numbers those that `headlines` explain.
    fn incidents(&self, headlines: &[Headline]) -> String {
        let is_listed = |interval: &(Nanos, Nanos)| headlines.iter().any(|it| (it.from, it.to) == *interval);
        let others = self.overview.incidents.iter().map(Incident::interval).filter(|interval| !is_listed(interval));
        let others = others.take(BARS_MAX).map(|(from, to)| self.span("incident", from, to, ""));
        let listed =
            (1..).zip(headlines).map(|(number, it)| self.span("incident", it.from, it.to, &number.to_string()));
        strip("incidents", 16, &String::from_iter(others.chain(listed)))
    }

    /// Draws the errors of the operations that waited for a member. All members have the same scale.
    fn errors(&self, machine: MachineId) -> String {
        let buckets = &self.overview.buckets;
        let errors = |bucket: &Bucket| bucket.errors.get(&machine).copied();
        let total: u64 = buckets.iter().filter_map(errors).sum();
        if total == 0 {
            return String::new();
        }
        let most = buckets.iter().flat_map(|bucket| bucket.errors.values().copied()).max().unwrap_or(1);
        let bar = |(from, to, count): (Nanos, Nanos, u64)| {
            format!("M{:.2} 100V{}H{:.2}V100Z", self.x(from), 70 - count * 70 / most, self.x(to))
        };
        let path = String::from_iter(self.stretches(errors).into_iter().map(bar));
        strip(&format!("<small class='faint'>{total} errors</small>"), 14, &plot([("errors".into(), path)]))
    }

    /// Draws the longest bars first, each in the first line that has space for its label. The others share the last.
    fn bars(&self, class: &str, bars: &[Bar]) -> String {
        let mut longest = Vec::from_iter(bars);
        longest.sort_by_key(|bar| Reverse((bar.has_failed, bar.to - bar.from)));
        let mut taken: Vec<(usize, f64, f64)> = Vec::new();
        let mut lines = 0;
        let mut html = String::new();
        for bar in longest.into_iter().take(BARS_MAX) {
            let label = escaped(&bar.label);
            let left = self.x(bar.from);
            let right = self.x(bar.to);
            let text: String = bar.label.split(" (line ").next().unwrap_or_default().chars().take(32).collect();
            let text_width = text.len() as f64 * LETTER_WIDTH;
            let is_flipped = left + text_width > 100.0;
            let start = if is_flipped { left.min(right - text_width) } else { left };
            let end = right.max(start + text_width);
            let is_free = |line: &usize| taken.iter().all(|it| it.0 != *line || it.2 < start || end < it.1);
            let free = (0..LINES_MAX - 1).find(is_free);
            taken.extend(free.map(|line| (line, start, end)));
            let line = free.unwrap_or(LINES_MAX - 1);
            lines = lines.max(line + 1);
            html += &format!(
                "<span class='mark {class}{}{}' style='left:{left:.2}%;width:{:.2}%;top:{}px' \
                 title='{label} from {} for {}'>{}</span>",
                if is_flipped { " flipped" } else { "" },
                if bar.has_failed { " warning" } else { "" },
                right - left,
                line * 16,
                self.overview.zero().time(bar.from),
                duration(bar.to - bar.from),
                if free.is_some() { escaped(&text) } else { String::new() },
            );
        }
        let label = if bars.len() > BARS_MAX { format!("{BARS_MAX} longest {class}") } else { class.into() };
        strip(&label, lines * 16, &html)
    }

    /// Draws a dot for each latency that a bucket has. Neighbouring dots become a line.
    fn latencies(&self) -> String {
        let [lowest, highest] = self.axes.decades.map(f64::from);
        let y = |us: u64| (100.0 * (highest - (us as f64).log10()) / (highest - lowest)).min(100.0);
        let mut paths = BTreeMap::<Series, String>::new();
        for (index, bucket) in (0..).zip(&self.overview.buckets) {
            let x = self.x(self.overview.end.min(index * self.overview.bucket_ns + self.overview.bucket_ns / 2));
            let dots = Vec::from_iter(bucket.latencies.keys().map(|(series, us)| (*series, y(*us))));
            for line in dots.chunk_by(|one, next| one.0 == next.0 && one.1 - next.1 < 2.0) {
                let (series, from) = line[0];
                *paths.entry(series).or_default() += &format!("M{x:.2} {from:.1}V{:.1}", line[line.len() - 1].1);
            }
        }
        let decades = (self.axes.decades[0]..=self.axes.decades[1]).map(|power| 10_u64.pow(power));
        let levels = String::from_iter(decades.map(|us| level(y(us), &duration(us * 1_000))));
        strip("latency", 130, &(levels + &plot(paths.into_iter().map(|(it, path)| (format!("dots {it:?}"), path)))))
    }

    fn load(&self, label: &str, group: usize, series: Series) -> String {
        let points = load(self.overview, group);
        let top = self.axes.rates[group] as f64;
        let [offered, completed] = [0, 1].map(|which| {
            let y = |rate: f64| 100.0 * (1.0 - rate.min(top) / top);
            let steps = points.iter().map(|(_, to, rates)| format!("V{:.1}H{:.2}", y(rates[which]), self.x(*to)));
            format!("M{:.2} 100{}V100", self.x(0), String::from_iter(steps))
        });
        let mut html = plot([(format!("area {series:?}"), completed), ("line offered".into(), offered)]);
        html += &(level(0.0, &top.to_string()) + &level(100.0, ""));
        let peak = points
            .iter()
            .map(|(_, to, rates)| (rates[0].max(rates[1]).ceil() as u64, self.x(*to)))
            .max_by_key(|it| it.0);
        match peak {
            None | Some((0, _)) => return String::new(),
            Some((rate, x)) if rate as f64 > top => {
                html += &format!("<span class='peak' style='left:{:.2}%'>↑ {rate}</span>", x.min(92.0));
            }
            Some(_) => {}
        }
        format!("<div class='load'>{}</div>", strip(label, 48, &html))
    }

    /// Returns the intervals in which the buckets have the same value.
    fn stretches<T: PartialEq>(&self, value: impl Fn(&Bucket) -> Option<T>) -> Vec<(Nanos, Nanos, T)> {
        let mut all = Vec::new();
        let mut from = 0;
        for buckets in self.overview.buckets.chunk_by(|one, next| value(one) == value(next)) {
            let to = self.overview.end.min(from + buckets.len() as u64 * self.overview.bucket_ns);
            all.extend(value(&buckets[0]).map(|value| (from, to, value)));
            from = to;
        }
        all
    }

    fn member(&self, machine: MachineId) -> String {
        let mut html = String::new();
        for (from, to, state) in self.stretches(|bucket| Some(bucket.members.get(&machine)?.state)) {
            let text = match state {
                State::Follower => "",
                State::Leader => "leader",
                State::Leaderless => "no leader",
                State::Paused => "paused",
                State::Down => "down",
            };
            html += &self.span(&format!("{state:?}"), from, to, text);
        }
        let height = |bucket: &Bucket| Some(bucket.members.get(&machine).map_or(0, |it| it.lag * 100 / self.axes.lag));
        let steps = self.stretches(height).into_iter().map(|(_, to, it)| format!("V{}H{:.2}", 100 - it, self.x(to)));
        html += &plot([("area lag".into(), format!("M{:.2} 100{}V100", self.x(0), String::from_iter(steps)))]);
        strip(&machine.to_string(), 18, &html)
    }
}
