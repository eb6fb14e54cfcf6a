//! Who a client is (contract, section 1.6). Passwords, tokens and keys end here: the node gets a [`Caller`].

pub(crate) mod audit;
mod cache;
mod jwt;
mod passwords;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::api::Caller;
use detcd_core::types::LogIndex;
use detcd_wire::Peer;
use sha2::{Digest, Sha256};

pub use self::jwt::{Jwt, JwtConfig, JwtError};
pub(crate) use self::passwords::Password;

use self::cache::Cache;
use self::passwords::Passwords;
use crate::net::tls;
use crate::runtime::host::Host;

/// What flags say about users.
#[derive(Clone, Debug, Default)]
pub struct UsersConfig {
    /// How tokens are signed; without it they are simple ones.
    pub jwt: Option<JwtConfig>,
    /// What a new hash of a password costs.
    pub bcrypt_cost: u32,
    /// Whether the common name of a certificate is a user's.
    pub by_certificate: bool,
}

/// What a client shows with a call. It has no `Debug`, so that no log line can have it.
#[derive(Clone, Default)]
pub(crate) struct Credentials {
    token: Option<Bytes>,
    peer: Arc<Peer>,
}

impl Credentials {
    /// Of a client with this token in its metadata.
    pub fn new(token: Option<&[u8]>, peer: Arc<Peer>) -> Credentials {
        let token = token.map(|token| Bytes::copy_from_slice(token.strip_prefix(b"Bearer ").unwrap_or(token)));
        Credentials { token, peer }
    }

    /// Where it is.
    pub fn address(&self) -> Option<SocketAddr> {
        self.peer.address
    }
}

/// Knows callers by what they show.
pub(crate) struct Users {
    host: Host,
    pub jwt: Option<Jwt>,
    pub passwords: Passwords,
    /// Whom certificates name, if that counts.
    certified: Option<Cache<Caller>>,
}

impl Users {
    /// Reads the keys for tokens, if there are any.
    pub fn new(host: Host, config: &UsersConfig) -> Result<Users, JwtError> {
        Ok(Users {
            jwt: config.jwt.as_ref().map(|jwt| Jwt::load(host.clone(), jwt)).transpose()?,
            passwords: Passwords::new(host.clone(), config.bcrypt_cost),
            certified: config.by_certificate.then(Cache::default),
            host,
        })
    }

    /// Who that is. A token counts before a certificate, also a wrong one.
    pub fn caller(&self, credentials: &Credentials) -> Caller {
        match (&credentials.token, &self.jwt) {
            // No token has an empty hash.
            (Some(token), Some(jwt)) => jwt.caller(token).unwrap_or(Caller::Token(Bytes::new())),
            (Some(token), None) => Caller::Token(hash(token)),
            (None, _) => self.certified(&credentials.peer),
        }
    }

    /// Whom a client's certificate names.
    pub fn certified(&self, peer: &Peer) -> Caller {
        let (Some(known), Some(certificate)) = (&self.certified, &peer.certificate) else { return Caller::Nobody };
        let read = || Some(Caller::certified(&tls::common_name(certificate).unwrap_or_default()));
        known.get_or_compute(certificate, read).unwrap_or_default()
    }

    /// A new simple token, and its hash. It looks like etcd's: 16 letters, which are 91 bits, and an index.
    pub fn new_simple_token(&self, index: LogIndex) -> io::Result<(String, Bytes)> {
        const LETTERS: usize = 16;
        let mut letters = String::new();
        while letters.len() < LETTERS {
            letters.extend(self.host.entropy::<128>()?.into_iter().filter(u8::is_ascii_alphabetic).map(char::from));
        }
        let token = format!("{}.{index}", &letters[..LETTERS]);
        let hash = hash(token.as_bytes());
        Ok((token, hash))
    }
}

fn hash(token: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&Sha256::digest(token))
}
