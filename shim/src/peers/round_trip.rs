//! Measures the round-trip time to each peer, for the metrics. Each probe uses its own connection, because the regular
//! peer connections carry frames in one direction only.

use std::time::Duration;

use detcd_core::types::NodeId;
use prometheus::Histogram;
use tokio::sync::watch;

use super::Dialer;
use super::wire::{Hello, read_welcome, write_hello};
use crate::config::urls::Url;
use crate::runtime::driver::Published;

/// Between two questions, as etcd has it.
const EVERY: Duration = Duration::from_secs(4);
/// The probe timeout. It is not logged, because the regular connections report an unreachable peer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
/// Members of clusters of an earlier version would write each question down as a fault.
const ANSWERED_SINCE: u64 = 3;

/// Probes a peer every 4 seconds and records the time in `round_trips`, until the future is dropped.
pub async fn probe(
    dialer: Dialer,
    published: std::sync::Arc<Published>,
    urls: watch::Receiver<Vec<Url>>,
    round_trips: Histogram,
) {
    let host = &dialer.host;
    loop {
        host.sleep(EVERY).await;
        let url = urls.borrow().first().cloned();
        let knows_the_question = published.status().borrow().version >= ANSWERED_SINCE;
        if let Some(url) = url.filter(|_| knows_the_question)
            && let Some(Some(time)) = host.within(ANSWER_TIME_MAX, ask(&dialer, &url)).await
        {
            round_trips.observe(time.as_secs_f64());
        }
    }
}

async fn ask(dialer: &Dialer, url: &Url) -> Option<Duration> {
    let mut stream = dialer.connect(url).await.ok()?;
    let begun = dialer.host.now();
    write_hello(&mut stream, Hello::MEMBER_LIST_REQUEST).await.ok()?;
    let welcome = read_welcome(&mut stream).await.ok()?;
    (welcome.local != NodeId(0)).then(|| dialer.host.now() - begun)
}
