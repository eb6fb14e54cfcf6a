//! Gives the previous release's core access to the simulator's value files.

use std::sync::Arc;

use detcd_core::value_disk as today;
use previous::value_disk::{ValueDisk, ValueReader};

/// Implements the previous release's traits with those of the current release.
#[derive(Debug)]
pub(crate) struct Adapter<T: ?Sized>(pub Arc<T>);

impl ValueDisk for Adapter<dyn today::ValueDisk> {
    fn open(&self, file: &str) -> Arc<dyn ValueReader> {
        Arc::new(Adapter(self.0.open(file)))
    }

    fn spool(&self, bytes: Vec<u8>) -> Result<Arc<dyn ValueReader>, String> {
        Ok(Arc::new(Adapter(self.0.spool(bytes)?)))
    }
}

impl ValueReader for Adapter<dyn today::ValueReader> {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, String> {
        self.0.read(offset, len)
    }
}
