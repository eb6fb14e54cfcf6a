//! Parses cipher suites and TLS versions by the Go names that etcd's flags use.

use rustls::crypto::ring::{ALL_CIPHER_SUITES, cipher_suite as ring};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion, version};

/// The supported TLS 1.2 suites, by their names in Go. As in Go, TLS 1.3 suites are not configurable.
const NAMED: [(&str, SupportedCipherSuite); 6] = [
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", ring::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", ring::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256", ring::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", ring::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", ring::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", ring::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
];

/// The TLS 1.3 suites. They are always enabled, but `--cipher-suites` may list them.
const OF_TLS_13: [&str; 3] = ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// Suites that Go supports and detcd omits as insecure. They are ignored if the list also has a supported one.
const WEAK: [&str; 16] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
];

/// The enabled cipher suites.
#[derive(Clone, Debug, PartialEq)]
pub struct Suites {
    /// The suites offered in a handshake.
    pub all: Vec<SupportedCipherSuite>,
    /// The requested suites that were dropped as insecure.
    pub left_out: Vec<String>,
}

/// An invalid value of `--cipher-suites`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SuitesError {
    /// A name is unknown.
    #[error("unknown cipher suite {0:?}")]
    Unknown(String),
    /// Every listed suite is insecure and unsupported.
    #[error("all listed cipher suites are insecure and unsupported: {0}")]
    AllWeak(String),
}

impl Default for Suites {
    fn default() -> Suites {
        Suites { all: ALL_CIPHER_SUITES.to_vec(), left_out: Vec::new() }
    }
}

impl Suites {
    /// Parses a comma-separated list of suite names. An empty list enables all supported suites. TLS 1.3 suites are
    /// always enabled.
    pub fn parse(text: &str) -> Result<Suites, SuitesError> {
        let mut suites = Suites { all: Vec::new(), left_out: Vec::new() };
        let mut names_13 = false;
        for name in text.split(',').map(str::trim).filter(|name| !name.is_empty()) {
            // Go also accepts older names that lack the `_SHA256` suffix.
            let is_meant = |known: &str| known == name || known.strip_suffix("_SHA256") == Some(name);
            match NAMED.iter().find(|(known, _)| is_meant(known)) {
                Some((_, suite)) => suites.all.push(*suite),
                None if OF_TLS_13.contains(&name) => names_13 = true,
                None if WEAK.contains(&name) => suites.left_out.push(name.into()),
                None => return Err(SuitesError::Unknown(name.into())),
            }
        }
        match (suites.all.is_empty() && !names_13, suites.left_out.is_empty()) {
            (true, true) => return Ok(Suites::default()),
            (true, false) => return Err(SuitesError::AllWeak(suites.left_out.join(", "))),
            _ => {}
        }
        suites.all.extend(ALL_CIPHER_SUITES.iter().filter(|suite| suite.tls13().is_some()));
        Ok(suites)
    }
}

/// The enabled TLS versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    has_12: bool,
    has_13: bool,
}

impl Default for Versions {
    fn default() -> Versions {
        Versions { has_12: true, has_13: true }
    }
}

impl Versions {
    /// Parses an inclusive range of versions, each `TLS1.2` or `TLS1.3`. An empty string leaves that end open. Returns
    /// `None` for an unknown version or an empty range.
    pub fn between(first: &str, last: &str) -> Option<Versions> {
        let known = |text: &str, usual: u8| match text {
            "" => Some(usual),
            "TLS1.2" => Some(2),
            "TLS1.3" => Some(3),
            _ => None,
        };
        let (first, last) = (known(first, 2)?, known(last, 3)?);
        (first <= last).then_some(Versions { has_12: first == 2, has_13: last == 3 })
    }

    /// Returns the enabled versions in the form that rustls expects.
    pub fn all(self) -> Vec<&'static SupportedProtocolVersion> {
        let both = [(self.has_13, &version::TLS13), (self.has_12, &version::TLS12)];
        both.into_iter().filter_map(|(has, version)| has.then_some(version)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suites_have_gos_names_and_weak_ones_count_only_beside_others() {
        let parse = |text: &str| Suites::parse(text).map(|suites| (suites.all.len(), suites.left_out.len()));
        let (good, weak) = ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_RSA_WITH_AES_128_CBC_SHA");
        assert_eq!(parse(""), Ok((9, 0)));
        assert_eq!(parse(good), Ok((4, 0)), "those of TLS 1.3 are there in any case");
        assert_eq!(parse("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305"), Ok((4, 0)));
        assert_eq!(parse(&format!("{good},{weak}")), Ok((4, 1)));
        assert_eq!(parse("TLS_AES_128_GCM_SHA256"), Ok((3, 0)), "TLS 1.3 alone");
        assert!(matches!(parse(weak), Err(SuitesError::AllWeak(_))));
        assert!(matches!(parse("ROT13"), Err(SuitesError::Unknown(_))));
    }

    #[test]
    fn versions_are_a_range() {
        let count = |first, last| Versions::between(first, last).map(|versions| versions.all().len());
        assert_eq!([count("", ""), count("TLS1.3", ""), count("TLS1.2", "TLS1.2")], [Some(2), Some(1), Some(1)]);
        assert_eq!([count("TLS1.3", "TLS1.2"), count("TLS1.0", "")], [None, None]);
    }
}
