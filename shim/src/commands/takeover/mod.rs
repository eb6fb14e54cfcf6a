//! `detcd takeover`: promotes a standby in place of its source, or calls that off. [`detcd_core::standby::takeover`]
//! has the rules. The command keeps no state of its own, so a killed run can be repeated or undone from anywhere.

mod agreement;
mod check;
mod differences;
mod probes;
mod source;
mod standby;
mod stop;

use std::time::Duration;

use detcd_core::proto::etcdserverpb::{StandbyState, TakeoverPoint};
use detcd_core::standby::takeover::{Evidence, Fence, Start, decide};
use detcd_core::types::ClusterId;
use futures_util::future::BoxFuture;

use self::probes::Probes;
use self::source::Source;
use self::standby::Standby;
use super::fence::fenced_standing;
use crate::client::Client;
use crate::config::arguments::ClientFlags;
pub use crate::config::arguments::Takeover;
use crate::grpc::standby::Step;
use crate::os::blocking::Blocking;
use crate::os::host::Host;
use crate::os::shell::{self, Running};
use crate::os::terminal::say;

/// A takeover that has not drained the standby this long after the fence is called off. The drain asks for each TTL.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
const DRAIN_TIMEOUT_PER_LEASE: Duration = Duration::from_millis(1);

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

