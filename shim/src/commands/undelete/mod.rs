//! `detcd undelete`: writes former values back into a running cluster, from its history or from an archive.

mod changes;
mod keys;
mod write_back;

use std::time::Duration;

use detcd_core::api::{ReadRequest, Response, Status, read};
use detcd_core::archive::{Archive, Point, Target};
use detcd_core::encryption::Keyring;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::types::{ClusterId, Revision};

use self::changes::Changes;
use self::keys::Keys;
pub use self::keys::Matching;
use self::write_back::WriteBack;
use super::point_in_time::from_archive;
use crate::archive::{ArchiveReader, Location};
use crate::client::{CallError, Client, ClientFlags};
use crate::encryption::KeyFlags;
use crate::runtime::blocking::Blocking;

/// How long to wait for an archive that is behind, in steps of a second. The default lag is ten.
const CATCH_UP_SECONDS: u32 = 15;

/// The arguments of `detcd undelete`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Undelete {
    /// The keys, prefixes or patterns.
    pub patterns: Vec<String>,
    /// Which of these they are.
    pub matching: Matching,
    /// The state to take the values from. The default is the one before the last deletion.
    pub target: Target,
    /// The value of `--archive-url`.
    pub archive: Option<String>,
    /// The keys of an encrypted archive.
    pub keys: KeyFlags,
    /// Whether to write nothing.
    pub is_dry_run: bool,
    /// Whether to replace newer values.
    pub overwrites: bool,
    /// Whether to restore keys whose leases are gone, without a lease.
    pub drops_leases: bool,
    /// How to reach the cluster.
    pub client: ClientFlags,
}

/// The cluster and the archive.
struct Sources<'a> {
    blocking: &'a Blocking,
    client: Client,
    keys: Keys,
    /// The header of a linearizable read at the start.
    header: pb::ResponseHeader,
    archive: Option<(Location, Keyring)>,
    /// The output so far.
    text: String,
}

/// Runs the command. Returns its output, or a one-line error.
pub fn undelete(args: &Undelete) -> Result<String, String> {
    if args.patterns.is_empty() || args.matching != Matching::Prefix && args.patterns.iter().any(String::is_empty) {
        return Err("undelete needs a key; usage: detcd undelete KEY... [--prefix | --glob]".into());
    }
    let location =
        args.archive.as_deref().map(Location::parse).transpose().map_err(|why| format!("--archive-url: {why}"))?;
    let (archive, blocking) = (location.zip(Some(args.keys.keyring()?)), Blocking::new()?);
    let client = blocking.run(args.client.resolve(&blocking.host)?.connect_any())?;
    let keys = Keys::new(&args.patterns, args.matching);
    let (_, (key, _)) = keys.ranges().next().expect("there is a pattern");
    let first = pb::RangeRequest { key, count_only: true, ..Default::default() };
    let header = blocking.run(client.call::<pb::RangeResponse>("KV/Range", &first))?.header.unwrap_or_default();
    let mut sources = Sources { blocking: &blocking, client, keys, header, archive, text: String::new() };
    let target = match args.target {
        Target::Newest => Target::Revision(sources.find_change()? - 1),
        given => given,
    };
    let former = sources.read_former(target)?;
    // The pages need not be of one revision: each write compares its own key.
    let current = sources.read_cluster(0)?;
    let mut write_back = blocking.run(WriteBack::plan(args, &sources.client, former, current))?;
    if !args.is_dry_run {
        let failed = |error| format!("{error}; some keys may have been written, so repeat the command with --revision");
        blocking.run(write_back.execute(&blocking.host, &sources.client)).map_err(failed)?;
    }
    Ok(sources.text + &write_back.report(args.is_dry_run))
}

