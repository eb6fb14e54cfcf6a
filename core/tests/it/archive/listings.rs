//! No listing is trusted that the bases contradict.

use super::*;

/// A store that ends a listing from the start of the log or the parts after so many names.
struct Short<'a>(&'a Store, usize);

impl Objects for Short<'_> {
    fn histories(&self) -> Vec<History> {
        self.0.histories()
    }

    fn list(&self, dir: &str) -> Result<Vec<String>, String> {
        self.0.list_after(dir, dir, if dir.ends_with("/bases") { usize::MAX } else { self.1 })
    }

    fn list_after(&self, dir: &str, after: &str, enough: usize) -> Result<Vec<String>, String> {
        self.0.list_after(dir, after, enough)
    }

    fn fetch(&self, names: Vec<String>) -> detcd_core::archive::Fetched<'_> {
        self.0.fetch(names)
    }
}

#[test]
fn a_listing_that_ends_early_hides_no_revision_and_no_part() {
    let (store, _) = archived(150);
    for count in 0..names(&store, "log").len() {
        let short = Short(&store, count);
        let mut archive = Archive::open(&short, HISTORY, &Keyring::default()).unwrap();
        archive.list_parts().unwrap();
        assert_eq!(archive.spans(), open(&store).spans());
        assert_eq!(archive.problems(), []);
    }
}

#[test]
fn a_base_beyond_the_listed_log_restores_with_a_problem() {
    let (mut store, newest) = archived(150);
    names(&store, "log").iter().skip(3).for_each(|name| drop(store.remove(name)));
    let mut archive = open(&store);
    assert!(archive.restore(Target::Newest).unwrap().revision() < newest);
    assert!(archive.problems()[0].what.contains("later revisions may be missing"));
    assert!(archive.restore(Target::Revision(newest)).unwrap_err().to_string().contains("lost or not listed"));
}

#[test]
fn retention_needs_no_listing_from_the_start_and_its_work_differs_from_a_lost_base() {
    let (mut store, mut leader) = running(10);
    assert!(!open(&store).has_expired());
    for _ in 0..6_500 {
        leader.put("value");
        leader.now_ms += TICK_MS;
        while leader.with(|archiver, backlog, state| archiver.plan(state, backlog)) {
            let reply = match leader.archiver.request() {
                Request::List { after, .. } if after.ends_with("/log") || after.ends_with("/parts") => {
                    Reply::Page(Page { objects: Vec::new(), has_more: false })
                }
                request => serve(&mut store, request, leader.now_ms),
            };
            leader.archiver.complete(Instant::from_millis(leader.now_ms), Some(reply));
        }
    }
    assert!(open(&store).has_expired());
    let oldest = open(&store).spans()[0].bases[0].index;
    assert!(names(&store, "parts")[0].contains(&format!("/{:016}-", oldest.0)));
    let lost_bases = |store: &_| {
        let mut archive = open(store);
        archive.list_receipts().unwrap();
        archive.problems().len()
    };
    assert_eq!(lost_bases(&store), 0);
    store.remove(&names(&store, "bases")[0]);
    assert!(!open(&store).has_expired() && open(&store).first_without_base().is_some());
    assert_eq!(lost_bases(&store), 1);
    // An interrupted deletion has begun with the receipt.
    store.remove(&names(&store, "receipts")[0]);
    assert_eq!(lost_bases(&store), 0);
}
