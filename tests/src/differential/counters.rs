//! Counts how often each request option was used, and how often it succeeded. An option that never succeeded has not
//! really been compared.

use std::collections::BTreeMap;
use std::fmt;

use super::step::Refusal;

/// How often an option was used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Use {
    /// The number of requests that used the option.
    pub asked: u64,
    /// The number of those in which it had a visible effect, or at least caused no error.
    pub succeeded: u64,
}

/// How often each option was used, and how often each error was returned.
#[derive(Clone, Debug)]
pub struct Counters {
    options: BTreeMap<String, Use>,
    refusals: BTreeMap<String, u64>,
}

impl Counters {
    /// Creates a counter at zero for each of `options`.
    pub(super) fn new(options: impl IntoIterator<Item = String>) -> Counters {
        let options = options.into_iter().map(|name| (name, Use::default())).collect();
        Counters { options, refusals: BTreeMap::new() }
    }

    /// Counts one use of an option.
    pub(super) fn count(&mut self, option: &str, success: bool) {
        self.asked(option);
        if success {
            self.succeeded(option);
        }
    }

    /// Counts one use, whose success is not known yet.
    pub(super) fn asked(&mut self, option: &str) {
        self.option(option).asked += 1;
    }

    /// Counts the success of a use that was counted before.
    pub(super) fn succeeded(&mut self, option: &str) {
        self.option(option).succeeded += 1;
    }

    fn option(&mut self, name: &str) -> &mut Use {
        self.options.get_mut(name).unwrap_or_else(|| panic!("the option {name:?} is not declared"))
    }

    /// Counts an error response.
    pub(super) fn refused(&mut self, refusal: &Refusal) {
        *self.refusals.entry(format!("{:?}: {}", refusal.code, refusal.text)).or_default() += 1;
    }

    /// The options that were never used with success.
    pub fn unused(&self) -> Vec<&str> {
        self.options.iter().filter(|(_, used)| used.succeeded == 0).map(|(name, _)| name.as_str()).collect()
    }

    /// Returns how often each error was returned, by `Code: text`.
    pub fn refusals(&self) -> &BTreeMap<String, u64> {
        &self.refusals
    }
}

impl fmt::Display for Counters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:>8} {:>8}  option", "asked", "success")?;
        for (name, used) in &self.options {
            writeln!(f, "{:>8} {:>8}  {name}", used.asked, used.succeeded)?;
        }
        writeln!(f, "{:>8}  refusal", "times")?;
        self.refusals.iter().try_for_each(|(text, times)| writeln!(f, "{times:>8}  {text}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_without_success_is_reported() {
        let mut counters = Counters::new(["limit".to_owned(), "sort".to_owned()]);
        counters.count("limit", true);
        counters.count("sort", false);
        assert_eq!(counters.unused(), ["sort"]);
        assert!(counters.to_string().contains("1        0  sort"), "{counters}");
    }
}
