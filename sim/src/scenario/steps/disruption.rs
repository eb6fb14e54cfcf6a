//! The steps that disrupt clients without a fault.

use detcd_core::api::Request;

use super::Command;

/// What a request of a step does to the other clients, beyond changing their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disruption {
    /// It fills the quota or raises an alarm, so that their requests are refused.
    Alarm,
    /// It discards revisions that they may still ask for.
    Compaction,
    /// It changes or occupies members, so that their calls may fail and their watches may break.
    Maintenance,
}

impl Disruption {
    pub(crate) fn of(command: &Command) -> Option<Disruption> {
        match command {
            Command::Fill { .. } | Command::About(_, Request::Alarm(_)) => Some(Disruption::Alarm),
            Command::Send(Request::Compact(_)) => Some(Disruption::Compaction),
            Command::Add { .. }
            | Command::About(..)
            | Command::Send(Request::Defragment(_))
            | Command::SendToAll(Request::Defragment(_)) => Some(Disruption::Maintenance),
            _ => None,
        }
    }
}
