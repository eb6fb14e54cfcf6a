//! Gives the crate a digest of the core's sources, so that a recording can say whether the same code replays it.

#[path = "../scenarios/source_digest.rs"]
mod source_digest;

fn main() {
    source_digest::export(&["../core/src"]);
}
