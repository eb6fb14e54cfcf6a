//! The format and outputs of the log, and the texts that several layers write to it.

pub(crate) mod audit;
pub mod log_format;
pub mod log_outputs;
pub(crate) mod log_rotation;
pub(crate) mod progress;
pub(crate) mod request_text;
