//! Parses and verifies PEM files, private keys and X.509 certificates, as Go does.

pub(crate) mod pem;
pub(crate) mod private_key;
pub(crate) mod x509;
