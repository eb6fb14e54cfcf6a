//! The source tree as text, and Rust code with its comments and literals blanked out.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The folders of the workspace's crates.
pub const CRATES: [&str; 19] = [
    "core",
    "sim",
    "sim/history",
    "scenarios",
    "scenarios/run",
    "shim/recording",
    "replay",
    "shim",
    "shim/rpc",
    "testbed/server-sim",
    "shim/wire",
    "testbed/harness",
    "testbed/real",
    "testbed/load",
    "tests",
    "tests/tidy",
    "examples",
    "testbed/build",
    "testbed/commit",
];

/// One file of the tree.
#[derive(Clone, Debug)]
pub struct Source {
    /// Its path from the root, with `/` between folders.
    pub path: String,
    /// The file's contents.
    pub text: String,
}

impl Source {
    /// Creates a synthetic file, for testing a rule.
    pub fn new(path: &str, text: &str) -> Source {
        Source { path: path.to_owned(), text: text.to_owned() }
    }

    /// Whether it is Rust.
    pub fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// The text with every comment and the inside of every literal replaced by blanks; lines stay where they are.
    pub fn code(&self) -> String {
        blank_out(&self.text)
    }

    /// The text with only the literals replaced by blanks.
    pub fn code_and_comments(&self) -> String {
        blank_out_except(&self.text, |opaque| opaque.starts_with(b"/"))
    }

    /// Its [code](Source::code) apart from tests, which come last in a file or have one of their own.
    pub fn code_without_tests(&self) -> String {
        if self.path.contains("tests") {
            return String::new();
        }
        let code = self.code();
        // `mod tests;` may stand at the top.
        let is_inline = |at: &usize| code[*at..].lines().nth(1).is_some_and(|line| line.ends_with('{'));
        let end = code.match_indices("#[cfg(test)]\nmod ").map(|(at, _)| at).find(is_inline);
        code[..end.unwrap_or(code.len())].to_owned()
    }

    /// Where in this file, counted from 1, the byte at `offset` of its text or code lies.
    pub fn line_of(&self, offset: usize) -> usize {
        self.text.as_bytes()[..offset].iter().filter(|byte| **byte == b'\n').count() + 1
    }
}

/// The root of the workspace.
pub fn root() -> PathBuf {
    let own = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&own).ancestors().nth(2).expect("this crate lies in the workspace").to_owned()
}

/// Returns all source files, sorted by path. In a git checkout these are only the tracked ones, so that stray files do
/// not fail the rules.
pub fn tree() -> Vec<Source> {
    let root = root();
    let mut found = Vec::new();
    for path in known_to_git(&root).unwrap_or_else(|| everything(&root)) {
        // Skip generated and binary files, and those that git still lists although they were deleted.
        if path.ends_with("Cargo.lock") {
            continue;
        }
        if let Ok(text) = std::fs::read_to_string(root.join(&path)) {
            found.push(Source { path, text });
        }
    }
    found.sort_by(|one, other| one.path.cmp(&other.path));
    assert!(found.len() > 50, "the tree has more than {} files", found.len());
    found
}

fn known_to_git(root: &Path) -> Option<Vec<String>> {
    let listed = Command::new("git").args(["ls-files", "-z"]).current_dir(root).output().ok()?;
    let names = String::from_utf8(listed.stdout).ok()?;
    let names: Vec<String> = names.split_terminator('\0').map(str::to_owned).collect();
    (listed.status.success() && !names.is_empty()).then_some(names)
}

fn everything(root: &Path) -> Vec<String> {
    let mut found = Vec::new();
    let mut open = vec![root.to_owned()];
    while let Some(folder) = open.pop() {
        for entry in std::fs::read_dir(&folder).expect("the tree can be read") {
            let entry = entry.expect("the tree can be read");
            let name = entry.file_name().to_string_lossy().into_owned();
            if entry.file_type().expect("the tree can be read").is_dir() {
                if !matches!(name.as_str(), ".git" | "target" | "corpus" | "artifacts" | "coverage") {
                    open.push(entry.path());
                }
            } else if name != ".git" {
                let path = entry.path();
                found.push(path.strip_prefix(root).expect("found below the root").to_string_lossy().into_owned());
            }
        }
    }
    found
}

