//! `detcd-replay report`: writes a self-contained HTML report. Its HTML, CSS and JavaScript are in `replay/page/`,
//! where `run.js` documents the format of the embedded data.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use detcd_scenarios::output_file::check_replaceable;
use detcd_scenarios::usage::UsageError;
use detcd_sim::report::TraceLine;
use serde_json::{Value, json};

use crate::args::{BISECT_RUNS, ReportArgs};
use crate::bisect::Curve;
use crate::evidence::Evidence;
use crate::intervals::{Interval, intervals};
use crate::moments::{COLUMNS, Span, cells, written};
use crate::origin::Origin;
use crate::pair;
#[doc(hidden)]
pub use crate::timeline::ProgramRun;
use crate::timeline::{Timeline, is_key_event};

const PAGE: &str = include_str!("../page/page.html");
const STYLE: &str = include_str!("../page/page.css");
/// The page's JavaScript modules, each listed after the modules that it imports.
const MODULES: [&str; 5] = [
    include_str!("../page/run.js"),
    include_str!("../page/lanes.js"),
    include_str!("../page/panes.js"),
    include_str!("../page/curve.js"),
    include_str!("../page/page.js"),
];
const BEGINNING: &str = "<!doctype html>\n<!-- detcd-replay report -->";

/// Writes the HTML report, and returns a summary with one line for each run in it.
///
/// # Errors
/// Fails if the run cannot be replayed, or if the output file cannot be created or exists and is not a report.
pub fn report(args: &ReportArgs) -> Result<String, UsageError> {
    let unwritten = |error: io::Error| UsageError(format!("--html {}: {error}", args.html.display()));
    let origin = Origin::of(&args.view.which)?;
    check_output_path(&args.html).map_err(unwritten)?;
    let timelines = match args.no_shrink {
        true => vec![(origin.name(), Timeline::of(&origin, args.view.to_ms)?)],
        false => pair::timelines(&origin, &args.view, Some(args.for_time))?,
    };
    let first = &timelines[0].1;
    let shrunk = first.run.as_ref().filter(|run| run.source.scenario.only.is_some() && run.options.turn.is_none());
    let curve = shrunk.and_then(|run| Curve::of(run, first, BISECT_RUNS, args.bisect_for)).filter(Curve::is_measured);
    write(&args.html, &page(&timelines, curve), !matches!(origin, Origin::Simulated(_))).map_err(unwritten)?;
    let summaries = timelines
        .iter()
        .map(|(name, timeline)| format!("{name}, {} events: {}\n", timeline.lines.len(), timeline.said));
    Ok(format!("{}wrote {}; open it in a browser", summaries.collect::<String>(), args.html.display()))
}

/// Writes an HTML report that shows each of `runs`, the first one at the start.
///
/// # Errors
/// Fails like [`report`].
pub fn write_report(runs: &[Origin], html: &Path) -> Result<(), UsageError> {
    write_timelines(runs.iter().map(|run| Ok((run.name(), Timeline::of(run, None)?))), html)
}

/// Like [`write_report`], for runs of a user's program.
#[doc(hidden)]
pub fn write_program_report(runs: Vec<(Origin, ProgramRun)>, html: &Path) -> Result<(), UsageError> {
    let timeline = |(run, program): (Origin, ProgramRun)| {
        Ok((program.name, Timeline { program: Some(program), ..Timeline::of(&run, None)? }))
    };
    write_timelines(runs.into_iter().map(timeline), html)
}

fn write_timelines<'a>(
    timelines: impl Iterator<Item = Result<(&'a str, Timeline), UsageError>>,
    html: &Path,
) -> Result<(), UsageError> {
    let page = page(&timelines.collect::<Result<Vec<_>, UsageError>>()?, None);
    let written = check_output_path(html).and_then(|()| write(html, &page, false));
    written.map_err(|error| UsageError(format!("{}: {error}", html.display())))
}

/// Builds the HTML page. `curve` is the bisection curve of the first run.
fn page(timelines: &[(&str, Timeline)], mut curve: Option<Curve>) -> String {
    let mut page = PAGE.replace("<style></style>", &format!("<style>\n{STYLE}</style>"));
    for (name, timeline) in timelines {
        // Escape `<`, so that a key or value that contains `</script>` cannot end the element.
        let data = data(timeline, curve.take()).replace('<', "\\u003c");
        page += &format!("<script type=\"application/json\" title=\"{name}\">{data}</script>\n");
    }
    let code = MODULES.iter().flat_map(|module| module.split_inclusive('\n')).filter(|it| !it.starts_with("import "));
    page + &format!("<script type=\"module\">\n{}</script>\n", code.collect::<String>())
}

