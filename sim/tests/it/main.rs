//! Integration tests of the simulator, through its public API.

mod archive;
mod clients;
mod damage;
mod faults;
mod fields;
mod figures;
mod links;
mod locks;
mod overview;
mod progress;
mod runs;
mod script;
mod shutdown;
mod steps;
mod strikes;

use detcd_core::testing::sized;
