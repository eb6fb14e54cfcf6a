//! The clients of a drawn load.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use detcd_core::proto::etcdserverpb::watch_create_request::FilterType;
use detcd_core::proto::etcdserverpb::{self as pb, request_op, watch_request};
use detcd_core::seed::draw;
use detcd_rpc::auth_client::AuthClient;
use detcd_rpc::kv_client::KvClient;
use detcd_rpc::lease_client::LeaseClient;
use detcd_rpc::watch_client::WatchClient;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use super::Error;
use super::draw::{Call, Group, KEYS, OPEN_LOOP_MS, PAGE_KEYS, WatchOption, Watchers};
use crate::operation::put;

/// All keys begin with this, which is `c2hh` in base64.
const PREFIX: &str = "sha";
const PREFIX_END: &str = "shb";
/// The keys of a group that exist from the start.
const STORED_KEYS: usize = 10;
const LEASES_PER_STREAM: usize = 100;
const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// How often each error was returned.
pub type Errors = BTreeMap<String, usize>;

/// One connection, as one user.
#[derive(Clone)]
pub struct Client {
    port: u16,
    pub channel: Channel,
    token: Option<String>,
    errors: Arc<Mutex<Errors>>,
}

fn key(group: usize, number: usize) -> Bytes {
    format!("{PREFIX}/{group}/{number:04}").into()
}

/// Returns a value that is also valid base64.
fn value(bytes: usize) -> Bytes {
    (0..bytes as u64).map(|at| BASE64[draw(0, &[at]) as usize % 64]).collect()
}

impl Client {
    pub async fn connect(port: u16) -> Result<Client, Error> {
        let channel = Endpoint::from_shared(format!("http://127.0.0.1:{port}"))?.connect().await?;
        Ok(Client { port, channel, token: None, errors: Arc::default() })
    }

    pub fn errors(&self) -> Errors {
        self.errors.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn count<T>(&self, what: &str, result: Result<T, Status>) {
        if let Err(error) = result {
            let mut errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
            *errors.entry(format!("{what}: {}", error.message())).or_default() += 1;
        }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = self.token.as_ref().and_then(|token| token.parse().ok()) {
            request.metadata_mut().insert("token", token);
        }
        request
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone())
    }

