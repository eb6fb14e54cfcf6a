//! Reads TOML as people type it, and reports all its errors at once.
//!
//! Both work on the parser's tree, whose nodes keep their positions in the text. Serde stops at its first error, so the
//! offending entry is taken out of the tree, and the rest is read again.

use std::collections::BTreeSet;
use std::ops::Range;

use serde::Deserialize as _;
use toml::Spanned;
use toml::de::{DeTable, DeValue, ValueDeserializer};

use super::bounds::Problem;
use super::duration::parse_duration_us;
use super::{FaultSpec, Mix, Scenario, ScenarioError, WorkloadSpec};

type Node<'a> = Spanned<DeValue<'a>>;

/// The fields whose text is not a name, and so keeps its case.
const VERBATIM: [&str; 3] = ["why", "test", "marks"];
/// The fields that hold a list, each after the name of its table.
const LISTS: [(&str, &str); 11] = [
    ("", "at_ms"),
    ("", "faults"),
    ("", "links"),
    ("expect", "marks"),
    ("faults", "at_ms"),
    ("only", "faults"),
    ("only", "operations"),
    ("operator", "mistakes"),
    ("operator", "procedures"),
    ("overload", "loads"),
    ("workload", "regions"),
];
/// The suffixes of the fields that hold a duration, each with its unit in microseconds.
const UNITS: [(&str, u64); 3] = [("_us", 1), ("_ms", 1_000), ("_s", 1_000_000)];
/// What stands in for a required field that is missing or invalid, so that the other fields can be checked.
const STAND_INS: [(&str, &str); 4] = [("name", "'a'"), ("why", "''"), ("nodes", "7"), ("kind", "'crash'")];

impl Scenario {
    /// Parses and validates a scenario. `file_name` is only used in error messages.
    ///
    /// # Errors
    /// Returns the first error in `text`, with its line number and the values that are allowed.
    pub fn parse(file_name: &str, text: &str) -> Result<Scenario, ScenarioError> {
        Scenario::parse_with_all_errors(file_name, text).map_err(|mut errors| errors.swap_remove(0))
    }

    /// Like [`Scenario::parse`].
    ///
    /// # Errors
    /// Returns all errors, in the order of their lines. A syntax error hides all others.
    pub fn parse_with_all_errors(file_name: &str, text: &str) -> Result<Scenario, Vec<ScenarioError>> {
        let text = &with_plain_durations(text);
        let at = |offset, what: &str| ScenarioError::at(file_name, text, offset, what);
        let mut reader = Reader::of_document(text).map_err(|it| vec![at(offset_of(&it), it.message())])?;
        let scenario = reader.deserialize();
        let mut errors: Vec<_> = reader.errors.iter().map(|(offset, what)| at(*offset, what)).collect();
        for Problem { fault, field, what } in scenario.iter().flat_map(Scenario::problems) {
            match fault.and_then(|index| reader.root.get_ref().get("faults")?.get_ref().get(index)) {
                Some(fault) if reader.follows_from_errors(field, Some(fault)) => {}
                Some(fault) => errors.push(at(fault.get_ref().get(field).unwrap_or(fault).span().start, &what)),
                None if reader.follows_from_errors(field, None) => {}
                None => errors.push(ScenarioError::of_field(file_name, &text.to_ascii_lowercase(), field, what)),
            }
        }
        errors.sort_by_key(|error| error.line);
        errors.dedup();
        let mut scenario = scenario.filter(|_| errors.is_empty()).ok_or(errors)?;
        if let Some(WorkloadSpec { mix, .. }) = &mut scenario.workload
            && let Some(others) = mix.others.take()
        {
            let named = reader.fields_of_mix().unwrap_or_default();
            let weight = |field: &super::Field| field.span.filter(|_| named.contains(field.name)).map(|it| it.min);
            let weights = mix.fields().into_iter().map(|it| (it.name, weight(&it).unwrap_or(others.into())));
            let all: toml::Table = weights.map(|(name, weight)| (name.into(), weight.cast_signed().into())).collect();
            *mix = Mix { others: None, ..all.try_into().expect("these numbers were read before") };
        }
        Ok(scenario)
    }
}

