//! Parses and verifies X.509 certificates by the rules of Go's `crypto/x509`, so that detcd accepts the certificates
//! that etcd accepts, and no others. Where Go has an error message, ours starts with it.
//!
//! Nothing here does I/O or reads a clock. `tests/etcd/certificates` compares the verdicts with those of a real etcd.
//!
//! No library gives Go's verdicts. webpki ignores the constraints of a trusted certificate, and rejects `CA:TRUE`
//! leaves and version 1. `x509-validator` rejects some name constraints, `pkix-path` builds no chains, `certval` is a
//! prerelease, and OpenSSL has rules of its own.

mod chain;
pub mod der;
mod extensions;
mod name_constraints;
mod names;
mod policies;
pub mod public_key;

use std::fmt;

pub use self::chain::{Rejection, Role, verify_chain};

use self::der::{
    BIT_STRING, BOOLEAN, CONSTRUCTED, Der, GENERALIZED_TIME, INTEGER, OID, PRIMITIVE, SEQUENCE, SET, UTC_TIME, require,
};
use self::extensions::Extensions;
pub use self::names::AltNames;
use self::public_key::{Algorithm, PublicKey};

/// The OID of the Common Name attribute, 2.5.4.3.
const COMMON_NAME: &[u8] = &[85, 4, 3];

/// A parsed certificate. It displays as its Common Name and serial number.
#[derive(Clone, Debug)]
pub struct Certificate {
    der: Vec<u8>,
    /// The part that the issuer signed.
    signed: Vec<u8>,
    /// The algorithm of `signature`, or why it is not supported.
    algorithm: Result<Algorithm, String>,
    signature: Vec<u8>,
    is_version_3: bool,
    issuer: Name,
    extensions: Extensions,
    /// The serial number, big-endian and without leading zeros.
    pub serial: Vec<u8>,
    /// The subject's distinguished name.
    pub subject: Name,
    /// The start of the validity period, in seconds since 1970.
    pub not_before: i64,
    /// The end of the validity period, in seconds since 1970.
    pub not_after: i64,
    /// The subject's key.
    pub key: PublicKey,
}

/// A distinguished name. Names are equal only if their encodings are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    /// The complete DER encoding.
    pub der: Vec<u8>,
    /// The last Common Name, or an empty string.
    pub common_name: String,
}

impl Certificate {
    /// Parses one DER certificate.
    ///
    /// # Errors
    /// Returns a message that names the malformed field.
    pub fn parse(der: &[u8]) -> Result<Certificate, String> {
        let malformed = |field: &str| format!("x509: malformed {field}");
        let mut input = Der(der);
        let mut outer = input.read(SEQUENCE).ok_or_else(|| malformed("certificate"))?;
        require(input.is_empty()).ok_or("x509: trailing data")?;
        let signed = outer.raw().ok_or_else(|| malformed("tbs certificate"))?;
        let mut fields = Der(signed).read(SEQUENCE).ok_or_else(|| malformed("tbs certificate"))?;
        let version = match fields.has(CONSTRUCTED) {
            true => fields.read(CONSTRUCTED).and_then(|mut version| version.small(INTEGER)),
            false => Some(0),
        };
        let version = version.filter(|version| (0..3).contains(version)).ok_or("x509: invalid version")? + 1;
        let is_negative = { fields }.signed(INTEGER).is_some_and(|serial| serial[0] >= 0x80);
        require(!is_negative).ok_or("x509: negative serial number")?;
        let serial = fields.unsigned().ok_or_else(|| malformed("serial number"))?;
        require({ fields }.raw() == outer.raw())
            .ok_or("x509: inner and outer signature algorithm identifiers don't match")?;
        let (algorithm, parameters) = fields.algorithm().ok_or_else(|| malformed("signature algorithm identifier"))?;
        let issuer = Name::read(&mut fields).ok_or_else(|| malformed("issuer, or an invalid string in it"))?;
        let validity = fields.read(SEQUENCE).and_then(|mut times| times.time().zip(times.time()));
        let (not_before, not_after) = validity.ok_or_else(|| malformed("validity"))?;
        let subject = Name::read(&mut fields).ok_or_else(|| malformed("subject, or an invalid string in it"))?;
        let key = PublicKey::read(&mut fields)?;
        if version > 1 {
            let ids = fields.optional(PRIMITIVE + 1).and_then(|_| fields.optional(PRIMITIVE + 2));
            ids.ok_or_else(|| malformed("unique ID"))?;
        }
        let mut extensions = Extensions::default();
        if version == 3 && fields.has(CONSTRUCTED + 3) {
            let list = fields.read(CONSTRUCTED + 3).and_then(|mut list| list.read(SEQUENCE));
            extensions = Extensions::parse(list.ok_or_else(|| malformed("extensions"))?)?;
        }
        Ok(Certificate {
            der: der.to_vec(),
            signed: signed.to_vec(),
            algorithm: Algorithm::identify(algorithm, parameters),
            signature: outer.bytes_in_bits().ok_or_else(|| malformed("signature"))?,
            is_version_3: version == 3,
            serial: serial.to_vec(),
            issuer,
            extensions,
            subject,
            not_before,
            not_after,
            key,
        })
    }

    /// Returns the subject alternative names (SANs).
    pub fn alt_names(&self) -> &AltNames {
        &self.extensions.alt_names
    }

