//! Plants many bugs in one build. A function that a patch changes gets both bodies, and the program selects one by the
//! name of its directory. A function that a patch adds is always compiled, and only that patch calls it.
//!
//! Functions are found by rustfmt's layout. If that misreads a file, the result does not compile.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Appended to the root of each crate that has switches.
const SELECTOR: &str = r#"
pub(crate) fn planted_bug() -> &'static str {
    static SLUG: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
        let program = std::env::current_exe().expect("the program's path is known");
        let directory = program.parent().and_then(|directory| directory.file_name());
        directory.map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
    });
    &SLUG
}

pub(crate) fn planted_bug_reached() {
    static REPORT: std::sync::Once = std::sync::Once::new();
    REPORT.call_once(|| {
        if std::env::var_os("DETCD_ZOO_PROBE").is_some() {
            eprintln!("the planted bug was reached");
        }
    });
}
"#;

/// With this environment variable, a program prints the line when it first reaches a statement that its bug changes.
pub(super) const PROBE_VARIABLE: &str = "DETCD_ZOO_PROBE";
pub(super) const PROBE_LINE: &str = "the planted bug was reached";

/// A line outside all functions, or a whole function.
#[derive(Debug, PartialEq, Eq)]
struct Item<'a> {
    /// The line, or the signature with the opening brace.
    head: &'a [&'a str],
    /// The lines between the braces.
    body: Option<&'a [&'a str]>,
}

impl Item<'_> {
    fn is_code(&self) -> bool {
        let line = self.head[0].trim_start();
        !line.is_empty() && !line.starts_with("//")
    }
}

