//! Serves clients on `--takeover-listen-urls`, from the drain of a takeover on.
//!
//! An earlier bind could take the port of an etcd that restarts. During the takeover, etcd holds the port until it is
//! killed, and its clients reconnect at once, so the member tries often.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;

use crate::driver::calls::Calls;
use crate::logging::Repeated;
use crate::net::port::Port;
use crate::net::tls::Tls;
use crate::os::host::Task;
use crate::standby::Standby;

const BIND_INTERVAL: Duration = Duration::from_millis(2);
/// A bind that has failed for this long is logged, and tried less often.
const BIND_WARNING_DELAY: Duration = Duration::from_secs(10);
const LATE_BIND_INTERVAL: Duration = Duration::from_millis(100);

/// Opens and closes the ports until the member stops. `serve` accepts connections until its receiver becomes true.
pub(super) async fn run(
    calls: Arc<Calls>,
    standby: Arc<Standby>,
    tls: Arc<Tls>,
    mut stops: watch::Receiver<bool>,
    serve: impl Fn(Vec<Port>, &watch::Receiver<bool>) -> Vec<Task>,
) {
    loop {
        let (closing, closes) = watch::channel(false);
        let mut tasks = Vec::new();
        let until_called_off = async {
            calls.published().takes_over_is(true).await;
            tokio::select! {
                biased;
                () = calls.published().takes_over_is(false) => return,
                ports = bind(&calls, &standby, &tls) => tasks = serve(ports, &closes),
            }
            standby.is_listening.store(true, Ordering::Relaxed);
            tracing::info!("listening on --takeover-listen-urls");
            calls.published().takes_over_is(false).await;
        };
        let is_stopping = tokio::select! {
            biased;
            () = async { drop(stops.wait_for(|stops| *stops).await) } => true,
            () = until_called_off => false,
        };
        closing.send_replace(true);
        join_all(tasks.into_iter().map(Task::end)).await;
        standby.is_listening.store(false, Ordering::Relaxed);
        if is_stopping {
            return;
        }
    }
}

async fn bind(calls: &Calls, standby: &Standby, tls: &Arc<Tls>) -> Vec<Port> {
    let host = calls.host();
    let began = host.now();
    let mut warning = Repeated::default();
    loop {
        let (url, error) = match Port::open_all(host, &standby.settings.takeover_urls, tls).await {
            Ok(ports) => return ports,
            Err(failure) => failure,
        };
        let is_late = host.now() - began >= BIND_WARNING_DELAY;
        if is_late && let Some(error) = warning.due(Some(error.to_string()), host.now()) {
            tracing::warn!(%url, error, "cannot listen on --takeover-listen-urls yet");
        }
        host.sleep(if is_late { LATE_BIND_INTERVAL } else { BIND_INTERVAL }).await;
    }
}
