//! The verdicts that matter most, with their messages. `tests/etcd/certificates` compares many more with etcd.

use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType, GeneralSubtree, IsCa, KeyPair,
    KeyUsagePurpose, NameConstraints, date_time_ymd,
};

use super::*;

/// Changes the root, the intermediate and the leaf.
type Edit = fn(&mut [CertificateParams; 3]);

/// Returns a root, an intermediate and a leaf for `*.etcd`.
fn chain(edit: Edit) -> [CertificateDer<'static>; 3] {
    let mut all = ["root", "intermediate", "leaf"].map(|name| {
        let mut params = CertificateParams::new(["*.etcd".to_string()]).expect("a name");
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = if name == "leaf" { IsCa::NoCa } else { IsCa::Ca(BasicConstraints::Unconstrained) };
        params
    });
    edit(&mut all);
    let ([root, intermediate, leaf], key) = (all, || KeyPair::generate().expect("a key"));
    let root = CertifiedIssuer::self_signed(root, key()).expect("signed");
    let intermediate = CertifiedIssuer::signed_by(intermediate, key(), &root).expect("signed");
    [root.der().clone(), intermediate.der().clone(), leaf.signed_by(&key(), &intermediate).expect("signed").into()]
}

fn verdict(role: Role, trusted: &[u8], leaf: &[u8], intermediates: &[CertificateDer<'_>]) -> String {
    let trusted_cas = Some(Arc::new(TrustedCas::new(vec![Certificate::parse(trusted).expect("valid")])));
    let verifier = Verifier { trusted_cas, ..Verifier::default() };
    let verified = verifier.verify(role, leaf, intermediates, Some("one.etcd"), UnixTime::now());
    verified.map_or_else(|rejection| rejection.to_string(), |()| "accepted".into())
}

#[test]
fn the_limits_of_every_certificate_in_a_chain_count_and_a_rejection_names_the_cause() {
    let table: [(Edit, &str); 12] = [
        (|_| {}, "accepted"),
        (|[.., leaf]| leaf.is_ca = IsCa::Ca(BasicConstraints::Unconstrained), "accepted"),
        (|[.., leaf]| leaf.extended_key_usages = vec![Any], "accepted"),
        (|[root, ..]| root.is_ca = IsCa::Ca(BasicConstraints::Constrained(1)), "accepted"),
        (|[root, ..]| root.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)), "has pathlen:0"),
        (|[root, ..]| root.is_ca = IsCa::ExplicitNoCa, "lacks basicConstraints CA:TRUE (CN=root"),
        (|[root, ..]| root.key_usages = vec![KeyUsagePurpose::DigitalSignature], "lacks keyUsage keyCertSign (CN=root"),
        (|[root, ..]| root.not_after = date_time_ymd(2020, 1, 1), "is after 2020-01-01T00:00:00Z (CN=root"),
        (|[_, middle, _]| middle.is_ca = IsCa::NoCa, "lacks basicConstraints CA:TRUE (CN=intermediate"),
        (|[.., leaf]| leaf.subject_alt_names.clear(), "not valid for any names"),
        (
            |[root, ..]| {
                let excluded_subtrees = vec![GeneralSubtree::DnsName("two.etcd".into())];
                root.name_constraints = Some(NameConstraints { permitted_subtrees: Vec::new(), excluded_subtrees });
            },
            "DNS name \"*.etcd\" is excluded",
        ),
        (
            |[.., leaf]| {
                leaf.custom_extensions.push(CustomExtension::from_oid_content(&[1, 2, 3], vec![5, 0]));
                leaf.custom_extensions[0].set_criticality(true);
            },
            "unhandled critical extension 1.2.3",
        ),
    ];
    for (edit, expected) in table {
        let [root, intermediate, leaf] = chain(edit);
        for role in [Role::Client, Role::Server] {
            let verdict = verdict(role, &root, &leaf, std::slice::from_ref(&intermediate));
            assert!(verdict.contains(expected), "{verdict}, not {expected}");
        }
    }
}

#[test]
fn the_extended_key_usage_of_a_trusted_certificate_counts() {
    let [root, intermediate, leaf] = chain(|[root, _, leaf]| {
        (root.extended_key_usages, leaf.extended_key_usages) = (vec![ServerAuth], vec![ServerAuth, ClientAuth]);
    });
    let intermediates = [intermediate];
    for leaf in [&leaf, &root] {
        assert_eq!(verdict(Role::Server, &root, leaf, &intermediates), "accepted");
        assert!(verdict(Role::Client, &root, leaf, &intermediates).contains("lacks clientAuth (CN=root"));
    }
}

#[test]
fn no_changed_or_truncated_certificate_is_accepted() {
    let [_, intermediate, leaf] = chain(|_| {});
    assert_eq!(verdict(Role::Client, &intermediate, &leaf, &[]), "accepted");
    for index in 0..leaf.len() {
        let mut changed = leaf.to_vec();
        changed[index] ^= 1 << (index % 8);
        for bad in [&changed[..], &leaf[..index]] {
            assert_ne!(verdict(Role::Client, &intermediate, bad, &[]), "accepted", "{index}");
        }
    }
}

#[test]
fn the_search_for_a_chain_is_bounded() {
    let [root, intermediate, leaf] = chain(|_| {});
    let namesakes = |count| (0..count).map(|_| chain(|_| {})[1].clone()).chain([intermediate.clone()]).collect();
    let (few, many): (Vec<_>, Vec<_>) = (namesakes(3), namesakes(100));
    assert_eq!(verdict(Role::Client, &root, &leaf, &few), "accepted");
    assert!(verdict(Role::Client, &root, &leaf, &many).contains("signature check attempts limit reached"));
}
