//! The keys that the arguments of `detcd undelete` select.

use bytes::Bytes;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::KeyValue;

use crate::config::arguments::Matching;

/// The number of keys in one page of a range.
const PAGE_KEYS: i64 = 500;

/// A set of keys. Each pattern is a list of literals, with any bytes between them.
pub(super) struct Keys(Vec<Vec<Bytes>>);

impl Keys {
    pub fn new(arguments: &[String], matching: Matching) -> Keys {
        let literals = |argument: &String| match matching {
            Matching::Exact => vec![argument.clone().into()],
            Matching::Prefix => vec![argument.clone().into(), Bytes::new()],
            Matching::Glob => argument.split('*').map(|literal| literal.to_string().into()).collect(),
        };
        Keys(arguments.iter().map(literals).collect())
    }

    /// Returns the number of the first pattern that matches.
    pub fn pattern_of(&self, key: &[u8]) -> Option<usize> {
        self.0.iter().position(|literals| matches(literals, key).is_some())
    }

    /// Returns the number of each pattern, with the `key` and `range_end` of a range that has all its keys.
    pub fn ranges(&self) -> impl Iterator<Item = (usize, (Bytes, Bytes))> {
        let range = |literals: &Vec<Bytes>| match &literals[..] {
            [key] => (key.clone(), Bytes::new()),
            _ => detcd_core::accounts::prefix_range(literals[0].clone()),
        };
        self.0.iter().map(range).enumerate()
    }

    /// Reads the keys at `revision`, page by page.
    pub async fn read<E>(
        &self,
        revision: i64,
        mut page: impl AsyncFnMut(pb::RangeRequest) -> Result<pb::RangeResponse, E>,
    ) -> Result<Vec<KeyValue>, E> {
        let mut found = Vec::new();
        for (number, (mut key, range_end)) in self.ranges() {
            loop {
                let range_end = range_end.clone();
                let response =
                    page(pb::RangeRequest { key, range_end, limit: PAGE_KEYS, revision, ..Default::default() }).await?;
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
