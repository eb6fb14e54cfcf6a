//! Tests that the reference's tables of what each level supports are those of the simulator.

use detcd_sim::check::dialect::DIFFERENCES;
use detcd_sim::scenario::FaultKind;
use detcd_sim::scenario::kinds::{Reach, Victim};
use detcd_sim::scenario::levels::{
    EXPECT_BOUNDS, Features, KNOB_FLAGS, Level, SEVERAL_REGIONS, STEP_KNOB_FLAGS, Support, TABLE,
};

use crate::doc_tables;

const LEVELS: [Level; 3] = [Level::Core, Level::Server, Level::Real];
const PROGRAMS: [Level; 3] = [Level::Program, Level::Serve, Level::RustTest];

fn list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    format!("`{}`", Vec::from_iter(names).join("`, `"))
}

fn word(support: Support) -> &'static str {
    match support {
        Support::Supported => "yes",
        Support::Rejected => "error",
        Support::LeftOut => "left out",
        Support::Ignored => "ignored",
    }
}

fn features(features: Features) -> String {
    match features {
        Features::WaitingFaults => "`when`".into(),
        Features::Settings([SEVERAL_REGIONS]) => format!("several `{SEVERAL_REGIONS}`"),
        Features::Settings([EXPECT_BOUNDS]) => "the bounds of `[expect]`".into(),
        Features::Settings(names) => list(names.iter().copied()),
        Features::KnobsWithFlags => "knobs with flags".into(),
        Features::OtherKnobs => "knobs without a flag in etcd".into(),
    }
}

/// Formats rows of a name and the other cells. Rows with equal cells are merged, and those with only "yes" dropped.
fn merged(rows: impl Iterator<Item = (String, [Support; 3], &'static str)>) -> String {
    let mut groups: Vec<(Vec<String>, [Support; 3], &str)> = Vec::new();
    for (name, cells, why) in rows.filter(|(_, cells, _)| *cells != [Support::Supported; 3]) {
        match groups.iter_mut().find(|group| (group.1, group.2) == (cells, why)) {
            Some(group) => group.0.push(name),
            None => groups.push((vec![name], cells, why)),
        }
    }
    let line = |(names, cells, why): (Vec<String>, [Support; 3], &str)| {
        let why = if why.is_empty() { String::new() } else { format!(" {why} |") };
        format!("| {} | {} |{why}\n", names.join(", "), cells.map(word).join(" | "))
    };
    groups.into_iter().map(line).collect()
}

fn why_not_everywhere(kind: FaultKind) -> &'static str {
    match (kind.reach(), kind.victim()) {
        (Reach::Everywhere, _) => "",
        (Reach::Simulated | Reach::SimulatedAlone, _) => "Real hosts are Linux's.",
        (Reach::Core, Victim::Cpu | Victim::Memory) => "They act on single steps.",
        (Reach::Core, _) => "Only the core level judges losses from disks.",
        (Reach::Server, _) => "They need the simulated TCP, DNS or CA.",
        (Reach::Programs, _) => "They need a program.",
    }
}

#[test]
fn the_tables_of_the_three_levels_are_those_of_the_code() {
    let kinds = FaultKind::ALL.iter().filter(|kind| !kind.is_for_programs());
    let kinds =
        kinds.map(|it| (list([it.name()]), LEVELS.map(|level| level.support_of_kind(*it)), why_not_everywhere(*it)));
    let settings = TABLE.iter().filter(|(.., why)| !why.is_empty());
    let settings = settings.map(|(it, cells, why)| (features(*it), LEVELS.map(|level| cells[level as usize]), *why));
    doc_tables::check("docs/reference/levels.md", "## Differences", &merged(kinds.chain(settings)));
}

#[test]
fn only_the_sections_that_select_a_level_differ_between_the_levels_without_a_reason() {
    let differs = |cells: &[Support; 7]| LEVELS.iter().any(|level| cells[*level as usize] != Support::Supported);
    let unexplained = TABLE.iter().filter(|(_, cells, why)| differs(cells) && why.is_empty());
    assert_eq!(Vec::from_iter(unexplained.map(|it| features(it.0))), ["`[server]`", "`[program]`"]);
}

#[test]
fn the_table_for_programs_is_that_of_the_code() {
    let kinds =
        FaultKind::ALL.iter().map(|it| (list([it.name()]), PROGRAMS.map(|level| level.support_of_kind(*it)), ""));
    let settings = TABLE.iter().map(|(it, cells, _)| (features(*it), PROGRAMS.map(|level| cells[level as usize]), ""));
    doc_tables::check(
        "docs/reference/scenarios.md",
        "### What a program's run supports",
        &merged(kinds.chain(settings)),
    );
}

#[test]
fn the_differences_between_releases_are_those_of_the_code() {
    let rows = DIFFERENCES.iter().map(|(_, end, what)| match end {
        Some([major, minor, patch]) => format!("| Before {major}.{minor}.{patch} | {what} |\n"),
        None => format!("| All | {what} |\n"),
    });
    doc_tables::check("docs/reference/levels.md", "### Releases of etcd", &rows.collect::<String>());
}

#[test]
fn the_flags_of_real_servers_are_those_of_the_code() {
    let row = |when: &str, (knob, flag, _): &(&str, &str, &str)| format!("| `{knob}` | `--{flag}`{when} |\n");
    let rows = KNOB_FLAGS.iter().map(|it| row("", it)).chain(STEP_KNOB_FLAGS.iter().map(|it| row(", with steps", it)));
    doc_tables::check("docs/reference/scenarios.md", "### Knobs of real servers", &rows.collect::<String>());
}
