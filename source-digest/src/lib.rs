//! For build scripts: a digest that tells whether two programs were made of the same sources.

use std::fs;
use std::path::{Path, PathBuf};

/// Gives the crate that of some files and folders, as seen from it, in `DETCD_SOURCE`.
pub fn export(places: &[&str]) {
    let mut digest = 0xcbf2_9ce4_8422_2325_u64;
    for place in places {
        println!("cargo::rerun-if-changed={place}");
        roll_in(Path::new(place), &mut digest);
    }
    println!("cargo::rustc-env=DETCD_SOURCE={digest:016x}");
}

/// FNV-1a over the contents of `path`, or of everything below it in order of names.
fn roll_in(path: &Path, digest: &mut u64) {
    if path.is_dir() {
        let entries = fs::read_dir(path).expect("a source folder can be read");
        let mut below: Vec<PathBuf> = entries.map(|entry| entry.expect("a source folder can be read").path()).collect();
        below.sort();
        below.iter().for_each(|path| roll_in(path, digest));
    } else if let Ok(bytes) = fs::read(path) {
        for byte in bytes {
            *digest = (*digest ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}
