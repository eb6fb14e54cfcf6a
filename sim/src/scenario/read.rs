//! Reads TOML as people type it, and reports all its errors at once.
//!
//! Both work on the parser's tree, whose nodes keep their positions in the text. Serde stops at its first error, so the
//! offending entry is taken out of the tree, and the rest is read again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use toml::Spanned;
use toml::de::{DeTable, DeValue, ValueDeserializer};

use super::bounds::Problem;
use super::duration::parse_duration_us;
use super::error::line_at;
use super::names::{AT_THE_TOP, closest, home_of, is_same_field, resolve, resolve_by_value, time_unit};
use super::quantity::Unit;
use super::{FaultKind, FaultSpec, Group, KnobSpec, Mix, Preset, Scenario, ScenarioError, WorkloadSpec};

type Node<'a> = Spanned<DeValue<'a>>;

/// The fields whose text is not a name, and so keeps its case.
const VERBATIM: [&str; 7] =
    ["why", "description", "program.test", "expect.marks", "steps.do", "steps.until", "steps.expect"];
/// The fields that hold a list, each after the path of its table.
const LISTS: [(&str, &str); 13] = [
    ("", "steps"),
    ("", "faults"),
    ("", "links"),
    ("expect", "marks"),
    ("faults", "at_ms"),
    ("only", "faults"),
    ("only", "operations"),
    ("server.operator", "layouts"),
    ("server.operator", "sequence"),
    ("server.operator", "mistakes"),
    ("server.operator", "procedures"),
    ("server.overload", "loads"),
    ("workload", "regions"),
];
/// What stands in for a required field that is missing or invalid, so that the other fields can be checked.
const STAND_INS: [(&str, &str); 3] = [("name", "'a'"), ("nodes", "7"), ("kind", "'crash'")];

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
        let at = |offset, what: &str| ScenarioError::at(file_name, text, offset, what);
        let mut numbers = BTreeMap::new();
        let reader = Reader::of_document(text).map_err(|it| vec![at(offset_of(&it), it.message())])?;
        let mut reader = reader.with_numbers(&mut numbers);
        reader.expand_preset();
        reader.calm_server();
        let mut scenario = reader.deserialize();
        if scenario.as_ref().is_some_and(Scenario::lacks_operator) {
            reader.add_operator();
            scenario = reader.deserialize();
        }
        let scenario = scenario.map(|scenario| reader.complete(scenario, text));
        let mut errors: Vec<_> = reader.errors.iter().map(|(offset, what)| at(*offset, what)).collect();
        for Problem { fault, field, what } in scenario.iter().flat_map(Scenario::problems) {
            match fault.and_then(|index| reader.root.get_ref().get("faults")?.get_ref().get(index)) {
                Some(fault) if reader.follows_from_errors(field, Some(fault)) => {}
                Some(fault) => errors.push(at(fault.get_ref().get(field).unwrap_or(fault).span().start, &what)),
                None if reader.follows_from_errors(field, None) => {}
                None if let Some(offset) = reader.renamed.get(field) => errors.push(at(*offset, &what)),
                None => errors.push(ScenarioError::of_field(file_name, &text.to_ascii_lowercase(), field, what)),
            }
        }
        for (index, what) in scenario.iter().flat_map(Scenario::step_problems) {
            let offset = reader.offset_of_step(index);
            if reader.dropped.iter().all(|(table, _)| *table != offset) {
                errors.push(at(offset, &what));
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
        scenario.translate_sequence(|index| Some(line_at(text, reader.offset_in_sequence(index)?)));
        Ok(scenario)
    }

    /// Changes the length of the fault phase. Timed faults beyond it are dropped, and those that have an interval in
    /// `text`, from which this scenario was parsed, repeat until its end.
    #[doc(hidden)]
    pub fn resize_fault_phase(&mut self, text: &str, phase_ms: u64) {
        self.phases.faults_ms = super::Span::fixed(phase_ms);
        let mut numbers = BTreeMap::new();
        let mut reader = Reader::of_document(text).expect("it was parsed before").with_numbers(&mut numbers);
        reader.expand_preset();
        let written = reader.deserialize().and_then(|scenario| scenario.faults);
        for (fault, mut written) in self.faults.iter_mut().flatten().zip(written.into_iter().flatten()) {
            if let Some(interval) = written.every_ms {
                written.expand_interval(phase_ms.min(interval * super::fault::REPETITIONS_MAX));
                fault.at_ms = written.at_ms.or(Some(Vec::new()));
            }
            if let Some(times) = &mut fault.at_ms
                && fault.after.is_none()
            {
                times.retain(|at_ms| *at_ms < phase_ms);
            }
        }
    }
}

