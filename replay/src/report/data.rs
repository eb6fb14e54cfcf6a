//! The data of one run in a report, as `replay/page/run.js` documents it.

use std::collections::BTreeSet;

use detcd_scenarios::charts::overview::{self, Axes};
use detcd_sim::impact::Impact;
use detcd_sim::impact::overview::Incident;
use detcd_sim::report::TraceLine;
use serde_json::{Value, json};

use crate::bisect::Curve;
use crate::causes::Causes;
use crate::evidence::Evidence;
use crate::intervals::{Interval, intervals};
use crate::moments::{COLUMNS, Span, cells, written};
use crate::story::Row;
use crate::timeline::{Timeline, is_key_event, notable_times};

/// How large the events of an abridged run may be, and what each takes besides its text.
const EVENT_BYTES_MAX: usize = 2_500_000;
const EVENT_OVERHEAD_BYTES: usize = 90;
/// The page lists the most recently written keys, so it needs only so many of each event or gap.
const WRITES_MAX: usize = 120;
/// The table of faults has only the worst ones.
const FAULTS_MAX: usize = 200;

/// Returns the indexes of the events that fit into the page: those nearest to the evidence, the outages and both ends.
fn abridged(timeline: &Timeline, evidence: &Evidence, decisive: Option<usize>) -> Vec<usize> {
    let lines = &timeline.lines;
    let last = lines.len() - 1;
    let has_story = !evidence.story.is_empty();
    // An anchor with twice the cost gets half as many events.
    let mut anchors = vec![(0, 16), (last, if has_story { 1 } else { 16 })];
    let cited = evidence.rows().map(|row| row.event).chain(evidence.facts.iter().filter_map(|fact| fact.event));
    anchors.extend(cited.chain(decisive).map(|event| (event, 4)));
    let times = notable_times(&timeline.overview, timeline.excess()).into_iter().enumerate();
    anchors.extend(times.map(|(rank, at)| (lines.partition_point(|line| line.at < at), 2 + rank / 2 * 2)));
    let mut events = Vec::from_iter(0..=last);
    events.sort_by_cached_key(|event| anchors.iter().map(|(anchor, cost)| event.abs_diff(*anchor) * cost).min());
    let mut bytes = 0;
    let fitting = events.iter().take_while(|event| {
        bytes += lines[**event].text.len() + EVENT_OVERHEAD_BYTES;
        bytes <= EVENT_BYTES_MAX
    });
    events.truncate(fitting.count().max(anchors.len()));
    events.sort_unstable();
    events
}

pub(super) fn of(mut timeline: Timeline, curve: Option<Curve>) -> Value {
    let mut evidence = Evidence::of(&timeline);
    let decisive = curve.as_ref().and_then(|curve| curve.decisive_event(&timeline));
    let curve = curve.map(|curve| curve.json(&timeline));
    if timeline.scope.is_abridged {
        let kept = abridged(&timeline, &evidence, decisive);
        timeline.retain(&kept);
        evidence.retain(&kept);
    }
    let figures = Impact { overview: Some(timeline.overview.clone().into()), ..timeline.impact.clone() }.figures();
    timeline.impact.faults.sort_by_key(|fault| std::cmp::Reverse(fault.write_outage_ms));
    timeline.impact.faults.truncate(FAULTS_MAX);
    timeline.impact.regions.clear();
    let Timeline { overview, ending, program, .. } = &timeline;
    let largest = overview.incidents.iter().max_by_key(|incident| incident.suffered());
    let focus = overview.excess_interval(timeline.excess()).or(largest.map(Incident::interval));
    let headline = program.as_ref().and_then(|it| it.headline.as_ref()).or(ending.as_ref().map(|it| &it.detail));
    let facts = evidence.facts.iter().map(|fact| json!([fact.heading, fact.text, fact.origin, fact.event]));
    let row = |row: &Row| json!([row.event, row.place(), row.text, format!("{:?}", row.part)]);
    let causes = evidence.causes.as_ref().map(|Causes { heading, settings, rows }| {
        json!({"heading": heading, "settings": settings, "rows": Value::from_iter(rows.iter().map(row))})
    });
    let mut data = json!({
        "title": timeline.title,
        "said": timeline.said,
        "ending": ending,
        "headline": headline.map(|text| timeline.ids.shorten(text)),
        "warning": timeline.warning,
        "invariant": evidence.invariant,
        "facts": Value::from_iter(facts),
        "causes": causes,
        "story": Value::from_iter(evidence.story.iter().map(row)),
        "zero": timeline.zero.0 / 1_000,
        "way": evidence.data_path,
        "curve": curve,
        "scenario": timeline.scenario,
        "figures": figures,
        "impact": timeline.impact,
        "knobs": timeline.knobs,
        "overview": overview::html(overview, Axes::of([overview]), timeline.excess()),
        "focus": focus,
        "isPart": timeline.scope.is_part(),
        "command": timeline.command,
        "program": program.as_ref().map(|it| json!({"command": it.command, "output": it.output, "notes": it.notes})),
        "writes": writes(&timeline),
    });
    add_events(&mut data, &timeline, &evidence);
    data
}

