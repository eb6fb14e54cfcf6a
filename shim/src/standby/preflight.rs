//! Finds what clients of the source would meet at this member after a takeover. Only the member can: the addresses are
//! local to its machine, and so are its certificates.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use detcd_core::api::Status;

use super::Standby;
use crate::client::{Client, Endpoints};
use crate::config::arguments::ClientFlags;
use crate::config::tls::{FlagFile, TlsConfig};
use crate::net::tls::Trial;
use crate::os::host::Host;
use crate::os::urls::Url;
use crate::pki::x509::Role;

/// A connection within a machine is accepted or refused at once.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(500);

/// What a member has found.
#[derive(Clone, prost::Message)]
pub(crate) struct Preflight {
    #[prost(message, repeated, tag = "1")]
    pub addresses: Vec<SourceAddress>,
    #[prost(message, repeated, tag = "2")]
    pub differences: Vec<Difference>,
    /// The member's limits on a transaction, and on a gRPC message.
    #[prost(uint64, tag = "3")]
    pub txn_ops_max: u64,
    #[prost(uint64, tag = "4")]
    pub message_bytes_max: u64,
}

/// An address of the source on the member's machine.
#[derive(Clone, prost::Message)]
pub(crate) struct SourceAddress {
    /// The URL that a voter advertises, and the same with a local IP address on which that voter listens.
    #[prost(string, tag = "1")]
    pub advertised: String,
    #[prost(string, tag = "2")]
    pub local: String,
    /// Whether the member's `--takeover-listen-urls` have it.
    #[prost(bool, tag = "3")]
    pub is_taken: bool,
}

/// Something that clients would notice after a takeover.
#[derive(Clone, prost::Message)]
pub(crate) struct Difference {
    /// The value of `--accept` for it.
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(string, tag = "2")]
    pub what: String,
}

impl Difference {
    pub fn new(kind: &str, what: String) -> Difference {
        Difference { kind: kind.into(), what }
    }
}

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

/// Returns whether a server listens at a resolved URL, or `None` if the address is not this machine's. It binds no port,
/// which could keep a restarting etcd from its own.
async fn listens(host: &Host, url: &Url) -> Option<bool> {
    match host.connect_within(url, LOCAL_TIMEOUT, url.host().parse().ok()).await {
        Ok(_) => Some(true),
        Err(error) => (error.kind() == std::io::ErrorKind::ConnectionRefused).then_some(false),
    }
}

impl Standby {
    /// Compares this member with the source, whose voters advertise `urls`.
    pub async fn preflight(&self, urls: &[String]) -> Result<Preflight, String> {
        let (endpoints, client, _) = self.connect_source(None).await?;
        let advertised = Vec::from_iter(urls.iter().filter_map(|url| Url::parse(url).ok()));
        let mut found = Preflight {
            txn_ops_max: self.config.txn_ops_max as u64,
            message_bytes_max: self.config.grpc_receive_bytes_max() as u64,
            ..Preflight::default()
        };
        let mut names = Vec::new();
        for url in &advertised {
            self.find_addresses(&endpoints, url, &mut found, &mut names).await;
        }
        for url in &self.settings.takeover_urls {
            let problem = self.check_takeover_url(&endpoints, url, &advertised, &found).await.err();
            found.differences.extend(problem.map(|why| Difference::new("addresses", format!("{url} {why}"))));
        }
        found.differences.extend(self.check_certificate(&names, &advertised).map(|why| Difference::new("tls", why)));
        found.differences.extend(self.compare_client_checks(&client).await?);
        Ok(found)
    }

    /// Adds the local addresses of the voter that advertises `url`, and the names by which clients verify it there.
    async fn find_addresses(&self, endpoints: &Endpoints, url: &Url, found: &mut Preflight, names: &mut Vec<String>) {
        let host = &endpoints.host;
        let mut local = Vec::new();
        for candidate in resolved(host, url).await {
            local.extend(listens(host, &candidate).await.map(|listens| (candidate, listens)));
        }
        // A voter that is down has its address all the same. One that runs may not have all addresses of its name.
        let runs = local.iter().any(|(_, listens)| *listens);
        let mut local =
            Vec::from_iter(local.into_iter().filter(|it| it.1 || !runs).map(|it| (it.0, Some(url.clone()))));
        let loopback = with_host(url, Ipv4Addr::LOCALHOST.into());
        let is_loopback = |(it, _): &(Url, _)| it.host().parse().is_ok_and(|address: IpAddr| address.is_loopback());
        if runs
            && url.socket().is_none()
            && !local.iter().any(is_loopback)
            && listens(host, &loopback).await == Some(true)
        {
            let is_verified = endpoints.anonymous().connect(&loopback).await.is_ok();
            local.push((loopback.clone(), is_verified.then_some(loopback)));
        }
        for (address, named) in local {
            let mut is_taken = false;
            for own in self.settings.takeover_urls.iter().filter(|own| own.is_tls() == address.is_tls()) {
                is_taken |= is_wildcard(own) && own.port() == address.port();
                is_taken |= resolved(host, own).await.first() == Some(&address);
            }
            names.extend(named.filter(|url| is_taken && url.is_tls()).map(|url| url.server_name().to_string()));
            found.addresses.push(SourceAddress { advertised: url.to_string(), local: address.to_string(), is_taken });
        }
    }

