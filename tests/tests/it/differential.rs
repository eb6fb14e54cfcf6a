//! Sends thousands of random KV, Lease, Watch and Maintenance requests to detcd and to a real etcd, and fails on any
//! difference that is not a known one.
//!
//! It needs an etcd of the version that detcd reports. `DETCD_DIFFERENTIAL=100000` sets the number of requests (by
//! default a few thousand), `DETCD_DIFFERENTIAL_SEED=N` sets the seed, and `DETCD_DIFFERENTIAL_MEMBERS=3` uses two
//! clusters of that size and rotates over their members. A difference is reported with the seed and position that
//! reproduce it.

use std::process::Command;

use detcd_tests::differential::{MEMBERS_MAX, Settings, run};
use detcd_tests::{block_on, etcd, launch};

/// How many requests, unless the environment says otherwise.
const REQUESTS: u64 = 3_000;

/// The default seed.
const SEED: u64 = 1;

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    let number = text.replace('_', "").parse();
    Some(number.unwrap_or_else(|_| panic!("{variable}={text}: a number such as 100000 is wanted")))
}

/// Returns the number of members in each cluster.
fn members() -> usize {
    let members = number("DETCD_DIFFERENTIAL_MEMBERS").unwrap_or(1);
    let members = usize::try_from(members).ok().filter(|members| (1..=MEMBERS_MAX).contains(members));
    members.unwrap_or_else(|| panic!("DETCD_DIFFERENTIAL_MEMBERS: from 1 to {MEMBERS_MAX} members are wanted"))
}

#[test]
fn detcd_answers_as_etcd_does() {
    let requests = number("DETCD_DIFFERENTIAL");
    let Some(etcd) = etcd::peer("the same requests to detcd and etcd") else {
        assert!(requests.is_none(), "DETCD_DIFFERENTIAL needs the right etcd (`.ci/run packages` builds it)");
        return;
    };
    let seed = number("DETCD_DIFFERENTIAL_SEED").unwrap_or(SEED);
    let requests = requests.unwrap_or(REQUESTS);
    let members = members();
    eprintln!("{requests} requests of seed {seed} to {members} members, and to those of {}", etcd.display());
    let settings = Settings { requests, seed, members, etcd, detcd: launch::detcd() };
    let report = block_on(run(&settings)).unwrap_or_else(|error| panic!("{error}"));
    eprintln!("{report}");
    assert!(report.differences.is_empty(), "{} differences", report.differences.len());
    // A shortened run may not get to use every option.
    let unused = report.counters.unused();
    assert!(requests < REQUESTS || unused.is_empty(), "never used with success: {unused:?}");
}

/// Such as Debian's etcd 3.4, which many people have in `PATH`.
#[test]
fn an_etcd_that_the_list_of_differences_is_not_for_is_passed_over_loudly() {
    let folder = tempfile::tempdir().expect("a folder");
    // Let a shell write the script. If this process had it open for writing, executing it could fail with ETXTBSY.
    let write = "printf '#!/bin/sh\necho etcd Version: 3.4.23\n' >etcd && chmod +x etcd";
    let written = Command::new("sh").args(["-c", write]).current_dir(folder.path()).status();
    assert!(written.expect("there is a shell").success());
    let mut test = Command::new(std::env::current_exe().expect("a test knows its own path"));
    test.args(["--exact", "differential::detcd_answers_as_etcd_does"])
        .env("DETCD_ETCD_BIN", folder.path().join("etcd"));
    let output = test.env_remove("DETCD_DIFFERENTIAL").output().expect("it starts");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    assert!(said.contains("SKIPPED: the same requests to detcd and etcd") && said.contains(" 3.4.23"), "{said}");
}
