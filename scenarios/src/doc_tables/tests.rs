//! Tests that the tables and the example in `docs/reference/scenarios.md` and `sim/SWARM.md` match the scenario parser.

use std::ops::RangeInclusive;

use detcd_core::NodeConfig;
use detcd_core::types::{ClusterId, NodeId};
use detcd_sim::Scenario;
use detcd_sim::scenario::Layout;
use detcd_sim::scenario::kinds::Choice;
use detcd_sim::scenario::{
    ClockSpec, DiskSpec, Expect, FaultKind, Field, KnobSpec, LinkSpec, Load, LockSpec, MemberSpec, Mistake, Mix,
    NetworkSpec, OperatorSpec, OverloadSpec, Phases, Preset, Procedure, ProgramSpec, UserSpec, WorkloadSpec,
};

use crate::doc_tables;

const DOCUMENT: &str = "docs/reference/scenarios.md";
const SWARM_DOCUMENT: &str = "sim/SWARM.md";

/// The fields that only detcd's own swarm needs, in the sections that both documents describe.
const SWARM_FIELDS: [&str; 17] = [
    "damaged_members_max",
    "extreme",
    "false_reports_per_minute",
    "inert_faults",
    "intact_quorum_until_ms",
    "lease_reuse",
    "lost_reports_permille",
    "minority_left_behind_permille",
    "open_watches_max",
    "pages_permille",
    "pause_permille",
    "realistic_values_permille",
    "reset_permille",
    "service_permille",
    "short_deadlines_permille",
    "short_runs_permille",
    "startup_probes_permille",
];

/// The knobs that matter to an operator, besides those that real servers get.
const OPERATORS_KNOBS: [&str; 9] = [
    "auto_compaction_ms",
    "auto_compaction_revisions",
    "compact_hash_check_ms",
    "compress_values",
    "corrupt_check_ms",
    "initial_corrupt_check",
    "lease_checkpoint_interval_ms",
    "request_bytes_max",
    "txn_ops_max",
];

fn takes(range: &RangeInclusive<u64>) -> String {
    match (range.start(), range.end()) {
        (least, &u64::MAX) => format!("{least} or more"),
        (least, most) => format!("{least} to {most}"),
    }
}

fn rows(fields: Vec<Field>) -> String {
    let row = |Field { name, means, span, takes: range }: Field| {
        let usual = span.map(|span| span.to_string()).unwrap_or_default();
        format!("| `{name}` | {} | {usual} | {means} |\n", range.as_ref().map(takes).unwrap_or_default())
    };
    fields.into_iter().map(row).collect()
}

