use std::fs;
use std::process::Command;

use super::*;

const FILE: &str = "a/src/lib.rs";
const ORIGINAL: &str = r#"const BASE: u8 = 1;

struct Sum;

impl Sum {
    /// Returns 3.
    pub(crate) fn get(
        &self,
    ) -> u8 {
        BASE + 2
    }
}

impl Default for Sum {
    fn default() -> Sum {
        Sum
    }
}

const fn zero() -> u8 {
    0
}

fn main() {
    print!("{}", Sum.get() + zero());
}
"#;

fn read(name: &str) -> Option<String> {
    (name == FILE).then(|| ORIGINAL.to_string())
}

/// Adds the bug that replaces `old` by `new`.
fn add(switches: &mut Switches, slug: &str, old: &str, new: &str) -> bool {
    assert!(ORIGINAL.contains(old), "{old}");
    switches.add(slug, &BTreeMap::from([(FILE.to_string(), Some(ORIGINAL.replacen(old, new, 1)))]), read)
}

/// Compiles the file to `directory/program`. Returns the compiler's messages if that fails.
fn compile(generated: &Generated, directory: &std::path::Path) -> Result<(), String> {
    let file = directory.join(FILE);
    fs::create_dir_all(file.parent().expect("a parent")).expect("created");
    fs::write(&file, generated.files[FILE].as_ref().expect("a text")).expect("written");
    let mut rustc = Command::new(std::path::Path::new(env!("CARGO")).with_file_name("rustc"));
    rustc.args(["--edition=2024", "--error-format=short", "-o", "program", FILE]).current_dir(directory);
    let output = rustc.output().expect("rustc starts");
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

#[test]
fn one_program_has_the_bug_that_its_directory_names_and_no_other() {
    let mut switches = Switches::default();
    assert!(add(&mut switches, "times", "BASE + 2", "BASE * 2"));
    assert!(add(&mut switches, "added", "BASE + 2\n", "self.more()\n    }\n\n    fn more(&self) -> u8 {\n        7\n"));
    assert!(add(&mut switches, "at-the-end", "zero());\n", "nine());\n}\n\nfn nine() -> u8 {\n    9\n"));
    let directory = tempfile::tempdir().expect("a directory");
    compile(&switches.generate(read), directory.path()).expect("it compiles");
    for (slug, expected) in [("clean", "3"), ("times", "2"), ("added", "7"), ("at-the-end", "12")] {
        let program = directory.path().join(slug).join("program");
        fs::create_dir(directory.path().join(slug)).expect("created");
        fs::hard_link(directory.path().join("program"), &program).expect("linked");
        assert_eq!(Command::new(program).output().expect("it runs").stdout, expected.as_bytes(), "{slug}");
    }
}

#[test]
fn a_change_that_would_apply_to_every_bug_gets_no_switch() {
    let mut switches = Switches::default();
    for (old, new) in [
        ("BASE: u8 = 1", "BASE: u8 = 2"),
        ("struct Sum;\n", ""),
        ("struct Sum;\n", "struct Sum;\nstruct More;\n"),
        ("&self,", "self,"),
        ("    0\n", "    1\n"),
        ("        Sum\n", "        Sum\n    }\n\n    fn overridden() {\n        panic!()\n"),
    ] {
        assert!(!add(&mut switches, "bug", old, new), "{new}");
    }
    assert!(!switches.add("deleted", &BTreeMap::from([(FILE.to_string(), None)]), read));
    assert!(switches.generate(read).files.is_empty());
}

#[test]
fn a_bug_that_does_not_compile_is_blamed_and_can_be_removed() {
    let mut switches = Switches::default();
    assert!(add(&mut switches, "stale", "BASE + 2", "RENAMED + 2"));
    assert!(add(&mut switches, "good", "zero());", "1);"));
    let directory = tempfile::tempdir().expect("a directory");
    let generated = switches.generate(read);
    let messages = compile(&generated, directory.path()).expect_err("a name is unknown");
    assert_eq!(generated.blame(&messages), BTreeSet::from(["stale".to_string()]));
    switches.remove("stale");
    compile(&switches.generate(read), directory.path()).expect("it compiles");
}

#[test]
fn the_probe_stands_in_the_branch_of_the_first_change() {
    let old = ["let a = 1;", "if a > 0 {", "    one();", "    two();", "}", "last()"];
    let lines_before_probe = |at: usize| {
        let mut new = old;
        new[at] = if old[at].starts_with(' ') { "    other();" } else { "other();" };
        with_probe(&old, &new).lines().position(|line| line.contains("planted_bug_reached"))
    };
    assert_eq!([0, 2, 3].map(lines_before_probe), [0, 2, 3].map(Some));
    assert_eq!(lines_before_probe(5), Some(1), "the branch before it may not be taken");
    assert!(SELECTOR.contains(PROBE_VARIABLE) && SELECTOR.contains(PROBE_LINE));
}
