//! Tests how real members start on existing data directories.

mod other_tools;
mod refused;
mod released;
mod repair;
