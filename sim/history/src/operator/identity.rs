//! The checker `identity`: a process outside the cluster neither stops a member nor takes its place.
//!
//! - A member that runs when its clone boots does not exit, and the clone serves nobody.
//! - If the member was down, or a fault stopped any member before the two had met, either may stay. Once they have met,
//!   only one serves.
//! - No member exits because a new cluster has reused a host of another.

use detcd_sim::check::{Finding, Source};
use detcd_sim::finding;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;

use super::seen::{ClusterNumber, MEETING_TIME, Seen};

#[derive(Default)]
pub(super) struct Identity {
    twins: Option<Twins>,
    /// The two clusters that list one host.
    share_host: Option<[ClusterNumber; 2]>,
}

/// A member and its clone.
#[derive(Clone, Copy)]
pub(super) struct Twins {
    pub cluster: ClusterNumber,
    original: MachineId,
    pub clone: MachineId,
    /// When the disk was copied.
    pub taken_at: Nanos,
    /// When they will have met. `None` while the operator keeps the original down.
    meet_at: Option<Nanos>,
    /// The one that must stay, once that is decided.
    keeper: Option<MachineId>,
}

impl Identity {
    /// Notes that a fault has stopped or released a member. Returns the twins if that may have kept them from meeting:
    /// the clone may then have served in the member's place, as a rolled-back disk does.
    pub fn note_fault(&mut self, now: Nanos) -> Option<Twins> {
        let twins = self.twins.as_mut().filter(|twins| twins.meet_at.is_none_or(|at| now < at))?;
        twins.meet_at = twins.meet_at.map(|_| now + MEETING_TIME);
        twins.keeper = None;
        Some(*twins)
    }

    pub fn observe(&mut self, now: Nanos, seen: &Seen) -> Result<(), Finding> {
        match *seen {
            Seen::Cloned { cluster, original, clone, taken_at, is_original_down } => {
                let meet_at = (!is_original_down).then_some(now + MEETING_TIME);
                let keeper = (!is_original_down).then_some(original);
                self.twins = Some(Twins { cluster, original, clone, taken_at, meet_at, keeper });
            }
            Seen::HostReused { cluster, former } => self.share_host = Some([cluster, former]),
            Seen::Reunited { .. } => *self = Identity::default(),
            Seen::Returned => {
                if let Some(twins) = self.twins.as_mut().filter(|twins| twins.meet_at.is_none_or(|at| now < at)) {
                    twins.meet_at = Some(now + MEETING_TIME);
                }
            }
            Seen::Wrote { machine, sent_at: asked_at, .. } | Seen::Read { machine, asked_at, .. } => {
                return self.twins.as_mut().map_or(Ok(()), |twins| twins.check_service(machine, asked_at));
            }
            Seen::Exited { cluster, machine, ref error } => {
                let fact = if self.share_host.is_some_and(|clusters| clusters.contains(&cluster)) {
                    "its cluster has a quorum that the other one does not list"
                } else if self.twins.is_some_and(|twins| twins.has_met(now) && twins.keeper == Some(machine)) {
                    "it has what its member has acknowledged"
                } else {
                    return Ok(());
                };
                return Err(finding!("exited: {error}").although(Source::History, fact).by(machine));
            }
            _ => {}
        }
        Ok(())
    }
}

impl Twins {
    fn has_met(&self, at: Nanos) -> bool {
        self.meet_at.is_some_and(|meet_at| at >= meet_at)
    }

    fn check_service(&mut self, machine: MachineId, asked_at: Nanos) -> Result<(), Finding> {
        if !self.has_met(asked_at) || ![self.original, self.clone].contains(&machine) {
            return Ok(());
        }
        let keeper = *self.keeper.get_or_insert(machine);
        if keeper == machine {
            return Ok(());
        }
        let fact = format!("it has run beside {keeper}, which is the same member, and has what that has acknowledged");
        Err(finding!("serves clients").although(Source::History, fact).by(machine).about(keeper))
    }
}
