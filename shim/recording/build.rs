//! Gives the crate a digest of the core's sources, so that a recording can say whether the same code replays it.

fn main() {
    detcd_build::source_digest::export(&["../../core/src"]);
}
