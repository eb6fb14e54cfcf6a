//! The faults that follow a user's program: they begin when it is ready, and hit the watches, leases and locks that it
//! has.

use std::cell::RefCell;
use std::rc::Rc;

use detcd_sim::history::Nanos;
use detcd_sim::prng::nth;
use detcd_sim::scenario::{FaultKind, When};

use super::strike::StrikeTask;
use super::{Nemesis, is_demanded};
use crate::check::Encounters;
use crate::event::{Encounter, Event};
use crate::host::executor::spawn;
use crate::host::world::{MS, SECOND, sleep};

/// The longest TTL, in seconds, that a `lease-expiry` lets run out. A longer lease is revoked.
const REAL_TTL_S_MAX: i64 = 5;
/// The least time between two faults that wait for the same state. Many are overdue if the program reaches it late.
const SPACING: Nanos = 3 * SECOND;
/// How often a fault is tried if it misses, or finds no leader.
pub(super) const ATTEMPTS: u64 = 4;
/// How long each attempt waits for its target and a leader.
pub(super) const TARGET_WITHIN: Nanos = 10 * SECOND;
/// How long a `lease-expiry` waits for other faults to end, because they may mask its consequences.
const CALM_WITHIN: Nanos = 3 * SECOND;
/// How much longer than planned a fault keeps watches cut while none of their keys changes.
const CHANGE_WITHIN: Nanos = 3 * SECOND;

#[derive(Default)]
pub(crate) struct Followed {
    pub encounters: Rc<RefCell<Encounters>>,
    /// Whether every TTL runs out, because the program relies on its clock.
    pub has_real_ttl: bool,
}

impl Nemesis {
    /// Begins the fault phase, `delay` later than planned. Returns false if the program has already cancelled it.
    pub fn begin(self: &Rc<Self>, delay: Nanos) -> bool {
        if self.is_healed() {
            return false;
        }
        self.delay.set(Some(delay));
        self.driver.borrow_mut().begin(delay);
        self.timers_changed.notify_one();
        When::OF_PROGRAMS.into_iter().for_each(|when| spawn(Rc::clone(self).follow(when)));
        true
    }

    /// Returns for how long the program ran after its fault phase, before it asked for the faults to end.
    pub fn outlasted(&self) -> Nanos {
        let until = self.healed_at.get().unwrap_or(self.world().now());
        // A real TTL may run out after the phase.
        let is_over = self.schedule().active().all(|strike| is_demanded(&strike.fault));
        self.heal_at().filter(|_| is_over).map_or(0, |at| until.saturating_sub(at.max(self.expired_at.get())))
    }

    /// Tells the record of the program which strikes have had their effect on the members.
    pub fn confirm_effects(&self) {
        self.program.encounters.borrow_mut().confirm(|number| self.schedule().is_met(number, &**self.world()));
    }

    /// Returns by how much the fault phase is later than planned, once it has begun.
    pub fn delay(&self) -> Option<Nanos> {
        self.delay.get()
    }

    /// Returns the end of a program's fault phase, once that has begun.
    fn heal_at(&self) -> Option<Nanos> {
        self.delay.get().map(|delay| self.world().plan.heal_at + delay)
    }

    pub fn is_healed(&self) -> bool {
        self.healed_at.get().is_some()
    }

    fn is_program_in(&self, when: When) -> bool {
        match when {
            When::Watch => self.world().tap.has_watches(),
            _ => self.program.encounters.borrow().leases().choose(when, 0).is_some(),
        }
    }

    /// Tells the schedule whenever the program is in the state `when`.
    async fn follow(self: Rc<Self>, when: When) {
        let world = self.world();
        while self.schedule().awaits_events() && Some(world.now()) < self.heal_at() {
            if let Some(leader) = world.leader()
                && self.schedule().is_due(when, world.now())
                && self.is_program_in(when)
            {
                self.driver.borrow_mut().notify(when, leader, world.now());
                self.timers_changed.notify_one();
                sleep(SPACING).await;
            }
            sleep(20 * MS).await;
        }
    }

    /// Waits for a leader and for `condition`. Returns false if it has given up.
    pub(super) async fn wait_for_leader(&self, condition: impl Fn() -> bool) -> bool {
        let world = self.world();
        let is_over = || self.is_healed() || world.leader().is_some() && condition();
        world.wait_until(world.now() + TARGET_WITHIN, is_over).await && !self.is_healed()
    }
}

impl StrikeTask {
    /// Returns the state of the program for which the fault has waited.
    pub(super) fn when(&self) -> Option<When> {
        let fault = Some(self.strike.fault).filter(|fault| !is_demanded(fault))?;
        self.world().plan.templates[fault.template()].when
    }

    /// Waits until a key of the watches that the fault has cut has changed. Without that, they have nothing to miss.
    pub(super) async fn hold_idle_watches(&self) {
        let nemesis = &self.nemesis;
        let world = self.world();
        let deadline = (world.now() + CHANGE_WITHIN).min(nemesis.heal_at().unwrap_or(0));
        let are_idle = || nemesis.program.encounters.borrow().has_cut_idle_watches(self.strike.number);
        world.wait_until(deadline, || nemesis.is_healed() || !are_idle()).await;
    }

    /// Ends one lease while it is in the state `when`. For [`When::Lease`], it ends one of each purpose.
    ///
    /// A short TTL runs out while keepalives are withheld, so that the holder's own clock agrees. A lease is revoked
    /// instead if that would take too long, or if the program stays in this state too briefly.
    pub(super) async fn expire_lease(&self, when: When) {
        let nemesis = &self.nemesis;
        let world = self.world();
        let Followed { encounters, has_real_ttl } = &nemesis.program;
        let key = (self.strike.number, None);
        let mut is_brief = false;
        let is_harmless = |kind| matches!(kind, FaultKind::LeaseExpiry | FaultKind::WithheldKeepalives);
        // A rival that is cut off cannot take over, and an error makes the holder stop by itself.
        let is_calm = || world.is_healthy() && nemesis.schedule().active().all(|it| is_harmless(it.fault.kind));
        world.wait_until(world.now() + CALM_WITHIN, is_calm).await;
        for attempt in 0..ATTEMPTS {
            let has_target = nemesis.wait_for_leader(|| nemesis.is_program_in(when)).await;
            let chosen = encounters.borrow().leases().choose(when, nth(self.strike.fault.draw, attempt));
            let is_in_phase = Some(world.now()) < nemesis.heal_at();
            let Some((id, ttl_s)) = chosen.filter(|_| has_target && is_in_phase) else { return };
            world.emit(Event::Encountered(Encounter::LeaseChosen(key.0, id)));
            if *has_real_ttl || ttl_s <= REAL_TTL_S_MAX && !is_brief {
                let began = world.now();
                world.tap.withhold(key, id);
                world
                    .wait_until(Nanos::MAX, || nemesis.is_healed() || !encounters.borrow().leases().is_in(id, when))
                    .await;
                world.tap.end(key);
                nemesis.expired_at.set(world.now());
                // A program that leaves later may be reacting to its keepalives, as it should.
                is_brief = world.now() - began < ttl_s as u64 * SECOND / 2;
            } else {
                let revoke = async |mut client: etcd_client::Client| client.lease_revoke(id).await.map(drop);
                let _ = nemesis.ask_leader(FaultKind::LeaseExpiry, revoke).await;
            }
            let has_more = when == When::Lease && encounters.borrow().leases().has_untested();
            if encounters.borrow().leases().has_expired_in(id, when) && !has_more {
                return;
            }
        }
    }
}
