//! Rewrites flag values to the ones that take effect, before they are validated.
//!
//! etcd starts with many values that it does not take literally: 0 often means the default, and a member that listens
//! on `0.0.0.0` advertises the machine's address. It also starts with values beyond detcd's limits. Those are replaced
//! by the nearest supported value, with a warning.

use std::net::Ipv4Addr;
use std::time::Duration;

use detcd_core::state_machine::SWEEP_RECORDS_MAX;
use detcd_wire::limits::STREAMS_MAX;

use super::flags::{self, FLAGS, FlagValues};
use super::{PERIOD_MIN, REQUEST_BYTES_MAX, durations, text};
use crate::os::urls::Url;

/// The flags for which 0, or a negative value, selects the default.
const ZERO_IS_DEFAULT: [&str; 9] = [
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "discovery-dial-timeout",
    "discovery-request-timeout",
    "grpc-keepalive-timeout",
    "max-concurrent-streams",
    "self-signed-cert-validity",
    "snapshot-count",
    "watch-progress-notify-interval",
];

/// The integer flags for which etcd accepts larger values than detcd supports, each with detcd's limit.
const LIMITS: [(&str, u64); 8] = [
    ("auth-token-ttl", u32::MAX as u64),
    ("bcrypt-cost", u32::MAX as u64),
    ("compaction-batch-limit", SWEEP_RECORDS_MAX as u64),
    ("max-concurrent-streams", STREAMS_MAX as u64),
    ("max-learners", u32::MAX as u64),
    ("max-request-bytes", REQUEST_BYTES_MAX),
    ("max-txn-ops", u32::MAX as u64),
    ("self-signed-cert-validity", 1_000),
];

const RETENTION: &str = "auto-compaction-retention";

/// A flag whose value does not take effect as it was given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Adjustment {
    /// The flag name, without leading dashes.
    pub flag: &'static str,
    /// What happens instead, and why.
    pub why: String,
}

/// Returns the values that take effect, and the adjustments that the operator should be warned of.
pub(super) fn resolve(given: &FlagValues) -> (FlagValues, Vec<Adjustment>) {
    let mut given = given.clone();
    normalize_numbers(&mut given);
    derive_urls(&mut given, default_host);
    let mut adjustments = Vec::new();
    for (flag, value, why) in replacements(&given) {
        given.set(flag, value);
        adjustments.push(Adjustment { flag, why });
    }
    (given, adjustments)
}

/// Writes integers in decimal and negative durations as 0, and unsets the flags whose value means the default.
fn normalize_numbers(given: &mut FlagValues) {
    for flag in FLAGS {
        let Some(value) = given.get(flag.name) else { continue };
        // The retention is decimal, or a duration.
        let integer = flags::integer(value).filter(|_| flag.is_integer() && flag.name != RETENTION);
        let is_not_positive = (flag.is_duration() || flag.name == RETENTION)
            && durations::parse(value.strip_prefix('-').unwrap_or(value))
                .is_some_and(|time| time.is_zero() || value.starts_with('-'));
        // Of the integers in the list, only the batch limit is signed in etcd.
        let is_zero = integer.is_some_and(|number| number == 0 || number < 0 && flag.name == "compaction-batch-limit");
        if (is_zero || is_not_positive) && ZERO_IS_DEFAULT.contains(&flag.name) {
            given.set(flag.name, "");
        } else if let Some(number) = integer.or(is_not_positive.then_some(0)) {
            given.set(flag.name, number);
        }
    }
}

/// Returns the flags whose values are replaced, each with its new value and the reason.
fn replacements(given: &FlagValues) -> Vec<(&'static str, String, String)> {
    let mut replaced = Vec::new();
    for (flag, max) in LIMITS {
        if text(given, flag).parse::<u64>().is_ok_and(|value| value > max) {
            replaced.push((flag, max.to_string(), format!("the value exceeds the limit; using {max}")));
        }
    }
    if !matches!(text(given, "metrics"), "basic" | "extensive") {
        replaced.push(("metrics", String::new(), "the value is neither basic nor extensive; using basic".into()));
    }
    match durations::parse(text(given, RETENTION)) {
        None | Some(Duration::ZERO) => {}
        Some(time) if text(given, "auto-compaction-mode") == "revision" => {
            let kept = time.as_nanos();
            let why = format!(
                "in revision mode a duration counts as its nanoseconds, as in etcd, so {kept} revisions are kept and \
                 the store may never be compacted; give a number of revisions, or use --auto-compaction-mode=periodic"
            );
            replaced.push((RETENTION, kept.to_string(), why));
        }
        Some(time) if time < PERIOD_MIN => {
            replaced.push((RETENTION, "1s".into(), "the value is below the limit; using 1s".into()));
        }
        Some(_) => {}
    }
    replaced
}

