//! Maintains and builds the scratch copy of the workspace and of raft-rs in which bugs are planted. Nearly all bugs
//! share one build of it, with [switches](super::switches).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::{fs, io};

use detcd_build::programs::{self, SERVER_LEVEL};
use detcd_core::digest::Digest;

use crate::zoo::patch::Patch;
use crate::zoo::planted_bug::PlantedBug;
use crate::zoo::raft_source;
use crate::zoo::switches::Switches;
use crate::zoo::table::CLEAN;

/// The paths of the two programs from one build.
#[derive(Clone, Debug)]
pub struct Binaries {
    /// The path of `detcd-sim`.
    pub sim: PathBuf,
    /// The path of `detcd-replay`.
    pub replay: PathBuf,
}

/// A scratch copy of a workspace, in which patches are applied and built.
#[derive(Debug)]
pub struct Tree {
    original: PathBuf,
    /// The published source of raft-rs.
    library: PathBuf,
    /// The directory for the scratch copy, its build and its results: `target/zoo`.
    home: PathBuf,
    is_server_level: bool,
}

/// The directories that are never copied.
const LEFT_OUT: [&str; 2] = ["target", ".git"];

/// The directories of the workspace that a build reads, besides the manifests at its root.
const BUILT_FROM: [&str; 8] =
    [".cargo/", "core/", "sim/", "scenarios/", "shim/recording/", "replay/", "testbed/build/", "testbed/commit/"];

/// The additional directories that a build of the server level reads.
const SERVER_BUILT_FROM: [&str; 2] = ["shim/", "testbed/server-sim/"];

/// The new text of each changed file, or `None` for a deleted file.
type Changes = BTreeMap<String, Option<String>>;

impl Tree {
    /// Prepares a scratch copy of the workspace at `original`. No files are copied until [`Tree::build`] is called.
    ///
    /// # Errors
    /// Fails if `Cargo.lock` cannot be read, or if the source of raft-rs has not been downloaded.
    pub fn of(original: &Path) -> Result<Tree, String> {
        let lock = original.join("Cargo.lock");
        let lock = fs::read_to_string(&lock).map_err(|error| format!("{}: {error}", lock.display()))?;
        let home = original.join("target").join("zoo");
        Ok(Tree {
            original: original.to_path_buf(),
            library: raft_source::source(&lock)?,
            home,
            is_server_level: false,
        })
    }

    /// Makes the copy build `detcd-server-sim` and `detcd-server-replay` instead.
    #[must_use]
    pub fn at_server_level(self) -> Tree {
        Tree { is_server_level: true, ..self }
    }

    /// Returns the package, the binary and the name of the simulator and of the replay tool.
    fn programs(&self) -> [(&'static str, &'static str, &'static str); 2] {
        match self.is_server_level {
            true => ["detcd-server-sim", "detcd-server-replay"].map(|name| ("detcd-server-sim", SERVER_LEVEL, name)),
            false => [("detcd-scenarios", "detcd-sim", "detcd-sim"), ("detcd-replay", "detcd-replay", "detcd-replay")],
        }
    }

    /// Returns the directory for the failure files of the bug `slug`.
    pub fn failures(&self, slug: &str) -> PathBuf {
        // Both levels search the unpatched code.
        self.home.join("failures").join(if self.is_server_level && slug == CLEAN { "clean-server" } else { slug })
    }

    /// Returns the path of the state file for `--resume`.
    pub fn state_file(&self) -> PathBuf {
        self.home.join("done.jsonl")
    }

    /// Returns a digest of all workspace files that affect the build, excluding the planted bugs.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub fn digest(&self) -> Result<Digest, String> {
        let mut digest = Digest::default();
        let files = files_below(&self.original).map_err(|error| format!("cannot read the workspace: {error}"))?;
        let counts = |name: &String| {
            let is_in = |folders: &[&str]| folders.iter().any(|folder| name.starts_with(folder));
            let is_built = is_in(&BUILT_FROM) || (self.is_server_level && is_in(&SERVER_BUILT_FROM));
            if name.contains('/') { is_built && !name.contains("/bugs/") } else { !name.ends_with(".md") }
        };
        for name in files.iter().filter(|name| counts(name)) {
            let bytes = fs::read(self.original.join(name)).map_err(|error| format!("{name}: {error}"))?;
            digest = digest.then(Digest::of(name.as_bytes())).then(Digest::of(&bytes));
        }
        Ok(digest)
    }

