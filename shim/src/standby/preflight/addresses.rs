//! Compares the source's addresses on this machine with `--takeover-listen-urls`.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use super::{Preflight, SourceAddress};
use crate::client::Endpoints;
use crate::os::host::Host;
use crate::os::urls::Url;
use crate::standby::Standby;

/// A connection within a machine is accepted or refused at once.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(500);
/// On Linux, only a listener on all addresses answers here.
const UNUSED_LOOPBACK: Ipv4Addr = Ipv4Addr::new(127, 255, 255, 254);

fn with_host(url: &Url, address: IpAddr) -> Url {
    Url::of_host(url.is_tls(), &address.to_string(), url.port()).expect("an address is a host")
}

fn is_wildcard(url: &Url) -> bool {
    url.host().parse().is_ok_and(|address: IpAddr| address.is_unspecified())
}

/// Returns the URL with each of its addresses, and a Unix socket as it is.
async fn resolved(host: &Host, url: &Url) -> Vec<Url> {
    if url.socket().is_some() {
        return vec![url.clone()];
    }
    host.resolve(url).await.unwrap_or_default().iter().map(|address| with_host(url, address.ip())).collect()
}

/// Returns whether a server listens at a resolved URL, or `None` if the address is not this machine's. It binds no
/// port, which could keep a restarting etcd from its own.
pub(super) async fn listens(host: &Host, url: &Url) -> Option<bool> {
    match host.connect_within(url, LOCAL_TIMEOUT, url.host().parse().ok()).await {
        Ok(_) => Some(true),
        Err(error) => (error.kind() == std::io::ErrorKind::ConnectionRefused).then_some(false),
    }
}

/// Returns the URL at which this machine reaches a listener on `url`.
pub(super) async fn dialled(host: &Host, url: &Url) -> Option<Url> {
    let url = if is_wildcard(url) { with_host(url, Ipv4Addr::LOCALHOST.into()) } else { url.clone() };
    resolved(host, &url).await.into_iter().next()
}

/// Returns whether a listener on `own` gets the connections to a resolved URL, whatever their scheme.
async fn covers(host: &Host, own: &Url, address: &Url) -> bool {
    is_wildcard(own) && own.port() == address.port()
        || resolved(host, own).await.first().is_some_and(|own| own.same_address(address))
}

impl Standby {
    /// Adds the local addresses of the voter that advertises `url`, and the names by which clients verify it there.
    pub(super) async fn find_addresses(
        &self,
        endpoints: &Endpoints,
        url: &Url,
        found: &mut Preflight,
        names: &mut Vec<String>,
    ) {
        let host = &endpoints.host;
        let mut tried = Vec::new();
        for candidate in resolved(host, url).await {
            tried.extend(listens(host, &candidate).await.map(|listens| (candidate, listens)));
        }
        // A voter that is down has its address all the same. One that runs may not have all addresses of its name.
        let runs = tried.iter().any(|(_, listens)| *listens);
        tried.retain(|(_, listens)| *listens || !runs);
        let mut local = Vec::from_iter(tried.into_iter().map(|(address, _)| (address, Some(url.clone()))));
        if runs && url.socket().is_none() {
            local.extend(self.find_unadvertised(endpoints, url).await);
        }
        for (address, named) in local {
            let mut is_taken = false;
            for own in self.settings.takeover_urls.iter().filter(|own| own.is_tls() == address.is_tls()) {
                is_taken |= covers(host, own, &address).await;
            }
            names.extend(named.filter(|url| is_taken && url.is_tls()).map(|url| url.server_name().to_string()));
            found.addresses.push(SourceAddress { advertised: url.to_string(), local: address.to_string(), is_taken });
        }
    }

    /// Returns the listeners on 127.0.0.1 and on all addresses that have the port of `url`. A listener comes with the
    /// URL by which clients can verify it, if any.
    async fn find_unadvertised(&self, endpoints: &Endpoints, url: &Url) -> Vec<(Url, Option<Url>)> {
        let host = &endpoints.host;
        let mut found = Vec::new();
        let loopback = with_host(url, Ipv4Addr::LOCALHOST.into());
        if listens(host, &loopback).await == Some(true) {
            let plain = Url::of_host(false, loopback.host(), url.port()).expect("it is an address");
            let loopback = if self.read_at(&plain, false).await.is_some() { plain } else { loopback };
            let is_verified = endpoints.anonymous().connect(&loopback).await.is_ok();
            found.push((loopback.clone(), is_verified.then_some(loopback)));
        }
        if listens(host, &with_host(url, UNUSED_LOOPBACK.into())).await == Some(true) {
            found.push((with_host(url, Ipv4Addr::UNSPECIFIED.into()), None));
        }
        found
    }

    /// Fails unless the source listens at `url`, or the stop command may move its clients there from another machine.
    pub(super) async fn check_takeover_url(
        &self,
        endpoints: &Endpoints,
        url: &Url,
        advertised: &[Url],
        found: &Preflight,
    ) -> Result<(), String> {
        let host = &endpoints.host;
        let local = dialled(host, url).await.ok_or("has no address")?;
        for other in self.settings.takeover_urls.iter().filter(|other| *other != url) {
            if covers(host, other, &local).await && (!is_wildcard(url) || is_wildcard(other)) {
                return Err(format!("cannot be bound beside {other}"));
            }
        }
        if found.addresses.iter().any(|it| it.is_taken && it.local == local.to_string()) {
            return Ok(());
        }
        let mut known = advertised.iter().chain(endpoints.urls.iter().map(|(_, url)| url));
        let source = self.calls.view().standby().map(|state| state.source);
        match listens(host, &local).await {
            Some(true) => match self.read_at(&local, true).await {
                Some(read) if read.as_ref().ok().is_none_or(|header| Some(header.cluster_id) == source) => Ok(()),
                _ => Err("is in use, but the source does not answer there".into()),
            },
            None if !is_wildcard(url) && !known.clone().any(|it| it.may_resolve_to(url)) => {
                Err("is not an address of this machine".into())
            }
            _ if known.any(|it| it.is_tls() == url.is_tls() && it.port() == url.port()) => Ok(()),
            _ => Err("is not a URL of the source".into()),
        }
    }
}