    /// Enables authentication, and returns a client for each user. Without users, returns only this one.
    pub async fn with_users(self, users: usize) -> Result<Vec<Client>, Status> {
        if users == 0 {
            return Ok(vec![self]);
        }
        let mut auth = AuthClient::new(self.channel.clone());
        let names = || (0..users).map(|user| if user == 0 { "root".into() } else { format!("user{user}") });
        auth.role_add(pb::AuthRoleAddRequest { name: "root".into() }).await?;
        for name in names() {
            auth.user_add(pb::AuthUserAddRequest { name: name.clone(), password: "p".into(), ..Default::default() })
                .await?;
            auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name, role: "root".into() }).await?;
        }
        auth.auth_enable(pb::AuthEnableRequest::default()).await?;
        let mut clients = Vec::new();
        for name in names() {
            let login = auth.authenticate(pb::AuthenticateRequest { name, password: "p".into() }).await?;
            clients.push(Client { token: Some(login.into_inner().token), ..self.clone() });
        }
        Ok(clients)
    }

    /// Compacts all but the last revisions, which watchers may still need.
    pub async fn compact(&self, delay: Duration) -> Result<(), Status> {
        let header = self.kv().put(self.request(put("mark".into(), Bytes::new()))).await?.into_inner().header;
        tokio::time::sleep(delay).await;
        let request = pb::CompactionRequest { revision: header.unwrap_or_default().revision, physical: false };
        self.kv().compact(self.request(request)).await.map(drop)
    }

    async fn call(&self, call: Call, group: usize, number: usize, value: &Bytes) -> Result<(), Status> {
        let write = |number: usize| put(key(group, number % KEYS), value.clone());
        let stored = key(group, number % STORED_KEYS);
        match call {
            Call::Put => self.kv().put(self.request(write(number))).await.map(drop),
            Call::GatewayPut => self.gateway_put(number, value).await,
            Call::Txn { puts } => {
                let operation = |at| pb::RequestOp { request: Some(request_op::Request::RequestPut(write(at))) };
                let success = (number * puts..(number + 1) * puts).map(operation).collect();
                self.kv().txn(self.request(pb::TxnRequest { success, ..Default::default() })).await.map(drop)
            }
            Call::IgnoreValue => {
                let request = pb::PutRequest { key: stored, ignore_value: true, ..Default::default() };
                self.kv().put(self.request(request)).await.map(drop)
            }
            Call::Delete => {
                let request = pb::DeleteRangeRequest { key: stored, prev_kv: true, ..Default::default() };
                self.kv().delete_range(self.request(request)).await.map(drop)
            }
            Call::PagedList => self.list_in_pages(group).await,
            Call::Get | Call::List => {
                let range_end = if call == Call::List { key(group, KEYS) } else { Bytes::new() };
                let request = pb::RangeRequest { key: stored, range_end, ..Default::default() };
                self.kv().range(self.request(request)).await.map(drop)
            }
        }
    }

    async fn list_in_pages(&self, group: usize) -> Result<(), Status> {
        let mut page = pb::RangeRequest { range_end: key(group, KEYS), limit: PAGE_KEYS as i64, ..Default::default() };
        for first in (0..KEYS).step_by(PAGE_KEYS) {
            page.key = key(group, first);
            let response = match self.kv().range(self.request(page.clone())).await {
                // The load's compaction has overtaken the list.
                Err(error) if error.code() == Code::OutOfRange && error.message().ends_with("compacted") => break,
                result => result?.into_inner(),
            };
            if first == 0 {
                page.revision = response.header.unwrap_or_default().revision;
            }
        }
        Ok(())
    }

    /// Writes `count` keys that nobody watches, each in a log entry of its own.
    pub async fn fill(&self, count: usize, value_bytes: usize) {
        const PIPELINE: usize = 1_000;
        let value = value(value_bytes);
        let write = async move |client: Client, first: usize, value: Bytes| {
            for number in (first..count).step_by(PIPELINE) {
                let request = client.request(put(format!("fill/{number}").into(), value.clone()));
                client.count("fill", client.kv().put(request).await);
            }
        };
        let mut writers = JoinSet::new();
        for first in 0..PIPELINE {
            let client = self.clone();
            let value = value.clone();
            writers.spawn(async move { write(client, first, value).await });
        }
        writers.join_all().await;
    }

    async fn gateway_put(&self, number: usize, value: &[u8]) -> Result<(), Status> {
        let body = format!(r#"{{"key":"c2hh{:04}","value":"{}"}}"#, number % KEYS, String::from_utf8_lossy(value));
        let token = self.token.as_ref().map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default();
        let request = format!("POST /v3/kv/put HTTP/1.0\r\n{token}Content-Length: {}\r\n\r\n{body}", body.len());
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        match response.split(' ').nth(1) {
            Some("200") => Ok(()),
            _ => Err(Status::unknown(response.lines().last().unwrap_or_default())),
        }
    }

    /// Grants `count` leases, and then renews all at once, twice.
    pub async fn renew_leases(self, count: usize) {
        let ids: Vec<i64> = (1..).take(count).collect();
        let grant = async |client: Client, id| {
            let request = client.request(pb::LeaseGrantRequest { id, ttl: 600 });
            client.count("grant", LeaseClient::new(client.channel.clone()).lease_grant(request).await);
        };
        JoinSet::from_iter(ids.iter().map(|id| grant(self.clone(), *id))).join_all().await;
        let renew = async |client: Client, ids: Vec<i64>| client.count("keepalive", client.keep_alive(ids).await);
        JoinSet::from_iter(ids.chunks(LEASES_PER_STREAM).map(|ids| renew(self.clone(), ids.repeat(2))))
            .join_all()
            .await;
    }

    async fn keep_alive(&self, ids: Vec<i64>) -> Result<(), Status> {
        let count = ids.len();
        let requests =
            tokio_stream::iter(ids).map(|id| pb::LeaseKeepAliveRequest { id }).chain(tokio_stream::pending());
        let mut responses = LeaseClient::new(self.channel.clone()).lease_keep_alive(self.request(requests)).await?;
        for _ in 0..count {
            responses.get_mut().message().await?.filter(|it| it.ttl > 0).ok_or(Status::not_found("no renewal"))?;
        }
        Ok(())
    }

    /// Creates the watchers. They read until the returned tasks are dropped.
    pub async fn watch(&self, Watchers { count, has_stream_each, option }: Watchers) -> Result<JoinSet<()>, Status> {
        let creates: Vec<_> = (0..count).map(|number| watch_request(option, number)).collect();
        let mut readers = JoinSet::new();
        for creates in creates.chunks(if has_stream_each { 1 } else { count.max(1) }) {
            let requests = tokio_stream::iter(creates.to_vec()).chain(tokio_stream::pending());
            let mut watch = WatchClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
            let mut responses = watch.watch(self.request(requests)).await?.into_inner();
            let mut next = async move || {
                let response = responses.message().await?.filter(|it| !it.canceled);
                response.ok_or(Status::cancelled("the watcher was canceled"))
            };
            for _ in creates {
                while !next().await?.created {}
            }
            let client = self.clone();
            readers.spawn(async move {
                let mut result = next().await;
                while result.is_ok() {
                    result = next().await;
                }
                client.count("watch", result);
            });
        }
        Ok(readers)
    }
}

