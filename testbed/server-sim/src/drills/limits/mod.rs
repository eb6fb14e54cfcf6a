//! Drills of the limits of members, connections and the gateway. None of them restarts a member.

use super::Body;

pub(super) const DRILLS: &[(&str, Body)] = drills![];
