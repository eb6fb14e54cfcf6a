//! Enforces the allowed dependencies between crates, and between their modules, which the compiler does not
//! check.

use std::collections::{BTreeMap, BTreeSet};

use crate::expect_none;
use crate::source::{CRATES, Source, tree};

/// For each crate, the crates of the workspace that it may use.
const CRATES_MAY_USE: [(&str, &[&str]); 19] = [
    ("core", &[]),
    ("sim", &["detcd-core"]),
    ("sim/history", &["detcd-core", "detcd-sim"]),
    ("scenarios", &["detcd-build", "detcd-commit", "detcd-core", "detcd-history", "detcd-sim"]),
    ("scenarios/run", &["detcd-commit", "detcd-scenarios"]),
    ("shim/recording", &["detcd-core", "detcd-build"]),
    ("replay", &["detcd-core", "detcd-history", "detcd-recording", "detcd-sim", "detcd-scenarios"]),
    ("shim", &["detcd-core", "detcd-recording", "detcd-rpc", "detcd-build", "detcd-wire"]),
    ("shim/rpc", &["detcd-core", "detcd-build"]),
    (
        "testbed/server-sim",
        &[
            "detcd",
            "detcd-commit",
            "detcd-core",
            "detcd-history",
            "detcd-replay",
            "detcd-scenarios",
            "detcd-sim",
            "detcd-build",
        ],
    ),
    ("shim/wire", &[]),
    ("testbed/harness", &["detcd-core", "detcd-build"]),
    ("testbed/real", &["detcd-core", "detcd-harness", "detcd-history", "detcd-replay", "detcd-scenarios", "detcd-sim"]),
    ("testbed/load", &["detcd-core", "detcd-harness", "detcd-rpc"]),
    (
        "tests",
        &[
            "detcd",
            "detcd-core",
            "detcd-harness",
            "detcd-history",
            "detcd-replay",
            "detcd-rpc",
            "detcd-scenarios",
            "detcd-sim",
        ],
    ),
    ("tests/tidy", &["detcd-core", "detcd-sim"]),
    ("examples", &[]),
    ("testbed/build", &[]),
    ("testbed/commit", &[]),
];

/// Further dev-dependencies that a crate may have. One on the crate itself enables a feature for its tests.
const TESTS_MAY_USE: [(&str, &str); 5] = [
    ("core", "detcd-core"),
    ("examples", "detcd-core"),
    ("examples", "detcd-server-sim"),
    ("shim", "detcd"),
    ("shim", "detcd-harness"),
];

/// Libraries for I/O, time or entropy, on which the pure crates must not depend.
const WORLDLY: [&str; 10] =
    ["tokio", "tonic", "hyper", "axum", "rustix", "libc", "rand", "getrandom", "tracing", "tempfile"];

/// The layers of core's modules, from the bottom up. A module may use only those of lower layers.
const FLOORS: [&[&str]; 12] = [
    &["digest", "encryption", "fields", "incarnation", "proto", "seed", "time", "types", "voters"],
    &["value_disk"],
    &["clones", "config", "in_order", "key_range", "log", "mark", "node_status", "scaling", "start"],
    &["contract", "parts", "peer", "term_starts"],
    &["accounts", "input", "state_machine"],
    &["activity", "dispute", "job", "memory_probe", "pinned", "watch_message"],
    &["effect"],
    &["disk_queue"],
    &["api", "consensus", "lease_clock", "locks", "snapshot", "standby", "wal", "watch"],
    &["values"],
    &["backup", "node"],
    &["archive", "released", "testing"],
];

/// The same for the server. ARCHITECTURE.md describes its layers; within one, the rows give the order.
const SHIM_FLOORS: &[&[&str]] = &[
    // The operating system's seam, and what needs nothing else.
    &["os", "version"],
    &["pki"],
    // Configuration, and the log.
    &["config"],
    &["logging"],
    // The driver.
    &["driver"],
    // Transports and services.
    &["disk", "load", "net"],
    &["client", "encryption", "metrics", "users"],
    &["peers", "traces"],
    &["archive", "standby"],
    &["grpc"],
    // Observers.
    &["observe"],
    // The member.
    &["recovery"],
    &["bootstrap"],
    &["member"],
    &["process"],
    // The commands.
    &["commands"],
    &["fuzzing", "main", "released"],
];

