//! The scenario `server-drills`: flags, certificates, credentials and the lock services, on members of their own.

mod accounts;
mod advice;
mod bootstrap;
mod certificates;
mod cluster;
mod disks;
mod failover;
mod files;
mod flags;
mod locks;
mod maintenance;
mod rescue;
mod signing;
mod standby;

pub(super) use self::advice::DRILLS as ADVICE_DRILLS;
use super::Body;

pub(super) const CHECKER: &str = "server-drills";

pub(super) const DRILLS: &[(&str, Body)] = drills![
    flags::source_address,
    flags::client_urls,
    maintenance::quota_flag,
    maintenance::compaction_flags,
    maintenance::slow_requests,
    maintenance::held_version,
    maintenance::rejected_peer,
    bootstrap::member_ids,
    bootstrap::member_urls,
    bootstrap::auto_promotion,
    bootstrap::token_discovery,
    bootstrap::forced_once,
    locks::lock_calls,
    locks::election_calls,
    signing::password_errors,
    signing::jwt_methods,
    signing::jwt_options,
    certificates::server_certificate,
    certificates::client_certificates,
    certificates::peer_names,
    certificates::peer_cas,
    certificates::cipher_suites,
    files::key_command,
    files::live_copy,
    accounts::declared_users,
    certificates::unsafe_flags,
    rescue::undelete,
    rescue::migration,
    rescue::reconcile,
    rescue::newest_directory,
    rescue::database_copy,
    failover::stranded_member,
    standby::takeover,
    standby::late_request,
    standby::healing,
    standby::lost_source,
    accounts::older_files,
    accounts::proven_joins,
    disks::filled_disks,
    disks::tight_snapshot,
    disks::returned_space,
    disks::slow_backup,
    disks::lagging_voter,
    disks::damaged_list,
];
