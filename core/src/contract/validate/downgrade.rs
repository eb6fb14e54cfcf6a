//! Validation of `Downgrade` requests.

use super::Limits;
use crate::contract::{CLUSTER_PROTOCOL, Status};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::downgrade_request::DowngradeAction;

/// Accepts only the previous minor version as a target, and rejects enabling the downgrade even then, because no older
/// etcd can read detcd's data.
pub(in crate::contract) fn downgrade(request: &pb::DowngradeRequest, _: &Limits) -> Result<(), Status> {
    let action = DowngradeAction::try_from(request.action).map_err(|_| Status::UnknownMethod)?;
    if action == DowngradeAction::Cancel {
        return Ok(());
    }
    let (major, minor) = CLUSTER_PROTOCOL;
    match minor_version(&request.version) {
        None => Err(Status::WrongDowngradeFormat),
        Some(target) if target != (major, minor - 1) => Err(Status::InvalidDowngradeTarget),
        Some(_) if action == DowngradeAction::Enable => Err(Status::DowngradeNotPossible),
        Some(_) => Ok(()),
    }
}

/// Parses the major and minor number of a version, with or without a patch number.
fn minor_version(text: &str) -> Option<(i64, i64)> {
    semantic(text).or_else(|| semantic(&format!("{text}.0")))
}

/// Parses the major and minor number of a full semantic version, such as `3.6.1-rc.0+linux`.
fn semantic(text: &str) -> Option<(i64, i64)> {
    let (text, build) = text.split_once('+').unwrap_or((text, ""));
    let (numbers, release) = text.split_once('-').unwrap_or((text, ""));
    let is_identifier = |letter: char| letter.is_ascii_alphanumeric() || "-.".contains(letter);
    if !release.chars().chain(build.chars()).all(is_identifier) {
        return None;
    }
    let numbers = numbers.split('.').map(|number| number.parse().ok()).collect::<Option<Vec<i64>>>()?;
    if let [major, minor, _patch] = numbers[..] { Some((major, minor)) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::NodeConfig;
    use crate::contract::VERSION;
    use crate::types::{ClusterId, NodeId};

    fn asked(action: i32, version: &str) -> Result<(), Status> {
        let limits = Limits::of(&NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0));
        downgrade(&pb::DowngradeRequest { action, version: version.to_string() }, &limits)
    }

    #[test]
    fn a_cluster_goes_back_by_one_minor_version_only() {
        assert_eq!(minor_version(VERSION), Some(CLUSTER_PROTOCOL));
        for right in ["3.6", "3.6.0", "3.6.12", "3.6.1-rc.0+linux"] {
            assert_eq!(asked(0, right), Ok(()), "{right}");
        }
        for wrong in ["3.7", "3.5.0", "3.8", "4.6", "2.6"] {
            assert_eq!(asked(0, wrong), Err(Status::InvalidDowngradeTarget), "{wrong}");
        }
        for no_version in ["", "3", "v3.6", "3.6.0.0", "3.6-rc", "3.6.0-r\u{e9}", "3.x", "-3.6.0"] {
            assert_eq!(asked(0, no_version), Err(Status::WrongDowngradeFormat), "{no_version}");
        }
    }

    #[test]
    fn enabling_a_downgrade_is_rejected_and_there_is_none_to_cancel() {
        assert_eq!(asked(1, "3.6"), Err(Status::DowngradeNotPossible));
        assert_eq!(asked(1, "3.5"), Err(Status::InvalidDowngradeTarget));
        assert_eq!(asked(2, "anything"), Ok(()));
        assert_eq!(asked(3, "3.6"), Err(Status::UnknownMethod));
    }
}