impl FaultSpec {
    /// Reads one fault from an inline TOML table, as leniently as a scenario. It is not validated.
    ///
    /// # Errors
    /// Returns the first error.
    pub fn parse(table: &str) -> Result<FaultSpec, String> {
        parse_section("faults", table).map_err(|what| ScenarioError::at("", "", 0, &what).what)
    }

    /// Reads `majority` and `minority` in its places as parts of the cluster, unless they name a group.
    pub(crate) fn resolve_majorities(&mut self, is_group: impl Fn(&str) -> bool) {
        for place in [&mut self.place].into_iter().chain(&mut self.to).chain(&mut self.via) {
            if !matches!(&place.of[..], [Group::Named(name)] if is_group(name)) {
                place.resolve_majority();
            }
        }
    }
}

/// Reads the section at `path` from an inline table. Returns the first error.
pub(super) fn parse_section<T: DeserializeOwned>(path: &str, table: &str) -> Result<T, String> {
    let root = DeValue::parse(table).map_err(|error| error.message().to_string())?;
    let mut numbers = BTreeMap::new();
    let reader = Reader::new(root, path).with_numbers(&mut numbers);
    let section = T::deserialize(ValueDeserializer::from(reader.root));
    reader.errors.into_iter().next().map_or(section.map_err(|it| it.message().into()), |(_, what)| Err(what))
}

impl Mix {
    /// Returns the nonzero default weights, such as `get = 20`, that apply because the mix in the scenario `text` omits
    /// them. The list is empty if the scenario has no mix, or sets `others` or a preset.
    pub fn added_to(text: &str) -> Vec<String> {
        let Ok(mut reader) = Reader::of_document(text) else { return Vec::new() };
        reader.expand_preset();
        let named = reader.fields_of_mix();
        let Some(named) = named.filter(|named| !named.contains("others")) else { return Vec::new() };
        let unnamed = Mix::default().fields().into_iter().filter(|field| !named.contains(field.name));
        unnamed
            .filter_map(|field| Some(format!("{} = {}", field.name, field.span.filter(|it| it.min > 0)?.min)))
            .collect()
    }
}

/// Returns the targets of the faults in the scenario `text` as they are worded, each after its fault's index and field.
pub(super) fn typed_places(text: &str) -> Vec<(usize, &'static str, String)> {
    let Ok(Reader { root, .. }) = Reader::of_document(text) else { return Vec::new() };
    let faults = root.get_ref().get("faults").and_then(|faults| faults.get_ref().as_array());
    let places = faults.into_iter().flatten().enumerate().flat_map(|(index, fault)| {
        ["place", "to", "via"].map(|field| Some((index, field, fault.get_ref().get(field)?.get_ref().as_str()?.into())))
    });
    places.flatten().collect()
}

struct Reader<'a> {
    root: Node<'a>,
    /// The errors so far, each with its offset in the text.
    errors: Vec<(usize, String)>,
    /// The entries that were invalid or missing, each with the offset of its table.
    dropped: Vec<(usize, String)>,
    /// The values that are written in another unit, by offset, each as a number in its field's unit.
    numbers: BTreeMap<usize, String>,
    /// The fields that are typed under another name, each with its offset.
    renamed: BTreeMap<&'static str, usize>,
    /// Where each misplaced field belongs, by its offset.
    homes: BTreeMap<usize, String>,
}

fn offset_of(error: &toml::de::Error) -> usize {
    error.span().map_or(0, |span| span.start)
}

/// Returns the single values in `node`, which may also be a list or a range.
fn values_in<'n, 'a>(node: &'n mut Node<'a>) -> Vec<&'n mut Node<'a>> {
    if !node.get_ref().is_array() && !node.get_ref().is_table() {
        return vec![node];
    }
    match node.get_mut() {
        DeValue::Array(items) => items.iter_mut().flat_map(values_in).collect(),
        DeValue::Table(table) => table.iter_mut().flat_map(|(_, value)| values_in(value)).collect(),
        _ => Vec::new(),
    }
}

/// Returns the kind of the fault that `table` describes, if it describes one.
fn kind_in(table: &DeTable<'_>) -> Option<FaultKind> {
    let (_, name) = table.iter().find(|(key, _)| key.get_ref().eq_ignore_ascii_case("kind"))?;
    toml::Value::from(name.get_ref().as_str()?.to_ascii_lowercase()).try_into().ok()
}