    /// Synchronizes the copy with the workspace, applies `patch` if there is one, and builds both programs. They are
    /// saved in a directory named `slug`.
    ///
    /// # Errors
    /// Fails if the patch does not apply, the files cannot be copied, or the patched code does not compile.
    pub fn build(&self, slug: &str, patch: Option<&str>) -> Result<Binaries, String> {
        self.synchronize(patch.map_or(Ok(Changes::new()), |patch| self.patched(patch))?)?;
        self.compile().map_err(|messages| first_error(&messages))?;
        self.keep(&self.home.join("target").join("zoo"), slug, |from, to| fs::copy(from, to).map(drop))
    }

    /// Builds both programs once for all `bugs` that can have a switch, and saves them as those of the unpatched code.
    /// Returns the slugs of these bugs. The others need [`Tree::build`].
    ///
    /// # Errors
    /// Fails if the files cannot be copied, or if the unpatched code does not compile.
    pub fn build_with_switches(&self, bugs: &[PlantedBug]) -> Result<BTreeSet<String>, String> {
        let (mut switches, mut slugs) = self.switches(bugs);
        loop {
            let generated = switches.generate(|name| self.read(name));
            self.synchronize(generated.files.clone())?;
            let Err(messages) = self.compile() else { break };
            let blamed = generated.blame(&messages);
            if blamed.is_empty() {
                return Err(first_error(&messages));
            }
            for slug in blamed {
                eprintln!("{slug}: the function with its switch {}", first_error(&messages));
                switches.remove(&slug);
                slugs.remove(&slug);
            }
        }
        self.keep(&self.home.join("target").join("zoo"), CLEAN, |from, to| fs::copy(from, to).map(drop))?;
        Ok(slugs)
    }

    /// Returns the programs of [`Tree::build_with_switches`] with the bug `slug` selected, or none for [`CLEAN`].
    ///
    /// # Errors
    /// Fails if they cannot be linked into the bug's directory.
    pub fn select(&self, slug: &str) -> Result<Binaries, String> {
        if slug == CLEAN {
            return Ok(self.binaries(CLEAN));
        }
        self.keep(&self.home.join("bin").join(CLEAN), slug, |from, to| fs::hard_link(from, to))
    }

    /// Returns the switches of those `bugs` that can have one, and their slugs.
    pub(super) fn switches(&self, bugs: &[PlantedBug]) -> (Switches, BTreeSet<String>) {
        let mut switches = Switches::default();
        let mut slugs = BTreeSet::new();
        for bug in bugs {
            if self.patched(&bug.patch).is_ok_and(|changes| switches.add(&bug.slug, &changes, |name| self.read(name))) {
                slugs.insert(bug.slug.clone());
            }
        }
        (switches, slugs)
    }

    /// Makes the copy equal to the workspace with `changes`.
    fn synchronize(&self, mut changes: Changes) -> Result<(), String> {
        for (name, edit) in
            [("Cargo.toml", raft_source::manifest as fn(&str) -> String), ("Cargo.lock", raft_source::lock)]
        {
            let text = changes.get(name).cloned().flatten().or_else(|| self.read(name));
            changes.insert(name.to_string(), text.map(|text| edit(&text)));
        }
        let of_library = |name: &str| name.strip_prefix(raft_source::PREFIX).map(str::to_string);
        let of_raft = changes.iter().filter_map(|(name, text)| Some((of_library(name)?, text.clone()))).collect();
        changes.retain(|name, _| of_library(name).is_none());
        let copied = mirror(&self.library, &self.home.join("raft"), &of_raft);
        let copied = copied.and_then(|()| mirror(&self.original, &self.copy(), &changes));
        copied.map_err(|error| format!("cannot copy the workspace: {error}"))
    }

