//! Ctrl-C handling: the first SIGINT asks long-running work to stop cleanly, and the second terminates the process.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Once};

use signal_hook::consts::SIGINT;
use signal_hook::flag;

/// The conventional exit status of a process that was interrupted by SIGINT.
pub const EXIT_INTERRUPTED: u8 = 130;

static IS_REQUESTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Installs the SIGINT hook, so that the first Ctrl-C only sets the flag that [`is_requested`] returns. If the hook
/// cannot be installed, Ctrl-C keeps terminating the process.
pub fn catch() {
    // If the hooks were installed twice, the first Ctrl-C would count as the second and terminate the process.
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let second = flag::register_conditional_default(SIGINT, Arc::clone(&IS_REQUESTED));
        let _ = second.and_then(|_| flag::register(SIGINT, Arc::clone(&IS_REQUESTED)));
    });
}

/// Returns whether Ctrl-C has been pressed since [`catch`] was called.
pub fn is_requested() -> bool {
    IS_REQUESTED.load(Ordering::Relaxed)
}

/// Acts like the first Ctrl-C.
pub(crate) fn request() {
    IS_REQUESTED.store(true, Ordering::Relaxed);
}

// Former names, which keep working.
#[doc(hidden)]
pub use self::is_requested as has_come;
