//! Test support that keeps Markdown tables in the documentation equal to rows generated from the code.
//!
//! Tests call [`check`] with the generated rows. With `DETCD_TABLES=rewrite` in the environment, it updates the
//! document instead of comparing. This module only works in a source checkout.

#[cfg(test)]
mod levels;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

/// If this environment variable is `rewrite`, the tables are updated instead of compared.
const VARIABLE: &str = "DETCD_TABLES";

fn path(document: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("this crate lies in the workspace").join(document)
}

/// Returns the text of `document`, a path relative to the workspace root.
///
/// # Panics
/// Panics if the file cannot be read.
pub fn read(document: &str) -> String {
    std::fs::read_to_string(path(document)).unwrap_or_else(|error| panic!("{document}: {error}"))
}

/// Asserts that the first table below `heading` in `document` has exactly the body `rows`. With `DETCD_TABLES=rewrite`,
/// replaces the table's body with `rows` instead.
///
/// # Panics
/// Panics if the table is missing or differs.
pub fn check(document: &str, heading: &str, rows: &str) {
    let text = read(document);
    let parts = split(&text, heading).unwrap_or_else(|| panic!("{document}: no table below '{heading}'"));
    compare(document, parts, rows);
}

/// Like [`check`], for a file that has nothing but the rows.
pub fn check_file(file: &str, rows: &str) {
    compare(file, ["", &read(file), ""], rows);
}

fn compare(document: &str, [before, written, after]: [&str; 3], rows: &str) {
    match std::env::var(VARIABLE).as_deref() {
        Ok("rewrite") => {
            let text = [before, rows, after].concat();
            std::fs::write(path(document), text).expect("the document can be written");
        }
        Ok(other) => panic!("{VARIABLE}={other}: the value must be 'rewrite' or unset"),
        Err(_) => {
            let line = before.lines().count() + 1;
            for (at, (written, row)) in written.lines().zip(rows.lines()).enumerate() {
                assert_eq!(written, row, "{document}:{}: {VARIABLE}=rewrite updates the table", line + at);
            }
            assert_eq!(
                written.lines().count(),
                rows.lines().count(),
                "{document}: {VARIABLE}=rewrite updates the table"
            );
        }
    }
}

/// Returns the text before the body of the first table below `heading`, that body, and the text after it.
pub(crate) fn split<'a>(text: &'a str, heading: &str) -> Option<[&'a str; 3]> {
    let (before, rest) = text.split_at(rows_below(text, heading)?);
    let end = rest.split_inclusive('\n').take_while(|line| line.starts_with('|')).map(str::len).sum();
    let (rows, after) = rest.split_at(end);
    Some([before, rows, after])
}

/// Returns the offset of the first body row of the first table below `heading`.
fn rows_below(text: &str, heading: &str) -> Option<usize> {
    let line = format!("\n{heading}\n");
    let below = if text.starts_with(&line[1..]) { 0 } else { text.find(&line)? } + line.len();
    let rule = below + text[below..].find("\n|---")? + 1;
    Some(rule + text[rule..].find('\n')? + 1)
}
