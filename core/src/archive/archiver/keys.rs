//! Which keys a run of the log needs, and which of them a member's keys open. Both follow from the names in `keys/`,
//! so they need no permission to get.
//!
//! Members with different keys report that, instead of agreeing on a shared archive key. Such a key would have to pass
//! through the Raft log, which a member without a key stores in plaintext.

use std::collections::BTreeSet;

use crate::archive::names::{KeyLink, KeyUse};
use crate::encryption::{KeyId, Keyring, MasterKey};
use crate::types::LogIndex;

/// Stands for plaintext in a [`KeyUse`].
const PLAINTEXT: KeyId = KeyId(0);

/// A member's master keys.
#[derive(Debug, Default)]
pub(super) struct OwnKeys {
    pub keyring: Keyring,
    /// All that this process has had. An operator may remove one before the store has its link.
    held: Vec<MasterKey>,
}

impl OwnKeys {
    pub fn set(&mut self, keyring: &Keyring) {
        for key in keyring.active.iter().chain(&keyring.previous) {
            if !self.held.contains(key) {
                self.held.push(key.clone());
            }
        }
        self.keyring = keyring.clone();
    }

    pub fn active(&self) -> Option<KeyId> {
        self.keyring.active.as_ref().map(MasterKey::id)
    }

    /// Returns the links by which the active key opens the others.
    pub fn links(&self) -> impl Iterator<Item = KeyLink> {
        let links = self.held.iter().filter_map(|old| Some(KeyLink { old: old.id(), new: self.active()? }));
        links.filter(|link| link.old != link.new)
    }

    /// Returns the contents of one of [`OwnKeys::links`].
    pub fn secret_of(&self, link: KeyLink) -> Vec<u8> {
        self.held.iter().find(|key| key.id() == link.old).expect("keys stay held").archive_secret().into()
    }
}

/// The parsed listing of `keys/`.
#[derive(Debug, Default)]
pub(super) struct ListedKeys {
    pub links: BTreeSet<KeyLink>,
    uses: BTreeSet<KeyUse>,
    /// The last run whose key a member had when its encryption was turned off.
    allows_plaintext_after: Option<LogIndex>,
}

impl ListedKeys {
    pub fn new<'a>(names: impl Iterator<Item = &'a str>) -> ListedKeys {
        let mut keys = ListedKeys::default();
        for name in names {
            keys.links.extend(KeyLink::parse(name));
            KeyUse::parse(name).into_iter().for_each(|used| keys.add(used));
        }
        keys
    }

    pub fn add(&mut self, used: KeyUse) {
        if used.key == PLAINTEXT {
            self.allows_plaintext_after = self.allows_plaintext_after.max(Some(used.since));
        } else {
            self.uses.insert(used);
        }
    }

    /// Returns the last use of a key, if `keyring` writes plaintext and nobody has allowed that since.
    fn before_plaintext(&self, keyring: &Keyring) -> Option<KeyUse> {
        self.uses
            .last()
            .copied()
            .filter(|last| keyring.active.is_none() && Some(last.since) > self.allows_plaintext_after)
    }

    /// Returns the object by which a member that has keys, and is set to write plaintext, allows that to all.
    pub fn plaintext_consent(&self, keyring: &Keyring) -> Option<KeyUse> {
        let last = self.before_plaintext(keyring).filter(|_| !keyring.previous.is_empty());
        last.map(|last| KeyUse { key: PLAINTEXT, ..last })
    }

    /// Returns the archive's key if a member without any would expose its data. `since` is the start of its run.
    pub fn forbids_plaintext(&self, since: Option<LogIndex>, keyring: &Keyring) -> Option<KeyId> {
        let last =
            self.before_plaintext(keyring).filter(|last| keyring.previous.is_empty() && since <= Some(last.since));
        last.map(|last| last.key)
    }

    fn used_since(&self, since: LogIndex) -> impl Iterator<Item = KeyId> {
        self.uses.range(KeyUse { since, key: KeyId(0) }..).map(|used| used.key)
    }

    /// Returns whether the run that began after `since` has this key, or plaintext for `None`, and no other.
    pub fn has_only(&self, since: LogIndex, key: Option<KeyId>) -> bool {
        self.undeclared(since, key).is_none() && self.used_since(since).all(|used| Some(used) == key)
    }

    /// Returns whether a member with a key finds none declared: the run is plaintext, or release 0.3.0 has written it.
    pub fn is_unknown(&self, since: LogIndex, key: Option<KeyId>) -> bool {
        key.is_some() && self.used_since(since).next().is_none()
    }

    /// Returns the object that must be stored before `key` is used from `since` on.
    pub fn undeclared(&self, since: LogIndex, key: Option<KeyId>) -> Option<KeyUse> {
        key.map(|key| KeyUse { since, key }).filter(|used| !self.uses.contains(used))
    }

    /// Returns the links that `keyring` opens, in an order in which they can be read.
    pub fn opened_links(&self, keyring: &Keyring) -> Vec<KeyLink> {
        let mut opened = Vec::new();
        while let Some(link) =
            self.links.iter().find(|link| opens(keyring, &opened, link.new) && !opens(keyring, &opened, link.old))
        {
            opened.push(*link);
        }
        opened
    }

    /// Returns a key that is used from `since` on, and that `keyring` does not open.
    pub fn unopened(&self, since: LogIndex, keyring: &Keyring) -> Option<KeyId> {
        let links = self.opened_links(keyring);
        self.used_since(since).find(|key| !opens(keyring, &links, *key))
    }
}

fn opens(keyring: &Keyring, links: &[KeyLink], key: KeyId) -> bool {
    keyring.get(key).is_ok() || links.iter().any(|link| link.old == key)
}