fn watch_request(option: WatchOption, number: usize) -> pb::WatchRequest {
    let mut create = pb::WatchCreateRequest { key: PREFIX.into(), range_end: PREFIX_END.into(), ..Default::default() };
    match option {
        WatchOption::Prefix => {}
        WatchOption::OneKey => (create.key, create.range_end) = (key(0, number), Bytes::new()),
        WatchOption::NoPut => create.filters.push(FilterType::Noput.into()),
        WatchOption::NoDelete => create.filters.push(FilterType::Nodelete.into()),
        WatchOption::PrevKv => create.prev_kv = true,
        WatchOption::Fragment => create.fragment = true,
        WatchOption::ProgressNotify => create.progress_notify = true,
        WatchOption::FromStart => create.start_revision = 1,
        WatchOption::FromFuture => create.start_revision = 1 << 40,
    }
    pb::WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) }
}

/// Connects the clients of the group `number`, and writes its stored keys. Returns the future of its calls.
pub async fn prepare(users: &[Client], number: usize, group: Group) -> Result<impl Future<Output = ()> + use<>, Error> {
    let mut clients = Vec::new();
    for user in users.iter().cycle().take(group.connections) {
        clients.push(Client { channel: Client::connect(user.port).await?.channel, ..user.clone() });
    }
    let value = value(group.value_bytes);
    let (store, count) = match group.call {
        Call::IgnoreValue | Call::Delete | Call::Get | Call::List => (Call::Put, STORED_KEYS),
        Call::PagedList => (Call::Txn { puts: PAGE_KEYS }, KEYS / PAGE_KEYS),
        Call::Put | Call::GatewayPut | Call::Txn { .. } => (Call::Put, 0),
    };
    let mut stores = JoinSet::new();
    for at in 0..count {
        let client = clients[0].clone();
        let value = value.clone();
        stores.spawn(async move { client.call(store, number, at, &value).await });
    }
    stores.join_all().await.into_iter().collect::<Result<(), _>>()?;
    Ok(async move {
        let workers = group.pipeline.map_or(group.calls, |depth| depth * group.connections);
        let mut tasks = JoinSet::new();
        for (worker, client) in clients.into_iter().cycle().take(workers).enumerate() {
            let delay_ms = group.pipeline.map_or(worker * OPEN_LOOP_MS / workers, |_| 0);
            let value = value.clone();
            tasks.spawn(async move {
                tokio::time::sleep(Duration::from_millis(delay_ms as u64)).await;
                for call in (worker..group.calls).step_by(workers) {
                    let result = client.call(group.call, number, call, &value).await;
                    client.count(&format!("{:?}", group.call), result);
                }
            });
        }
        tasks.join_all().await;
    })
}