/// How far a run has got behind its checks.
#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Checking,
    /// The request for the fence is sent, and may arrive at any later time.
    Fencing,
    Fenced,
    /// The same for the drain.
    Draining,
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
    } else if let Some(unknown) = args.accepted.iter().find(|kind| !Takeover::DIFFERENCES.contains(&kind.as_str())) {
        return Err(format!("--accept: {unknown:?} is none of {}", Takeover::DIFFERENCES.join(", ")));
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
    if standby.report.incarnation == 0 && !args.is_forced {
        // A fence is known by it.
        return Err("the standby has no incarnation ID yet; start all its members, and repeat this command".into());
    }
    let endpoints = args.source_endpoints.clone().unwrap_or_else(|| standby.report.source_endpoints.clone());
    let endpoints = ClientFlags { endpoints, ..args.client.clone() }.resolve(host);
    let advertised = if args.source_endpoints.is_some() { Vec::new() } else { state.source_urls.clone() };
    let source = Source { named: endpoints.map_err(of_source)?, advertised, cluster: ClusterId(state.source) };
    let run = Run { host, args, standby, state, source };
    if args.undoes {
        return run.undo(run.state.takeover).await;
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
            Ok(run.stop_and_promote(run.point(), &Probes::unmeasured(&run.source)).await? + UNSEEN_FENCE)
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

    /// Returns where the standby was at the start.
    fn point(&self) -> TakeoverPoint {
        TakeoverPoint { takeover: self.state.takeover, revision: self.standby.report.revision }
    }

    async fn fence_and_promote(&self, first: &Client) -> Result<String, String> {
        if self.args.is_dry_run {
            self.check(first, self.fence_of(self.state.takeover)).await?;
            return Ok(self.describe_plan());
        }
        let begun = self.standby.step(Step::Next, self.point()).await;
        let takeover = begun.map_err(|why| format!("{why}; this run has raised no fence; repeat it"))?.takeover;
        if takeover == 0 {
            return Err("another run of this command has begun meanwhile; repeat this one after that".into());
        }
        let fence = self.fence_of(takeover);
        let mut stage = Stage::Checking;
        let fenced = async {
            // The source need not reject writes during the checks.
            self.source.lift_before(fence).await?;
            let checked = self.check(first, fence).await?;
            let probes = Probes::measure(&self.source, &checked.voters, &checked.advertised).await;
            let timeout = DRAIN_TIMEOUT + DRAIN_TIMEOUT_PER_LEASE * checked.leases.try_into().unwrap_or(u32::MAX);
            let drain = self.fence_and_drain(&checked.voters, takeover, &mut stage);
            let point = self.host.within(timeout, drain).await.ok_or("timed out behind the fence")??;
            Ok::<_, String>((point, probes))
        };
        match fenced.await {
            Ok((point, probes)) => self.stop_and_promote(point, &probes).await,
            Err(why) => Err(format!("{why}; {}", self.call_off(takeover, stage).await)),
        }
    }

    /// Ends a takeover that has failed before the stop command, and says what is known of its fence.
    async fn call_off(&self, takeover: u64, stage: Stage) -> &'static str {
        let is_undone = stage != Stage::Checking && self.undo(takeover).await.is_ok();
        // Without a drain, the standby cannot be promoted, even if it does not answer.
        let is_lifted =
            is_undone || stage != Stage::Draining && self.source.lift_before(self.fence_of(takeover + 1)).await.is_ok();
        match stage {
            Stage::Fencing if is_undone => {
                "the takeover is called off, but its request for the fence may still arrive; the standby then lifts \
                 the fence within seconds, and so does --undo"
            }
            Stage::Fencing => "the source may be fenced, now or later: repeat this command, or run it with --undo",
            _ if is_lifted => "the takeover is called off, and has left no fence",
            _ => "the source may be fenced: repeat this command, or run it with --undo",
        }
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
        stage: &mut Stage,
    ) -> Result<TakeoverPoint, String> {
        let fence = self.fence_of(takeover);
        say("fencing the source; if this command ends before the promotion, repeat it, or run it with --undo");
        *stage = Stage::Fencing;
        voters[0].raise_fence(fence.member_id()).await?;
        *stage = Stage::Fenced;
        let fenced = fenced_standing(voters).await?;
        fence.check_alarms(&voters[0].alarms().await?)?;
        say(format!("fenced the source at revision {}", fenced.revision));
        let point = TakeoverPoint { takeover, revision: fenced.revision };
        *stage = Stage::Draining;
        self.standby.step(Step::Drain, point).await?;
        if fenced_standing(voters).await? != fenced {
            return Err("keys, leases, users or members of the source changed behind the fence".into());
        }
        say("drained: the standby has all of the source's data, and holds the calls that arrive");
        Ok(point)
    }

    async fn force(&self) -> Result<String, String> {
        let before = self.standby.report.revision;
        if let Some(gap) = self.state.gap.as_ref().filter(|gap| before < gap.until) {
            return Err(format!("--force: the standby was seeding again; restore its former data in {}", gap.kept_in));
        }
        let risks = format!(
            "warning: writes of the source after revision {before} are lost, and its users and leases may be outdated\n\
             warning: the source is not fenced, and would accept writes if it came back; keep it stopped\n"
        );
        let risks = match self.state.differs || !self.state.stop_reason.is_empty() {
            true => format!("{risks}warning: {}\n", detcd_core::standby::describe(&self.state, before)),
            false => risks,
        };
        if self.args.is_dry_run {
            return Ok(format!("the source does not serve, so the promotion can be forced\n{risks}"));
        }
        let ended = self.run_stop_command().await;
        let running = ended.map_err(|why| format!("{why}; if the source is stopped, leave that flag out"))?;
        running.into_iter().for_each(Running::release);
        let unknown =
            "the promotion may still take effect: keep the source stopped, and repeat this command, or --undo";
        let forced = self.standby.step(Step::Force, self.point()).await;
        let revision = forced.map_err(|why| format!("{why}; {unknown}"))?.revision;
        if let Err(why) = self.standby.wait_until_listening(self.host.now() + self.args.timeout).await {
            say(format!("warning: {why}"));
        }
        Ok(format!("promoted the standby, bumped its revision to {revision}, and marked it compacted\n{risks}"))
    }

    /// Ends every takeover up to the number `last`, and only then lifts their fences.
    async fn undo(&self, last: u64) -> Result<String, String> {
        let ended = self.standby.step_anywhere(Step::Next, TakeoverPoint { takeover: last, revision: 0 }).await;
        ended.map_err(|why| format!("{why}; the takeover may not be called off: repeat this"))?;
        let lifted = self.source.lift_before(self.fence_of(last + 1)).await;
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
