//! Observability: health endpoints, Prometheus metrics, logging, systemd notifications and version reporting.

pub(crate) mod http;
pub mod load;
pub mod log_format;
pub mod log_outputs;
pub(crate) mod log_rate_limit;
pub(crate) mod log_rotation;
pub mod member_status;
pub(crate) mod memory;
pub(crate) mod metrics;
pub(crate) mod node;
pub(crate) mod probes;
pub(crate) mod request_text;
pub(crate) mod slowed;
pub(crate) mod startup;
pub(crate) mod status_changes;
pub mod systemd;
pub mod version;
