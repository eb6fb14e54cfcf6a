//! Keeps a command from overwriting a file that it did not write, and from finding out after its work that it cannot
//! write the result.
//!
//! `usage::parse` checks every path on a command line by the name of its flag, so a command has nothing to
//! call.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, value_parser};

/// How every HTML page begins.
pub(crate) const REPORT_BEGINNING: &str = "<!doctype html>\n<!-- detcd-replay report -->";
/// How every plot begins.
pub(crate) const PLOT_BEGINNING: &str = "<!-- detcd-sim sweep -->";
/// How much of an existing file is read to recognize it.
const HEAD_BYTES: u64 = 4 << 10;
/// The flags whose paths are only read, as those of positional arguments are.
const INPUTS: [&str; 8] = ["known", "shrink", "cacert", "cert", "key", "patch", "private-key", "server"];

/// What a command writes to a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Files in a directory, which is created when the first one is written.
    Directory,
    /// A file or a directory that replaces nothing.
    New,
    /// An HTML page.
    Report,
    /// The SVG of a sweep.
    Plot,
    /// JUnit XML.
    Junit,
    /// A history.
    History,
}

impl Output {
    /// Returns what a command writes to the path of `argument`, or `None` if that is no output.
    ///
    /// # Panics
    /// If it is a flag with a path, and this function does not know it.
    fn of(argument: &Arg) -> Option<Output> {
        if argument.get_value_parser().type_id() != value_parser!(PathBuf).type_id() {
            return None;
        }
        let is_directory = argument.get_value_names().is_some_and(|names| names[0] == "DIR");
        match argument.get_long()? {
            "out" | "campaign" if is_directory => Some(Output::Directory),
            "out" => Some(Output::New),
            "html" => Some(Output::Report),
            "svg" => Some(Output::Plot),
            "junit" => Some(Output::Junit),
            "to" => Some(Output::History),
            flag if INPUTS.contains(&flag) => None,
            flag => panic!("output_file.rs does not say whether --{flag} is an input or an output"),
        }
    }

    /// Checks that this output can be written to `path`, where it replaces at most an earlier one of its kind.
    ///
    /// # Errors
    /// Fails if `path` is anything else, or on an I/O error.
    pub fn check(self, path: &Path) -> io::Result<()> {
        let parent = path.parent().unwrap_or(path);
        match self {
            Output::Directory => check_directory(path),
            Output::New if path.symlink_metadata().is_ok() => {
                Err(io::Error::other("it already exists; use --out to choose another path"))
            }
            Output::New => check_directory(parent),
            Output::Report => check_replaceable(path, REPORT_BEGINNING, "report"),
            Output::Plot => check_replaceable(path, PLOT_BEGINNING, "plot"),
            // Nothing is lost in a pipe, in `/dev/stdout`, or in a file from `mktemp`.
            Output::Junit | Output::History if path.metadata().is_ok_and(|it| !it.is_dir() && it.len() == 0) => Ok(()),
            Output::Junit if !parent.exists() && !parent.is_empty() => check_directory(parent),
            Output::Junit => {
                check_file(path, "JUnit report", |head| head.starts_with("<?xml") && head.contains("<testsuite"))
            }
            Output::History => check_file(path, "history", |head| {
                let header = head.lines().next().and_then(|line| serde_json::from_str::<serde_json::Value>(line).ok());
                header.is_some_and(|header| header["format"] == detcd_history::format::FORMAT)
            }),
        }
    }

    /// Like [`Output::check`], with an error that names `flag`. A command calls this for a default path.
    ///
    /// # Errors
    /// Fails like [`Output::check`].
    pub fn check_flag(self, flag: &str, path: &Path) -> Result<(), String> {
        self.check(path).map_err(|error| format!("--{flag} {}: {error}", path.display()))
    }
}

/// Checks the outputs that a command line names.
pub(crate) fn check_arguments(command: &Command, matches: &ArgMatches) -> Result<(), String> {
    let mut files = Vec::new();
    for argument in command.get_arguments() {
        let Some((output, flag)) = Output::of(argument).zip(argument.get_long()) else { continue };
        let id = argument.get_id().as_str();
        let Some(path) = matches.get_one::<PathBuf>(id) else { continue };
        if matches.value_source(id) == Some(ValueSource::DefaultValue) {
            continue;
        }
        output.check_flag(flag, path)?;
        if let Some((other, _)) = files.iter().find(|(_, file)| *file == path) {
            return Err(format!("--{other} and --{flag} both name {}", path.display()));
        }
        if output != Output::Directory {
            files.push((flag, path));
        }
    }
    match matches.subcommand() {
        Some((name, matches)) => check_arguments(command.find_subcommand(name).expect("it was parsed"), matches),
        None => Ok(()),
    }
}

/// Checks that `path` can be created, or is an earlier output: a file that starts with `beginning`. `kind` names such
/// an output in the error, as in "report".
///
/// # Errors
/// Fails if `path` is anything else, or on an I/O error.
pub fn check_replaceable(path: &Path, beginning: &str, kind: &str) -> io::Result<()> {
    check_file(path, kind, |head| head.starts_with(beginning))
}

fn check_file(path: &Path, kind: &str, is_earlier_output: impl Fn(&str) -> bool) -> io::Result<()> {
    if !path.exists() {
        return File::create_new(path).and_then(|_| fs::remove_file(path));
    }
    let mut head = Vec::new();
    if path.is_file() {
        File::options().read(true).write(true).open(path)?.take(HEAD_BYTES).read_to_end(&mut head)?;
    }
    if is_earlier_output(&String::from_utf8_lossy(&head)) {
        Ok(())
    } else {
        Err(io::Error::other(format!("the file exists and is not a {kind}; refusing to overwrite it")))
    }
}

/// Checks that files can be created in `directory`, or in its nearest ancestor if it is missing.
fn check_directory(directory: &Path) -> io::Result<()> {
    let nearest = directory.ancestors().find(|it| it.symlink_metadata().is_ok()).unwrap_or(Path::new("."));
    if !fs::metadata(nearest)?.is_dir() {
        return Err(io::Error::other(format!("{} is not a directory", nearest.display())));
    }
    let probe = nearest.join(format!(".detcd-sim-{}", std::process::id()));
    File::create_new(&probe).and_then(|_| fs::remove_file(&probe))
}
