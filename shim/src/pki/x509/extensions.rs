//! Parses the extensions of a certificate. An extension that Go knows must be well-formed, even if nothing uses it.

use std::collections::BTreeSet;

use super::der::{CONSTRUCTED, Der, INTEGER, OCTET_STRING, OID, PRIMITIVE, SEQUENCE, dotted, require};
use super::name_constraints::NameConstraints;
use super::names::{AltNames, URI};
use super::policies::Policies;

/// The OID of authorityInfoAccess, 1.3.6.1.5.5.7.1.1. The other known extensions are 2.5.29.x.
const AUTHORITY_INFO_ACCESS: &[u8] = &[43, 6, 1, 5, 5, 7, 1, 1];

/// The extensions that affect verification.
#[derive(Clone, Debug, Default)]
pub struct Extensions {
    /// The `CA` field of basicConstraints, if that extension is present.
    pub is_ca: Option<bool>,
    /// The `pathlen` field of basicConstraints: how many intermediate CAs may follow.
    pub path_length_max: Option<u64>,
    /// Whether keyUsage lists some usage, but not keyCertSign.
    pub forbids_signing: bool,
    /// The OIDs in extendedKeyUsage.
    pub purposes: Vec<Vec<u8>>,
    /// The subject alternative names.
    pub alt_names: AltNames,
    /// The names that this CA may certify.
    pub name_constraints: Option<NameConstraints>,
    /// The contents of the four policy extensions.
    pub policies: Policies,
    /// The subjectKeyIdentifier, or empty.
    pub key_id: Vec<u8>,
    /// The key identifier in authorityKeyIdentifier, or empty.
    pub issuer_key_id: Vec<u8>,
    /// The OID of a critical extension that Go does not fully understand, which makes the certificate unusable.
    pub unhandled: Option<String>,
}

impl Extensions {
    /// Parses the contents of a certificate's list of extensions.
    pub fn parse(list: Der<'_>) -> Result<Extensions, String> {
        let list = list.all(|list| {
            let mut fields = list.read(SEQUENCE)?;
            Some((fields.oid()?, fields.flag()?, fields.read(OCTET_STRING)?))
        });
        let (mut extensions, mut seen) = (Extensions::default(), BTreeSet::new());
        for (oid, is_critical, value) in list.ok_or("x509: malformed extension")? {
            if !seen.insert(oid) {
                return Err(format!("x509: certificate contains duplicate extension with OID {}", label(oid)));
            }
            if is_critical && matches!(oid, [85, 29, 14 | 35] | AUTHORITY_INFO_ACCESS) {
                return Err(format!("x509: extension {} incorrectly marked critical", label(oid)));
            }
            let is_handled = extensions.add(oid, value).ok_or_else(|| format!("x509: invalid {}", label(oid)))?;
            if is_critical && !is_handled {
                extensions.unhandled = Some(label(oid));
            }
        }
        Ok(extensions)
    }

    /// Parses one extension, and returns whether it is fully understood.
    fn add(&mut self, oid: &[u8], mut value: Der<'_>) -> Option<bool> {
        match oid {
            [85, 29, 14] => self.key_id = value.read(OCTET_STRING)?.0.to_vec(),
            [85, 29, 15] => {
                // There are nine usages, and keyCertSign is the sixth.
                let (bytes, _) = value.bits()?;
                let [first, second] = [0, 1].map(|index| bytes.get(index).copied().unwrap_or(0));
                self.forbids_signing = first & 0x04 == 0 && (first != 0 || second >= 0x80);
            }
            [85, 29, 17] => {
                self.alt_names = AltNames::parse(value)?;
                return Some(!self.alt_names.is_empty());
            }
            [85, 29, 19] => {
                let mut fields = value.read(SEQUENCE)?;
                self.is_ca = Some(fields.flag()?);
                if fields.has(INTEGER) {
                    self.path_length_max = Some(fields.small(INTEGER)?.try_into().ok()?);
                }
            }
            [85, 29, 30] => return Some(!self.name_constraints.insert(NameConstraints::parse(value)?).has_other_kinds),
            [85, 29, 31] => drop(value.read(SEQUENCE)?.all(check_distribution_point)?),
            [85, 29, 32] => {
                let ids = value.read(SEQUENCE)?.all(|list| list.read(SEQUENCE)?.long_oid())?;
                self.policies.ids = ids.iter().map(|id| id.to_vec()).collect();
                require(self.policies.ids.len() == ids.len())?;
            }
            [85, 29, 33] => {
                self.policies.mappings = value.read(SEQUENCE)?.all(|list| {
                    let mut pair = list.read(SEQUENCE)?;
                    Some((pair.read(OID)?.0.to_vec(), pair.read(OID)?.0.to_vec()))
                })?;
            }
            [85, 29, 35] => self.issuer_key_id = value.read(SEQUENCE)?.optional(PRIMITIVE)?.0.to_vec(),
            [85, 29, 36] => {
                let mut fields = value.read(SEQUENCE)?;
                let Policies { require_explicit, inhibit_mapping, .. } = &mut self.policies;
                for (tag, limit) in [(PRIMITIVE, require_explicit), (PRIMITIVE + 1, inhibit_mapping)] {
                    if fields.has(tag) {
                        *limit = fields.small(tag)?.try_into().ok();
                    }
                }
            }
            [85, 29, 37] => self.purposes = value.read(SEQUENCE)?.all(|list| list.oid().map(<[u8]>::to_vec))?,
            [85, 29, 54] => self.policies.inhibit_any = value.small(INTEGER)?.try_into().ok(),
            AUTHORITY_INFO_ACCESS => {
                value.read(SEQUENCE)?.all(|list| {
                    let mut fields = list.read(SEQUENCE)?;
                    fields.oid().and_then(|_| fields.optional(URI))
                })?;
            }
            _ => return Some(false),
        }
        Some(true)
    }
}

fn check_distribution_point(list: &mut Der<'_>) -> Option<()> {
    let mut point = list.read(SEQUENCE)?;
    if point.has(CONSTRUCTED) {
        let mut names = point.read(CONSTRUCTED)?.read(CONSTRUCTED)?;
        while names.has(URI) {
            names.read(URI)?;
        }
    }
    Some(())
}

/// Returns the name that `openssl` has for an extension, or else its OID.
fn label(oid: &[u8]) -> String {
    let name = match oid {
        [85, 29, 14] => "subjectKeyIdentifier",
        [85, 29, 15] => "keyUsage",
        [85, 29, 17] => "subjectAltName",
        [85, 29, 19] => "basicConstraints",
        [85, 29, 30] => "nameConstraints",
        [85, 29, 31] => "crlDistributionPoints",
        [85, 29, 32] => "certificatePolicies",
        [85, 29, 33] => "policyMappings",
        [85, 29, 35] => "authorityKeyIdentifier",
        [85, 29, 36] => "policyConstraints",
        [85, 29, 37] => "extendedKeyUsage",
        [85, 29, 54] => "inhibitAnyPolicy",
        AUTHORITY_INFO_ACCESS => "authorityInfoAccess",
        _ => return super::printable(&dotted(oid)),
    };
    name.to_string()
}