impl FaultSpec {
    /// Reads one fault from an inline TOML table, as leniently as a scenario. It is not validated.
    ///
    /// # Errors
    /// Returns the first error.
    pub fn parse(table: &str) -> Result<FaultSpec, String> {
        let table = &with_plain_durations(table);
        let read = |root| {
            let reader = Reader::new(root);
            let fault = FaultSpec::deserialize(ValueDeserializer::from(reader.root));
            reader.errors.into_iter().next().map_or(fault.map_err(|it| it.message().into()), |(_, what)| Err(what))
        };
        let fault = DeValue::parse(table).map_err(|error| error.message().to_string()).and_then(read);
        fault.map_err(|what| ScenarioError::at("", "", 0, &what).what)
    }
}

impl Mix {
    /// Returns the nonzero default weights, such as `get = 20`, that apply because the mix in the scenario `text` omits
    /// them. The list is empty if the scenario has no mix or sets `others`.
    pub fn added_to(text: &str) -> Vec<String> {
        let named = Reader::of_document(text).ok().and_then(|reader| reader.fields_of_mix());
        let Some(named) = named.filter(|named| !named.contains("others")) else { return Vec::new() };
        let unnamed = Mix::default().fields().into_iter().filter(|field| !named.contains(field.name));
        unnamed
            .filter_map(|field| Some(format!("{} = {}", field.name, field.span.filter(|it| it.min > 0)?.min)))
            .collect()
    }
}

struct Reader<'a> {
    root: Node<'a>,
    /// The errors so far, each with its offset in the text.
    errors: Vec<(usize, String)>,
    /// The entries that were invalid or missing, each with the offset of its table.
    dropped: Vec<(usize, String)>,
    /// The durations that are written with a unit, each as a number in its field's unit.
    durations: Vec<(Range<usize>, u64)>,
}

fn offset_of(error: &toml::de::Error) -> usize {
    error.span().map_or(0, |span| span.start)
}

/// Returns `text` with a number in place of each valid duration. The tree cannot hold a number that is not in its text.
fn with_plain_durations(text: &str) -> String {
    let reader = Reader::of_document(text).or_else(|_| DeValue::parse(text).map(Reader::new));
    let (mut durations, mut text) = (reader.map(|it| it.durations).unwrap_or_default(), text.to_string());
    durations.sort_by_key(|(span, _)| std::cmp::Reverse(span.start));
    durations.into_iter().for_each(|(span, number)| text.replace_range(span, &number.to_string()));
    text
}

