//! `detcd takeover`: promotes a standby in place of its source, or calls that off. [`detcd_core::standby::takeover`]
//! has the rules. The command keeps no state of its own, so a killed run can be repeated or undone from anywhere.

mod agreement;
mod source;
mod standby;

use std::time::Duration;

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_core::proto::etcdserverpb::{StandbyState, TakeoverPoint};
use detcd_core::standby::takeover::{Conditions, Evidence, Fence, Start, decide};
use detcd_core::types::ClusterId;
use futures_util::future::BoxFuture;

use self::source::{Probes, Source};
use self::standby::Standby;
use super::fence::{change_alarm, connect_voters, fenced_standing};
use crate::client::Client;
use crate::config::arguments::ClientFlags;
pub use crate::config::arguments::Takeover;
use crate::grpc::standby::Step;
use crate::os::blocking::Blocking;
use crate::os::host::Host;
use crate::os::shell;
use crate::os::terminal::say;
use crate::recovery::newest::names;

/// A takeover that has not drained the standby this long after the fence is called off.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the source may take to go away after a stop command that has failed.
const FAILED_STOP_TIMEOUT: Duration = Duration::from_millis(500);

const UNSEEN_FENCE: &str = "warning: the source does not serve, so its fence was not checked again. If somebody has \
    disarmed it, the standby lacks the later writes, and only --force makes watchers list again\n";

/// One run of the command.
struct Run<'a> {
    host: &'a Host,
    args: &'a Takeover,
    standby: Standby,
    state: StandbyState,
    source: Source,
}

/// Takes over, or calls a takeover off. Returns what to do next, or a one-line error.
pub fn takeover(args: &Takeover) -> Result<String, String> {
    Blocking::command(async |host| run(host, args).await)
}

/// Like [`takeover`], on any host.
pub async fn run(host: &Host, args: &Takeover) -> Result<String, String> {
    run_boxed(host, args).await
}

/// Keeps the code of the future in this crate, as `Member::start_boxed` does.
fn run_boxed<'a>(host: &'a Host, args: &'a Takeover) -> BoxFuture<'a, Result<String, String>> {
    Box::pin(perform(host, args))
}

async fn perform(host: &Host, args: &Takeover) -> Result<String, String> {
    if args.stop_command.is_none() && !(args.is_dry_run || args.undoes || args.is_forced) {
        return Err("usage: detcd takeover --stop-command COMMAND, --dry-run, --undo or --force".into());
    }
    if let Some(command) = &args.stop_command
        && !args.undoes
    {
        shell::check(command).map_err(|error| format!("--stop-command: {error}"))?;
    }
    let standby = Standby::connect(&args.client.resolve(host)?).await?;
    let Some(state) = standby.report.state.clone() else {
        let url = &standby.leader().url;
        return if !standby.report.is_promoted {
            Err(format!("{url} is not a standby, and has not taken over; --standby-of seeds only empty directories"))
        } else if args.undoes || args.is_dry_run {
            Err(format!(
                "{url} is not a standby any more, and may have new writes: go back with `detcd migrate --save`"
            ))
        } else {
            Ok(format!("nothing to do: {url} has been promoted\n"))
        };
    };
    let endpoints = args.source_endpoints.clone().unwrap_or_else(|| standby.report.source_endpoints.clone());
    let endpoints = ClientFlags { endpoints, ..args.client.clone() }.resolve(host);
    let endpoints = endpoints.map_err(of_source)?;
    let advertised = if args.source_endpoints.is_some() { &[] } else { &state.source_urls[..] };
    let source = Source::new(endpoints, advertised, ClusterId(state.source));
    let run = Run { host, args, standby, state, source };
    if args.undoes {
        return run.undo().await;
    }
    let first = run.source.connect().await;
    if first.is_err()
        && let Some(refusal) = run.source.refusal().await
    {
        return Err(format!(
            "the source runs, but not with these flags for TLS and the user: {refusal}; if that is not a member, \
             list the members in --source-endpoints"
        ));
    }
    let source_serves = first.is_ok() || run.standby.report.reaches_source;
    let start = decide(&Evidence { standby: &run.state, source_serves, is_forced: args.is_forced });
    let with_cause = |why: &str| first.as_ref().err().map_or(why.into(), |cause| format!("{why}: {cause}"));
    match start.map_err(with_cause)? {
        Start::Fence => run.fence_and_promote(&first.map_err(|why| format!("cannot reach the source: {why}"))?).await,
        Start::StopSource if args.is_dry_run => {
            Ok(format!("an earlier run has drained the standby; the takeover can go on\n{UNSEEN_FENCE}"))
        }
        Start::StopSource => {
            say("an earlier run has drained the standby");
            let point = TakeoverPoint { takeover: run.state.takeover, revision: run.standby.report.revision };
            Ok(run.stop_and_promote(point, &run.source.unmeasured()).await? + UNSEEN_FENCE)
        }
        Start::Force => run.force().await,
    }
}

