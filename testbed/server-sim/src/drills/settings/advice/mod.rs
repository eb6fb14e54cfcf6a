//! Drills that bring a member into a state in which it waits or exits, read its message, and do what that says.
//! `tests/tidy/tests/tidy/advice.rs` checks that no state lacks one.

mod directories;
mod foundings;
mod histories;
mod operator;
mod quorums;
mod recoveries;
mod starts;
mod versions;

use crate::drills::Body;

pub(in crate::drills) const DRILLS: &[(&str, Body)] = drills![
    starts::missing_founder,
    starts::missing_pod,
    starts::other_cluster,
    starts::early_joiner,
    starts::refused_addition,
    starts::other_name,
    starts::founded_alone,
    foundings::returning_holder,
    foundings::unlisted_survivor,
    foundings::unused_members,
    foundings::recorded_cluster,
    directories::emptied_directory,
    directories::emptied_and_alone,
    directories::second_bootstrap,
    directories::wrong_directory,
    directories::missing_wal,
    directories::unfinished_restore,
    directories::failed_disk,
    directories::removed_member,
    histories::rolled_back_disk,
    histories::unwitnessed_clone,
    histories::diverged_member,
    histories::no_agreement,
    histories::running_holder,
    histories::following_holder,
    histories::newer_disk,
    histories::copied_cluster,
    recoveries::connected_watcher,
    recoveries::lagging_backup,
    recoveries::directory_of_a_minority,
    recoveries::surviving_learner,
    quorums::lost_quorum,
    quorums::live_copies,
    versions::old_cluster,
    versions::old_member,
    versions::held_upgrade,
];
