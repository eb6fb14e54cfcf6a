//! Picks the newest of several members' data directories, and tells whether it has every acknowledged write.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use detcd_core::backup::Source;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{LogIndex, NodeId, Term};

use crate::disk::Marker;

/// The directories that have been read so far, and what was read from the newest one.
pub(crate) struct Selection<T> {
    /// The directories whose logs are intact.
    compared: Vec<Source>,
    /// All directories. One that is damaged or marked may still have the only copy of a write.
    all: Vec<(PathBuf, Source)>,
    /// The first directory with a cluster incarnation ID, or else with a cluster ID.
    reference: Option<(PathBuf, Source)>,
    newest: Option<Selected<T>>,
}

/// The newest directory.
pub(crate) struct Selected<T> {
    pub(crate) dir: PathBuf,
    pub(crate) source: Source,
    is_intact: bool,
    /// Whether intact directories overlap every quorum, so that the others' damage has lost nothing.
    pub(crate) is_covered: bool,
    pub(crate) contents: T,
}

impl<T> Selection<T> {
    pub(crate) fn new() -> Selection<T> {
        Selection { compared: Vec::new(), all: Vec::new(), reference: None, newest: None }
    }

    /// Adds a directory. One that is not intact may lack entries that its member acknowledged.
    ///
    /// # Errors
    /// Fails if it belongs to another cluster than an earlier one, because their logs cannot be compared.
    pub(crate) fn add(&mut self, dir: &Path, source: Source, is_intact: bool, contents: T) -> Result<(), String> {
        if let Some((_, cluster_id)) = source.owner {
            if let Some((other_dir, other)) = &self.reference {
                let is_split = other.incarnation != source.incarnation && other.incarnation.min(source.incarnation) > 0;
                if is_split || other.owner.is_some_and(|(_, other_id)| other_id != cluster_id) {
                    return Err(format!("{} and {} belong to different clusters", other_dir.display(), dir.display()));
                }
            }
            if self.reference.as_ref().is_none_or(|(_, other)| other.incarnation == 0) {
                self.reference = Some((dir.into(), source.clone()));
            }
            self.compared.extend(is_intact.then(|| source.clone()));
            self.all.push((dir.into(), source.clone()));
        }
        // Members with equal logs may store them differently, so the order of the arguments must not decide.
        let rank = |source: &Source, is_intact: bool| (source.last, is_intact, source.owner);
        if self.newest.as_ref().is_none_or(|newest| rank(&source, is_intact) > rank(&newest.source, newest.is_intact)) {
            self.newest = Some(Selected { dir: dir.into(), source, is_intact, is_covered: false, contents });
        }
        Ok(())
    }

    /// Checks that the newest directory has all that the others have committed.
    ///
    /// # Errors
    /// Fails if their histories differ, as after a disk rollback or a restore of different backups.
    pub(crate) fn check_history(&self) -> Result<(), String> {
        let Some(newest) = &self.newest else { return Ok(()) };
        // The marker proves a conflict that may be too old to see.
        let is_diverged = |dir: &Path| Marker::Diverged.is_set(dir);
        let conflicts = |(dir, other): &&(PathBuf, Source)| {
            newest.source.lacks_history_of(other) || is_diverged(dir) != is_diverged(&newest.dir)
        };
        match self.all.iter().find(conflicts) {
            None => Ok(()),
            Some((other, _)) => Err(format!(
                "{0} and {1} have different histories, so neither is the newest; see what differs with \
                 `detcd verify {0} --compare {1}`, and use only the one whose data you want to keep",
                newest.dir.display(),
                other.display()
            )),
        }
    }

