//! Finds the revisions at which keys changed, in the cluster's history and in an archive.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use detcd_core::archive::Archive;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_core::proto::mvccpb::event::EventType;
use detcd_core::types::Revision;
use futures_util::stream::{self, StreamExt as _};
use prost::Message as _;

use super::keys::Keys;
use crate::archive::format_time;
use crate::client::Client;
use crate::runtime::host::Host;

/// A watcher that has not caught up gets no response to a progress request, so it is repeated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The table has at most this many rows.
const ROWS_MAX: usize = 20;

/// What one or more revisions did to the keys.
#[derive(Clone, Debug, Default)]
struct Change {
    puts: u64,
    deletions: u64,
    first_key: Bytes,
    /// Only an archive has times.
    unix_ms: Option<u64>,
}

impl Change {
    fn add(&mut self, key: &[u8], is_deletion: bool) {
        if self.first_key.is_empty() {
            self.first_key = Bytes::copy_from_slice(key);
        }
        *if is_deletion { &mut self.deletions } else { &mut self.puts } += 1;
    }
}

/// The known changes of some keys, by revision.
#[derive(Debug, Default)]
pub(super) struct Changes {
    all: BTreeMap<Revision, Change>,
    /// All changes from this revision on are known. It is 0 before any source has been read.
    pub since: Revision,
}

impl Changes {
    /// Reads the cluster's history up to the revision `newest`.
    pub async fn of_cluster(host: &Host, client: &Client, keys: &Keys, newest: Revision) -> Result<Changes, String> {
        let mut compacted = 1;
        'again: loop {
            let mut changes = Changes { all: BTreeMap::new(), since: compacted };
            for (number, (key, range_end)) in keys.ranges() {
                let create = pb::WatchCreateRequest { key, range_end, start_revision: compacted, ..Default::default() };
                let mut responses = client.stream::<pb::WatchResponse>("Watch/Watch", requests(host, create)).await?;
                let mut reached = 0;
                while reached < newest {
                    let response = responses.next().await?.ok_or("the watch has ended")?;
                    if response.compact_revision > compacted {
                        compacted = response.compact_revision;
                        continue 'again;
                    } else if response.canceled {
                        return Err(format!("cannot watch the keys: {}", response.cancel_reason.escape_debug()));
                    } else if response.events.is_empty() && !response.created {
                        reached = response.header.unwrap_or_default().revision;
                    }
                    for (event, kv) in response.events.iter().filter_map(|event| Some((event, event.kv.as_ref()?))) {
                        reached = kv.mod_revision;
                        if keys.pattern_of(&kv.key) == Some(number) {
                            changes.all.entry(reached).or_default().add(&kv.key, event.r#type() == EventType::Delete);
                        }
                    }
                }
            }
            return Ok(changes);
        }
    }

    /// Adds the changes in an archive, from its newest base backwards, until there is a deletion. It stops at a gap or
    /// an unusable object, which may hide a later deletion than any before it.
    pub fn add_archive(&mut self, archive: &mut Archive<'_>, keys: &Keys) -> Result<(), String> {
        let span = archive.spans().pop().ok_or("the archive has no base")?;
        if let Some(why) = span.then.filter(|_| self.since == 0) {
            return Err(format!("after revision {}, {why}; give --revision or --time", span.last.revision));
        }
        for base in span.bases.into_iter().rev() {
            let known = archive.problems().len();
            archive.scan(base, &mut |view, unix_ms| {
                let mut change = Change { unix_ms: Some(unix_ms), ..Change::default() };
                let records = view.records_between(view.revision(), view.revision());
                for record in records.iter().filter(|record| keys.pattern_of(record.key()).is_some()) {
                    change.add(record.key(), record.is_tombstone());
                }
                self.all.extend((!change.first_key.is_empty()).then(|| (view.revision(), change)));
            })?;
            self.since = base.revision;
            if archive.problems().len() > known {
                return Err(format!("{}; give --revision or --time", archive.problems()[0]));
            } else if self.last_deletion().is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the last revision that deleted one of the keys.
    pub fn last_deletion(&self) -> Option<Revision> {
        self.all.iter().rfind(|(_, change)| change.deletions > 0).map(|(revision, _)| *revision)
    }

    /// Returns the first revision of the last series of deletions before the one at `revision`, if there is any.
    pub fn deletions_before(&self, revision: Revision) -> Option<Revision> {
        let earlier = self.all.range(..revision).rev().skip_while(|(_, change)| change.deletions == 0);
        earlier.take_while(|(_, change)| change.deletions > 0).last().map(|(revision, _)| *revision)
    }

    /// Formats the last changes, unless there are none. If there are many, consecutive ones of a kind share a row.
    pub fn table(&self) -> Option<String> {
        let mut rows: Vec<(Revision, Revision, Change)> = Vec::new();
        for (revision, change) in &self.all {
            let is_alike = |row: &Change| self.all.len() > ROWS_MAX && (row.deletions > 0) == (change.deletions > 0);
            match rows.last_mut().filter(|(_, _, row)| is_alike(row)) {
                Some((_, last, row)) => {
                    (*last, row.puts, row.deletions) =
                        (*revision, row.puts + change.puts, row.deletions + change.deletions);
                }
                None => rows.push((*revision, *revision, change.clone())),
            }
        }
        let mut text = format!("{:<24}{:<26}{:>8}{:>9}  FIRST KEY\n", "REVISION", "TIME", "PUT", "DELETED");
        for (first, last, Change { puts, deletions, first_key, unix_ms }) in
            &rows[rows.len().saturating_sub(ROWS_MAX)..]
        {
            let revisions = if first == last { first.to_string() } else { format!("{first}-{last}") };
            let time = unix_ms.map_or("-".into(), format_time);
            text += &format!("{revisions:<23} {time:<26}{puts:>8}{deletions:>9}  {}\n", first_key.escape_ascii());
        }
        (!rows.is_empty()).then_some(text)
    }
}

/// Returns the request that creates a watcher, followed by progress requests.
fn requests(host: &Host, create: pb::WatchCreateRequest) -> stream::BoxStream<'static, Vec<u8>> {
    let encode = |request| pb::WatchRequest { request_union: Some(request) }.encode_to_vec();
    let progress = stream::repeat(host.clone()).then(move |host| async move {
        host.sleep(PROGRESS_INTERVAL).await;
        encode(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))
    });
    stream::iter([encode(RequestUnion::CreateRequest(create))]).chain(progress).boxed()
}
