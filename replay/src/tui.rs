//! `detcd-replay tui`: an interactive terminal view that steps forwards and backwards through a run.

use std::cell::Cell;
use std::io::{self, Write as _};

use console::{Key, Style, Term, style, truncate_str};
use detcd_scenarios::usage::UsageError;
use detcd_sim::history::MS;

use crate::args::ViewArgs;
use crate::evidence::Evidence;
use crate::intervals::{Interval, intervals};
use crate::moments::{COLUMNS, cells};
use crate::origin::Origin;
use crate::pair;
use crate::story::Row;
use crate::timeline::{Timeline, is_key_event};
use crate::trace::text_of;

const KEYS: &str = "↑↓ step  ←→ time  +- zoom  f filter  c cause  /nN find  t time  v view  r run  q";
const FILTERS: [&str; 3] = ["key events", "all events", "data path"];
const VIEWS: [&str; 4] = ["events", "operations", "keys", "what happened"];
const EVIDENCE: usize = 3;
/// The lanes and the member table are hidden if they would leave fewer rows than this for the current view.
const VIEW_ROWS_MIN: usize = 8;
/// The width of the time and member columns in a line of a trace.
const INDENT: usize = 19;

struct Screen {
    timeline: Timeline,
    evidence: Evidence,
    intervals: Vec<Interval>,
    /// The index of the selected event.
    selected: usize,
    filter: usize,
    /// The lanes show the duration of the run divided by 2 to this power.
    zoom: u32,
    /// The index of the current view in [`VIEWS`].
    view: usize,
    /// How many rows of the story, the keys or the selected event are scrolled past.
    scroll: usize,
    /// The number of rows to scroll by for the next page, or `None` if the last page is shown.
    page: Cell<Option<usize>>,
    /// The key that opened the prompt, and the text typed so far.
    typing: Option<(char, String)>,
    sought: String,
    remark: Option<String>,
}

/// Leaves the terminal's alternate screen and restores the cursor when dropped.
struct AlternateScreen(Term);

impl Drop for AlternateScreen {
    fn drop(&mut self) {
        let _ = write!(self.0, "\x1b[?25h\x1b[?1049l");
    }
}

/// Runs the interactive terminal view until the user quits.
///
/// # Errors
/// Fails if the run cannot be replayed, or if stdout is not a terminal.
pub fn tui(args: &ViewArgs) -> Result<(), UsageError> {
    let (origin, term) = (Origin::of(&args.which)?, Term::stdout());
    if !term.is_term() {
        return Err(UsageError("tui needs a terminal; `trace` and `explain` print text".into()));
    }
    let screen = |(name, timeline): (_, Timeline)| {
        Screen::new(Timeline {
            title: str::to_string(name),
            said: format!("{} [{}]", timeline.said, timeline.title),
            ..timeline
        })
    };
    let scope = crate::timeline::Scope { to_ms: args.to_ms, ..Default::default() };
    let mut screens: Vec<_> = pair::timelines(&origin, &args.which, scope, None)?.into_iter().map(screen).collect();
    let mut show = |AlternateScreen(term): &mut AlternateScreen| -> io::Result<()> {
        write!(term, "\x1b[?1049h\x1b[?25l")?;
        loop {
            let (height, width) = term.size();
            let rows = screens[0].rows(height.into(), width.into()).join("\r\n\x1b[2K");
            term.write_all(format!("\x1b[H\x1b[2K{rows}").as_bytes())?;
            let key = term.read_key_raw()?;
            if key == Key::Char('r') && screens[0].typing.is_none() && screens.len() > 1 {
                screens.reverse();
            } else if !screens[0].press(key) {
                return Ok(());
            }
        }
    };
    show(&mut AlternateScreen(term)).map_err(|error| UsageError(format!("terminal I/O failed: {error}")))
}

/// Breaks a text into rows, between words where possible. All rows but the first are indented.
fn wrapped(text: &str, width: usize, indent: usize) -> Vec<String> {
    let (mut rows, mut rest, mut margin) = (Vec::new(), text, 0);
    while let Some((full, _)) = rest.char_indices().nth((width - margin).max(1)) {
        let end = rest[..full].rfind(' ').filter(|space| *space > full / 2).unwrap_or(full);
        rows.push(format!("{:margin$}{}", "", &rest[..end]));
        (rest, margin) = (rest[end..].trim_start(), indent.min(width / 3));
    }
    rows.push(format!("{:margin$}{rest}", ""));
    rows
}

