//! Integration tests of the `detcd` program: bad input, and running as a service.

mod as_a_service;
mod bad_input;
mod etcd_settings;
