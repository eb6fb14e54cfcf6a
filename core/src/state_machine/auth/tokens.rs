//! Simple tokens, stored by hash. A token's last use is recorded as a log index, which members map to time with their
//! own clocks.

use std::sync::Arc;

use bytes::Bytes;
use im::{OrdMap, OrdSet};

use super::{Sum, after};
use crate::proto::etcdserverpb::TokenUpkeep;
use crate::types::LogIndex;

/// The maximum number of tokens. Beyond it, the least recently used one is evicted, and its client logs in again.
const TOKENS_MAX: usize = 65_536;

/// A valid simple token.
#[derive(Clone, Debug)]
pub(crate) struct Token {
    pub(crate) hash: Bytes,
    pub(crate) user: Arc<str>,
    /// The index of the entry that created the token or last recorded its use.
    pub(crate) used: LogIndex,
}

impl Token {
    /// Returns the bytes that represent the token in the state digest.
    pub(super) fn counted(&self) -> Vec<u8> {
        [&b"tok1"[..], &self.used.0.to_le_bytes(), &self.hash, self.user.as_bytes()].concat()
    }
}

/// The set of valid simple tokens.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tokens {
    by_hash: OrdMap<Bytes, Token>,
    by_age: OrdSet<(LogIndex, Bytes)>,
    pub(super) sum: Sum,
}

impl Tokens {
    pub(crate) fn get(&self, hash: &Bytes) -> Option<&Token> {
        self.by_hash.get(hash)
    }

    /// Returns the tokens after `hash` in hash order, or all tokens if it is `None`.
    pub(crate) fn after(&self, hash: Option<Bytes>) -> impl Iterator<Item = &Token> {
        after(&self.by_hash, hash)
    }

    /// Returns the hash of the least recently used token, if its last use is at or before `index`.
    pub(crate) fn idle_since(&self, index: LogIndex) -> Option<Bytes> {
        self.by_age.get_min().filter(|(used, _)| *used <= index).map(|(_, hash)| hash.clone())
    }

    /// Returns whether `count` more tokens fit without an eviction.
    pub(crate) fn has_space_for(&self, count: usize) -> bool {
        self.by_hash.len() + count <= TOKENS_MAX
    }

    /// Inserts a token, replacing any token with the same hash. Evicts the least recently used one if the set is full.
    pub(crate) fn set(&mut self, token: Token) {
        self.remove(&token.hash);
        if !self.has_space_for(1)
            && let Some(oldest) = self.idle_since(LogIndex(u64::MAX))
        {
            self.remove(&oldest);
        }
        self.sum.add(&token.counted());
        self.by_age.insert((token.used, token.hash.clone()));
        self.by_hash.insert(token.hash.clone(), token);
    }

    fn remove(&mut self, hash: &Bytes) -> Option<Token> {
        let token = self.by_hash.remove(hash)?;
        self.by_age.remove(&(token.used, token.hash.clone()));
        self.sum.take(&token.counted());
        Some(token)
    }

    /// Revokes all tokens of `user`.
    pub(super) fn end_those_of(&mut self, user: &str) {
        for token in self.by_hash.clone().values().filter(|token| &*token.user == user) {
            self.remove(&token.hash);
        }
    }

    /// Applies the entry at `index`, which refreshes used tokens and expires idle ones. It never revives an expired
    /// token.
    pub(super) fn keep_up(&mut self, upkeep: &TokenUpkeep, index: LogIndex) {
        for hash in &upkeep.used {
            if let Some(token) = self.remove(hash) {
                self.set(Token { used: index, ..token });
            }
        }
        while let Some(hash) = self.idle_since(LogIndex(upkeep.idle_since)) {
            self.remove(&hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_token_set_evicts_the_least_recently_used() {
        let hash = |number: u64| Bytes::copy_from_slice(&number.to_be_bytes());
        let token = |number| Token { hash: hash(number), user: "app".into(), used: LogIndex(number) };
        let (mut tokens, most) = (Tokens::default(), TOKENS_MAX as u64);
        (1..=most).for_each(|number| tokens.set(token(number)));
        tokens.keep_up(&TokenUpkeep { used: vec![hash(1)], idle_since: 0 }, LogIndex(most + 1));
        tokens.set(token(most + 2));
        assert_eq!([1, 2, 3].map(|number| tokens.get(&hash(number)).is_some()), [true, false, true]);
        assert_eq!((tokens.by_hash.len(), tokens.by_age.len()), (TOKENS_MAX, TOKENS_MAX));
    }
}
