//! Issues and verifies JWT auth tokens (RFC 7519) with etcd's claims: `username`, `revision` and `exp`.
//!
//! Signatures use ring, which TLS already depends on. The algorithm comes from the configuration, never from the token.

use std::path::PathBuf;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use detcd_core::api::{Caller, Status};
use ring::hmac;
use ring::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use rustls::SignatureScheme as Scheme;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::Signer;
use serde::Deserialize;
use serde_json::json;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::signature_value::EcdsaSigValue;

use super::cache::Cache;
use crate::config::durations;
use crate::net::tls;
use crate::runtime::host::Host;

/// How a token is signed.
#[derive(Clone, Copy, Debug)]
enum Method {
    Pair(Scheme, &'static dyn VerificationAlgorithm),
    Secret(&'static hmac::Algorithm),
}

static METHODS: [(&str, Method); 12] = [
    ("RS256", Method::Pair(Scheme::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256)),
    ("RS384", Method::Pair(Scheme::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384)),
    ("RS512", Method::Pair(Scheme::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512)),
    ("PS256", Method::Pair(Scheme::RSA_PSS_SHA256, &signature::RSA_PSS_2048_8192_SHA256)),
    ("PS384", Method::Pair(Scheme::RSA_PSS_SHA384, &signature::RSA_PSS_2048_8192_SHA384)),
    ("PS512", Method::Pair(Scheme::RSA_PSS_SHA512, &signature::RSA_PSS_2048_8192_SHA512)),
    ("ES256", Method::Pair(Scheme::ECDSA_NISTP256_SHA256, &signature::ECDSA_P256_SHA256_FIXED)),
    ("ES384", Method::Pair(Scheme::ECDSA_NISTP384_SHA384, &signature::ECDSA_P384_SHA384_FIXED)),
    ("EdDSA", Method::Pair(Scheme::ED25519, &signature::ED25519)),
    ("HS256", Method::Secret(&hmac::HMAC_SHA256)),
    ("HS384", Method::Secret(&hmac::HMAC_SHA384)),
    ("HS512", Method::Secret(&hmac::HMAC_SHA512)),
];

/// The options of `--auth-token jwt,...`.
#[derive(Clone, Debug)]
pub struct JwtConfig {
    method: (&'static str, Method),
    private: Option<PathBuf>,
    public: Option<PathBuf>,
    ttl: Duration,
}

impl JwtConfig {
    /// Parses the comma-separated options `sign-method`, `priv-key`, `pub-key` and `ttl`.
    ///
    /// # Errors
    /// Returns a message that names the invalid option and what it accepts.
    pub fn parse(options: &str) -> Result<JwtConfig, String> {
        let (mut method, mut private, mut public, mut ttl) = (None, None, None, Duration::from_secs(300));
        for option in options.split(',').filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some(("sign-method", name)) => method = METHODS.iter().find(|(known, _)| *known == name),
                Some(("priv-key" | "pub-key" | "ttl", "")) => {}
                Some(("priv-key", path)) => private = Some(path.into()),
                Some(("pub-key", path)) => public = Some(path.into()),
                Some(("ttl", time)) => {
                    ttl = durations::parse(time).ok_or(format!("ttl must be a duration such as 5m, got {time:?}"))?
                }
                _ => return Err(format!("unknown jwt option {option:?}; use sign-method, priv-key, pub-key, ttl")),
            }
        }
        let method =
            *method.ok_or(format!("sign-method must be one of {}", METHODS.map(|(name, _)| name).join(", ")))?;
        Ok(JwtConfig { method, private, public, ttl })
    }
}

/// A JWT key file is missing or invalid.
#[derive(Debug, thiserror::Error)]
#[error("--auth-token: {0}")]
pub struct JwtError(String);

enum Keys {
    /// Without the private one, tokens are only checked.
    Pair(Option<Box<dyn Signer>>, UnparsedPublicKey<Vec<u8>>),
    Secret(hmac::Key),
}

/// What a token says. Numbers are JSON's.
#[derive(Deserialize)]
struct Claims {
    username: String,
    revision: f64,
    exp: Option<f64>,
    nbf: Option<f64>,
}

/// Issues and verifies JWTs.
pub struct Jwt {
    host: Host,
    method: &'static str,
    ttl: Duration,
    keys: Keys,
    /// Those with a good signature: whose each is, from when and until when, in seconds since 1970.
    checked: Cache<(Caller, std::ops::Range<f64>)>,
}

impl Jwt {
    /// Loads the key files named in `config`.
    pub fn load(host: Host, config: &JwtConfig) -> Result<Jwt, JwtError> {
        let (name, method) = config.method;
        let read = |path: &PathBuf| std::fs::read(path).map_err(|why| JwtError(format!("{}: {why}", path.display())));
        let private = config.private.as_ref().map(read).transpose()?;
        let public = config.public.as_ref().map(read).transpose()?;
        let lacks = |option: &str| JwtError(format!("{option} must be the path of a key file for {name}"));
        let keys = match method {
            Method::Secret(algorithm) => {
                let secret = private.filter(|secret| !secret.is_empty()).ok_or(lacks("priv-key"))?;
                Keys::Secret(hmac::Key::new(*algorithm, &secret))
            }
            Method::Pair(scheme, algorithm) => {
                let private = private.map(|pem| private_key(&pem, scheme).ok_or(lacks("priv-key"))).transpose()?;
                let public = public.map(|pem| public_key(&pem).ok_or(lacks("pub-key"))).transpose()?;
                let (signer, its_public) = private.unzip();
                if public.is_some() && its_public.is_some() && public != its_public {
                    return Err(JwtError("pub-key does not match priv-key".into()));
                }
                let public = public.or(its_public).ok_or(lacks("priv-key or pub-key"))?;
                Keys::Pair(signer, UnparsedPublicKey::new(algorithm, public))
            }
        };
        Ok(Jwt { host, method: name, ttl: config.ttl, keys, checked: Cache::default() })
    }

