//! Election timeouts. raft-rs draws them from the thread's generator; here they are a function of
//! (seed, node, boot, term, campaign), so that runs repeat. Campaigns count too: equal pre-vote timeouts, with the
//! term unchanged, would let two members collide for ever.

use crate::seed;
use crate::types::{NodeId, Term};

/// The place of this member's draws.
pub(super) struct ElectionTimeouts {
    seed: u64,
    node: NodeId,
    boot: u64,
    campaign: u64,
    ticks_min: usize,
    /// What was drawn last, and for which term and campaign: it is asked for again and again.
    last: (Term, u64, usize),
    /// For how many ticks the clock of elections stands still yet.
    paused_ticks: usize,
}

/// The clock of elections stands still for so many election timeouts at most when a vote is durable.
const PAUSE_ELECTION_TIMEOUTS_MAX: usize = 8;

impl ElectionTimeouts {
    /// Draws for one life of a member: timeouts from `ticks_min` to just below twice that.
    pub(super) fn new(seed: u64, node: NodeId, boot: u64, ticks_min: usize) -> ElectionTimeouts {
        let mut timeouts =
            ElectionTimeouts { seed, node, boot, campaign: 0, ticks_min, last: (Term(0), 0, 0), paused_ticks: 0 };
        timeouts.last.2 = timeouts.draw(Term(0));
        timeouts
    }

    /// A campaign began; the next timeout is another one.
    pub(super) fn campaigned(&mut self) {
        self.campaign += 1;
    }

    /// A tick went by: whether the clock of elections stands still. A vote, a candidate's own, too, counts when it is
    /// durable. If that takes longer than an election timeout on every disk, and the clock goes on, each campaign is
    /// over before anybody has voted. So the clock waits for this member's disk; and a candidate's twice as long for
    /// those of the others, who may have something else to write first.
    pub(super) fn tick_pause(&mut self, is_vote_durable: bool, is_candidate: bool) -> bool {
        if !is_vote_durable {
            self.paused_ticks = (self.paused_ticks + 2).min(PAUSE_ELECTION_TIMEOUTS_MAX * self.ticks_min);
            return true;
        }
        self.paused_ticks = if is_candidate { self.paused_ticks.saturating_sub(1) } else { 0 };
        self.paused_ticks > 0
    }

    /// The election timeout in ticks that holds in `term` until the next campaign.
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
    fn a_candidate_waits_for_votes_in_proportion_to_what_its_own_took() {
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
