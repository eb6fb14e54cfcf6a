//! The simulated hosts: what a process has in place of an operating system.

pub(crate) mod audit;
pub(crate) mod cpu;
mod dns;
pub(crate) mod executor;
pub(crate) mod files;
pub(crate) mod kubernetes;
pub(crate) mod memory;
pub(crate) mod process;
pub(crate) mod socket;
pub(crate) mod tcp;
pub(crate) mod volume;
