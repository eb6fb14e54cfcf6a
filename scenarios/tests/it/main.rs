//! Integration tests of `detcd-sim` and `zoo`, run as processes.

mod command_line;
mod costs;
mod crashpoints;
mod deploy;
mod histories;
mod impact;
mod readme;
mod zoo_command_line;
