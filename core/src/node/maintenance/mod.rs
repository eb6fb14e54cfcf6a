//! The proposals that a member makes without a client.

pub(crate) mod attributes;
pub(crate) mod auto_compaction;
pub(crate) mod corruption_check;
pub(crate) mod leases;
pub(crate) mod memory;
pub(crate) mod quota;
pub(crate) mod sweep;
pub(crate) mod tokens;
pub(crate) mod version;