fn check_output_path(path: &Path) -> io::Result<()> {
    check_replaceable(path, BEGINNING, "report")
}

/// Writes the page. If it `is_private`, only its owner may read it, because it has a real cluster's keys and values.
fn write(path: &Path, page: &str, is_private: bool) -> io::Result<()> {
    let mode = if is_private { 0o600 } else { 0o666 };
    let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(path)?;
    if is_private {
        file.set_permissions(std::fs::Permissions::from_mode(mode))?;
    }
    file.write_all(page.as_bytes())
}

fn data(timeline: &Timeline, curve: Option<Curve>) -> String {
    let (evidence, moments, lines) = (Evidence::of(timeline), &timeline.moments, &timeline.lines);
    let machines: Vec<_> = moments.members.keys().collect();
    let lane = |machine| machines.binary_search(&machine).ok();
    let column = |cell: &dyn Fn(usize) -> Value| (0..lines.len()).map(cell).collect::<Value>();
    let member = |(name, changes): (_, &Vec<_>)| {
        let changes: Value = changes.iter().map(|(at, state)| json!([at, cells(state).join(" ")])).collect();
        json!({"name": format!("{name}"), "changes": changes})
    };
    let faults = moments.faults.iter().map(|Span { from, to, label, cut, .. }| {
        let cut: Vec<_> = cut.iter().filter_map(|(from, to)| lane(from).zip(lane(to))).collect();
        json!({"from": from, "to": to, "label": label, "cut": cut, "kind": "fault"})
    });
    let lost =
        lines.iter().enumerate().flat_map(|(at, it)| it.facts.lost.iter().filter_map(lane).map(move |to| [at, to]));
    let operations = intervals(timeline, &evidence)
        .into_iter()
        .map(|Interval { from, to, label, kind }| json!({"from": from, "to": to, "label": label, "kind": kind}));
    let Evidence { invariant, facts, story, data_path, .. } = &evidence;
    let facts: Value = facts.iter().map(|fact| json!([fact.heading, fact.text, fact.origin, fact.event])).collect();
    let story: Value =
        story.iter().map(|row| json!([row.event, row.place(), row.text, format!("{:?}", row.part)])).collect();
    let short = |text: String| timeline.ids.shorten(&text);
    let writes = moments.writes.iter().map(|(at, event)| (at, written(event)));
    let writes: Value = writes.map(|(at, (key, value))| json!([at, [short(key), value.map(short)]])).collect();
    let program = timeline.program.as_ref();
    let is_of_members = |line: &TraceLine| program.is_some() && line.machine.is_some() && line.facts.kind != "fault";
    let is_listed = |at: &usize| is_key_event(&lines[*at]) && !is_of_members(&lines[*at]) || data_path.contains(at);
    let outline = (0..lines.len()).filter(is_listed);
    let headline = program.and_then(|it| it.headline.clone()).or(timeline.ending.clone().map(|it| it.detail));
    let all = json!({
        "title": timeline.title, "said": timeline.said, "ending": timeline.ending, "first": lines[0].event,
        "invariant": invariant, "story": story, "way": data_path, "curve": curve.map(|it| it.json(timeline)),
        "scenario": timeline.scenario, "outline": outline.collect::<Value>(),
        "at": column(&|at| (lines[at].at / 1_000).into()),
        "lane": column(&|at| lines[at].machine.as_ref().and_then(lane).into()),
        "kind": column(&|at| lines[at].facts.kind.into()),
        "cause": column(&|at| timeline.cause(at).into()),
        "text": column(&|at| lines[at].text.as_str().into()),
        "columns": COLUMNS, "members": moments.members.iter().map(member).collect::<Value>(),
        "faults": faults.collect::<Value>(), "operations": operations.collect::<Value>(), "warning": timeline.warning,
        "lost": lost.collect::<Value>(), "impact": timeline.impact, "knobs": timeline.knobs,
        "writes": writes, "facts": facts, "headline": headline.map(short),
        "program": program.map(|it| json!({"command": it.command, "output": it.output, "notes": it.notes})),
    });
    all.to_string()
}
