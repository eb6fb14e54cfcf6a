//! Paged lists of all objects, as kube-apiserver reads them.

use bytes::Bytes;
use detcd_core::proto::etcdserverpb as pb;
use tonic::transport::Channel;

use super::Error;
use super::objects::{Objects, PODS};
use super::requests::{PAGE_KEYS, kv, prefix_range, retry};

/// The pages of a list. They are computed in advance, so that responses can be checked and pages can be skipped.
pub struct Pages {
    /// The first key of each page, and the number of keys from there on.
    starts: Vec<(Bytes, usize)>,
    /// The share of a whole list that these pages are.
    pub share: f64,
}

impl Pages {
    /// Returns all pages, or `sample` evenly spaced ones.
    pub fn new(objects: &Objects, sample: Option<u32>) -> Pages {
        let mut keys: Vec<Bytes> = (0..objects.count()).map(|object| objects.key(object)).collect();
        keys.sort_unstable();
        let all = keys.len().div_ceil(PAGE_KEYS);
        let read = sample.map_or(all, |sample| all.min(sample as usize));
        // Sample the middle page of each part, because in etcd the cost of a page is linear in the keys that follow it.
        let firsts = (0..read).map(|part| (2 * part + 1) * all / (2 * read) * PAGE_KEYS);
        let starts = firsts.map(|first| (keys[first].clone(), keys.len() - first)).collect();
        Pages { starts, share: read as f64 / all as f64 }
    }

    pub async fn read(&self, channel: &Channel, revision: i64) -> Result<(), Error> {
        for (key, left) in &self.starts {
            let request =
                pb::RangeRequest { key: key.clone(), limit: PAGE_KEYS as i64, revision, ..prefix_range(PODS) };
            let page = retry(|| async { kv(channel).range(request.clone()).await }).await?.into_inner();
            let found = (page.kvs.len(), page.count, page.more);
            let expected = (PAGE_KEYS.min(*left), *left as i64, *left > PAGE_KEYS);
            if found != expected {
                let hint = "run `fill` first, with the same --objects";
                return Err(format!("a page has (keys, count, more) = {found:?}, not {expected:?}; {hint}").into());
            }
        }
        Ok(())
    }
}