    /// Fails unless the source listens at `url`, or the stop command may move its clients there from another machine.
    async fn check_takeover_url(
        &self,
        endpoints: &Endpoints,
        url: &Url,
        advertised: &[Url],
        found: &Preflight,
    ) -> Result<(), String> {
        let host = &endpoints.host;
        let reachable = if is_wildcard(url) { with_host(url, Ipv4Addr::LOCALHOST.into()) } else { url.clone() };
        let local = resolved(host, &reachable).await.into_iter().next().ok_or("has no address")?;
        if found.addresses.iter().any(|it| it.is_taken && it.local == local.to_string()) {
            return Ok(());
        }
        let mut known = advertised.iter().chain(endpoints.urls.iter().map(|(_, url)| url));
        match listens(host, &local).await {
            Some(true) => {
                // The source's certificate need not be valid for this address.
                let flags = ClientFlags { skips_verification: true, ..self.anonymous_flags() };
                let asked = async { flags.resolve(host)?.connect(&local).await?.status().await.map_err(String::from) };
                let source = self.calls.view().standby().map(|state| state.source);
                match asked.await {
                    Ok(status) if status.header.map(|header| header.cluster_id) == source => Ok(()),
                    Err(why) if why.contains("etcdserver: ") => Ok(()),
                    _ => Err("is in use, but the source does not answer there".into()),
                }
            }
            None if !is_wildcard(url) && !known.clone().any(|it| it.may_resolve_to(url)) => {
                Err("is not an address of this machine".into())
            }
            _ if known.any(|it| it.is_tls() == url.is_tls() && it.port() == url.port()) => Ok(()),
            _ => Err("is not a URL of the source".into()),
        }
    }

    fn anonymous_flags(&self) -> ClientFlags {
        ClientFlags { user: None, password: None, ..self.settings.source.clone() }
    }

    /// Returns why a client that trusts the source would reject this member's certificate for one of `names`. Without
    /// such a name, the member is on another machine, and one of the source's names will do.
    fn check_certificate(&self, names: &[String], advertised: &[Url]) -> Option<String> {
        let pair = self.config.tls.identity.as_ref().filter(|_| self.settings.takeover_urls.iter().any(Url::is_tls))?;
        let trusted_cas = self.settings.source.cacert.clone().map(|path| FlagFile { flag: "standby-cacert", path });
        let trial = Trial::new(&TlsConfig { trusted_cas, ..TlsConfig::default() }).ok()?;
        let rejection = |name: &str| {
            let why = trial.verify(&pair.certificate, Role::Server, Some(name)).err()?;
            Some(format!("the source's clients would reject --{} for {name}: {why}", pair.certificate.flag))
        };
        if !names.is_empty() {
            return names.iter().find_map(|name| rejection(name));
        }
        let all = advertised.iter().filter(|url| url.is_tls()).map(|url| rejection(url.server_name()));
        all.collect::<Option<Vec<String>>>()?.into_iter().next()
    }

    /// Compares whom the member admits, and by what it knows a user, with the member of the source that `client` calls.
    async fn compare_client_checks(&self, client: &Client) -> Result<Vec<Difference>, String> {
        let host = self.calls.host();
        let Standby { config, settings, .. } = self;
        let urls = if settings.takeover_urls.is_empty() { &config.listen_client_urls } else { &settings.takeover_urls };
        let read_as = async |flags: ClientFlags| {
            let read = async { flags.resolve(host).ok()?.connect(&client.url).await.ok()?.current().await.into() };
            let read: Option<Result<_, _>> = read.await;
            read.filter(|read| read.as_ref().err().is_none_or(|error| error.is_etcds()))
        };
        let mut differences = Vec::new();
        let mut differ = |kind, what: String| differences.push(Difference::new(kind, what));
        let Some(path) = settings.source.cert.clone() else {
            if let Some(url) = urls.iter().find(|url| config.requires_certificate_at(url)) {
                differ("tls", format!("{url} requires a client certificate, and the source does not"));
            }
            return Ok(differences);
        };
        let is_open = read_as(ClientFlags { cert: None, key: None, ..self.anonymous_flags() }).await.is_some();
        let with_certificate = read_as(self.anonymous_flags()).await.ok_or("the source has stopped answering")?;
        match urls.iter().find(|url| config.requires_certificate_at(url) == is_open) {
            Some(url) if is_open => {
                differ("tls", format!("{url} requires a client certificate, and the source does not"))
            }
            Some(url) => differ("tls", format!("{url} requires no client certificate, and the source does")),
            None => {}
        }
        if let Some(trial) = Trial::new(&config.tls).ok().filter(|_| config.tls.trusted_cas.is_some())
            && let Err(why) = trial.verify(&FlagFile { flag: "standby-cert", path }, Role::Client, None)
        {
            differ("tls", format!("it would reject a client of the source, such as --standby-cert: {why}"));
        }
        let names_user = !with_certificate.is_err_and(|error| error.is(Status::UserEmpty));
        if self.calls.view().auth().is_enabled() && names_user && !config.users.by_certificate {
            differ("authentication", "the source knows users by their certificates; give --client-cert-auth".into());
        }
        Ok(differences)
    }
}
