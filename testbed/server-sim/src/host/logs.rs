//! Collects the members' log lines, for the trace and to learn when a member is ready or gives advice.

use std::fmt::{Debug, Write as _};

use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Level, Metadata, Subscriber, span};

use crate::event::Event;
use crate::host::process::Process;

pub(crate) struct Logs {
    pub is_traced: bool,
}

#[derive(Default)]
struct Line {
    message: String,
    fields: Option<String>,
    advice: Vec<String>,
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        if ["next-step", "hint", "reason"].contains(&field.name()) {
            self.advice.push(format!("{value:?}"));
        }
        let written = match (field.name(), &mut self.fields) {
            ("message", _) => write!(self.message, "{value:?}"),
            (name, Some(fields)) => write!(fields, " {name}={value:?}"),
            (_, None) => Ok(()),
        };
        written.expect("a string has room");
    }
}

impl Subscriber for Logs {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::INFO && metadata.target().starts_with("detcd")
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::INFO)
    }

    fn event(&self, event: &tracing::Event<'_>) {
        let Some(process) = Process::current().filter(|process| process.is_alive()) else { return };
        let fields = (self.is_traced || process.world.scratch.is_some()).then(String::new);
        let (machine, mut line) = (process.owner.machine, Line { fields, ..Line::default() });
        event.record(&mut line);
        if let Some(fields) = line.fields {
            process
                .world
                .emit(Event::Logged(machine, format!("{} {}{fields}", event.metadata().level(), line.message)));
        }
        for advice in line.advice {
            process.on_machine(|machine| {
                if !machine.advice.contains(&advice) {
                    machine.advice.push(advice);
                }
            });
        }
        if line.message == detcd::process::READY {
            process.on_machine(|machine| machine.is_ready = true);
            process.world.emit(Event::Ready { machine, asked_at: None, claim: "logged that it is ready" });
        }
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}
