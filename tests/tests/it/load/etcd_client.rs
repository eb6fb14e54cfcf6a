//! The `etcd-client` crate as a client library of the runner.

use std::time::Duration;

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_history::format::outcome_of_error;
use detcd_real::clients::Library;
use detcd_server_sim::etcd_client_messages as messages;
use detcd_sim::history::Outcome;
use etcd_client::{Client, ConnectOptions, Error, WatchStream};
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A watch that is silent for this long resumes on another member, because its own may be paused.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// A connection to one member.
pub struct EtcdClient {
    client: Client,
    call_timeout: Duration,
}

impl Library for EtcdClient {
    type Stream = WatchStream;

    fn supports(request: &Request) -> bool {
        !matches!(request, Request::MemberList(_))
    }

    async fn connect(ports: &[u16], call_timeout: Duration) -> Option<EtcdClient> {
        let options = ConnectOptions::new().with_connect_timeout(CONNECT_TIMEOUT);
        let client = Client::connect([format!("http://127.0.0.1:{}", ports[0])], Some(options)).await.ok()?;
        Some(EtcdClient { client, call_timeout })
    }

    async fn send(&mut self, request: Request) -> Outcome {
        match timeout(self.call_timeout, messages::send(&mut self.client, request)).await {
            Ok(Ok(response)) => Outcome::Ok(response),
            Ok(Err(Error::GRpcStatus(status))) => outcome_of_error(status.message()),
            Ok(Err(_)) | Err(_) => Outcome::Unknown,
        }
    }

    async fn watch(&mut self, request: &WatchCreateRequest) -> Option<WatchStream> {
        let opening = self.client.watch(request.key.clone(), Some(messages::watch_options(request)));
        timeout(SILENCE_MAX, opening).await.ok()?.ok()
    }

    async fn receive(stream: &mut WatchStream) -> Option<WatchResponse> {
        Some(messages::watched(&timeout(SILENCE_MAX, stream.message()).await.ok()?.ok()??))
    }
}
