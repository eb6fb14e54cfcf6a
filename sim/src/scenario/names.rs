//! The names of fields: which section has them, which unit they state, and which one a typo stands for.

use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor, value};

use super::quantity::Unit;
use super::{
    ArchiveSpec, ClockSpec, DiskSpec, Expect, FaultSpec, KnobSpec, LinkSpec, LockSpec, MemberSpec, Mix, NetworkSpec,
    Only, OperatorSpec, OverloadSpec, Phases, ProgramSpec, RealSpec, ReleaseSpec, Scenario, ServerSpec, Step, UserSpec,
    WorkloadSpec,
};

/// The words for units of time in the names of fields, each with its length in microseconds.
const TIME_UNITS: [(&str, u64); 6] =
    [("us", 1), ("ms", 1_000), ("s", 1_000_000), ("sec", 1_000_000), ("secs", 1_000_000), ("seconds", 1_000_000)];
/// The other units that people put into names.
const OTHER_UNITS: [&str; 11] =
    ["bytes", "kbytes", "mbytes", "gbytes", "bit", "kbit", "mbit", "gbit", "permille", "ppm", "ppb"];

/// Returns the path and the fields of each section. The path of the top level is empty.
pub fn sections() -> [(&'static str, &'static [&'static str]); 23] {
    [
        ("", fields_of::<Scenario>()),
        ("phases", fields_of::<Phases>()),
        ("server", fields_of::<ServerSpec>()),
        ("server.operator", fields_of::<OperatorSpec>()),
        ("server.overload", fields_of::<OverloadSpec>()),
        ("program", fields_of::<ProgramSpec>()),
        ("real", fields_of::<RealSpec>()),
        ("releases", fields_of::<ReleaseSpec>()),
        ("members", fields_of::<MemberSpec>()),
        ("users", fields_of::<UserSpec>()),
        ("archive", fields_of::<ArchiveSpec>()),
        ("network", fields_of::<NetworkSpec>()),
        ("links", fields_of::<LinkSpec>()),
        ("disk", fields_of::<DiskSpec>()),
        ("clock", fields_of::<ClockSpec>()),
        ("knobs", fields_of::<KnobSpec>()),
        ("workload", fields_of::<WorkloadSpec>()),
        ("workload.mix", fields_of::<Mix>()),
        ("workload.locks", fields_of::<LockSpec>()),
        ("faults", fields_of::<FaultSpec>()),
        ("expect", fields_of::<Expect>()),
        ("only", fields_of::<Only>()),
        ("steps", fields_of::<Step>()),
    ]
}

/// Returns the names, aliases included, that serde accepts for the fields of `T`.
fn fields_of<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut fields = FieldNames(&[]);
    let _ = T::deserialize(&mut fields);
    fields.0
}

/// A deserializer that has no data, and only records which fields it is asked for.
struct FieldNames(&'static [&'static str]);

