//! Fuzzes importing a report file from etcd's robustness tests.

#![no_main]

use detcd_scenarios::check::judge_from;
use detcd_scenarios::foreign::Origin;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _ = judge_from(Origin::EtcdRobustness, data, None);
});
