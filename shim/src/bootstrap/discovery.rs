//! etcd's v3 discovery protocol: the initial members register under a token in another cluster, and wait for the rest.

use std::time::Duration;

use bytes::Bytes;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::KeyValue;

use super::initial_cluster::list;
use crate::client::{CallError, Client, Endpoints};
use crate::config::ids::member_id;
use crate::config::peering::TokenDiscovery;
use crate::config::{Config, parse_members};
use crate::os::host::Host;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

enum Failure {
    Retry(String),
    Fatal(String),
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Failure {
        Failure::Retry(error.to_string())
    }
}

/// Registers this member, waits for the others, and sets the initial cluster. Like etcd, it retries without limit,
/// unless the member `has_data`.
pub(super) async fn discover(
    config: &mut Config,
    discovery: &TokenDiscovery,
    host: &Host,
    has_data: bool,
) -> Result<(), String> {
    let endpoints = discovery.client.resolve(host).map_err(|why| why.replace("--", "--discovery-"))?;
    let urls: Vec<String> = config.peering.advertised_urls.iter().map(ToString::to_string).collect();
    let id = member_id(urls.iter().map(String::as_str), &discovery.token);
    let entry = urls.iter().map(|url| format!("{}={url}", config.name)).collect::<Vec<_>>().join(",");
    let registration = Registration { discovery, own: (format!("members/{id}"), entry) };
    let (mut client, mut logged) = (None, String::new());
    let listed = loop {
        let why = match registration.attempt(&endpoints, &mut client).await {
            Ok(listed) => break listed,
            Err(Failure::Retry(why)) if !has_data => why,
            Err(Failure::Retry(why) | Failure::Fatal(why)) => return Err(why),
        };
        if why != logged {
            tracing::warn!(reason = why, "waiting for peers from discovery service");
        }
        logged = why;
        host.sleep(POLL_INTERVAL).await;
    };
    let members =
        parse_members(&listed, false).map_err(|why| format!("discovery: invalid peer URL: the list {why}"))?;
    if !members.contains(&(config.name.clone(), config.peering.advertised_urls.clone())) {
        let (name, urls) = (&config.name, list(&config.peering.advertised_urls));
        return Err(format!("discovery: {name:?} is not listed with {urls} alone; each member needs its own --name"));
    }
    tracing::info!(cluster = listed, "discovery joined cluster successfully");
    (config.initial_cluster, config.has_valid_initial_cluster) = (members, true);
    Ok(())
}

struct Registration<'a> {
    discovery: &'a TokenDiscovery,
    /// This member's key below the token, and its value.
    own: (String, String),
}

impl Registration<'_> {
    fn key(&self, name: &str) -> Bytes {
        format!("/_etcd/registry/{}/{name}", self.discovery.token.trim_matches('/')).into()
    }

    /// Makes one round of requests, on the connection of the last one if that has worked.
    async fn attempt(&self, endpoints: &Endpoints, kept: &mut Option<Client>) -> Result<String, Failure> {
        let (dial_timeout, request_timeout) = self.discovery.timeouts;
        let client = match kept.take() {
            Some(client) => client,
            None => endpoints.connect_any_within(dial_timeout + request_timeout).await.map_err(Failure::Retry)?,
        };
        let round = endpoints.host.within(request_timeout, self.round(&client)).await;
        let (entries, size) = round.ok_or_else(|| Failure::Retry(format!("{}: timed out", client.url)))??;
        *kept = Some(client);
        match entries.len() {
            count if count < size => Err(Failure::Retry(format!("{count} of {size} members have registered"))),
            _ => Ok(entries.join(",")),
        }
    }

    /// Registers this member if it has not. Returns the entries of the members so far, and the size of the cluster.
    async fn round(&self, client: &Client) -> Result<(Vec<String>, usize), Failure> {
        let range = async |key: &str, range_end: Bytes| -> Result<Vec<KeyValue>, CallError> {
            let request = pb::RangeRequest { key: self.key(key), range_end, ..Default::default() };
            Ok(client.call::<pb::RangeResponse>("KV/Range", &request).await?.kvs)
        };
        let fatal = |why: &str| Failure::Fatal(format!("discovery: {why}"));
        let size = range("_config/size", Bytes::new()).await?.pop().ok_or_else(|| fatal("size key not found"))?;
        let size = str::from_utf8(&size.value).ok().and_then(|size| size.parse().ok()).filter(|size| *size > 0);
        let (size, own_key) = (size.ok_or_else(|| fatal("size key is bad"))?, self.key(&self.own.0));
        loop {
            let mut registered = range("members", self.key("membert")).await?;
            registered.retain(|kv| kv.value.contains(&b'='));
            // If too many register at once, all agree on who came first.
            registered.sort_by_key(|kv| kv.create_revision);
            registered.truncate(size);
            match registered.iter().find(|kv| kv.key == own_key) {
                Some(own) if own.value == self.own.1 || registered.len() == size => {
                    let entry = |kv: &KeyValue| String::from_utf8_lossy(&kv.value).trim().to_string();
                    return Ok((registered.iter().map(entry).collect(), size));
                }
                None if registered.len() == size => return Err(fatal("cluster is full")),
                _ => {
                    let put =
                        pb::PutRequest { key: own_key.clone(), value: self.own.1.clone().into(), ..Default::default() };
                    client.call::<pb::PutResponse>("KV/Put", &put).await?;
                }
            }
        }
    }
}