/// Splits a file into items. A `const fn` cannot call the selector, and so counts as lines.
fn items<'a>(mut lines: &'a [&'a str]) -> Vec<Item<'a>> {
    let mut items = Vec::new();
    while !lines.is_empty() {
        let item = function(lines).unwrap_or(Item { head: &lines[..1], body: None });
        lines = &lines[item.head.len() + item.body.map_or(0, |body| body.len() + 1)..];
        items.push(item);
    }
    items
}

/// Returns the function that begins in the first line, if it has a body of several lines.
fn function<'a>(lines: &'a [&'a str]) -> Option<Item<'a>> {
    let code = lines[0].trim_start();
    let indent = &lines[0][..lines[0].len() - code.len()];
    let is_qualifier = |word: &&str| *word == "pub" || word.starts_with("pub(") || *word == "async";
    if code.split(' ').find(|word| !is_qualifier(word)) != Some("fn") {
        return None;
    }
    let open = lines.iter().position(|line| line.ends_with(['{', '}', ';']))?;
    if !lines[open].ends_with('{') {
        return None;
    }
    let (head, rest) = lines.split_at(open + 1);
    let close = rest.iter().position(|line| line.strip_prefix(indent) == Some("}"))?;
    Some(Item { head, body: Some(&rest[..close]) })
}

/// What a patch does to one item of the original file.
#[derive(Debug)]
enum Edit {
    /// The function has another body.
    Body(String),
    /// This function is added before the item.
    Function(String),
}

/// Returns the edits with the positions of their items, or `None` if anything but functions differs.
fn edits(original: &str, patched: &str) -> Option<Vec<(usize, Edit)>> {
    let original: Vec<&str> = original.lines().collect();
    let patched: Vec<&str> = patched.lines().collect();
    let mut old = items(&original).into_iter().enumerate().filter(|(_, item)| item.is_code()).peekable();
    let mut edits = Vec::new();
    // A method that is added to a trait's implementation would override its default, whichever bug is selected.
    let mut implements_trait = false;
    let mut next = 0;
    for new in items(&patched).into_iter().filter(Item::is_code) {
        if !new.head[0].starts_with(' ') {
            implements_trait = new.head[0].starts_with("impl") && new.head[0].contains(" for ");
        }
        match old.next_if(|(_, old)| old.head == new.head) {
            Some((position, old)) => {
                if old.body != new.body {
                    edits.push((position, Edit::Body(with_probe(old.body?, new.body?))));
                }
                next = position + 1;
            }
            None if implements_trait => return None,
            None => edits.push((next, Edit::Function([new.head, new.body?, &["}"]].concat().join("\n")))),
        }
    }
    old.next().is_none().then_some(edits)
}

/// Returns the `new` body with a probe after the last statement that precedes its first change on every path.
fn with_probe(old: &[&str], new: &[&str]) -> String {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let changed = old.iter().zip(new).take_while(|(old, new)| old == new).count();
    let mut depth = [old, new].iter().filter_map(|body| body.get(changed)).map(|line| indent(line)).max().unwrap_or(0);
    let statement = new[..changed].iter().rposition(|line| {
        let code = line.trim_start();
        if code.is_empty() || code.starts_with("//") || indent(line) > depth {
            return false;
        }
        let is_outer = indent(line) < std::mem::replace(&mut depth, indent(line));
        let opens_block = ["if ", "} else", "for ", "while "].iter().any(|word| code.starts_with(word));
        is_outer && opens_block && code.ends_with('{') || code.ends_with(';')
    });
    let (before, after) = new.split_at(statement.map_or(0, |at| at + 1));
    [before, &["crate::planted_bug_reached();"], after].concat().join("\n")
}

/// The edits of all bugs that have a switch.
#[derive(Debug, Default)]
pub(super) struct Switches {
    /// For each file, the position of the item, the bug and the edit.
    files: BTreeMap<String, Vec<(usize, String, Edit)>>,
}

/// The sources with their switches.
#[derive(Debug, Default)]
pub(super) struct Generated {
    pub files: BTreeMap<String, Option<String>>,
    /// The file, the line numbers and the bug of each function that has a switch or was added.
    places: Vec<(String, Range<usize>, String)>,
}

impl Switches {
    /// Adds a bug, given the new text of the files that its patch changes. Returns whether it can have a switch.
    pub fn add(
        &mut self,
        slug: &str,
        changes: &BTreeMap<String, Option<String>>,
        read: impl Fn(&str) -> Option<String>,
    ) -> bool {
        let of_file = |(name, text): (&String, &Option<String>)| {
            read(&crate_root(name)?)?;
            Some((name.clone(), edits(&read(name)?, text.as_ref()?)?))
        };
        let Some(files) = changes.iter().map(of_file).collect::<Option<Vec<_>>>() else { return false };
        for (name, edits) in files {
            let edits = edits.into_iter().map(|(position, edit)| (position, slug.to_string(), edit));
            self.files.entry(name).or_default().extend(edits);
        }
        true
    }

    /// Removes the edits of a bug.
    pub fn remove(&mut self, slug: &str) {
        for edits in self.files.values_mut() {
            edits.retain(|(_, bug, _)| bug != slug);
        }
    }

    /// Returns the text of all files that have switches, and of their crates' roots.
    pub fn generate(&self, read: impl Fn(&str) -> Option<String>) -> Generated {
        let mut generated = Generated::default();
        for (name, edits) in &self.files {
            generated.add_file(name, &read(name).unwrap_or_default(), edits);
        }
        for root in self.files.keys().filter_map(|name| crate_root(name)).collect::<BTreeSet<_>>() {
            let text = generated.files.remove(&root).flatten().or_else(|| read(&root));
            generated.files.insert(root, text.map(|text| text + SELECTOR));
        }
        generated
    }
}

impl Generated {
    fn add_file(&mut self, name: &str, original: &str, edits: &[(usize, String, Edit)]) {
        let original: Vec<&str> = original.lines().collect();
        let items = items(&original);
        let mut lines: Vec<String> = Vec::new();
        let mut append = |text: &str, slugs: &[&String]| {
            let first = lines.len() + 1;
            lines.extend(text.split('\n').map(str::to_string));
            self.places.extend(slugs.iter().map(|slug| (name.to_string(), first..lines.len() + 1, slug.to_string())));
        };
        for position in 0..=items.len() {
            let mut slugs = Vec::new();
            let mut arms = String::new();
            for (_, slug, edit) in edits.iter().filter(|(at, ..)| *at == position) {
                match edit {
                    Edit::Function(text) => append(text, &[slug]),
                    Edit::Body(body) => {
                        arms += &format!("{slug:?} => {{\n{body}\n}}\n");
                        slugs.push(slug);
                    }
                }
            }
            let Some(Item { head, body }) = items.get(position) else { break };
            let head = head.join("\n");
            let text = match body.map(|body| body.join("\n")) {
                None => head,
                Some(body) if slugs.is_empty() => format!("{head}\n{body}\n}}"),
                Some(body) => format!("{head}\nmatch crate::planted_bug() {{\n{arms}_ => {{\n{body}\n}}\n}}\n}}"),
            };
            append(&text, &slugs);
        }
        self.files.insert(name.to_string(), Some(lines.join("\n") + "\n"));
    }

    /// Returns the bugs in whose functions the compiler has found errors, given its messages in the short format.
    pub fn blame(&self, messages: &str) -> BTreeSet<String> {
        let mut slugs = BTreeSet::new();
        for (place, _) in messages.lines().filter_map(|message| message.split_once(": error")) {
            let mut parts = place.rsplitn(3, ':').skip(1);
            let line = parts.next().and_then(|line| line.parse().ok()).unwrap_or(0);
            let file = parts.next().unwrap_or_default();
            let places = self.places.iter().filter(|(name, lines, _)| file.ends_with(name) && lines.contains(&line));
            slugs.extend(places.map(|(.., slug)| slug.clone()));
        }
        slugs
    }
}

/// Returns the root of the library to which a file belongs.
fn crate_root(name: &str) -> Option<String> {
    let (package, module) = name.split_once("/src/")?;
    let is_in_library = module.ends_with(".rs") && module != "main.rs" && !module.starts_with("bin/");
    is_in_library.then(|| format!("{package}/src/lib.rs"))
}

#[cfg(test)]
mod tests;
