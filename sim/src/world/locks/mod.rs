//! Distributed locks and elections: the lock workers (clients), and the server side of the Lock and Election services.

mod election_observer;
mod server;
pub(super) mod server_state;
mod service_client;
mod worker;
pub(super) mod worker_state;
