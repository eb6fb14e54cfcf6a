//! X25519MLKEM768, the hybrid key exchange that Go and browsers offer first. rustls has it only for another provider,
//! so this joins ring's X25519 and RustCrypto's ML-KEM. In shares and in the secret, the part of ML-KEM comes first.

use ml_kem::{Decapsulate as _, DecapsulationKey768, EncapsulationKey768, KeyExport as _};
use rustls::crypto::ring::kx_group::X25519;
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};

const X25519_SHARE_BYTES: usize = 32;
const INVALID_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

/// The key exchange group.
#[derive(Debug)]
pub(super) struct X25519MlKem768;

impl SupportedKxGroup for X25519MlKem768 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let (classical, key) = (X25519.start()?, DecapsulationKey768::from_seed(random::<64>()?.into()));
        let share = [&key.encapsulation_key().to_bytes()[..], classical.pub_key()].concat();
        Ok(Box::new(Offer { classical, key, share }))
    }

    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (key, classical) = client_share.split_last_chunk::<X25519_SHARE_BYTES>().ok_or(INVALID_SHARE)?;
        let key = EncapsulationKey768::new(key.try_into().or(Err(INVALID_SHARE))?).or(Err(INVALID_SHARE))?;
        let (ciphertext, secret) = key.encapsulate_deterministic(&random::<32>()?.into());
        let classical = X25519.start_and_complete(classical)?;
        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [&ciphertext[..], &classical.pub_key].concat(),
            secret: [&secret[..], classical.secret.secret_bytes()].concat().into(),
        })
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

/// A client's side of the exchange.
struct Offer {
    classical: Box<dyn ActiveKeyExchange>,
    key: DecapsulationKey768,
    share: Vec<u8>,
}

impl ActiveKeyExchange for Offer {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, classical) = server_share.split_last_chunk::<X25519_SHARE_BYTES>().ok_or(INVALID_SHARE)?;
        let secret = self.key.decapsulate(ciphertext.try_into().or(Err(INVALID_SHARE))?);
        Ok([&secret[..], self.classical.complete(classical)?.secret_bytes()].concat().into())
    }

    /// Also offers X25519 alone, so that a server without ML-KEM needs no second hello.
    fn hybrid_component(&self) -> Option<(NamedGroup, &[u8])> {
        Some((self.classical.group(), self.classical.pub_key()))
    }

    fn complete_hybrid_component(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        self.classical.complete(server_share)
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }
}

fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    let filled = ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes);
    filled.map(|()| bytes).or(Err(Error::FailedToGetRandomBytes))
}
