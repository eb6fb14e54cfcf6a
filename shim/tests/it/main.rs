//! Integration tests of the `detcd` program: bad input, the console, and running as a service.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "these tests run real processes")]

mod as_a_service;
mod bad_input;
mod console;
mod etcd_settings;
