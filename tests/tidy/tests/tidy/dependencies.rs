//! Enforces that the sources of a package use each of its dependencies. A manifest lists the exceptions, with their
//! reasons, as `package.metadata.unnamed-dependencies`.

use crate::expect_none;
use crate::source::{Source, tree};

/// Returns the names of all dependencies in a manifest, or in one of its `target` tables.
fn dependencies(table: &toml::Table) -> Vec<String> {
    let kinds = ["dependencies", "dev-dependencies", "build-dependencies"];
    let own = kinds.iter().filter_map(|kind| table.get(*kind)?.as_table()).flat_map(|names| names.keys().cloned());
    let targets = table.get("target").and_then(toml::Value::as_table).into_iter().flat_map(toml::Table::values);
    own.chain(targets.filter_map(toml::Value::as_table).flat_map(dependencies)).collect()
}

fn offences(tree: &[Source]) -> Vec<String> {
    let packages = Vec::from_iter(tree.iter().filter_map(|file| Some((file.path.strip_suffix("/Cargo.toml")?, file))));
    let package_of = |source: &Source| {
        let around = packages.iter().filter(|(folder, _)| source.path.starts_with(&format!("{folder}/")));
        around.map(|(folder, _)| *folder).max_by_key(|folder| folder.len())
    };
    let mut offences = Vec::new();
    for (folder, manifest) in &packages {
        let table: toml::Table = manifest.text.parse().expect("cargo reads this file too");
        let sources = Vec::from_iter(tree.iter().filter(|file| file.is_rust() && package_of(file) == Some(folder)));
        let listed = table["package"].get("metadata").and_then(|it| it.get("unnamed-dependencies")?.as_array());
        for name in dependencies(&table) {
            let uses = ["::", ";", " as "].map(|next| name.replace('-', "_") + next);
            let is_used = sources.iter().any(|source| uses.iter().any(|path| source.text.contains(path)));
            if !is_used && !listed.is_some_and(|names| names.contains(&name.as_str().into())) {
                offences.push(format!("{}: {name}", manifest.path));
            }
        }
    }
    offences
}

#[test]
fn every_dependency_is_used() {
    expect_none("unused dependencies", &offences(&tree()));
}

#[test]
fn an_unused_dependency_is_found() {
    let manifest = "package.metadata.unnamed-dependencies = ['kept']\ndependencies = { in-use = '1', kept = '1' }\n\
        target.unix.dev-dependencies.idle = '1'";
    let tree = [
        Source::new("a/Cargo.toml", manifest),
        Source::new("a/src/lib.rs", "use in_use::Item;"),
        Source::new("a/inner/Cargo.toml", "[package]"),
        Source::new("a/inner/src/lib.rs", "use idle::Item;"),
    ];
    assert_eq!(offences(&tree), ["a/Cargo.toml: idle"]);
}
