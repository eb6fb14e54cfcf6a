//! Integration tests of the simulator, through its public API.

mod damage;
mod faults;
mod locks;
mod progress;
mod runs;
mod script;
