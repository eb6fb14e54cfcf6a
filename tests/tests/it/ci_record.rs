//! `.ci/run` in a repository of its own, whose sections only note that they ran.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

/// Stands in for every section. A file in `target/` with a section's name is run as its body.
const SECTIONS: &str = r#"
command_not_found_handle() {
    echo "${1#section_}" >>target/ran
    [ ! -e "target/${1#section_}" ] || bash "target/${1#section_}"
}
"#;
const COMMIT: &str = "git add --all && git -c user.name=test -c user.email=test@example.com commit --quiet -m test";

struct Repository(TempDir);

impl Repository {
    fn new() -> Option<Repository> {
        if detcd_tests::etcd::lacks_linux("the record of `.ci/run`") {
            return None;
        }
        if Command::new("git").arg("--version").output().is_err() {
            detcd_tests::etcd::skipped("the record of `.ci/run`: git was not found");
            return None;
        }
        let repository = Repository(TempDir::new().unwrap());
        assert!(repository.shell("git init --quiet && mkdir .ci target"));
        for (path, text) in [
            (".ci/run", include_str!("../../../.ci/run")),
            (".ci/record.sh", include_str!("../../../.ci/record.sh")),
            (".ci/inputs.sh", include_str!("../../../.ci/inputs.sh")),
            (".ci/gate.sh", SECTIONS),
            (".ci/full.sh", ""),
            (".gitignore", "target"),
        ] {
            repository.write(path, text);
        }
        assert!(repository.shell(COMMIT));
        Some(repository)
    }

    fn write(&self, path: &str, text: &str) {
        fs::write(self.0.path().join(path), text).unwrap();
    }

    fn shell(&self, script: &str) -> bool {
        let mut command = Command::new("bash");
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        command.args(["-c", script]).current_dir(&self.0).output().unwrap().status.success()
    }

    /// Returns whether `.ci/run` has succeeded, and the sections that it ran.
    fn run(&self, arguments: &str) -> (bool, String) {
        self.write("target/ran", "");
        let has_passed = self.shell(&format!("bash .ci/run {arguments}"));
        (has_passed, fs::read_to_string(self.0.path().join("target/ran")).unwrap())
    }
}

#[test]
fn a_full_run_resumes_and_passes_only_with_all_sections_on_one_commit() {
    let Some(repository) = Repository::new() else { return };
    assert_eq!(repository.run("docs"), (true, "docs\n".into()));
    assert_eq!(repository.run("status"), (false, String::new()));

    repository.write("target/fuzz", "false");
    let (has_passed, sections) = repository.run("full");
    assert!(!has_passed && sections.contains("speed") && !sections.contains("docs"), "{sections}");

    // A section during which the tree changes has not tested it.
    repository.write("target/fuzz", "touch new");
    assert_eq!(repository.run("full"), (false, "fuzz\n".into()));
    assert!(repository.shell("rm new target/fuzz"));
    assert_eq!(repository.run("full"), (true, "fuzz\n".into()));
    assert!(repository.run("status").0);

    repository.write("new", "");
    assert!(!repository.run("status").0);
    assert!(repository.shell(COMMIT));
    assert!(!repository.run("status").0);
    assert!(repository.shell("git checkout --quiet HEAD~"));
    assert!(repository.run("status").0);

    // A result outlives changes that its section does not read, but not for a release.
    assert!(repository.shell(&format!("mkdir docs && touch docs/page && {COMMIT}")));
    let (has_passed, sections) = repository.run("full");
    let ran = |section| sections.lines().any(|line| line == section);
    assert!(has_passed && ran("test") && ran("clients") && !ran("model") && !ran("catalogue"), "{sections}");
    assert!(!repository.run("status").0);
    assert!(repository.shell(&format!("mkdir -p tests/model && touch tests/model/new && {COMMIT}")));
    let (_, sections) = repository.run("full");
    assert!(sections.contains("model") && !sections.contains("catalogue"), "{sections}");
    let (has_passed, sections) = repository.run("strict");
    assert!(has_passed && sections.contains("catalogue") && !sections.contains("model"), "{sections}");
    assert!(repository.run("status").0);

    // The last result counts.
    repository.write("target/docs", "false");
    assert!(!repository.run("docs").0);
    assert!(!repository.run("status").0);
}
