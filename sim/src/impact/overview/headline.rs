//! Selects and words what a reader sees first: the largest incidents, and what has exceeded a bound.

use std::cmp::Reverse;

use super::incident::LENGTH_MIN;
use super::{Bucket, Incident, Outage, Overview, Series, State, duration};
use crate::history::{MS, Nanos};

const LISTED_MAX: usize = 3;
/// An incident that is this many times smaller than the largest is not listed.
const MINOR_FACTOR: u64 = 30;

/// An incident or an outage, in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Headline {
    /// When it began.
    pub from: Nanos,
    /// When it ended.
    pub to: Nanos,
    /// When it was, and how many operations suffered.
    pub title: String,
    /// Who suffered, why, and after which faults.
    pub lines: Vec<String>,
}

impl Overview {
    /// Returns the largest incidents in the order of time. `excess` is the message of an exceeded bound, or empty. What
    /// has exceeded it comes first.
    pub fn headlines(&self, excess: &str) -> Vec<Headline> {
        let focus = self.excess_interval(excess);
        let is_focus = |(from, to): (Nanos, Nanos)| focus.is_some_and(|focus| from < focus.1 && focus.0 < to);
        let largest = self.incidents.iter().map(Incident::suffered).max().unwrap_or(0);
        let is_notable = |it: &&Incident| is_focus(it.interval()) || it.suffered() * MINOR_FACTOR >= largest;
        let mut listed = Vec::from_iter(self.incidents.iter().filter(is_notable));
        listed.sort_by_key(|it| (!is_focus(it.interval()), Reverse(it.suffered())));
        listed.truncate(LISTED_MAX);
        listed.sort_by_key(|it| (!is_focus(it.interval()), it.start_ms));
        let mut headlines = Vec::from_iter(listed.into_iter().map(|incident| self.headline(incident)));
        // A tight bound may be exceeded by an outage that no incident names.
        let is_bounded = |it: &&Outage| focus == Some((it.from, it.to)) && it.is_bounded_by(excess);
        if let Some(outage) = self.outages.iter().find(is_bounded).filter(|outage| !outage.is_in_incident) {
            let title = format!("At {}, {}", self.zero().time(outage.from), outage.describe(outage.noun()));
            let (after, then) = self.faults_around(outage.from, outage.to);
            let lines = Vec::from_iter(sequence(&after, &then));
            headlines.insert(0, Headline { from: outage.from, to: outage.to, title, lines });
        }
        headlines
    }

    /// Returns the heading of `headlines`, which says how many incidents they omit.
    pub fn heading(&self, headlines: &[Headline]) -> String {
        let is_listed = |it: &&Incident| headlines.iter().any(|headline| (headline.from, headline.to) == it.interval());
        match (self.incidents.iter().filter(is_listed).count(), self.incidents.len()) {
            (_, 0) => "No incident".into(),
            (1, 1) => "Incident".into(),
            (listed, all) if listed == all => "Incidents".into(),
            (1, all) => format!("The largest of {all} incidents"),
            (listed, all) => format!("The {listed} largest of {all} incidents"),
        }
    }

    fn headline(&self, incident: &Incident) -> Headline {
        let Incident { operations, errors, slow, slowest_ms, .. } = *incident;
        let (from, to) = incident.interval();
        let mut counts = Vec::new();
        if errors > 0 {
            counts.push(format!("{errors} error{}", if errors == 1 { "" } else { "s" }));
        }
        if slow > 0 {
            counts.push(format!("{slow} slow (up to {})", duration(slowest_ms * MS)));
        }
        let share = match operations {
            1 => "the only operation".into(),
            _ => format!("{} % of {operations} operations", (incident.suffered() * 100 + operations / 2) / operations),
        };
        let when = format!("At {}, for {}", self.zero().time(from), duration(to - from));
        let lines = incident.causes.iter().cloned().chain(sequence(&incident.after, &incident.then)).collect();
        Headline { from, to, title: format!("{when}, {share} suffered: {}", counts.join(", ")), lines }
    }

    /// Returns the interval that has contributed most to an exceeded bound, given its message.
    pub fn excess_interval(&self, excess: &str) -> Option<(Nanos, Nanos)> {
        let mut outages = self.outages.iter().filter(|it| it.is_bounded_by(excess));
        let leader = |bucket: &Bucket| bucket.members.iter().find(|(_, it)| it.state == State::Leader).map(|it| *it.0);
        let first_leader = self.buckets.iter().find_map(leader);
        let count = |bucket: &Bucket, wanted: Series| -> u64 {
            bucket.latencies.iter().filter(|((series, _), _)| *series == wanted).map(|(_, count)| count).sum()
        };
        let weight: &dyn Fn(&Bucket) -> u64 = match excess.split(' ').next()? {
            "" => return None,
            "write_p99_ms" => &|bucket| bucket.worst_us[0],
            "read_p99_ms" => &|bucket| bucket.worst_us[1],
            "leader_changes" => &|bucket| u64::from(leader(bucket) != first_leader),
            "failed" => &|bucket| count(bucket, Series::Failed),
            "indeterminate" => &|bucket| count(bucket, Series::Indeterminate),
            "unsent" => &|bucket| bucket.offered.iter().sum::<u64>() - bucket.latencies.values().sum::<u64>(),
            "watch_lag_p99_ms" => &|bucket| bucket.members.values().map(|member| member.lag).max().unwrap_or(0),
            _ => return outages.next().map(|longest| (longest.from, longest.to)),
        };
        // The first election counts in no figure, nor does the bucket in which it ends.
        let is_served = |bucket: &Bucket| bucket.completed != [0, 0] && leader(bucket).is_some();
        let measured = (0..).zip(&self.buckets).skip_while(|(_, bucket)| !is_served(bucket));
        let (index, worst) = measured.min_by_key(|(_, bucket)| Reverse(weight(bucket)))?;
        let from = index * self.bucket_ns;
        let to = from + self.bucket_ns + worst.slowest_us() * 1_000;
        let outage = outages.find(|it| it.length() >= LENGTH_MIN && it.overlap(from, to) > 0);
        Some(outage.map_or((from, to), |it| (it.from, it.to)))
    }
}

fn sequence(after: &[String], then: &[String]) -> Option<String> {
    let earliest_first = Vec::from_iter(after.iter().rev().cloned());
    let parts = [("after", &earliest_first[..]), ("then", then)].into_iter().filter(|(_, labels)| !labels.is_empty());
    parts.map(|(word, labels)| format!("{word} {}", labels.join("; "))).reduce(|one, next| format!("{one}; {next}"))
}
