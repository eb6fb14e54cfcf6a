//! The request size options shared by `detcd-load` and `detcd-load bench`.

/// The sizes of values, ranges and preload batches, and the number of watch streams.
#[derive(Clone, Debug, clap::Args)]
pub struct Shape {
    /// Size of each written value, in bytes.
    #[arg(long, default_value_t = 256, value_parser = value_bytes)]
    pub value_bytes: usize,
    /// Number of keys written per transaction during the preload.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=128))]
    pub preload_batch: u64,
    /// Number of keys that each `range` operation reads. Must not exceed `--key-space`.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub limit: u64,
    /// Number of watch streams to spread `--watchers` over.
    #[arg(
        long,
        default_value_t = 10,
        requires = "watchers",
        value_parser = clap::value_parser!(u32).range(1..=10_000)
    )]
    pub watch_streams: u32,
}

impl Shape {
    /// Checks that a range of `limit` keys fits into a key space of `key_space` keys.
    ///
    /// # Errors
    /// Fails if `limit` exceeds `key_space`.
    pub fn fits(&self, key_space: u64) -> Result<(), TooFewKeys> {
        if self.limit <= key_space { Ok(()) } else { Err(TooFewKeys { limit: self.limit, key_space }) }
    }
}

/// The error when `--limit` exceeds the key space, so that ranges would return fewer keys than requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("--limit: {limit} exceeds the key space of {key_space} keys; lower --limit or raise --key-space")]
pub struct TooFewKeys {
    /// The requested number of keys per range.
    pub limit: u64,
    /// The size of the key space.
    pub key_space: u64,
}

/// Parses the size of a value, which must fit into one request together with its key.
fn value_bytes(text: &str) -> Result<usize, String> {
    match text.parse::<usize>() {
        Ok(bytes) if bytes <= 1_500_000 => Ok(bytes),
        _ => Err("must be between 0 and 1500000, because requests are limited to 1.5 MiB".to_owned()),
    }
}
