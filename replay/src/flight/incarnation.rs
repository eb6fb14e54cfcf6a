//! `shrink` and `diff` for a recorded incarnation that ends in a panic or halt. The peers and the disk cannot be
//! simulated again, so inputs can only be removed; the remaining ones are replayed unchanged.

use std::path::Path;
use std::time::Duration;

use detcd_core::{Effect, Input, Instant, Outputs};
use detcd_recording::{Beginning, PublicKey, Recorder, SOURCE, Settings, caught};
use detcd_scenarios::interrupt;
use detcd_scenarios::usage::UsageError;
use detcd_sim::describe;
use detcd_sim::members::Members;

use crate::args::Removal;

type TimedInput = (Instant, Input);

/// The recorded inputs of one incarnation of a member, from its start to its panic or halt.
pub struct Incarnation {
    pub(super) beginning: Beginning,
    pub(super) inputs: Vec<TimedInput>,
    /// How it ended: `panicked: MESSAGE` or `halted: REASON`.
    pub end: String,
    pub(super) names: Members,
    pub(super) key: Option<PublicKey>,
}

fn removal_of(input: &Input) -> Option<Removal> {
    match input {
        Input::DiskDone { result: Err(_), .. } | Input::Link { up: false, .. } => Some(Removal::Fault),
        Input::Call { .. } | Input::CallBy { .. } | Input::Stream { .. } => Some(Removal::Operation),
        Input::Peer { .. } => Some(Removal::Message),
        _ => None,
    }
}

impl Incarnation {
    /// Returns the number of inputs.
    pub fn inputs(&self) -> usize {
        self.inputs.len()
    }

    /// Replays the inputs except those in `gone`, and returns the panic or halt message, if any.
    fn end_without(&self, gone: std::ops::Range<usize>, mut recorder: Option<&mut Recorder>) -> Option<String> {
        let mut inputs = self.inputs[..gone.start].iter().chain(&self.inputs[gone.end..]);
        let halt = caught(|| {
            let mut out = Outputs::default();
            let mut node = self.beginning.open(&mut out);
            loop {
                recorder.iter_mut().for_each(|recorder| recorder.gave(&out, &node.status(), &node.view()));
                if let Some(Effect::Halt(why)) = out.effects.iter().find(|effect| matches!(effect, Effect::Halt(_))) {
                    return Some(format!("halted: {why}"));
                }
                let (now, input) = inputs.next()?;
                recorder.iter_mut().for_each(|recorder| recorder.takes(*now, input));
                out.clear();
                node.step(*now, input.clone(), &mut out);
            }
        });
        halt.unwrap_or_else(|words| Some(format!("panicked: {words}")))
    }

    /// Removes chunks of inputs (halves, quarters and so on) as long as the member still fails with the same message,
    /// for at most `time`. Writes the remaining inputs as a new recording to `directory`.
    ///
    /// # Errors
    /// Fails if the directory already exists or cannot be created.
    pub fn shrink(&mut self, time: Duration, directory: &Path) -> Result<(), UsageError> {
        let wrong = |what: &dyn std::fmt::Display| {
            UsageError(format!("{}: {what}; use --out to choose another path", directory.display()))
        };
        if directory.symlink_metadata().is_ok() {
            return Err(wrong(&"already exists"));
        }
        let (key, warn) = (self.key.clone(), |what: &str| eprintln!("{what}"));
        let settings = Settings { folder: directory.into(), bytes_max: u64::MAX, key, warn };
        let mut recorder = Recorder::new(settings).map_err(|error| wrong(&error))?;
        let (began, mut length) = (std::time::Instant::now(), self.inputs.len());
        while length > 0 {
            // Go backwards, so that a disk completion is removed before the input that caused its action.
            let mut end = self.inputs.len().saturating_sub(1);
            while end > 0 && began.elapsed() < time && !interrupt::is_requested() {
                let part = end.saturating_sub(length)..end;
                end = part.start;
                if self.end_without(part.clone(), None).as_ref() == Some(&self.end) {
                    self.inputs.drain(part);
                }
            }
            length /= 2;
        }
        recorder.opens(Beginning { source: SOURCE.into(), ..self.beginning.clone() });
        self.end_without(0..0, Some(&mut recorder));
        Ok(())
    }

    /// Finds the last input before the fatal one whose removal lets the member survive, and describes both inputs.
    pub(crate) fn diff(&self, removal: Option<Removal>, tried_max: usize) -> Option<String> {
        let last = self.inputs.len().checked_sub(1)?;
        let may_go = |at: &usize| {
            removal_of(&self.inputs[*at].1).is_some_and(|its| removal.is_none_or(|removal| removal == its))
        };
        let at =
            (0..last).rev().filter(may_go).take(tried_max).find(|at| self.end_without(*at..at + 1, None).is_none())?;
        let [needed, fatal] =
            [at, last].map(|at| format!("step {}: {}", at + 2, describe::input(&self.inputs[at].1, &self.names)));
        Some(format!("The member {}\n  in {fatal}\nIt does not fail without\n  {needed}", self.end))
    }
}
