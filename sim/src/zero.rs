//! The one clock that people read. It counts from the end of the warm-up, as `at` does in a scenario. Events, JSON and
//! files count from the start of the run.

use std::str::FromStr;

use crate::history::{MS, Nanos};
use crate::scenario::parse_duration_us;

/// The time of a run at which its scenario's clock shows 0. It is a whole number of milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Zero(pub Nanos);

/// A time as it is printed, such as `3.408s` or `-1.5s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScenarioTime {
    us: i128,
}

impl Zero {
    /// Formats the millisecond in which a time of the run lies, such as `1.5s`, `-0.25s` or `20m`.
    pub fn time(self, at: Nanos) -> String {
        let (sign, ms) = signed(at / MS, self.0 / MS);
        format!("{sign}{}", spell_ms(ms))
    }

    /// Formats a time of the run to the microsecond, such as `1.500250s`.
    pub fn exact(self, at: Nanos) -> String {
        let (sign, us) = signed(at / 1_000, self.0 / 1_000);
        format!("{sign}{}.{:06}s", us / 1_000_000, us % 1_000_000)
    }

    /// Returns the millisecond of the run in which `time` lies, or 0 if that is before its start.
    pub fn run_ms(self, time: ScenarioTime) -> u64 {
        let us = (i128::from(self.0 / 1_000) + time.us).max(0);
        u64::try_from(us / 1_000).unwrap_or(u64::MAX)
    }
}

fn signed(value: u64, zero: u64) -> (&'static str, u64) {
    (if value < zero { "-" } else { "" }, value.abs_diff(zero))
}

fn spell_ms(ms: u64) -> String {
    match (ms / 60_000, ms % 60_000) {
        (0..5, _) => {}
        (minutes, 0) => return format!("{minutes}m"),
        (minutes, rest) => return format!("{minutes}m{}", spell_ms(rest)),
    }
    let seconds = format!("{}.{:03}", ms / 1_000, ms % 1_000);
    format!("{}s", seconds.trim_end_matches('0').trim_end_matches('.'))
}

impl FromStr for ScenarioTime {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<ScenarioTime, Self::Err> {
        let (sign, length) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
        let us = if length == "0" { Some(0) } else { parse_duration_us(length) };
        let us = us.ok_or("expected a time with a unit, such as 3.408s, or -500ms in the warm-up")?;
        Ok(ScenarioTime { us: sign * i128::from(us) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::{below, nth};

    #[test]
    fn the_warm_up_is_negative() {
        let zero = Zero(2_000 * MS);
        let times = [0, 1_750, 2_000, 5_408, 1_202_000].map(|ms| zero.time(ms * MS + 7));
        assert_eq!(times, ["-2s", "-0.25s", "0s", "3.408s", "20m"]);
        assert_eq!([zero.exact(1_999_500_000), zero.exact(5_506_909_421)], ["-0.000500s", "3.506909s"]);
    }

    #[test]
    fn every_printed_time_can_be_pasted() {
        for seed in 0..2_000 {
            let zero = Zero(below(nth(seed, 0), 10_000) * MS);
            let at = below(nth(seed, 1), if seed % 2 == 0 { 20_000 } else { 4_000_000 } * MS);
            for text in [zero.time(at), zero.exact(at)] {
                assert_eq!(text.parse().map(|time| zero.run_ms(time)), Ok(at / MS), "{text}");
            }
        }
        assert!("3408".parse::<ScenarioTime>().is_err(), "a number alone could be a time of the run");
    }
}
