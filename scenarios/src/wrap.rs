//! Wraps text to the width of a terminal.

const WIDTH: usize = 100;

/// Formats `items` with commas after `label`. Further lines are aligned with the first item.
pub fn list(label: &str, items: &[String]) -> String {
    let last = items.len().saturating_sub(1);
    let items = items.iter().enumerate().map(|(index, item)| format!("{item}{}", if index < last { "," } else { "" }));
    joined(label, label.len(), items)
}

/// Formats `text` after `start`, and continues with this indentation where a line would become too wide. A number
/// stays with its unit.
pub fn wrapped(start: &str, indent: usize, text: &str) -> String {
    let words = Vec::from_iter(text.split(' '));
    let is_unit = |word: &str| matches!(word.trim_end_matches([')', ',', ':', ';']), "s" | "ms" | "µs" | "%");
    joined(start, indent, words.chunk_by(|_, next| is_unit(next)).map(|words| words.join(" ")))
}

fn joined(start: &str, indent: usize, words: impl Iterator<Item = impl AsRef<str>>) -> String {
    let mut text = start.to_string();
    let mut column = start.chars().count();
    for (index, word) in words.enumerate() {
        let length = word.as_ref().chars().count();
        if index > 0 && column + 1 + length > WIDTH {
            text += &format!("\n{:indent$}", "");
            column = indent;
        } else if index > 0 {
            text.push(' ');
            column += 1;
        }
        text += word.as_ref();
        column += length;
    }
    text
}
