//! Watch fan-out: many watchers of the same keys, each of which receives every write.
//!
//! The watchers are spread over several streams. One task per stream counts the deliveries of each revision, and wakes
//! the waiting writers once all watchers on the stream have received it. An operation therefore completes only when its
//! event has reached every watcher, and no run ends with events in flight.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tonic::Status;
use tonic::transport::Channel;

use crate::operation::watched_keys;
use crate::watcher::WatchStream;

/// A write counts as failed if it has not reached all watchers within this time.
const DELIVERED_WITHIN: Duration = Duration::from_secs(60);

/// The highest revision that all watchers of a stream have received, or the error that ended the stream.
type Progress = Result<i64, Status>;

/// A set of watchers on all watched keys, and their delivery progress. Clones refer to the same watchers.
#[derive(Clone)]
pub struct FanOut {
    streams: Vec<watch::Receiver<Progress>>,
    delivered: Arc<AtomicU64>,
}

impl FanOut {
    /// Creates `watchers` watchers on at most `streams` streams, assigned to `channels` round-robin. Every stream has
    /// at least one watcher.
    ///
    /// # Errors
    /// Fails if a watcher cannot be created.
    pub async fn open(channels: &[Channel], watchers: u32, streams: u32) -> Result<FanOut, Status> {
        let streams = streams.min(watchers);
        let delivered = Arc::new(AtomicU64::new(0));
        let opening: Vec<_> = (0..streams)
            .zip(channels.iter().cycle())
            .map(|(index, channel)| {
                let share = watchers / streams + u32::from(index < watchers % streams);
                let (key, range_end) = watched_keys();
                let channel = channel.clone();
                tokio::spawn(async move { (WatchStream::open(channel, key, range_end, share).await, share) })
            })
            .collect();
        let mut receivers = Vec::new();
        for stream in opening {
            let (stream, share) = stream.await.expect("opening a stream does not panic");
            let (sender, receiver) = watch::channel(Ok(0));
            tokio::spawn(follow(stream?, Deliveries::to(share), sender, delivered.clone()));
            receivers.push(receiver);
        }
        Ok(FanOut { streams: receivers, delivered })
    }

    /// Waits until every watcher has received the event with this revision.
    ///
    /// # Errors
    /// Fails if a stream ends, a watcher is canceled, or delivery times out.
    pub async fn wait(&mut self, revision: i64) -> Result<(), Status> {
        let all = async {
            for stream in &mut self.streams {
                let there = |progress: &Progress| progress.as_ref().map_or(true, |complete| *complete >= revision);
                let progress =
                    stream.wait_for(there).await.map_err(|_| Status::unknown("a watch stream reader stopped"))?;
                progress.clone()?;
            }
            Ok(())
        };
        let late = |_| Err(Status::deadline_exceeded("timed out waiting for the watch events of a write"));
        tokio::time::timeout(DELIVERED_WITHIN, all).await.unwrap_or_else(late)
    }

    /// Returns the total number of events delivered to all watchers.
    pub fn delivered(&self) -> u64 {
        self.delivered.load(Ordering::Relaxed)
    }
}

async fn follow(
    mut stream: WatchStream,
    mut deliveries: Deliveries,
    progress: watch::Sender<Progress>,
    delivered: Arc<AtomicU64>,
) {
    loop {
        match stream.next().await {
            Ok(events) => {
                let complete = events
                    .iter()
                    .filter_map(|event| event.kv.as_ref())
                    .filter_map(|kv| deliveries.add(kv.mod_revision))
                    .max();
                delivered.fetch_add(events.len() as u64, Ordering::Relaxed);
                if let Some(complete) = complete {
                    progress.send_modify(|progress| *progress = Ok(complete));
                }
            }
            Err(status) => {
                progress.send_modify(|progress| *progress = Err(status));
                return;
            }
        }
    }
}

/// Counts the deliveries of each revision that some watchers of a stream still lack. Each write has its own revision.
struct Deliveries {
    watchers: u32,
    begun: BTreeMap<i64, u32>,
}

impl Deliveries {
    fn to(watchers: u32) -> Deliveries {
        Deliveries { watchers, begun: BTreeMap::new() }
    }

    /// Counts one delivery of `revision`, and returns it if all watchers now have it. They then have all earlier
    /// revisions, too, because events arrive in order.
    fn add(&mut self, revision: i64) -> Option<i64> {
        let count = self.begun.entry(revision).or_default();
        *count += 1;
        if *count < self.watchers {
            return None;
        }
        self.begun.remove(&revision);
        Some(revision)
    }
}

#[cfg(test)]
mod tests {
    use super::Deliveries;

    #[test]
    fn a_revision_is_complete_when_each_watcher_has_received_it() {
        let mut deliveries = Deliveries::to(2);
        let complete: Vec<Option<i64>> = [5, 6, 5, 7, 6].map(|revision| deliveries.add(revision)).to_vec();
        assert_eq!(complete, [None, None, Some(5), None, Some(6)]);
        assert_eq!(deliveries.begun.len(), 1, "what is complete is forgotten");
    }

    #[test]
    fn with_one_watcher_each_revision_is_complete_at_once() {
        let mut deliveries = Deliveries::to(1);
        assert_eq!([deliveries.add(2), deliveries.add(3)], [Some(2), Some(3)]);
    }
}
