//! Ctrl-C: the first one lets long work end in order, and the second ends the process.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use signal_hook::consts::SIGINT;
use signal_hook::flag;

/// What a shell says of a process that Ctrl-C has ended.
pub const EXIT_INTERRUPTED: u8 = 130;

static HAS_COME: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// From here on, the first Ctrl-C is only noted. Where that cannot be had, it ends the process as before.
pub fn catch() {
    let second = flag::register_conditional_default(SIGINT, Arc::clone(&HAS_COME));
    let _ = second.and_then(|_| flag::register(SIGINT, Arc::clone(&HAS_COME)));
}

/// Whether there was one.
pub fn has_come() -> bool {
    HAS_COME.load(Ordering::Relaxed)
}
