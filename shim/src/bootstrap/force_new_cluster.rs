//! `--force-new-cluster`: turns a member whose cluster has permanently lost quorum into a one-member cluster, keeping
//! all its data.
//!
//! A split brain cannot be undone, so there are safeguards. The flag is rejected while another member may still take
//! writes, or if the archive has writes that this member lacks. And it takes effect only once: if it is left in a unit
//! file, later restarts keep the members that were added since. A start without the flag re-arms it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::slice::from_ref;
use std::sync::Arc;
use std::time::Duration;

use detcd_core::backup::Survivor;
use detcd_core::encryption::Encryption;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::start::Answer;
use detcd_core::types::{NodeId, Revision};
use detcd_core::{DiskAction, DiskReply, HaltReason, NodeConfig, StoreView};

use super::initial_cluster::same_urls;
use crate::archive::witness::{Archived, find_later_writes};
use crate::config::Config;
use crate::disk::{DataDir, DataDirError, Marker, performer};
use crate::os::host::Host;
use crate::os::urls::Url;
use crate::peers::{Dialer, Occupant, ask_for_members, occupant, peer_urls};

/// How long a listener may stay silent. A proxy needs several connect timeouts to find that its backend is gone.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(20);

/// How long the archive may take to answer. It may be lost in the same disaster.
const ARCHIVE_TIME_MAX: Duration = Duration::from_secs(60);

/// The reason why `--force-new-cluster` failed, as one line for the operator. The member's data is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ForceError {
    /// The data directory holds no member data.
    #[error(
        "--force-new-cluster: {} contains no member data to start a new cluster from; to start from a backup or from \
        the file member/snap/db, use `detcd restore`",
        .0.display()
    )]
    NoMember(PathBuf),
    /// Another member may still be running.
    #[error(
        "--force-new-cluster: member {member} may still be running: its peer URL {url} accepts connections. Use this \
        flag only if the other members are permanently lost; start without it, or stop them first"
    )]
    IsAnswered {
        /// The member that may be running.
        member: NodeId,
        /// Its peer URL, which accepted a connection.
        url: Url,
    },
    /// The archive has writes that the member lacks.
    #[error(
        "--force-new-cluster: this member ends at revision {revision}, but the archive has later writes, up to \
        revision {archived}; its data is unchanged. Keep them with `detcd restore {url} --data-dir NEW` and the \
        member's --name and --initial-* flags, or start without --archive-url once to accept their loss"
    )]
    ArchiveIsNewer {
        /// The member's revision.
        revision: Revision,
        /// The archive's.
        archived: Revision,
        /// The history that has those writes.
        url: String,
    },
    /// The held cluster version is too old for a forced cluster.
    #[error(
        "--force-new-cluster: this raises the held cluster version, so the upgrade could no longer be rolled back; \
        nothing was written. Start without --hold-cluster-version to accept that"
    )]
    BreaksHold,
    /// The member's data is damaged, so it may lack acknowledged writes.
    #[error(
        "--force-new-cluster: {0}. Force a member that is intact, or save what is left with \
        `detcd verify DIR... --save FILE` and restore that"
    )]
    Damaged(HaltReason),
    /// Value files are missing or too short, and only the other members could repair them.
    #[error(
        "--force-new-cluster: {count} value file(s) are missing or too short. Force a member that is intact. If there \
        is none, give up the values in the first with `truncate -s {size_bytes} {}`, and start again",
        file.display()
    )]
    LostValues {
        /// The number of such files.
        count: usize,
        /// The first of them.
        file: PathBuf,
        /// The size that it should have.
        size_bytes: u64,
    },
    /// The member's data cannot be recovered or rewritten.
    #[error("--force-new-cluster: {0}")]
    Halted(HaltReason),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

/// Rejects `--force-new-cluster` on an empty data directory, where it would bootstrap an empty cluster.
///
/// # Errors
/// Returns [`ForceError::NoMember`] in that case.
pub fn check(config: &Config) -> Result<(), ForceError> {
    let lacks_data = config.forces_new_cluster && !DataDir::holds_member(&config.data_dir);
    if lacks_data { Err(ForceError::NoMember(config.data_dir.clone())) } else { Ok(()) }
}

