//! Searches for a valid chain from a presented certificate to a trusted one.
//!
//! Unlike in the web PKI, a trusted certificate's own validity, key usages, path length and name constraints count, and
//! a trusted certificate is valid by itself.

use super::{Certificate, policies};
use crate::os::environment::pure_check;

/// How many issuers one search may try, so that a client cannot make it take long. Go has the same limit.
const CANDIDATES_MAX: u32 = 100;
/// The OID of anyExtendedKeyUsage, 2.5.29.37.0.
const ANY_PURPOSE: &[u8] = &[85, 29, 37, 0];

/// The end of a connection at which a certificate is presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The end that connects.
    Client,
    /// The end that listens.
    Server,
}

/// Why a certificate is rejected. The variant selects the TLS alert.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// It, or one of its issuers, is outside its validity period.
    #[error("x509: certificate has expired or is not yet valid: {0}")]
    Expired(String),
    /// No trusted CA has signed it.
    #[error("x509: certificate signed by unknown authority: {0}")]
    UnknownAuthority(String),
    /// It, or a certificate sent with it, is in the CRL.
    #[error("transport: certificate revoked ({0})")]
    Revoked(String),
    /// It breaks another rule of X.509.
    #[error("x509: {0}")]
    Invalid(String),
    /// It is malformed, has an unusable key, or lacks a name that the flags require.
    #[error("tls: {0}")]
    Refused(String),
}

/// Checks that `leaf` is valid in `role` at `now` (seconds since 1970), by some chain through `intermediates` to one of
/// `roots`.
///
/// # Errors
/// If several chains fail, returns the fault of the one that got furthest.
pub fn verify_chain(
    leaf: &Certificate,
    intermediates: &[Certificate],
    roots: &[Certificate],
    role: Role,
    now: i64,
) -> Result<(), Rejection> {
    check_usable(leaf, now)?;
    if roots.iter().any(|root| root.der == leaf.der) {
        return check_complete(&[leaf], role);
    }
    let mut search = Search { intermediates, roots, role, now, candidates: 0, chain: vec![leaf] };
    search.extend().map_err(|(_, rejection)| rejection)
}

/// How far a failed chain got.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    NoIssuer,
    WrongSignature,
    UnfitIssuer,
    Complete,
}

/// A depth-first search.
struct Search<'a> {
    intermediates: &'a [Certificate],
    roots: &'a [Certificate],
    role: Role,
    now: i64,
    candidates: u32,
    /// The chain so far, leaf first.
    chain: Vec<&'a Certificate>,
}

impl<'a> Search<'a> {
    /// Tries each possible issuer of the chain's last certificate.
    fn extend(&mut self) -> Result<(), (Progress, Rejection)> {
        let child = self.chain[self.chain.len() - 1];
        let missing = format!("the issuer {} of the certificate ({child}) is not a trusted CA", child.issuer);
        let mut fault = (Progress::NoIssuer, Rejection::UnknownAuthority(missing));
        for (pool, is_root) in [(self.roots, true), (self.intermediates, false)] {
            for issuer in possible_issuers(pool, child) {
                self.candidates += 1;
                if self.candidates > CANDIDATES_MAX {
                    let why = "signature check attempts limit reached while verifying certificate chain";
                    return Err((Progress::Complete, Rejection::Invalid(why.into())));
                }
                if self.chain.iter().any(|link| is_same_entity(link, issuer)) {
                    continue;
                }
                match self.try_issuer(child, issuer, is_root) {
                    Ok(()) => return Ok(()),
                    Err(other) if other.0 > fault.0 || fault.0 == Progress::NoIssuer => fault = other,
                    Err(_) => {}
                }
            }
        }
        Err(fault)
    }

    fn try_issuer(
        &mut self,
        child: &Certificate,
        issuer: &'a Certificate,
        is_root: bool,
    ) -> Result<(), (Progress, Rejection)> {
        let wrong = |rejection| (Progress::WrongSignature, rejection);
        let algorithm = child.algorithm.clone().map_err(|why| wrong(Rejection::Invalid(format!("{why} ({child})"))))?;
        issuer.key.check_supported().map_err(|why| wrong(Rejection::Invalid(format!("{why} (CA {issuer})"))))?;
        let is_signed = || issuer.key.verifies(algorithm, &child.signed, &child.signature);
        if !pure_check(&[b"certificate", &child.der, &issuer.der], is_signed) {
            let why = format!("the CA ({issuer}) has the issuer's name, but did not sign the certificate ({child})");
            return Err(wrong(Rejection::UnknownAuthority(why)));
        }
        self.check_issuer(issuer, is_root).map_err(|rejection| (Progress::UnfitIssuer, rejection))?;
        self.chain.push(issuer);
        let result = match is_root {
            true => check_complete(&self.chain, self.role).map_err(|rejection| (Progress::Complete, rejection)),
            false => self.extend(),
        };
        self.chain.pop();
        result
    }

