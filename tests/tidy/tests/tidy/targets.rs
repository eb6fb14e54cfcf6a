//! Targets without tests have `test = false` or `doctest = false`, to save build time. A test added to one of them
//! must not go unnoticed.

use crate::expect_none;
use crate::source::{Source, tree};

/// The files with the example of each Rust API. Only their crates run doctests.
const EXAMPLES: [&str; 5] = [
    "core/src/lib.rs",
    "shim/src/lib.rs",
    "sim/history/src/lib.rs",
    "sim/src/lib.rs",
    "testbed/server-sim/src/testing/mod.rs",
];

/// Code blocks in rustdoc that are doctests.
fn doctests(tree: &[Source]) -> Vec<String> {
    let mut offences = Vec::new();
    for source in tree.iter().filter(|source| source.is_rust()) {
        let fences = (1..).zip(source.text.lines()).filter_map(|(number, line)| {
            let line = line.trim_start();
            Some((number, line.strip_prefix("/// ```").or(line.strip_prefix("//! ```"))?))
        });
        let rust = fences.step_by(2).filter(|(_, language)| !["text", "toml", "sh"].contains(language));
        offences.extend(rust.map(|(number, _)| format!("{}:{number}", source.path)));
    }
    offences
}

/// Files with unit tests in a target that has `test = false`.
fn tests_that_never_run(tree: &[Source]) -> Vec<String> {
    let mut disabled = Vec::new();
    for manifest in tree {
        let Some(directory) = manifest.path.strip_suffix("Cargo.toml") else { continue };
        let table: toml::Table = manifest.text.parse().expect("cargo reads this file too");
        let is_disabled = |target: &&toml::Value| target.get("test").and_then(toml::Value::as_bool) == Some(false);
        disabled.extend(table.get("lib").filter(is_disabled).map(|_| format!("{directory}src/")));
        for bin in table.get("bin").and_then(toml::Value::as_array).into_iter().flatten().filter(is_disabled) {
            let text = |key: &str| bin.get(key).and_then(toml::Value::as_str);
            let default = format!("src/bin/{}.rs", text("name").unwrap_or_default());
            disabled.push(format!("{directory}{}", text("path").unwrap_or(&default)));
        }
    }
    let sources = tree.iter().filter(|source| disabled.iter().any(|path| source.path.starts_with(path)));
    sources.filter(|source| source.code().contains("test]")).map(|source| source.path.clone()).collect()
}

#[test]
fn every_test_is_in_a_target_that_runs() {
    let tree = tree();
    let doctests = doctests(&tree);
    let mut files = Vec::from_iter(doctests.iter().filter_map(|place| place.split(':').next()));
    files.sort_unstable();
    assert_eq!(files, EXAMPLES, "make other doctests unit tests, or mark the block as text");
    for (folder, _) in EXAMPLES.iter().filter_map(|path| path.split_once("/src/")) {
        let manifest = tree.iter().find(|source| source.path == format!("{folder}/Cargo.toml")).expect("a manifest");
        assert!(!manifest.text.contains("doctest = false"), "{folder}");
    }
    expect_none("tests in a target with test = false", &tests_that_never_run(&tree));
}

#[test]
fn tests_that_would_not_run_are_found() {
    let tree = [
        Source::new("a/Cargo.toml", "[lib]\ntest = false\n"),
        Source::new("a/src/lib.rs", "//! ```text\n//! ```\n/// ```\n/// ```\n#[test]\n"),
        Source::new("b/Cargo.toml", "[[bin]]\nname = \"b\"\ntest = false\n"),
        Source::new("b/src/lib.rs", "#[test]\n"),
        Source::new("b/src/bin/b.rs", "#[tokio::test]\n"),
    ];
    assert_eq!(doctests(&tree), ["a/src/lib.rs:3"]);
    assert_eq!(tests_that_never_run(&tree), ["a/src/lib.rs", "b/src/bin/b.rs"]);
}
