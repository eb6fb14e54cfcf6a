//! Integration tests of the simulator, through its public API.

mod damage;
mod faults;
mod fields;
mod links;
mod locks;
mod progress;
mod runs;
mod script;
mod shutdown;

use detcd_core::testing::sized;