impl<'a> Reader<'a> {
    fn of_document(text: &'a str) -> Result<Reader<'a>, toml::de::Error> {
        let table = DeTable::parse(text)?;
        Ok(Reader::new(Spanned::new(table.span(), DeValue::Table(table.into_inner()))))
    }

    fn new(mut root: Node<'a>) -> Reader<'a> {
        let (errors, dropped, durations) = Default::default();
        let mut reader = Reader { root: root.clone(), errors, dropped, durations };
        reader.normalize(&mut root, "");
        Reader { root, ..reader }
    }

    /// Rewrites the value of `field` into the one spelling that serde accepts.
    fn normalize(&mut self, node: &mut Node<'_>, field: &str) {
        let (span, unit_us) = (node.span(), UNITS.iter().find(|(suffix, _)| field.ends_with(suffix)).map(|it| it.1));
        match (node.get_mut(), unit_us) {
            (DeValue::String(text), Some(unit_us)) => match parse_duration_us(text).filter(|us| us % unit_us == 0) {
                Some(us) => self.durations.push((span, us / unit_us)),
                None => {
                    let unit = field.rsplit('_').next().unwrap_or_default();
                    let what = format!("`{field}` must be a whole number of {unit}, as a number or such as \"5s\"");
                    self.errors.push((span.start, what));
                }
            },
            (DeValue::String(text), None) if !VERBATIM.contains(&field) => *text = text.to_ascii_lowercase().into(),
            (DeValue::Array(items), _) => items.iter_mut().for_each(|item| self.normalize(item, field)),
            (DeValue::Table(table), _) => {
                for (key, mut value) in std::mem::take(table) {
                    let (name, has_racks) = (key.get_ref().to_ascii_lowercase(), ["racks", "regions"].contains(&field));
                    let is_list = has_racks || LISTS.contains(&(field, &name));
                    if is_list && !value.get_ref().is_array() {
                        value = Spanned::new(value.span(), DeValue::Array([value].into_iter().collect()));
                    }
                    let is_bound = unit_us.is_some() && (name == "min" || name == "max");
                    let inner = if is_bound { field } else { &name };
                    self.normalize(&mut value, if has_racks { "rack" } else { inner });
                    if table.insert(Spanned::new(key.span(), name.clone().into()), value).is_some() {
                        self.errors.push((key.span().start, format!("duplicate key `{name}`")));
                    }
                }
            }
            _ => {}
        }
    }

    fn fields_of_mix(&self) -> Option<BTreeSet<String>> {
        let mix = self.root.get_ref().get("workload")?.get_ref().get("mix")?.get_ref().as_table()?;
        Some(mix.keys().map(|key| key.get_ref().to_string()).collect())
    }

    /// Returns the scenario without its invalid entries, or `None` if an error cannot be passed over.
    fn deserialize(&mut self) -> Option<Scenario> {
        loop {
            let error = match Scenario::deserialize(ValueDeserializer::from(self.root.clone())) {
                Ok(scenario) => return Some(scenario),
                Err(error) => error,
            };
            let span = error.span().unwrap_or_else(|| self.root.span());
            let missing = error.message().strip_prefix("missing field `").and_then(|rest| rest.strip_suffix('`'));
            let dropped = drop_entry(&mut self.root, &span, missing);
            // A field may be missing because it was misspelled or dropped, and an invalid duration is still a string.
            let is_known = |(table, field): &(usize, String)| *table == span.start && is_like(field, missing);
            if !self.dropped.iter().any(is_known)
                && !self.errors.iter().any(|it| missing.is_none() && it.0 == span.start)
            {
                self.errors.push((span.start, error.message().into()));
            }
            self.dropped.push(dropped?);
        }
    }

    /// Returns whether a problem with `field`, perhaps of a `fault`, may only be due to a dropped entry.
    fn follows_from_errors(&self, field: &str, fault: Option<&Node<'_>>) -> bool {
        let causes: &[&str] = match field {
            "at_ms" => &["faults_ms", "phases"],
            "place" | "to" | "via" | "from" | "after" | "regions" => &["name", "racks", "regions", "members", "joins"],
            "election_timeout_ms" | "heartbeat_interval_ms" => &["election_timeout_ms", "heartbeat_interval_ms"],
            "auto_compaction_revisions" => &["auto_compaction_ms"],
            "kind" => &["server", "program"],
            _ => &[],
        };
        self.dropped.iter().any(|(table, dropped)| {
            let is_own = fault.is_some_and(|fault| fault.span().start == *table);
            let is_scenario_name = *table == self.root.span().start && is_like(dropped, Some("name"));
            // An error at `kind` also says that another field is required.
            is_own && (field == "kind" || is_like(dropped, Some("kind")) || is_like(dropped, Some(field)))
                || !is_scenario_name && causes.iter().any(|cause| is_like(dropped, Some(cause)))
        })
    }
}

fn is_like(typed: &str, field: Option<&str>) -> bool {
    field.is_some_and(|field| super::error::closest(typed, [field]).is_some())
}

/// Removes the innermost entry that has an error at `span`, or adds a stand-in for the `missing` field of the table
/// there. Returns the offset of the table and the name of the entry.
fn drop_entry(node: &mut Node<'_>, span: &Range<usize>, missing: Option<&str>) -> Option<(usize, String)> {
    let own = node.span();
    let table = match node.get_mut() {
        DeValue::Array(items) => return items.iter_mut().find_map(|item| drop_entry(item, span, missing)),
        DeValue::Table(table) => table,
        _ => return None,
    };
    if let Some((field, value)) = STAND_INS.into_iter().find(|(field, _)| own == *span && missing == Some(field)) {
        let value = Spanned::new(own.clone(), DeValue::parse(value).expect("a literal").into_inner());
        let is_new = table.insert(Spanned::new(own.clone(), field.into()), value).is_none();
        return is_new.then(|| (own.start, field.into()));
    }
    let has_error = |key: &Spanned<_>, value: &Node<'_>| {
        let mut items = value.get_ref().as_array().into_iter().flatten();
        key.span() == *span || value.span() == *span || items.any(|item| item.span() == *span)
    };
    let mut dropped = None;
    for (key, value) in table.iter_mut() {
        let is_range = value.get_ref().get("min").or(value.get_ref().get("max")).is_some();
        match drop_entry(value, span, missing) {
            Some(inner) if !is_range => return Some(inner),
            inner if inner.is_some() || has_error(key, value) => dropped = Some(key.get_ref().to_string()),
            _ => {}
        }
    }
    let name = dropped?;
    table.remove(name.as_str());
    Some((own.start, name))
}
