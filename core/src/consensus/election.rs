//! Deterministic election timeouts. raft-rs takes them from the thread's random generator; here they are a function of
//! (seed, node, boot, term, campaign number), so that runs are reproducible. The campaign number is needed because
//! pre-vote leaves the term unchanged, and two members with equal timeouts would otherwise collide forever.

use crate::seed;
use crate::types::{NodeId, Term};

/// The source of one member's randomized election timeouts.
pub(super) struct ElectionTimeouts {
    seed: u64,
    node: NodeId,
    boot: u64,
    campaign: u64,
    ticks_min: usize,
    /// The last timeout, cached with its term and campaign number.
    last: (Term, u64, usize),
    /// The number of ticks for which the election timer stays paused.
    paused_ticks: usize,
}

/// The longest pause of the election timer after a vote has become durable, in election timeouts.
const PAUSE_ELECTION_TIMEOUTS_MAX: usize = 8;

impl ElectionTimeouts {
    /// Creates the source for one incarnation. Timeouts are at least `ticks_min` and less than twice that.
    pub(super) fn new(seed: u64, node: NodeId, boot: u64, ticks_min: usize) -> ElectionTimeouts {
        let mut timeouts =
            ElectionTimeouts { seed, node, boot, campaign: 0, ticks_min, last: (Term(0), 0, 0), paused_ticks: 0 };
        timeouts.last.2 = timeouts.draw(Term(0));
        timeouts
    }

    /// Records the start of a campaign, so that the next timeout is drawn afresh.
    pub(super) fn campaigned(&mut self) {
        self.campaign += 1;
    }

    /// Advances the pause of the election timer by one tick, and returns whether the timer is paused.
    ///
    /// A vote, including a candidate's own, is valid only once it is durable. If an fsync took longer than an election
    /// timeout on every member, each campaign would time out before any vote arrived. So the timer pauses during this
    /// member's fsync. A candidate then waits twice that long for the others, which may have earlier writes to finish.
    pub(super) fn tick_pause(&mut self, is_vote_durable: bool, is_candidate: bool) -> bool {
        if !is_vote_durable {
            self.paused_ticks = (self.paused_ticks + 2).min(PAUSE_ELECTION_TIMEOUTS_MAX * self.ticks_min);
            return true;
        }
        self.paused_ticks = if is_candidate { self.paused_ticks.saturating_sub(1) } else { 0 };
        self.paused_ticks > 0
    }

    /// Returns the election timeout, in ticks, for `term` and the current campaign.
    pub(super) fn ticks(&mut self, term: Term) -> usize {
        if (self.last.0, self.last.1) != (term, self.campaign) {
            self.last = (term, self.campaign, self.draw(term));
        }
        self.last.2
    }

    fn draw(&self, term: Term) -> usize {
        let key = [self.node.0, self.boot, term.0, self.campaign];
        let extra = seed::draw_below(self.seed, &key, self.ticks_min as u64);
        self.ticks_min + usize::try_from(extra).expect("below a usize")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_differ_between_campaigns_and_stay_in_bounds() {
        let mut timeouts = ElectionTimeouts::new(1, NodeId(1), 1, 10);
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..100 {
            let ticks = timeouts.ticks(Term(4));
            assert!((10..20).contains(&ticks));
            seen.insert(ticks);
            timeouts.campaigned();
        }
        assert!(seen.len() >= 8, "{seen:?}");
    }

    #[test]
    fn a_candidate_waits_for_votes_in_proportion_to_the_fsync_of_its_own() {
        let mut timeouts = ElectionTimeouts::new(1, NodeId(1), 1, 10);
        let still = |timeouts: &mut ElectionTimeouts| (0..).take_while(|_| timeouts.tick_pause(true, true)).count();
        assert_eq!(still(&mut timeouts), 0, "its disk is fast");
        assert!((0..20).all(|_| timeouts.tick_pause(false, true)));
        assert_eq!(still(&mut timeouts), 39);
        assert!((0..1_000).all(|_| timeouts.tick_pause(false, true)));
        assert_eq!(still(&mut timeouts), 79, "nobody waits for ever");
        assert!(timeouts.tick_pause(false, false));
        assert!(!timeouts.tick_pause(true, false), "who has voted for another one waits for nobody");
    }
}
