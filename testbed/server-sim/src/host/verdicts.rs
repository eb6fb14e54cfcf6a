//! Remembers the results of signature and password checks, which would otherwise take a quarter of a run's CPU time.
//! Each is a pure function of its inputs, so a run is the same whatever is remembered.

use std::cell::RefCell;
use std::sync::LazyLock;

use detcd_sim::sorted::SortedMap;
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm};

const VERDICTS_MAX: usize = 1_024;

thread_local! {
    static VERDICTS: RefCell<SortedMap<Vec<Vec<u8>>, bool>> = const { RefCell::new(SortedMap::new()) };
}

/// Returns the result of `check`, or of an earlier one with exactly these inputs.
pub(crate) fn memoize(inputs: &[&[u8]], check: &dyn Fn() -> bool) -> bool {
    VERDICTS.with_borrow_mut(|verdicts| {
        if verdicts.len() == VERDICTS_MAX {
            verdicts.clear();
        }
        *verdicts.entry(inputs.iter().map(|input| input.to_vec()).collect()).or_insert_with(check)
    })
}

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// ring's algorithms for the signatures on certificates, memoized.
pub(crate) static CERTIFICATE_ALGORITHMS: LazyLock<Vec<Algorithm>> = LazyLock::new(|| {
    #[expect(deprecated, reason = "the server uses the same provider")]
    let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms.all;
    algorithms.iter().map(|algorithm| Box::leak(Box::new(Memoized(*algorithm))) as Algorithm).collect()
});

#[derive(Debug)]
struct Memoized(Algorithm);

impl SignatureVerificationAlgorithm for Memoized {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let inputs = [signature, message, key, &self.public_key_alg_id(), &self.signature_alg_id()];
        let is_valid = memoize(&inputs, &|| self.0.verify_signature(key, message, signature).is_ok());
        if is_valid { Ok(()) } else { Err(InvalidSignature) }
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}
