//! Fuzzes JWT verification, the parsing of validly signed claims, and the options of `--auth-token`.

#![no_main]

use std::sync::LazyLock;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use detcd::host::Host;
use detcd::users::{Jwt, JwtConfig};
use ring::hmac;

const SECRET: &[u8] = b"known to the fuzzer alone";

static JWT: LazyLock<Jwt> = LazyLock::new(|| {
    let file = tempfile::NamedTempFile::new().expect("room for a file");
    std::fs::write(&file, SECRET).expect("room in it");
    let config = JwtConfig::parse(&format!("sign-method=HS256,priv-key={}", file.path().display()));
    Jwt::load(Host::start(), &config.expect("right options")).expect("the key is there")
});

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = JwtConfig::parse(&String::from_utf8_lossy(bytes));
    assert_eq!(JWT.caller(bytes), None, "nobody signed that");
    let text = format!("{}.{}", BASE64.encode(r#"{"alg":"HS256"}"#), BASE64.encode(bytes));
    let signature = BASE64.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET), text.as_bytes()));
    let _ = JWT.caller(format!("{text}.{signature}").as_bytes());
    assert_eq!(JWT.caller(format!("{text}A.{signature}").as_bytes()), None, "it was changed");
});
