//! The measurements of phases, formatted as a table or as JSON.

use std::fmt;

use serde_json::{Value, json};

use super::options::Phase;
use crate::comparison::median;

/// Named measurements, in the order in which they are printed. Names include their units.
#[derive(Debug, Default)]
pub struct Figures(Vec<(String, f64)>);

impl Figures {
    /// Adds a figure, unless it could not be measured.
    pub fn with(mut self, name: &str, value: impl Into<Option<f64>>) -> Figures {
        self.0.extend(value.into().filter(|value| value.is_finite()).map(|value| (name.to_owned(), value)));
        self
    }

    /// Adds all of `other`, with `prefix` before their names.
    pub fn with_all(mut self, prefix: &str, other: Figures) -> Figures {
        self.0.extend(other.0.into_iter().map(|(name, value)| (format!("{prefix}{name}"), value)));
        self
    }

    pub fn get(&self, name: &str) -> Option<f64> {
        self.0.iter().find(|figure| figure.0 == name).map(|figure| figure.1)
    }

    /// Returns the median of each figure that all rounds have, but the sum of failures, which a median would hide.
    pub fn of_rounds(rounds: &[Figures]) -> Figures {
        rounds[0].0.iter().fold(Figures::default(), |all, (name, _)| {
            let values: Option<Vec<f64>> = rounds.iter().map(|round| round.get(name)).collect();
            let is_failure = name.ends_with("failed") || name.ends_with("missing");
            all.with(name, values.map(|values| if is_failure { values.iter().sum() } else { median(values) }))
        })
    }
}

fn rounded(value: f64) -> String {
    let decimals = if value.fract() == 0.0 || value >= 100.0 { 0 } else { 2 };
    format!("{value:.decimals$}")
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: Vec<String> = self.0.iter().map(|(name, value)| format!("{name}={}", rounded(*value))).collect();
        f.write_str(&all.join(" "))
    }
}

/// The figures of every phase on every cluster.
#[derive(Debug, Default)]
pub struct Results {
    pub(super) servers: Vec<(&'static str, Vec<(Phase, Figures)>)>,
}

impl Results {
    /// Returns a JSON object with an array of phases for each cluster.
    pub fn json(&self) -> Value {
        let phase = |(phase, figures): &(Phase, Figures)| {
            let mut object: Value = figures.0.iter().cloned().collect();
            object["phase"] = json!(phase.to_string());
            object
        };
        self.servers.iter().map(|(server, phases)| (*server, phases.iter().map(phase).collect::<Value>())).collect()
    }
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((_, first)) = self.servers.first() else { return Ok(()) };
        write!(f, "{:44}", "")?;
        self.servers.iter().try_for_each(|(server, _)| write!(f, "{server:>10}"))?;
        writeln!(f, "{}", if self.servers.len() == 2 { "     ratio" } else { "" })?;
        for (index, (phase, figures)) in first.iter().enumerate() {
            for (name, _) in &figures.0 {
                write!(f, "{phase:<10}{name:<34}")?;
                let values: Vec<_> = self.servers.iter().map(|(_, phases)| phases[index].1.get(name)).collect();
                values.iter().try_for_each(|value| write!(f, "{:>10}", value.map_or("-".to_owned(), rounded)))?;
                match values[..] {
                    [Some(ours), Some(theirs)] if theirs > 0.0 => writeln!(f, "{:>10.3}", ours / theirs)?,
                    _ => writeln!(f)?,
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_give_medians_but_keep_every_failure() {
        let round = |(p99, failed): (f64, f64)| Figures::default().with("p99_ms", p99).with("failed", failed);
        let rounds = [(9.0, 4.0), (1.0, 0.0), (2.5, 0.0)].map(round);
        assert_eq!(Figures::of_rounds(&rounds).to_string(), "p99_ms=2.50 failed=4");
    }
}
