//! The simulated network between machines: latency, bandwidth, message loss, duplication and partitions.

mod topology;

pub use topology::Topology;

use detcd_core::NodeStatus;
use detcd_core::types::NodeId;

use crate::machine::MachineId;
use crate::prng::{Domain, Position, Prng, below, nth, permille};
use crate::scenario::FaultKind;

/// A duplicate arrives after the original by at most this multiple of the original's latency.
const DUPLICATE_DELAY_FACTOR: u64 = 100;
/// A message is dropped if its link would need longer than this to transmit it and those before it.
const QUEUE_NS_MAX: u64 = 10_000_000_000;
/// A link that loses this many more messages than the rest of the network is as bad as a `loss` fault.
const LOSSY_PERMILLE: u64 = 250;
/// Linux's minimum TCP retransmission timeout. It doubles up to four times.
pub const RTO_NS: u64 = 200_000_000;

/// The latency distribution and the failure probabilities of a link. They are drawn before the run starts.
#[derive(Clone, Copy, Debug)]
pub struct LinkOdds {
    /// The minimum latency.
    pub delay_min_ns: u64,
    /// The maximum random latency that is added to every message.
    pub delay_spread_ns: u64,
    /// Out of 1,000 messages, how many have tail latency.
    pub tail_permille: u64,
    /// The maximum additional latency of a message that has tail latency.
    pub tail_ns: u64,
    /// Out of 1,000 messages, how many are lost.
    pub loss_permille: u64,
    /// Out of 1,000 messages, how many are duplicated.
    pub duplicate_permille: u64,
    /// The bandwidth in kbit/s, or `None` if it is unlimited.
    pub bandwidth_kbit: Option<u64>,
}

impl LinkOdds {
    /// Maps the random number `draw` to a latency.
    pub fn delay_ns(&self, draw: u64) -> u64 {
        let is_in_tail = permille(nth(draw, 0), self.tail_permille);
        let tail = if is_in_tail { below(nth(draw, 1), self.tail_ns) } else { 0 };
        let jitter = below(nth(draw, 2), self.delay_spread_ns);
        self.delay_min_ns + jitter + tail
    }

    /// Returns the longest time that a message or its duplicate can be in flight if faults add up to `extra_ns` of
    /// latency.
    pub fn message_life_ns(&self, extra_ns: u64) -> u64 {
        let first_ns = self.delay_min_ns + self.delay_spread_ns + self.tail_ns + extra_ns;
        if self.duplicate_permille == 0 { first_ns } else { first_ns * (1 + DUPLICATE_DELAY_FACTOR) }
    }
}

/// What the network did to one peer message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageFate {
    /// Whether the message was dropped when it was sent.
    pub lost: bool,
    /// Whether the message was duplicated.
    pub doubled: bool,
    /// The latency of the message, without the time that it waits for bandwidth.
    pub delay_ns: u64,
}

/// The state of all directed links between the machines.
#[derive(Debug)]
pub struct Network {
    /// The PRNG that decides loss, duplication and latency.
    pub weather: Prng,
    odds: Vec<LinkOdds>,
    /// The loss rate of the links for which the scenario sets none of their own.
    usual_loss_permille: u64,
    machines: usize,
    /// For each link, when it will have transmitted all that is queued.
    busy_until: Vec<u64>,
    /// For each link, how many faults cut it now.
    cuts: Vec<u32>,
    positions: Vec<Position>,
    /// For each link, what the active `loss` and `delay` faults add.
    impairments: Vec<Impairment>,
    hits: Vec<LinkHits>,
    activities: Vec<Activity>,
}

/// What the member on a machine does. That decides whether a fault on one of its links can have an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// It has no process, so nobody would get a message.
    Down,
    /// It follows a leader. Two followers exchange nothing but the keepalives of their connections.
    Following,
    /// It leads, campaigns or looks for a leader.
    Active,
}

impl Activity {
    /// Returns the activity of a running member.
    pub fn of(status: &NodeStatus) -> Activity {
        if [NodeId(0), status.member].contains(&status.leader) { Activity::Active } else { Activity::Following }
    }
}

/// How many messages on a link have met a fault.
#[derive(Clone, Copy, Debug, Default)]
struct LinkHits {
    blocked: u64,
    lost: u64,
    delayed: u64,
}

/// Additional loss and latency on a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Impairment {
    /// Out of 1,000 messages, how many more are lost.
    pub loss_permille: u64,
    /// The maximum additional latency.
    pub delay_ns: u64,
}

impl Network {
    /// Creates a network in which no link is cut.
    pub fn new(prng: Prng, topology: &Topology) -> Network {
        let network = Network::of_links(prng, topology.between.iter().flatten().copied().collect());
        Network { usual_loss_permille: topology.usual_loss_permille, ..network }
    }

