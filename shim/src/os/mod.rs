//! The seam to the operating system: clocks, tasks, sockets, name resolution, files and memory. A simulator replaces
//! them through [`environment`].

pub(crate) mod blocking;
pub(crate) mod dns;
pub(crate) mod durable;
pub mod environment;
pub(crate) mod fs;
pub mod host;
pub(crate) mod interceptor;
pub(crate) mod log_rate_limit;
pub(crate) mod memory;
pub(crate) mod profiler;
pub(crate) mod real_fs;
pub(crate) mod shell;
pub(crate) mod socket;
pub mod systemd;
pub(crate) mod tasks;
pub(crate) mod terminal;
pub(crate) mod threads;
pub mod urls;
