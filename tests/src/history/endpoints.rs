//! The member endpoints that the clients of a run connect to.

use std::sync::{Arc, PoisonError, RwLock};

/// Where the members listen that there are at the time. Clients look here before they connect, as those of etcd's
/// library ask for the list of members now and then.
#[derive(Clone, Debug)]
pub struct Endpoints(Arc<RwLock<Vec<String>>>);

impl Endpoints {
    /// Those of the first members.
    pub fn new(urls: Vec<String>) -> Endpoints {
        Endpoints(Arc::new(RwLock::new(urls)))
    }

    /// Members have come or gone: these are there now.
    pub fn set(&self, urls: Vec<String>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = urls;
    }

    /// All of them.
    pub fn all(&self) -> Vec<String> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The one whose turn it is.
    pub(super) fn at(&self, turn: usize) -> String {
        let urls = self.0.read().unwrap_or_else(PoisonError::into_inner);
        urls[turn % urls.len()].clone()
    }
}
