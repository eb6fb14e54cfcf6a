//! Flags of etcd 3.4 to 3.7 that detcd takes and does nothing with (contract, section 4): a start that etcd would make
//! goes on, and the log says what is not done. What decides who gets in, where data lies or which cluster is joined is
//! never passed over: there only a value counts that asks for nothing.

/// A group of flags with one reason.
struct Group {
    /// Names, each with the values that ask for nothing, and so make no warning. A switch has the first of them when it
    /// is not given; other flags have the value "".
    flags: &'static [(&'static str, &'static [&'static str])],
    /// Whether any other value ends the start.
    is_vital: bool,
    /// Why it is not done.
    why: &'static str,
}

/// A switch that is off, and one that is on.
const OFF: &[&str] = &["false"];
const ON: &[&str] = &["true"];
/// A flag with a value, which asks for nothing without one.
const EMPTY: &[&str] = &[""];

const GROUPS: &[Group] = &[
    Group {
        flags: &[("ca-file", EMPTY), ("peer-ca-file", EMPTY)],
        is_vital: true,
        why: "removed in etcd 3.4; use --trusted-ca-file and --peer-trusted-ca-file",
    },
    Group {
        flags: &[("wal-dir", EMPTY)],
        is_vital: true,
        why: "the WAL is always in --data-dir; to use another disk, make member/wal a symlink or a mount point",
    },
    Group {
        flags: &[
            ("discovery", EMPTY),
            ("discovery-token", EMPTY),
            ("discovery-endpoints", EMPTY),
            ("discovery-srv", EMPTY),
            ("discovery-srv-name", EMPTY),
            ("proxy", &["", "off"]),
        ],
        is_vital: true,
        why: "discovery and the v2 proxy are not supported; list the members in --initial-cluster",
    },
    Group {
        flags: &[("client-cert-file", EMPTY), ("client-key-file", EMPTY)],
        is_vital: false,
        why: "the JSON gateway runs in-process and needs no client certificate",
    },
    Group {
        flags: &[
            ("discovery-dial-timeout", EMPTY),
            ("discovery-request-timeout", EMPTY),
            ("discovery-keepalive-time", EMPTY),
            ("discovery-keepalive-timeout", EMPTY),
            ("discovery-insecure-transport", ON),
            ("discovery-insecure-skip-tls-verify", OFF),
            ("discovery-cert", EMPTY),
            ("discovery-key", EMPTY),
            ("discovery-cacert", EMPTY),
            ("discovery-user", EMPTY),
            ("discovery-password", EMPTY),
            ("discovery-fallback", EMPTY),
            ("discovery-proxy", EMPTY),
            ("proxy-failure-wait", EMPTY),
            ("proxy-refresh-interval", EMPTY),
            ("proxy-dial-timeout", EMPTY),
            ("proxy-write-timeout", EMPTY),
            ("proxy-read-timeout", EMPTY),
        ],
        is_vital: false,
        why: "discovery and the v2 proxy are not supported",
    },
    Group {
        flags: &[
            ("backend-bbolt-freelist-type", EMPTY),
            ("backend-batch-interval", EMPTY),
            ("backend-batch-limit", EMPTY),
            ("bootstrap-defrag-threshold-megabytes", EMPTY),
            ("memory-mlock", OFF),
            ("max-snapshots", EMPTY),
            ("max-wals", EMPTY),
        ],
        is_vital: false,
        why: "there is no bbolt backend: the store is in memory, and obsolete files are deleted automatically",
    },
    Group {
        flags: &[("raft-read-timeout", EMPTY), ("raft-write-timeout", EMPTY)],
        is_vital: false,
        why: "peers use detcd's own protocol, which has fixed timeouts",
    },
    Group {
        flags: &[("pre-vote", ON), ("initial-election-tick-advance", ON), ("unsafe-no-fsync", OFF)],
        is_vital: false,
        why: "not configurable: detcd always uses the safe setting",
    },
    Group {
        flags: &[
            ("v2-deprecation", EMPTY),
            ("enable-v2", OFF),
            ("enable-v2v3", EMPTY),
            ("downgrade-check-time", EMPTY),
            ("enable-lease-checkpoint", OFF),
            ("enable-lease-checkpoint-persist", OFF),
            ("stop-grpc-service-on-defrag", OFF),
            ("txn-mode-write-with-shared-buffer", ON),
        ],
        is_vital: false,
        why: "detcd does not have the feature that this flag controls",
    },
    Group {
        flags: &[
            ("enable-pprof", OFF),
            ("enable-distributed-tracing", OFF),
            ("distributed-tracing-address", EMPTY),
            ("distributed-tracing-service-name", EMPTY),
            ("distributed-tracing-instance-id", EMPTY),
            ("distributed-tracing-sampling-rate", EMPTY),
            ("warning-apply-duration", EMPTY),
        ],
        is_vital: false,
        why: "pprof and tracing are not supported; --warning-unary-request-duration logs slow requests",
    },
    Group {
        flags: &[
            ("logger", &["", "zap"]),
            ("log-outputs", &["", "default", "stderr"]),
            ("log-package-levels", EMPTY),
            ("enable-log-rotation", OFF),
            ("log-rotation-config-json", EMPTY),
            ("debug", OFF),
        ],
        is_vital: false,
        why: "logs always go to stderr; use --log-level to set the verbosity",
    },
    Group {
        flags: &[("socket-reuse-port", OFF), ("socket-reuse-address", OFF)],
        is_vital: false,
        why: "socket options are not configurable",
    },
];

/// A flag of etcd's that detcd does nothing with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdFlag {
    /// The name, without dashes.
    pub name: &'static str,
    /// Whether it is on or off, and may stand without a value.
    pub is_switch: bool,
    /// Whether a value that asks for something ends the start.
    pub is_vital: bool,
    /// Why nothing is done.
    pub why: &'static str,
    neutral: &'static [&'static str],
}

impl EtcdFlag {
    /// Whether this value asks for something.
    pub fn requests_feature(&self, value: &str) -> bool {
        match self.is_switch {
            true => crate::config::flags::switch(value) != crate::config::flags::switch(self.neutral[0]),
            false => !self.neutral.contains(&value),
        }
    }
}

/// All of them.
pub fn all() -> impl Iterator<Item = EtcdFlag> {
    GROUPS.iter().flat_map(|Group { flags, is_vital, why }| {
        flags.iter().map(|(name, neutral)| {
            let is_switch = *neutral == OFF || *neutral == ON;
            EtcdFlag { name, is_switch, is_vital: *is_vital, why, neutral }
        })
    })
}

/// The one with this name.
pub fn find(name: &str) -> Option<EtcdFlag> {
    all().find(|flag| flag.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::flags::FLAGS;

    #[test]
    fn each_flag_is_either_ours_or_only_taken() {
        let names: Vec<&str> = all().map(|flag| flag.name).collect();
        for (index, name) in names.iter().enumerate() {
            assert!(!names[..index].contains(name), "--{name} is there twice");
            assert!(FLAGS.iter().all(|flag| flag.name != *name), "--{name} does something");
        }
    }

    #[test]
    fn what_asks_for_nothing_is_no_matter() {
        let asks = |name: &str, value: &str| find(name).expect("a flag of etcd's").requests_feature(value);
        for (name, nothing, something) in [
            ("enable-v2", "0", "true"),
            ("pre-vote", "T", "false"),
            ("peer-ca-file", "", "ca.crt"),
            ("proxy", "off", "on"),
        ] {
            assert_eq!((asks(name, nothing), asks(name, something)), (false, true), "{name}");
        }
    }
}
