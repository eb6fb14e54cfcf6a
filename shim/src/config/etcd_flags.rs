//! Flags of etcd 3.4 to 3.7 that detcd accepts but does not implement (contract, section 4).
//!
//! Setting one logs a warning, so a command line that starts etcd also starts detcd. Flags that control access, the
//! location of the data or the cluster to join are never ignored: startup fails unless their value requests nothing.

/// Flags that are unsupported for the same reason.
struct Group {
    /// The flag names, each with its neutral values, which request nothing and cause no warning. For a boolean flag the
    /// first neutral value is its default; other flags default to "".
    flags: &'static [(&'static str, &'static [&'static str])],
    /// Whether a non-neutral value makes startup fail.
    is_vital: bool,
    /// The reason why the flags are unsupported.
    why: &'static str,
}

/// The neutral values of boolean flags that default to false, and to true.
const OFF: &[&str] = &["false"];
const ON: &[&str] = &["true"];
/// The neutral value of a flag that takes a string.
const EMPTY: &[&str] = &[""];

/// The flags that etcd accepts and ignores. They may be given without a value, or with any value after `=`.
const OBSOLETE: &[(&str, &[&str])] = &[
    ("cluster-active-size", OFF),
    ("cluster-remove-delay", OFF),
    ("cluster-sync-interval", OFF),
    ("config", OFF),
    ("force", OFF),
    ("max-result-buffer", OFF),
    ("max-retry-attempts", OFF),
    ("peer-heartbeat-interval", OFF),
    ("peer-election-timeout", OFF),
    ("retry-interval", OFF),
    ("snapshot", OFF),
    ("v", OFF),
    ("vv", OFF),
    ("test.coverprofile", OFF),
    ("test.outputdir", OFF),
];

const GROUPS: &[Group] = &[
    Group {
        flags: &[("ca-file", EMPTY), ("peer-ca-file", EMPTY)],
        is_vital: true,
        why: "removed in etcd 3.4; use --trusted-ca-file and --peer-trusted-ca-file",
    },
    Group {
        flags: &[("discovery", EMPTY), ("proxy", &["", "off"])],
        is_vital: true,
        why: "v2 discovery and the v2 proxy are not supported; use --discovery-endpoints",
    },
    Group {
        flags: &[("client-cert-file", EMPTY), ("client-key-file", EMPTY)],
        is_vital: false,
        why: "the JSON gateway runs in-process and needs no client certificate",
    },
    Group {
        flags: &[
            ("discovery-fallback", EMPTY),
            ("discovery-proxy", EMPTY),
            ("proxy-failure-wait", EMPTY),
            ("proxy-refresh-interval", EMPTY),
            ("proxy-dial-timeout", EMPTY),
            ("proxy-write-timeout", EMPTY),
            ("proxy-read-timeout", EMPTY),
        ],
        is_vital: false,
        why: "v2 discovery and the v2 proxy are not supported",
    },
    Group {
        flags: &[("discovery-keepalive-time", EMPTY), ("discovery-keepalive-timeout", EMPTY)],
        is_vital: false,
        why: "discovery polls with a timeout, and needs no keepalives",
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
        why: "there is no bbolt backend: keys are in memory, and obsolete files are deleted automatically",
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
        flags: &[("logger", &["", "zap"]), ("log-package-levels", EMPTY), ("debug", OFF)],
        is_vital: false,
        why: "there is only one logger; use --log-level to set the verbosity",
    },
    Group { flags: OBSOLETE, is_vital: false, why: "obsolete; etcd ignores it too" },
    Group {
        flags: &[("socket-reuse-port", OFF), ("socket-reuse-address", OFF)],
        is_vital: false,
        why: "socket options are not configurable",
    },
];

/// An etcd flag that detcd accepts but does not implement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdFlag {
    /// The flag name, without leading dashes.
    pub name: &'static str,
    /// Whether this is a boolean flag, which may be given without a value.
    pub is_switch: bool,
    /// Whether setting the flag makes startup fail. Otherwise it only logs a warning.
    pub is_vital: bool,
    /// The reason why the flag is unsupported, for the warning or error.
    pub why: &'static str,
    neutral: &'static [&'static str],
}

impl EtcdFlag {
    /// Returns whether `value` requests behaviour that detcd lacks, as opposed to a neutral value such as `""` or
    /// `off`.
    pub fn requests_feature(&self, value: &str) -> bool {
        match self.is_switch {
            true => crate::config::flags::switch(value) != crate::config::flags::switch(self.neutral[0]),
            false => !self.neutral.contains(&value),
        }
    }
}

/// Returns all unsupported etcd flags.
pub fn all() -> impl Iterator<Item = EtcdFlag> {
    GROUPS.iter().flat_map(|Group { flags, is_vital, why }| {
        flags.iter().map(|(name, neutral)| {
            let is_switch = *neutral == OFF || *neutral == ON;
            EtcdFlag { name, is_switch, is_vital: *is_vital, why, neutral }
        })
    })
}

/// Looks up an unsupported etcd flag by name.
pub fn find(name: &str) -> Option<EtcdFlag> {
    all().find(|flag| flag.name == name)
}

/// Returns whether `name` is a boolean flag whose value is not checked.
pub(super) fn takes_any_value(name: &str) -> bool {
    OBSOLETE.iter().any(|(obsolete, _)| *obsolete == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::flags::FLAGS;

    #[test]
    fn no_flag_is_both_implemented_and_unsupported() {
        let names: Vec<&str> = all().map(|flag| flag.name).collect();
        for (index, name) in names.iter().enumerate() {
            assert!(!names[..index].contains(name), "--{name} is there twice");
            assert!(FLAGS.iter().all(|flag| flag.name != *name), "--{name} does something");
        }
    }

    #[test]
    fn neutral_values_request_no_feature() {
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