impl<'de> Deserializer<'de> for &mut FieldNames {
    type Error = value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, value::Error> {
        Err(value::Error::custom("no data"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, value::Error> {
        self.0 = fields;
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

/// Returns the unit of time that `name` states, as a word and in microseconds.
pub(super) fn time_unit(name: &str) -> Option<(&'static str, u64)> {
    TIME_UNITS.into_iter().find(|(unit, _)| name.split('_').any(|word| word == *unit))
}

/// Returns whether two names of fields differ at most in case and in their unit of time.
pub fn is_same_field(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(str::to_ascii_lowercase);
    let is_no_unit = |word: &&str| time_unit(word).is_none();
    one.split('_').filter(is_no_unit).eq(other.split('_').filter(is_no_unit))
}

/// Returns the field of the section at `path` that `typed` is a name of.
pub(super) fn resolve(path: &str, typed: &str) -> Option<&'static str> {
    let (_, fields) = sections().into_iter().find(|(section, _)| *section == path)?;
    let typed = match path {
        "expect" => typed.strip_suffix("_min").filter(|rest| !rest.ends_with("_max")).unwrap_or(typed),
        "knobs" if let Some((knob, ..)) = super::levels::knob_flags().find(|it| it.1 == typed.replace('_', "-")) => {
            knob
        }
        "disk" if is_same_field(typed, "latency") => "sync",
        _ => typed,
    };
    let exact = fields.iter().find(|field| **field == typed);
    exact.or_else(|| fields.iter().find(|field| time_unit(field).is_some() && is_same_field(field, typed))).copied()
}

/// Returns the field that `typed` names without its unit, if `value` states such a unit: `loss = "3%"`.
pub(super) fn resolve_by_value(path: &str, typed: &str, value: &str) -> Option<&'static str> {
    let (_, fields) = sections().into_iter().find(|(section, _)| *section == path)?;
    let is_no_unit = |word: &&str| Unit::of_word(word).is_none_or(|unit| unit.parse(value).is_err());
    fields.iter().copied().find(|field| field.split('_').filter(is_no_unit).eq(typed.split('_')))
}

/// Says where a field belongs that the section at `path` does not have, if another one has it.
pub(super) fn home_of(path: &str, typed: &str) -> Option<String> {
    if ["", "phases", "workload"].contains(&path) && is_same_field(typed, "duration") {
        return Some(format!("`{typed}` belongs in `[[faults]]`, and the length of a run is `phases.faults_ms`"));
    }
    if path == "steps" {
        return resolve("faults", typed).map(|_| "a fault is all in `do`, such as \"delay m1 by 50ms for 5s\"".into());
    }
    let homes = sections().into_iter().filter(|(other, _)| *other != "steps" && resolve(other, typed).is_some());
    let homes = Vec::from_iter(homes.map(|(other, _)| match other {
        "" => AT_THE_TOP.to_string(),
        "faults" | "links" => format!("in `[[{other}]]`"),
        _ => format!("in `[{other}]`"),
    }));
    (!homes.is_empty()).then(|| format!("`{typed}` belongs {}", homes.join(" or ")))
}

/// Where the fields of the top level go.
pub(super) const AT_THE_TOP: &str = "above the first section header";

/// Returns the candidate that `typed` is a misspelling of, unless there is none or it is ambiguous. It never differs
/// from `typed` in a unit, a number or a whole word such as `max`, because such advice would change the meaning.
pub fn closest<'a>(typed: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let mut close = Vec::from_iter(candidates.into_iter().filter_map(|name| Some((typos(typed, name)?, name))));
    close.sort_unstable();
    close.dedup();
    let (fewest, name) = *close.first()?;
    close.get(1).is_none_or(|(next, _)| *next > fewest).then_some(name)
}

/// Returns the few `candidates` that are most like `typed`, by their words and then by their letters.
pub fn nearest<'a>(typed: &str, candidates: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    let stems = Vec::from_iter(typed.split(['_', '-']).filter_map(|word| word.get(..word.len().clamp(3, 5))));
    let mut names = Vec::from_iter(candidates);
    names.sort_by_cached_key(|name| {
        let missing_stems = stems.iter().filter(|stem| !name.contains(**stem)).count();
        (missing_stems, strsim::damerau_levenshtein(typed, name))
    });
    names.truncate(4);
    names
}

/// Counts the typos that turn `name` into `typed`. An omitted unit and another order of the words count as one.
fn typos(typed: &str, name: &str) -> Option<usize> {
    let [mut typed, mut name] = [typed, name].map(|text| Vec::from_iter(text.split(['_', '-', ' '])));
    if typed.concat() == name.concat() {
        return Some(0);
    }
    let lacks_unit = typed.len() < name.len();
    name.retain(|word| !(lacks_unit && is_unit(word)));
    let in_words: Option<usize> = typed.iter().zip(&name).map(|(typed, word)| typos_in_word(typed, word)).sum();
    typed.sort_unstable();
    name.sort_unstable();
    let count = in_words.filter(|_| typed.len() == name.len()).or((typed == name).then_some(1))?;
    Some(count + usize::from(lacks_unit))
}

fn typos_in_word(typed: &str, word: &str) -> Option<usize> {
    let has_own_meaning = typed.len() <= 2
        || is_unit(typed)
        || ["min", "max"].contains(&typed)
        || typed.contains(|it: char| it.is_ascii_digit())
        || typed.len().abs_diff(word.len()) > 1;
    let allowed = if has_own_meaning { 0 } else { typed.len().div_ceil(4) };
    Some(strsim::damerau_levenshtein(typed, word)).filter(|count| *count <= allowed)
}

fn is_unit(word: &str) -> bool {
    time_unit(word).is_some() || OTHER_UNITS.contains(&word)
}

#[cfg(test)]
mod tests;
