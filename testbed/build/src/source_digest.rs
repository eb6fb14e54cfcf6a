//! Computes a digest of source files in build scripts, to detect whether two binaries were built from the same sources.

use std::fs;
use std::path::{Path, PathBuf};

/// Hashes the files and directories in `paths`, relative to the crate root, and exports the digest to the crate being
/// built as the compile-time environment variable `DETCD_SOURCE`.
pub fn export(paths: &[&str]) {
    let mut digest = 0xcbf2_9ce4_8422_2325_u64;
    for path in paths {
        println!("cargo::rerun-if-changed={path}");
        roll_in(Path::new(path), &mut digest);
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
