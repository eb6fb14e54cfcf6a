//! Reports the progress of long work on stderr.

use std::io::{IsTerminal as _, Write as _, stderr};
use std::time::Duration;

use detcd_core::Instant;

use crate::os::host::Host;

/// The time before the first report and between two: on a terminal, where each replaces the last, and in a script.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(500);
pub(crate) const SCRIPT_INTERVAL: Duration = Duration::from_secs(30);

/// One phase of a command. A short one prints nothing.
pub(crate) struct Progress {
    host: Host,
    what: &'static str,
    done: u64,
    total: u64,
    shown_at: Instant,
    is_terminal: bool,
    is_shown: bool,
}

impl Progress {
    pub fn new(host: &Host, what: &'static str, total: u64) -> Progress {
        let (shown_at, is_terminal) = (host.now(), stderr().is_terminal());
        Progress { host: host.clone(), what, done: 0, total, shown_at, is_terminal, is_shown: false }
    }

    /// Adds work that is done, in the unit of the total.
    pub fn advance(&mut self, amount: u64) {
        self.done += amount;
        let interval = if self.is_terminal { TERMINAL_INTERVAL } else { SCRIPT_INTERVAL };
        if self.host.now().since(self.shown_at) >= interval {
            (self.shown_at, self.is_shown) = (self.host.now(), true);
            let (percent, end) = (self.done * 100 / self.total.max(1), if self.is_terminal { '\r' } else { '\n' });
            let _ = write!(stderr(), "{}: {} %{end}", self.what, percent.min(100));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_terminal && self.is_shown {
            let _ = write!(stderr(), "\x1b[K");
        }
    }
}