    fn now(&self) -> Duration {
        Duration::from_nanos_u128(self.host.calendar_nanos())
    }

    /// Issues a token for a user who authenticated at auth revision `revision`. Fails if only a public key is
    /// configured.
    pub fn issue(&self, username: &str, revision: u64) -> Result<String, Status> {
        let claims = json!({"exp": (self.now() + self.ttl).as_secs(), "revision": revision, "username": username});
        let head = json!({"alg": self.method, "typ": "JWT"});
        let text = [head, claims].map(|part| BASE64.encode(part.to_string())).join(".");
        let signature = match &self.keys {
            Keys::Secret(key) => hmac::sign(key, text.as_bytes()).as_ref().to_vec(),
            Keys::Pair(None, _) => return Err(Status::VerifyOnly),
            Keys::Pair(Some(signer), _) => {
                let signature = signer.sign(text.as_bytes()).expect("there was entropy at the start");
                match signer.scheme() {
                    Scheme::ECDSA_NISTP256_SHA256 => side_by_side(&signature, 32),
                    Scheme::ECDSA_NISTP384_SHA384 => side_by_side(&signature, 48),
                    _ => signature,
                }
            }
        };
        Ok(format!("{text}.{}", BASE64.encode(signature)))
    }

    /// Verifies a token and returns its user, or `None` if the token is invalid, expired or not yet valid.
    pub fn caller(&self, token: &[u8]) -> Option<Caller> {
        let (caller, time) = self.checked.get_or_compute(token, || {
            let Claims { username, revision, exp, nbf } = self.check(str::from_utf8(token).ok()?)?;
            let caller = match revision as u64 {
                0 => Caller::Nobody,
                auth_revision => Caller::User { name: username.into(), auth_revision },
            };
            Some((caller, nbf.unwrap_or(f64::MIN)..exp.unwrap_or(f64::MAX)))
        })?;
        time.contains(&self.now().as_secs_f64()).then_some(caller)
    }

    /// Nothing of a token is read before its signature is found good.
    fn check(&self, token: &str) -> Option<Claims> {
        let (text, signature) = token.rsplit_once('.')?;
        let signature = BASE64.decode(signature).ok()?;
        match &self.keys {
            Keys::Secret(key) => hmac::verify(key, text.as_bytes(), &signature).ok()?,
            Keys::Pair(_, key) => key.verify(text.as_bytes(), &signature).ok()?,
        }
        let (head, claims) = text.split_once('.')?;
        let head: serde_json::Value = serde_json::from_slice(&BASE64.decode(head).ok()?).ok()?;
        let claims: Claims = serde_json::from_slice(&BASE64.decode(claims).ok()?).ok()?;
        (head["alg"] == self.method && !claims.username.is_empty()).then_some(claims)
    }
}

/// What signs with the key in a file, and its public half.
fn private_key(pem: &[u8], scheme: Scheme) -> Option<(Box<dyn Signer>, Vec<u8>)> {
    let key = tls::provider().key_provider.load_private_key(PrivateKeyDer::from_pem_slice(pem).ok()?).ok()?;
    Some((key.choose_scheme(&[scheme])?, bare(&key.public_key()?)?))
}

/// The public key in a file, by itself or in a certificate.
fn public_key(pem: &[u8]) -> Option<Vec<u8>> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem).ok()?;
    match pem.parse_x509() {
        Ok(certificate) => bare(certificate.public_key().raw),
        Err(_) if pem.label.starts_with("RSA PUBLIC") => Some(pem.contents.clone()),
        Err(_) => bare(&pem.contents),
    }
}

/// A public key without the name of its kind.
fn bare(info: &[u8]) -> Option<Vec<u8>> {
    SubjectPublicKeyInfo::from_der(info).ok().map(|(_, info)| info.subject_public_key.data.to_vec())
}

/// The two numbers of an ECDSA signature, each in so many bytes (RFC 7518, section 3.4).
fn side_by_side(der: &[u8], width: usize) -> Vec<u8> {
    let (_, EcdsaSigValue { r, s }) = EcdsaSigValue::from_der(der).expect("it was just made");
    let fit = |number: &[u8]| [&vec![0; width], number].concat().split_off(number.len());
    [fit(r.as_ref()), fit(s.as_ref())].concat()
}
