//! Certificate policies (RFC 5280, section 6.1). etcd asks for no particular policy, so they matter only if a CA in the
//! chain requires that there is one, and only the lowest level of the RFC's policy tree has to be kept.

use std::collections::{BTreeMap, BTreeSet};

use super::Certificate;

/// The OID of anyPolicy, 2.5.29.32.0.
const ANY: &[u8] = &[85, 29, 32, 0];

/// The policy extensions of a certificate. Each limit counts the certificates that may follow before it takes effect.
#[derive(Clone, Debug, Default)]
pub struct Policies {
    /// The OIDs in certificatePolicies.
    pub ids: BTreeSet<Vec<u8>>,
    /// Pairs of a policy of the issuer and an equivalent policy of the subject.
    pub mappings: Vec<(Vec<u8>, Vec<u8>)>,
    /// The limit after which the chain needs a policy.
    pub require_explicit: Option<usize>,
    /// The limit after which mappings are not allowed.
    pub inhibit_mapping: Option<usize>,
    /// The limit after which anyPolicy matches nothing.
    pub inhibit_any: Option<usize>,
}

/// Returns whether the policies of a chain, leaf first, are valid. Those of the root do not count.
pub fn are_valid(chain: &[&Certificate]) -> bool {
    let [mut explicit, mut mapping, mut any] = [chain.len(); 3];
    // The policies that the next certificate may continue, or `None` after a certificate without policies.
    let mut expected = Some(BTreeSet::from([ANY]));
    for (depth, certificate) in chain.iter().enumerate().rev().skip(1) {
        let own = &certificate.extensions.policies;
        let is_self_issued = certificate.issuer == certificate.subject;
        expected = expected.filter(|_| !own.ids.is_empty()).map(|expected| {
            let ids = own.ids.iter().map(Vec::as_slice);
            let mut valid: BTreeSet<&[u8]> =
                ids.filter(|id| *id != ANY && (expected.contains(id) || expected.contains(ANY))).collect();
            if own.ids.contains(ANY) && (any > 0 || (depth > 0 && is_self_issued)) {
                valid.extend(expected);
            }
            valid
        });
        if depth == 0 {
            let needs_policy = explicit <= 1 || own.require_explicit == Some(0);
            return !needs_policy || expected.is_some_and(|valid| !valid.is_empty());
        }
        if let Some(valid) = &mut expected {
            if mapping > 0 && own.mappings.iter().any(|(from, to)| from == ANY || to == ANY) {
                return false;
            }
            let mut mapped: BTreeMap<&[u8], Vec<&[u8]>> = BTreeMap::new();
            for (from, to) in own.mappings.iter().filter(|(from, _)| valid.contains(&from[..]) || valid.contains(ANY)) {
                mapped.entry(from).or_default().push(to);
            }
            valid.retain(|id| !mapped.contains_key(id));
            valid.extend(mapped.into_values().flatten().filter(|_| mapping > 0));
        }
        let limits = [own.require_explicit, own.inhibit_mapping, own.inhibit_any];
        for (counter, limit) in [&mut explicit, &mut mapping, &mut any].into_iter().zip(limits) {
            *counter = counter.saturating_sub(usize::from(!is_self_issued)).min(limit.unwrap_or(usize::MAX));
        }
    }
    true
}
