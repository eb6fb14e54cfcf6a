//! `--force-new-cluster`: turns a member whose cluster has permanently lost quorum into a one-member cluster, keeping
//! all its data.
//!
//! A split brain cannot be undone, so there are two safeguards. The flag is rejected while another member is still
//! reachable. And it takes effect only once: if it is left in a unit file, later restarts keep the members that were
//! added since. A start without the flag re-arms it.

use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use detcd_core::backup::Survivor;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::{DiskAction, DiskReply, HaltReason, NodeConfig};

use crate::config::Config;
use crate::config::urls::Url;
use crate::disk::{DataDir, DataDirError, performer};
use crate::peers::{Dialer, introduction_on};

/// How long to wait for another member to accept a connection.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);

/// The reason why `--force-new-cluster` failed, as one line for the operator. The member's data is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ForceError {
    /// The data directory holds no member data.
    #[error("--force-new-cluster: {} contains no member data to start a new cluster from", .0.display())]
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
pub async fn begin(config: &Config, node: &NodeConfig, dir: &Arc<DataDir>, dialer: &Dialer) -> Result<(), ForceError> {
    if !config.forces_new_cluster {
        return Ok(dir.set_forced(false)?);
    }
    if dir.is_forced() {
        tracing::warn!(
            "--force-new-cluster was given at an earlier start and changes nothing now; take it away, so that it \
             counts if it is ever needed again"
        );
        return Ok(());
    }
    let others = force(node, dir, dialer).await?;
    dir.set_forced(true)?;
    if others.is_empty() {
        tracing::warn!("this member is the only one of its cluster, so --force-new-cluster changes nothing");
    } else {
        tracing::warn!(
            without = others.join(","),
            "this member goes on as the only one of a new cluster, with all that it has; do not start the others again \
             with their data, and take --force-new-cluster away"
        );
    }
    Ok(())
}

/// Makes the member the only one, if it is not; gives who were the others.
async fn force(node: &NodeConfig, dir: &Arc<DataDir>, dialer: &Dialer) -> Result<Vec<String>, ForceError> {
    let perform = RefCell::new(performer(Arc::clone(dir)));
    let read = |file: &str, offset, len| {
        let read = DiskAction::Read { file: file.into(), offset, len };
        match perform.borrow_mut()(read)? {
            DiskReply::Data(bytes) => Ok(bytes),
            DiskReply::Done => unreachable!("a read gives data"),
        }
    };
    let survivor = Survivor::find(node, &dir.listing()?, &read).map_err(ForceError::Halted)?;
    let others: Vec<pb::Member> = survivor.others().cloned().collect();
    if others.is_empty() {
        return Ok(Vec::new());
    }
    for other in &others {
        check_unreachable(survivor.cluster_id(), other, dialer).await?;
    }
    survivor.go_on_alone(node, &mut *perform.borrow_mut()).map_err(ForceError::Halted)?;
    Ok(others
        .iter()
        .map(|other| if other.name.is_empty() { NodeId(other.id).to_string() } else { other.name.clone() })
        .collect())
}

/// Checks that no peer URL of `other` accepts connections. A silent listener may be that member loading its data, so
/// only a reply from a different cluster is harmless.
async fn check_unreachable(cluster: ClusterId, other: &pb::Member, dialer: &Dialer) -> Result<(), ForceError> {
    for url in other.peer_ur_ls.iter().filter_map(|url| Url::parse(url).ok()) {
        let Some(Ok(stream)) = dialer.host.within(CONNECT_TIME_MAX, dialer.host.connect(&url)).await else { continue };
        let header = introduction_on(dialer, &url, stream).await.ok().and_then(|answer| answer.header);
        if header.is_none_or(|header| header.cluster_id == cluster.0) {
            return Err(ForceError::IsAnswered { member: NodeId(other.id), url });
        }
    }
    Ok(())
}
