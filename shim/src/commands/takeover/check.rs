//! The checks before the fence, which are the same in a dry run.

use std::time::Duration;

use detcd_core::api::Status;
use detcd_core::standby::takeover::{Conditions, Fence};

use super::differences::{self, Voters};
use super::{Run, agreement, of_source};
use crate::client::Client;
use crate::commands::fence::connect_voters;
use crate::grpc::standby::{Step, TakeoverResponse};
use crate::os::terminal::say;
use crate::recovery::newest::names;
use crate::standby::CANNOT_COMPARE;

/// How often the hashes are compared, because a compaction can spoil an attempt.
const COMPARE_ATTEMPTS: usize = 3;

/// The source, as the checks have found it.
pub(super) struct Checked {
    /// The voters that answer.
    pub voters: Vec<Client>,
    /// The client URLs of all members.
    pub advertised: Vec<String>,
    pub leases: usize,
}

impl Run<'_> {
    /// Checks the conditions. The hashes, which stall the source, come after all that can fail without them.
    pub(super) async fn check(&self, first: &Client, fence: Fence) -> Result<Checked, String> {
        let successor = self.standby.leader().status().await?.header.map(|header| header.cluster_id);
        let (voters, unreached) = connect_voters(&self.source.named, first, successor).await.map_err(of_source)?;
        if unreached.len() >= voters.len() {
            return Err(format!("{} of the source did not answer; list them in --source-endpoints", names(&unreached)));
        } else if !unreached.is_empty() {
            say(format!("warning: {} of the source did not answer, and must be stopped, too", names(&unreached)));
        }
        if !self.standby.unreached.is_empty() {
            return Err(format!("{} of the standby did not answer", names(&self.standby.unreached)));
        } else if self.standby.damaged_values > 0 {
            return Err("the standby has damaged values; wait for their repair, or seed it again".into());
        }
        let alarms = first.alarms().await?;
        fence.check_alarms(&alarms)?;
        if !alarms.is_empty() {
            say("warning: an earlier run has fenced the source, which rejects writes until a takeover or --undo");
        }
        let (learners, listed): (Vec<_>, _) = first.members().await?.members.into_iter().partition(|it| it.is_learner);
        if !learners.is_empty() {
            say(format!("the stop command must also kill the learners: {}", names(&learners)));
        }
        let statuses = &self.source.statuses(&voters).await?;
        self.standby.long_step(Step::Prepare, None).await?;
        self.check_differences(Voters { listed: &listed, clients: &voters, statuses }).await?;
        agreement::check_users_and_leases(&voters).await?;
        let report = self.compare_hashes(&voters).await?;
        let standby = report.state.as_ref().ok_or(Status::NotStandby.message())?;
        let lag = Duration::try_from_secs_f64(report.lag_s).unwrap_or(Duration::MAX);
        let conditions =
            Conditions { standby, revision: report.revision, alarms: &report.alarms, lag, source: statuses };
        let unmet = conditions.unmet();
        if !unmet.is_empty() {
            return Err(unmet.join("; "));
        }
        say(format!(
            "checked: equal hashes at revision {}, the same users and leases, a lag of {} ms, the alarms, addresses, \
             TLS, authentication and limits",
            standby.equal_revision,
            lag.as_millis()
        ));
        let advertised = listed.into_iter().chain(learners).flat_map(|member| member.client_ur_ls).collect();
        Ok(Checked { leases: first.leases().await?.len(), voters, advertised })
    }

    async fn check_differences(&self, voters: Voters<'_>) -> Result<(), String> {
        let found = differences::find(&self.standby, voters).await?;
        let (accepted, refused): (Vec<_>, Vec<_>) = found.iter().partition(|it| self.args.accepted.contains(&it.kind));
        accepted.iter().for_each(|difference| say(format!("warning: {}", difference.what)));
        if refused.is_empty() {
            return Ok(());
        }
        let mut kinds = Vec::from_iter(refused.iter().map(|difference| difference.kind.as_str()));
        kinds.sort_unstable();
        kinds.dedup();
        let all = Vec::from_iter(refused.iter().map(|difference| difference.what.as_str())).join("; ");
        Err(format!("{all}; change the standby's flags, or give --accept {} if that is intended", kinds.join(",")))
    }

    /// Compares the voters with each other, and the standby with them. Returns the standby's state after that.
    async fn compare_hashes(&self, voters: &[Client]) -> Result<TakeoverResponse, String> {
        let attempt = async || {
            let hash = agreement::common_hash(self.host, voters).await?;
            self.standby.long_step(Step::Compare, hash).await
        };
        let mut result = attempt().await;
        for _ in 1..COMPARE_ATTEMPTS {
            if result.as_ref().is_err_and(|why| why.contains(CANNOT_COMPARE)) {
                result = attempt().await;
            }
        }
        result
    }
}
