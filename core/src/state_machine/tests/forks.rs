//! Tests the comparison of two histories, which `detcd verify --compare` prints.

use super::{Machine, bytes};
use crate::state_machine::fork::{DifferingKey, Fork, KeyState};

/// Returns two stores with the same revisions 2 to 4.
fn twins() -> [Machine; 2] {
    [Machine::new(), Machine::new()].map(|mut machine| {
        for key in ["changed", "deleted", "kept"] {
            machine.put(key, "common");
        }
        machine
    })
}

/// Also checks that the comparison is symmetric.
fn fork(ours: &Machine, theirs: &Machine) -> Fork {
    let fork = ours.machine.view().fork_with(&theirs.machine.view());
    let mut mirrored = theirs.machine.view().fork_with(&ours.machine.view());
    mirrored.keys.iter_mut().for_each(|it| std::mem::swap(&mut it.ours, &mut it.theirs));
    assert_eq!(fork, mirrored);
    fork
}

fn key(name: &str, ours: KeyState, theirs: KeyState) -> DifferingKey {
    DifferingKey { key: bytes(name), ours, theirs }
}

#[test]
fn the_fork_is_the_first_revision_with_different_writes_and_equal_values_are_not_listed() {
    let [mut ours, mut theirs] = twins();
    ours.put("changed", "ours");
    ours.put("same", "value");
    ours.delete("deleted", "");
    theirs.put("same", "value");
    theirs.put("new", "theirs");
    let keys = vec![
        key("changed", KeyState::Put(5), KeyState::Put(2)),
        key("deleted", KeyState::Deleted(7), KeyState::Put(3)),
        key("new", KeyState::Absent, KeyState::Put(6)),
    ];
    assert_eq!(fork(&ours, &theirs), Fork { common: 4, conflict: Some(5), keys });
}

#[test]
fn a_store_that_only_lags_has_no_conflict_even_if_the_other_has_compacted() {
    let [ours, mut theirs] = twins();
    assert_eq!(fork(&ours, &theirs), Fork { common: 4, conflict: None, keys: Vec::new() });
    theirs.put("changed", "later");
    theirs.delete("deleted", "");
    let newest = theirs.put("changed", "latest");
    theirs.compact(newest).expect("it has that revision");
    theirs.sweep();
    let keys =
        vec![key("changed", KeyState::Put(2), KeyState::Put(7)), key("deleted", KeyState::Put(3), KeyState::Absent)];
    assert_eq!(fork(&ours, &theirs), Fork { common: 4, conflict: None, keys });
}

#[test]
fn a_compacted_fork_lies_between_the_last_common_write_and_one_that_a_store_cannot_have_had() {
    let [mut ours, mut theirs] = twins();
    ours.put("lost", "ours");
    ours.put("changed", "ours");
    for _ in 0..5 {
        theirs.put("busy", "theirs");
    }
    theirs.compact(9).expect("it has that revision");
    theirs.sweep();
    let keys = vec![
        key("busy", KeyState::Absent, KeyState::Put(9)),
        key("changed", KeyState::Put(6), KeyState::Put(2)),
        key("lost", KeyState::Put(5), KeyState::Absent),
    ];
    assert_eq!(fork(&ours, &theirs), Fork { common: 4, conflict: Some(6), keys });
}
