//! Continuous backup: an archive of base images and the committed log, in an object store.
//!
//! A *base* is a snapshot in the checkpoint format. A *segment* is a range of committed entries in the WAL's record
//! format. A base and the segments after it restore every revision that they cover. `names` has the layout.
//!
//! Each member keeps its applied entries in a bounded [`Backlog`] until a listing of the store shows them. The leader
//! uploads them first, and a follower uploads what is still missing a little later. Committed entries are the same on
//! all members, so writers need no coordination: segments may overlap, and an upload may be repeated or arrive late.
//! Only their timestamps differ, which `timeline` resolves.
//!
//! The [`Archiver`] makes these decisions, and an [`Archive`] reads the result. Neither does I/O, and the node depends
//! on neither.

mod archiver;
mod backlog;
mod catalog;
mod names;
mod object;
mod reader;
mod requests;
mod timeline;

pub use archiver::{ArchiveConfig, Archiver, Event, Health};
pub use backlog::{Backlog, MemberState};
pub use catalog::{Break, Span, Target};
pub use names::{History, Point};
pub use reader::{Archive, Fetched, Objects, Problem, ReadError, Selected};
pub use requests::{Contents, LIST_NAMES_MAX, MISSING, Page, Reply, Request};