    /// Checks that `issuer` may be the next link of the chain.
    fn check_issuer(&self, issuer: &Certificate, is_root: bool) -> Result<(), Rejection> {
        let extensions = &issuer.extensions;
        let may_not_sign = |lack: &str| {
            let why = format!("certificate is not authorized to sign other certificates: it lacks {lack} ({issuer})");
            Err(Rejection::Invalid(why))
        };
        // Before version 3 there were no extensions, so such a certificate can only be a CA by being trusted.
        if !extensions.is_ca.unwrap_or(is_root && !issuer.is_version_3) {
            return may_not_sign("basicConstraints CA:TRUE");
        }
        if extensions.forbids_signing {
            return may_not_sign("keyUsage keyCertSign");
        }
        check_usable(issuer, self.now)?;
        match extensions.path_length_max {
            Some(limit) if self.chain.len() as u64 - 1 > limit => Err(Rejection::Invalid(format!(
                "too many intermediates for path length constraint: the CA ({issuer}) has pathlen:{limit}"
            ))),
            _ => Ok(()),
        }
    }
}

/// Returns the distinct certificates with the name of `child`'s issuer. Key identifiers only decide their order.
fn possible_issuers<'a>(pool: &'a [Certificate], child: &Certificate) -> Vec<&'a Certificate> {
    let mut issuers: Vec<&Certificate> = Vec::new();
    for issuer in pool.iter().filter(|issuer| issuer.subject == child.issuer) {
        if issuers.iter().all(|known| known.der != issuer.der) {
            issuers.push(issuer);
        }
    }
    let wanted = &child.extensions.issuer_key_id;
    issuers.sort_by_key(|issuer| match &issuer.extensions.key_id {
        id if id == wanted => 0,
        id if id.is_empty() || wanted.is_empty() => 1,
        _ => 2,
    });
    issuers
}

/// Detects loops among cross-signed certificates.
fn is_same_entity(one: &Certificate, other: &Certificate) -> bool {
    one.subject == other.subject && one.key == other.key && one.alt_names() == other.alt_names()
}

/// The checks that apply to each certificate of a chain by itself.
fn check_usable(certificate: &Certificate, now: i64) -> Result<(), Rejection> {
    match &certificate.extensions.unhandled {
        Some(name) => Err(Rejection::Invalid(format!("unhandled critical extension {name} ({certificate})"))),
        None => certificate.check_validity(now),
    }
}

/// The checks that need the whole chain, from the leaf to the root.
fn check_complete(chain: &[&Certificate], role: Role) -> Result<(), Rejection> {
    let (purpose, name): (&[u8], _) = match role {
        Role::Server => (&[43, 6, 1, 5, 5, 7, 3, 1], "serverAuth"),
        Role::Client => (&[43, 6, 1, 5, 5, 7, 3, 2], "clientAuth"),
    };
    for (depth, link) in chain.iter().enumerate() {
        let purposes = &link.extensions.purposes;
        if !purposes.is_empty() && !purposes.iter().any(|listed| listed == purpose || listed == ANY_PURPOSE) {
            let why = "certificate specifies an incompatible key usage: its extendedKeyUsage lacks";
            return Err(Rejection::Invalid(format!("{why} {name} ({link})")));
        }
        let Some(constraints) = &link.extensions.name_constraints else { continue };
        chain[..depth].iter().try_for_each(|below| constraints.check(below.alt_names())).map_err(|detail| {
            let why = "a root or intermediate certificate is not authorized to sign for this name";
            Rejection::Invalid(format!("{why}: {detail} (CA {link})"))
        })?;
    }
    if !policies::are_valid(chain) {
        let why =
            "no valid chains built: invalid policies; compare certificatePolicies with the CAs' policyConstraints";
        return Err(Rejection::Invalid(format!("{why} ({})", chain[0])));
    }
    Ok(())
}
