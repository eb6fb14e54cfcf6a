//! Integration tests of `detcd-sim` and `zoo`, run as processes, and of the checkers.

mod command_line;
mod costs;
mod counts;
mod crashpoints;
mod deploy;
mod falsified;
mod histories;
mod html;
mod impact;
mod readme;
mod zoo_command_line;

use detcd_core::testing::sized;
