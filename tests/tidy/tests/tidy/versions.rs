//! Enforces that every file which states the release's version has that of `Cargo.toml`.

use detcd_core::config::RELEASE;

use crate::expect_none;
use crate::source::{Source, tree};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// What precedes the version in the name of an image or a Debian package.
const PREFIXES: [&str; 3] = ["detcd:", "detcd_", "detcd-testbed_"];

/// Images and packages of another version than `version`, and a changelog whose newest release is another one.
fn other_versions(tree: &[Source], version: &str) -> Vec<String> {
    let mut offences = Vec::new();
    for source in tree {
        let is_changelog = source.path == "CHANGELOG.md";
        if !source.path.starts_with("packaging/") && !source.path.ends_with(".md") {
            continue;
        }
        let prefixes: &[&str] = if is_changelog { &["\n## "] } else { &PREFIXES };
        let stated = prefixes.iter().flat_map(|prefix| source.text.match_indices(prefix)).filter_map(|(at, prefix)| {
            let at = at + prefix.len();
            let number = source.text[at..].split(|it: char| !it.is_ascii_digit() && it != '.').next()?;
            let number = number.trim_end_matches('.');
            (number.split('.').count() == 3).then_some((at, number))
        });
        for (at, number) in stated.take(if is_changelog { 1 } else { usize::MAX }) {
            if number != version {
                offences.push(format!("{}:{}: {number}", source.path, source.line_of(at)));
            }
        }
    }
    offences
}

#[test]
fn all_files_state_the_same_version() {
    assert_eq!(RELEASE, VERSION, "core/src/config.rs against Cargo.toml");
    expect_none(&format!("versions other than {VERSION}"), &other_versions(&tree(), VERSION));
}

#[test]
fn other_versions_are_found() {
    let tree = [
        Source::new("CHANGELOG.md", "# Changelog\n## Unreleased\n## 1.2.0\n## 1.1.0\n"),
        Source::new("docs/a.md", "Run detcd:1.3.0.\nIt is at detcd:2379.\ndetcd-testbed_1.2.0_amd64.deb\n"),
        Source::new("packaging/a.yaml", "image: detcd:1.3.01\n"),
    ];
    let expected = ["CHANGELOG.md:3: 1.2.0", "docs/a.md:3: 1.2.0", "packaging/a.yaml:1: 1.3.01"];
    assert_eq!(other_versions(&tree, "1.3.0"), expected);
}