    /// Returns the newest directory, and a warning if the members that were not compared may have newer entries.
    ///
    /// # Panics
    /// Panics if no directory was added.
    pub(crate) fn finish(self) -> (Selected<T>, Option<String>) {
        let newest = self.newest.expect("there is a directory");
        let compared: BTreeSet<NodeId> = self.compared.iter().filter_map(|it| newest.source.voter_of(it)).collect();
        let voters = || newest.source.voters();
        let missing = || voters().filter(|member| !compared.contains(&NodeId(member.id)));
        // The newest directory's own member is named only if another directory is bound to it.
        let own = newest.source.voter_of(&newest.source);
        let others: Vec<_> = missing().filter(|member| Some(NodeId(member.id)) != own).collect();
        let is_covered = compared.len() > 1 && missing().count() <= voters().count() / 2;
        let warning = (!is_covered && !others.is_empty()).then(|| {
            format!(
                "the other members ({}) may have acknowledged newer writes, or may still be running; stop them, and \
                 give their intact data directories, too",
                names(others)
            )
        });
        (Selected { is_covered, ..newest }, warning)
    }
}

/// Lists members by name, or by ID if they have none.
pub(crate) fn names<'a>(members: impl IntoIterator<Item = &'a pb::Member>) -> String {
    let name = |member: &pb::Member| match member.name.as_str() {
        "" => NodeId(member.id).to_string(),
        name => name.escape_debug().to_string(),
    };
    let mut names: Vec<String> = members.into_iter().map(name).collect();
    names.sort();
    names.join(", ")
}

/// Describes the position of a log's last entry.
pub(crate) fn position((term, index): (Term, LogIndex)) -> String {
    format!("term {term} and index {index}")
}

#[cfg(test)]
mod tests {
    use detcd_core::api::Request;
    use detcd_core::backup::inspect;
    use detcd_core::testing::cluster::Cluster;
    use detcd_core::testing::disk::{listing, reader};
    use detcd_core::types::ClusterId;
    use detcd_core::voters::{BINDINGS_SINCE, Binding};

    use super::*;

    fn source(id: u64, voters: u64, (term, index): (u64, u64)) -> Source {
        let mut source = Source::default();
        let member = |id| pb::Member { id, name: format!("m{id}"), is_learner: id > voters, ..Default::default() };
        (source.owner, source.last) = (Some((NodeId(id), ClusterId(1))), (Term(term), LogIndex(index)));
        source.members = (1..=voters + 1).map(member).collect();
        source
    }

    fn select(sources: impl IntoIterator<Item = (Source, bool)>) -> Result<(u64, Option<String>), String> {
        let mut selection = Selection::new();
        for (source, is_intact) in sources {
            let id = source.owner.expect("it has one").0.0;
            selection.add(Path::new(&format!("m{id}")), source, is_intact, id)?;
        }
        let (newest, warning) = selection.finish();
        Ok((newest.contents, warning))
    }

