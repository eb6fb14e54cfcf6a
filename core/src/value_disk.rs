//! How code outside a step reads the values that are in value files. The driver supplies the implementation.
//!
//! A step never calls [`ValueReader::read`]: it issues disk actions. But a response, a watch event or a backup is
//! encoded on another thread, at any later time, and reads what it needs there.

use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use crate::types::Revision;

/// The value files of one data directory.
pub trait ValueDisk: Debug + Send + Sync + RefUnwindSafe + UnwindSafe {
    /// Returns a reader for `file`, which need not exist yet. A step calls this, so it must do no I/O.
    ///
    /// The reader must keep working after the node has removed the file, because older views still refer to it.
    fn open(&self, file: &str) -> Arc<dyn ValueReader>;

    /// Keeps `bytes` in a temporary file, for a tool that loads a store. A node never calls this.
    ///
    /// # Errors
    /// Returns why they cannot be stored.
    fn spool(&self, bytes: Vec<u8>) -> Result<Arc<dyn ValueReader>, String>;
}

/// Blocking access to one value file.
pub trait ValueReader: Debug + Send + Sync + RefUnwindSafe + UnwindSafe {
    /// Reads `len` bytes at `offset`, or fewer at the end of the file.
    ///
    /// # Errors
    /// Returns the operating system's message.
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, String>;

    /// Called after the value at this revision and sub-revision could not be read or verified. A running member's
    /// driver passes that on as [`crate::Input::Unreadable`].
    fn report(&self, _revision: Revision, _sub: u32) {}
}
