//! The simulated hosts: what a process has in place of an operating system, and the [`world`] that they share.

pub(crate) mod audit;
pub(crate) mod call_faults;
pub(crate) mod cpu;
pub(crate) mod dns;
pub(crate) mod executor;
pub(crate) mod files;
pub(crate) mod kubernetes;
pub(crate) mod logs;
pub(crate) mod master_keys;
pub(crate) mod memory;
pub(crate) mod process;
pub(crate) mod scratch;
pub(crate) mod socket;
pub(crate) mod tap;
pub(crate) mod tcp;
mod values;
pub(crate) mod verdicts;
pub(crate) mod volume;
pub(crate) mod world;
