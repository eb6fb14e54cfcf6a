//! Runs programs under strace, and parses its output into the changes that they made to a directory tree.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;

/// The system calls that can change a file. Those that [`change`] does not know fail the test.
const CALLS: &str = "trace=%file,write,pwrite64,writev,pwritev,fallocate,ftruncate,fsync,fdatasync";
/// From this size on, the server fsyncs a write without being asked to.
pub const LARGE_WRITE_BYTES: usize = 256 << 10;

/// A system call's effect. Paths are relative to the root of the tree, and lead through no symlink.
#[derive(Clone, Debug)]
pub enum Call {
    Create {
        path: String,
        truncates: bool,
    },
    Mkdir {
        path: String,
    },
    Symlink {
        path: String,
        target: String,
    },
    /// Without an offset, the bytes go to the end of the file.
    Write {
        path: String,
        offset: Option<u64>,
        bytes: Bytes,
    },
    Allocate {
        path: String,
        size_bytes: u64,
    },
    Rename {
        from: String,
        path: String,
    },
    Remove {
        path: String,
    },
    /// An fsync begins. `site` names it by its file and by the thread's last change to that file.
    Fsync {
        path: String,
        id: (u64, u32),
        site: String,
    },
    FsyncReturns {
        id: (u64, u32),
        site: String,
    },
}

/// Returns whether strace is installed and may trace.
pub fn is_available() -> bool {
    Command::new("strace").args(["-z", "-o", "/dev/null", "true"]).output().is_ok_and(|run| run.status.success())
}

/// Returns the command that runs a program and writes a file for each of its threads to `traces`. The program remains
/// the direct child, so signals reach it.
pub fn wrapper(traces: &Path) -> Vec<String> {
    let options = ["strace", "-D", "-ff", "-qq", "-z", "-ttt", "-T", "-y", "-xx", "-s16777216", "-esignal=none"];
    let mut command: Vec<String> = options.map(String::from).into();
    command.extend([format!("-e{CALLS}"), format!("-o{}/thread", traces.display())]);
    command
}

/// Returns the calls in `traces` that changed something below `root`, with their times in microseconds, in no order.
pub fn parse(traces: &Path, root: &Path) -> Vec<(u64, Call)> {
    let mut calls = Vec::new();
    for entry in std::fs::read_dir(traces).expect("the traces") {
        let file = entry.expect("an entry").path();
        let thread = file.extension().and_then(|id| id.to_str()?.parse().ok()).expect("a thread ID");
        let mut last_changes = BTreeMap::new();
        for text in std::fs::read_to_string(&file).expect("a trace").lines() {
            let Some(line) = Line::parse(text) else { continue };
            if let ("fsync" | "fdatasync", Some(path)) = (line.name, line.file(0, root)) {
                let cause = last_changes.remove(&path).unwrap_or_else(|| "no change".into());
                let (id, site) = ((line.at_us, thread), format!("{} after {cause}", pattern(split(&path).1)));
                calls.push((line.at_us, Call::Fsync { path, id, site: site.clone() }));
                calls.push((line.at_us + line.took_us, Call::FsyncReturns { id, site }));
            } else if let Some(call) = change(&line, root) {
                last_changes.extend(describe(&call));
                calls.push((line.at_us, call));
            }
        }
    }
    calls
}

/// A successful system call, as in `1.000002 fsync(3<\x2f>) = 0 <0.000100>`. All strings are in hexadecimal.
struct Line<'a> {
    at_us: u64,
    took_us: u64,
    name: &'a str,
    /// Without the `AT_FDCWD` of the calls that end in `at`: the tests pass absolute paths.
    arguments: Vec<&'a str>,
    result: &'a str,
}

