//! Benchmarks the same raft-rs cluster on three simulators: detcd's kernel, madsim and turmoil. The members, load and
//! message encoding are identical, and every run must commit the same number of entries on all members. Messages take 3
//! to 4 ms; turmoil counts in whole milliseconds, so most of its delays are 3 ms.
//!
//! `RUSTFLAGS="--cfg madsim" cargo bench -p detcd-sim --bench hosts`

#[cfg(madsim)]
mod compare;
#[cfg(madsim)]
mod kernel;
#[cfg(madsim)]
mod member;
#[cfg(madsim)]
mod on_madsim;
#[cfg(madsim)]
mod on_turmoil;

#[cfg(madsim)]
criterion::criterion_main!(compare::hosts);

#[cfg(not(madsim))]
fn main() {
    eprintln!("SKIPPED: madsim simulates only if it is built so:");
    eprintln!("RUSTFLAGS=\"--cfg madsim\" cargo bench -p detcd-sim --bench hosts");
}
