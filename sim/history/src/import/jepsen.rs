//! Parses Jepsen histories: EDN maps, either in a list or in sequence, or log lines such as `3 :invoke :write 4`.

use bytes::Bytes;
use clojure_reader::edn::{self, Edn};
use detcd_sim::sorted::SortedMap;

use crate::format::BadLine;
use crate::linearizability::{Fact, Operation, Step, Steps};

/// A parsed Jepsen history. Operations refer to its entries by index.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub operations: Vec<Operation>,
    /// The line number of each entry.
    pub lines: Vec<u64>,
    /// The number of entries of each type: `:invoke`, `:ok`, `:fail`, `:info`.
    pub counts: [u64; 4],
    /// The number of operations of an unsupported kind. Each may have written anything.
    pub unsupported: u64,
}

/// Options for interpreting a Jepsen history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dialect {
    pub is_porcupine: bool,
    /// Whether keys have an initial value, in which case a read of `nil` gives no information.
    pub has_initial: bool,
}

const TYPES: [&str; 4] = ["invoke", "ok", "fail", "info"];

/// The fields `:process`, `:type`, `:f`, `:value` and `:key` of a history entry.
type Entry<'a> = [Edn<'a>; 5];

pub(crate) fn read(text: &str, dialect: Dialect) -> Result<History, BadLine> {
    let mut history = History::default();
    let mut open = SortedMap::new();
    let mut unknown = Vec::new();
    entries(text, &mut |line, entry| {
        // An entry whose process is not a number belongs to the nemesis, and is skipped.
        let Edn::Int(process) = entry[0] else { return Ok(()) };
        let kind = TYPES
            .iter()
            .position(|kind| *kind == word(&entry[1]))
            .ok_or(":type must be :invoke, :ok, :fail or :info")?;
        let (index, number) = (history.lines.len(), history.counts[0] + 1);
        history.lines.push(line);
        history.counts[kind] += 1;
        if kind == 0 {
            let before = open.insert(process, (number, index, dialect.steps(&entry, false)));
            return before.map_or(Ok(()), |_| Err(format!("process {process} already has a pending operation")));
        }
        let (number, invoked, asked) =
            open.remove(&process).ok_or(format!("process {process} has no pending :invoke"))?;
        match (TYPES[kind], asked.as_deref()) {
            ("ok", _) => history.add(number, invoked, Some(index), dialect.steps(&entry, true)),
            ("fail", Some([(key, Step::Finds(fact, is_so)), _]))
                if dialect.is_porcupine && word(&entry[2]) == "cas" =>
            {
                history.add(number, invoked, Some(index), Some(vec![(key.clone(), Step::Finds(fact.clone(), !is_so))]));
            }
            ("fail", _) => {}
            _ => unknown.push((number, invoked, asked)),
        }
        Ok(())
    })?;
    for (number, invoked, asked) in unknown.into_iter().chain(open.into_values()) {
        history.add(number, invoked, None, asked);
    }
    Ok(history)
}

impl History {
    fn add(&mut self, number: u64, invoked: usize, returned: Option<usize>, steps: Option<Steps>) {
        self.unsupported += u64::from(steps.is_none());
        self.operations.extend(steps.map(|steps| Operation { number, invoked, returned, steps }));
    }
}

/// Skips leading whitespace, commas and comments.
fn skipped(mut text: &str) -> &str {
    loop {
        text = text.trim_start_matches(|c: char| c.is_whitespace() || c == ',');
        let Some(comment) = text.strip_prefix(';') else { return text };
        text = comment.split_once('\n').unwrap_or_default().1;
    }
}

