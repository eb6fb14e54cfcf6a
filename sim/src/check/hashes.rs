//! The `hashes` checker: the same MVCC history has the same `HashKV` result on every member and in every incarnation,
//! however far the deletion of compacted records has progressed (HASH; contract, section 1.5 `HashKV`).

// `hashes` requires: 1.5 Hash, HashKV

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::HashKvResponse;
use detcd_core::types::Revision;

use super::dialect::{Dialect, Difference};
use super::{CheckConfig, Checker, Finding, Interest, Topic, Violation};
use crate::history::{HistoryEvent, OpId, Outcome};
use crate::observe::{Observation, Observed};
use crate::sorted::SortedMap;

/// The checker's name.
pub const NAME: &str = "hashes";

/// How many hashes of the newest revisions are kept. A lagging member is not further behind.
const KNOWN_MAX: usize = 10_000;

/// Compares the hashes that members return to clients.
#[derive(Debug)]
pub struct Hashes {
    /// By revision, and the compacted revision at that time.
    known: SortedMap<(Revision, Revision), u32>,
    dialect: Dialect,
    /// The revision that each pending request asks for, if responses lack it.
    asked: SortedMap<OpId, Revision>,
}

impl Hashes {
    /// Creates the checker.
    pub fn new(config: &CheckConfig) -> Hashes {
        Hashes { known: SortedMap::new(), dialect: config.dialect, asked: SortedMap::new() }
    }

    fn check_response(&mut self, response: &HashKvResponse) -> Result<(), Finding> {
        let at = (response.hash_revision, response.compact_revision);
        if at.1 > at.0 {
            return Err(
                finding!("a hash of revision {}, which is compacted at {}", at.0, at.1).about(Topic::Compaction)
            );
        }
        let known = *self.known.entry(at).or_insert(response.hash);
        if self.known.len() > KNOWN_MAX {
            self.known.pop_first();
        }
        if known == response.hash {
            return Ok(());
        }
        let hash = response.hash;
        Err(finding!(
            "the keys of revision {}, compacted at {}, have the hashes {known:08x} and {hash:08x}",
            at.0,
            at.1
        )
        .about_revision(at.0)
        .about(Topic::Compaction))
    }
}

impl Checker for Hashes {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        if self.dialect.has(Difference::HashLacksRevision) { Interest::OPERATIONS } else { Interest::RETURNS_BUT_KV }
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        match seen.what {
            Observation::History(HistoryEvent::Invoke { op, request: Request::HashKv(request), .. })
                if self.dialect.has(Difference::HashLacksRevision) =>
            {
                self.asked.insert(*op, request.revision);
                Ok(())
            }
            Observation::History(HistoryEvent::Return { op, outcome: Outcome::Ok(Response::HashKv(response)) }) => {
                let hash_revision = match self.asked.remove(op) {
                    Some(0) => response.header.map_or(0, |header| header.revision),
                    asked => asked.unwrap_or(response.hash_revision),
                };
                let checked = self.check_response(&HashKvResponse { hash_revision, ..*response });
                checked.map_err(|finding| finding.safety(NAME, seen.at))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::proto::etcdserverpb::HashKvRequest;

    use super::*;
    use crate::check::observations::{answered, header, invoke, judge};

    #[test]
    fn the_hashes_of_an_old_etcd_are_compared_by_the_revision_of_the_request_or_the_header() {
        let passes = |second: Revision| {
            let config = CheckConfig { dialect: Dialect::of("3.5.17"), ..CheckConfig::new(3) };
            let verdict = judge(Hashes::new(&config), |run| {
                for (op, revision, hash) in [(1, 5, 1), (2, second, 2)] {
                    let response = HashKvResponse { header: header(1, 5), hash, ..Default::default() };
                    run.history(&invoke(op, 1, Request::HashKv(HashKvRequest { revision })));
                    run.history(&answered(op, Response::HashKv(response)));
                }
            });
            verdict.is_ok()
        };
        assert_eq!([4, 5, 0].map(passes), [true, false, false]);
    }

    #[test]
    fn one_history_has_one_hash() {
        let checked = |hash, hash_revision, compact_revision| HashKvResponse {
            hash,
            hash_revision,
            compact_revision,
            ..Default::default()
        };
        let mut hashes = Hashes::new(&CheckConfig::new(3));
        assert_eq!(hashes.check_response(&checked(1, 10, -1)), Ok(()));
        assert_eq!(hashes.check_response(&checked(2, 10, 9)), Ok(()), "a compaction makes another history of it");
        assert_eq!(hashes.check_response(&checked(1, 10, -1)), Ok(()));
        let wrong = "the keys of revision 10, compacted at 9, have the hashes 00000002 and 00000001";
        assert_eq!(hashes.check_response(&checked(1, 10, 9)).expect_err("they differ").to_string(), wrong);
        assert!(hashes.check_response(&checked(3, 10, 11)).is_err());
    }
}
