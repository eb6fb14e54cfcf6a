//! Checks the README's sample output against the program.

use detcd_scenarios::doc_tables;

use crate::command_line::detcd_sim;

const PROMPT: &str = "$ cargo run --release -- ";

/// Returns the words of each line, without those that depend on the machine: the number of CPUs, and `sim/wall`.
fn deterministic_words(output: &str) -> Vec<Vec<&str>> {
    let is_speed = |word: &&str| word.strip_suffix('x').is_some_and(|number| number.parse::<f64>().is_ok());
    let lines = output.lines().map(|line| line.rsplit_once(", ").map_or(line, |(seeds, _cpus)| seeds));
    lines.map(|line| line.split_whitespace().filter(|word| !is_speed(word)).collect()).collect()
}

#[test]
fn the_sample_output_is_what_the_command_prints() {
    let readme = doc_tables::read("README.md");
    let (_, sample) = readme.split_once(PROMPT).expect("the README has a sample");
    let (arguments, rest) = sample.split_once('\n').expect("a line");
    let (shown, _) = rest.split_once("```").expect("the block ends");
    let directory = tempfile::tempdir().expect("a directory");
    let output = detcd_sim(directory.path(), &arguments.split(' ').collect::<Vec<_>>());
    let printed = String::from_utf8(output.stdout).expect("text");
    assert_eq!(deterministic_words(shown), deterministic_words(&printed), "put this into README.md:\n{printed}");
}

/// `.ci/run catalogue` checks all scenarios.
#[test]
fn the_first_commands_of_the_manual_warn_of_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    for name in ["crash-storm", "three-regions", "ignored-fsync"] {
        let output = detcd_sim(directory.path(), &["run", name, "--seed", "1"]);
        assert_eq!(String::from_utf8_lossy(&output.stderr), "", "{name}");
        // A terminal also gets a chart of up to eleven lines.
        let screen = String::from_utf8(output.stdout).expect("text");
        let fits = screen.lines().count() < 30 && screen.lines().all(|line| line.chars().count() <= 100);
        assert!(fits || name != "crash-storm", "{screen}");
    }
}