/// The same for the server level.
const SERVER_SIM_FLOORS: &[&[&str]] = &[
    &["event", "falsify", "operations", "settings"],
    &["host"],
    &["pki"],
    &["flags", "launch"],
    &["service"],
    &["check", "cluster"],
    &["clients"],
    &["ending", "nemesis"],
    &["disaster", "steps"],
    &["drills", "overload", "procedures", "program"],
    &["run"],
    &["evidence", "testing"],
    &["bin", "serve"],
];

/// The crates in which each module has a floor.
const LAYERED: [(&str, &[&[&str]]); 3] =
    [("core", &FLOORS), ("shim", SHIM_FLOORS), ("testbed/server-sim", SERVER_SIM_FLOORS)];

/// The crates whose modules use each other in one direction only.
const IN_ONE_DIRECTION: [&str; 7] =
    ["replay", "scenarios", "shim/recording", "shim/wire", "sim", "sim/history", "testbed/real"];

/// The modules of core whose own folders and files use each other in one direction only.
const IN_ONE_DIRECTION_INSIDE: [&str; 1] = ["node"];

/// The modules that a module must not use although they are in a lower layer, with the reason.
const MODULES_MUST_NOT_USE: [(&str, &[&str], &str); 3] = [
    (
        "state_machine",
        &["node_status", "peer", "time"],
        "what is replicated knows revision, key, lease and user, and not term, leader, peer, disk or time",
    ),
    ("consensus", &["contract", "state_machine"], "consensus agrees on entries and does not look into them"),
    (
        "locks",
        &["effect", "input", "state_machine", "time"],
        "a conversation knows what may be asked of a member, and nothing of how it answers",
    ),
];

/// The file of the state machine that is exempt from [`STORE_MUST_NOT_SAY`], because it turns entries into commands.
const READS_ENTRIES: &str = "core/src/state_machine/command.rs";

/// Types that the state machine must not name. `LogIndex` is allowed, because it tracks its applied index.
const STORE_MUST_NOT_SAY: [&str; 2] = ["Term", "Instant"];

/// Libraries that only one module of core may name.
const ONLY_IN: [(&str, &str); 2] = [("raft", "consensus"), ("slog", "consensus")];

fn crates_of_others(manifests: &[Source]) -> Vec<String> {
    let mut offences = Vec::new();
    for (folder, allowed) in CRATES_MAY_USE {
        let path = format!("{folder}/Cargo.toml");
        let Some(manifest) = manifests.iter().find(|source| source.path == path) else { continue };
        let table: toml::Table = manifest.text.parse().expect("cargo reads this file too");
        for section in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let names = table.get(section).and_then(toml::Value::as_table).into_iter().flat_map(toml::Table::keys);
            for name in names {
                let for_tests = section == "dev-dependencies" && TESTS_MAY_USE.contains(&(folder, name));
                if name.starts_with("detcd") && !allowed.contains(&name.as_str()) && !for_tests {
                    offences.push(format!("{path}: {folder} must not use {name}"));
                }
                let pure = matches!(folder, "core" | "sim") && section == "dependencies";
                if pure && WORLDLY.contains(&name.as_str()) {
                    offences.push(format!("{path}: {folder} is pure and must not use {name}"));
                }
            }
        }
    }
    offences
}

/// The module of a crate that a file belongs to: the first folder or the file's stem.
fn module_in<'a>(folder: &str, path: &'a str) -> Option<&'a str> {
    first_module(path.strip_prefix(folder)?.strip_prefix("/src/")?)
}

/// Returns the first module in a relative path, or `None` for the root file of its folder.
fn first_module(inside: &str) -> Option<&str> {
    let first = inside.split('/').next()?;
    let stem = first.strip_suffix(".rs").unwrap_or(first);
    Some(stem.strip_suffix("_tests").unwrap_or(stem)).filter(|stem| !matches!(*stem, "lib" | "mod"))
}

fn module_of(path: &str) -> Option<&str> {
    module_in("core", path)
}

