//! A fault once its target and its variant are known.

use super::{Episode, Links};
use crate::machine::MachineId;
use crate::scenario::{FaultKind, Variant};

/// A fault with its target: what a runner applies and reverts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Strike {
    /// Identifies the strike in the run.
    pub number: usize,
    /// The kind, strength and times.
    pub fault: Episode,
    /// The machine that was chosen.
    pub machine: MachineId,
    /// Whether the strike affects the whole cluster rather than `machine`.
    pub affects_all: bool,
    /// The links that a partition cuts.
    pub links: Links,
    /// The variant, if the kind has any.
    pub variant: Option<Variant>,
}

impl Strike {
    /// Returns the machine, or `None` if the strike affects the whole cluster.
    pub fn target(&self) -> Option<MachineId> {
        (!self.affects_all).then_some(self.machine)
    }

    /// Returns whether `machine` is a target.
    pub fn affects(&self, machine: MachineId) -> bool {
        self.affects_all || self.machine == machine
    }

    /// Returns the rate that a `clock-skew` gives its clock, in parts per million.
    pub fn clock_rate_ppm(&self) -> u64 {
        let skew_ppm = self.fault.strength * 1_000;
        if self.variant == Some(Variant::Slow) { 1_000_000 - skew_ppm } else { 1_000_000 + skew_ppm }
    }

    /// Returns whether the strike cuts the power of the members that it stops.
    pub fn cuts_power(&self) -> bool {
        self.silences_host() || self.variant == Some(Variant::Reboot)
    }

    /// Returns whether the strike keeps a host silent, so that nothing refuses or resets a connection.
    pub fn silences_host(&self) -> bool {
        self.variant == Some(Variant::LostHost) || self.fault.kind == FaultKind::NewAddress
    }

    /// Returns whether this is a partition that cuts no link, such as a ring of three members.
    pub fn cuts_nothing(&self) -> bool {
        self.fault.kind.cuts_links() && self.links.is_empty()
    }
}
