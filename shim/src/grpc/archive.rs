//! Implements `detcdpb.Archive/StoreBase`, the call of `detcd archive-now`. etcd has no such service.

use std::sync::Arc;
use std::time::Duration;

use detcd_core::api;
use detcd_wire::grpc::{Code, Status};
use tokio::sync::{mpsc, watch};

use super::producer::Produced;
use super::{CallMetadata, Services, status};
use crate::archive::{DemandQueue, Progress};

pub(crate) const STORE_BASE: &str = "/detcdpb.Archive/StoreBase";

/// The longest time between two responses.
const HEARTBEAT: Duration = Duration::from_secs(5);

/// The progress of the call, whose request is empty.
#[derive(prost::Message)]
pub(crate) struct StoreBaseResponse {
    /// The revision of the base in the last response, and 0 before.
    #[prost(int64, tag = "1")]
    pub revision: i64,
    /// The store's last error. In the last response, the reason why the base could not be read back.
    #[prost(string, tag = "2")]
    pub error: String,
}

impl Services {
    /// Lets root ask the member's archiver for a base.
    pub(crate) fn serve_archive(&self, queue: DemandQueue) {
        self.archive.get_or_init(|| queue);
    }

    /// Stores a base with all that was committed before the call.
    pub(super) async fn store_base(
        self: Arc<Self>,
        metadata: CallMetadata,
        (): (),
    ) -> Result<Produced<StoreBaseResponse>, Status> {
        self.authorize_backup(&metadata, "archive-now").await?;
        let queue = self.archive.get().cloned();
        let queue =
            queue.ok_or_else(|| Status::new(Code::FailedPrecondition, "the member runs without --archive-url"))?;
        crate::driver::health::read(&self.calls, false).await.map_err(status::to_grpc)?;
        self.catch_up_with_source().await?;
        let services = Arc::clone(&self);
        Ok(Produced::spawn(self.calls.host(), move |responses| async move {
            tokio::select! {
                biased;
                why = services.stopped() => Err(why),
                ended = services.await_base(&queue, &responses) => ended,
            }
        }))
    }

    async fn await_base(&self, queue: &DemandQueue, responses: &mpsc::Sender<StoreBaseResponse>) -> Result<(), Status> {
        let stopped = || status::to_grpc(api::Status::Stopped);
        let (demand, mut progress) = watch::channel(Progress::Waiting(String::new()));
        queue.send(demand).await.map_err(|_| stopped())?;
        loop {
            let response = match progress.borrow_and_update().clone() {
                Progress::Waiting(error) => StoreBaseResponse { revision: 0, error },
                Progress::Refused(why) => return Err(Status::new(Code::FailedPrecondition, why)),
                Progress::Done { revision, read_error } => {
                    StoreBaseResponse { revision, error: read_error.unwrap_or_default() }
                }
            };
            let is_last = response.revision > 0;
            responses.send(response).await.map_err(|_| stopped())?;
            if is_last {
                return Ok(());
            }
            self.calls.host().within(HEARTBEAT, progress.changed()).await.transpose().map_err(|_| stopped())?;
        }
    }
}
