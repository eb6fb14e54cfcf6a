//! Tests of what the `compactions` checker accepts and rejects.

use detcd_core::StoreView;
use detcd_core::api::{Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{NodeId, Term};

use super::*;
use crate::check::observations::{Replica, Script, answered, failed, invoke, unknown};
use crate::machine::{M1, M2, M3};

const OFF: AutoCompaction = AutoCompaction::Off;

fn periodic(seconds: u64) -> AutoCompaction {
    AutoCompaction::Periodic(Duration::from_secs(seconds))
}

/// Keeps so many revisions, and looks every second.
fn revisions(kept: Revision) -> AutoCompaction {
    AutoCompaction::Revisions { kept, every: Duration::from_secs(1) }
}

fn ask(op: u64, revision: Revision) -> HistoryEvent {
    invoke(op, 1, Request::Compact(pb::CompactionRequest { revision, physical: false }))
}

fn proposed(request: u64, revision: Revision) -> Note {
    Note::CompactionProposed { revision, request }
}

fn compacted(machine: MachineId, request: u64, revision: Revision) -> Note {
    Note::Compacted { revision, proposer: NodeId(machine.number()), request }
}

fn role(role: Role, term: u64) -> Note {
    Note::Role { role, term: Term(term), leader: NodeId(1) }
}

/// A run, its revisions, and the store after each of them.
struct Run {
    script: Script,
    stores: Vec<StoreView>,
}

impl Run {
    fn with(auto_compactions: Option<PerMachine<AutoCompaction>>, clock_skew_ppm_max: u64) -> Run {
        let config = CheckConfig { auto_compactions, clock_skew_ppm_max, ..CheckConfig::new(3) };
        let mut replica = Replica::new();
        let mut stores = vec![StoreView::default(), replica.view()];
        for revision in 2..=40 {
            replica.put("k", &revision.to_string());
            stores.push(replica.view());
        }
        Run { script: Script::new(Box::new(Compactions::new(&config))), stores }
    }

    fn of(modes: &[AutoCompaction]) -> Run {
        Run::with(Some(modes.iter().copied().collect()), 0)
    }

    /// Three members start; a revision a second is witnessed, 2 at second 2 and so on to 20, and `machine` has each at
    /// once, as the leader of term 1.
    fn twenty(modes: &[AutoCompaction], machine: MachineId) -> Run {
        let mut run = Run::of(modes);
        run.begin(machine);
        run
    }

    fn begin(&mut self, machine: MachineId) {
        for each in [M1, M2, M3] {
            self.script.open(each);
            self.reaches(each, 1);
        }
        self.script.notes(machine, &[role(Role::Leader, 1)]);
        for second in 2..=20 {
            self.second(second).witnessed(i64::try_from(second).expect("small"));
            self.reaches(machine, i64::try_from(second).expect("small"));
        }
    }

    fn second(&mut self, second: u64) -> &mut Run {
        self.script.at_ms(second * 1_000);
        self
    }

    fn witnessed(&mut self, revision: Revision) -> &mut Run {
        self.script.history(&HistoryEvent::Revision { revision, events: [].into() });
        self
    }

    fn reaches(&mut self, machine: MachineId, revision: Revision) -> &mut Run {
        let store = self.stores[usize::try_from(revision).expect("not negative")].clone();
        self.script.view(machine, store).notes(machine, &[]);
        self
    }

    /// What the checker says, after a step of `machine` with these notes.
    fn says(&mut self, machine: MachineId, notes: &[Note]) -> Result<(), String> {
        self.script.notes(machine, notes);
        self.script.verdict().map_err(|violation| violation.detail)
    }

    fn objects(&mut self, machine: MachineId, note: Note, why: &str) {
        let said = self.says(machine, &[note]).expect_err(why);
        assert!(said.contains(why), "{said}");
    }
}

#[test]
fn a_client_has_to_have_asked_for_what_no_member_proposed_by_itself() {
    let by_client = compacted(M2, 77, 5);
    Run::twenty(&[OFF; 3], M1).objects(M3, by_client.clone(), "no client asked");
    // That it would have been allowed to is no excuse.
    Run::twenty(&[periodic(1), revisions(1), revisions(1)], M1).objects(M3, by_client.clone(), "no client asked");
    let done = answered(1, Response::Compact(pb::CompactionResponse::default()));
    for outcome in [None, Some(unknown(1)), Some(done)] {
        let mut run = Run::twenty(&[OFF; 3], M1);
        run.script.history(&ask(1, 5));
        if let Some(outcome) = outcome {
            run.script.history(&outcome);
        }
        assert_eq!(run.says(M3, std::slice::from_ref(&by_client)), Ok(()));
        // Others apply it later, and so does one that starts again.
        assert_eq!(run.says(M1, &[by_client.clone(), by_client.clone()]), Ok(()));
        run.objects(M3, compacted(M2, 78, 6), "no client asked");
    }
    let mut run = Run::twenty(&[OFF; 3], M1);
    run.script.history(&ask(1, 5)).history(&failed(1, Status::NoLeader));
    run.objects(M3, by_client, "no client asked");
}

#[test]
fn a_members_mode_excuses_that_member_alone() {
    let modes = [OFF, periodic(5), revisions(7)];
    for (machine, allowed, refused) in [(M2, 15, 16), (M3, 13, 14)] {
        assert_eq!(Run::twenty(&modes, machine).says(machine, &[proposed(9, allowed)]), Ok(()));
        Run::twenty(&modes, machine).objects(machine, proposed(9, refused), "although it keeps");
    }
    Run::twenty(&modes, M1).objects(M1, proposed(9, 2), "may not do that by itself");
    // What the third may, the second may not, and the other way round.
    Run::twenty(&[OFF, periodic(5), revisions(1)], M2).objects(M2, proposed(9, 19), "although it keeps 5000 ms");
    Run::twenty(&[OFF, periodic(1), revisions(7)], M3).objects(M3, proposed(9, 14), "it keeps 7 and the newest is 20");
}

#[test]
fn only_a_member_that_leads_proposes() {
    let modes = [revisions(7); 3];
    Run::twenty(&modes, M1).objects(M2, proposed(9, 1), "does not lead");
    let mut run = Run::twenty(&modes, M1);
    assert_eq!(run.says(M1, &[proposed(9, 13), role(Role::Follower, 2)]), Ok(()), "it led when it did");
    run.second(30).objects(M1, proposed(10, 13), "does not lead");
    let mut run = Run::twenty(&modes, M1);
    assert_eq!(run.says(M1, &[role(Role::Candidate, 2), role(Role::Leader, 2), proposed(9, 13)]), Ok(()));
    run.script.crash(M1).open(M1);
    run.second(30).reaches(M1, 20).objects(M1, proposed(9, 13), "does not lead");
}

#[test]
fn a_revision_is_as_old_as_the_member_has_known_it() {
    let mut run = Run::twenty(&[periodic(5); 3], M1);
    // The second learns of everything at second 22, and leads then.
    run.second(22).reaches(M2, 20);
    assert_eq!(run.says(M2, &[role(Role::Leader, 2)]), Ok(()));
    run.second(24);
    assert_eq!(run.says(M2, &[proposed(9, 1)]), Ok(()), "that one it knew");
    run.second(26).objects(M2, proposed(10, 16), "which it reached 4000 ms before");
    let mut run = Run::twenty(&[periodic(5); 3], M1);
    run.second(22).reaches(M2, 20);
    assert_eq!(run.second(27).says(M2, &[role(Role::Leader, 2), proposed(9, 20)]), Ok(()));
    let mut run = Run::twenty(&[periodic(5); 3], M1);
    run.second(50).witnessed(30).objects(M1, proposed(9, 30), "which it does not know: the newest is 20");
}

#[test]
fn the_period_counts_from_the_last_start() {
    let checked = |second: u64| {
        let mut run = Run::twenty(&[periodic(5); 3], M1);
        run.script.crash(M1).at_ms(30_000).open(M1);
        // It loads what it had.
        run.reaches(M1, 1).reaches(M1, 20);
        run.second(second).says(M1, &[role(Role::Leader, 2), proposed(9, 10)])
    };
    assert!(checked(34).expect_err("young").contains("which it reached 4000 ms before"));
    assert_eq!(checked(35), Ok(()));
}

/// A clock that counts five seconds while four pass.
#[test]
fn a_period_is_as_short_as_the_fastest_clock_makes_it_and_no_shorter() {
    let checked = |revision: Revision, skew_ppm: u64| {
        let mut run = Run::with(Some([periodic(5), OFF, OFF].into_iter().collect()), skew_ppm);
        run.begin(M1);
        run.says(M1, &[proposed(9, revision)])
    };
    assert_eq!(checked(16, 250_000), Ok(()));
    checked(17, 250_000).expect_err("it is three seconds old");
    checked(16, 0).expect_err("it is four seconds old");
}

#[test]
fn what_is_proposed_rightly_may_be_committed_at_any_time_in_any_order() {
    let mut run = Run::twenty(&[OFF, OFF, revisions(7)], M3);
    assert_eq!(run.says(M3, &[proposed(9, 13)]), Ok(()));
    run.second(22).witnessed(22).reaches(M3, 22);
    assert_eq!(run.says(M3, &[proposed(11, 15)]), Ok(()), "two are in flight");
    // It steps down and crashes. m1, which may not propose auto-compactions, commits its proposal.
    run.script.notes(M3, &[role(Role::Follower, 2)]).crash(M3).at_ms(60_000);
    run.witnessed(40).reaches(M1, 40);
    assert_eq!(run.says(M1, &[role(Role::Leader, 2), compacted(M3, 9, 13), compacted(M3, 11, 15)]), Ok(()));
    assert_eq!(run.says(M2, &[compacted(M3, 9, 13), compacted(M3, 11, 15)]), Ok(()));
    run.objects(M1, compacted(M3, 12, 16), "and which it did not propose by itself");
    let mut run = Run::twenty(&[OFF, OFF, revisions(7)], M3);
    assert_eq!(run.says(M3, &[proposed(9, 13), compacted(M3, 9, 13)]), Ok(()), "alone, all in one step");
}

#[test]
fn a_proposal_stands_for_its_own_request_and_revision() {
    for (compacted, why) in [
        (compacted(M2, 9, 13), "no client asked"),
        (compacted(M3, 8, 13), "no client asked"),
        (compacted(M3, 9, 14), "which is for revision 13"),
        (compacted(M3, 9, 12), "which is for revision 13"),
    ] {
        let mut run = Run::twenty(&[OFF, OFF, revisions(7)], M3);
        assert_eq!(run.says(M3, &[proposed(9, 13)]), Ok(()));
        run.objects(M1, compacted, why);
    }
}

#[test]
fn proposals_are_a_look_apart() {
    let checked = |mode: AutoCompaction, ms: u64| {
        let mut run = Run::twenty(&[mode; 3], M1);
        run.says(M1, &[proposed(9, 2)]).expect("the first");
        run.script.at_ms(20_000 + ms);
        run.says(M1, &[proposed(10, 2)])
    };
    assert_eq!(checked(revisions(7), 1_000), Ok(()));
    assert!(checked(revisions(7), 999).expect_err("often").contains("999 ms after it did so before"));
    assert_eq!(checked(periodic(10), 1_000), Ok(()));
    assert!(checked(periodic(10), 999).expect_err("often").contains("999 ms after it did so before"));
}

#[test]
fn only_the_future_is_wrong_if_nobody_knows_the_members() {
    let mut run = Run::with(None, 0);
    run.begin(M1);
    let checked = |run: &mut Run, revision| {
        run.script.history(&HistoryEvent::Compaction { revision });
        run.script.verdict()
    };
    assert_eq!(checked(&mut run, 20), Ok(()));
    assert!(checked(&mut run, 21).expect_err("it does not exist").detail.contains("the newest is 20"));
}

#[test]
fn an_applied_compaction_does_not_fail() {
    let mut run = Run::twenty(&[OFF; 3], M1);
    run.script.history(&ask(1, 5)).notes(M1, &[compacted(M1, 9, 5)]).history(&failed(1, Status::NoSpace));
    assert!(run.script.verdict().expect_err("it was applied").detail.contains("but failed"));
}

#[test]
fn a_leader_proposes_at_its_next_check_by_its_own_clock() {
    use detcd_core::{Input, Instant, Outputs};
    for (ms, notes, is_right) in [(999, vec![], true), (1_000, vec![], false), (1_000, vec![proposed(9, 13)], true)] {
        let mut run = Run::twenty(&[revisions(7); 3], M1);
        let applied = Note::Applied { index: detcd_core::types::LogIndex(1), term: Term(1), state: Default::default() };
        let (view, out, machine) = (&run.stores[20], &Outputs::default(), M1);
        run.script.recover(M1, &[1]);
        for (now, notes) in [(Instant::default(), vec![applied]), (Instant::from_millis(ms), notes)] {
            let input = crate::observe::StepInput { machine, now, input: &Input::Wakeup, frame: None, view };
            let output = StepOutput { machine, now, wakeup: now, out, view, has_watchers: false };
            run.script.kernel(KernelEvent::Input(&input)).notes(M1, &notes).kernel(KernelEvent::Output(&output));
        }
        assert_eq!(run.script.verdict().is_ok(), is_right, "{ms}");
    }
}
