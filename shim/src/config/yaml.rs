//! Reads a YAML map as etcd's YAML library does, but keeps every scalar as the text that was written. The flag that
//! receives a scalar decides whether it is a number, so `name: 01` stays `01`.
//!
//! As in etcd, the file is UTF-8, or UTF-16 with a byte order mark. Only the first document counts, keys are
//! case-insensitive, the last of two equal keys wins, and anchors and `<<` merges work.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, StrInput};

/// The maximum number of bytes that all aliases together may expand to.
const ALIAS_BYTES_MAX: usize = 1 << 20;

/// Parses a YAML map. Keys are in lower case, and every scalar is a string or null. An empty file is an empty map.
///
/// # Errors
/// Returns a one-line message, with the line number if there is one.
pub(super) fn parse(bytes: &[u8]) -> Result<Map<String, Value>, String> {
    let text = decode(bytes)?;
    let mut reader = Reader { parser: Parser::new_from_str(&text), anchors: BTreeMap::new(), alias_bytes: 0 };
    match reader.next_node()? {
        Some(Value::Object(map)) => Ok(map),
        Some(Value::Null) | None => Ok(Map::new()),
        Some(_) => Err("expected lines of the form `name: value`".into()),
    }
}

fn decode(bytes: &[u8]) -> Result<String, String> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks::<2>();
        let text = char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>();
        text.ok().filter(|_| rest.is_empty()).ok_or_else(|| "invalid UTF-16".to_string())
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8(rest.to_vec()).map_err(|error| {
            let line = rest[..error.utf8_error().valid_up_to()].split(|byte| *byte == b'\n').count();
            format!("line {line} is not valid UTF-8; save the file as UTF-8")
        })?,
    };
    // The parser would take a NUL for the end of the file.
    match text.split('\n').position(|line| line.contains('\0')) {
        Some(index) => Err(format!("line {} contains a NUL character; save the file as UTF-8", index + 1)),
        None => Ok(text),
    }
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Value>,
    alias_bytes: usize,
}

impl Reader<'_> {
    /// Reads the next node. Returns `None` at the end of a collection or of the file. The parser limits the depth.
    fn next_node(&mut self) -> Result<Option<Value>, String> {
        while let Some(event) = self.parser.next_event() {
            let (event, span) = event.map_err(|error| error.to_string())?;
            let (anchor, node) = match event {
                Event::Scalar { value, style, anchor_id, .. } => {
                    let is_null = matches!(style, ScalarStyle::Plain { .. })
                        && matches!(&*value, "" | "~" | "null" | "Null" | "NULL");
                    (anchor_id, if is_null { Value::Null } else { Value::String(value.into_owned()) })
                }
                Event::SequenceStart { anchor_id, .. } => (anchor_id, Value::Array(self.sequence()?)),
                Event::MappingStart { anchor_id, .. } => (anchor_id, Value::Object(self.mapping(span.start.line())?)),
                Event::Alias { anchor_id, .. } => (0, self.expand(anchor_id, span.start.line())?),
                Event::SequenceEnd { .. } | Event::MappingEnd { .. } | Event::StreamEnd { .. } => break,
                _ => continue,
            };
            if anchor != 0 {
                self.anchors.insert(anchor, node.clone());
            }
            return Ok(Some(node));
        }
        Ok(None)
    }

    fn sequence(&mut self) -> Result<Vec<Value>, String> {
        std::iter::from_fn(|| self.next_node().transpose()).collect()
    }

    fn mapping(&mut self, line: usize) -> Result<Map<String, Value>, String> {
        let mut map = Map::new();
        while let Some(key) = self.next_node()? {
            let Value::String(key) = key else {
                return Err(format!("the map at line {line} has a key without a name"));
            };
            let merged = match self.next_node()?.unwrap_or_default() {
                value if key != "<<" => {
                    map.insert(key.to_ascii_lowercase(), value);
                    continue;
                }
                Value::Array(maps) => maps,
                one => vec![one],
            };
            // Of several merged maps, the first one wins.
            for other in merged.into_iter().rev() {
                let Value::Object(other) = other else { return Err(format!("the map at line {line} merges a scalar")) };
                map.extend(other);
            }
        }
        Ok(map)
    }

    fn expand(&mut self, anchor: usize, line: usize) -> Result<Value, String> {
        let node = self.anchors.get(&anchor).ok_or_else(|| format!("the alias at line {line} contains itself"))?;
        self.alias_bytes += node.to_string().len();
        if self.alias_bytes > ALIAS_BYTES_MAX {
            return Err(format!("the aliases up to line {line} expand to more than 1 MiB"));
        }
        Ok(node.clone())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_encoding_that_etcd_reads_gives_the_same_map() {
        let text = "\u{feff}# München\r\nname: größe\r\n";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for bytes in [text.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(parse(&bytes).map(Value::Object), Ok(json!({"name": "größe"})));
        }
        let without_mark = parse(&utf16(u16::to_le_bytes)[2..8]).expect_err("etcd refuses it too");
        assert_eq!(without_mark, "line 1 contains a NUL character; save the file as UTF-8");
        assert_eq!(parse(b"a: 1\n# M\xfcnchen\n"), Err("line 2 is not valid UTF-8; save the file as UTF-8".into()));
        assert_eq!(parse(b"\xff\xfea"), Err("invalid UTF-16".into()));
    }

    #[test]
    fn keys_anchors_and_documents_work_as_in_etcd() {
        let table = [
            ("a: 1\nA: 02\n", json!({"a": "02"})),
            ("---\na: ~\nb: 'null'\nc:\n---\nd: [", json!({"a": null, "b": "null", "c": null})),
            ("a: &x [1, no]\nb: *x\n", json!({"a": ["1", "no"], "b": ["1", "no"]})),
            ("a: &x {p: 1, q: 1}\nb: {<<: *x, q: 2}\n", json!({"a": {"p": "1", "q": "1"}, "b": {"p": "1", "q": "2"}})),
            ("<<: [{a: 1}, {a: 2, b: 2}]", json!({"a": "1", "b": "2"})),
            ("{\n\t\"a\": [\n1\n]\n}", json!({"a": ["1"]})),
            ("# nothing\n", json!({})),
            ("", json!({})),
        ];
        for (text, expected) in table {
            assert_eq!(parse(text.as_bytes()).map(Value::Object), Ok(expected), "{text}");
        }
    }

    #[test]
    fn anything_but_a_map_of_bounded_size_is_refused_in_one_line() {
        let doubling: String = (0..40).map(|n| format!("k{n}: &a{} [*a{n}, *a{n}]\n", n + 1)).collect();
        for text in ["name", "name: [", "- a\n- b\n", "a: &x [*x]", "[a]: b", &format!("k: &a0 x\n{doubling}")] {
            assert!(parse(text.as_bytes()).is_err_and(|why| !why.contains('\n')), "{text}");
        }
    }
}
