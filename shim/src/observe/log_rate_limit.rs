//! Log lines that may be worth one now and then, and not thousands.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use detcd_core::Instant;

/// Between two lines about one thing.
const EVERY: Duration = Duration::from_secs(1);

/// Lets one through in a second, and counts what it keeps back.
#[derive(Debug, Default)]
pub struct Seldom(Mutex<(Option<Instant>, u64)>);

impl Seldom {
    /// How many were kept back since the last line, if this one may be written.
    pub fn ask(&self, now: Instant) -> Option<u64> {
        let mut told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if told.0.is_some_and(|last| now.since(last) < EVERY) {
            told.1 += 1;
            return None;
        }
        Some(std::mem::replace(&mut *told, (Some(now), 0)).1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_in_a_second_tells_how_many_were_kept_back() {
        let (seldom, second) = (Seldom::default(), 1_000_000_000);
        let ask = |nanos| seldom.ask(Instant::from_nanos(nanos));
        assert_eq!([ask(0), ask(1), ask(second - 1), ask(second)], [Some(0), None, None, Some(2)]);
        assert_eq!([ask(second + 1), ask(5 * second)], [None, Some(1)]);
    }
}