    #[test]
    fn the_term_decides_before_the_index_and_the_order_of_the_arguments_does_not() {
        let sources = [source(1, 3, (3, 9)), source(2, 3, (3, 9)), source(3, 3, (2, 50))];
        for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0]] {
            assert_eq!(select(order.map(|at| (sources[at].clone(), true))), Ok((2, None)));
        }
    }

    #[test]
    fn an_intact_directory_is_preferred_to_a_damaged_one_with_the_same_log() {
        let sources = [(source(1, 3, (3, 9)), true), (source(2, 3, (3, 9)), false)];
        assert_eq!(select(sources).map(|(id, _)| id), Ok(1));
    }

    #[test]
    fn there_is_a_warning_unless_intact_directories_overlap_every_quorum() {
        // The voters, the given directories (negative if damaged), and the members that the warning names.
        let table: [(u64, &[i64], &str); 10] = [
            (1, &[1], ""),
            (1, &[-1], ""),
            (1, &[2], "m1"),
            (2, &[1], "m2"),
            (3, &[1, 1], "m2, m3"),
            (3, &[1, 4], "m2, m3"),
            (3, &[1, 2], ""),
            (3, &[1, -2], "m2, m3"),
            (5, &[1, 2], "m3, m4, m5"),
            (5, &[1, 2, 3], ""),
        ];
        for (voters, given, expected) in table {
            let sources = given.iter().map(|id| (source(id.unsigned_abs(), voters, (2, 7)), *id > 0));
            let warning = select(sources).expect("they are of one cluster").1.unwrap_or_default();
            assert_eq!(warning.split(['(', ')']).nth(1).unwrap_or_default(), expected, "{given:?} of {voters}");
        }
    }

    #[test]
    fn a_member_that_has_only_bootstrapped_does_not_count_towards_the_quorum() {
        let warns =
            |term| select([(source(1, 3, (term, 7)), true), (source(2, 3, (1, 3)), true)]).map(|it| it.1.is_some());
        assert_eq!([2, 1].map(warns), [Ok(true), Ok(false)]);
    }

    #[test]
    fn only_the_directory_that_the_newest_log_binds_counts_for_a_voter() {
        let warns = |third: Binding, other: u64| {
            let mut sources = [source(1, 3, (2, 9)), source(other, 3, (2, 7))];
            sources[0].bindings = (1..).map(NodeId).zip([Binding::Bound(1), Binding::Bound(2), third]).collect();
            sources[0].version = BINDINGS_SINCE;
            sources[0].directory_ids = vec![1];
            sources[1].directory_ids = vec![other];
            select(sources.map(|it| (it, true))).expect("they are of one cluster").1.is_some()
        };
        let bindings = [Binding::Bound(3), Binding::Bound(4), Binding::Unbound, Binding::Open];
        assert_eq!(bindings.map(|third| warns(third, 3)), [false, true, true, true]);
        assert_eq!(bindings.map(|third| warns(third, 2)), [false; 4]);
    }

    #[test]
    fn a_diverged_directory_is_refused_beside_one_that_is_not() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let mut selection = Selection::new();
        for (id, dir) in (1..).zip(&dirs) {
            selection.add(dir.path(), source(id, 3, (2, id)), true, ()).expect("they are of one cluster");
        }
        assert_eq!(selection.check_history(), Ok(()));
        for (dir, is_refused) in dirs.iter().zip([true, false]) {
            std::fs::create_dir(dir.path().join("member")).expect("it is writable");
            Marker::Diverged.set(dir.path(), true).expect("it is writable");
            assert_eq!(selection.check_history().is_err(), is_refused);
        }
        Marker::Diverged.set(dirs[0].path(), false).expect("it is writable");
        assert!(selection.check_history().is_err(), "only the newest has diverged");
    }

    #[test]
    fn another_history_is_refused_even_in_a_directory_that_is_not_intact() {
        for is_intact in [true, false] {
            let mut selection = Selection::new();
            for key in ["a", "b"] {
                let mut cluster = Cluster::new(1, |_| {});
                let leader = cluster.leader();
                let put = pb::PutRequest { key: key.into(), ..Default::default() };
                cluster.ask(leader, Request::Put(put)).expect("it writes");
                let disk = &cluster.disks[leader];
                let source = Source::of_member(&inspect(&listing(disk), &Default::default(), &reader(disk)));
                assert_eq!(selection.check_history(), Ok(()));
                selection.add(Path::new(key), source, is_intact, ()).expect("they are of one cluster");
            }
            assert!(selection.check_history().is_err_and(|why| why.starts_with("a and b have different histories")));
        }
    }

    #[test]
    fn directories_of_different_clusters_are_not_compared() {
        let with = |id, cluster_id, incarnation| {
            let mut source = source(id, 3, (2, 7));
            (source.owner, source.incarnation) = (Some((NodeId(id), ClusterId(cluster_id))), incarnation);
            (source, true)
        };
        assert!(select([with(1, 1, 0), with(2, 1, 5), with(3, 1, 0)]).is_ok());
        assert_eq!(select([with(1, 1, 0), with(2, 2, 0)]), Err("m1 and m2 belong to different clusters".into()));
        assert!(select([with(1, 1, 5), with(2, 1, 0), with(3, 1, 6)]).is_err());
    }
}
