//! What a checker has found: two facts that contradict each other, and the subjects that they are about.
//!
//! A violation's message is formatted from these. Reports use the finding itself, and never read the message.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use detcd_core::HaltReason;
use detcd_core::types::{CallId, LeaseId, LogIndex, Revision, StreamId};

use crate::history::{HistoryEvent, OpId, WatcherId};
use crate::machine::MachineId;
use crate::observe::{IoEvent, KernelEvent, Observation, Task};

const INSTEAD_OF: &str = " instead of ";

/// Formats the fact that a checker objects to, as a [`Finding`].
#[doc(hidden)]
#[macro_export]
macro_rules! finding {
    ($($text:tt)+) => {
        $crate::check::Finding::formatted(format_args!($($text)+))
    };
}

/// Something that a report can follow through a run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A client's operation.
    Operation(OpId),
    /// A client's watcher.
    Watcher(WatcherId),
    /// A member.
    Member(MachineId),
    /// A call at the member that took the last step.
    Call(CallId),
    /// The calls that the last step has answered or, if there are none, those that it has left pending.
    CallsOfStep,
    /// The call whose read was executed last.
    Read,
    /// A watch stream of a member.
    Stream(StreamId),
    /// The entries at an index, in any term.
    Index(LogIndex),
    /// A revision.
    Revision(Revision),
    /// A lease.
    Lease(LeaseId),
    /// A key.
    Key(Bytes),
    /// The hash of a simple token.
    Token(Bytes),
    /// The files whose names contain this.
    File(String),
    /// All steps of a mechanism.
    Topic(Topic),
}

/// A mechanism whose steps bear on a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the names are those of the mechanisms")]
pub enum Topic {
    Alarms,
    Archive,
    Auth,
    Compaction,
    Compression,
    Encryption,
    Fsyncs,
    Leadership,
    Membership,
    ReadIndex,
    Recovery,
    Snapshots,
    Versions,
    Votes,
    Wakeups,
    WatchProgress,
    Watches,
}

/// How a checker knows what it expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The objects in the archive, and the members' reports about them.
    Archive,
    /// What the disks hold.
    Disk,
    /// The faults that the simulator has injected.
    Faults,
    /// The peer messages that were delivered.
    Frames,
    /// The requests and responses of clients.
    History,
    /// The entries that members have appended or applied.
    Log,
    /// A sequential model that has executed the same revisions.
    Model,
    /// A state machine that has applied the same entries, and done nothing else.
    Replay,
    /// The member's settings.
    Settings,
    /// The member's status and store in the same step.
    State,
    /// The step in which this member has applied this index.
    Applied(MachineId, LogIndex),
}

/// The fact that contradicts an observation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expectation {
    /// What is true, or the right value.
    pub text: String,
    /// How that is known.
    pub source: Source,
    /// The words that join it to the observation.
    conjunction: &'static str,
}

impl Expectation {
    /// Returns whether it is a value that was due, rather than a statement.
    pub fn is_value(&self) -> bool {
        self.conjunction == INSTEAD_OF
    }
}

/// The structured form of a violation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Finding {
    /// What was observed.
    pub actual: String,
    /// What contradicts that. Without it, the observation breaks the checker's invariant by itself.
    pub expected: Option<Box<Expectation>>,
    /// What both are about.
    pub subjects: BTreeSet<Subject>,
}

// Findings are built out of line, because a run is bound by the instruction cache and the checkers have hundreds.
impl Finding {
    /// Creates the finding of [`finding!`].
    #[cold]
    #[inline(never)]
    pub fn formatted(text: fmt::Arguments<'_>) -> Finding {
        fmt::format(text).into()
    }

    /// Adds a subject.
    #[cold]
    #[inline(never)]
    pub fn about(mut self, subject: impl Into<Subject>) -> Finding {
        self.subjects.insert(subject.into());
        self
    }

    /// Adds a revision as a subject.
    #[cold]
    #[inline(never)]
    pub fn about_revision(self, revision: impl Borrow<Revision>) -> Finding {
        self.about(Subject::Revision(*revision.borrow()))
    }

    /// Adds the files whose names contain `name` as a subject.
    #[cold]
    #[inline(never)]
    pub fn about_file(self, name: impl fmt::Display) -> Finding {
        self.about(Subject::File(name.to_string()))
    }

