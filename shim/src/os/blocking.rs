//! A runtime for subcommands, which are synchronous apart from their network calls.

use tokio::runtime::{Builder, Runtime};

use super::host::Host;

/// Its worker keeps connections and reads going while the caller computes.
pub(crate) struct Blocking {
    pub host: Host,
    runtime: Runtime,
}

impl Blocking {
    pub fn new() -> Result<Blocking, String> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        Ok(Blocking { host: Host::start(), runtime: runtime.map_err(|error| error.to_string())? })
    }

    /// Runs a subcommand on this thread. It may block, also on another [`Blocking`].
    pub fn command<T>(work: impl AsyncFnOnce(&Host) -> Result<T, String>) -> Result<T, String> {
        let blocking = Blocking::new()?;
        let _context = blocking.runtime.enter();
        super::tasks::block_on(work(&blocking.host))
    }

    /// Runs a future to its end.
    pub fn run<F: Future>(&self, future: F) -> F::Output {
        self.runtime.block_on(future)
    }
}
