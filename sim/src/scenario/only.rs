//! The `[only]` section, with which a shrunk scenario selects part of the plan of one seed.

use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Selects some of the operations and faults that one seed plans. The seed of the run then decides only the run-time
/// randomness: delays, message losses and election timeouts.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Only {
    /// The seed from which the plan is drawn. It is written in quotes because a TOML integer cannot hold every `u64`.
    #[serde(serialize_with = "quote", deserialize_with = "unquote")]
    pub seed: u64,
    /// The IDs of the operations to keep.
    pub operations: BTreeSet<u64>,
    /// The IDs of the faults to keep.
    pub faults: BTreeSet<u64>,
    /// How much time is cut from the start of the plan. Whatever was planned earlier starts immediately.
    pub from_ms: u64,
    /// The time at which all faults end at the latest. No operation or fault starts after it.
    pub until_ms: u64,
}

fn quote<S: Serializer>(seed: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(seed)
}

fn unquote<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    String::deserialize(deserializer)?
        .parse()
        .map_err(|_| serde::de::Error::custom("`seed` must be an unsigned integer in quotes"))
}
