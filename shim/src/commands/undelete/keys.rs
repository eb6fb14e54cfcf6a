//! The keys that the arguments of `detcd undelete` select.

use bytes::Bytes;
use detcd_core::accounts::prefix_range;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::KeyValue;
use prost::Message as _;

use crate::config::arguments::Matching;

/// The number of keys in the first page of a range. For each page, etcd counts all later keys under the lock of its
/// index. So the pages grow, up to these limits.
const PAGE_KEYS: i64 = 500;
const PAGE_KEYS_MAX: i64 = 16_000;
const PAGE_BYTES: usize = 8 << 20;

/// The default of kube-apiserver's `--etcd-prefix`.
const KUBERNETES_ROOT: &str = "/registry";

/// A set of keys.
pub(super) struct Keys(Vec<Pattern>);

/// What one argument selects.
enum Pattern {
    /// These, with any bytes between them.
    Literals(Vec<Bytes>),
    /// A Kubernetes namespace and its objects. The root ends with a slash.
    Namespace { root: String, name: String },
}

impl Keys {
    pub fn new(arguments: &[String], matching: Matching) -> Keys {
        let pattern = |argument: &String| match matching {
            Matching::Exact => Pattern::Literals(vec![argument.clone().into()]),
            Matching::Prefix => Pattern::Literals(vec![argument.clone().into(), Bytes::new()]),
            Matching::Glob => Pattern::Literals(argument.split('*').map(|it| it.to_string().into()).collect()),
            Matching::KubernetesNamespace => {
                let (root, name) = argument.rsplit_once("/namespaces/").unwrap_or((KUBERNETES_ROOT, argument));
                Pattern::Namespace { root: format!("{root}/"), name: name.into() }
            }
        };
        Keys(arguments.iter().map(pattern).collect())
    }

    /// Returns the key of the first namespace, if the arguments are namespaces.
    pub fn namespace(&self) -> Option<String> {
        let Pattern::Namespace { root, name } = self.0.first()? else { return None };
        Some(format!("{root}namespaces/{name}"))
    }

    /// Returns the number of the first pattern that matches.
    pub fn pattern_of(&self, key: &[u8]) -> Option<usize> {
        self.0.iter().position(|pattern| match pattern {
            Pattern::Literals(literals) => matches(literals, key).is_some(),
            Pattern::Namespace { root, name } => {
                key.strip_prefix(root.as_bytes()).and_then(namespace_of) == Some(name.as_bytes())
            }
        })
    }

    /// Returns the number of each pattern, with the `key` and `range_end` of a range that has all its keys.
    pub fn ranges(&self) -> impl Iterator<Item = (usize, (Bytes, Bytes))> {
        let range = |pattern: &Pattern| match pattern {
            Pattern::Literals(literals) if literals.len() == 1 => (literals[0].clone(), Bytes::new()),
            Pattern::Literals(literals) => prefix_range(literals[0].clone()),
            Pattern::Namespace { root, .. } => prefix_range(Bytes::from(root.clone())),
        };
        self.0.iter().map(range).enumerate()
    }

    /// Returns a key that the user must be allowed to read.
    pub fn first(&self) -> Bytes {
        let (_, (key, _)) = self.ranges().next().expect("there is a pattern");
        key
    }

    /// Reads the keys at `revision`, page by page.
    pub async fn read<E>(
        &self,
        revision: i64,
        mut page: impl AsyncFnMut(pb::RangeRequest) -> Result<pb::RangeResponse, E>,
    ) -> Result<Vec<KeyValue>, E> {
        let mut found = Vec::new();
        for (number, (mut key, range_end)) in self.ranges() {
            let mut limit = PAGE_KEYS;
            loop {
                let range_end = range_end.clone();
                let response = page(pb::RangeRequest { key, range_end, limit, revision, ..Default::default() }).await?;
                let is_small = 2 * response.encoded_len() <= PAGE_BYTES;
                limit = if is_small { limit * 2 } else { limit / 2 }.clamp(PAGE_KEYS, PAGE_KEYS_MAX);
                let next = response.kvs.last().filter(|_| response.more).map(|last| [&last.key[..], b"\0"].concat());
                // The copy frees the rest of the page.
                let own = response.kvs.iter().filter(|kv| self.pattern_of(&kv.key) == Some(number));
                found.extend(own.map(|kv| KeyValue {
                    key: kv.key.to_vec().into(),
                    value: kv.value.to_vec().into(),
                    ..*kv
                }));
                let Some(next) = next else { break };
                key = next.into();
            }
        }
        Ok(found)
    }
}

/// Returns the namespace of a key of the form `RESOURCE/[NAMESPACE/]NAME`. A resource has two components if the first
/// is `services` or an API group, which always has a dot. A glob would take the second one for a namespace.
fn namespace_of(key: &[u8]) -> Option<&[u8]> {
    let has_two = |first: &[u8]| first == b"services" || first.contains(&b'.');
    match key.split(|byte| *byte == b'/').collect::<Vec<_>>()[..] {
        [b"namespaces", namespace] => Some(namespace),
        [first, namespace, _] if !has_two(first) => Some(namespace),
        [first, _, namespace, _] if has_two(first) => Some(namespace),
        _ => None,
    }
}

fn matches(literals: &[Bytes], key: &[u8]) -> Option<()> {
    let (first, rest) = literals.split_first()?;
    let key = key.strip_prefix(&first[..])?;
    let Some((last, inner)) = rest.split_last() else { return key.is_empty().then_some(()) };
    let mut key = key.strip_suffix(&last[..])?;
    for literal in inner.iter().filter(|literal| !literal.is_empty()) {
        key = &key[key.windows(literal.len()).position(|window| window == literal)? + literal.len()..];
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_is_not_confused_with_a_resource_or_an_object_of_its_name() {
        for (namespace, key, expected) in [
            ("specs", "/registry/services/specs/specs/web", true),
            ("specs", "/registry/services/specs/shop/web", false),
            ("tenants", "/registry/example.com/tenants/acme", false),
            ("shop", "/registry/clusterroles/shop", false),
            ("shop", "/other/pods/shop/web", false),
            ("/other/namespaces/shop", "/other/pods/shop/web", true),
            ("/other/namespaces/shop", "/other/namespaces/shop", true),
        ] {
            let keys = Keys::new(&[namespace.into()], Matching::KubernetesNamespace);
            assert_eq!(keys.pattern_of(key.as_bytes()).is_some(), expected, "{namespace} and {key}");
        }
    }

    #[test]
    fn a_star_matches_any_bytes_and_literals_do_not_overlap() {
        for (pattern, key, expected) in [
            ("/registry/*/shop/*", "/registry/example.com/widgets/shop/a", true),
            ("/registry/*/shop/*", "/registry/pods/shops/a", false),
            ("a*a", "a", false),
            ("a**b*b", "abb", true),
            ("a*b*b", "ab", false),
            ("a", "ab", false),
            ("*", "anything", true),
        ] {
            let keys = Keys::new(&[pattern.into()], Matching::Glob);
            assert_eq!(keys.pattern_of(key.as_bytes()).is_some(), expected, "{pattern} and {key}");
        }
        assert_eq!(Keys::new(&["a*".into()], Matching::Prefix).pattern_of(b"ab"), None);
    }
}
