//! The standard gRPC health service, used by orchestrators and client load balancers (contract, section 1). A member
//! reports `SERVING` unless it is stranded. Use `/health` to check for quorum and alarms.

use std::collections::BTreeMap;
use std::sync::Arc;

use detcd_core::NodeStatus;
use detcd_wire::grpc::{Code, Status};
use futures_util::{StreamExt, stream};
use tokio_stream::Stream;

use super::abortable::Abortable;
use super::{CallMetadata, Services};

/// The request message of `grpc.health.v1.Health`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HealthCheckRequest {
    /// The service to check. An empty name means the whole server.
    #[prost(string, tag = "1")]
    pub service: String,
}

/// The response message of `grpc.health.v1.Health`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HealthCheckResponse {
    /// [`SERVING`], [`NOT_SERVING`] or [`SERVICE_UNKNOWN`].
    #[prost(int32, tag = "1")]
    pub status: i32,
}

/// The response message of `Health.List`, whose request is empty.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HealthListResponse {
    /// The status of each service, by name.
    #[prost(btree_map = "string, message", tag = "1")]
    pub statuses: BTreeMap<String, HealthCheckResponse>,
}

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;

impl Services {
    /// Implements `Health.Check`. Fails with `NotFound` for any service name but the empty one.
    pub(super) fn check_health(&self, request: &HealthCheckRequest) -> Result<HealthCheckResponse, Status> {
        match status_of(&request.service, &self.calls.status()) {
            SERVICE_UNKNOWN => Err(Status::new(Code::NotFound, "unknown service")),
            status => Ok(HealthCheckResponse { status }),
        }
    }

    /// Implements `Health.List`.
    pub(super) async fn list_health(self: Arc<Self>, _: CallMetadata, (): ()) -> Result<HealthListResponse, Status> {
        let status = status_of("", &self.calls.status());
        Ok(HealthListResponse { statuses: [(String::new(), HealthCheckResponse { status })].into() })
    }

    /// Implements `Health.Watch`: sends the status and each change of it, until the member stops.
    pub(super) async fn watch_health(
        self: Arc<Self>,
        _: CallMetadata,
        request: HealthCheckRequest,
    ) -> Result<impl Stream<Item = Result<HealthCheckResponse, Status>>, Status> {
        let changes = stream::unfold((self.calls.published().status(), None), move |(mut node, last)| {
            let service = request.service.clone();
            async move {
                let status =
                    status_of(&service, &*node.wait_for(|it| Some(status_of(&service, it)) != last).await.ok()?);
                Some((Ok(HealthCheckResponse { status }), (node, Some(status))))
            }
        });
        let stopped = async move { self.stopped().await };
        Ok(Abortable::new(changes.chain(stream::pending()), stopped))
    }
}

/// The status of the service with this name. Like etcd, a member knows the one without a name: itself.
fn status_of(service: &str, node: &NodeStatus) -> i32 {
    match service {
        "" if node.is_stranded => NOT_SERVING,
        "" => SERVING,
        _ => SERVICE_UNKNOWN,
    }
}
