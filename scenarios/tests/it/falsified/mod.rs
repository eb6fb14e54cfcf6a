//! The core-level checkers object to a passing run in which one observation is falsified.
//!
//! A falsification breaks a rule of the contract in one direction, and as little else as possible. So a refusal is
//! often falsified at its request: if the response of a refused write became a success, a checker could object to the
//! missing revision without knowing the rule.

/// Evaluates to the contents of an enum variant, or returns `None` for another variant.
macro_rules! variant {
    ($variant:path, $value:expr) => {
        match $value {
            $variant(contents) => contents,
            _ => return None,
        }
    };
}

mod alarms;
mod auth;
mod claim;
mod cluster;
mod drills;
mod facts;
mod kv;
mod leases;
mod locks;
mod requests;
mod storage;
mod trial;
mod watches;

use std::collections::BTreeMap;

use detcd_scenarios::doc_tables;

use self::claim::Table;

/// Defines a test for each subject, and the table of all subjects, so that no row lacks a test.
macro_rules! subjects {
    ($($subject:ident: $test:ident,)+) => {
        $(
            #[test]
            fn $test() {
                trial::assert_objections(&Table::new($subject::PARTS));
            }
        )+

        fn whole_table() -> Table {
            Table::new(&[$($subject::PARTS),+].concat())
        }
    };
}

subjects! {
    alarms: checkers_object_to_falsified_alarms,
    auth: checkers_object_to_falsified_permissions,
    cluster: checkers_object_to_falsified_membership_changes,
    drills: drills_object_to_falsified_results,
    kv: checkers_object_to_falsified_reads_and_writes,
    leases: checkers_object_to_falsified_leases,
    locks: checkers_object_to_falsified_locks_and_elections,
    requests: checkers_object_to_falsified_responses_of_members,
    storage: checkers_object_to_falsified_disks_and_archives,
    watches: checkers_object_to_falsified_watches,
}

#[test]
fn the_evidence_lists_the_first_falsification_of_each_rule_direction_and_checker() {
    let mut rows = BTreeMap::new();
    for label in whole_table().labels() {
        for rule in label.rules.split("; ") {
            let row = format!("{rule}\t{}\t{}\t{}\n", label.direction, label.checker, label.description);
            rows.entry((rule, label.direction, label.checker)).or_insert(row);
        }
    }
    let rows: String = rows.into_values().collect();
    doc_tables::check_file("scenarios/evidence/core.tsv", &rows);
}
