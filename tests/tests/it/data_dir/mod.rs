//! Tests how real members start on existing data directories.

mod refused;
mod released;
mod repair;
