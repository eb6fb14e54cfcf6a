//! A name service for tests, which never asks the network.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::{NameService, Srv};
use crate::os::host::Host;

/// Records that a test can change at any time.
#[derive(Default)]
pub(crate) struct Zone {
    /// The values of each name: addresses, host names, or `priority target port`.
    records: Mutex<HashMap<String, Vec<String>>>,
    /// How long each lookup takes.
    pub delay: Mutex<Duration>,
    /// The number of lookups so far.
    pub lookups: AtomicUsize,
}

impl Zone {
    /// Creates a zone, and a host that resolves names in it.
    pub(crate) fn host(records: &[(&str, &[&str])]) -> (Host, Arc<Zone>) {
        let zone = Arc::new(Zone::default());
        records.iter().for_each(|(name, values)| zone.set(name, values));
        (Host::with_name_service(zone.clone()), zone)
    }

    pub(crate) fn set(&self, name: &str, values: &[&str]) {
        self.records.lock().expect("a lock").insert(name.into(), values.iter().map(ToString::to_string).collect());
    }

    fn get(&self, name: &str) -> Vec<String> {
        let values = self.records.lock().expect("a lock").get(name).cloned().unwrap_or_default();
        self.lookups.fetch_add(1, Ordering::SeqCst);
        let delay = *self.delay.lock().expect("a lock");
        std::thread::sleep(delay);
        values
    }
}

impl NameService for Zone {
    fn addresses(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        Ok(self.get(host).iter().map(|address| SocketAddr::new(address.parse().expect("an address"), 0)).collect())
    }

    fn names(&self, address: IpAddr) -> io::Result<Vec<String>> {
        Ok(self.get(&address.to_string()))
    }

    fn services(&self, name: &str) -> io::Result<Vec<Srv>> {
        let parse = |text: &String| {
            let words: Vec<&str> = text.split(' ').collect();
            let number = |index: usize| words[index].parse().expect("a number");
            Srv { priority: number(0), target: words[1].into(), port: number(2) }
        };
        Ok(self.get(name).iter().map(parse).collect())
    }
}
