//! The options of `--auth-token jwt`.

use std::path::PathBuf;
use std::time::Duration;

use ring::hmac;

use super::durations;
use crate::pki::x509::public_key::{Algorithm, Hash};

/// How a token is signed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Method {
    Pair(Algorithm),
    Secret(&'static hmac::Algorithm),
}

static METHODS: [(&str, Method); 13] = [
    ("RS256", Method::Pair(Algorithm::RsaPkcs1(Hash::Sha256))),
    ("RS384", Method::Pair(Algorithm::RsaPkcs1(Hash::Sha384))),
    ("RS512", Method::Pair(Algorithm::RsaPkcs1(Hash::Sha512))),
    ("PS256", Method::Pair(Algorithm::RsaPss(Hash::Sha256))),
    ("PS384", Method::Pair(Algorithm::RsaPss(Hash::Sha384))),
    ("PS512", Method::Pair(Algorithm::RsaPss(Hash::Sha512))),
    ("ES256", Method::Pair(Algorithm::Ecdsa(Hash::Sha256))),
    ("ES384", Method::Pair(Algorithm::Ecdsa(Hash::Sha384))),
    ("ES512", Method::Pair(Algorithm::Ecdsa(Hash::Sha512))),
    ("EdDSA", Method::Pair(Algorithm::Ed25519)),
    ("HS256", Method::Secret(&hmac::HMAC_SHA256)),
    ("HS384", Method::Secret(&hmac::HMAC_SHA384)),
    ("HS512", Method::Secret(&hmac::HMAC_SHA512)),
];

/// The options of `--auth-token jwt,...`.
#[derive(Clone, Debug)]
pub struct JwtConfig {
    pub(crate) method: (&'static str, Method),
    pub(crate) private: Option<PathBuf>,
    pub(crate) public: Option<PathBuf>,
    pub(crate) ttl: Duration,
    /// Warnings about options that do not take effect as given.
    pub(crate) warnings: Vec<String>,
}

impl JwtConfig {
    /// Parses the comma-separated options `sign-method`, `priv-key`, `pub-key` and `ttl`. As in etcd, other options of
    /// the form `NAME=VALUE` are ignored.
    ///
    /// # Errors
    /// Returns a message that names the invalid option and what it accepts.
    pub fn parse(options: &str) -> Result<JwtConfig, String> {
        let mut method = None;
        let mut private = None;
        let mut public = None;
        let mut ttl = Duration::from_secs(300);
        let mut warnings = Vec::new();
        for option in options.split(',').filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some(("sign-method", name)) => method = METHODS.iter().find(|(known, _)| *known == name),
                Some(("priv-key" | "pub-key" | "ttl", "")) => {}
                Some(("priv-key", path)) => private = Some(path.into()),
                Some(("pub-key", path)) => public = Some(path.into()),
                Some(("ttl", time)) if time.strip_prefix('-').and_then(durations::parse).is_some() => {
                    ttl = Duration::ZERO;
                    warnings.push("ttl is negative, so tokens have expired when they are issued".into());
                }
                Some(("ttl", time)) => {
                    ttl = durations::parse(time).ok_or(format!("ttl must be a duration such as 5m, got {time:?}"))?
                }
                Some((name, _)) => warnings.push(format!(
                    "unknown JWT option {name:?} is ignored; the options are sign-method, priv-key, pub-key and ttl"
                )),
                None => return Err(format!("a jwt option must be NAME=VALUE, got {option:?}")),
            }
        }
        let method =
            *method.ok_or(format!("sign-method must be one of {}", METHODS.map(|(name, _)| name).join(", ")))?;
        Ok(JwtConfig { method, private, public, ttl, warnings })
    }
}