/// Fills in the URLs that etcd derives from other flags. `default_host` finds the machine's address.
fn derive_urls(given: &mut FlagValues, default_host: fn() -> Option<Ipv4Addr>) {
    const ADVERTISE: &str = "advertise-client-urls";
    // etcd cannot tell this value from its default, which follows the member's name.
    if text(given, "name") != "default" && given.get("initial-cluster") == Some("default=http://localhost:2380") {
        given.set("initial-cluster", "");
    }
    // Only a configuration file may omit this flag. On the command line, etcd requires it.
    if given.is_from_file && given.get(ADVERTISE).is_none() {
        let listen = Url::parse_list(text(given, "listen-client-urls")).unwrap_or_default();
        let everywhere = listen.iter().find(|url| url.host() == "0.0.0.0");
        let url = everywhere.and_then(|url| Some(url.to_string().replace("0.0.0.0", &default_host()?.to_string())));
        let url = url.unwrap_or_else(|| text(given, ADVERTISE).into());
        given.set(ADVERTISE, url);
    }
}

/// Returns this machine's IPv4 address on the interface of its default route.
pub(super) fn default_host() -> Option<Ipv4Addr> {
    let read = |file: &str| String::from_utf8(crate::os::fs::fs().read(file.as_ref()).ok()?).ok();
    default_host_in(&read("/proc/net/route")?, &read("/proc/net/fib_trie")?)
}

/// Finds the address in the kernel's tables of routes and of addresses. If no route of that interface covers a local
/// address, as in a pod with a /32 address, it takes the first one that is not loopback.
fn default_host_in(routes: &str, trie: &str) -> Option<Ipv4Addr> {
    let hex = |field: &str| u32::from_str_radix(field, 16).ok().map(u32::from_be);
    let routes: Vec<(&str, u32, u32)> = routes
        .lines()
        .filter_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            Some((*fields.first()?, hex(fields.get(1)?)?, hex(fields.get(7)?)?))
        })
        .collect();
    let (interface, ..) = routes.iter().find(|(_, _, mask)| *mask == 0)?;
    let local: Vec<Ipv4Addr> = trie
        .split("|-- ")
        .filter(|leaf| leaf.contains("/32 host LOCAL"))
        .filter_map(|leaf| leaf.split_whitespace().next()?.parse::<Ipv4Addr>().ok())
        .filter(|address| !address.is_loopback())
        .collect();
    let is_on_interface = |address: &&Ipv4Addr| {
        routes.iter().any(|(name, net, mask)| name == interface && *mask != 0 && address.to_bits() & mask == *net)
    };
    local.iter().find(is_on_interface).or(local.first()).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_host_is_the_address_on_the_interface_of_the_default_route() {
        let route = |interface: &str, net: [u8; 4], mask: [u8; 4]| {
            let [net, mask] = [net, mask].map(u32::from_ne_bytes);
            format!("{interface}\t{net:08X}\t00000000\t0001\t0\t0\t0\t{mask:08X}\t0\t0\t0\n")
        };
        let default = route("eth0", [0; 4], [0; 4]);
        let links =
            route("docker0", [172, 17, 0, 0], [255, 255, 0, 0]) + &route("eth0", [192, 0, 2, 0], [255, 255, 255, 0]);
        let leaf = |address: &str| format!("  |-- {address}\n     /32 host LOCAL\n");
        let trie = ["127.0.0.1", "172.17.0.1"].map(leaf).concat()
            + "  |-- 192.0.2.0\n /24 link UNICAST\n"
            + &leaf("192.0.2.7");
        assert_eq!(default_host_in(&format!("{default}{links}"), &trie), Some(Ipv4Addr::new(192, 0, 2, 7)));
        assert_eq!(default_host_in(&default, &trie), Some(Ipv4Addr::new(172, 17, 0, 1)));
        assert_eq!(default_host_in(&links, &trie), None);
    }

    #[test]
    fn a_member_that_listens_everywhere_advertises_the_default_host() {
        for (listen, advertise, expected) in [
            ("https://0.0.0.0:2", "", "https://192.0.2.7:2"),
            ("https://0.0.0.0:2", "https://c:1", "https://c:1"),
            ("http://10.0.0.0:2", "", "http://localhost:2379"),
        ] {
            let pairs = [("listen-client-urls", listen), ("advertise-client-urls", advertise)];
            let mut given = FlagValues::of_file(pairs.map(|(name, value)| (name.into(), value.into())));
            derive_urls(&mut given, || Some(Ipv4Addr::new(192, 0, 2, 7)));
            assert_eq!(given.get("advertise-client-urls"), Some(expected));
        }
    }
}
