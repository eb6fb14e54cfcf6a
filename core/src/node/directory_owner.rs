//! Detects at startup that a data directory belongs to a different member than the configured name says.

use std::collections::BTreeMap;

use crate::config::NodeConfig;
use crate::effect::HaltReason;
use crate::log::{Entry, EntryKind};
use crate::state_machine::{Command, MemberAction, MemberChange};
use crate::types::NodeId;

/// Checks the configured name against the member list: `config.members`, updated by the committed entries `later`.
/// Names are reused, so an older list may still show a member's name as that of the member it replaced.
///
/// # Errors
/// Fails if the owner of the directory has published a different name, and the configured one is another member's.
pub(super) fn check_name<'a>(config: &NodeConfig, later: impl Iterator<Item = &'a Entry>) -> Result<(), HaltReason> {
    let mut names: BTreeMap<NodeId, String> =
        config.members.iter().map(|member| (member.id, member.name.clone())).collect();
    for entry in later {
        if let Some(published) = Command::publication(entry) {
            names.insert(NodeId(published.member_id), published.member_attributes.unwrap_or_default().name);
        } else if entry.kind == EntryKind::ConfChange
            && let Ok(MemberChange { node_id, action: MemberAction::Remove, .. }) = MemberChange::decode(&entry.data)
        {
            names.remove(&node_id);
        }
    }
    let name = config.name.as_deref().unwrap_or_default();
    match names.remove(&config.node_id) {
        Some(own) if !own.is_empty() && own != name && names.values().any(|other| other == name) => {
            Err(HaltReason::Foreign { what: format!("it belongs to member {own:?}, and {name:?} is another member") })
        }
        _ => Ok(()),
    }
}