/// Applies `--force-new-cluster` if it is set and has not been applied already, or re-arms it if it is not set. Must be
/// called before the node is opened.
///
/// # Errors
/// Fails if another member is reachable, or if the data directory cannot be read or written.
pub async fn begin(
    config: &Config,
    node: &NodeConfig,
    encryption: Option<Encryption>,
    dir: &Arc<DataDir>,
    dialer: &Dialer,
) -> Result<(), ForceError> {
    if !config.forces_new_cluster {
        return Ok(dir.set_forced(false)?);
    }
    if dir.is_forced() {
        tracing::warn!(
            "--force-new-cluster was given at an earlier start and is ignored now; remove the flag, so that it takes \
             effect if it is needed again"
        );
        return Ok(());
    }
    let others = force(config, node, encryption, dir, dialer).await?;
    dir.set_forced(true)?;
    if Marker::RolledBack.is_set(&config.data_dir) {
        tracing::warn!(
            hint = "keep the other members' directories, and run `detcd verify` on each",
            "the new cluster lacks acknowledged writes, because this member's disk was rolled back"
        );
    }
    let is_marked = [Marker::Displaced, Marker::Behind].iter().any(|marker| marker.is_set(&config.data_dir));
    if others.is_empty() && (is_marked || has_unlisted_peers(config)) {
        tracing::warn!(hint = "remove --force-new-cluster", "keeping this member's own cluster");
    } else if others.is_empty() {
        tracing::warn!("--force-new-cluster has no effect: this member is already the only one; remove the flag");
    } else {
        tracing::warn!(
            "removed-members" = others.join(","),
            hint = "do not start the removed members with their data, and remove --force-new-cluster",
            "forcing restart member"
        );
    }
    Ok(())
}

/// Returns whether peers of the same incarnation have stopped this member. If it lists none, its disk is from before
/// they were added, and it needs a new incarnation to ignore them.
fn has_unlisted_peers(config: &Config) -> bool {
    [Marker::Diverged, Marker::RolledBack].iter().any(|marker| marker.is_set(&config.data_dir))
}

/// Makes the member the only one of its cluster, unless it already is. Returns the former other members.
async fn force(
    config: &Config,
    node: &NodeConfig,
    encryption: Option<Encryption>,
    dir: &Arc<DataDir>,
    dialer: &Dialer,
) -> Result<Vec<String>, ForceError> {
    let mut survivor = find_survivor(node, encryption.as_ref(), dir)?;
    let markers = [Marker::Displaced, Marker::Diverged, Marker::RolledBack, Marker::Cloned, Marker::Unusable];
    let is_behind = Marker::Behind.is_set(&config.data_dir);
    if is_behind || markers.iter().any(|marker| marker.is_set(&config.data_dir)) {
        survivor.distrust();
    }
    check_archive(config, survivor.view(), encryption.as_ref(), &dialer.host).await?;
    let others: Vec<pb::Member> = survivor.others().cloned().collect();
    let recorded = peer_urls(survivor.member());
    if !config.advertised_peer_urls().iter().any(|url| recorded.contains(url)) {
        tracing::warn!(
            "recorded-urls" = survivor.member().peer_ur_ls.join(","),
            hint = "unless they lead to this host, run `etcdctl member update` before you add members",
            "the forced member is listed at other peer URLs than it advertises"
        );
    }
    if survivor.is_independent() && !has_unlisted_peers(config) && !is_behind {
        return Ok(Vec::new());
    }
    if survivor.breaks_hold(node) {
        return Err(ForceError::BreaksHold);
    }
    if let lost @ [(file, size_bytes), ..] = survivor.lost_value_files() {
        let file = config.data_dir.join(file);
        return Err(ForceError::LostValues { count: lost.len(), file, size_bytes: *size_bytes });
    }
    let checks = Vec::from_iter(others.iter().map(|other| check_unreachable(config, survivor.view(), other, dialer)));
    if futures_util::future::try_join_all(checks).await?.contains(&true) {
        survivor.distrust();
    }
    let revision = survivor.view().revision();
    let view = survivor.go_on_alone(node, encryption, &mut performer(Arc::clone(dir))).map_err(ForceError::Halted)?;
    if view.revision() > revision {
        tracing::info!(from = revision, to = view.revision(), "bumped and compacted the revision; clients list again");
    }
    Ok(others
        .iter()
        .map(|other| if other.name.is_empty() { NodeId(other.id).to_string() } else { other.name.clone() })
        .collect())
}