/// Returns the field that the entry `typed = value` sets, in the section at `path` or in a fault of this `kind`.
fn field_of(path: &str, kind: Option<FaultKind>, typed: &str, value: &mut Node<'_>) -> Option<&'static str> {
    let is_time = |node: &&mut Node<'_>| node.get_ref().as_str().and_then(parse_duration_us).is_some();
    match (kind, resolve(path, typed)) {
        (Some(FaultKind::SlowDisk), Some("strength")) if values_in(value).iter().any(is_time) => Some("latency_us"),
        (Some(FaultKind::Delay | FaultKind::SlowDns), Some("latency_us")) => Some("strength"),
        (Some(kind), None) if kind.strength_unit().is_some() && is_same_field(typed, "strength") => Some("strength"),
        (_, None) => values_in(value).iter().find_map(|node| resolve_by_value(path, typed, node.get_ref().as_str()?)),
        (_, field) => field,
    }
}

/// Returns whether only its value shows that an entry is meant for the top level: the section takes its name, too.
fn is_of_top_level(path: &str, typed: &str, value: &DeValue<'_>) -> bool {
    match (path, typed) {
        ("", _) => false,
        ("racks" | "regions", "steps") => value.get(0).is_some_and(|first| first.get_ref().is_table()),
        (_, "faults") => value.get(0).is_some_and(|first| first.get_ref().is_table()),
        ("racks" | "regions", _) => !value.is_array() && !value.is_str() && resolve("", typed).is_some(),
        _ => false,
    }
}

impl<'a> Reader<'a> {
    fn of_document(text: &'a str) -> Result<Reader<'a>, toml::de::Error> {
        let table = DeTable::parse(text)?;
        Ok(Reader::new(Spanned::new(table.span(), DeValue::Table(table.into_inner())), ""))
    }

    /// Creates the reader of `root`, which is the section at `path`.
    fn new(mut root: Node<'a>, path: &str) -> Reader<'a> {
        let mut reader = Reader {
            root: root.clone(),
            errors: Vec::new(),
            dropped: Vec::new(),
            numbers: BTreeMap::new(),
            renamed: BTreeMap::new(),
            homes: BTreeMap::new(),
        };
        reader.normalize(&mut root, path);
        Reader { root, ..reader }
    }

    /// Puts a number in place of each value with a unit. The tree only borrows digits, so they move to `storage`.
    fn with_numbers(mut self, storage: &'a mut BTreeMap<usize, String>) -> Reader<'a> {
        storage.append(&mut self.numbers);
        for node in values_in(&mut self.root) {
            if let Some(digits) = storage.get(&node.span().start) {
                *node.get_mut() = DeValue::parse(digits).expect("a number").into_inner();
            }
        }
        self
    }

    /// Rewrites the value at `path` into the one spelling that serde accepts.
    fn normalize(&mut self, node: &mut Node<'_>, path: &str) {
        let offset = node.span().start;
        if path == "steps" && node.get_ref().is_str() {
            let entry = (Spanned::new(node.span(), "do".into()), node.clone());
            *node.get_mut() = DeValue::Table([entry].into_iter().collect());
        }
        match node.get_mut() {
            DeValue::String(text) if !VERBATIM.contains(&path) => *text = text.to_ascii_lowercase().into(),
            DeValue::Array(items) => items.iter_mut().for_each(|item| self.normalize(item, path)),
            DeValue::Table(table) => self.normalize_table(table, offset, path),
            _ => {}
        }
    }

    fn normalize_table(&mut self, table: &mut DeTable<'_>, table_offset: usize, path: &str) {
        let kind = kind_in(table).filter(|_| path == "faults");
        for (key, mut value) in std::mem::take(table) {
            let offset = key.span().start;
            let typed = key.get_ref().to_ascii_lowercase();
            if is_of_top_level(path, &typed, value.get_ref()) {
                self.errors.push((offset, format!("`{typed}` belongs {AT_THE_TOP}")));
                self.dropped.push((table_offset, typed));
                continue;
            }
            let field = field_of(path, kind, &typed, &mut value);
            match field {
                Some(field) => self.renamed.extend((field != typed && kind.is_none()).then_some((field, offset))),
                None => self.homes.extend(home_of(path, &typed).map(|home| (offset, home))),
            }
            let name = field.unwrap_or(&typed);
            let is_list = ["racks", "regions"].contains(&path) || LISTS.contains(&(path, name));
            if is_list && !value.get_ref().is_array() {
                value = Spanned::new(value.span(), DeValue::Array([value].into_iter().collect()));
            }
            self.normalize(&mut value, format!("{path}.{name}").trim_start_matches('.'));
            let unit = if name == "strength" { kind.and_then(FaultKind::strength_unit) } else { field };
            let errors_before = self.errors.len();
            if let Some(unit) = unit.and_then(time_unit) {
                values_in(&mut value).into_iter().for_each(|node| self.convert(node, &typed, name, unit));
            } else if let Some(field) = field {
                let is_permille = field == "strength" && kind.is_some_and(FaultKind::has_permille_strength);
                let field = if is_permille { "permille" } else { field };
                values_in(&mut value).into_iter().for_each(|node| self.convert_quantity(node, &typed, field));
            }
            if self.errors.len() > errors_before {
                self.dropped.push((table_offset, name.into()));
                continue;
            }
            if table.insert(Spanned::new(key.span(), name.to_string().into()), value).is_some() {
                self.errors.push((offset, format!("duplicate key `{name}`")));
            }
        }
    }

    /// Converts one value of the duration `field`, whose name is `typed`, to the unit of that field.
    fn convert(&mut self, node: &Node<'_>, typed: &str, field: &str, (unit, unit_us): (&str, u64)) {
        let offset = node.span().start;
        let typed_unit = time_unit(typed).map(|(word, _)| word).or((typed == field).then_some(unit));
        let text = match (node.get_ref(), typed_unit) {
            (DeValue::String(text), _) => text.to_string(),
            (DeValue::Integer(number), _) if typed_unit == Some(unit) || number.as_str() == "0" => return,
            (DeValue::Integer(number), Some(word)) => format!("{number}{word}"),
            (DeValue::Float(number), Some(word)) => format!("{number}{word}"),
            (DeValue::Integer(_) | DeValue::Float(_), None) => {
                let what = format!("`{typed}` needs a unit, such as \"5s\"; `{field}` takes a number of {unit}");
                return self.errors.push((offset, what));
            }
            _ => return,
        };
        match parse_duration_us(&text).filter(|us| us % unit_us == 0) {
            Some(us) => _ = self.numbers.insert(offset, (us / unit_us).to_string()),
            None => {
                let what = format!("`{typed}` must be a whole number of {unit}, such as \"5s\"");
                self.errors.push((offset, what));
            }
        }
    }

    /// Converts a size, a percentage or a Boolean to the number that `field` takes.
    fn convert_quantity(&mut self, node: &Node<'_>, typed: &str, field: &str) {
        let is_switch = || KnobSpec::default().fields().iter().any(|it| it.name == field && it.takes == Some(0..=1));
        let number = match (node.get_ref(), field.split('_').find_map(Unit::of_word)) {
            (DeValue::String(text), Some(unit)) => unit.parse(text),
            (DeValue::Boolean(is_on), Some(Unit::PartsOf(whole))) => Ok(whole * u64::from(*is_on)),
            (DeValue::Boolean(is_on), None) if is_switch() => Ok(u64::from(*is_on)),
            _ => return,
        };
        match number {
            Ok(number) => _ = self.numbers.insert(node.span().start, number.to_string()),
            Err(expected) => self.errors.push((node.span().start, format!("`{typed}` must be {expected}"))),
        }
    }

    fn offset_of_step(&self, index: usize) -> usize {
        self.root.get_ref().get("steps").and_then(|steps| steps.get_ref().get(index)).map_or(0, |it| it.span().start)
    }

    fn offset_in_sequence(&self, index: usize) -> Option<usize> {
        let operator = self.root.get_ref().get("server")?.get_ref().get("operator")?;
        Some(operator.get_ref().get("sequence")?.get_ref().get(index)?.span().start)
    }

    /// Adds an empty `[server.operator]`, which an operator's steps imply.
    fn add_operator(&mut self) {
        let span = self.root.span();
        let DeValue::Table(root) = self.root.get_mut() else { return };
        add_omitted(root, DeTable::parse("server.operator = {}").expect("it is TOML").into_inner(), &span);
        self.calm_server();
    }

    /// Fills in what depends on the `text`, or on other fields.
    fn complete(&self, mut scenario: Scenario, text: &str) -> Scenario {
        let mut position = (0, 1);
        for (index, step) in scenario.steps.iter_mut().enumerate() {
            let offset = self.offset_of_step(index).max(position.0);
            position = (offset, position.1 + line_at(&text[position.0..], offset - position.0) - 1);
            step.line.get_or_insert(position.1);
        }
        let length = self.root.get_ref().get("phases").and_then(|phases| phases.get_ref().get("faults_ms"));
        if length.is_none() && !scenario.steps.is_empty() && scenario.operator().is_none() {
            scenario.fit_phase_to_steps();
        }
        let of_faults = scenario.faults.iter().flatten().flat_map(|fault| &fault.name);
        let names = Vec::from_iter(scenario.racks.keys().chain(of_faults).cloned());
        for fault in scenario.faults.iter_mut().flatten() {
            fault.expand_interval(scenario.phases.faults_ms.min);
            fault.resolve_majorities(|name| names.iter().any(|known| known == name));
        }
        scenario
    }

    /// Replaces a valid `workload.preset` by those of its fields that the workload omits.
    fn expand_preset(&mut self) {
        let DeValue::Table(root) = self.root.get_mut() else { return };
        let Some(DeValue::Table(workload)) = root.get_mut("workload").map(Spanned::get_mut) else { return };
        let Some(name) = workload.get("preset").cloned() else { return };
        let Ok(preset) = Preset::deserialize(ValueDeserializer::from(name.clone())) else { return };
        workload.remove("preset");
        add_omitted(workload, DeTable::parse(preset.fields()).expect("a preset is TOML").into_inner(), &name.span());
    }

    /// Beside steps, `[server]` draws no obstacles unless it asks for them: they would change what the steps get. Nor
    /// does it add a crash to the start that ends a timed fault.
    fn calm_server(&mut self) {
        const CALM: &str = "dead_address_permille = 0\nfirewall_permille = 0\ninterrupted_starts_permille = 0\n\
            drills_permille = 0\ndisaster_permille = 0\nmemory_budget_bytes = 8388608";
        let span = self.root.span();
        let DeValue::Table(root) = self.root.get_mut() else { return };
        let faults = root.get("faults").and_then(|faults| faults.get_ref().as_array());
        let is_timed = |fault: &Spanned<DeValue<'_>>| fault.get_ref().get("per_minute").is_none();
        let has_timed_faults = faults.is_some_and(|faults| !faults.is_empty() && faults.iter().all(is_timed));
        let defaults = match root.contains_key("steps") {
            true => CALM,
            false if has_timed_faults && !root.contains_key("only") => "interrupted_starts_permille = 0",
            false => return,
        };
        if let Some(DeValue::Table(server)) = root.get_mut("server").map(Spanned::get_mut) {
            add_omitted(server, DeTable::parse(defaults).expect("it is TOML").into_inner(), &span);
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
            // A field may be missing because it was misspelled, misplaced or dropped.
            let is_known = |(table, field): &(usize, String)| {
                (*table == span.start || span == self.root.span()) && is_like(field, missing)
            };
            if !self.dropped.iter().any(is_known) {
                let home = self.homes.get(&span.start).filter(|_| error.message().starts_with("unknown field"));
                let home = home.map_or(String::new(), |home| format!("{home}; "));
                self.errors.push((span.start, home + error.message()));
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
            "strength" => &["latency_us"],
            "kind" => &["server", "program"],
            _ => &[],
        };
        self.dropped.iter().any(|(table, dropped)| {
            let is_own = fault.is_some_and(|fault| fault.span().start == *table);
            let is_scenario_name = *table == self.root.span().start && is_like(dropped, Some("name"));
            // An error at `kind` also says that another field is required.
            let own_causes: &[&str] = match field {
                "kind" => &["kind", "duration_ms", "at_ms", "per_minute", "after", "every_ms"],
                "place" | "after" | "name" | "at_ms" | "per_minute" => &[field],
                _ => &["kind", field],
            };
            is_own && own_causes.iter().any(|cause| is_like(dropped, Some(cause)))
                || !is_scenario_name && causes.iter().any(|cause| is_like(dropped, Some(cause)))
        })
    }
}

/// Adds the `defaults` that `table` omits, as if they were written at `span`. A mix with `others` omits nothing.
fn add_omitted<'a>(table: &mut DeTable<'a>, defaults: DeTable<'a>, span: &Range<usize>) {
    for (key, default) in defaults {
        let key = Spanned::new(span.clone(), key.into_inner());
        match (table.get_mut(&key).map(Spanned::get_mut), default.into_inner()) {
            (None, default) => _ = table.insert(key, Spanned::new(span.clone(), default)),
            (Some(DeValue::Table(own)), DeValue::Table(defaults)) if !own.contains_key("others") => {
                add_omitted(own, defaults, span);
            }
            _ => {}
        }
    }
}

fn is_like(typed: &str, field: Option<&str>) -> bool {
    field.is_some_and(|field| is_same_field(typed, field) || closest(typed, [field]).is_some())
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
