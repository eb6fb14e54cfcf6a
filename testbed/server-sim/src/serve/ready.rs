//! Begins the fault phase when the program is ready.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the program is outside the simulation")]

use std::cell::RefCell;
use std::process::Stdio;
use std::rc::Rc;

use detcd_sim::history::Nanos;
use http::Request;
use tokio::process::Command;

use super::args::ReadyArgs;
use super::command::ProcessGroup;
use super::control;
use crate::check::Encounters;
use crate::event::Event;
use crate::host::world::{MS, SECOND, sleep, within};
use crate::nemesis::Nemesis;

const PROBE_TIMEOUT: Nanos = 10 * SECOND;

pub(super) struct Readiness {
    pub args: ReadyArgs,
    pub variables: Vec<(&'static str, String)>,
    pub nemesis: Rc<Nemesis>,
    pub encounters: Rc<RefCell<Encounters>>,
    /// Why the program is not ready, as of the last probe.
    pub obstacle: RefCell<Option<String>>,
}

impl Readiness {
    /// Probes until the program is ready, and then begins the fault phase, which the plan has at `planned_at`.
    pub async fn begin_faults(self: Rc<Self>, planned_at: Nanos) {
        let world = self.nemesis.world();
        let is_external = self.args.ready_url.is_some() || self.args.ready_command.is_some();
        let timed_out = || "its readiness probe has not answered".to_string();
        self.obstacle.replace(Some(timed_out()));
        while let Err(obstacle) = within(PROBE_TIMEOUT, self.probe()).await.unwrap_or(Err(timed_out())) {
            self.obstacle.replace(Some(obstacle));
            sleep(if is_external { 200 * MS } else { MS }).await;
        }
        self.obstacle.take();
        if self.nemesis.begin(world.now().saturating_sub(planned_at)) {
            world.emit(Event::Noted("the program is ready, and the faults begin".into()));
        }
    }

    async fn probe(&self) -> Result<(), String> {
        if let Some(url) = &self.args.ready_url {
            let request =
                Request::get(url.path_and_query().map_or("/".into(), ToString::to_string)).body(String::new());
            let request = request.map_err(|error| format!("{url}: {error}"))?;
            let (status, _) = control::exchange(url, request).await.map_err(|error| format!("{url}: {error}"))?;
            return status.is_success().then_some(()).ok_or(format!("{url} has status {status}"));
        }
        if let Some(line) = &self.args.ready_command {
            let mut command = Command::new("sh");
            command.args(["-c", line]).envs(self.variables.clone()).stdin(Stdio::null()).kill_on_drop(true);
            let failed = |error| format!("--ready-command: {error}");
            let child =
                command.process_group(0).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().map_err(failed)?;
            let _group = ProcessGroup::of(&child);
            let output = child.wait_with_output().await.map_err(failed)?;
            let stderr = String::from_utf8_lossy(&output.stderr);
            let detail = stderr.lines().next_back().map(|line| format!(" ({line})")).unwrap_or_default();
            return output
                .status
                .success()
                .then_some(())
                .ok_or(format!("--ready-command has {}{detail}", output.status));
        }
        if self.args.ready_on_begin {
            let has_begun = self.nemesis.world().tap.lock().calls.has_begun();
            return has_begun.then_some(()).ok_or("it has not sent `begin`".into());
        }
        let answered = self.encounters.borrow().answered;
        let needed = self.args.ready_after_calls;
        (answered >= needed).then_some(()).ok_or(format!("{answered} of {needed} calls have succeeded"))
    }
}
