//! The flags that name an output, in all subcommands of the simulator's programs.

use std::path::Path;
use std::process::Command;

/// The flags that name a file which is only read.
const INPUTS: [&str; 7] = ["--known", "--shrink", "--cacert", "--cert", "--key", "--patch", "--private-key"];

fn run(program: &Path, directory: &Path, arguments: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(program).args(arguments).current_dir(directory).output().expect("it starts");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Returns the subcommands in a program's help.
fn subcommands(help: &str) -> Vec<&str> {
    let lines = help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !["", "help"].contains(name)).collect()
}

/// Returns the flags in a help text that take the path of an output.
fn output_flags(help: &str) -> Vec<&str> {
    let flags = help.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [flag, "<FILE>" | "<DIR>" | "<OUT>" | "<PATH>", ..] if flag.starts_with("--") => Some(flag),
        _ => None,
    });
    flags.filter(|flag| !INPUTS.contains(flag)).collect()
}

#[test]
fn no_command_begins_its_work_if_an_output_would_replace_a_foreign_file() {
    let names = ["detcd-sim", "detcd-replay", "detcd-real", "detcd-load", "zoo"];
    let programs = detcd_build::programs::directory(&names).expect("they build");
    let directory = tempfile::tempdir().expect("a directory");
    let foreign = "<?xml version=\"1.0\"?>\n<project/>\n";
    std::fs::write(directory.path().join("pom.xml"), foreign).expect("it is written");
    let mut checked = Vec::new();
    // `detcd-sim real` delegates to `detcd-real`.
    for name in names.into_iter().filter(|name| *name != "detcd-real") {
        let run = |arguments: &[&str]| run(&programs.join(name), directory.path(), arguments);
        let help = run(&["--help"]).1;
        assert_eq!(output_flags(&help), [""; 0], "{name} has outputs without a subcommand");
        for subcommand in subcommands(&help) {
            // The input is missing, so any work would end with another error.
            let rest: &[_] = match subcommand {
                "serve" => &["missing", "--", "true"],
                "real" => &["missing", "--server=missing"],
                "record" | "crashpoints" => &["missing", "--seed=1"],
                _ => &["missing"],
            };
            for flag in output_flags(&run(&[subcommand, "--help"]).1) {
                for path in ["pom.xml", "pom.xml/below"] {
                    let (status, text) = run(&[&[subcommand, flag, path], rest].concat());
                    assert!(status == Some(64) && text.contains(&format!("{flag} {path}: ")), "{subcommand}: {text}");
                }
                checked.push(format!("{subcommand} {flag}"));
            }
        }
    }
    for expected in ["run --campaign", "serve --junit", "real --html", "record --to", "shrink --out", "report --html"] {
        assert!(checked.iter().any(|it| it == expected), "{checked:?}");
    }
    assert_eq!(std::fs::read_to_string(directory.path().join("pom.xml")).expect("it is there"), foreign);
    assert_eq!(std::fs::read_dir(&directory).expect("a directory").count(), 1);
}

#[test]
fn an_output_replaces_an_earlier_one_or_an_empty_file_but_not_another_output() {
    let directory = tempfile::tempdir().expect("a directory");
    let scenario = "name = 'x'\nnodes = 1\nphases.faults_ms = 100";
    std::fs::write(directory.path().join("x.toml"), scenario).expect("it is written");
    std::fs::write(directory.path().join("empty"), "").expect("it is written");
    let program = Path::new(env!("CARGO_BIN_EXE_detcd-server-sim"));
    for (line, expected) in [
        ("record x.toml --seed 1 --to history", 0),
        ("record x.toml --seed 1 --to history", 0),
        ("run x.toml --seed 1 --junit empty", 0),
        ("run x.toml --seed 1 --junit empty", 0),
        ("run x.toml --seed 1 --junit /dev/stdout", 0),
        ("run x.toml --seed 1 --junit history", 64),
        ("run x.toml --seed 1 --junit both --html both", 64),
    ] {
        let (status, text) = run(program, directory.path(), &Vec::from_iter(line.split(' ')));
        assert_eq!(status, Some(expected), "{line}: {text}");
    }
}