fn entries(text: &str, take: &mut dyn FnMut(u64, Entry<'_>) -> Result<(), String>) -> Result<(), BadLine> {
    let inside = skipped(text).strip_prefix(['[', '(']).map(skipped);
    let mut rest = inside.unwrap_or(skipped(text));
    if !rest.is_empty() && !rest.starts_with(['{', '#', ']', ')']) {
        return log_entries(text, take);
    }
    let (mut line, mut counted) = (1, 0);
    let is_over = |rest: &str| match inside {
        Some(_) => rest.strip_prefix([']', ')']).is_some_and(|behind| skipped(behind).is_empty()),
        None => rest.is_empty(),
    };
    while !is_over(rest) {
        line += text[counted..text.len() - rest.len()].matches('\n').count() as u64;
        counted = text.len() - rest.len();
        let bad = |what| BadLine { line, what };
        let (read, behind) = edn::read(rest).map_err(|error| bad(format!("not EDN: {:?}", error.code)))?;
        let map = if let Edn::Tagged(_, inner) = &read { inner } else { &read };
        let field = |name: &'static str| map.get(&Edn::Key(name.into())).filter(|it| is_flat(it, 6)).cloned();
        field("type").ok_or_else(|| bad("expected a map with :process, :type, :f and :value".into()))?;
        take(line, ["process", "type", "f", "value", "key"].map(|name| field(name).unwrap_or(Edn::Nil)))
            .map_err(bad)?;
        rest = skipped(behind);
    }
    Ok(())
}

/// Parses a Jepsen log, ignoring lines that are not operations.
fn log_entries(text: &str, take: &mut dyn FnMut(u64, Entry<'_>) -> Result<(), String>) -> Result<(), BadLine> {
    let mut found =
        Err(BadLine { line: 1, what: "expected EDN, or a log with lines like `3 :invoke :read nil`".into() });
    for (line, text) in (1..).zip(text.lines()) {
        let Some(at) = TYPES.iter().filter_map(|kind| text.find(&format!(":{kind}"))).min() else { continue };
        let Some(Ok(process)) = text[..at].split_whitespace().next_back().map(str::parse) else { continue };
        let mut rest = &text[at..];
        let mut next = || {
            let (read, behind) = edn::read(rest).ok().filter(|it| is_flat(&it.0, 6))?;
            rest = behind;
            Some(read)
        };
        let entry = (|| Some([Edn::Int(process), next()?, next()?, next()?, Edn::Nil]))();
        let taken = entry.ok_or("the operation lacks :f or a value".into()).and_then(|entry| take(line, entry));
        found = Ok(taken.map_err(|what| BadLine { line, what })?);
    }
    found
}

/// Returns whether `value` is nested at most `depth` deep. This bounds the recursion of cloning and printing it.
fn is_flat(value: &Edn<'_>, depth: u32) -> bool {
    let flat = |inner| depth > 0 && is_flat(inner, depth - 1);
    match value {
        Edn::Vector(all) | Edn::List(all) => all.iter().all(flat),
        Edn::Set(all) => all.iter().all(flat),
        Edn::Map(all) => all.iter().all(|(key, value)| flat(key) && flat(value)),
        Edn::Tagged(_, inner) => flat(inner),
        _ => true,
    }
}

fn word<'a>(value: &'a Edn<'_>) -> &'a str {
    if let Edn::Key(word) = value { word } else { "" }
}

fn list<'a, 'e>(value: &'a Edn<'e>) -> Option<&'a [Edn<'e>]> {
    if let Edn::Vector(all) | Edn::List(all) = value { Some(all) } else { None }
}

/// Converts a value to bytes, or to `None` if it is `nil` or empty. A list becomes the concatenation of its elements.
fn bytes(value: &Edn<'_>) -> Option<Bytes> {
    let text = match value {
        Edn::Nil => String::new(),
        Edn::Str(text) => text.to_string(),
        _ => list(value).map_or_else(|| value.to_string(), |all| all.iter().map(|one| format!("{one} ")).collect()),
    };
    (!text.is_empty()).then(|| text.into())
}

impl Dialect {
    fn steps(self, [_, _, f, value, key]: &Entry<'_>, is_ok: bool) -> Option<Steps> {
        if word(f) == "txn" {
            let one = |micro: &Edn<'_>| match list(micro)? {
                [f, key, one] if word(f) == "append" => {
                    self.on_key(key, "append", &Edn::List(vec![one.clone()]), is_ok)
                }
                [f, key, value] => self.on_key(key, word(f), value, is_ok),
                _ => None,
            };
            return Some(list(value)?.iter().map(one).collect::<Option<Vec<_>>>()?.concat());
        }
        // Tests with independent keys write `[key value]`. In Jepsen's etcd test, that value is `[version value]`.
        let pair = |value| list(value).filter(|it| it.len() == 2 && (word(f) != "cas" || list(&it[1]).is_some()));
        let Some([key, value]) = pair(value).filter(|_| *key == Edn::Nil) else {
            return self.on_key(key, word(f), value, is_ok);
        };
        self.on_key(key, word(f), pair(value).map_or(value, |it| &it[1]), is_ok)
    }

    fn on_key(self, key: &Edn<'_>, f: &str, value: &Edn<'_>, is_ok: bool) -> Option<Steps> {
        let writes = |value| bytes(value).map_or(Step::Delete, Step::put);
        let steps = match (f, list(value)) {
            ("read" | "r" | "get", _) if !is_ok || (self.has_initial && *value == Edn::Nil) => Vec::new(),
            ("read" | "r" | "get", _) => vec![Step::reads(bytes(value))],
            ("write" | "w" | "put", _) => vec![writes(value)],
            ("append", _) => bytes(value).map(Step::Append).into_iter().collect(),
            ("cas", Some([old, new])) => vec![Step::reads(bytes(old)), writes(new)],
            ("acquire", _) => vec![Step::reads(None), Step::put("held".into())],
            ("release", _) => vec![Step::Finds(Fact::There, true), Step::Delete],
            _ => return None,
        };
        Some(steps.into_iter().map(|step| (bytes(key).unwrap_or("the register".into()), step)).collect())
    }
}
