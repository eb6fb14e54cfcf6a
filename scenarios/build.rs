//! Gives the crate a digest of the sources that decide how a run goes, so that a failure file can say whether it was
//! found by the same code.

use std::env;
use std::path::{Path, PathBuf};

/// The folders whose code decides how a run goes, seen from this crate.
const DECIDING: [&str; 4] = ["../core/src", "../core/substitutes", "../sim/src", "../Cargo.lock"];

fn main() {
    detcd_build::source_digest::export(&DECIDING);
    println!("cargo::rustc-env=DETCD_PROFILE={}", profile());
}

/// The name of cargo's profile, which it tells only through the path of `OUT_DIR`: .../PROFILE/build/CRATE/HASH/out.
fn profile() -> String {
    let out = PathBuf::from(env::var("OUT_DIR").expect("cargo gives an OUT_DIR"));
    let profile = out.ancestors().nth(4).and_then(Path::file_name);
    profile.map_or_else(|| "unknown".to_string(), |name| name.to_string_lossy().into_owned())
}
