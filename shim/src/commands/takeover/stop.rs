//! Runs the stop command, and promotes the standby once the source has stopped.

use std::pin::pin;
use std::time::Duration;

use detcd_core::proto::etcdserverpb::TakeoverPoint;
use futures_util::future::{join, maybe_done};

use super::Run;
use super::probes::Probes;
use crate::grpc::standby::Step;
use crate::os::shell::Running;
use crate::os::terminal::say;

/// How long the source may take to go away after a stop command that has failed.
const FAILED_STOP_TIMEOUT: Duration = Duration::from_millis(500);

const REMOTE_STEPS: &str = "its own processes are ended, but steps on other machines, or under sudo or systemd, may \
    still kill the source, also after --undo";

impl Run<'_> {
    /// Stops the source, and promotes a drained standby. The promotion need not wait for the end of the stop command.
    pub(super) async fn stop_and_promote(&self, point: TakeoverPoint, probes: &Probes) -> Result<String, String> {
        let mut command = pin!(maybe_done(self.run_stop_command()));
        let is_dead = tokio::select! {
            biased;
            () = &mut command => false,
            () = probes.proven_dead() => true,
        };
        let (promoted, ended) = if is_dead {
            let (promoted, ()) = join(self.promote(point), &mut command).await;
            (promoted, command.take_output().expect("it has ended"))
        } else {
            let ended = command.take_output().expect("it has ended");
            // A command such as `kill` fails if a member has stopped already.
            let timeout = if ended.is_ok() { self.args.timeout } else { FAILED_STOP_TIMEOUT };
            let promoted = async {
                probes.silent(self.host.now() + timeout).await?;
                self.promote(point).await
            };
            (promoted.await, ended)
        };
        let advice =
            "the source is fenced: repeat this command to go on, or run it with --undo to call the takeover off";
        let revision = match (promoted, ended) {
            (Ok(revision), Ok(running)) => {
                running.into_iter().for_each(Running::release);
                revision
            }
            (Ok(revision), Err(why)) => {
                say(format!("warning: {why}; no member of the source answers, but make sure that none restarts"));
                revision
            }
            (Err(why), Ok(None)) => return Err(format!("{why}; {advice}")),
            (Err(why), Ok(Some(_))) => return Err(format!("{why}; --stop-command: {REMOTE_STEPS}; {advice}")),
            (Err(why), Err(failure)) => return Err(format!("{failure}; {REMOTE_STEPS}; {why}; {advice}")),
        };
        Ok(format!(
            "promoted the standby at revision {revision}, the last before the fence\n\
             Keep the old members stopped. They stay fenced, but would serve stale reads.\n"
        ))
    }

    async fn promote(&self, point: TakeoverPoint) -> Result<i64, String> {
        say("stopped the source");
        self.standby.wait_until_listening(self.host.now() + self.args.timeout).await?;
        let promoted = self.standby.step(Step::Promote, point).await;
        Ok(promoted.map_err(|why| format!("{why}; the promotion may still take effect"))?.revision)
    }

    /// Returns the process group of a command that has succeeded, which may have steps in the background.
    pub(super) async fn run_stop_command(&self) -> Result<Option<Running>, String> {
        let Some(command) = &self.args.stop_command else { return Ok(None) };
        let failed = |error| format!("--stop-command: {error}");
        let mut running = Running::start(command).map_err(failed)?;
        self.host
            .within(self.args.timeout, running.wait())
            .await
            .ok_or("--stop-command: timed out")?
            .map_err(failed)?;
        Ok(Some(running))
    }
}