    /// Checks that `now`, in seconds since 1970, is within the validity period.
    pub fn check_validity(&self, now: i64) -> Result<(), Rejection> {
        let (relation, limit) = match now {
            _ if now < self.not_before => ("before", self.not_before),
            // Go's clock has fractions, so the last second is over as soon as it begins.
            _ if now >= self.not_after => ("after", self.not_after),
            _ => return Ok(()),
        };
        let (now, limit) = (der::timestamp(now), der::timestamp(limit));
        Err(Rejection::Expired(format!("current time {now} is {relation} {limit} ({self})")))
    }
}

impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, serial ", self.subject)?;
        let serial: &[u8] = if self.serial.is_empty() { &[0] } else { &self.serial };
        serial.iter().take(32).try_for_each(|byte| write!(f, "{byte:02X}"))
    }
}

impl Name {
    fn read(input: &mut Der<'_>) -> Option<Name> {
        let der = input.raw()?;
        let mut common_name = String::new();
        for set in Der(der).read(SEQUENCE)?.all(|sets| sets.read(SET))? {
            for mut attribute in set.all(|attributes| attributes.read(SEQUENCE))? {
                let kind = attribute.oid()?;
                if let Value::Text(text) = Value::read(attribute)?
                    && kind == COMMON_NAME
                {
                    common_name = text;
                }
            }
        }
        Some(Name { der: der.to_vec(), common_name })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CN={}", printable(&self.common_name))
    }
}

/// Makes text from an unverified certificate fit for a log line: short, and without control characters.
fn printable(text: &str) -> String {
    text.chars().take(256).map(|letter| if letter.is_control() { '?' } else { letter }).collect()
}

/// The value of an attribute in a distinguished name.
enum Value {
    Text(String),
    /// Go accepts a value of any other type since 1.27, but never takes it as a Common Name.
    Other,
}

impl Value {
    /// Returns `None` if the value is malformed, and has one of the types that Go decodes.
    fn read(mut input: Der<'_>) -> Option<Value> {
        let (tag, Der(bytes)) = { input }.any()?;
        let latin_1 = |is_allowed: fn(&u8) -> bool| {
            bytes.iter().map(|byte| is_allowed(byte).then_some(char::from(*byte))).collect::<Option<String>>()
        };
        let text = match tag {
            // UTF8String, NumericString, PrintableString, T61String, IA5String and BMPString.
            0x0c => String::from_utf8(bytes.to_vec()).ok(),
            0x12 => latin_1(|byte| byte.is_ascii_digit() || *byte == b' '),
            0x13 => latin_1(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte)),
            0x14 => latin_1(|_| true),
            0x16 => latin_1(u8::is_ascii),
            0x1e => decode_bmp_string(bytes),
            BOOLEAN => return input.flag().and(Some(Value::Other)),
            INTEGER => return input.small(INTEGER).and(Some(Value::Other)),
            BIT_STRING => return input.bits().and(Some(Value::Other)),
            OID => return input.oid().and(Some(Value::Other)),
            UTC_TIME | GENERALIZED_TIME => return input.time().and(Some(Value::Other)),
            _ => return Some(Value::Other),
        };
        text.map(Value::Text)
    }
}

/// Decodes UCS-2, without surrogates and noncharacters.
fn decode_bmp_string(bytes: &[u8]) -> Option<String> {
    require(bytes.len().is_multiple_of(2))?;
    let units = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).chunks(2);
    let decode = |unit: &[u8]| match u16::from_be_bytes([unit[0], unit[1]]) {
        0xfdd0..=0xfdef | 0xfffe.. => None,
        point => char::from_u32(point.into()),
    };
    units.map(decode).collect()
}

/// Returns the serial numbers in a DER certificate revocation list (CRL), or `None` if it is malformed. Like etcd, it
/// ignores their signs, and checks neither the list's signature nor its age.
pub fn revoked_serials(crl: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut fields = Der(crl).read(SEQUENCE)?.read(SEQUENCE)?;
    // The version, the signature algorithm, the issuer, and the times of this update and the next.
    fields.optional(INTEGER)?;
    fields.algorithm()?;
    fields.read(SEQUENCE)?;
    fields.time()?;
    if fields.has(UTC_TIME) || fields.has(GENERALIZED_TIME) {
        fields.time()?;
    }
    fields.optional(SEQUENCE)?.all(|entries| {
        let mut serial = entries.read(SEQUENCE)?.signed(INTEGER)?.to_vec();
        if serial[0] >= 0x80 {
            let mut carry = true;
            for digit in serial.iter_mut().rev() {
                (*digit, carry) = (!*digit).overflowing_add(carry.into());
            }
        }
        Some(serial.into_iter().skip_while(|digit| *digit == 0).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the Common Name of a distinguished name whose only attribute is a Common Name with this encoded value.
    fn common_name(value: &[u8]) -> Option<String> {
        let wrap = |tag, contents: &[u8]| [&[tag, u8::try_from(contents.len()).expect("short")], contents].concat();
        let attribute = wrap(SEQUENCE, &[&wrap(OID, COMMON_NAME), value].concat());
        Some(Name::read(&mut Der(&wrap(SEQUENCE, &wrap(SET, &attribute))))?.common_name)
    }

    #[test]
    fn a_value_of_another_type_is_accepted_but_names_nobody() {
        assert_eq!(common_name(b"\x0c\x04root").as_deref(), Some("root"));
        // A VisibleString, an OCTET STRING and an INTEGER.
        for value in [b"\x1a\x04root", b"\x04\x04root", b"\x02\x04root"] {
            assert_eq!(common_name(value).as_deref(), Some(""), "{value:?}");
        }
        // A BOOLEAN and a UTCTime.
        for malformed in [b"\x01\x04root", b"\x17\x04root"] {
            assert_eq!(common_name(malformed), None, "{malformed:?}");
        }
    }
}