    /// Creates a network from a square matrix of links, with one row for each sender.
    pub fn of_links(prng: Prng, odds: Vec<LinkOdds>) -> Network {
        let machines = odds.len().isqrt();
        Network {
            weather: prng,
            odds,
            usual_loss_permille: 0,
            machines,
            busy_until: vec![0; machines * machines],
            cuts: vec![0; machines * machines],
            positions: vec![Position::default(); machines * machines],
            impairments: vec![Impairment::default(); machines * machines],
            hits: vec![LinkHits::default(); machines * machines],
            activities: vec![Activity::Down; machines],
        }
    }

    /// Limits the bandwidth of the link from `from` to `to`.
    #[doc(hidden)]
    pub fn limit_bandwidth(&mut self, from: MachineId, to: MachineId, kbit: u64) {
        let link = self.link(from, to);
        self.odds[link].bandwidth_kbit = Some(kbit);
    }

    fn link(&self, from: MachineId, to: MachineId) -> usize {
        from.place() * self.machines + to.place()
    }

    /// Decides whether a message that is sent at `now` is lost or duplicated, and its latency. Also returns the
    /// message's index among those sent on this link in this millisecond.
    pub fn fate(&mut self, from: MachineId, to: MachineId, now: u64) -> (MessageFate, u64) {
        let link = self.link(from, to);
        let ms = now / 1_000_000;
        let position = self.positions[link].next(ms);
        let draw = self.weather.draw(Domain::Message, &[from.word(), to.word(), ms, position]);
        let lost = permille(nth(draw, 3), self.odds[link].loss_permille + self.impairments[link].loss_permille);
        let doubled = permille(nth(draw, 4), self.odds[link].duplicate_permille);
        let extra = below(nth(draw, 5), self.impairments[link].delay_ns);
        if self.is_in_use(from, to) && self.cuts[link] == 0 {
            self.hits[link].lost += u64::from(lost && !permille(nth(draw, 3), self.odds[link].loss_permille));
            self.hits[link].delayed += u64::from(extra > 0 && !lost);
        }
        (MessageFate { lost, doubled, delay_ns: self.odds[link].delay_ns(draw) + extra }, position)
    }

    /// Queues a message of `bytes` on a link. Returns how long it takes until it has been transmitted, or `None` if the
    /// queue is full. A link that is cut queues nothing.
    pub fn enqueue(&mut self, from: MachineId, to: MachineId, now: u64, bytes: u64) -> Option<u64> {
        if self.is_cut(from, to) {
            return Some(0);
        }
        let link = self.link(from, to);
        let done_at = self.transmitted_at(from, to, now, bytes);
        (done_at - now <= QUEUE_NS_MAX).then(|| {
            self.busy_until[link] = done_at;
            done_at - now
        })
    }

    fn transmitted_at(&self, from: MachineId, to: MachineId, now: u64, bytes: u64) -> u64 {
        let link = self.link(from, to);
        let takes_ns = self.odds[link].bandwidth_kbit.map_or(0, |kbit| bytes.saturating_mul(8_000_000) / kbit);
        self.busy_until[link].max(now).saturating_add(takes_ns)
    }

    /// Returns the latency of a TCP segment of `bytes`. TCP turns loss into the delay of retransmissions.
    pub fn segment_delay_ns(&mut self, from: MachineId, to: MachineId, now: u64, bytes: u64) -> u64 {
        let link = self.link(from, to);
        self.busy_until[link] = self.transmitted_at(from, to, now, bytes);
        let mut waited_ns = self.busy_until[link] - now;
        for retries in 0.. {
            let (fate, _) = self.fate(from, to, now);
            if !fate.lost || retries > 8 {
                return waited_ns + fate.delay_ns;
            }
            waited_ns += RTO_NS << retries.min(4);
        }
        unreachable!("the loop returns")
    }

    /// Returns how long after the original the duplicate of a message arrives: at most 100 times the original's
    /// latency.
    pub fn echo_delay_ns(&self, from: MachineId, to: MachineId, now: u64, fate: MessageFate) -> u64 {
        let words = [from.word(), to.word(), now, fate.delay_ns];
        below(self.weather.draw(Domain::Message, &words), fate.delay_ns * DUPLICATE_DELAY_FACTOR)
    }

    /// Returns whether the link from `from` to `to` is currently cut.
    pub fn is_cut(&self, from: MachineId, to: MachineId) -> bool {
        self.cuts[self.link(from, to)] > 0
    }

    /// Like [`Network::is_cut`], for a message that is on its way. It counts as an effect of the cut.
    pub fn blocks(&mut self, from: MachineId, to: MachineId) -> bool {
        let link = self.link(from, to);
        self.hits[link].blocked += u64::from(self.cuts[link] > 0 && self.is_in_use(from, to));
        self.cuts[link] > 0
    }

