//! A part of what one seed plans: what is left of a failing run that was shrunk.

use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Some operations and faults of one seed. The seed of a run then decides its luck alone: delays, losses, elections.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Only {
    /// The seed that draws everything else. In quotes: TOML has no room for all seeds.
    #[serde(serialize_with = "quote", deserialize_with = "unquote")]
    pub seed: u64,
    /// The operations that stay, by their numbers.
    pub operations: BTreeSet<u64>,
    /// The faults that stay, by their numbers.
    pub faults: BTreeSet<u64>,
    /// So much of the beginning is cut out; what was planned in it comes at once.
    pub from_ms: u64,
    /// Faults end here at the latest, and nothing starts later.
    pub until_ms: u64,
}

fn quote<S: Serializer>(seed: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(seed)
}

fn unquote<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(|_| serde::de::Error::custom("a seed is a number in quotes"))
}