#[test]
fn the_tables_are_those_of_the_code() {
    let usual = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0);
    let kind = |kind: &FaultKind| {
        let strength = kind.strengths().as_ref().map(takes).unwrap_or_default();
        format!("| `{}` | {strength} | {} | {} |\n", kind.name(), kind.means(), kind.effect())
    };
    // Similar kinds stand together, and those for programs come last.
    let mut kinds = FaultKind::ALL.to_vec();
    kinds.sort_by_key(|kind| {
        (kind.is_for_programs(), FaultKind::ALL.iter().position(|it| it.victim() == kind.victim()))
    });
    let variants = |kind: &FaultKind| {
        let row = |it: &Choice| {
            format!("| `{}` | `{}` | {} | {} |\n", kind.name(), it.variant.name(), it.means, it.permille / 10)
        };
        kind.variants().iter().map(row).collect::<String>()
    };
    let choice = |name: &str, means: &str| format!("| `{name}` | {means} |\n");
    let is_common = |knob: &Field| {
        OPERATORS_KNOBS.contains(&knob.name) || detcd_sim::scenario::levels::knob_flags().any(|it| it.0 == knob.name)
    };
    let (common_knobs, internal_knobs) = KnobSpec::of(usual).fields().into_iter().partition(is_common);
    for (heading, rows) in [
        ("## `[program]`", rows(ProgramSpec::default().fields())),
        ("## `[real]`", rows(detcd_sim::scenario::RealSpec::default().fields())),
        ("## `[[links]]`", rows(LinkSpec::default().fields())),
        ("## `[clock]`", rows(ClockSpec::default().fields())),
        ("## `[knobs]`", rows(common_knobs)),
        ("### Kinds", kinds.iter().map(kind).collect()),
        ("### Variants", kinds.iter().map(variants).collect()),
        ("## `[expect]`", rows(Expect::default().fields())),
    ] {
        doc_tables::check(DOCUMENT, heading, &rows);
    }
    for (heading, rows) in [
        ("## `[server]`", rows(detcd_sim::scenario::ServerSpec::default().fields())),
        ("#### Layouts", Layout::ALL.iter().map(|it| choice(it.name(), it.means())).collect()),
        ("### `[server.operator]`", rows(OperatorSpec::default().fields())),
        ("#### Procedures", Procedure::ALL.iter().map(|it| choice(it.name(), it.means())).collect()),
        ("#### Mistakes", Mistake::ALL.iter().map(|it| choice(it.name(), it.means())).collect()),
        ("### `[server.overload]`", rows(OverloadSpec::default().fields())),
        ("#### Loads", Load::ALL.iter().map(|it| choice(it.name(), it.means())).collect()),
        ("## `[releases]`", rows(detcd_sim::scenario::ReleaseSpec::default().fields())),
        ("## `[archive]`", rows(detcd_sim::scenario::ArchiveSpec::default().fields())),
        ("## `[users]`", rows(UserSpec::default().fields())),
        ("## `[members]`", rows(MemberSpec::default().fields())),
        ("## Internal knobs", rows(internal_knobs)),
    ] {
        doc_tables::check(SWARM_DOCUMENT, heading, &rows);
    }
    for (heading, fields) in [
        ("## `[phases]`", Phases::default().fields()),
        ("## `[network]`", NetworkSpec::default().fields()),
        ("## `[disk]`", DiskSpec::default().fields()),
        ("## `[workload]`", WorkloadSpec::default().fields()),
        ("### `[workload.mix]`", Mix::default().fields()),
        ("### `[workload.locks]`", LockSpec::default().fields()),
    ] {
        let (swarm_fields, common_fields): (Vec<Field>, Vec<Field>) =
            fields.into_iter().partition(|field| SWARM_FIELDS.contains(&field.name));
        doc_tables::check(DOCUMENT, heading, &rows(common_fields));
        doc_tables::check(SWARM_DOCUMENT, heading, &rows(swarm_fields));
    }
}

#[test]
fn the_fields_of_scenarios_and_faults_are_explained() {
    let document = doc_tables::read(DOCUMENT);
    let document = document + &doc_tables::read("docs/reference/steps.md");
    for (path, begin) in [("", "# Scenarios"), ("faults", "## `[[faults]]`"), ("steps", "## Fields of a step")] {
        let (_, fields) = detcd_sim::scenario::sections().into_iter().find(|it| it.0 == path).expect("a section");
        let (_, part) = document.split_once(begin).expect("it is there");
        let part = part.split("\n#").next().expect("a split has a first part");
        let first_cells: String =
            part.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next()).collect();
        let explained: Vec<&str> = first_cells.split('`').skip(1).step_by(2).collect();
        assert_eq!(explained, fields, "below '{begin}'");
    }
}

#[test]
fn the_presets_are_those_of_the_code() {
    for preset in [Preset::Kubernetes, Preset::Leases] {
        assert!(doc_tables::read(DOCUMENT).contains(preset.fields()), "{}", preset.fields());
    }
}

#[test]
fn the_example_is_a_scenario() {
    let document = doc_tables::read(DOCUMENT);
    let (_, example) = document.split_once("```toml\n").expect("there is one");
    let example = example.split("```").next().expect("a split has a first part");
    let scenario = Scenario::parse("mine.toml", example).expect("it is right");
    assert!(scenario.expect.marks.iter().all(|mark| crate::coverage_marks::check(mark).is_ok()));
}

#[test]
fn the_examples_of_the_guide_pass() {
    let guide = doc_tables::read("docs/simulator/writing-scenarios.md");
    let examples = Vec::from_iter(guide.split("```toml\n").skip(1).filter_map(|rest| rest.split("```").next()));
    assert_eq!(examples.len(), 3);
    for example in examples {
        let scenario = Scenario::parse("", example).expect(example);
        let report = detcd_sim::run(&scenario, 1, &Default::default());
        assert_eq!(
            (report.verdict.violation(), [scenario.warnings(), report.untested].concat()),
            (None, vec![]),
            "{example}"
        );
    }
}

#[test]
fn the_manual_has_the_rules_of_a_start() {
    use detcd_core::start::Rule;
    let row = |rule: &Rule| format!("| `{}` | {} | {} |\n", rule.name(), rule.action().name(), rule.evidence());
    super::check("docs/reference/start-rules.md", "## The rules", &Rule::ALL.iter().map(row).collect::<String>());
}