/// Names the source's flag in an error about endpoints.
fn of_source(why: impl AsRef<str>) -> String {
    why.as_ref().replace("--endpoints", "--source-endpoints")
}

impl Run<'_> {
    fn fence_of(&self, takeover: u64) -> Fence {
        Fence::new(self.standby.report.incarnation, takeover)
    }

    async fn fence_and_promote(&self, first: &Client) -> Result<String, String> {
        if self.args.is_dry_run {
            let voters = self.check(first, self.fence_of(self.state.takeover)).await?;
            // Last, because the standby reconnects if the member that it watches stalls for long.
            agreement::check_hashes(&voters).await?;
            return Ok(self.describe_plan());
        }
        let takeover = self.standby.step(Step::Next, None).await?.takeover;
        let fence = self.fence_of(takeover);
        let mut has_asked_for_drain = false;
        let fenced = async {
            let voters = self.check(first, fence).await?;
            let probes = self.source.measure(&voters).await;
            let drain = self.fence_and_drain(&voters, takeover, &mut has_asked_for_drain);
            let point = self.host.within(DRAIN_TIMEOUT, drain).await.ok_or("timed out behind the fence")??;
            Ok::<_, String>((point, probes))
        };
        let why = match fenced.await {
            Ok((point, probes)) => return self.stop_and_promote(point, &probes).await,
            Err(why) => why,
        };
        let lifted = match has_asked_for_drain {
            true => self.undo().await.map(drop),
            false => self.source.lift_before(fence.next()).await.map(drop),
        };
        Err(match lifted {
            Ok(()) => format!("{why}; the takeover is called off, and has left no fence"),
            Err(_) => format!("{why}; the source may be fenced: repeat this command, or run it with --undo"),
        })
    }

    /// Checks the conditions. Returns the voters of the source that answer.
    async fn check(&self, first: &Client, fence: Fence) -> Result<Vec<Client>, String> {
        let (voters, unreached) = connect_voters(&self.source.named, first).await.map_err(of_source)?;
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
        let alarms = change_alarm(first, AlarmAction::Get, 0).await?;
        fence.check_alarms(&alarms)?;
        if !alarms.is_empty() {
            say("warning: an earlier run has fenced the source, which rejects writes until a takeover or --undo");
        }
        let source = self.source.statuses(&voters).await?;
        agreement::check_counts(&voters).await?;
        let report = self.standby.long_step(if self.args.is_dry_run { Step::Compare } else { Step::Prepare }).await?;
        let standby = report.state.as_ref().ok_or(Status::NotStandby.message())?;
        let lag = Duration::try_from_secs_f64(report.lag_s).unwrap_or(Duration::MAX);
        let unmet = Conditions { standby, alarms: &report.alarms, lag, source: &source }.unmet();
        if !unmet.is_empty() {
            return Err(unmet.join("; "));
        }
        say(format!(
            "checked: equal hashes at revision {}, the same users and leases, a lag of {} ms, and the alarms",
            standby.equal_revision,
            lag.as_millis()
        ));
        Ok(voters)
    }

    fn describe_plan(&self) -> String {
        let addresses = match self.standby.takeover_urls.is_empty() {
            true => "no member has --takeover-listen-urls, so the stop command must move the clients".into(),
            false => format!("the standby will listen on {}", self.standby.takeover_urls.join(", ")),
        };
        format!("the takeover can begin; {addresses}\n")
    }

    async fn fence_and_drain(
        &self,
        voters: &[Client],
        takeover: u64,
        has_asked_for_drain: &mut bool,
    ) -> Result<TakeoverPoint, String> {
        let fence = self.fence_of(takeover);
        change_alarm(&voters[0], AlarmAction::Activate, fence.member_id()).await?;
        let fenced = fenced_standing(voters).await?;
        fence.check_alarms(&change_alarm(&voters[0], AlarmAction::Get, 0).await?)?;
        say(format!("fenced the source at revision {}; until the promotion, --undo calls this off", fenced.revision));
        let point = TakeoverPoint { takeover, revision: fenced.revision };
        *has_asked_for_drain = true;
        self.standby.step(Step::Drain, Some(point)).await?;
        if fenced_standing(voters).await? != fenced {
            return Err("keys, users or members of the source changed behind the fence".into());
        }
        say("drained: the standby has all of the source's data, and holds the calls that arrive");
        Ok(point)
    }

    /// Stops the source, and promotes a drained standby.
    async fn stop_and_promote(&self, point: TakeoverPoint, probes: &Probes) -> Result<String, String> {
        let steps = async {
            if let Err(why) = self.run_stop_command().await {
                // A command such as `kill` fails if a member has stopped already.
                let soon = self.host.now() + FAILED_STOP_TIMEOUT;
                self.source.wait_until_stopped(probes, soon).await.map_err(|running| format!("{why}; {running}"))?;
                say(format!("warning: {why}; going on, because no member of the source answers"));
            }
            let deadline = self.host.now() + self.args.timeout;
            self.source.wait_until_stopped(probes, deadline).await?;
            say("stopped the source");
            self.standby.wait_until_listening(deadline).await?;
            self.standby.step(Step::Promote, Some(point)).await
        };
        let advice = "repeat this command to go on, or run it with --undo to call the takeover off";
        let revision = steps.await.map_err(|why| format!("{why}; the source is fenced: {advice}"))?.revision;
        Ok(format!(
            "promoted the standby at revision {revision}, the last before the fence\n\
             Keep the old members stopped. They stay fenced, but would serve stale reads.\n"
        ))
    }

    async fn run_stop_command(&self) -> Result<(), String> {
        let Some(command) = &self.args.stop_command else { return Ok(()) };
        let ended =
            self.host.within(self.args.timeout, shell::run(command)).await.ok_or("--stop-command: timed out")?;
        ended.map_err(|error| format!("--stop-command: {error}"))
    }

    async fn force(&self) -> Result<String, String> {
        let before = self.standby.report.revision;
        let risks = format!(
            "warning: writes of the source after revision {before} are lost, and its users and leases may be outdated\n\
             warning: the source is not fenced, and would accept writes if it came back; keep it stopped\n"
        );
        let risks = match self.state.differs || !self.state.stop_reason.is_empty() {
            true => format!("{risks}warning: {}\n", detcd_core::standby::describe(&self.state)),
            false => risks,
        };
        if self.args.is_dry_run {
            return Ok(format!("the source does not serve, so the promotion can be forced\n{risks}"));
        }
        self.run_stop_command().await.map_err(|why| format!("{why}; if the source is stopped, leave that flag out"))?;
        let revision = self.standby.step(Step::Force, None).await?.revision;
        if let Err(why) = self.standby.wait_until_listening(self.host.now() + self.args.timeout).await {
            say(format!("warning: {why}"));
        }
        Ok(format!("promoted the standby, bumped its revision to {revision}, and marked it compacted\n{risks}"))
    }

    /// Ends every takeover so far, and only then lifts their fences.
    async fn undo(&self) -> Result<String, String> {
        let takeover = self.standby.step_anywhere(Step::Next).await?.takeover;
        let lifted = self.source.lift_before(self.fence_of(takeover)).await;
        let is_fenced = lifted.map_err(|why| {
            format!(
                "the standby has released its addresses; start the source, and repeat this to lift its fence: {why}"
            )
        })?;
        if is_fenced {
            return Err("the source is still fenced, by another takeover or by this standby before it was seeded or \
                forced; if no standby is drained or promoted, run `etcdctl alarm disarm`"
                .into());
        }
        Ok("called off: the source has no fence of this standby, which follows it again\n".into())
    }
}