    /// Adds the file that a member has halted over, if any.
    pub(super) fn about_halt(self, reason: &HaltReason) -> Finding {
        match reason {
            HaltReason::Damaged { file, .. } | HaltReason::Encryption { file, .. } => self.about_file(file),
            _ => self,
        }
    }

    /// Adds the fact that contradicts the observation.
    #[cold]
    #[inline(never)]
    pub fn but(self, source: Source, fact: impl Into<Finding>) -> Finding {
        self.against(", but ", source, fact.into())
    }

    /// Like [`Finding::but`], with another word in the message.
    #[cold]
    #[inline(never)]
    pub fn although(self, source: Source, fact: impl Into<Finding>) -> Finding {
        self.against(", although ", source, fact.into())
    }

    /// Adds the value that was due in place of the observed one.
    #[cold]
    #[inline(never)]
    pub fn instead_of(self, source: Source, value: impl fmt::Display) -> Finding {
        self.against(INSTEAD_OF, source, value.to_string().into())
    }

    fn against(mut self, conjunction: &'static str, source: Source, fact: Finding) -> Finding {
        self.expected = Some(Box::new(Expectation { text: fact.to_string(), source, conjunction }));
        self.subjects.extend(fact.subjects);
        self
    }

    /// Continues the observation with `rest`.
    #[cold]
    #[inline(never)]
    pub fn then(self, rest: impl Into<Finding>) -> Finding {
        let mut rest = rest.into();
        rest.actual.insert_str(0, &self.to_string());
        rest.subjects.extend(self.subjects);
        rest
    }

    /// Names the member that has done what was observed.
    #[cold]
    #[inline(never)]
    pub fn by(self, machine: MachineId) -> Finding {
        finding!("{machine} ").about(machine).then(self)
    }

    /// Adds the member and the call or operation of the observation in which this was found.
    #[cold]
    #[inline(never)]
    pub(super) fn locate(&mut self, what: &Observation<'_>) {
        let subjects = match *what {
            Observation::Io { machine, event: IoEvent::Answered { call, .. } } => vec![machine.into(), call.into()],
            Observation::Stepped { machine, .. } | Observation::Io { machine, .. } => vec![machine.into()],
            Observation::History(HistoryEvent::Return { op, .. }) if self.subjects.iter().all(Subject::is_topic) => {
                vec![op.into()]
            }
            Observation::Kernel(KernelEvent::Read(_) | KernelEvent::Panicked { task: Task::Read, .. }) => {
                vec![Subject::Read]
            }
            _ => Vec::new(),
        };
        self.subjects.extend(subjects);
    }
}

impl Subject {
    fn is_topic(&self) -> bool {
        matches!(self, Subject::Topic(_))
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.actual)?;
        self.expected.iter().try_for_each(|expected| write!(f, "{}{}", expected.conjunction, expected.text))
    }
}

impl From<String> for Finding {
    #[cold]
    #[inline(never)]
    fn from(actual: String) -> Finding {
        Finding { actual, ..Finding::default() }
    }
}

impl From<&str> for Finding {
    #[cold]
    #[inline(never)]
    fn from(actual: &str) -> Finding {
        actual.to_string().into()
    }
}

macro_rules! subjects {
    ($($Variant:ident($Type:ty)),+) => {
        $(impl From<$Type> for Subject {
            fn from(subject: $Type) -> Subject {
                Subject::$Variant(subject)
            }
        })+
    };
}

subjects!(Operation(OpId), Watcher(WatcherId), Member(MachineId), Call(CallId), Stream(StreamId));
subjects!(Index(LogIndex), Lease(LeaseId), Key(Bytes), Topic(Topic));

impl<T: Clone + Into<Subject>> From<&T> for Subject {
    fn from(subject: &T) -> Subject {
        subject.clone().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::M2;

    #[test]
    fn a_prefix_keeps_both_facts_and_all_subjects() {
        let disk = finding!("its log ends at 6").about(LogIndex(6));
        let finding = finding!("acknowledges index 7").about(LogIndex(7)).but(Source::Disk, disk).by(M2);
        assert_eq!(finding.to_string(), "m2 acknowledges index 7, but its log ends at 6");
        assert_eq!(finding.actual, "m2 acknowledges index 7");
        assert_eq!(finding.subjects, [M2.into(), LogIndex(6).into(), LogIndex(7).into()].into());
    }
}
