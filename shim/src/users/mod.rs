//! Authenticates clients (contract, section 1.6). Passwords, tokens and signing keys stay in this module; the node
//! receives only a [`Caller`].

mod cache;
pub(crate) mod declared;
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

pub use self::jwt::{Jwt, JwtError};
pub(crate) use self::passwords::{Password, hash_imported_password};
pub use crate::config::jwt::JwtConfig;

use self::cache::Cache;
use self::passwords::Passwords;
pub use crate::config::security::UsersConfig;
use crate::net::tls;
use crate::os::host::Host;

/// The token and TLS identity that come with a request. It does not implement `Debug`, so it cannot be logged.
#[derive(Clone, Default)]
pub(crate) struct Credentials {
    token: Option<Bytes>,
    peer: Arc<Peer>,
}

impl Credentials {
    /// Creates the credentials from a request's token, without any `Bearer ` prefix, and its connection.
    pub fn new(token: Option<&[u8]>, peer: Arc<Peer>) -> Credentials {
        let token = token.map(|token| Bytes::copy_from_slice(token.strip_prefix(b"Bearer ").unwrap_or(token)));
        Credentials { token, peer }
    }

    /// Returns the client at the other end of the connection.
    pub fn peer(&self) -> &Arc<Peer> {
        &self.peer
    }

    /// Returns the client's address, or `None` for a Unix socket.
    pub fn address(&self) -> Option<SocketAddr> {
        self.peer.address
    }
}

/// Maps credentials to callers.
pub(crate) struct Users {
    host: Host,
    pub jwt: Option<Jwt>,
    pub passwords: Passwords,
    /// The callers that client certificates name, or `None` if certificate authentication is off.
    certified: Option<Cache<Caller>>,
}

impl Users {
    /// Creates the authenticator, loading the JWT keys if there are any.
    pub fn new(host: Host, config: &UsersConfig) -> Result<Users, JwtError> {
        Ok(Users {
            jwt: config.jwt.as_ref().map(|jwt| Jwt::load(host.clone(), jwt)).transpose()?,
            passwords: Passwords::new(host.clone(), config.bcrypt_cost),
            certified: config.by_certificate.then(Cache::default),
            host,
        })
    }

    /// Returns the caller for these credentials. A token takes precedence over a certificate, even if it is invalid.
    pub fn caller(&self, credentials: &Credentials) -> Caller {
        match (&credentials.token, &self.jwt) {
            // An invalid JWT becomes a token with an empty hash, which the node rejects because no token has one.
            (Some(token), Some(jwt)) => jwt.caller(token).unwrap_or(Caller::Token(Bytes::new())),
            (Some(token), None) => Caller::Token(hash(token)),
            (None, _) => self.certified(&credentials.peer),
        }
    }

    /// Returns the user named by the client certificate's Common Name, or `Caller::Nobody` if there is none or
    /// certificate authentication is off.
    pub fn certified(&self, peer: &Peer) -> Caller {
        let (Some(known), Some(certificate)) = (&self.certified, &peer.certificate) else { return Caller::Nobody };
        let read = || Some(Caller::certified(&tls::common_name(certificate).unwrap_or_default()));
        known.get_or_compute(certificate, read).unwrap_or_default()
    }

    /// Generates a simple token and returns it with its hash. As in etcd, the token is 16 random letters (91 bits)
    /// followed by a Raft index.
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
