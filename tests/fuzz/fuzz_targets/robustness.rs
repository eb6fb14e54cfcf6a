//! Fuzzes importing a report file from etcd's robustness tests.

#![no_main]

use detcd_history::check::check_from;
use detcd_history::import::Origin;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _ = check_from(Origin::EtcdRobustness, data, None);
});
