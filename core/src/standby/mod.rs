//! The decisions of a standby, which follows another cluster through the client API, and of its takeover. The server
//! makes the calls. `state_machine/standby.rs` has the replicated part.

mod feed;
mod leases;
mod proof;
pub mod takeover;

pub use self::feed::Feed;
pub use self::leases::KnownLeases;
pub use self::proof::compare;
use crate::config::STANDBY_SINCE;
use crate::proto::etcdserverpb as pb;
use crate::state_machine::StoreView;

/// Earlier releases of etcd can drop deletions from a watch (etcd#18089, etcd#19179).
const VERSION_MIN: [u64; 3] = [3, 5, 18];

/// Checks that the watches of a source with this version have every event.
///
/// # Errors
/// Returns one line for the operator.
pub fn check_version(version: &str) -> Result<(), String> {
    let numbers: Vec<u64> = version.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    if numbers[..] >= VERSION_MIN[..] {
        return Ok(());
    }
    Err(format!("it has etcd {version}, whose watches can drop deletions; upgrade it to 3.5.18 or later"))
}

/// Returns whether all members of a new standby have agreed on a cluster version that has its entries.
pub fn can_follow(view: &StoreView) -> bool {
    view.version() >= STANDBY_SINCE
}

/// Returns whether the standby has the users of a source with this status. A restore raises an auth revision of 1 to 2
/// if there are users.
pub fn has_users_of(view: &StoreView, source: &pb::AuthStatusResponse) -> bool {
    let own = view.auth().revision();
    view.auth().is_enabled() == source.enabled
        && (own == source.auth_revision || source.auth_revision < own && own <= 2)
}

/// Checks that the source's users are not older than those which the standby had before it asked, as after a restore.
///
/// # Errors
/// Returns why the standby cannot follow.
pub fn check_auth_revision(before: u64, source: &pb::AuthStatusResponse) -> Result<(), String> {
    if source.auth_revision < before && before > 2 {
        return Err(format!("the source went back from auth revision {before} to {}", source.auth_revision));
    }
    Ok(())
}

/// Describes a standby in one line.
pub fn describe(state: &pb::StandbyState) -> String {
    let phase = match state {
        _ if !state.stop_reason.is_empty() => format!("STOPPED, and needs a new seed: {}", state.stop_reason),
        _ if state.is_drained => "drained, and waits for its promotion".into(),
        _ => "following".into(),
    };
    let equal = match state.equal_revision {
        0 => "hashes were never equal".into(),
        revision => format!("hashes were equal at revision {revision}"),
    };
    let different = match state.different_revision {
        0 => String::new(),
        revision if state.differs => format!(", and DIFFER at revision {revision}"),
        revision => format!(", and differed before at revision {revision}"),
    };
    format!("standby of cluster {:x}: {phase}; {equal}{different}", state.source)
}

#[cfg(test)]
mod tests;