/// Moves the columns of the member table that do not fit into a second table.
fn split_columns(table: Vec<String>, width: usize) -> [Vec<String>; 2] {
    if table.iter().all(|row| row.chars().count() <= width) {
        return [table, Vec::new()];
    }
    let starts = COLUMNS.map(|column| table[0].find(column).unwrap_or(0));
    let cut = starts.into_iter().rfind(|start| *start <= width).unwrap_or(starts[0]);
    let left = table.iter().map(|row| row.chars().take(cut).collect());
    let right = table.iter().map(|row| row.chars().take(starts[0]).chain(row.chars().skip(cut)).collect::<String>());
    [left.collect(), right.flat_map(|row| wrapped(&row, width, starts[0])).collect()]
}

fn legend() -> [String; 2] {
    let [leader, follower, cut, path] = [style("L").green(), style("-").blue(), style("red").red(), style("*").red()];
    [
        format!("     {leader} leader  {follower} follower  p pre-candidate  c candidate  l loading  r repairing"),
        format!("     h halted  u unknown  blank: down  {cut}: link cut  {path} data path  > selected"),
    ]
}

impl Screen {
    fn new(timeline: Timeline) -> Screen {
        let (evidence, selected) = (Evidence::of(&timeline), timeline.lines.len() - 1);
        let (intervals, remark) = (intervals(&timeline, &evidence), timeline.warning.clone());
        let (filter, zoom, view, scroll, page, typing, sought) = Default::default();
        Screen { timeline, evidence, intervals, selected, filter, zoom, view, scroll, page, typing, sought, remark }
    }

    /// Returns the indexes of the events that pass the filter, starting at the selected one and going in one direction.
    fn listed(&self, is_forwards: bool) -> impl Iterator<Item = usize> {
        let is_listed = |at: &usize| {
            self.evidence.data_path.contains(at) || [is_key_event(&self.timeline.lines[*at]), true, false][self.filter]
        };
        self.onwards(is_forwards).filter(is_listed)
    }

    fn onwards(&self, is_forwards: bool) -> impl Iterator<Item = usize> {
        let next = move |at: &usize| if is_forwards { Some(at + 1) } else { at.checked_sub(1) };
        std::iter::successors(next(&self.selected), next).take_while(|at| *at < self.timeline.lines.len())
    }

    fn events_until(&self, at: u64) -> usize {
        self.timeline.lines.partition_point(|line| line.at <= at)
    }

    /// Returns the start time and the duration that the lanes show.
    fn window(&self) -> (u64, u64) {
        let [first, now, last] = [0, self.selected, self.timeline.lines.len() - 1].map(|at| self.timeline.lines[at].at);
        let span = (last - first) >> self.zoom;
        (now.saturating_sub(span / 2).clamp(first, last - span), span + 1)
    }

    fn find(&mut self, is_forwards: bool) -> Option<usize> {
        let has = |at: &usize| self.timeline.lines[*at].text.to_lowercase().contains(&self.sought);
        let around = || self.onwards(!is_forwards).filter(has).last().or(Some(self.selected).filter(has));
        let found = self.onwards(is_forwards).find(has).or_else(around);
        self.remark = found.is_none().then(|| format!("no event matches \"{}\"", self.sought));
        found
    }