impl Sources<'_> {
    /// Returns the revision of the last deletion, or else of the last put.
    fn find_change(&mut self) -> Result<Revision, String> {
        let Sources { blocking, client, keys, header, .. } = &*self;
        let mut changes = blocking.run(Changes::of_cluster(&blocking.host, client, keys, header.revision))?;
        let compacted = changes.compacted;
        if changes.last_deletion().is_none() && compacted > 1 && self.archive.is_some() {
            let is_current = |newest: Point| newest.revision >= compacted;
            self.with_archive(is_current, |archive, keys| {
                changes.add_archive(archive, keys)?;
                // The deletion may be in the part that could not be read.
                archive.problems().first().map_or(Ok(()), |it| Err(format!("{it}; give --revision or --time")))
            })?;
        }
        let revision = changes.last_deletion().or(changes.last()).ok_or_else(|| match &self.archive {
            None if compacted > 1 => {
                format!("the keys have not changed since the compaction at revision {compacted}; give --archive-url")
            }
            _ => "found no change of the keys".to_string(),
        })?;
        self.text += &(changes.table() + "\n");
        if let Some(first) = changes.deletions_before(revision).filter(|_| changes.last_deletion().is_some()) {
            self.text +=
                &format!("only the last deletion is undone; for those before it, give --revision {}\n", first - 1);
        }
        Ok(revision)
    }

    /// Reads the keys as they were, from the cluster if it still has them.
    fn read_former(&mut self, target: Target) -> Result<Vec<KeyValue>, String> {
        let why = match target {
            Target::Revision(revision) => match self.read_cluster(revision) {
                Ok(former) => {
                    self.text += &format!("the keys at revision {revision}, from the cluster's history:\n");
                    return Ok(former);
                }
                Err(error) if error.is(Status::Compacted) => format!("revision {revision} is compacted"),
                Err(error) => return Err(error.into()),
            },
            _ => "--time: only an archive has times".to_string(),
        };
        if self.archive.is_none() {
            return Err(format!("{why}; give --archive-url"));
        }
        let cluster_revision = self.header.revision;
        let is_current = |newest: Point| match target {
            Target::Time(unix_ms) => newest.unix_ms > unix_ms || newest.revision >= cluster_revision,
            Target::Revision(revision) => newest.revision >= revision,
            Target::Newest => true,
        };
        let (view, warnings) = self.with_archive(is_current, |archive, _| from_archive(archive, target))?;
        warnings.iter().for_each(|warning| self.text += &format!("warning: {warning}\n"));
        self.text += &format!("the keys at revision {}, from the archive:\n", view.revision());
        self.keys.read(0, |request| match read::execute(&view, &ReadRequest::Range(request), Default::default()) {
            Ok(Response::Range(page)) => Ok(page),
            other => Err(format!("cannot read the keys: {other:?}")),
        })
    }

    fn read_cluster(&self, revision: Revision) -> Result<Vec<KeyValue>, CallError> {
        self.keys.read(revision, |request| self.blocking.run(self.client.call("KV/Range", &request)))
    }

    /// Opens the archive, and waits a while for its newest point to be current.
    fn with_archive<T>(
        &mut self,
        is_current: impl Fn(Point) -> bool,
        work: impl FnOnce(&mut Archive<'_>, &Keys) -> Result<T, String>,
    ) -> Result<T, String> {
        let (location, keyring) = self.archive.as_ref().expect("the caller has checked");
        let (reader, cluster_id) = (ArchiveReader::new(self.blocking, location)?, ClusterId(self.header.cluster_id));
        if reader.root == *location && reader.histories.iter().all(|history| history.cluster_id != cluster_id) {
            let example = format!("{location}/{}", reader.histories[0]);
            return Err(format!("the archive is of another cluster; to use it all the same, give {example}"));
        }
        let mut seconds = 0..CATCH_UP_SECONDS;
        loop {
            let mut archive = reader.open_only(keyring, Some(cluster_id))?;
            let newest = archive.spans().last().map(|span| span.last).unwrap_or_default();
            if !is_current(newest) && seconds.next().is_some() {
                self.blocking.run(self.blocking.host.sleep(Duration::from_secs(1)));
                continue;
            } else if !is_current(newest) {
                self.text += &format!("warning: the archive is behind; it ends at revision {}\n", newest.revision);
            }
            return work(&mut archive, &self.keys);
        }
    }
}
