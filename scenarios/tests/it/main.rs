//! Integration tests of `detcd-sim` and `zoo`, run as processes.

mod command_line;
mod crashpoints;
mod deploy;
mod histories;
mod zoo_command_line;