    /// Handles a key press. Returns `false` if the user quits.
    fn press(&mut self, key: Key) -> bool {
        let (now, stride, last) =
            (self.timeline.lines[self.selected].at, self.window().1 / 50, self.timeline.lines.len() - 1);
        let mut to = None;
        self.remark = None;
        self.scroll = self.page.take().filter(|_| key == Key::Char(' ')).map_or(0, |rows| self.scroll + rows);
        match (self.typing.take(), key) {
            (_, Key::CtrlC) | (None, Key::Char('q')) => return false,
            (Some(('t', time)), Key::Enter) => {
                // A number alone counts milliseconds from the start of the run.
                let ms = time.parse().map(|time| self.timeline.zero.run_ms(time)).or(time.parse()).ok();
                to = ms.map(|ms: u64| self.events_until(ms.saturating_mul(MS)).saturating_sub(1));
            }
            (Some((_, text)), Key::Enter) => {
                self.sought = text.to_lowercase();
                to = self.find(true);
            }
            (Some((asked, text)), Key::Char(letter)) => self.typing = Some((asked, format!("{text}{letter}"))),
            (Some((asked, mut text)), Key::Backspace) => self.typing = text.pop().map(|_| (asked, text)),
            (Some(_), _) => {}
            (_, Key::Char(asked @ ('/' | 't'))) => self.typing = Some((asked, String::new())),
            (_, Key::ArrowDown | Key::Char('j')) => to = self.listed(true).next(),
            (_, Key::ArrowUp | Key::Char('k')) => to = self.listed(false).next(),
            (_, key @ (Key::PageDown | Key::PageUp)) => to = self.listed(key == Key::PageDown).take(20).last(),
            (_, Key::ArrowRight | Key::Char('l')) => to = Some(self.events_until(now + stride).min(last)),
            (_, Key::ArrowLeft | Key::Char('h')) => {
                to = self.events_until(now.saturating_sub(stride + 1)).checked_sub(1)
            }
            (_, Key::Home | Key::Char('g')) => to = Some(0),
            (_, Key::End | Key::Char('G')) => to = Some(last),
            (_, Key::Char('c')) => to = self.timeline.cause(self.selected),
            (_, Key::Char(next @ ('n' | 'N'))) => to = self.find(next == 'n'),
            (_, Key::Char('f')) => self.filter = (self.filter + 1) % FILTERS.len(),
            (_, Key::Char('v')) => self.view = (self.view + 1) % VIEWS.len(),
            (_, Key::Char('e')) => self.view = if self.view == EVIDENCE { 0 } else { EVIDENCE },
            (_, Key::Char('r')) => self.remark = Some("no shrunk or full run was found next to this file".into()),
            (_, Key::Char('+')) => self.zoom = (self.zoom + 1).min(24),
            (_, Key::Char('-')) => self.zoom = self.zoom.saturating_sub(1),
            _ => {}
        }
        self.selected = to.unwrap_or(self.selected);
        true
    }

    /// Draws a lane for each member. Each cell shows the member's role at that time, in red if one of its links is cut.
    fn lanes(&self, width: usize) -> Vec<String> {
        let ((from, span), pieces) = (self.window(), width.saturating_sub(5).max(1) as u64);
        let selected = (self.timeline.lines[self.selected].at - from) * pieces / span;
        let letter = |machine, piece: u64| {
            let events = self.events_until(from + span * (piece + 1) / pieces);
            let mut on = self
                .timeline
                .moments
                .faults
                .iter()
                .filter(|it| it.from < events && it.to.is_none_or(|to| to >= events));
            let letter = match self.timeline.moments.before(machine, events).map(cells).unwrap_or_default().first() {
                Some(role) if role == "Leader" => style('L').green(),
                Some(role) if role == "Follower" => style('-').blue(),
                Some(role) if role != "Down" => style(char::from(role.as_bytes()[0].to_ascii_lowercase())).yellow(),
                _ => style(' '),
            };
            let is_cut = on.any(|it| it.cut.iter().any(|link| link.0 == machine || link.1 == machine));
            let letter = if is_cut { letter.red() } else { letter };
            if piece == selected { letter.reverse() } else { letter }.to_string()
        };
        let lane = |it| format!("{:>4} {}", format!("{it}"), (0..pieces).map(|at| letter(it, at)).collect::<String>());
        self.timeline.moments.members.keys().copied().map(lane).collect()
    }

