//! `detcd-replay report`: one page for a browser, which needs nothing else. `replay/page/` has what it is made of, and
//! `run.js` there the form of its data.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use detcd_scenarios::interrupt;
use detcd_scenarios::usage::UsageError;
use detcd_sim::history::{HistoryEvent, Outcome};
use serde_json::{Value, json};

use crate::args::{ReportArgs, Which};
use crate::evidence::Evidence;
use crate::moments::{COLUMNS, Moments, Span, cells, written};
use crate::origin::{Origin, Simulated};
use crate::shrink::smaller;
use crate::story::{Story, matters};
use crate::subjects::Subject;

const PAGE: &str = include_str!("../page/page.html");
const STYLE: &str = include_str!("../page/page.css");
/// Each behind those that it imports.
const MODULES: [&str; 4] = [
    include_str!("../page/run.js"),
    include_str!("../page/lanes.js"),
    include_str!("../page/panes.js"),
    include_str!("../page/page.js"),
];
const BEGINNING: &str = "<!doctype html>\n<!-- detcd-replay report -->";

/// Writes the page; a line for each run in it.
///
/// # Errors
/// The run cannot be played, or the page has no place.
pub fn report(args: &ReportArgs) -> Result<String, UsageError> {
    let unwritten = |error: io::Error| UsageError(format!("--html {}: {error}", args.html.display()));
    let origin = Origin::of(&args.view.which)?;
    check_place(&args.html).map_err(unwritten)?;
    let mut stories = vec![(origin.name(), Story::of(&origin, args.view.to_ms)?)];
    if let Origin::Simulated(run) = &origin
        && let Some(ending) = &stories[0].1.ending
        && let Some(other) = companion(run, &ending.checker, args).map(|other| Origin::Simulated(Box::new(other)))
    {
        stories.insert(usize::from(other.name() != SHRUNK), (other.name(), Story::of(&other, None)?));
    }
    let mut page = PAGE.replace("<style></style>", &format!("<style>\n{STYLE}</style>"));
    for (name, story) in &stories {
        // No key or value may end the element.
        let data = data(story).replace('<', "\\u003c");
        page += &format!("<script type=\"application/json\" title=\"{name}\">{data}</script>\n");
    }
    let code = MODULES.iter().flat_map(|module| module.split_inclusive('\n')).filter(|it| !it.starts_with("import "));
    page += &format!("<script type=\"module\">\n{}</script>\n", code.collect::<String>());
    write(&args.html, &page, matches!(origin, Origin::Flight(_))).map_err(unwritten)?;
    let told = stories.iter().map(|(name, story)| format!("{name}, {} events: {}\n", story.lines.len(), story.said));
    Ok(format!("{}open {}", told.collect::<String>(), args.html.display()))
}

const SHRUNK: &str = "Shrunk run";

impl Origin {
    fn name(&self) -> &'static str {
        match self {
            Origin::Simulated(run) if run.source.scenario.only.is_some() => SHRUNK,
            Origin::Simulated(_) => "Full run",
            Origin::Flight(_) => "Recording",
        }
    }
}

fn check_place(path: &Path) -> io::Result<()> {
    if !path.exists() {
        return File::create_new(path).and_then(|_| std::fs::remove_file(path));
    }
    let mut first = [0; BEGINNING.len()];
    match path.is_file() && File::open(path)?.read_exact(&mut first).is_ok() && first == BEGINNING.as_bytes() {
        true => Ok(()),
        false => Err(io::Error::other("it exists, and is no report")),
    }
}

/// The page of a recording has real keys and values.
fn write(path: &Path, page: &str, is_private: bool) -> io::Result<()> {
    let mode = if is_private { 0o600 } else { 0o666 };
    let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(path)?;
    if is_private {
        file.set_permissions(std::fs::Permissions::from_mode(mode))?;
    }
    file.write_all(page.as_bytes())
}

