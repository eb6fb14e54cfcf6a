//! Draws runs, as HTML and in a terminal.
//!
//! The HTML has inline SVG and no script. Shapes stretch with the page, while text is laid out by the browser. A
//! plotting library would need as much code to configure, and draws neither the members' states nor the faults.

pub(crate) mod figures;
pub mod overview;
pub mod runs;
pub mod terminal;

use std::io;
use std::path::Path;

use crate::usage::UsageError;

/// The style sheet of all pages.
pub const STYLE: &str = include_str!("charts.css");
/// What a page says after Ctrl-C.
pub const INTERRUPTED: &str = "Interrupted: only the runs that had finished are shown.";
/// How every page begins.
pub const BEGINNING: &str = crate::output_file::REPORT_BEGINNING;

/// Describes why the argument of `--html` cannot be written.
pub fn unwritten(path: &Path, error: &io::Error) -> UsageError {
    UsageError(format!("--html {}: {error}", path.display()))
}

/// Returns a note for a page, if Ctrl-C has ended its runs.
pub(crate) fn interruption() -> Vec<String> {
    Vec::from_iter(crate::interrupt::is_requested().then(|| INTERRUPTED.into()))
}

/// Escapes text for an element or a quoted attribute.
pub(crate) fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('\'', "&#39;").replace('"', "&quot;")
}

/// Returns the least of 1, 2, 5, 10, 20 and so on that is at least `value`.
pub(crate) fn round_up(value: u64) -> u64 {
    let mut steps = (0..19).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_u64.pow(power)));
    steps.find(|step| *step >= value).unwrap_or(value)
}
