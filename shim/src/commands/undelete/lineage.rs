//! Finds the history of an archive in which the cluster's revisions mean the same.

use std::time::Duration;

use bytes::Bytes;
use detcd_core::StoreView;
use detcd_core::api::Status;
use detcd_core::archive::{Archive, History, Target};
use detcd_core::encryption::Keyring;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::ClusterId;

use super::{CATCH_UP_SECONDS, Sources};
use crate::archive::ArchiveReader;
use crate::client::CallError;
use crate::config::location::Location;
use crate::os::blocking::Blocking;
use crate::os::terminal::print;

/// How many keys of the archive's last revision are compared, beside the selected ones.
const SAMPLED_KEYS: usize = 16;

/// Returns whether `location` names another history than `own`, or a branch of it that has diverged.
pub(super) fn is_foreign(location: &Location, own: Option<History>) -> Result<bool, String> {
    let Some((_, named)) = location.split_history() else { return Ok(false) };
    let blocking = &Blocking::new()?;
    let reader = ArchiveReader::new(blocking, location)?;
    Ok(Some(named.trunk()) != own || Archive::open(&reader, named, &Keyring::default())?.is_shared())
}

impl Sources<'_> {
    /// Returns the cluster's history. If the archive lacks that, as for etcd, returns that of the cluster's standby, if
    /// the cluster continues it. A restored etcd keeps its cluster ID, and reuses revisions.
    pub(super) async fn find_history(
        &self,
        location: &Location,
        keyring: &Keyring,
        cluster: ClusterId,
    ) -> Result<Option<History>, String> {
        let own = self.client.history().await;
        let blocking = &Blocking::new()?;
        // The cluster's own history may suffice, so an archive that cannot be read is reported only where it is needed.
        let Ok(reader) = ArchiveReader::new(blocking, location) else { return Ok(own) };
        if reader.histories.iter().any(|history| Some(history.trunk()) == own) {
            return Ok(own);
        }
        let Ok(Some(history)) = reader.standby_of(cluster, keyring) else { return Ok(own) };
        let open = || Archive::open(&reader, history.newest_branch(&reader.histories), keyring);
        let compacted = self.client.compacted_after(self.keys.first(), 1).await?.unwrap_or(0);
        let mut seconds = 0..CATCH_UP_SECONDS;
        while open()?.newest().is_some_and(|newest| newest.revision < compacted) && seconds.next().is_some() {
            self.host.sleep(Duration::from_secs(1)).await;
        }
        let end = open()?.spans().last().map_or(0, |span| span.last.revision);
        let doubt = match open()?.restore(Target::Revision(end)) {
            Ok(view) => self.doubt_about(&view).await?,
            Err(error) => Some(error.to_string()),
        };
        if let Some(doubt) = &doubt {
            print(format!("warning: the cluster may not continue the history {history} of its standby: {doubt}"));
        }
        Ok(if doubt.is_some() { own } else { Some(history) })
    }

    /// Returns why the cluster may not have had the last state of a standby's archive.
    async fn doubt_about(&self, view: &StoreView) -> Result<Option<String>, String> {
        let revision = view.revision();
        if let Some(state) = view.standby().filter(|state| state.differs || !state.stop_reason.is_empty()) {
            return Ok(Some(detcd_core::standby::describe(state, revision)));
        }
        let is_equal = async {
            let mut is_equal = true;
            for record in view.records_between(revision, revision).into_iter().take(SAMPLED_KEYS) {
                let key = Bytes::copy_from_slice(record.key());
                let get = pb::RangeRequest { key: key.clone(), revision, ..Default::default() };
                match self.client.call::<pb::RangeResponse>("KV/Range", &get).await {
                    Err(error) if error.is(Status::PermissionDenied) => {}
                    found => is_equal &= found?.kvs.pop() == view.get(&key),
                }
            }
            Ok::<_, CallError>((is_equal, self.read_cluster(revision).await?))
        };
        Ok(match is_equal.await {
            Ok((true, selected)) if selected == self.read_view(view).await? => None,
            Ok(_) => Some(format!("its revision {revision} differs")),
            Err(error) if error.is(Status::FutureRevision) => Some(format!("it lacks revision {revision}")),
            Err(error) if error.is(Status::Compacted) => {
                Some(format!("it has compacted revision {revision}, the last"))
            }
            Err(error) => return Err(error.into()),
        })
    }
}
