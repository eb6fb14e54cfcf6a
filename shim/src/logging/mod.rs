//! The format and outputs of the log, and the texts that several layers write to it.

pub(crate) mod advice;
pub(crate) mod audit;
pub mod log_format;
pub mod log_outputs;
pub(crate) mod log_rotation;
pub(crate) mod progress;
pub(crate) mod request_text;

use std::time::Duration;

use detcd_core::types::NodeId;
use detcd_core::{Instant, StoreView};

/// Logs a line at most `$lines` times per second from this place in the code. The next line that is logged has the
/// number of suppressed ones in its field `more`. The fields of a suppressed line are not evaluated.
///
/// The arguments are a level and those of its `tracing` macro, or a closure that logs the line and takes `more`.
macro_rules! limited {
    ($lines:literal, $level:ident, $($line:tt)+) => {
        $crate::logging::limited!($lines, |more: Option<u64>| tracing::$level!(more, $($line)+))
    };
    ($lines:literal, $log:expr) => {{
        static LIMITER: $crate::os::log_rate_limit::LogRateLimiter =
            $crate::os::log_rate_limit::LogRateLimiter::new($lines);
        LIMITER.log($log)
    }};
}

pub(crate) use limited;

/// A lasting condition, which is logged when it changes and every 30 seconds.
#[derive(Default)]
pub(crate) struct Repeated(Option<(String, Instant)>);

impl Repeated {
    /// Returns `text` if it should be logged now. `None` means that the condition has ended.
    pub fn due(&mut self, text: Option<String>, now: Instant) -> Option<String> {
        let recent = self.0.as_ref().filter(|(_, at)| now.since(*at) < Duration::from_secs(30));
        if recent.map(|(last, _)| last) == text.as_ref() {
            return None;
        }
        self.0 = text.clone().map(|text| (text, now));
        text
    }
}

/// Returns the name of a member, or `None` if it has not published one or is not in the cluster.
pub fn name_of(view: &StoreView, id: NodeId) -> Option<&str> {
    view.members().find(|member| member.id == id.0).map(|member| member.name.as_str()).filter(|name| !name.is_empty())
}
