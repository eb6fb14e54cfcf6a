//! Reads the objects that a restore of the newest revision needs, with the keys that the member has now.
//!
//! Each is verified, decrypted and decompressed. The state is not rebuilt, because that would double a member's memory.

use std::collections::VecDeque;

use crate::archive::catalog::Chain;
use crate::archive::names::{History, KeyLink, Segment};
use crate::archive::object::{self, Entries, archive_keys};
use crate::archive::reader::Problem;
use crate::archive::requests::Contents;
use crate::encryption::{Keyring, MasterKey};

/// One pass over a chain.
#[derive(Debug)]
pub(super) struct ReadThrough {
    /// The objects that remain.
    pub names: VecDeque<String>,
    keyring: Keyring,
}

impl ReadThrough {
    pub fn new(links: &[KeyLink], chain: &Chain, keyring: &Keyring) -> ReadThrough {
        let names = links.iter().map(KeyLink::name).chain(chain.base.object_names());
        ReadThrough {
            names: names.chain(chain.segments.iter().map(Segment::name)).collect(),
            keyring: Keyring { rejects_plaintext: false, ..archive_keys(keyring) },
        }
    }

    /// Leaves only the last object, and the keys.
    pub fn of_last_object(mut self) -> ReadThrough {
        let last = self.names.pop_back();
        self.names.retain(|name| KeyLink::parse(name).is_some());
        self.names.extend(last);
        self
    }

    /// Checks the first of the names, and removes it if it is usable.
    pub fn check(&mut self, history: History, object: Contents) -> Result<(), Problem> {
        self.open(history, object).map_err(|what| Problem { object: history.join(&self.names[0]), what })
    }

    fn open(&mut self, history: History, object: Contents) -> Result<(), String> {
        let name = &self.names[0];
        let plain = object::open(&history.join(name), &object?, &self.keyring)?;
        if let Some(link) = KeyLink::parse(name) {
            self.keyring.previous.push(MasterKey::of_archive_secret(link.old, &plain).ok_or("it holds no key")?);
        } else if let Some(segment) = Segment::parse(name) {
            Entries::decode(plain, &segment)?;
        }
        self.names.pop_front();
        Ok(())
    }
}
