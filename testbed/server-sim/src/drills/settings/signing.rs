//! Drills of the errors of logins, and of JWTs (contract, sections 1.6, 2 and 4).

// `jwt_methods` requires: 1.6 jwt; 4 --auth-token
// `jwt_methods` forbids: 1.6 jwt; 2 Unknown
// `jwt_options` requires: 4 --auth-token
// `jwt_options` forbids: 4 --auth-token
// `password_errors` requires: 1.6 Passwords; 2 Unknown
// `password_errors` forbids: 1.6 Passwords; 2 Unknown

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use detcd_core::api::Code;
use detcd_core::proto::etcdserverpb as pb;
use etcd_client::UserAddOptions;
use rcgen::PublicKeyData as _;
use ring::hmac;
use ring::signature::{self, UnparsedPublicKey, VerificationAlgorithm};

use super::cluster::{Members, call, check_error, machines};
use crate::clients::raw::RANGE;
use crate::drills::{Drill, DrillResult};
use crate::pki::{self, Key};
use crate::settings::KeyKind;

const SECRET: &str = "a secret";

/// The key of a signing method, and how the drill verifies a signature by itself.
#[derive(Clone, Copy)]
enum Method {
    Pair(KeyKind, &'static dyn VerificationAlgorithm),
    Secret(&'static hmac::Algorithm),
    /// ring cannot verify these signatures.
    P521,
}

static METHODS: [(&str, Method); 13] = [
    ("RS256", Method::Pair(KeyKind::Rsa, &signature::RSA_PKCS1_2048_8192_SHA256)),
    ("RS384", Method::Pair(KeyKind::Rsa, &signature::RSA_PKCS1_2048_8192_SHA384)),
    ("RS512", Method::Pair(KeyKind::Rsa, &signature::RSA_PKCS1_2048_8192_SHA512)),
    ("PS256", Method::Pair(KeyKind::Rsa, &signature::RSA_PSS_2048_8192_SHA256)),
    ("PS384", Method::Pair(KeyKind::Rsa, &signature::RSA_PSS_2048_8192_SHA384)),
    ("PS512", Method::Pair(KeyKind::Rsa, &signature::RSA_PSS_2048_8192_SHA512)),
    ("ES256", Method::Pair(KeyKind::P256, &signature::ECDSA_P256_SHA256_FIXED)),
    ("ES384", Method::Pair(KeyKind::P384, &signature::ECDSA_P384_SHA384_FIXED)),
    ("ES512", Method::P521),
    ("HS256", Method::Secret(&hmac::HMAC_SHA256)),
    ("HS384", Method::Secret(&hmac::HMAC_SHA384)),
    ("HS512", Method::Secret(&hmac::HMAC_SHA512)),
    ("EdDSA", Method::Pair(KeyKind::Ed25519, &signature::ED25519)),
];

/// Each wrong use of a password has its exact error.
pub(super) async fn password_errors(drill: &Drill) -> DrillResult {
    let (members, [machine]) = (Members::new(drill), machines());
    members.start(machine, "").await?;
    let mut root = members.enable_auth(machine).await?;
    root.user_add("certified", "", Some(UserAddOptions::new().with_no_pwd())).await?;
    let session = members.session_of(machine, "root").await?;
    let failed = (Code::InvalidArgument, "etcdserver: authentication failed, invalid user ID or password");
    let passwordless = (Code::Unknown, "auth: authentication failed, password was given for no password user");
    for (user, (code, message)) in [("root", failed), ("nobody", failed), ("certified", passwordless)] {
        check_error(&format!("a login of {user}"), session.log_in(user, "wrong").await, code, message)?;
    }
    // Both requests begin with the name and the password.
    let request = |bytes| pb::AuthenticateRequest { name: "new".into(), password: "x".repeat(bytes) };
    for path in ["etcdserverpb.Auth/UserAdd", "etcdserverpb.Auth/UserChangePassword"] {
        let result = call::<pb::AuthUserAddResponse>(&session, path, &request(73)).await;
        check_error(path, result, Code::Unknown, "bcrypt: password length exceeds 72 bytes")?;
        call::<pb::AuthUserAddResponse>(&session, path, &request(72)).await?;
    }
    Ok(())
}

/// Checks that the member accepts `token` of root, and refuses it with other claims.
async fn check_token(members: &Members, token: &str) -> DrillResult {
    let [machine] = machines();
    let (session, request) =
        (members.session(machine).await?, pb::RangeRequest { key: "k".into(), ..Default::default() });
    let read = async |token| session.with(vec![("token", token)]).unary::<pb::RangeResponse>(RANGE, &request).await;
    read(token.to_string()).await?;
    let claims = BASE64_URL_SAFE_NO_PAD.encode(r#"{"revision":1000,"username":"root"}"#);
    let forged = token.replace(token.split('.').nth(1).unwrap_or_default(), &claims);
    check_error(
        "a read with a forged token",
        read(forged).await,
        Code::Unauthenticated,
        "etcdserver: invalid auth token",
    )
}

/// Tokens are signed as their method says. With only the public key, a member verifies them, but issues none.
pub(super) async fn jwt_methods(drill: &Drill) -> DrillResult {
    let (members, [machine]) = (Members::new(drill), machines());
    members.provision(machine, "empty", "");
    for n in 0..2 {
        let (name, method) = METHODS[drill.pick(n, METHODS.len())];
        let private = match method {
            Method::Pair(kind, _) => Key::new(kind, 1).pem(),
            Method::Secret(_) => SECRET.into(),
            Method::P521 => pki::p521_pem(),
        };
        members.provision(machine, "private", private);
        members
            .start(machine, &format!("--auth-token=jwt,sign-method={name},priv-key=/private,pub-key=/empty"))
            .await?;
        if n == 0 {
            members.enable_auth(machine).await?;
        }
        let token = members.session(machine).await?.log_in("root", "root").await?;
        let decode = |part: Option<&str>| BASE64_URL_SAFE_NO_PAD.decode(part.unwrap_or_default()).unwrap_or_default();
        let (head, signature) = (decode(token.split('.').next()), decode(token.rsplit('.').next()));
        let signed = token.rsplit_once('.').unwrap_or_default().0.as_bytes();
        let is_signed = match method {
            Method::Pair(kind, it) => {
                UnparsedPublicKey::new(it, Key::new(kind, 1).der_bytes()).verify(signed, &signature).is_ok()
            }
            Method::Secret(it) => hmac::verify(&hmac::Key::new(*it, SECRET.as_bytes()), signed, &signature).is_ok(),
            Method::P521 => signature.len() == 2 * 66,
        };
        let head: serde_json::Value = serde_json::from_slice(&head).unwrap_or_default();
        ensure!(is_signed && head["alg"] == name, "a token with the header {head} is not signed with {name}");
        check_token(&members, &token).await?;
        let Method::Pair(kind, _) = method else { continue };
        members.provision(machine, "public", pki::pem("PUBLIC KEY", &Key::new(kind, 1).subject_public_key_info()));
        let private = if drill.flip(10 + n) { ",priv-key=/empty" } else { "" };
        members.start(machine, &format!("--auth-token=jwt,sign-method={name},pub-key=/public{private}")).await?;
        check_token(&members, &token).await?;
        let result = members.session(machine).await?.log_in("root", "root").await;
        check_error("a login", result, Code::Unknown, "auth: token signing attempted with verify-only key")?;
    }
    Ok(())
}

/// An unknown option is ignored. A missing key, a weak one, or one on another curve stops the start.
pub(super) async fn jwt_options(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    let [machine] = machines();
    // An RSAPublicKey of PKCS #1 whose modulus has 2,047 bits.
    let weak = [&[0x30, 0x82, 1, 9, 2, 0x82, 1, 0][..], &[0x7f; 256], &[2, 3, 1, 0, 1]].concat();
    members.provision(machine, "weak", pki::pem("RSA PUBLIC KEY", &weak));
    members.provision(machine, "p256", Key::new(KeyKind::P256, 1).pem());
    members.provision(machine, "empty", "");
    for (options, cause) in [
        ("RS256,pub-key=/weak", "--auth-token: 2047-bit RSA keys are insecure"),
        ("ES384,priv-key=/p256", "--auth-token: priv-key must be the path of a key file for ES384"),
        ("HS256,priv-key=/empty", "--auth-token: priv-key must be the path of a key file for HS256"),
    ] {
        members.start_in_vain(machine, &format!("--auth-token=jwt,sign-method={options}"), cause).await?;
    }
    members.start(machine, "--auth-token=jwt,sign-method=ES256,priv-key=/p256,expiry=1m").await?;
    ensure!(!members.logged("unknown JWT option").is_empty(), "an unknown JWT option is ignored without a warning");
    Ok(())
}