fn find_survivor(node: &NodeConfig, keys: Option<&Encryption>, dir: &Arc<DataDir>) -> Result<Survivor, ForceError> {
    let perform = RefCell::new(performer(Arc::clone(dir)));
    let read = |file: &str, offset, len| {
        let read = DiskAction::Read { file: file.into(), offset, len };
        match perform.borrow_mut()(read)? {
            DiskReply::Data(bytes) => Ok(bytes),
            DiskReply::Done => unreachable!("a read gives data"),
        }
    };
    let keyring = keys.map(|it| it.keyring.clone()).unwrap_or_default();
    Survivor::find(node, &keyring, &dir.listing()?, &read).map_err(|reason| match reason {
        HaltReason::Damaged { .. } => ForceError::Damaged(reason),
        reason => ForceError::Halted(reason),
    })
}

/// Checks that the archive, if it answers, has no write that `view` lacks.
async fn check_archive(
    config: &Config,
    view: &StoreView,
    keys: Option<&Encryption>,
    host: &Host,
) -> Result<(), ForceError> {
    let Some(archive) = &config.backups.archive else { return Ok(()) };
    let keyring = keys.map(|it| it.keyring.clone()).unwrap_or_default();
    let found = host.within(ARCHIVE_TIME_MAX, find_later_writes(host, &archive.location, view, keyring)).await;
    match found.unwrap_or(Err("no answer".into())) {
        Ok(None) => {}
        Ok(Some(Archived { url, end })) => {
            // The force that accepts the loss runs without the archive.
            Marker::Behind.set(&config.data_dir, true)?;
            return Err(ForceError::ArchiveIsNewer { revision: view.revision(), archived: end.revision, url });
        }
        Err(error) => tracing::warn!(error, "cannot tell whether the archive has writes that this member lacks"),
    }
    Ok(())
}

/// Checks that `other` is at none of its peer URLs. A silent listener may be that member loading its data. Returns
/// whether it runs in another incarnation of the cluster in `view`, which a dispute keeps from taking writes.
async fn check_unreachable(
    config: &Config,
    view: &StoreView,
    other: &pb::Member,
    dialer: &Dialer,
) -> Result<bool, ForceError> {
    let is_disputed = async |url: &Url| {
        let answer = ask_for_members(dialer, url).await;
        matches!(answer, Ok((Answer::Report(it), _)) if it.is_disputed && it.incarnation != view.founding())
    };
    let mut has_rival = false;
    // Members also find each other by their flags.
    let configured = config.initial_cluster.iter().filter(|(name, _)| *name == other.name).flat_map(|(_, urls)| urls);
    for url in BTreeSet::from_iter(peer_urls(other).into_iter().chain(configured.cloned())) {
        if is_own(config, &url, dialer).await {
            continue;
        }
        tracing::info!("remote-peer-name" = other.name, %url, "checking that the other member is not running");
        match occupant(dialer, &url, ANSWER_TIME_MAX).await {
            Occupant::Nobody | Occupant::Empty => {}
            Occupant::MemberOf(_) if is_disputed(&url).await => has_rival = true,
            Occupant::MemberOf(other_cluster) if other_cluster != view.cluster_id() => {}
            Occupant::MemberOf(_) | Occupant::Unknown => {
                return Err(ForceError::IsAnswered { member: NodeId(other.id), url });
            }
        }
    }
    Ok(has_rival)
}

/// Returns whether this process listens at `url`, as it does if the survivor's disk was moved to another's address.
async fn is_own(config: &Config, url: &Url, dialer: &Dialer) -> bool {
    for own in config.peer_urls_in_use().iter().chain(&config.listen_peer_urls) {
        if own == url || same_urls(&dialer.host, from_ref(own), from_ref(url)).await.unwrap_or(false) {
            return true;
        }
    }
    false
}
