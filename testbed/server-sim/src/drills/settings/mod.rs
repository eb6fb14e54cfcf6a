//! Drills of flags, certificates, credentials and the lock services. They may restart a member.

use super::Body;

pub(super) const DRILLS: &[(&str, Body)] = drills![];