fn add_events(data: &mut Value, timeline @ Timeline { lines, moments, .. }: &Timeline, evidence: &Evidence) {
    let machines = Vec::from_iter(moments.members.keys());
    let lane = |machine| machines.binary_search(&machine).ok();
    let column = |cell: &dyn Fn(usize) -> Value| Value::from_iter((0..lines.len()).map(cell));
    data["number"] = column(&|at| lines[at].event.into());
    data["at"] = column(&|at| (lines[at].at / 1_000).into());
    data["lane"] = column(&|at| lines[at].machine.as_ref().and_then(lane).into());
    data["kind"] = column(&|at| lines[at].facts.kind.into());
    data["cause"] = column(&|at| timeline.cause(at).into());
    data["text"] = column(&|at| lines[at].text.as_str().into());
    data["columns"] = json!(COLUMNS);
    data["members"] = Value::from_iter(moments.members.iter().map(|(name, changes)| {
        let changes = changes.iter().map(|(at, state)| json!([at, cells(state).join(" ")]));
        json!({"name": name.to_string(), "changes": Value::from_iter(changes)})
    }));
    data["faults"] = Value::from_iter(moments.faults.iter().map(|Span { from, to, label, cut, .. }| {
        let cut = Vec::from_iter(cut.iter().filter_map(|(from, to)| lane(from).zip(lane(to))));
        json!({"from": from, "to": to, "label": label, "cut": cut, "kind": "fault"})
    }));
    let lost = |at: usize| lines[at].facts.lost.iter().filter_map(lane).map(move |to| [at, to]);
    data["lost"] = (0..lines.len()).flat_map(lost).collect();
    let operation = |Interval { from, to, label, kind }| json!({"from": from, "to": to, "label": label, "kind": kind});
    data["operations"] = intervals(timeline, evidence).into_iter().map(operation).collect();
    let is_of_members = |line: &TraceLine| line.machine.is_some() && line.facts.kind != "fault";
    let is_key = |line| is_key_event(line) && !(timeline.program.is_some() && is_of_members(line));
    data["outline"] = (0..lines.len()).filter(|at| is_key(&lines[*at]) || evidence.data_path.contains(at)).collect();
}

fn writes(timeline: &Timeline) -> Value {
    let short = |text: String| timeline.ids.shorten(&text);
    let mut listed = BTreeSet::new();
    let mut all = Vec::new();
    for writes in timeline.moments.writes.chunk_by(|one, next| one.0 == next.0) {
        for (place, (at, event)) in writes.iter().enumerate() {
            let (key, value) = written(event);
            // A key that is listed must not keep an old value.
            if place + WRITES_MAX >= writes.len() || listed.contains(&key) {
                listed.insert(key.clone());
                all.push(json!([at, [short(key), value.map(short)]]));
            }
        }
    }
    all.into()
}
