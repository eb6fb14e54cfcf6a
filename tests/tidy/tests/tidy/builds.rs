//! Enforces that the first build of a checkout is small, and that later commands reuse it.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use crate::expect_none;
use crate::source::{CRATES, root};

/// The packages that documented commands select, or that `cargo sim` builds when it delegates.
const SELECTIONS: [&str; 8] = [
    "--package=detcd-run",
    "--package=detcd",
    "--package=detcd-replay",
    "--package=detcd-load",
    "--package=detcd-server-sim",
    "--package=detcd-real",
    "--package=detcd-scenarios",
    "--workspace",
];

/// The crates that have the feature `endpoints`, which the first build must not enable.
const WITH_ENDPOINTS: [&str; 2] = ["detcd-history ", "detcd-scenarios "];

/// For each crate, the feature sets with which it is compiled: one for the target, and maybe another for the host.
type Builds = BTreeMap<String, BTreeSet<String>>;

/// Returns a list of crates for each package that `selection` selects. Features are unified across all of them.
fn resolve(selection: &[&str]) -> BTreeMap<String, Builds> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--edges=normal,build", "--prefix=depth", "--no-dedupe", "--format= {p}|{f}"])
        .args(selection)
        .current_dir(root())
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let (mut trees, mut package) = (BTreeMap::<String, Builds>::new(), String::new());
    for line in String::from_utf8_lossy(&output.stdout).lines().filter(|line| !line.is_empty()) {
        let (depth, rest) = line.split_once(' ').expect("a depth");
        let (name, features) = rest.split_once('|').expect("features");
        if depth == "0" {
            package = name.split(' ').next().unwrap_or_default().to_owned();
        }
        trees.entry(package.clone()).or_default().entry(name.to_owned()).or_default().insert(features.to_owned());
    }
    trees
}

fn first_build() -> Builds {
    resolve(&[]).remove("detcd-run").expect("it is a default member")
}

#[test]
fn the_first_build_has_no_network_stack() {
    let is_network = |name: &String| ["tokio ", "hyper ", "tonic ", "rustls "].iter().any(|it| name.starts_with(it));
    expect_none("crates in `cargo run`", &first_build().into_keys().filter(is_network).collect::<Vec<_>>());
}

#[test]
fn later_commands_recompile_no_crate_of_the_first_build() {
    let (first, mut offences) = (first_build(), Vec::new());
    for selection in SELECTIONS {
        let mut later = Builds::new();
        for (name, sets) in resolve(&[selection]).into_values().flatten() {
            later.entry(name).or_default().extend(sets);
        }
        let has_network = later.keys().any(|name| name.starts_with("tonic "));
        for (name, sets) in &first {
            let is_excused = has_network && WITH_ENDPOINTS.iter().any(|it| name.starts_with(it));
            if let Some(other) = later.get(name).filter(|other| !is_excused && other.is_disjoint(sets)) {
                offences.push(format!("{selection}: {name} has the features {other:?} instead of {sets:?}"));
            }
        }
    }
    expect_none("request the missing features, as core/Cargo.toml does", &offences);
}

/// Cargo lets a package's setting in `release` override the general one of a profile that inherits from it.
#[test]
fn dist_has_one_codegen_unit_for_each_crate_that_release_splits() {
    let text = std::fs::read_to_string(root().join("Cargo.toml")).expect("the manifest is readable");
    let manifest: toml::Table = text.parse().expect("it is TOML");
    let packages = |profile: &str| manifest["profile"][profile]["package"].as_table().expect("a table");
    let units = |profile: &str, name: &str| packages(profile).get(name)?.get("codegen-units")?.as_integer();
    let is_split = |name: &&String| units("dist", name).or(units("release", name)).is_some_and(|count| count > 1);
    let offences: Vec<_> = packages("release").keys().filter(is_split).cloned().collect();
    expect_none("set `codegen-units = 1` in [profile.dist.package]", &offences);
}

/// The core level's digest must leave the server out, or each change of it would recompile `scenarios` and `replay`.
#[test]
fn only_the_source_digest_of_the_server_level_covers_the_server() {
    let script = |folder: &str| std::fs::read_to_string(root().join(folder).join("build.rs")).expect("a build script");
    let of_server_level = script("testbed/server-sim");
    let is_simulated = |folder: &&str| *folder == "core" || folder.starts_with("shim") || folder.starts_with("sim");
    let paths = CRATES.into_iter().filter(is_simulated).map(|folder| format!("\"../../{folder}/src\""));
    let missing = Vec::from_iter(paths.filter(|path| !of_server_level.contains(path)));
    expect_none("add these to testbed/server-sim/build.rs", &missing);
    assert!(!script("scenarios").contains("../shim"));
}
