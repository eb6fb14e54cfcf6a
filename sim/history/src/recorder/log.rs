//! The history file of a recording. Its clients share one thread, so the lines are in real-time order.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};
use std::time::Instant;

use detcd_core::api::Request;
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, OpId, Outcome};

use super::connection::Connection;
use crate::client::record_call;
use crate::format::{Header, Line, What, Writer};

/// Timestamps events and appends them to a history file.
pub struct Log {
    path: PathBuf,
    began: Instant,
    /// The first I/O error replaces the writer.
    writer: RefCell<io::Result<Writer<BufWriter<File>>>>,
    last_id: Cell<u32>,
}

impl Log {
    /// Creates the file and starts the clock.
    ///
    /// # Errors
    /// Fails if the file exists or cannot be created.
    pub fn create(path: &Path, header: &Header) -> Result<Log, String> {
        let file = File::create_new(path).map_err(|error| format!("{}: {error}", path.display()))?;
        let writer = Writer::begin(BufWriter::new(file), header).into();
        Ok(Log { path: path.into(), began: Instant::now(), writer, last_id: 0.into() })
    }

    /// Returns the time since the file was created.
    pub fn now(&self) -> Nanos {
        detcd_core::time::nanos(self.began.elapsed())
    }

    /// Returns an unused ID for an operation, a client, a watcher or a fault.
    pub fn new_id(&self) -> u32 {
        self.last_id.replace(self.last_id.get() + 1) + 1
    }

    /// Returns whether lines can still be written.
    pub fn is_open(&self) -> bool {
        self.writer.borrow().is_ok()
    }

    /// Appends a line. An error is kept for [`Log::finish`].
    pub fn append(&self, what: What) {
        let (line, mut writer) = (Line { at: self.now(), what }, self.writer.borrow_mut());
        if let Ok(Err(error)) = writer.as_mut().map(|writer| writer.line(&line)) {
            *writer = Err(error);
        }
    }

    /// Appends an event of a client.
    pub fn event(&self, event: HistoryEvent) {
        self.append(What::History(event));
    }

    /// Makes a call as `client`, and records its invocation and its outcome.
    pub async fn call(&self, connection: &mut Connection, client: u32, request: Request) -> Outcome {
        let (op, sent) = (OpId(self.new_id().into()), connection.send(request.clone()));
        record_call(|event| self.event(event), op, ClientId(client), request, sent).await
    }

    /// Flushes and closes the file. Later lines are dropped.
    ///
    /// # Errors
    /// Returns the first I/O error of the recording.
    pub fn finish(&self) -> Result<(), String> {
        let writer = self.writer.replace(Err(io::Error::other("the history is closed")));
        writer.and_then(Writer::end).map(drop).map_err(|error| format!("{}: {error}", self.path.display()))
    }
}
