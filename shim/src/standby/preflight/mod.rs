//! Finds what clients of the source would meet at this member after a takeover. Only the member can: the addresses are
//! local to its machine, and so are its certificates.

mod addresses;
mod tls;

use detcd_core::proto::etcdserverpb as pb;

use super::Standby;
use crate::client::CallError;
use crate::config::arguments::ClientFlags;
use crate::os::urls::Url;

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
        let mut tls = self.compare_client_certificates(&advertised).await;
        tls.extend(self.check_certificate(client.url.is_tls(), &names, &advertised));
        found.differences.extend(tls.into_iter().map(|why| Difference::new("tls", why)));
        found.differences.extend(self.compare_users_by_certificate(&client.url).await?);
        Ok(found)
    }

    /// Returns what an etcd at `url` says to a read without a user, or `None` if none answers. Its certificate need not
    /// be valid for that address, because no secret is sent.
    async fn read_at(&self, url: &Url, has_certificate: bool) -> Option<Result<pb::ResponseHeader, CallError>> {
        let flags =
            ClientFlags { user: None, password: None, skips_verification: true, ..self.settings.source.clone() };
        let flags = if has_certificate { flags } else { ClientFlags { cert: None, key: None, ..flags } };
        let client = flags.resolve(self.calls.host()).ok()?.connect(url).await.ok()?;
        let get = pb::RangeRequest { key: "\0".into(), serializable: true, count_only: true, ..Default::default() };
        let read = client.call::<pb::RangeResponse>("KV/Range", &get).await.map(|it| it.header.unwrap_or_default());
        read.as_ref().err().is_none_or(CallError::is_etcds).then_some(read)
    }
}
