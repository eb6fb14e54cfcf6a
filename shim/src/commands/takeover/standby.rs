//! The calls of a takeover to the standby.

use std::time::Duration;

use detcd_core::Instant;
use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb::{self as pb, TakeoverPoint};
use detcd_wire::grpc::Code;

use crate::client::{Client, Endpoints};
use crate::commands::fence::connect_voters;
use crate::grpc::standby::{Step, TAKEOVER, TakeoverRequest, TakeoverResponse};
use crate::standby::preflight::Preflight;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a member may take to answer beyond the deadline.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The voters of the standby.
pub(super) struct Standby {
    pub endpoints: Endpoints,
    pub voters: Vec<Client>,
    leader: usize,
    pub unreached: Vec<pb::Member>,
    /// The leader's state at the start.
    pub report: TakeoverResponse,
    /// The `--takeover-listen-urls` of all voters.
    pub takeover_urls: Vec<String>,
    /// The number of damaged values on all voters.
    pub damaged_values: u64,
}

fn request(step: Step) -> TakeoverRequest {
    TakeoverRequest { step: step.into(), ..Default::default() }
}

async fn call(client: &Client, step: Step, point: Option<TakeoverPoint>) -> Result<TakeoverResponse, String> {
    match client.call_at(TAKEOVER, &TakeoverRequest { point, ..request(step) }).await {
        Err(error) if error.code == Code::Unimplemented => {
            Err(format!("--endpoints: {} is not a detcd standby", client.url))
        }
        result => Ok(result?),
    }
}

impl Standby {
    pub async fn connect(endpoints: &Endpoints) -> Result<Standby, String> {
        let (voters, unreached) = connect_voters(endpoints, &endpoints.connect_any().await?, None).await?;
        let mut reports = Vec::new();
        for voter in &voters {
            reports.push(call(voter, Step::Report, None).await?);
        }
        let takeover_urls = reports.iter().flat_map(|report| report.takeover_urls.clone()).collect();
        let damaged_values = reports.iter().map(|report| report.damaged_values).sum();
        let leader = reports.iter().position(|report| report.is_leader);
        let leader = leader.ok_or("the standby's leader did not answer; list it in --endpoints")?;
        let report = reports.swap_remove(leader);
        Ok(Standby { endpoints: endpoints.clone(), voters, leader, unreached, report, takeover_urls, damaged_values })
    }

    pub fn leader(&self) -> &Client {
        &self.voters[self.leader]
    }

    /// Takes a step on the member that was the leader at the start.
    pub async fn step(&self, step: Step, point: TakeoverPoint) -> Result<TakeoverResponse, String> {
        call(self.leader(), step, Some(point)).await
    }

    /// Like [`Standby::step`], for a step before the fence whose duration grows with the data.
    pub async fn long_step(&self, step: Step, hash: Option<pb::HashKvResponse>) -> Result<TakeoverResponse, String> {
        Ok(self.leader().call_long(TAKEOVER, &TakeoverRequest { hash, ..request(step) }).await?)
    }

    /// Takes a step on any member that works now.
    pub async fn step_anywhere(&self, step: Step, point: TakeoverPoint) -> Result<TakeoverResponse, String> {
        call(&self.endpoints.connect_any().await?, step, Some(point)).await
    }

    /// Has a member compare itself with the source, whose voters advertise `source_urls`.
    pub async fn preflight(&self, member: &Client, source_urls: &[String]) -> Result<Preflight, String> {
        let request = TakeoverRequest { source_urls: source_urls.into(), ..request(Step::Preflight) };
        let response = member.call_at::<TakeoverResponse>(TAKEOVER, &request).await.map_err(|error| {
            let is_older = error.is(Status::UnknownMethod);
            if is_older { format!("{} runs an older release than this command", member.url) } else { error.into() }
        });
        Ok(response?.preflight.unwrap_or_default())
    }

    /// Waits until each voter listens on its `--takeover-listen-urls`.
    pub async fn wait_until_listening(&self, deadline: Instant) -> Result<(), String> {
        let host = &self.endpoints.host;
        for voter in &self.voters {
            loop {
                let report = host.within(deadline.since(host.now()) + REPORT_TIMEOUT, call(voter, Step::Report, None));
                let report = report.await.ok_or_else(|| format!("{}: timed out", voter.url))??;
                if report.takeover_urls.is_empty() || report.is_listening {
                    break;
                } else if report.state.is_some_and(|state| !state.is_drained) {
                    return Err("the takeover was called off, or the source has accepted a write".into());
                } else if host.now() >= deadline {
                    return Err(format!("{} cannot listen on {}", voter.url, report.takeover_urls.join(", ")));
                }
                host.sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}