    /// Notes what the member on `machine` does now.
    pub fn set_activity(&mut self, machine: MachineId, activity: Activity) {
        self.activities.get_mut(machine.place()).into_iter().for_each(|known| *known = activity);
    }

    fn is_in_use(&self, from: MachineId, to: MachineId) -> bool {
        let ends = [from, to].map(|machine| self.activities[machine.place()]);
        ends.contains(&Activity::Active) && !ends.contains(&Activity::Down)
    }

    /// Returns how many messages from `from` to `to` have met a fault of this kind.
    pub fn hits(&self, kind: FaultKind, from: MachineId, to: MachineId) -> u64 {
        let hits = self.hits[self.link(from, to)];
        match kind {
            FaultKind::Loss => hits.lost,
            FaultKind::Delay => hits.delayed,
            _ if kind.cuts_links() => hits.blocked,
            _ => 0,
        }
    }

    /// Returns whether the link from `from` to `to` is neither cut nor much lossier than the rest of the network.
    pub fn is_usable(&self, from: MachineId, to: MachineId) -> bool {
        let loss_permille = self.odds[self.link(from, to)].loss_permille;
        !self.is_cut(from, to) && loss_permille < self.usual_loss_permille + LOSSY_PERMILLE
    }

    /// Cuts the link from `from` to `to`. Cuts are counted, so overlapping partitions work.
    pub fn cut(&mut self, from: MachineId, to: MachineId) {
        let link = self.link(from, to);
        self.cuts[link] += 1;
    }

    /// Undoes one [`Network::cut`] of the link from `from` to `to`.
    ///
    /// # Panics
    /// If the link is not cut.
    pub fn mend(&mut self, from: MachineId, to: MachineId) {
        let link = self.link(from, to);
        self.cuts[link] = self.cuts[link].checked_sub(1).expect("what is mended was cut");
    }

    /// Cuts each of the directed `links`, or undoes one cut of each.
    ///
    /// # Panics
    /// If a cut is undone on a link that is not cut.
    pub fn set_cut(&mut self, links: &[(MachineId, MachineId)], is_cut: bool) {
        for &(from, to) in links {
            if is_cut { self.cut(from, to) } else { self.mend(from, to) }
        }
    }

    /// Replaces the impairments of all links. Each of `active` applies to the links to and from one machine, or to all
    /// links if that is `None`. They add up where they overlap.
    pub fn impair(&mut self, active: impl Iterator<Item = (Option<MachineId>, Impairment)>) {
        self.impairments.fill(Impairment::default());
        for (machine, added) in active {
            for (link, sum) in self.impairments.iter_mut().enumerate() {
                if machine.is_none_or(|machine| [link / self.machines, link % self.machines].contains(&machine.place()))
                {
                    sum.loss_permille += added.loss_permille;
                    sum.delay_ns += added.delay_ns;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{M1, M2, M3};

    const ODDS: LinkOdds = LinkOdds {
        delay_min_ns: 1_000,
        delay_spread_ns: 9_000,
        tail_permille: 10,
        tail_ns: 1_000_000,
        loss_permille: 50,
        duplicate_permille: 20,
        bandwidth_kbit: None,
    };

    fn network() -> Network {
        Network::of_links(Prng::new(3), vec![ODDS; 9])
    }

    #[test]
    fn a_fate_depends_on_link_millisecond_and_position_only() {
        let mut one = network();
        let mut other = network();
        other.fate(M2, M3, 4_000_000);
        other.fate(M1, M2, 4_999_999);
        assert_eq!(one.fate(M1, M2, 5_000_000), other.fate(M1, M2, 5_900_000));
        assert_eq!(one.fate(M1, M2, 5_000_001), other.fate(M1, M2, 5_900_000));
        assert_ne!(one.fate(M1, M2, 6_000_000), one.fate(M2, M1, 6_000_000));
    }

    #[test]
    fn loss_duplication_and_delay_follow_their_odds() {
        let mut network = network();
        let fates: Vec<MessageFate> = (0..20_000).map(|ms| network.fate(M1, M2, ms * 1_000_000).0).collect();
        let count = |test: fn(&MessageFate) -> bool| fates.iter().filter(|fate| test(fate)).count();
        assert!((800..1_200).contains(&count(|fate| fate.lost)));
        assert!((300..500).contains(&count(|fate| fate.doubled)));
        assert!((150..250).contains(&count(|fate| fate.delay_ns > 10_000)));
        assert!(fates.iter().all(|fate| (1_000..1_010_000).contains(&fate.delay_ns)));
    }

    #[test]
    fn a_link_that_two_faults_cut_is_whole_after_both() {
        let mut network = network();
        network.cut(M1, M2);
        network.cut(M1, M2);
        network.mend(M1, M2);
        assert!(network.is_cut(M1, M2));
        assert!(!network.is_cut(M2, M1));
        network.mend(M1, M2);
        assert!(!network.is_cut(M1, M2));
    }
}
