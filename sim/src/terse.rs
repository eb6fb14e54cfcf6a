//! Shortens the `Debug` output of a message by omitting default values and type names.

use std::fmt::Debug;

use bytes::Bytes;

/// The values that are omitted. `Key` and `MsgHup` are the defaults of a range's sort target and of a Raft message's
/// type.
const DEFAULTS: [&str; 9] = ["0", "Key", "MsgHup", "false", "None", "\"\"", "[]", "{}", ""];
/// Fields that are equal in all responses of a run, or irrelevant to clients.
const OMITTED_FIELDS: [&str; 2] = ["cluster_id", "raft_term"];
/// Fields whose names are omitted, because their values identify them.
const UNLABELLED: [&str; 5] = ["request", "response", "request_union", "target_union", "what"];
const STRING_MAX: usize = 24;
/// Fields whose strings get a higher length limit. Users search for keys, which often differ only at their ends.
const NAMES: [&str; 4] = ["key", "keys", "range_end", "name"];
const TEXT_MAX: usize = 400;

/// Formats `what` compactly: `Put(PutRequest { key: b"a", lease: 0 })` becomes `Put {key="a"}`.
pub fn terse(what: &impl Debug) -> String {
    cut(&value(&mut format!("{what:?}").as_str(), STRING_MAX), TEXT_MAX)
}

/// Formats a key as a quoted string.
pub(crate) fn key(key: &Bytes) -> String {
    value(&mut format!("{key:?}").as_str(), TEXT_MAX)
}

fn cut(text: &str, most: usize) -> String {
    text.char_indices().nth(most).map_or_else(|| text.to_string(), |(at, _)| format!("{}…", &text[..at]))
}

/// Consumes a value, or a field with its value, from `rest` and shortens it. Strings are cut to `most` characters.
fn value(rest: &mut &str, most: usize) -> String {
    let (word, behind) = rest.split_at(rest.find(|c| "({[\":,]})".contains(c)).unwrap_or(rest.len()));
    let (word, opening) = (word.trim(), behind.chars().next().filter(|c| "({[\":".contains(*c)));
    *rest = &behind[opening.iter().len()..];
    match opening {
        None => word.trim_matches('.').to_string(),
        Some('"') => format!("\"{}\"", cut(string(rest), most)),
        Some('{') if matches!(word, "RequestOp" | "ResponseOp") => list(rest, most),
        Some('{') => format!("{{{}}}", list(rest, most)),
        Some('[') => format!("[{}]", list(rest, most)),
        Some('(') if word == "Some" || word.is_empty() => list(rest, most),
        Some('(') => {
            let name = word.trim_start_matches("Request").trim_start_matches("Response");
            match list(rest, most) {
                // A message without fields is printed as the name of its type.
                inner if inner.contains(name) && inner.chars().all(char::is_alphabetic) => name.to_string(),
                inner => format!("{name} {inner}"),
            }
        }
        Some(_) => match value(rest, if NAMES.contains(&word) { TEXT_MAX } else { STRING_MAX }) {
            text if DEFAULTS.contains(&text.as_str()) || OMITTED_FIELDS.contains(&word) => String::new(),
            text if UNLABELLED.contains(&word) => text,
            text if word == "header" => text.trim_matches(['{', '}']).to_string(),
            text => format!("{}={text}", word.replace("ur_ls", "urls")),
        },
    }
}

/// Consumes and shortens a list of values, up to and including its closing bracket.
fn list(rest: &mut &str, most: usize) -> String {
    let mut values = Vec::new();
    loop {
        values.extend(Some(value(rest, most)).filter(|text| !text.is_empty()));
        let mut chars = rest.trim_start().chars();
        let next = chars.next();
        *rest = chars.as_str();
        if next != Some(',') {
            return values.join(" ");
        }
    }
}

/// Consumes a string up to and including its closing quote, and returns its contents.
fn string<'a>(rest: &mut &'a str) -> &'a str {
    let mut is_escaped = false;
    let closes = |c: char| {
        let closes = c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        closes
    };
    let (text, behind) = rest.split_once(closes).unwrap_or((rest, ""));
    *rest = behind;
    text
}

#[cfg(test)]
mod tests {
    use detcd_core::api::Request;
    use detcd_core::proto::etcdserverpb as pb;

    use super::*;

    #[test]
    fn values_are_cut_and_keys_are_not() {
        let long = "/registry/pods/default/nginx-1";
        let put = pb::PutRequest { key: long.into(), value: long.into(), ..Default::default() };
        assert_eq!(terse(&put), format!(r#"{{key="{long}" value="/registry/pods/default/n…"}}"#));
        assert_eq!(key(&put.key), format!("{long:?}"));
    }

    #[test]
    fn defaults_go_and_what_is_quoted_stays() {
        let put = pb::PutRequest { key: r#"a: 0, "}\"#.into(), prev_kv: true, ..Default::default() };
        assert_eq!(terse(&Request::Put(put)), r#"Put {key="a: 0, \"}\\" prev_kv=true}"#);
        assert_eq!(terse(&Request::Txn(pb::TxnRequest::default())), "Txn {}");
        assert_eq!(terse(&[Some(0), None]), "[0 None]");
    }
}
