//! Entry points for the fuzz targets of parsers that are not public. Each returns whether the input was accepted.

use futures_util::FutureExt as _;

use crate::grpc::gateway::websocket_frames::{Writer, receive};
use crate::pki::pem::Pem;
use crate::pki::private_key::PrivateKey;
use crate::pki::x509::{Certificate, Role, revoked_serials, verify_chain};

/// Parses `data` as a PEM file, a private key, a CRL and a certificate, which is then verified as its own issuer.
pub fn tls_file(data: &[u8]) -> bool {
    drop((Pem::parse(data), PrivateKey::from_pem(data), revoked_serials(data)));
    let Ok(certificate) = Certificate::parse(data) else { return false };
    let own = std::slice::from_ref(&certificate);
    drop(verify_chain(&certificate, own, &[], Role::Server, 1_800_000_000));
    verify_chain(&certificate, &[], own, Role::Client, 1_800_000_000).is_ok()
}

/// Reads `data` as the WebSocket frames of a client, up to a close frame or a protocol error.
pub fn websocket(data: &[u8]) -> bool {
    let (chunks, _) = tokio::sync::mpsc::channel(1);
    receive(data, &Writer::new(Vec::new()), chunks).now_or_never().expect("memory never blocks").is_ok()
}

/// Parses `data` as an encryption key file.
pub fn key_file(data: &[u8]) -> bool {
    crate::encryption::format::parse(data).is_ok()
}

/// Parses `data` as a shared credentials file of AWS, and as the URL of an archive.
pub fn archive_settings(data: &[u8]) -> bool {
    let text = String::from_utf8_lossy(data);
    drop(crate::config::location::Location::parse(&text));
    !crate::archive::parse_profile(&text, "default").is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_input_reaches_the_end_of_each_parser() {
        let certified = rcgen::generate_simple_self_signed(["a".to_string()]).expect("a certificate");
        assert!(tls_file(certified.cert.der()) && !tls_file(b"0"));
        assert!(archive_settings(b"[default]\na=b") && !archive_settings(b"a=b"));
        assert!(key_file(b"plaintext") && !key_file(b"0"));
        assert!(websocket(b"\x81\x81\0\0\0\0a\x88\x80\0\0\0\0") && !websocket(b"\x81"));
    }
}
