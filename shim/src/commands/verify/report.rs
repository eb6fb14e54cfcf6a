//! Formats the report of `detcd verify` as text or JSON.

use std::fmt::Display;
use std::path::Path;

use detcd_core::StoreView;
use detcd_core::api::{ReadRequest, Response, read};
use detcd_core::backup::{Fork, Inspected, Newest};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::state_machine::Unreadable;
use detcd_core::types::{NodeId, Revision};
use serde_json::{Value, json};

use super::comparison;
use crate::recovery::examined::{Examined, Problem};

/// The findings of `detcd verify`.
#[derive(Debug)]
pub struct Report<'a> {
    /// The data directory.
    pub dir: &'a Path,
    /// The contents of the directory.
    pub found: &'a Inspected,
    /// The problem found, if any.
    pub problem: Option<Problem>,
    /// Why it may lack acknowledged writes even without damage.
    pub doubt: Option<&'static str>,
    /// The backup, if one was saved.
    pub saved: Option<Saved<'a>>,
    /// Whether it is the newest of the directories that were given.
    pub is_newest: bool,
    /// Why it may still lack acknowledged writes.
    pub warning: Option<String>,
    /// The result of `--compare`.
    pub fork: Option<Fork>,
}

/// A backup that `--save` has written.
#[derive(Debug)]
pub struct Saved<'a> {
    /// Its path.
    pub file: &'a Path,
    /// The revision of its state, before any bump.
    pub revision: Revision,
    /// If the directory has damaged values, the keys that the backup lacks for that reason. It then has no history.
    pub lost_values: Option<Vec<Unreadable>>,
    /// The other ways in which it differs from that state.
    pub warnings: Vec<String>,
}

/// Formats a line of the text report.
pub fn line(subject: &str, what: impl Display) -> String {
    format!("{subject:<12}{what}\n")
}

/// Returns the number of keys and the `HashKV` hash.
fn keys_and_hash(view: &StoreView) -> (i64, u32) {
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), count_only: true, ..Default::default() };
    let ask = |request| read::execute(view, &request, pb::ResponseHeader::default());
    match (ask(ReadRequest::Range(all)), ask(ReadRequest::HashKv(pb::HashKvRequest { revision: 0 }))) {
        (Ok(Response::Range(range)), Ok(Response::HashKv(hash))) => (range.count, hash.hash),
        answers => unreachable!("both can be read at the current revision: {answers:?}"),
    }
}

fn alarm_name(alarm: &pb::AlarmMember) -> String {
    let kind = pb::AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
    format!("{kind} of {}", NodeId(alarm.member_id))
}

/// Joins the items with commas, or returns "none".
fn listed(things: impl IntoIterator<Item = String>) -> String {
    let things = things.into_iter().collect::<Vec<_>>().join(", ");
    if things.is_empty() { "none".to_owned() } else { things }
}

