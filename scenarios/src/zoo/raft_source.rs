//! Provides the source of raft-rs, so that bugs can be planted in it. A copy of the source that Cargo downloaded
//! replaces the published crate, but only in the scratch copy of the workspace.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};

/// The path prefix by which a patch refers to files of raft-rs.
pub const PREFIX: &str = "raft/";

/// The section of the workspace's `Cargo.toml` that replaces published crates.
const REPLACEMENTS: &str = "[patch.crates-io]\n";

/// The line that the scratch copy adds to that section. The copy of raft-rs is in a sibling directory.
const REPLACEMENT: &str = "raft = { path = \"../raft\" }\n";

/// Returns the directory in Cargo's registry cache that holds the raft-rs version named in `lock`, the text of a
/// `Cargo.lock`.
///
/// # Errors
/// Fails if the lock file does not list raft-rs, or if its source has not been downloaded.
pub fn source(lock: &str) -> Result<PathBuf, String> {
    let version = entry(lock).and_then(|entry| value(entry, "version")).ok_or("Cargo.lock does not list raft-rs")?;
    let home = env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(env::home_dir()?.join(".cargo"))).ok_or("cannot find Cargo's home directory")?;
    let registries = home.join("registry").join("src");
    let folders = fs::read_dir(&registries).map_err(|error| format!("{}: {error}", registries.display()))?;
    let folder = |registry: fs::DirEntry| registry.path().join(format!("raft-{version}"));
    let mut found: Vec<PathBuf> =
        folders.filter_map(|entry| Some(folder(entry.ok()?))).filter(|f| f.is_dir()).collect();
    found.sort();
    let missing = || format!("raft-{version} is not in {}; run `cargo fetch` to download it", registries.display());
    found.into_iter().next().ok_or_else(missing)
}

/// Returns the text of the raft-rs file `name` under `source`, or `None` if it cannot be read.
pub fn read(source: &Path, name: &str) -> Option<String> {
    fs::read_to_string(source.join(name)).ok()
}

/// Rewrites the text of the workspace's `Cargo.toml` to take raft-rs from `../raft`.
pub fn manifest(text: &str) -> String {
    text.replacen(REPLACEMENTS, &format!("{REPLACEMENTS}{REPLACEMENT}"), 1)
}

/// Rewrites the text of a `Cargo.lock` to match [`manifest`], by removing the source and checksum of raft-rs. Cargo
/// then needs no network access to update the lock file.
pub fn lock(text: &str) -> String {
    let Some(entry) = entry(text) else { return text.to_string() };
    let is_kept = |line: &&str| !line.starts_with("source = ") && !line.starts_with("checksum = ");
    let local: String = entry.lines().filter(is_kept).flat_map(|line| [line, "\n"]).collect();
    text.replacen(entry, &local, 1)
}

/// Returns the entry of raft-rs in a `Cargo.lock`.
fn entry(lock: &str) -> Option<&str> {
    let begins = lock.find("name = \"raft\"\n")?;
    let rest = &lock[begins..];
    Some(rest.find("\n\n").map_or(rest, |end| &rest[..=end]))
}

fn value<'a>(entry: &'a str, key: &str) -> Option<&'a str> {
    let line = entry.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(" = \""))?;
    line.strip_suffix('"')
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCK: &str = "\
[[package]]
name = \"raft\"
version = \"0.7.0\"
source = \"registry+https://example.org\"
checksum = \"f126\"
dependencies = [
 \"slog\",
]

[[package]]
name = \"raft-proto\"
version = \"0.7.0\"
source = \"registry+https://example.org\"
";

    #[test]
    fn the_lock_of_a_local_library_names_no_registry_for_it_and_for_it_alone() {
        let expected = LOCK.replacen("source = \"registry+https://example.org\"\nchecksum = \"f126\"\n", "", 1);
        assert_eq!(lock(LOCK), expected);
        assert_eq!(lock("[[package]]\n"), "[[package]]\n");
    }

    #[test]
    fn the_manifest_takes_the_library_from_the_folder_beside_it() {
        let own = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../Cargo.toml")).expect("a manifest");
        let table: toml::Table = manifest(&own).parse().expect("a manifest still");
        assert_eq!(table["patch"]["crates-io"]["raft"]["path"].as_str(), Some("../raft"));
    }

    #[test]
    fn the_library_is_where_cargo_put_it() {
        let own = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../Cargo.lock")).expect("a lock");
        let source = source(&own).expect("this was built with it");
        assert!(read(&source, "src/raft.rs").expect("its main part").contains("fn "));
        assert_eq!(read(&source, "src/none.rs"), None);
        assert!(super::source(&LOCK.replace("0.7.0", "0.0.1")).expect_err("never published").contains("cargo fetch"));
    }
}