    /// Draws operations as bars on the time axis of the lanes: those that are open at the selected event, and then
    /// those that ended most recently.
    fn operations(&self, height: usize, width: usize) -> Vec<String> {
        let ((from, span), pieces) = (self.window(), width.saturating_sub(5).max(1));
        let piece = |at: usize| {
            ((self.timeline.lines[at].at.saturating_sub(from) * pieces as u64 / span) as usize).min(pieces - 1)
        };
        let mut shown: Vec<_> = self.intervals.iter().take_while(|it| it.from <= self.selected).collect();
        shown.sort_by_key(|it| (it.kind == "way", it.to.unwrap_or(usize::MAX).min(self.selected), it.from));
        shown.drain(..shown.len().saturating_sub(height));
        shown.sort_by_key(|it| it.from);
        let row = |Interval { from, to, label, kind }: &Interval| {
            let (first, last) = (piece(*from), to.map_or(pieces - 1, piece));
            let (left, bar) = (first + 4, "━".repeat(last - first + 1));
            let label = match *kind {
                "failed" => format!("{label} (failed)"),
                "unknown" => format!("{label} (indeterminate)"),
                _ => label.clone(),
            };
            let row = match label.len() {
                length if length <= left => format!("{label:>left$} {bar}"),
                length if last + length + 2 <= pieces => format!("{:left$} {bar} {label}", ""),
                _ => format!("{:left$} {label:━^1$}", "", last - first + 1),
            };
            if *kind == "way" { style(row).red().to_string() } else { row }
        };
        shown.into_iter().map(row).collect()
    }

    /// Returns the rows of the key view, most recently written first.
    fn keys(&self, width: usize) -> Vec<String> {
        let mut keys: Vec<_> = self.timeline.moments.keys_with_indexes(self.selected).collect();
        keys.sort_by_key(|(at, _)| std::cmp::Reverse(*at));
        let rows = |(at, key): (usize, String)| {
            let look = if at == self.selected { Style::new().reverse() } else { Style::new() };
            wrapped(&self.timeline.ids.shorten(&key), width, 4).into_iter().map(move |it| look.apply_to(it).to_string())
        };
        keys.into_iter().flat_map(rows).collect()
    }

    fn story(&self, width: usize) -> Vec<String> {
        let Evidence { invariant, facts, causes, story, .. } = &self.evidence;
        let head = self.timeline.ending.iter().flat_map(|_| wrapped(&format!("Invariant: {invariant}"), width, 2));
        let facts = facts.iter().flat_map(|fact| wrapped(&fact.to_string(), width, 2));
        let rows = |row: &Row| wrapped(&format!(" {}", row.line(&self.timeline)), width, INDENT);
        let mut all = Vec::from_iter(head.chain(facts));
        if let Some(causes) = causes {
            all.extend(wrapped(&format!("{}, with {}", causes.heading, causes.settings.join(", ")), width, 2));
            all.extend(causes.rows.iter().flat_map(rows));
            all.push(self.evidence.story_heading().into());
        }
        all.extend(story.iter().flat_map(rows));
        all
    }

    /// Returns the current page of `rows`, with at most `height` rows.
    fn paged(&self, mut rows: Vec<String>, height: usize) -> Vec<String> {
        rows.drain(..self.scroll.min(rows.len()));
        self.page.set((rows.len() > height).then_some(height - 1));
        if rows.len() > height {
            rows.truncate(height - 1);
            rows.push(style("  space shows more").dim().to_string());
        }
        rows
    }

    /// Returns the rows of the selected event, and of as many whole events around it as fit.
    fn list(&self, height: usize, width: usize) -> Vec<String> {
        let event = |at: usize| -> Vec<String> {
            let (mark, look) = match at {
                _ if at == self.selected => ('>', Style::new().reverse()),
                _ if self.evidence.data_path.contains(&at) => ('*', Style::new().red()),
                _ => (' ', Style::new()),
            };
            let rows =
                wrapped(&format!("{mark}{}", text_of(&self.timeline.lines[at], self.timeline.zero)), width, INDENT);
            rows.into_iter().map(|row| look.apply_to(row).to_string()).collect()
        };
        let mut rows = self.paged(event(self.selected), height);
        let mut sides = [false, true].map(|is_forwards| self.listed(is_forwards).map(event).peekable());
        for side in (0..2 * height).map(|turn| turn % 2) {
            if let Some(more) = sides[side].next_if(|more| rows.len() + more.len() <= height) {
                let at = side * rows.len();
                rows.splice(at..at, more);
            }
        }
        rows
    }