/// See [`Source::code`].
fn blank_out(text: &str) -> String {
    blank_out_except(text, |_| false)
}

fn blank_out_except(text: &str, is_kept: fn(&[u8]) -> bool) -> String {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    while out.len() < bytes.len() {
        let at = out.len();
        let length = opaque_length(&bytes[at..], at.checked_sub(1).map(|before| bytes[before]));
        if length == 0 {
            out.push(bytes[at]);
        }
        let opaque = &bytes[at..at + length];
        out.extend(opaque.iter().map(|byte| if *byte == b'\n' || is_kept(opaque) { *byte } else { b' ' }));
    }
    String::from_utf8(out).expect("blanks take the place of whole characters only")
}

/// Returns the length of the comment or literal at the start of `rest`, or 0 if there is none.
fn opaque_length(rest: &[u8], before: Option<u8>) -> usize {
    let in_word = before.is_some_and(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    match rest {
        [b'/', b'/', ..] => rest.iter().position(|byte| *byte == b'\n').unwrap_or(rest.len()),
        [b'/', b'*', ..] => block_comment(rest),
        [b'"', ..] => 1 + quoted(&rest[1..]),
        [b'r', b'"' | b'#', ..] if !in_word => raw_string(rest),
        [b'\'', b'\\', _, after @ ..] => 3 + after.iter().position(|byte| *byte == b'\'').map_or(0, |end| end + 1),
        [b'\'', first, after @ ..] => {
            // A quote that follows one whole character closes a literal; otherwise this is a lifetime.
            let more = match first {
                0..=0xbf => 0,
                0xc0..=0xdf => 1,
                0xe0..=0xef => 2,
                _ => 3,
            };
            if after.get(more) == Some(&b'\'') { 3 + more } else { 0 }
        }
        _ => 0,
    }
}

fn block_comment(rest: &[u8]) -> usize {
    let mut depth = 0;
    let mut at = 0;
    while at + 1 < rest.len() {
        match &rest[at..at + 2] {
            b"/*" => (depth, at) = (depth + 1, at + 2),
            b"*/" => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
        if depth == 0 {
            return at;
        }
    }
    rest.len()
}

fn quoted(rest: &[u8]) -> usize {
    let mut at = 0;
    while at < rest.len() {
        match rest[at] {
            b'\\' => at += 2,
            b'"' => return at + 1,
            _ => at += 1,
        }
    }
    rest.len()
}

fn raw_string(rest: &[u8]) -> usize {
    let hashes = rest[1..].iter().take_while(|byte| **byte == b'#').count();
    if rest.get(1 + hashes) != Some(&b'"') {
        return 0;
    }
    let closing: Vec<u8> = std::iter::once(b'"').chain(std::iter::repeat_n(b'#', hashes)).collect();
    let inside = &rest[hashes + 2..];
    let end = inside.windows(closing.len()).position(|window| window == closing);
    end.map_or(rest.len(), |end| hashes + 2 + end + closing.len())
}

#[test]
fn comments_and_literals_are_blanked_and_nothing_else() {
    let cases = [
        ("a // b {\nc", "a       \nc"),
        ("a /* { /* } */ { */ b", "a                   b"),
        ("f(\"{\\\"{\", '{', '\\'', 'x')", "f(      ,    ,     ,    )"),
        ("r#\"{\"{\"# }", "         }"),
        ("fn f<'a>(x: &'a str) {}", "fn f<'a>(x: &'a str) {}"),
        ("for r in 0..1 {}", "for r in 0..1 {}"),
        ("'ä' {", "     {"),
    ];
    for (text, expected) in cases {
        assert_eq!(blank_out(text), expected, "of {text}");
    }
}
