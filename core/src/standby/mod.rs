//! The decisions of a standby, which follows another cluster through the client API, and of its takeover. The server
//! makes the calls. `state_machine/standby.rs` has the replicated part.

pub mod costs;
mod feed;
mod leases;
mod proof;
pub mod takeover;

pub use self::feed::Feed;
pub use self::leases::{KnownLeases, lease_changes};
pub use self::proof::compare;
use crate::config::{STANDBY_HEALING_SINCE, STANDBY_SINCE};
use crate::proto::etcdserverpb as pb;
use crate::state_machine::StoreView;
use crate::types::Revision;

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

/// Returns whether all members can seed again, and record a lapse.
pub fn can_heal(view: &StoreView) -> bool {
    view.version() >= STANDBY_HEALING_SINCE
}

/// Returns why the cluster is a standby that lacks, or may lack, its source's current keys.
pub fn trouble(view: &StoreView) -> Option<String> {
    let state = view.standby().filter(|state| !state.is_drained)?;
    (state.differs || view.is_seeding() || !state.stop_reason.is_empty() || !state.lapse.is_empty())
        .then(|| describe(state, view.revision()))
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

/// Describes a standby at `revision` in one line.
pub fn describe(state: &pb::StandbyState, revision: Revision) -> String {
    let phase = match state {
        _ if !state.stop_reason.is_empty() => format!("STOPPED, and needs a new seed: {}", state.stop_reason),
        _ if state.is_drained => "drained, and waits for its promotion".into(),
        _ if state.gap.as_ref().is_some_and(|gap| revision < gap.until) => "SEEDING AGAIN".into(),
        _ if !state.lapse.is_empty() => format!("NOT FOLLOWING: {}", state.lapse),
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
    let gap = state.gap.as_ref().map_or(String::new(), |gap| format!("; {}", describe_gap(gap)));
    format!("standby of cluster {:x}: {phase}; {equal}{different}{gap}", state.source)
}

/// Says which revisions a standby has missed.
pub fn describe_gap(gap: &pb::SourceGap) -> String {
    let pb::SourceGap { after, until, kept_in } = gap;
    format!("it has missed the revisions between {after} and {until}, and its former data is in {kept_in}")
}

#[cfg(test)]
mod tests;
