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

/// An object is unusable once it has failed this often, each time right after another one was read.
const STRIKES_MAX: u32 = 3;

/// One pass over a chain.
#[derive(Debug)]
pub(super) struct ReadThrough {
    /// The objects that remain.
    pub names: VecDeque<String>,
    keyring: Keyring,
    /// The object that was checked last.
    previous: Option<String>,
    /// The object that is read after a failure, to see whether the store serves any. MinIO reports bit rot as a 503.
    control: Option<String>,
    has_control_passed: bool,
    strikes: u32,
}

impl ReadThrough {
    pub fn new(links: &[KeyLink], chain: &Chain, keyring: &Keyring) -> ReadThrough {
        let names = links.iter().map(KeyLink::name).chain(chain.base.object_names());
        ReadThrough {
            names: names.chain(chain.segments.iter().map(Segment::name)).collect(),
            keyring: Keyring { rejects_plaintext: false, ..archive_keys(keyring) },
            previous: None,
            control: None,
            has_control_passed: false,
            strikes: 0,
        }
    }

    /// Leaves only the last object, and the keys.
    pub fn of_last_object(mut self) -> ReadThrough {
        let last = self.names.pop_back();
        self.names.retain(|name| KeyLink::parse(name).is_some());
        self.names.extend(last);
        self
    }

    /// Returns the object whose get [`ReadThrough::judge`] expects.
    pub fn next(&self) -> &str {
        self.control.as_ref().unwrap_or(&self.names[0])
    }

    /// Takes the result of a get, or `None` for a failure. Returns what to check, unless that takes further gets.
    pub fn judge(&mut self, result: Option<Contents>) -> Option<Contents> {
        if self.control.take().is_some() {
            self.has_control_passed = matches!(result, Some(Ok(_)));
            return None;
        }
        let is_strike = std::mem::take(&mut self.has_control_passed) && result.is_none();
        self.strikes = if is_strike { self.strikes + 1 } else { 0 };
        if result.is_none() {
            self.control = self.previous.clone().or(self.names.get(1).cloned());
        }
        result.or((self.strikes == STRIKES_MAX).then_some(Err("the store serves other objects, but not this one")))
    }

    /// Checks the first of the names, and removes it if it is usable.
    pub fn check(&mut self, history: History, object: Contents) -> Result<(), Problem> {
        self.open(history, object).map_err(|what| Problem { object: history.join(&self.names[0]), what })
    }

    fn open(&mut self, history: History, object: Contents) -> Result<(), String> {
        let name = &self.names[0];
        let plain = object::open(&history.join(name), &object?, &self.keyring).map_err(|unusable| unusable.what)?;
        if let Some(link) = KeyLink::parse(name) {
            self.keyring.previous.push(MasterKey::of_archive_secret(link.old, &plain).ok_or("it holds no key")?);
        } else if let Some(segment) = Segment::parse(name) {
            Entries::decode(plain, &segment)?;
        }
        self.previous = self.names.pop_front();
        Ok(())
    }
}
