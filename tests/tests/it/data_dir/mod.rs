//! What real members do with a data directory that they find.

mod refused;
mod released;
mod repair;
