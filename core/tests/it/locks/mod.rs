//! Tests the state machines of the Lock and Election services against a store.

mod elections;
mod leaving;
mod locking;
mod observing;
mod random;
mod world;