    fn rows(&self, height: usize, width: usize) -> Vec<String> {
        let ((from, span), line) = (self.window(), &self.timeline.lines[self.selected]);
        let title = wrapped(&format!("{}: {}", self.timeline.title, self.timeline.said), width, 2);
        let mut rows: Vec<_> = title.iter().map(|row| style(row).bold().to_string()).collect();
        let typed =
            self.typing.as_ref().map(|(key, text)| format!("{}: {text}", if *key == 't' { "time" } else { "find" }));
        let footer = wrapped(&typed.or(self.remark.clone()).unwrap_or(KEYS.into()), width, 0);
        let end = height.saturating_sub(footer.len());
        let mut table = self.timeline.moments.table(self.selected, true);
        let faults = wrapped(&table.pop().unwrap_or_default(), width, 4);
        let [left, right] = split_columns(table, width);
        for panel in [[self.lanes(width), legend().into()].concat(), left, faults, right] {
            if self.view != EVIDENCE && rows.len() + panel.len() + VIEW_ROWS_MIN <= end {
                rows.extend(panel);
            }
        }
        let name = if self.view == 0 { FILTERS[self.filter] } else { VIEWS[self.view] };
        let [start, stop] = [from, from + span].map(|at| self.timeline.zero.time(at));
        let rule = format!("── {name}; event {}; timeline from {start} to {stop} ", line.event);
        rows.push(style(format!("{rule:─<width$}")).dim().to_string());
        let free_rows = end.saturating_sub(rows.len()).max(1);
        rows.extend(match VIEWS[self.view] {
            "events" => self.list(free_rows, width),
            "operations" => self.operations(free_rows, width),
            "keys" => self.paged(self.keys(width), free_rows),
            _ => self.paged(self.story(width), free_rows),
        });
        rows.resize(end, String::new());
        rows.iter().chain(&footer).take(height).map(|row| truncate_str(row, width, "").into_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::RunSelector;

    #[test]
    fn a_small_terminal_has_the_legend_and_pages_through_all_of_the_story() {
        let origin = Origin::of(&RunSelector { what: "must-fail:1".into(), ..RunSelector::default() });
        let mut screen = Screen::new(origin.and_then(|it| Timeline::of(&it, None)).expect("it runs"));
        let letters = |text: String| console::strip_ansi_codes(&text).replace(' ', "");
        let first = letters(screen.rows(24, 80).concat());
        assert!(first.contains("Lleader") && first.contains(&letters(screen.timeline.said.clone())), "{first}");
        assert!(first.contains(&letters(screen.timeline.lines[screen.selected].text.clone())), "{first}");
        let mut seen = Vec::new();
        for key in "e   ".chars() {
            screen.press(Key::Char(key));
            seen.extend(screen.rows(24, 80));
        }
        assert!(screen.story(80).len() > 20 && screen.story(80).iter().all(|row| seen.contains(row)));
    }

    #[test]
    fn keys_lead_back_and_forth_and_each_screen_fits_its_terminal() {
        let origin =
            Origin::of(&RunSelector { what: "must-fail:1".into(), ..RunSelector::default() }).expect("there is one");
        let mut screen = Screen::new(Timeline::of(&origin, None).expect("it runs"));
        let mut after = |keys: &str| {
            for key in keys.chars() {
                assert!(screen.press(if key == '\n' { Key::Enter } else { Key::Char(key) }));
                for (height, width) in [(1, 1), (9, 20), (24, 80)] {
                    let rows = screen.rows(height, width);
                    assert!(rows.len() == height && rows.iter().all(|row| console::measure_text_width(row) <= width));
                }
            }
            screen.rows(40, 200).join("\n")
        };
        let end = after("");
        assert!(after("kkk") != end && after("jjj") == end && after("+hhc-fffgklG") == end);
        assert!(
            after("v").lines().any(|row| row.contains("put ") && row.contains('━')) && !after("+++g").contains('━')
        );
        assert!(!after("v").contains("of revision") && after("G").contains("of revision") && after("vv---") == end);
        assert!(after("/IS LEADER\n").contains("Candidate→Leader"));
        assert!(after("/quux\n").contains("no event matches") && !after("t5\n").contains("  Leader"));
        assert!(after("e").contains("Invariant: Each operation") && !screen.press(Key::Char('q')));
    }
}