impl<'a> Line<'a> {
    fn parse(text: &'a str) -> Option<Line<'a>> {
        let micros = |seconds: &str| seconds.trim_matches(['<', '>']).replace('.', "").parse().ok();
        let (at, rest) = text.split_once(' ')?;
        let (rest, took) = rest.rsplit_once(' ')?;
        let (call, result) = rest.rsplit_once(" = ")?;
        let (name, arguments) = call.trim_end().strip_suffix(')')?.split_once('(')?;
        let arguments =
            arguments.split(',').map(str::trim_start).filter(|argument| !argument.starts_with("AT_FDCWD")).collect();
        Some(Line { at_us: micros(at)?, took_us: micros(took)?, name, arguments, result })
    }

    fn number(&self, place: usize) -> u64 {
        self.arguments[place].parse().expect("a number")
    }

    /// Returns the path of a descriptor, if its file is below `root` and has not been deleted.
    fn file(&self, place: usize, root: &Path) -> Option<String> {
        let descriptor = self.arguments[place];
        let path = text_of(descriptor);
        if descriptor.ends_with("(deleted)") || path.ends_with(" (deleted)") { None } else { inside(root, &path) }
    }

    /// Returns a path argument, if it is below `root`.
    fn path(&self, place: usize, root: &Path) -> Option<String> {
        let path = PathBuf::from(text_of(self.arguments[place]));
        let resolved = path.parent()?.canonicalize().ok()?.join(path.file_name()?);
        inside(root, resolved.to_str()?)
    }
}

fn change(line: &Line<'_>, root: &Path) -> Option<Call> {
    let has = |flag| line.arguments.get(1).is_some_and(|flags| flags.contains(flag));
    Some(match line.name {
        "open" | "openat" if has("O_CREAT") => {
            Call::Create { path: inside(root, &text_of(line.result))?, truncates: has("O_TRUNC") }
        }
        "mkdir" | "mkdirat" => Call::Mkdir { path: line.path(0, root)? },
        "symlink" | "symlinkat" => Call::Symlink { path: line.path(1, root)?, target: text_of(line.arguments[0]) },
        // The disk has no hard links. Like a symlink, one is a name that may be lost, and never differs from its file.
        "link" | "linkat" => {
            let (original, path) = (line.path(0, root)?, line.path(1, root)?);
            assert_eq!(split(&original).0, split(&path).0, "only a link within a directory is modelled");
            Call::Symlink { target: split(&original).1.into(), path }
        }
        "write" | "pwrite64" => Call::Write {
            path: line.file(0, root)?,
            offset: (line.name == "pwrite64").then(|| line.number(3)),
            bytes: Bytes::from(bytes_of(line.arguments[1])).slice(..line.result.parse::<usize>().expect("a length")),
        },
        "fallocate" => Call::Allocate { path: line.file(0, root)?, size_bytes: line.number(2) + line.number(3) },
        "rename" | "renameat" | "renameat2" => Call::Rename { from: line.path(0, root)?, path: line.path(1, root)? },
        "unlink" | "unlinkat" | "rmdir" => Call::Remove { path: line.path(0, root)? },
        "writev" | "pwritev" | "ftruncate" => panic!("{} of {} is not modelled", line.name, line.file(0, root)?),
        "truncate" | "creat" | "mknod" | "mknodat" => panic!("{} is not modelled", line.name),
        _ => return None,
    })
}

/// Returns the file or directory whose fsync makes a call durable, and the call in words.
fn describe(call: &Call) -> Option<(String, String)> {
    let (path, verb) = match call {
        Call::Write { path, bytes, .. } if bytes.len() >= LARGE_WRITE_BYTES => {
            return Some((path.clone(), "a large write".into()));
        }
        Call::Write { path, .. } => return Some((path.clone(), "a write".into())),
        Call::Allocate { path, .. } => return Some((path.clone(), "an allocation".into())),
        Call::Create { path, .. } | Call::Mkdir { path } | Call::Symlink { path, .. } => (path, "creating"),
        Call::Rename { path, .. } => (path, "renaming to"),
        Call::Remove { path } => (path, "removing"),
        Call::Fsync { .. } | Call::FsyncReturns { .. } => return None,
    };
    let (parent, name) = split(path);
    Some((parent.into(), format!("{verb} {}", pattern(name))))
}

fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// Replaces the numbers in a file name by `*`. The root is `.`.
fn pattern(name: &str) -> String {
    let words = name.split_inclusive(['.', '-']).map(|word| {
        let bare = word.trim_end_matches(['.', '-']);
        if bare.len() == 16 || bare.contains(char::is_numeric) { word.replace(bare, "*") } else { word.into() }
    });
    if name.is_empty() { ".".into() } else { words.collect() }
}

/// Returns `path` relative to `root`. The logs that the harness keeps there do not belong to the tree.
pub fn inside(root: &Path, path: &str) -> Option<String> {
    let relative = Path::new(path).strip_prefix(root).ok()?.to_str()?;
    (relative.contains('/') || !relative.ends_with(".log")).then(|| relative.into())
}

fn bytes_of(argument: &str) -> Vec<u8> {
    // A plain loop, because tests are not optimised and a write can have megabytes.
    let (mut rest, mut bytes) = (&argument.as_bytes()[argument.find('\\').unwrap_or(0)..], Vec::new());
    while let [b'\\', b'x', high, low, more @ ..] = rest {
        bytes.push(((*high & 15) + (*high >> 6) * 9) << 4 | ((*low & 15) + (*low >> 6) * 9));
        rest = more;
    }
    bytes
}

fn text_of(argument: &str) -> String {
    String::from_utf8(bytes_of(argument)).expect("a path in UTF-8")
}
