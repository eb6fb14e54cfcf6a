//! Keeps the values of a tool's store in temporary files, so that the tool needs no more memory than a member.

use super::builder::{Builder, Choice};
use super::new_file::replace_records;
use crate::config::NodeConfig;
use crate::state_machine::store::Store;
use crate::state_machine::value_file::SPOOLED_NUMBERS;

/// Moves values of `store` to the spool of [`NodeConfig::value_disk`], while that is due.
///
/// # Errors
/// Returns why the spool cannot take them.
pub(crate) fn spool(config: &NodeConfig, store: &mut Store) -> Result<(), String> {
    while let Some(disk) = &config.value_disk
        && let Some(kept_bytes) = super::due(config, store, 0)
    {
        let mut builder = Builder::new(None);
        let considered = builder.take_oldest(&store.mvcc, Choice::new(config, kept_bytes));
        let mut records = Vec::new();
        if !builder.is_empty() {
            let (bytes, encoded) = builder.finish();
            let last = store.mvcc.history.files.numbers().next_back();
            let number = last.map_or(0, |last| last + 1).max(SPOOLED_NUMBERS);
            records = encoded.into_records(number, Some(disk.spool(bytes)?));
        }
        replace_records(&mut store.mvcc, considered, records.into_iter());
    }
    Ok(())
}
