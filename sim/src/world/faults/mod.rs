//! Fault injection: the nemesis, how it picks its targets, and the faults that need state of their own.

pub(super) mod aiming;
pub(super) mod crash_point;
pub(super) mod crash_trigger;
mod disk_damage;
mod effectiveness;
mod key_change;
mod low_memory;
pub(super) mod nemesis;
mod partition;
mod targeting;
