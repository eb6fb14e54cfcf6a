//! `detcd-replay report`: writes a self-contained HTML report. Its HTML, CSS and JavaScript are in `replay/page/`,
//! where `run.js` documents the format of the embedded data.

mod data;

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use detcd_scenarios::charts::{self, unwritten};
use detcd_scenarios::output_file::Output;
use detcd_scenarios::usage::UsageError;

use crate::args::{BISECT_RUNS, ReportArgs, RunSelector, ViewArgs};
use crate::bisect::Curve;
use crate::origin::Origin;
use crate::pair;
#[doc(hidden)]
pub use crate::timeline::ProgramRun;
use crate::timeline::{Scope, Timeline};

const PAGE: &str = include_str!("../../page/page.html");
const STYLE: &str = include_str!("../../page/page.css");
/// The page's JavaScript modules, each listed after the modules that it imports.
const MODULES: [&str; 6] = [
    include_str!("../../page/run.js"),
    include_str!("../../page/lanes.js"),
    include_str!("../../page/panes.js"),
    include_str!("../../page/curve.js"),
    include_str!("../../page/overview.js"),
    include_str!("../../page/page.js"),
];

/// Writes the HTML report, and returns a summary with one line for each run in it.
///
/// # Errors
/// Fails if the run cannot be replayed, or if the output file cannot be written.
pub fn report(args: &ReportArgs) -> Result<String, UsageError> {
    let ViewArgs { which, to_ms, .. } = &args.view;
    let origin = Origin::of(which)?;
    let scope = Scope { from_ms: args.from_ms, to_ms: *to_ms, is_abridged: args.from_ms.or(*to_ms).is_none() };
    let timelines = match args.no_shrink {
        true => vec![(origin.name(), pair::own_timeline(&origin, which, scope)?)],
        false => pair::timelines(&origin, which, scope, Some(args.for_time))?,
    };
    let first = &timelines[0].1;
    let curve = match &first.run {
        _ if first.is_truncated || !first.excess().is_empty() => None,
        Some(run) if run.is_shrunk() && run.options.turn.is_none() => {
            Curve::of(run, first, BISECT_RUNS, args.bisect_for).filter(Curve::is_measured)
        }
        _ => None,
    };
    let summary = |(name, it): &(&str, Timeline)| format!("{name}, {} events: {}\n", it.event_count(), it.said);
    let summaries = String::from_iter(timelines.iter().map(summary));
    let is_private = !matches!(origin, Origin::Simulated(_));
    write(&args.html, &page(timelines, curve), is_private).map_err(|error| unwritten(&args.html, &error))?;
    Ok(format!("{summaries}wrote {}; open it in a browser", args.html.display()))
}

/// Writes an HTML report that shows each of `runs`, the first one at the start.
///
/// # Errors
/// Fails like [`report`].
pub fn write_report(runs: &[Origin], html: &Path) -> Result<(), UsageError> {
    let timeline = |run: &Origin| {
        let path = if let Origin::Observed(observed) = run { observed.path.clone() } else { None };
        let command = path.map(|what| RunSelector { what, ..RunSelector::default() }.report_command());
        let scope = Scope { is_abridged: command.is_some(), ..Scope::default() };
        Ok((run.name(), Timeline { command, ..Timeline::within(run, scope)? }))
    };
    write_timelines(runs.iter().map(timeline), html)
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
    let page = page(timelines.collect::<Result<_, _>>()?, None);
    let written = Output::Report.check(html).and_then(|()| write(html, &page, false));
    written.map_err(|error| UsageError(format!("{}: {error}", html.display())))
}

/// Builds the HTML page. `curve` is the bisection curve of the first run.
fn page(timelines: Vec<(&str, Timeline)>, mut curve: Option<Curve>) -> String {
    let mut page = PAGE.replace("<style></style>", &format!("<style>\n{}{STYLE}</style>", charts::STYLE));
    for (name, timeline) in timelines {
        // Escape `<`, so that a key or value that contains `</script>` cannot end the element.
        let data = data::of(timeline, curve.take()).to_string().replace('<', "\\u003c");
        page += &format!("<script type=\"application/json\" title=\"{name}\">{data}</script>\n");
    }
    let code = MODULES.iter().flat_map(|module| module.split_inclusive('\n')).filter(|it| !it.starts_with("import "));
    page + &format!("<script type=\"module\">\n{}</script>\n", code.collect::<String>())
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
