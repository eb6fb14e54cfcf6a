//! gRPC's own health service, which probes of orchestrators and clients' load balancers ask (contract, section 1): a
//! member that answers serves. Whether it can do more than that, `/health` says.

use std::sync::Arc;

use detcd_wire::grpc::{Code, Status};
use futures_util::{StreamExt, stream};
use tokio_stream::Stream;

use super::abortable::Abortable;
use super::{CallMetadata, Services};

/// Of which service the status is asked.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HealthCheckRequest {
    /// Its name.
    #[prost(string, tag = "1")]
    pub service: String,
}

/// How it stands.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HealthCheckResponse {
    /// [`SERVING`] or [`SERVICE_UNKNOWN`].
    #[prost(int32, tag = "1")]
    pub status: i32,
}

const SERVING: i32 = 1;
const SERVICE_UNKNOWN: i32 = 3;

impl Services {
    /// The status now.
    pub(super) fn check_health(&self, request: &HealthCheckRequest) -> Result<HealthCheckResponse, Status> {
        match status_of(&request.service) {
            SERVICE_UNKNOWN => Err(Status::new(Code::NotFound, "unknown service")),
            status => Ok(HealthCheckResponse { status }),
        }
    }

    /// The status now, which changes no more until the member stops.
    pub(super) async fn watch_health(
        self: Arc<Self>,
        _: CallMetadata,
        request: HealthCheckRequest,
    ) -> Result<impl Stream<Item = Result<HealthCheckResponse, Status>>, Status> {
        let status = HealthCheckResponse { status: status_of(&request.service) };
        let stopped = async move { self.stopped().await };
        Ok(Abortable::new(stream::iter([Ok(status)]).chain(stream::pending()), stopped))
    }
}

/// The status of the service with this name. Like etcd, a member knows the one without a name: itself.
fn status_of(service: &str) -> i32 {
    if service.is_empty() { SERVING } else { SERVICE_UNKNOWN }
}