    /// Applies `patch` in memory to the workspace and raft-rs. Returns the new text of each changed file, or `None` for
    /// a deleted file.
    ///
    /// # Errors
    /// Fails if the patch is malformed or does not apply.
    pub fn patched(&self, patch: &str) -> Result<BTreeMap<String, Option<String>>, String> {
        let changed = Patch::parse(patch).and_then(|patch| patch.apply(|name| self.read(name)));
        changed.map_err(|error| format!("the patch no longer applies: {error}"))
    }

    fn read(&self, name: &str) -> Option<String> {
        match name.strip_prefix(raft_source::PREFIX) {
            Some(name) => raft_source::read(&self.library, name),
            None => fs::read_to_string(self.original.join(name)).ok(),
        }
    }

    fn copy(&self) -> PathBuf {
        self.home.join("tree")
    }

    /// Builds the programs. The error has the compiler's messages.
    fn compile(&self) -> Result<(), String> {
        let mut cargo = programs::cargo();
        cargo.args(["build", "--quiet", "--message-format=short", "--profile", "zoo", "--no-default-features"]);
        cargo
            .args(self.programs().into_iter().flat_map(|(package, binary, _)| ["--package", package, "--bin", binary]));
        cargo.arg("--target-dir").arg(self.home.join("target")).current_dir(self.copy()).stdin(Stdio::null());
        let output = cargo.output().map_err(|error| format!("cannot run cargo: {error}"))?;
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
    }

    fn binaries(&self, slug: &str) -> Binaries {
        let [sim, replay] = self.programs().map(|(.., name)| self.home.join("bin").join(slug).join(name));
        Binaries { sim, replay }
    }

    /// Puts the programs in `from` into a directory of the bug, where the next build does not overwrite them.
    fn keep(&self, from: &Path, slug: &str, put: fn(&Path, &Path) -> io::Result<()>) -> Result<Binaries, String> {
        let directory = self.home.join("bin").join(slug);
        for (_, binary, name) in self.programs() {
            let source = if from.starts_with(self.home.join("bin")) { name } else { binary };
            let kept = directory.join(name);
            // It may be a link to the program of other bugs.
            let _ = fs::remove_file(&kept);
            let saved = fs::create_dir_all(&directory).and_then(|()| put(&from.join(source), &kept));
            saved.map_err(|error| format!("cannot save the built programs: {error}"))?;
        }
        Ok(self.binaries(slug))
    }
}

fn first_error(messages: &str) -> String {
    let first = messages.lines().find(|line| line.starts_with("error") || line.contains(": error"));
    format!("does not compile: {}", first.unwrap_or(messages.trim_end()))
}

/// Returns the paths of all files below `directory`, relative to it and with `/` as the separator.
fn files_below(directory: &Path) -> io::Result<BTreeSet<String>> {
    let mut files = BTreeSet::new();
    let mut folders = vec![(directory.to_path_buf(), String::new())];
    while let Some((directory, prefix)) = folders.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let (name, kind) = (entry.file_name().to_string_lossy().into_owned(), entry.file_type()?);
            if LEFT_OUT.contains(&name.as_str()) {
                continue;
            }
            if kind.is_dir() {
                folders.push((entry.path(), format!("{prefix}{name}/")));
            } else if kind.is_file() {
                files.insert(format!("{prefix}{name}"));
            }
        }
    }
    Ok(files)
}