impl<'a> Report<'a> {
    /// Creates the report on a directory of which no backup was saved.
    pub(crate) fn new(dir: &'a Path, Examined { found, problem, doubt }: &'a Examined) -> Report<'a> {
        Report {
            dir,
            found,
            problem: problem.clone(),
            doubt: *doubt,
            saved: None,
            is_newest: false,
            warning: None,
            fork: None,
        }
    }

    /// Returns the ID of the directory's member, if it is known, and its entry in the member list.
    fn own(&self) -> Option<(NodeId, Option<&pb::Member>)> {
        let (id, _) = self.found.log.owner?;
        let mut members = self.found.newest.iter().flat_map(|newest| newest.view.members());
        Some((id, members.find(|member| member.id == id.0)))
    }

    /// Returns whether a member would fetch the lost data. A sole member has no peer to ask.
    fn is_repairable(&self) -> bool {
        let is_sole = self.found.newest.as_ref().is_some_and(|newest| newest.view.members().count() == 1);
        matches!(self.problem, Some(Problem::Repairable(_))) && !(is_sole && self.lacks_value())
    }

    fn lacks_value(&self) -> bool {
        self.problem.as_ref().is_some_and(Problem::is_in_value_file)
    }

    /// Formats the report as text, with a label at the start of each line.
    pub fn lines(&self) -> String {
        let mut text = String::new();
        let mut line = |subject: &str, what: String| text += &line(subject, what);
        if let Some((id, member)) = self.own() {
            let name = member.map(|member| member.name.as_str()).filter(|name| !name.is_empty());
            line("member", format!("{} ({id})", name.unwrap_or("unnamed")));
        }
        if let Some((id, cluster_id)) = self.found.log.owner {
            let newest = self.found.newest.as_ref().map(|newest| &newest.view);
            let details = newest.map(|view| {
                let (version, founding, directory) = (view.version(), view.founding(), view.directory_of(id));
                format!(", version {version}, incarnation ID {founding:x}, data directory ID {directory:x}")
            });
            line("cluster", format!("{cluster_id}{}", details.unwrap_or_default()));
        }
        for member in self.found.newest.iter().flat_map(|newest| newest.view.members()) {
            let pb::Member { id, name, peer_ur_ls, client_ur_ls, is_learner } = member;
            let role = if *is_learner { ", learner" } else { "" };
            let urls =
                format!("peer URLs {}, client URLs {}", listed(peer_ur_ls.clone()), listed(client_ur_ls.clone()));
            line("member list", format!("{name} ({id:x}){role}: {urls}"));
        }
        for part in &self.found.log.parts {
            let commit = part.hard_state.commit;
            line(
                "wal",
                match (part.entries.first(), part.entries.last()) {
                    (Some(first), Some(last)) => format!(
                        "index {} (term {}) to index {} (term {}), commit index {commit}",
                        first.index, first.term, last.index, last.term
                    ),
                    _ => format!("no entries, next index {}, commit index {commit}", part.first_index),
                },
            );
        }
        for file in &self.found.checkpoints {
            let damage = if file.damage.is_some() { ", damaged" } else { "" };
            line("checkpoint", format!("index {} (term {}), {} bytes{damage}", file.index, file.term, file.size_bytes));
        }
        if let Some(Newest { view, .. }) = &self.found.newest {
            let (keys, hash) = keys_and_hash(view);
            let (revision, compacted, leases) = (view.revision(), view.compacted(), view.leases().count());
            line(
                "state",
                format!("applied index {}, revision {revision}, compact revision {compacted}", view.applied()),
            );
            line(
                "contents",
                format!("{keys} keys, {leases} leases, alarms: {}", listed(view.alarms().iter().map(alarm_name))),
            );
            if !self.lacks_value() {
                line("revisions", format!("{} to {revision} can be restored", self.found.oldest_revision));
            }
            line("hash", format!("{hash} (HashKV) at revision {revision}"));
        }
        self.verdict(&mut line);
        text.extend(self.fork.as_ref().map(comparison::lines));
        text
    }

    /// Writes the lines that say whether the directory is intact, and what to do if it is not.
    fn verdict(&self, line: &mut dyn FnMut(&str, String)) {
        let dir = self.dir.display();
        match &self.problem {
            None if self.doubt.is_some() => line("ok", "no damage found".to_owned()),
            None => {
                line("ok", "no damage found; a member started on this directory recovers all of the above".to_owned())
            }
            Some(problem) => line("damaged", problem.describe()),
        }
        if let Some(doubt) = self.doubt {
            line("incomplete", format!("it may lack acknowledged writes: {doubt}"));
        }
        if self.is_repairable() {
            line("repair", "a member started on this directory will fetch the lost data from its peers".to_owned());
        }
        let revision = self.found.newest.as_ref().map(|newest| newest.view.revision());
        match (&self.saved, revision) {
            (Some(Saved { file, revision, lost_values, .. }), _) => {
                lost_values.iter().flatten().for_each(|value| line("lost", value.to_string()));
                let what = lost_values.as_ref().map_or(format!("all data up to revision {revision}"), |lost| {
                    format!("revision {revision} without its history, and without {} lost key(s)", lost.len())
                });
                line("saved", format!("{what}; restore it with `detcd restore {}`", file.display()));
            }
            (None, Some(revision)) if self.lacks_value() => {
                let how = format!("save them with `detcd verify {dir} --save FILE`");
                line("intact", format!("the keys of revision {revision} whose values are not damaged; {how}"));
            }
            (None, Some(revision)) if self.problem.is_some() => {
                let how = format!("back it up with `detcd verify {dir} --save FILE`");
                line("intact", format!("all data up to revision {revision}; {how}"));
            }
            (None, None) => line("intact", "nothing; no state can be recovered from this directory".to_owned()),
            _ => {}
        }
    }

    /// Formats the report as a JSON object. IDs are hexadecimal, as etcdctl prints them.
    pub fn json(&self) -> Value {
        let hex = |id: u64| format!("{id:x}");
        let view = self.found.newest.as_ref().map(|newest| &newest.view);
        let own = self.own().map(|(id, member)| {
            json!({
                "id": hex(id.0),
                "name": member.map(|member| &member.name),
                "dataDirectory": view.map(|view| hex(view.directory_of(id))),
            })
        });
        let cluster = self.found.log.owner.map(|(_, cluster_id)| {
            let version = view.map(StoreView::version);
            json!({ "id": hex(cluster_id.0), "version": version, "founding": view.map(|view| hex(view.founding())) })
        });
        let member = |member: &pb::Member| {
            let pb::Member { id, name, peer_ur_ls, client_ur_ls, is_learner } = member;
            json!({
                "id": hex(*id), "name": name, "peerURLs": peer_ur_ls, "clientURLs": client_ur_ls,
                "isLearner": is_learner,
            })
        };
        let members: Vec<Value> = view.into_iter().flat_map(StoreView::members).map(member).collect();
        let log = self.found.log.parts.iter().map(|part| {
            let location = |entry: &detcd_core::log::Entry| json!({ "index": entry.index.0, "term": entry.term.0 });
            let (first, last) = (part.entries.first().map(location), part.entries.last().map(location));
            json!({ "first": first, "last": last, "commit": part.hard_state.commit.0 })
        });
        let checkpoints = self.found.checkpoints.iter().map(|file| {
            json!({
                "file": file.file, "index": file.index.0, "term": file.term.0, "bytes": file.size_bytes,
                "whole": file.damage.is_none(),
            })
        });
        let state = view.map(|view| {
            let (keys, hash) = keys_and_hash(view);
            json!({
                "applied": view.applied().0, "revision": view.revision(), "compacted": view.compacted(),
                "keys": keys, "leases": view.leases().count(), "hash": hash,
                "oldestRevision": self.found.oldest_revision,
                "alarms": view.alarms().iter().map(alarm_name).collect::<Vec<_>>(),
            })
        });
        let damage = self.problem.as_ref().map(|problem| {
            let (location, what) = problem.location();
            let (file, offset) = location.unzip();
            json!({ "file": file, "offset": offset, "what": what, "repairable": self.is_repairable() })
        });
        let lost = self.saved.iter().flat_map(|saved| saved.lost_values.iter().flatten());
        let lost =
            lost.map(|value| json!({ "key": value.key.escape_ascii().to_string(), "revision": value.at.revision }));
        json!({
            "whole": self.problem.is_none(), "damage": damage, "member": own, "cluster": cluster, "members": members,
            "log": log.collect::<Vec<_>>(), "checkpoints": checkpoints.collect::<Vec<_>>(), "state": state,
            "saved": self.saved.as_ref().map(|saved| saved.file), "lost": lost.collect::<Vec<_>>(),
            "directory": self.dir.display().to_string(),
            "newest": self.is_newest, "warning": self.warning, "incomplete": self.doubt,
            "comparison": self.fork.as_ref().map(comparison::json),
        })
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::backup::inspect;
    use detcd_core::{DiskError, Listing};

    use detcd_core::HaltReason;
    use detcd_core::types::LogIndex;

    use super::*;

    #[test]
    fn each_kind_of_damage_is_reported_with_its_location_and_consequence() {
        let found = inspect(&Listing::default(), &Default::default(), &|_, _, _| Err(DiskError::NoSpace));
        let examined = Examined { found, problem: None, doubt: None };
        let report = |problem| Report { problem: Some(problem), ..Report::new(Path::new("m1.etcd"), &examined) };
        let damage = HaltReason::Damaged { file: "f".into(), offset: 7, what: "it is torn".into() };
        let refused = report(Problem::Refused(damage.clone()));
        assert!(refused.lines().starts_with("damaged     f at offset 7: it is torn\nintact      nothing"));
        let repairable = report(Problem::Repairable(damage));
        assert!(repairable.lines().contains("\nrepair      a member started on this directory will fetch"));
        let location = json!({ "file": "f", "offset": 7, "what": "it is torn", "repairable": true });
        assert_eq!(repairable.json()["damage"], location);
        let unknown = report(Problem::Unknown(LogIndex(9)));
        assert!(unknown.lines().starts_with("damaged     log entry 9 requires a newer version of detcd"));
        assert_eq!(unknown.json()["damage"]["file"], Value::Null);
    }
}
