//! Tasks and threads. In a simulated environment both are tasks of the simulator.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this is the real environment")]

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use futures_util::future::{AbortHandle, abortable};
use tokio::sync::oneshot;

use super::environment::Environment;
use super::host::Host;

/// A spawned task that is aborted when this handle is dropped.
#[derive(Debug)]
pub struct Task(Handle);

#[derive(Debug)]
enum Handle {
    Real(tokio::task::JoinHandle<()>),
    /// The channel closes when the task has ended.
    Simulated(AbortHandle, oneshot::Receiver<()>),
}

impl Task {
    /// Aborts the task and waits until it has released its resources, such as a listening port.
    pub async fn end(mut self) {
        self.abort();
        match &mut self.0 {
            Handle::Real(task) => drop(task.await),
            Handle::Simulated(_, ended) => drop(ended.await),
        }
    }

    fn abort(&self) {
        match &self.0 {
            Handle::Real(task) => task.abort(),
            Handle::Simulated(task, _) => task.abort(),
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.abort();
    }
}

/// A handle on the runtime of a member's tasks.
#[derive(Clone)]
pub(crate) enum Runtime {
    Real(tokio::runtime::Handle),
    Simulated(Arc<dyn Environment>),
}

impl Runtime {
    /// Runs `work` on the blocking thread pool.
    pub(crate) fn spawn_blocking(&self, work: impl FnOnce() + Send + 'static) {
        match self {
            Runtime::Real(handle) => drop(handle.spawn_blocking(work)),
            Runtime::Simulated(environment) => environment.spawn(Box::pin(async { work() })),
        }
    }

    /// Runs `future` as a task. Returns `None` if it panics or the runtime shuts down.
    pub(crate) async fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> Option<T> {
        match self {
            Runtime::Real(handle) => handle.spawn(future).await.ok(),
            Runtime::Simulated(_) => Some(future.await),
        }
    }
}

impl Host {
    /// Spawns a task that runs until it finishes or the returned handle is dropped.
    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) -> Task {
        let Some(environment) = &self.simulated else { return Task(Handle::Real(tokio::spawn(future))) };
        let ((future, handle), (running, ended)) = (abortable(Box::pin(future)), oneshot::channel());
        environment.spawn(Box::pin(async move {
            let _ = future.await;
            drop(running);
        }));
        Task(Handle::Simulated(handle, ended))
    }

    /// Spawns a task that runs until it finishes.
    pub fn spawn_detached(&self, future: impl Future<Output = ()> + Send + 'static) {
        match &self.simulated {
            Some(environment) => environment.spawn(Box::pin(future)),
            None => drop(tokio::spawn(future)),
        }
    }

    /// Runs a blocking or CPU-heavy function on the runtime's blocking thread pool, and returns its result.
    ///
    /// # Panics
    /// Panics if the function panics.
    pub async fn spawn_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let Some(environment) = self.simulated.clone() else {
            return match tokio::task::spawn_blocking(work).await.map_err(|error| error.try_into_panic()) {
                Ok(value) => value,
                Err(Ok(panic)) => std::panic::resume_unwind(panic),
                // The runtime is shutting down.
                Err(Err(_)) => std::future::pending().await,
            };
        };
        let (done, result) = oneshot::channel();
        self.spawn_detached(async move {
            let value = work();
            environment.blocked().await;
            drop(done.send(value));
        });
        result.await.expect("the function has panicked")
    }

    /// Returns a handle with which any thread can run work on the current runtime.
    pub(crate) fn runtime(&self) -> Runtime {
        match &self.simulated {
            Some(environment) => Runtime::Simulated(Arc::clone(environment)),
            None => Runtime::Real(tokio::runtime::Handle::current()),
        }
    }

    /// Returns the number of threads that run tasks. An embedded member has those of the caller's runtime.
    pub(crate) fn runtime_workers(&self) -> usize {
        match self.runtime() {
            Runtime::Real(handle) => handle.metrics().num_workers(),
            Runtime::Simulated(_) => self.worker_threads(),
        }
    }

    /// Returns whether exactly one thread runs all tasks, and does nothing else.
    pub(crate) fn has_one_worker(&self) -> bool {
        let Runtime::Real(handle) = self.runtime() else { return self.worker_threads() == 1 };
        handle.runtime_flavor() == tokio::runtime::RuntimeFlavor::MultiThread && handle.metrics().num_workers() == 1
    }

    /// Lets the other ready tasks run. In a simulation, the seed decides which of them do.
    pub(crate) async fn yield_now(&self) {
        if self.simulated.is_none() {
            return tokio::task::yield_now().await;
        }
        let mut has_yielded = false;
        let once = std::future::poll_fn(|context| {
            if std::mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        });
        once.await
    }

    /// Runs a future on a thread of its own, which it may block. There is no tokio runtime on that thread, so the
    /// future waits with [`Host::pause`], and calls [`Host::blocked`] before it reports the result of a blocking call.
    pub(crate) fn dedicated(&self, name: &str, future: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        match &self.simulated {
            Some(environment) => environment.spawn(Box::pin(future)),
            None => drop(self.thread(name, || block_on(future))?),
        }
        Ok(())
    }

    /// Like [`Host::dedicated`], with a runtime of its own for sockets and timers.
    pub(crate) fn dedicated_with_io(
        &self,
        name: &str,
        future: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<()> {
        if self.simulated.is_some() {
            return self.dedicated(name, future);
        }
        let (builder, started) = (tokio::runtime::Builder::new_current_thread, std::sync::mpsc::channel());
        self.thread(name, move || match builder().enable_all().build() {
            Ok(runtime) => {
                drop(started.0);
                runtime.block_on(future);
                runtime.shutdown_background();
            }
            Err(error) => drop(started.0.send(error)),
        })?;
        started.1.recv().map_or(Ok(()), Err)
    }

    /// Blocks a dedicated thread for `duration`.
    pub(crate) async fn pause(&self, duration: Duration) {
        match self.simulated {
            Some(_) => self.sleep(duration).await,
            None => thread::sleep(duration),
        }
    }

    /// Lets the simulated time of the preceding blocking calls pass. Real calls have already taken theirs.
    pub(crate) async fn blocked(&self) {
        if let Some(environment) = &self.simulated {
            environment.blocked().await;
        }
    }

    /// Spawns a named OS thread, even in a simulated environment.
    pub fn thread<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<thread::JoinHandle<T>> {
        thread::Builder::new().name(name.into()).spawn(work)
    }
}

/// Runs a future to its end on this thread, which is parked while the future is pending.
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let (waker, mut future) = (Waker::from(Arc::new(Unpark(thread::current()))), pin!(future));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}
