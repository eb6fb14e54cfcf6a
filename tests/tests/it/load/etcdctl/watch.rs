//! A watcher that is an `etcdctl watch` process.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_tests::launch;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{Instant, timeout_at};

use super::{command, json};

/// How long one process runs before the next one resumes the watch.
const LIFETIME: Duration = Duration::from_secs(5);

/// A running process. Dropping this kills it.
pub struct Watch {
    child: Child,
    /// Its responses, or a line of JSON that is none.
    responses: UnboundedReceiver<Result<WatchResponse, String>>,
    ends_at: Instant,
}

impl Watch {
    /// Starts `etcdctl` with the range, the start revision and the `prev_kv` of `request`.
    pub fn start(mut etcdctl: Command, request: &WatchCreateRequest) -> Watch {
        let range = [&request.key, &request.range_end].map(|key| command::word(key).expect("the keys are text"));
        etcdctl.arg("watch").args(range).arg(format!("--rev={}", request.start_revision));
        etcdctl.args(request.prev_kv.then_some("--prev-kv"));
        etcdctl.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = launch::spawn(etcdctl).expect("etcdctl can be started");
        let (stdout, (sender, responses)) = (child.stdout.take().expect("it is piped"), unbounded_channel());
        std::thread::spawn(move || {
            // etcdctl does not print the `created` response, which precedes all others.
            let mut created = Some(WatchResponse { created: true, ..Default::default() });
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                // A process that is killed may leave half a line.
                let Ok(value) = serde_json::from_str(&line) else { return };
                let response = json::watch(&value).ok_or(line);
                // It also reports the permanent loss of its connection as a cancellation.
                if response.as_ref().is_ok_and(|it| it.canceled && it.compact_revision == 0) {
                    return;
                }
                if !created.take().map(Ok).into_iter().chain([response]).all(|it| sender.send(it).is_ok()) {
                    return;
                }
            }
        });
        Watch { child, responses, ends_at: Instant::now() + LIFETIME }
    }

    /// Returns the next response, or `None` if the process has exited or its time is up.
    pub async fn receive(&mut self) -> Option<WatchResponse> {
        let response = timeout_at(self.ends_at, self.responses.recv()).await.ok()??;
        Some(response.unwrap_or_else(|line| panic!("this is no watch response: {line}")))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // It may have exited by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