/// Splits `a::{b, c::d}, e` at the commas that are in no braces.
fn split_top(list: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let (mut depth, mut start) = (0usize, 0);
    for (at, byte) in list.bytes().enumerate() {
        match byte {
            b'{' => depth += 1,
            b'}' => depth = depth.saturating_sub(1),
            b',' if depth == 0 => {
                parts.push(list[start..at].trim());
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(list[start..].trim());
    parts.retain(|part| !part.is_empty());
    parts
}

fn word(text: &str) -> &str {
    let end = text.bytes().position(|byte| !byte.is_ascii_alphanumeric() && byte != b'_').unwrap_or(text.len());
    &text[..end]
}

/// The text of the braces that `rest` begins with, without them.
fn braced(rest: &str) -> Option<&str> {
    let mut depth = 0usize;
    for (at, byte) in rest.bytes().enumerate() {
        match byte {
            b'{' => depth += 1,
            b'}' if depth == 1 => return rest.get(1..at),
            b'}' => depth = depth.checked_sub(1)?,
            _ if depth == 0 => return None,
            _ => {}
        }
    }
    None
}

/// The first two names of each path that comes after a `crate::`, be it one path or several in braces.
fn heads(rest: &str) -> Vec<[&str; 2]> {
    let tails = |rest| match braced(rest) {
        Some(list) => split_top(list),
        None => vec![rest],
    };
    let mut heads = Vec::new();
    for path in tails(rest.trim_start()) {
        let first = word(path);
        match path[first.len()..].strip_prefix("::") {
            Some(more) => heads.extend(tails(more).into_iter().map(|second| [first, word(second)])),
            None => heads.push([first, ""]),
        }
    }
    heads
}

/// Returns each path from the crate root that `code`, the code of `source`, uses, with its offset.
fn roots_used(source: &Source, code: &str) -> Vec<(usize, [String; 2])> {
    let mut used = paths_after(code, "crate::");
    used.extend(paths_after(code, &"super::".repeat(depth_of(source))));
    used
}

/// Returns the depth of a file's module. Repeating `super` that often reaches the crate root.
fn depth_of(source: &Source) -> usize {
    source.path.split_once("/src/").map_or("", |(_, inside)| inside).trim_end_matches("/mod.rs").split('/').count()
}

/// Returns the offset and the next two names of each path in `code` that has `prefix` and no further `super`.
fn paths_after(code: &str, prefix: &str) -> Vec<(usize, [String; 2])> {
    let mut paths = Vec::new();
    for (at, _) in code.match_indices(prefix) {
        let rest = &code[at + prefix.len()..];
        if !code[..at].ends_with("super::") && !rest.starts_with("super::") {
            paths.extend(heads(rest).into_iter().map(|path| (at, path.map(str::to_owned))));
        }
    }
    paths
}

/// Maps the names that a crate's root re-exports to their modules, such as `Node` to `node`.
fn passed_on(folder: &str, tree: &[Source]) -> BTreeMap<String, String> {
    let mut names = BTreeMap::new();
    let root = format!("{folder}/src/lib.rs");
    let Some(root) = tree.iter().find(|source| source.path == root) else { return names };
    let code = root.code();
    // An indented one belongs to an inline module.
    for (at, _) in code.match_indices("pub use ").filter(|(at, _)| !code[..*at].ends_with(' ')) {
        let statement = code[at + 8..].split(';').next().unwrap_or_default();
        if let Some((module, rest)) = statement.split_once("::") {
            for [name, _] in heads(rest) {
                names.insert(name.to_owned(), module.trim().to_owned());
            }
        }
    }
    names
}

/// Returns the layer of a module, or `None` for another name at its root, such as a macro.
fn floor_of(floors: &[&[&str]], module: &str) -> Option<usize> {
    floors.iter().position(|floor| floor.contains(&module))
}

/// Why `module` must not use `used`, if it must not.
fn objection(floors: &[&[&str]], module: &str, used: &str) -> Option<&'static str> {
    if module == used {
        return None;
    }
    let banned = MODULES_MUST_NOT_USE.iter().find(|rule| rule.0 == module && rule.1.contains(&used));
    let is_below = floor_of(floors, used) < floor_of(floors, module);
    banned.map(|rule| rule.2).or((!is_below).then_some("it is not below it"))
}

fn modules_of_others(tree: &[Source]) -> Vec<String> {
    LAYERED.iter().flat_map(|(folder, floors)| upward_uses(folder, floors, tree)).collect()
}

fn upward_uses(folder: &str, floors: &[&[&str]], tree: &[Source]) -> Vec<String> {
    let passed_on = passed_on(folder, tree);
    let mut offences = BTreeSet::new();
    // Tests may use modules of higher layers.
    let is_test = |source: &Source| source.path.contains("tests");
    for source in tree.iter().filter(|source| source.is_rust() && !is_test(source)) {
        let Some(module) = module_in(folder, &source.path) else { continue };
        if floor_of(floors, module).is_none() {
            offences.insert(format!("{}: {module} has no floor", source.path));
        }
        let code = source.code();
        let tests = source.text.find("#[cfg(test)]\nmod tests {").unwrap_or(code.len());
        for (at, [first, _]) in roots_used(source, &code[..tests]) {
            // `crate::Role` and `crate::node_status::Role` are the same.
            let used = passed_on.get(&first).unwrap_or(&first);
            // Any other name at the shim's root comes from `pub use released::*`.
            let used = if folder == "shim" && floor_of(floors, used).is_none() { "released" } else { used };
            if let Some(why) = objection(floors, module, used) {
                let line = source.line_of(at);
                offences.insert(format!("{}:{line}: {module} must not use {used}: {why}", source.path));
            }
        }
    }
    offences.into_iter().collect()
}

/// Returns the imports that form cycles among a crate's modules, or among the children of its module `parent`.
/// Imports in tests do not count.
fn circles(folder: &str, parent: Option<&str>, tree: &[Source]) -> Vec<String> {
    let passed_on = passed_on(folder, tree);
    let root = parent.map_or(format!("{folder}/src/"), |parent| format!("{folder}/src/{parent}/"));
    let files = || tree.iter().filter_map(|source| Some((source, first_module(source.path.strip_prefix(&root)?)?)));
    let modules: BTreeSet<&str> = files().map(|(_, module)| module).collect();
    let mut uses = BTreeMap::new();
    for (source, module) in files().filter(|(source, _)| source.is_rust()) {
        let code = source.code_without_tests();
        let mut names: Vec<(usize, String)> = Vec::new();
        for (at, [first, second]) in roots_used(source, &code) {
            match parent {
                None => names.push((at, passed_on.get(&first).unwrap_or(&first).clone())),
                Some(parent) => names.extend((first == parent).then_some((at, second))),
            }
        }
        if parent.is_some() {
            let siblings = paths_after(&code, &"super::".repeat(depth_of(source) - 1));
            names.extend(siblings.into_iter().map(|(at, [first, _])| (at, first)));
        }
        for (at, used) in names.into_iter().filter(|(_, used)| modules.contains(used.as_str()) && used != module) {
            uses.entry((module, used)).or_insert_with(|| format!("{}:{}", source.path, source.line_of(at)));
        }
    }
    // Repeatedly remove the modules that have no remaining import or no remaining importer. Only cycles are left.
    loop {
        let users: BTreeSet<String> = uses.keys().map(|(user, _)| (*user).to_owned()).collect();
        let used: BTreeSet<String> = uses.keys().map(|(_, used)| used.clone()).collect();
        let before = uses.len();
        uses.retain(|(one, other), _| used.contains(*one) && users.contains(other));
        if uses.len() == before {
            return uses.iter().map(|((one, other), place)| format!("{place}: {one} uses {other}")).collect();
        }
    }
}

/// Returns the offsets at which `name` occurs in `code` as a whole word.
fn places_of_word<'a>(code: &'a str, name: &'a str) -> impl Iterator<Item = usize> + 'a {
    let bytes = code.as_bytes();
    let part_of_word = |byte: Option<&u8>| byte.is_some_and(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
    code.match_indices(name).map(|(at, _)| at).filter(move |at| {
        let before = at.checked_sub(1).and_then(|before| bytes.get(before));
        !part_of_word(before) && !part_of_word(bytes.get(at + name.len()))
    })
}

fn words_of_others(tree: &[Source]) -> Vec<String> {
    let mut offences = Vec::new();
    for source in tree.iter().filter(|source| source.is_rust()) {
        let Some(module) = module_of(&source.path) else { continue };
        let code = source.code();
        if module == "state_machine" && source.path != READS_ENTRIES {
            for name in STORE_MUST_NOT_SAY {
                for at in places_of_word(&code, name) {
                    offences.push(format!("{}:{}: the store must not say {name}", source.path, source.line_of(at)));
                }
            }
        }
        for (library, home) in ONLY_IN.into_iter().filter(|(_, home)| *home != module) {
            for at in places_of_word(&code, library) {
                let path = code[at + library.len()..].starts_with("::") && !code[..at].ends_with("::");
                if path {
                    offences.push(format!("{}:{}: only {home} may use {library}", source.path, source.line_of(at)));
                }
            }
        }
    }
    offences
}

#[test]
fn crates_use_only_whom_they_may() {
    assert_eq!(CRATES_MAY_USE.map(|(folder, _)| folder), CRATES);
    expect_none("dependencies between crates", &crates_of_others(&tree()));
}

#[test]
fn modules_use_only_lower_layers() {
    expect_none("dependencies between modules", &modules_of_others(&tree()));
}

#[test]
fn an_import_that_would_close_a_cycle_in_the_server_or_its_simulator_is_found() {
    for (path, import) in [
        ("shim/src/config/added.rs", "use crate::disk::DataDir;"),
        ("shim/src/grpc/added.rs", "use super::super::observe::probes;"),
        ("shim/src/os/added.rs", "use crate::restore::restore;"),
        ("shim/src/added.rs", ""),
        ("testbed/server-sim/src/host/added.rs", "use crate::flags::peer_url;"),
    ] {
        assert_eq!(modules_of_others(&[Source::new(path, import)]).len(), 1, "{path}");
    }
}

#[test]
fn modules_use_each_other_in_one_direction() {
    let tree = tree();
    let mut tied: Vec<String> = IN_ONE_DIRECTION.iter().flat_map(|folder| circles(folder, None, &tree)).collect();
    tied.extend(IN_ONE_DIRECTION_INSIDE.iter().flat_map(|parent| circles("core", Some(parent), &tree)));
    expect_none("uses that tie modules into a circle", &tied);
}

#[test]
fn a_circle_is_found_with_the_uses_that_close_it() {
    let tree = [
        Source::new("sim/src/lib.rs", "pub use run::{go, Options};\n"),
        Source::new("sim/src/run.rs", "use crate::world::World;\n"),
        Source::new("sim/src/world/mod.rs", "use crate::{disk::Disk, plan};\n"),
        Source::new("sim/src/world/host.rs", "use super::World;\nuse super::super::disk::Disk;\n"),
        Source::new("sim/src/plan.rs", "\nuse crate::Options;\n"),
        Source::new("sim/src/disk.rs", "#[cfg(test)]\nmod tests {\nuse crate::run::go;\n}\n"),
        Source::new("core/src/disk.rs", "use crate::world;\n"),
    ];
    let expected = [
        "sim/src/plan.rs:2: plan uses run",
        "sim/src/run.rs:1: run uses world",
        "sim/src/world/mod.rs:1: world uses plan",
    ];
    assert_eq!(circles("sim", None, &tree), expected);
}

#[test]
fn a_circle_inside_a_module_is_found() {
    let tree = [
        Source::new("core/src/node/mod.rs", "use self::member::Member;\n"),
        Source::new("core/src/node/member.rs", "use super::store::Store;\n"),
        Source::new("core/src/node/store/apply.rs", "use crate::node::{clients::Clients, log::Log};\n"),
        Source::new("core/src/node/clients/reads.rs", "use super::calls;\nuse super::super::member::Member;\n"),
        Source::new("core/src/node/log/mod.rs", "use crate::store::Other;\nuse super::Node;\n"),
    ];
    let expected = [
        "core/src/node/clients/reads.rs:2: clients uses member",
        "core/src/node/member.rs:1: member uses store",
        "core/src/node/store/apply.rs:1: store uses clients",
    ];
    assert_eq!(circles("core", Some("node"), &tree), expected);
}

/// Returns the uses of I/O, time or entropy in the wire crate outside its module `serving`.
fn worldly_protocol(tree: &[Source]) -> Vec<String> {
    let mut offences = Vec::new();
    let is_pure = |source: &&Source| source.path.starts_with("shim/wire/src/") && !source.path.contains("/serving/");
    for source in tree.iter().filter(is_pure) {
        let code = source.code();
        for word in WORLDLY.into_iter().chain(["Instant", "SystemTime"]) {
            let places = places_of_word(&code, word);
            offences.extend(places.map(|at| format!("{}:{}: {word}", source.path, source.line_of(at))));
        }
    }
    offences
}

#[test]
fn the_protocol_of_wire_is_as_pure_as_core() {
    let worldly = Source::new("shim/wire/src/connection/mod.rs", "use tokio::time::Instant;\n");
    assert_eq!(worldly_protocol(&[worldly]).len(), 2);
    expect_none("uses of the world", &worldly_protocol(&tree()));
}

/// Uses of `#[path]` that leave the file's directory: dependencies that no `Cargo.toml` shows.
fn borrowed_sources(tree: &[Source]) -> Vec<String> {
    let mut offences = Vec::new();
    for source in tree.iter().filter(|source| source.is_rust()) {
        for (at, _) in source.code().match_indices("#[path") {
            if source.text[at..].lines().next().is_some_and(|line| line.contains("..")) {
                offences.push(format!("{}:{}", source.path, source.line_of(at)));
            }
        }
    }
    offences
}

#[test]
fn no_source_is_borrowed_from_another_crate() {
    let text = "#[path = \"a_tests.rs\"]\nmod tests;\n#[path = \"../../sim/src/b.rs\"]\nmod b;\n";
    assert_eq!(borrowed_sources(&[Source::new("core/src/a.rs", text)]), ["core/src/a.rs:3"]);
    expect_none("sources borrowed with #[path]", &borrowed_sources(&tree()));
}

#[test]
fn words_stay_where_they_belong() {
    expect_none("words in modules that must not know them", &words_of_others(&tree()));
}

#[test]
fn forbidden_uses_are_found() {
    let tree = [
        Source::new("core/src/lib.rs", "pub use node::{Node, Phase};\npub use time::Instant;\n"),
        Source::new(
            "core/src/state_machine/lease.rs",
            "use crate::{types, wal::{record, writer}};\nuse crate::Phase;\n",
        ),
        Source::new("core/src/state_machine/mod.rs", "use super::{types, peer};\nuse crate::types::{Term, NodeId};\n"),
        Source::new("core/src/wal/record.rs", "use super::super::consensus::X;\nuse super::node;\n"),
        Source::new("core/src/consensus/mod.rs", "use crate::{node::Node, wal::Writer, types::WriteId};\n"),
        Source::new("core/src/node/mod.rs", "use crate::{wal, consensus};\nuse raft::RawNode;\nuse raftpb::raft::X;\n"),
        Source::new("shim/Cargo.toml", "[dependencies]\ndetcd-sim.workspace = true\n"),
        Source::new("sim/Cargo.toml", "[dependencies]\ntokio.workspace = true\n[dev-dependencies]\ntempfile = \"3\"\n"),
    ];
    let modules = modules_of_others(&tree);
    let expected = [
        ("core/src/consensus/mod.rs:1", "consensus must not use node"),
        ("core/src/consensus/mod.rs:1", "consensus must not use wal"),
        ("core/src/state_machine/lease.rs:1", "state_machine must not use wal"),
        ("core/src/state_machine/lease.rs:2", "state_machine must not use node"),
        ("core/src/state_machine/mod.rs:1", "state_machine must not use peer"),
        ("core/src/wal/record.rs:1", "wal must not use consensus"),
    ];
    assert_eq!(modules.len(), expected.len(), "{modules:#?}");
    for (offence, (place, what)) in modules.iter().zip(expected) {
        assert!(offence.starts_with(&format!("{place}: {what}: ")), "{offence}");
    }
    assert_eq!(
        words_of_others(&tree),
        [
            "core/src/state_machine/mod.rs:2: the store must not say Term",
            "core/src/node/mod.rs:2: only consensus may use raft"
        ],
    );
    assert_eq!(
        crates_of_others(&tree),
        ["sim/Cargo.toml: sim is pure and must not use tokio", "shim/Cargo.toml: shim must not use detcd-sim"],
    );
}
