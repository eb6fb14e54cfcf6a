//! Reads backups, archives and the directories of stopped members, and creates a data directory from them.

pub(crate) mod examined;
pub(crate) mod newest;
pub(crate) mod point_in_time;
pub mod restore;
pub(crate) mod source_term;
mod target_dir;
