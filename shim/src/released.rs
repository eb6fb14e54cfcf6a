//! The paths by which the binary, sibling crates and released versions name internal items.

pub use crate::commands::{
    archive_now, check_certs, migrate, reconcile, takeover, tcp_proxy, tcp_proxy as gateway, top, undelete, verify,
};
pub use crate::config::arguments::ClientFlags;
pub use crate::config::backups::ArchiveSettings;
pub use crate::config::backups::PointInTime;
pub use crate::config::location::Location;
pub use crate::config::{etcd_flags, ids, recording};
pub use crate::driver::inbox;
pub use crate::logging::{log_format, log_outputs};
pub use crate::net::{cors as access, tls};
pub use crate::os::{environment, host, systemd};
pub use crate::recovery::restore;
