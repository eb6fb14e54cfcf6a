//! Fault injection at the core level. [`crate::faults::Schedule`] decides what strikes whom and when, and `nemesis`
//! applies and reverts that. The other modules implement the kinds of faults that need more than a switch.

mod aiming;
pub(super) mod crash_point;
pub(super) mod crash_trigger;
mod disk_damage;
mod key_change;
mod low_memory;
pub(super) mod nemesis;
mod value_files;
