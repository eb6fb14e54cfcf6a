//! A member's wake-up timer. It fires when the node asked for it, unless a `late-wakeups` fault delays it.

/// The wake-up timer of a member. Scheduled events cannot be canceled, so a token identifies the valid one.
#[derive(Debug, Default)]
pub(in crate::world) struct Wakeups {
    /// The time and the token of the valid wakeup, if one is scheduled.
    at: Option<u64>,
    token: u64,
    /// Unless this is 0, wakeups fire only at multiples of it, until `late_until`.
    every_ns: u64,
    late_until: u64,
}

impl Wakeups {
    /// Requests a wakeup at `at`. Returns the time and the token to schedule, unless an earlier one is scheduled.
    pub fn plan(&mut self, at: u64) -> Option<(u64, u64)> {
        let at = if self.every_ns > 0 { at.next_multiple_of(self.every_ns) } else { at };
        if self.at.is_some_and(|planned| at >= planned) {
            return None;
        }
        self.at = Some(at);
        self.token += 1;
        Some((at, self.token))
    }

    /// Handles a wakeup that fires. Returns whether it is the valid one.
    pub fn comes(&mut self, token: u64) -> bool {
        let counts = self.token == token;
        if counts {
            self.at = None;
        }
        counts
    }

    /// Lets the next request replace the scheduled wakeup, even if it is later.
    pub fn reschedule(&mut self) {
        self.at = None;
    }

    /// Invalidates all scheduled wakeups.
    pub fn forget(&mut self) {
        self.at = None;
        self.token += 1;
    }

    /// Delays wakeups to multiples of `every_ns`, at least until `until`.
    pub fn delay(&mut self, every_ns: u64, until: u64) {
        self.every_ns = self.every_ns.max(every_ns);
        self.late_until = self.late_until.max(until);
    }

    /// Ends the delay, unless another fault lasts longer. Returns whether it has ended.
    pub fn come_in_time(&mut self, now: u64) -> bool {
        let in_time = self.late_until <= now;
        if in_time {
            (self.every_ns, self.at) = (0, None);
        }
        in_time
    }
}