/// Makes `to` a copy of `from` with `changes` applied. Unchanged files keep their modification times, so that Cargo
/// does not rebuild them.
fn mirror(from: &Path, to: &Path, changes: &Changes) -> io::Result<()> {
    fs::create_dir_all(to)?;
    let mut names = files_below(from)?;
    names.extend(changes.keys().cloned());
    names.retain(|name| changes.get(name).is_none_or(Option::is_some));
    for name in &names {
        let copy = to.join(name);
        let changed = changes.get(name).cloned().flatten().map(String::into_bytes);
        let bytes = changed.map_or_else(|| fs::read(from.join(name)), Ok)?;
        if fs::read(&copy).ok().as_ref() != Some(&bytes) {
            fs::create_dir_all(copy.parent().expect("a file is in a folder"))?;
            fs::write(&copy, bytes)?;
            if let Ok(original) = fs::metadata(from.join(name)) {
                fs::set_permissions(&copy, original.permissions())?;
            }
        }
    }
    for name in files_below(to)?.difference(&names) {
        fs::remove_file(to.join(name))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(directory: &Path, files: &[(&str, &str)]) {
        for (name, text) in files {
            let file = directory.join(name);
            fs::create_dir_all(file.parent().expect("in a folder")).expect("made");
            fs::write(file, text).expect("written");
        }
    }

    fn read(directory: &Path, name: &str) -> Option<String> {
        fs::read_to_string(directory.join(name)).ok()
    }

    #[test]
    fn a_mirror_takes_over_changes_and_removals_and_leaves_the_rest_alone() {
        let directory = tempfile::tempdir().expect("a folder");
        let (from, to) = (directory.path().join("from"), directory.path().join("to"));
        write(&from, &[("src/a.rs", "a"), ("src/b.rs", "b"), ("src/c.rs", "c"), ("target/d", "d")]);
        mirror(&from, &to, &Changes::new()).expect("copied");
        let before = fs::metadata(to.join("src/a.rs")).and_then(|m| m.modified()).expect("it has a time");

        fs::remove_file(from.join("src/b.rs")).expect("removed");
        write(&to, &[("src/stray.rs", "x")]);
        let text = |text: &str| Some(text.to_string());
        let changes = [("src/c.rs".to_string(), text("new")), ("deep/e.rs".to_string(), text("e"))];
        mirror(&from, &to, &Changes::from(changes)).expect("copied");
        let after = fs::metadata(to.join("src/a.rs")).and_then(|m| m.modified()).expect("it has a time");
        assert_eq!(before, after);
        assert!(!to.join("src/b.rs").exists() && !to.join("src/stray.rs").exists() && !to.join("target").exists());
        assert_eq!((read(&to, "src/c.rs"), read(&to, "deep/e.rs")), (text("new"), text("e")));

        mirror(&from, &to, &Changes::from([("src/a.rs".to_string(), None)])).expect("copied");
        assert!(!to.join("src/a.rs").exists() && !to.join("deep/e.rs").exists());
        assert_eq!(read(&to, "src/c.rs"), text("c"), "a change lasts as long as it is asked for");
    }

    fn tree(directory: &Path) -> Tree {
        let tree = Tree {
            is_server_level: false,
            original: directory.join("ws"),
            library: directory.join("lib"),
            home: directory.join("home"),
        };
        write(
            &tree.original,
            &[("Cargo.toml", "[workspace]\n"), ("core/a.rs", "one\ntwo\nthree\n"), ("README.md", "")],
        );
        write(&tree.library, &[("src/raft.rs", "one\ntwo\nthree\n")]);
        tree
    }

    #[test]
    fn a_patch_that_does_not_fit_is_an_error() {
        let directory = tempfile::tempdir().expect("a folder");
        let tree = tree(directory.path());
        let patch = |file: &str, line: &str| {
            format!("--- a/{file}\n+++ b/{file}\n@@ -1,3 +1,3 @@\n one\n-{line}\n+2\n three\n")
        };
        for file in ["core/a.rs", "raft/src/raft.rs"] {
            let changed = tree.patched(&patch(file, "two")).expect("it fits");
            assert_eq!(changed[file].as_deref(), Some("one\n2\nthree\n"));
            let error = tree.patched(&patch(file, "too")).expect_err("it does not fit");
            assert!(error.starts_with("the patch no longer applies: ") && !error.contains('\n'), "{error}");
        }
        assert!(tree.patched(&patch("src/raft.rs", "two")).is_err(), "the library's files have its prefix");
    }

    #[test]
    fn the_digest_is_of_what_is_built() {
        let directory = tempfile::tempdir().expect("a folder");
        let tree = tree(directory.path());
        let before = tree.digest().expect("read");
        write(&tree.original, &[("README.md", "new"), ("scenarios/bugs/a.patch", "x"), ("tests/b.rs", "x")]);
        assert_eq!(tree.digest().expect("read"), before);
        write(&tree.original, &[("core/a.rs", "one\n")]);
        assert_ne!(tree.digest().expect("read"), before);
    }
}
