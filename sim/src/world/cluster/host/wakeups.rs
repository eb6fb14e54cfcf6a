//! A member's wake-up timer. It fires when the node asked for it, unless a `late-wakeups` fault delays it.

/// The wake-up timer of a member. Scheduled events cannot be canceled, so a token identifies the valid one.
#[derive(Debug, Default)]
pub(in crate::world) struct Wakeups {
    /// When one is planned, and which of the planned ones counts.
    at: Option<u64>,
    token: u64,
    /// They come only at multiples of this, if it is not 0, until then.
    every_ns: u64,
    late_until: u64,
}

impl Wakeups {
    /// One is wanted at this time: when to plan it, and its token, if it is earlier than the one that is planned.
    pub fn plan(&mut self, at: u64) -> Option<(u64, u64)> {
        let at = if self.every_ns > 0 { at.next_multiple_of(self.every_ns) } else { at };
        if self.at.is_some_and(|planned| at >= planned) {
            return None;
        }
        self.at = Some(at);
        self.token += 1;
        Some((at, self.token))
    }

    /// One comes; says whether it counts.
    pub fn comes(&mut self, token: u64) -> bool {
        let counts = self.token == token;
        if counts {
            self.at = None;
        }
        counts
    }

    /// The next one is planned as if there were none.
    pub fn reschedule(&mut self) {
        self.at = None;
    }

    /// None of those that are planned counts any more.
    pub fn forget(&mut self) {
        self.at = None;
        self.token += 1;
    }

    /// From now on they come only so often, until then at least.
    pub fn delay(&mut self, every_ns: u64, until: u64) {
        self.every_ns = self.every_ns.max(every_ns);
        self.late_until = self.late_until.max(until);
    }

    /// They come in time again, unless another fault delays them. Says so.
    pub fn come_in_time(&mut self, now: u64) -> bool {
        let in_time = self.late_until <= now;
        if in_time {
            (self.every_ns, self.at) = (0, None);
        }
        in_time
    }
}
