//! Gives the server level a source digest of its own. If that of `detcd-scenarios` covered the server, each change of
//! the server would recompile the tools of the core level.

/// What decides how a run goes, seen from this crate. The console's files do, because a drill downloads them.
const DECIDING: [&str; 14] = [
    "../../Cargo.lock",
    "../../core/src",
    "../../core/substitutes",
    "../../shim/build",
    "../../shim/console/dist",
    "../../shim/console/src/icon.svg",
    "../../shim/recording/src",
    "../../shim/rpc/src",
    "../../shim/src",
    "../../shim/wire/src",
    "../../sim/history/src",
    "../../sim/src",
    "../build/src/services.rs",
    "src",
];

fn main() {
    detcd_build::source_digest::export(&DECIDING);
}
