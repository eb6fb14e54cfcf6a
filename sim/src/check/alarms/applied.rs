//! Follows the alarms in the newest store of a simulation, which settles each change whose outcome is unknown.
//!
//! * An alarm changes only for a request of its own that did not fail, or because a member has reached its quota.
//! * An acknowledged change has happened, unless the alarm was in that state already.

use detcd_core::StoreView;
use detcd_core::types::NodeId;

use super::{Alarm, AlarmsCheck, NOMEMORY, NOSPACE, show};
use crate::check::cluster_model::ClusterModel;
use crate::check::{Excuse, Finding, Source};
use crate::history::Nanos;

impl AlarmsCheck {
    /// Returns whether the stores tell the state of `alarm`. A member may raise and clear NOMEMORY within one step.
    pub(super) fn is_followed(&self, alarm: Alarm) -> bool {
        self.is_simulated && !(alarm.0 == NOMEMORY && self.has_low_memory)
    }

    /// Takes the alarms from a step that is the first to apply so many `entries`.
    pub(super) fn follow(
        &mut self,
        now: Nanos,
        entries: u64,
        view: &StoreView,
        cluster: &ClusterModel,
    ) -> Result<(), Finding> {
        if self.alarms.is_empty() && !self.has_quota {
            return Ok(());
        }
        let active: Vec<Alarm> = view.alarms().iter().map(|it| (it.alarm, it.member_id)).collect();
        active.iter().for_each(|alarm| _ = self.known(*alarm));
        let followed: Vec<Alarm> = self.alarms.keys().copied().filter(|alarm| self.is_followed(*alarm)).collect();
        for alarm in followed {
            let (is_on, raises_itself) = (active.contains(&alarm), alarm.0 == NOSPACE && self.has_quota);
            let known = self.known(alarm);
            let has_changed = is_on != known.on_since.is_some();
            let may_rise = raises_itself || known.activations.causes.may_apply();
            let may_have_returned = entries > 1 && may_rise && known.deactivations.causes.may_apply();
            if has_changed || may_have_returned {
                (known.on_since, known.off_since) = (is_on.then_some(now + 1), (!is_on).then_some(now + 1));
            }
            if !has_changed {
                self.excuses.count_if(may_have_returned, Excuse::AlarmChangedBack);
                continue;
            }
            let changes = known.changes(is_on);
            changes.applied_at = Some(now);
            if is_on && raises_itself {
                if !changes.causes.may_apply() {
                    self.check_quota(alarm, view, cluster)?;
                }
            } else if !changes.causes.apply() {
                let (alarm, how) = (show(alarm, &self.members), if is_on { "raised" } else { "cleared" });
                return Err(finding!("the alarm {alarm} was {how}, which no request explains"));
            }
        }
        Ok(())
    }

    /// Checks a NOSPACE alarm that no client has asked for.
    fn check_quota(&mut self, alarm: Alarm, view: &StoreView, cluster: &ClusterModel) -> Result<(), Finding> {
        let quota_bytes = cluster.member(NodeId(alarm.1)).and_then(|it| it.config.as_ref()).map(|it| it.quota_bytes);
        let is_reached = quota_bytes.zip(self.quota_use.as_ref()).is_some_and(|(bytes, it)| it.may_reach(bytes, view));
        self.excuses.count(Excuse::NoSpace);
        if is_reached || self.resources.as_ref().is_some_and(|it| it.may_have_raised_nospace) {
            return Ok(());
        }
        Err(finding!("the alarm {} was raised", show(alarm, &self.members))
            .but(Source::State, "the store is not near that quota"))
    }

    /// Checks the response to a change that was invoked at `from`.
    pub(super) fn check_change(
        &mut self,
        from: Nanos,
        alarm: Alarm,
        activates: bool,
        is_ok: bool,
    ) -> Result<(), Finding> {
        if !self.is_followed(alarm) {
            return Ok(());
        }
        let known = self.known(alarm);
        let other_since = if activates { known.off_since } else { known.on_since };
        let changes = known.changes(activates);
        let what = if !is_ok {
            (!changes.causes.denied()).then_some("was applied, but failed")
        } else {
            _ = if changes.applied_at >= Some(from) { changes.causes.acknowledged() } else { changes.causes.denied() };
            other_since.is_some_and(|since| since <= from).then_some("was acknowledged, but not applied")
        };
        what.map_or(Ok(()), |what| Err(finding!("a change of the alarm {} ", show(alarm, &self.members)).then(what)))
    }
}