/// The shrunk run of a full one that fails, or the other way round.
fn companion(run: &Simulated, checker: &str, args: &ReportArgs) -> Option<Simulated> {
    if args.no_shrink || args.view.to_ms.is_some() || run.options.turn.is_some() {
        return None;
    }
    let path = &args.view.which.what;
    let fails_alike = |it: &Simulated| it.ending(&it.options).is_some_and(|ending| ending.checker == checker);
    let beside = |what| Simulated::of(&Which { what, ..Which::default() }).ok().filter(fails_alike);
    if run.source.scenario.only.is_some() {
        return beside(format!("{}.json", path.to_str()?.strip_suffix(".shrunk.json")?).into());
    }
    beside(path.with_extension("shrunk.json")).or_else(|| {
        interrupt::catch();
        smaller(run, args.for_time)
    })
}

fn data(story: &Story) -> String {
    let (evidence, moments, lines) = (Evidence::of(story), Moments::of(&story.lines), &story.lines);
    let machines: Vec<_> = moments.members.keys().collect();
    let lane = |machine| machines.binary_search(&machine).ok();
    let column = |cell: &dyn Fn(usize) -> Value| (0..lines.len()).map(cell).collect::<Value>();
    let member = |(name, changes): (_, &Vec<_>)| {
        let changes: Value = changes.iter().map(|(at, standing)| json!([at, cells(standing).join(" ")])).collect();
        json!({"name": format!("{name}"), "changes": changes})
    };
    let faults = moments.faults.iter().map(|Span { from, to, label, cut }| {
        let cut: Vec<_> = cut.iter().filter_map(|(from, to)| lane(from).zip(lane(to))).collect();
        json!({"from": from, "to": to, "label": label, "cut": cut, "kind": "fault"})
    });
    let lost =
        lines.iter().enumerate().flat_map(|(at, it)| it.facts.lost.iter().filter_map(lane).map(move |to| [at, to]));
    let Evidence { promise, expected, actual, way, .. } = &evidence;
    let all = json!({
        "title": story.title, "said": story.said, "ending": story.ending, "first": lines[0].event,
        "promise": promise, "expected": expected, "actual": actual, "way": way, "scenario": story.scenario,
        "at": column(&|at| (lines[at].at / 1_000).into()),
        "lane": column(&|at| lines[at].machine.as_ref().and_then(lane).into()),
        "kind": column(&|at| lines[at].facts.kind.into()),
        "cause": column(&|at| story.cause(at).into()),
        "text": column(&|at| lines[at].text.as_str().into()),
        "outline": (0..lines.len()).filter(|at| matters(&lines[*at]) || way.contains(at)).collect::<Value>(),
        "columns": COLUMNS, "members": moments.members.iter().map(member).collect::<Value>(),
        "faults": faults.collect::<Value>(), "operations": operations(story, &evidence),
        "lost": lost.collect::<Value>(),
        "writes": moments.writes.iter().map(|(at, event)| json!([at, written(event)])).collect::<Value>(),
    });
    all.to_string()
}

/// Operations and watchers, from their first event to their last.
fn operations(story: &Story, evidence: &Evidence) -> Vec<Value> {
    let (mut all, mut open) = (Vec::new(), BTreeMap::new());
    let events = story.lines.iter().enumerate().flat_map(|(at, it)| std::iter::repeat(at).zip(&it.facts.history));
    for (at, event) in events {
        let (who, kind, label) = match event {
            HistoryEvent::Invoke { op, request, .. } => {
                (Subject::Op(op.0), "unknown", format!("{} {}", request.name(), op.0))
            }
            HistoryEvent::WatchOpen { watcher, .. } => {
                (Subject::Watcher(watcher.0), "watcher", format!("watcher {}", watcher.0))
            }
            HistoryEvent::Return { op, outcome: Outcome::Ok(_) } => (Subject::Op(op.0), "answered", String::new()),
            HistoryEvent::Return { op, outcome: Outcome::Failed(_) } => (Subject::Op(op.0), "refused", String::new()),
            HistoryEvent::Return { op, .. } => (Subject::Op(op.0), "unknown", String::new()),
            HistoryEvent::WatchEnd { watcher } => (Subject::Watcher(watcher.0), "watcher", String::new()),
            _ => continue,
        };
        let kind = if evidence.named.contains(&who) { "way" } else { kind };
        if !label.is_empty() {
            open.insert(who, all.len());
            all.push(json!({"from": at, "to": null, "label": label, "kind": kind}));
        } else if let Some(place) = open.remove(&who) {
            (all[place]["to"], all[place]["kind"]) = (at.into(), kind.into());
        }
    }
    all
}
