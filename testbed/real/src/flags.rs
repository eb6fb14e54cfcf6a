//! Finds the names under which a server knows a flag. etcd has added and renamed flags in each release.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Mutex;

use detcd_harness::launch;

/// The flags of knobs that every release has. They need no extra start of the server.
const OF_EVERY_RELEASE: [&str; 5] =
    ["heartbeat-interval", "election-timeout", "snapshot-count", "quota-backend-bytes", "strict-reconfig-check"];

/// Returns `flag`, such as `--compaction-batch-limit=1`, as `program` spells it, or `None` if it has no such flag.
pub(crate) fn translate(program: &Path, flag: &str) -> Option<String> {
    static PREFIXES: Mutex<BTreeMap<(PathBuf, String), Option<&str>>> = Mutex::new(BTreeMap::new());
    let plain = flag.trim_start_matches('-').trim_start_matches("experimental-");
    let name = plain.split_once('=').map_or(plain, |(name, _)| name);
    if OF_EVERY_RELEASE.contains(&name) {
        return Some(format!("--{plain}"));
    }
    let mut prefixes = PREFIXES.lock().expect("nobody panics with it");
    let probe = || ["--", "--experimental-"].into_iter().find(|prefix| !lacks(program, &format!("{prefix}{plain}")));
    let prefix = (*prefixes.entry((program.into(), name.into())).or_insert_with(probe))?;
    Some(format!("{prefix}{plain}"))
}

/// etcd's `--help` is written by hand and omits flags, so this asks its parser. Any other error, such as a wrong value,
/// is left for the start of the member to report.
fn lacks(program: &Path, flag: &str) -> bool {
    let output = launch::dying_with_us(program).and_then(|mut command| {
        command.args([flag, "--version"]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        launch::spawn(command)?.wait_with_output()
    });
    let error = String::from_utf8_lossy(&output.map(|output| output.stderr).unwrap_or_default()).into_owned();
    ["flag provided but not defined", "unknown flag"].iter().any(|words| error.contains(words))
}
