//! The lease operations: granting leases, and renewing them on a keepalive stream.

use detcd_core::proto::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use detcd_rpc::lease_client::LeaseClient;

/// Long enough that no lease expires during a run, which would add its cost to the measured operations.
const TTL_S: i64 = 24 * 3600;

/// Grants a lease with a TTL of one day and returns its ID.
///
/// # Errors
/// Returns the server's or the transport's error.
pub async fn grant(leases: &mut LeaseClient<Channel>) -> Result<i64, Status> {
    let response = leases.lease_grant(pb::LeaseGrantRequest { ttl: TTL_S, id: 0 }).await?.into_inner();
    Ok(response.id)
}

/// A lease and the keepalive stream that renews it.
pub struct KeptLease {
    id: i64,
    requests: mpsc::Sender<pb::LeaseKeepAliveRequest>,
    responses: Streaming<pb::LeaseKeepAliveResponse>,
}

impl KeptLease {
    /// Grants a lease on `channel`, opens a keepalive stream and renews the lease once.
    ///
    /// # Errors
    /// Returns the server's or the transport's error.
    pub async fn open(channel: Channel) -> Result<KeptLease, Status> {
        let mut leases = LeaseClient::new(channel);
        let id = grant(&mut leases).await?;
        let (requests, outgoing) = mpsc::channel(1);
        // Send first, because a server may withhold the response headers until it has a message to send.
        send(&requests, id).await?;
        let responses = leases.lease_keep_alive(ReceiverStream::new(outgoing)).await?.into_inner();
        let mut kept = KeptLease { id, requests, responses };
        kept.receive().await?;
        Ok(kept)
    }

    /// Sends a keepalive request and waits for the response.
    ///
    /// # Errors
    /// Fails if the stream has ended or the lease has expired.
    pub async fn renew(&mut self) -> Result<(), Status> {
        send(&self.requests, self.id).await?;
        self.receive().await
    }

    async fn receive(&mut self) -> Result<(), Status> {
        match self.responses.message().await? {
            Some(response) if response.ttl > 0 => Ok(()),
            Some(_) => Err(Status::not_found("the granted lease was not found")),
            None => Err(Status::unknown("the keepalive stream ended")),
        }
    }
}

async fn send(requests: &mpsc::Sender<pb::LeaseKeepAliveRequest>, id: i64) -> Result<(), Status> {
    let closed = |_| Status::unknown("the keepalive stream is closed");
    requests.send(pb::LeaseKeepAliveRequest { id }).await.map_err(closed)
}
