//! Compares the standby's hash with the source's, as rarely as the stall of a hash requires.

use std::convert::Infallible;
use std::time::Duration;

use detcd_core::Instant;
use detcd_core::proto::etcdserverpb::{self as pb, StandbyChange};
use detcd_core::standby::{compare, costs};
use tokio::sync::Mutex;

use super::{Session, Standby};

/// The start of the error of a comparison that has proved nothing, as when a compaction has come between the hashes.
pub(crate) const CANNOT_COMPARE: &str = "cannot compare the hashes";

/// The pause after such a comparison, unless the source's hash has been slow.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A hash ends when its member answers, or is gone.
const HASH_TIME_MAX: Duration = Duration::from_hours(24);

/// When the leader's next comparison is due. It is locked during one.
pub(super) struct Comparisons(Mutex<Instant>);

impl Comparisons {
    /// A standby that was compared before is in no hurry, so that elections do not multiply the stalls.
    pub fn new(standby: &Standby) -> Comparisons {
        let view = standby.calls.view();
        let was_equal = view.standby().is_some_and(|state| state.equal_revision > 0 && !state.differs);
        let pause = costs::pause_after_unknown_hash(&view);
        let settings = &standby.settings;
        let pause = if settings.paces_comparisons { pause } else { pause.min(settings.compare_interval) };
        Comparisons(Mutex::new(standby.calls.host().now() + if was_equal { pause } else { Duration::ZERO }))
    }

    pub async fn run(&self, session: &Session<'_>) -> Infallible {
        let host = session.standby.calls.host();
        loop {
            if host.now() >= *self.0.lock().await && session.catch_up().await.is_ok() {
                drop(self.compare(session, None).await);
            }
            host.sleep(POLL_INTERVAL).await;
        }
    }

    /// Lets no comparison begin for `duration`, and waits for the one in progress.
    pub async fn put_off(&self, session: &Session<'_>, duration: Duration) {
        let mut due_at = self.0.lock().await;
        *due_at = (*due_at).max(session.standby.calls.host().now() + duration);
    }

    /// Compares with `hash`, or else with a new hash of the source, and commits the result. A difference is no error.
    pub async fn compare(&self, session: &Session<'_>, hash: Option<pb::HashKvResponse>) -> Result<(), String> {
        let standby = session.standby;
        let interval = standby.settings.compare_interval;
        let host = standby.calls.host();
        let mut due_at = self.0.lock().await;
        // The session may end before the comparison does.
        *due_at = (*due_at).max(host.now() + interval);
        standby.update_progress(|it| it.compare_error = Some(format!("{CANNOT_COMPARE}: the connection has ended")));
        let mut stall = Duration::ZERO;
        let compared = async {
            let hash = if let Some(hash) = hash { hash } else { session.fetch_hash(&mut stall).await? };
            session.compare_with(hash).await
        };
        let compared = compared.await;
        let (counter, pause) = match compared {
            Ok(true) => (&standby.metrics.equal, interval),
            Ok(false) => (&standby.metrics.different, interval),
            Err(_) => (&standby.metrics.failed, interval.min(RETRY_PAUSE)),
        };
        counter.inc();
        let paced = costs::pause_after_hash(stall);
        let paced = if standby.settings.paces_comparisons { paced } else { paced.min(interval) };
        *due_at = host.now() + pause.max(paced);
        let error = compared.err().map(|why| format!("{CANNOT_COMPARE}: {why}"));
        standby.update_progress(|progress| progress.compare_error.clone_from(&error));
        error.map_or(Ok(()), Err)
    }
}

impl Session<'_> {
    /// Asks for the newest revision, because etcd answers for that of a compaction from a cache, as of the compaction
    /// before it. Sets `stall` to the time that the member has taken.
    async fn fetch_hash(&self, stall: &mut Duration) -> Result<pb::HashKvResponse, String> {
        let host = self.standby.calls.host();
        let (_, client, _) = self.standby.connect_source(Some(&self.client.url)).await?;
        let is_watched = client.url == self.client.url;
        if is_watched {
            self.expect_stall(HASH_TIME_MAX);
        }
        let began = host.now();
        let hash = client.hash_kv(0).await;
        *stall = host.now() - began;
        if is_watched {
            self.expect_stall(Duration::ZERO);
        }
        Ok(hash?)
    }

    async fn compare_with(&self, hash: pb::HashKvResponse) -> Result<bool, String> {
        let calls = &self.standby.calls;
        self.reach(hash.hashed_revision()).await?;
        self.compact(hash.compact_revision).await?;
        let view = calls.view();
        let compared = calls.spawn_blocking(move || compare(&view, &hash), ()).await?;
        let pb::HashComparison { revision, is_equal } = compared;
        let member = format!("{:x}", hash.header.unwrap_or_default().member_id);
        if is_equal {
            tracing::info!(member, revision, hash = hash.hash, "the standby has the source's hash");
        } else {
            tracing::error!(member, revision, hash = hash.hash, "the standby's hash differs");
        }
        self.commit(StandbyChange::Compared(compared)).await?;
        Ok(is_equal)
    }
}
