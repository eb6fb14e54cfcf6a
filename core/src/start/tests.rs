//! Enumerates the inputs of [`decide`] against its invariants, and tests the cases that need several steps.

use super::*;
use crate::incarnation::new_id;
use crate::types::ClusterId;

const OURS: ClusterId = ClusterId(1);
const OTHER: ClusterId = ClusterId(2);
const OWN: NodeId = NodeId(1);
const ADDED: NodeId = NodeId(9);

fn flags(founders: usize) -> Flags {
    Flags { name: "m1".into(), peer_urls: vec!["u1".into()], cluster: OURS, member: OWN, founders, ..Flags::default() }
}

fn listed(id: u64, has_started: bool) -> Listed {
    let peer_urls = vec![format!("u{id}")];
    let directory = if has_started { 100 + id } else { 0 };
    Listed { id: NodeId(id), name: format!("m{id}"), peer_urls, has_started, directory, ..Listed::default() }
}

fn genesis(cluster: ClusterId) -> Report {
    let members = (1..=3).map(|id| listed(id, false)).collect();
    Report { cluster, version: 1, from: NodeId(2), applied: 3, members, ..Report::default() }
}

/// Returns the report of a running cluster that lists the starting member as `own`.
fn running(applied: u64, own: Option<Listed>) -> Report {
    let members = own.into_iter().chain([listed(2, true), listed(3, true)]).collect();
    let incarnation = new_id(0, true, true);
    Report { incarnation, version: 6, leader: NodeId(2), applied, has_writes: true, members, ..genesis(OURS) }
}

fn started() -> Report {
    running(20, Some(listed(1, true)))
}

fn added() -> Report {
    running(40, Some(Listed { id: ADDED, name: String::new(), ..listed(1, false) }))
}

fn recovered(cluster: ClusterId, report: Report) -> Report {
    Report { cluster, incarnation: new_id(0, true, false), ..report }
}

fn leaderless(report: Report) -> Report {
    Report { leader: NodeId(0), ..report }
}

/// What an answer means for founding, by the manual.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Vote {
    Agrees,
    Abstains,
    Objects,
}

fn alphabet() -> Vec<(Answer, Vote)> {
    let empty = |founds| Answer::Empty { member: NodeId(2), founds };
    let late = || running(10, Some(listed(1, false)));
    let with_data = [
        late(),
        started(),
        leaderless(started()),
        Report { leader: OWN, ..started() },
        running(30, None),
        added(),
        running(50, Some(Listed { id: ADDED, name: "another".into(), ..listed(1, true) })),
        Report { version: 5, incarnation: 1, ..started() },
        Report { has_writes: true, ..genesis(OURS) },
        Report { has_writes: true, ..genesis(OTHER) },
        Report { cluster: OTHER, ..late() },
        Report { cluster: OTHER, ..running(30, None) },
        recovered(OURS, running(30, None)),
        recovered(OTHER, late()),
        recovered(OTHER, started()),
    ];
    let others = [
        (empty(Some(OURS)), Vote::Agrees),
        (empty(None), Vote::Agrees),
        (Answer::Report(genesis(OURS)), Vote::Agrees),
        (Answer::Report(Report { version: 5, incarnation: 1, ..late() }), Vote::Agrees),
        (Answer::Pending, Vote::Abstains),
        (Answer::Silent, Vote::Abstains),
        (empty(Some(OTHER)), Vote::Abstains),
        (Answer::Report(genesis(OTHER)), Vote::Abstains),
        (Answer::Unready, Vote::Objects),
        (Answer::Lost, Vote::Objects),
        (Answer::Emptied, Vote::Objects),
        (Answer::Gone, Vote::Objects),
    ];
    others.into_iter().chain(with_data.map(|report| (Answer::Report(report), Vote::Objects))).collect()
}

fn directories() -> Vec<Directory> {
    let own = Remains { incarnation: Some(started().incarnation), directory: Some(101) };
    let remains = [Remains::default(), own, Remains { directory: Some(103), ..own }];
    let saved = [(genesis(OURS), OWN), (started(), OWN), (added(), ADDED)];
    let mut all = vec![Directory::Empty, Directory::Lost, Directory::WithoutWal, Directory::Data, Directory::Displaced];
    all.extend(saved.map(|(report, from)| Directory::Joining(Report { from, ..leaderless(report) })));
    all.extend(remains.into_iter().flat_map(|it| [Directory::Unusable(it), Directory::Unpaired(it)]));
    all.extend([Directory::RolledBack(own), Directory::Diverged, Directory::Cloned, Directory::Unused]);
    all
}

/// Returns all multisets of `count` numbers below `size`.
fn multisets(size: usize, count: usize) -> Vec<Vec<usize>> {
    let extend = |set: Vec<usize>| (set.last().copied().unwrap_or(0)..size).map(move |it| [&set[..], &[it]].concat());
    (0..count).fold(vec![Vec::new()], |sets, _| sets.into_iter().flat_map(extend).collect())
}

/// Returns the first invariant that `decision` breaks.
fn broken(evidence: &Evidence<'_>, votes: &[Vote], decision: Decision) -> Option<&'static str> {
    let Evidence { flags, directory, answers, .. } = *evidence;
    let action = decision.rule.action();
    let enters = matches!(action, Action::Join | Action::Replace);
    let report = decision.peer.and_then(|peer| answers[peer].report());
    let own = report.zip(decision.member).and_then(|(report, id)| report.member(id));
    let history = |it: &Report| (it.cluster, it.incarnation);
    let same_history =
        || answers.iter().filter_map(Answer::report).filter(|it| Some(history(it)) == report.map(history));
    let agreeing = 1 + votes.iter().filter(|vote| **vote == Vote::Agrees).count();
    let has_founder = answers.iter().filter_map(Answer::report).any(|it| it.cluster == OURS && !it.has_writes);
    let agrees = |pod: &NodeId| *pod == OWN || votes.get(pod.0 as usize - 2) == Some(&Vote::Agrees);
    let mut founded = answers.iter().zip(votes).filter(|(_, vote)| **vote == Vote::Agrees).flat_map(|it| it.0.report());
    let is_record_passed =
        flags.record == Record::Blank || founded.any(|it| flags.record == Record::Unread || it.has_history());
    let should_found = *directory == Directory::Empty
        && !flags.joins
        && !votes.contains(&Vote::Objects)
        && (has_founder || !answers.contains(&Answer::Pending))
        && is_record_passed
        && flags.pods.as_ref().is_none_or(|pods| pods.contains(&OWN) && pods.iter().all(agrees))
        && if flags.requires_all { agreeing == flags.founders } else { 2 * agreeing > flags.founders };
    let may_give_up = match directory {
        Directory::Data | Directory::Unused | Directory::Displaced | Directory::Diverged | Directory::Cloned => false,
        Directory::Unusable(remains) | Directory::Unpaired(remains) | Directory::RolledBack(remains) => {
            (flags.replaces_itself && !flags.forces)
                && remains.directory != Some(103)
                && remains.incarnation.is_none_or(|id| report.is_some_and(|it| it.incarnation == id))
                && same_history().any(|it| it.leader.0 != 0 && Some(it.leader) != decision.member)
        }
        Directory::Joining(saved) => {
            report.is_some_and(|it| history(it) != history(saved) || it.applied > saved.applied)
        }
        _ => true,
    };
    let has_belonged = match directory {
        Directory::Empty => false,
        Directory::Joining(saved) => saved.has_writes,
        _ => true,
    };
    let in_time = decide(&Evidence { is_overdue: false, ..*evidence });
    let invariants = [
        ("it founds exactly on agreement", (action == Action::Found) == should_found),
        ("intact data resumes", *directory != Directory::Data || action == Action::Resume),
        (
            "an empty directory does not resume",
            action != Action::Resume || !matches!(directory, Directory::Empty | Directory::Lost),
        ),
        (
            "rolled-back, diverged or cloned data resumes only by force",
            action != Action::Resume
                || !matches!(directory, Directory::RolledBack(_) | Directory::Diverged | Directory::Cloned)
                || flags.forces,
        ),
        ("it joins under an unused ID", action != Action::Join || own.is_some_and(|own| !own.has_started)),
        (
            "it replaces only itself, and only with the flag",
            action != Action::Replace || flags.replaces_itself && own.is_some_and(|own| own.name == flags.name),
        ),
        (
            "it discards only unused data, and only for a peer that answers",
            action != Action::Discard
                || *directory == Directory::Unused
                    && (votes.contains(&Vote::Agrees) || answers.iter().any(|it| it.report().is_some())),
        ),
        ("it gives up what it has only on proof", !enters || may_give_up),
        ("a newer list wins", !enters || same_history().all(|it| Some(it.applied) <= report.map(|it| it.applied))),
        ("a former member helps no founder", !enters || !has_belonged || report.is_some_and(|it| it.has_writes)),
        ("it adds itself only with the flag", decision.rule != Rule::AddsItself || flags.adds_itself),
        ("a timeout decides nothing", decision == in_time || matches!(action, Action::Refuse | Action::Resume)),
    ];
    invariants.into_iter().find(|(_, holds)| !holds).map(|(name, _)| name)
}

#[test]
fn all_inputs_keep_the_invariants_and_reach_all_rules() {
    let alphabet = alphabet();
    let directories = directories();
    let mut reached = BTreeSet::new();
    for choice in (0..=4).flat_map(|peers| multisets(alphabet.len(), peers)) {
        let (mut answers, votes): (Vec<Answer>, Vec<Vote>) = choice.iter().map(|at| alphabet[*at].clone()).unzip();
        for (id, answer) in (2..).zip(&mut answers) {
            if let Answer::Empty { member, .. } | Answer::Report(Report { from: member, .. }) = answer {
                *member = NodeId(id);
            }
        }
        // More than two peers add cases only to the count of those that agree.
        let directories = if choice.len() > 2 { &directories[..1] } else { &directories };
        for bits in 0..if choice.len() > 2 { 4 } else { 64 } {
            let [requires_all, adds_itself, joins, replaces_itself, forces, is_overdue] =
                std::array::from_fn(|bit| bits >> bit & 1 == 1);
            let plain = Flags { joins, requires_all, replaces_itself, adds_itself, forces, ..flags(choice.len() + 1) };
            let sizes = [0..0, 2..4, 1..2, 1..4].into_iter().filter(|_| adds_itself && choice.len() <= 2);
            let mut all: Vec<_> =
                sizes.map(|it| Flags { pods: Some(it.map(NodeId).collect()), ..plain.clone() }).collect();
            let records = [Record::Unread, Record::Exists].into_iter().filter(|_| bits < 4 && choice.len() <= 2);
            all.extend(records.map(|record| Flags { record, ..plain.clone() }));
            all.push(plain);
            for (flags, directory) in all.iter().flat_map(|flags| directories.iter().map(move |it| (flags, it))) {
                let evidence = Evidence { flags, directory, answers: &answers, is_overdue };
                let decision = decide(&evidence);
                assert_eq!(broken(&evidence, &votes, decision), None, "{decision:?} for {evidence:?}");
                reached.insert(decision.rule);
            }
        }
    }
    assert_eq!(Vec::from_iter(reached), Rule::ALL);
}

/// Decides with `--auto-replace`, and checks that the order of the answers does not matter.
fn decision(directory: &Directory, reports: &[Report]) -> (Rule, Option<NodeId>) {
    let flags = &Flags { replaces_itself: true, ..flags(3) };
    let mut answers: Vec<Answer> = reports.iter().cloned().map(Answer::Report).collect();
    let first = decide(&Evidence { flags, directory, answers: &answers, is_overdue: false });
    answers.reverse();
    assert_eq!(decide(&Evidence { flags, directory, answers: &answers, is_overdue: false }).rule, first.rule);
    (first.rule, first.member)
}

#[test]
fn lagging_former_and_unrelated_peers_do_not_mislead_a_member() {
    let restored = Report { has_writes: true, ..genesis(OURS) };
    let of_old_release =
        |has_started| Report { version: 5, incarnation: 1, ..running(0, Some(listed(1, has_started))) };
    for (reports, expected) in [
        ([started(), added()], (Rule::Added, Some(ADDED))),
        ([genesis(OURS), started()], (Rule::LostData, Some(OWN))),
        ([restored.clone(), recovered(OURS, started())], (Rule::LostData, Some(OWN))),
        ([Report { cluster: OTHER, ..restored }, leaderless(started())], (Rule::LostData, Some(OWN))),
        ([genesis(OURS), leaderless(Report { cluster: OTHER, ..started() })], (Rule::OtherCluster, Some(OWN))),
        ([leaderless(added()), recovered(OURS, running(30, None))], (Rule::NotListed, None)),
        ([started(), recovered(OURS, running(30, None))], (Rule::NotListed, None)),
        ([leaderless(started()), recovered(OTHER, running(30, None))], (Rule::LostData, Some(OWN))),
        ([added(), recovered(OTHER, started())], (Rule::Added, Some(ADDED))),
        ([leaderless(recovered(OTHER, added())), started()], (Rule::Added, Some(ADDED))),
        ([running(30, None), recovered(OURS, started())], (Rule::LostData, Some(OWN))),
        ([of_old_release(false), of_old_release(true)], (Rule::OldVersion, Some(OWN))),
    ] {
        assert_eq!(decision(&Directory::Empty, &reports), expected, "{reports:?}");
    }
}

#[test]
fn unusable_data_does_not_replace_a_member_that_answers() {
    let flags = &Flags { replaces_itself: true, ..flags(3) };
    let remains = Remains { incarnation: Some(started().incarnation), directory: None };
    let answer_of = |from, report| Answer::Report(Report { from, ..report });
    for directory in &[Directory::RolledBack(remains), Directory::Unusable(remains)] {
        for (at_own_url, expected) in [
            (answer_of(OWN, started()), Rule::Cloned),
            (answer_of(OWN, leaderless(started())), Rule::Cloned),
            (Answer::Pending, Rule::Asking),
            (Answer::Silent, Rule::LostData),
            // This process itself.
            (Answer::Unready, Rule::LostData),
            (answer_of(OWN, leaderless(recovered(OTHER, started()))), Rule::LostData),
        ] {
            let answers = &[answer_of(NodeId(2), started()), answer_of(NodeId(3), started()), at_own_url];
            let evidence = Evidence { flags, directory, answers, is_overdue: false };
            assert_eq!(evidence.own_listed_urls(), ["u1"]);
            assert_eq!(decide(&evidence).rule, expected, "{evidence:?}");
        }
    }
}

#[test]
fn a_saved_list_yields_only_to_a_newer_one() {
    let saved = &Directory::Joining(Report { from: ADDED, ..added() });
    let forced = recovered(OURS, running(30, None));
    for report in [started(), genesis(OURS), leaderless(forced.clone()), recovered(OTHER, running(30, None))] {
        assert_eq!(decision(saved, &[report]).0, Rule::Joining);
    }
    for report in [running(50, None), forced] {
        assert_eq!(decision(saved, &[report]).0, Rule::NotListed);
    }
    let saved = &Directory::Joining(Report { from: OWN, ..started() });
    assert_eq!(decision(saved, &[started(), recovered(OTHER, added())]).0, Rule::Joining);
}

#[test]
fn of_two_members_at_its_address_it_is_the_one_that_has_not_started() {
    let mut report = added();
    report.members[0].peer_urls = vec!["alias".into()];
    report.members.reverse();
    report.members.iter_mut().for_each(|member| member.resolves_to_own = true);
    assert_eq!(decision(&Directory::Empty, &[report]), (Rule::Added, Some(ADDED)));
}

#[test]
fn silence_withdraws_an_agreement_but_no_objection() {
    for (answer, vote) in alphabet() {
        let after = answer.after_silence().after_silence();
        assert!(after == Answer::Gone || after == Answer::Silent && vote != Vote::Objects, "{answer:?}");
    }
}

#[test]
fn only_a_quorum_that_its_cluster_never_bound_stops_a_member() {
    let cluster = |number: u64, bound: u64| {
        let member = |id| Listed { directory: (bound >> (id - 1) & 1) * number, ..listed(id, true) };
        Report { incarnation: new_id(number << 9, true, true), members: (1..=5).map(member).collect(), ..started() }
    };
    for own_bound in (1..32).step_by(2) {
        let own = Report { from: OWN, ..cluster(1, own_bound) };
        for bound in 0..32_u64 {
            let other = cluster(2, bound);
            let stops = bound & 1 == 1 && 2 * (bound & !own_bound).count_ones() > bound.count_ones();
            assert_eq!(meet(&own, &other), Some(if stops { Meeting::Displaced } else { Meeting::TwoHistories }));
            assert_eq!(meet(&own, &leaderless(other.clone())), Some(Meeting::TwoHistories));
            assert_eq!(meet(&recovered(OURS, own.clone()), &other), Some(Meeting::TwoHistories));
            assert_eq!(meet(&own, &cluster(1, bound)), None);
        }
    }
    assert_eq!(meet(&Report { from: OWN, ..genesis(OTHER) }, &started()), Some(Meeting::Bootstrapped));
    let reused = running(20, Some(Listed { id: ADDED, name: "another".into(), ..listed(1, true) }));
    assert_eq!(meet(&Report { from: OWN, ..cluster(1, 1) }, &reused), Some(Meeting::TwoHistories));
}

#[test]
fn only_an_initial_member_that_never_joined_and_holds_writes_disputes_a_cluster_from_flags() {
    let founded = |third: Listed| Report { members: vec![listed(1, true), listed(2, true), third], ..started() };
    let own = founded(listed(3, false));
    let holder = Report { from: NodeId(3), incarnation: new_id(1 << 9, true, true), ..leaderless(started()) };
    let restored = Report { from: NodeId(3), has_writes: true, ..genesis(OURS) };
    let with_token = Report { flags_cluster: OURS, ..recovered(OTHER, holder.clone()) };
    let mut replaced = Report { from: NodeId(9), ..holder.clone() };
    replaced.members[2].id = replaced.from;
    for other in [&holder, &recovered(OURS, holder.clone()), &restored, &with_token, &replaced] {
        assert_eq!(meet(&own, other), Some(Meeting::Disputed(NodeId(3))), "{other:?}");
    }
    let harmless = [
        (&own, Report { has_writes: false, ..holder.clone() }),
        (&own, Report { cluster: OTHER, flags_cluster: OURS, ..holder.clone() }),
        (&own, Report { flags_cluster: OTHER, ..with_token }),
        (&own, Report { from: NodeId(4), ..holder.clone() }),
        (&own, Report { from: NodeId(3), ..own.clone() }),
        (&founded(listed(3, true)), holder.clone()),
        (&founded(Listed { name: String::new(), ..listed(3, false) }), holder.clone()),
        (&recovered(OURS, own.clone()), holder.clone()),
    ];
    for (own, other) in harmless {
        assert!(!matches!(meet(own, &other), Some(Meeting::Disputed(_))), "{own:?} meets {other:?}");
    }
}

#[test]
fn a_sole_founder_stops_although_its_former_volume_runs_on_another_host() {
    let sole = Listed { directory: 7, ..listed(1, true) };
    let own = Report { cluster: OTHER, from: OWN, members: vec![sole], ..started() };
    let meeting = |directory| {
        let moved = Listed { id: OWN, directory, ..listed(3, true) };
        let members = vec![Listed { id: ADDED, ..listed(1, true) }, listed(2, true), moved];
        meet(&own, &Report { members, ..started() })
    };
    assert_eq!(meeting(101), Some(Meeting::Displaced));
    assert_eq!(meeting(7), Some(Meeting::TwoHistories));
}

#[test]
fn a_member_is_not_stopped_while_a_quorum_of_its_voters_is_unknown_to_the_other_cluster() {
    let meeting = |ids: &[u64], learner: u64, has_started: bool| {
        // The token differs, and with it all IDs. The names are the same.
        let member = |(place, id): (usize, &u64)| Listed {
            id: NodeId(10 + id),
            name: format!("m{}", place + 1),
            is_learner: *id == learner,
            directory: if has_started { 200 + id } else { 0 },
            ..listed(*id, has_started)
        };
        let members = ids.iter().enumerate().map(member).collect();
        let state = if has_started { started() } else { genesis(OTHER) };
        meet(&Report { cluster: OTHER, from: NodeId(11), members, ..state }, &started())
    };
    assert_eq!(meeting(&[1, 4, 5], 0, true), Some(Meeting::TwoHistories));
    assert_eq!(meeting(&[1, 4, 5], 0, false), Some(Meeting::TwoHistories));
    assert_eq!(meeting(&[1, 2, 4], 0, false), Some(Meeting::Bootstrapped));
    for (ids, learner) in [(&[1][..], 0), (&[1, 4], 0), (&[1, 4, 5], 5)] {
        assert_eq!(meeting(ids, learner, true), Some(Meeting::Displaced), "{ids:?}");
    }
}

#[test]
fn of_two_clusters_behind_one_service_at_most_one_is_ready() {
    let restored = recovered(OTHER, Report { members: vec![listed(2, true)], ..started() });
    assert!(yields_service(&restored, &started()) && !yields_service(&started(), &restored));
    assert!(!yields_service(&restored, &leaderless(started())) && !yields_service(&started(), &started()));
    assert!(yields_service(&started(), &recovered(OTHER, started())));
}

#[test]
fn a_member_adds_itself_only_to_a_cluster_that_has_one_of_its_peers() {
    let answers = &[Answer::Report(Report { cluster: OTHER, ..running(30, None) })];
    for (peer, rule) in [("u2", Rule::AddsItself), ("m3", Rule::AddsItself), ("u7", Rule::OtherCluster)] {
        let flags = &Flags { adds_itself: true, joins: true, known_peers: vec![peer.into()], ..flags(3) };
        assert_eq!(decide(&Evidence { flags, directory: &Directory::Empty, answers, is_overdue: true }).rule, rule);
    }
}

#[test]
fn another_cluster_at_a_listed_address_keeps_no_member_from_adding_itself() {
    let meant = Report { cluster: OTHER, ..running(30, None) };
    let mut unrelated = Report { cluster: ClusterId(OTHER.0 + 1), ..meant.clone() };
    for member in &mut unrelated.members {
        member.peer_urls = vec![format!("elsewhere-{}", member.name)];
    }
    let flags = &Flags { adds_itself: true, joins: true, known_peers: vec!["u2".into()], ..flags(3) };
    for reports in [[meant.clone(), unrelated.clone()], [unrelated, meant]] {
        let answers = &reports.map(Answer::Report);
        let evidence = Evidence { flags, directory: &Directory::Empty, answers, is_overdue: true };
        assert_eq!(decide(&evidence).rule, Rule::AddsItself);
    }
}

#[test]
fn a_waiting_replacement_turns_to_a_second_restore_but_not_to_a_late_member_of_the_first() {
    let restored = Report { has_writes: true, ..genesis(OURS) };
    for (had_served, rule) in [(true, Rule::LateFounder), (false, Rule::Joining)] {
        let mut saved = Report { from: OWN, ..recovered(OURS, started()) };
        saved.members[1].has_started = had_served;
        assert_eq!(decision(&Directory::Joining(saved), std::slice::from_ref(&restored)).0, rule);
    }
}

#[test]
fn the_first_answer_decides_only_if_it_has_a_leader() {
    let joining = Directory::Joining(Report { from: OWN, ..started() });
    for (directory, report, rule) in [(&joining, started(), Rule::Joining), (&Directory::Empty, added(), Rule::Added)] {
        for (report, rule) in [(report.clone(), rule), (leaderless(report), Rule::Asking)] {
            let answers = &[Answer::Report(report), Answer::Pending];
            assert_eq!(decide(&Evidence { flags: &flags(3), directory, answers, is_overdue: false }).rule, rule);
        }
    }
}

#[test]
fn a_founder_remembers_that_its_cluster_was_forced_without_it() {
    let answers = &[Answer::Report(recovered(OURS, running(30, None)))];
    let evidence = Evidence { flags: &flags(3), directory: &Directory::Empty, answers, is_overdue: true };
    assert!(evidence.proves_loss(decide(&evidence)));
}

#[test]
fn a_member_that_lacks_a_volume_waits_for_the_election() {
    assert_eq!(decision(&Directory::Unpaired(Remains::default()), &[leaderless(started())]).0, Rule::NoLeader);
}

#[test]
fn data_is_given_up_only_beside_a_quorum() {
    let remains = Remains::default();
    let both = [started(), Report { from: NodeId(3), ..started() }];
    for directory in [Directory::WithoutWal, Directory::Unpaired(remains), Directory::Unusable(remains)] {
        assert_eq!([1, 2].map(|count| decision(&directory, &both[..count]).0), [Rule::NoLeader, Rule::LostData]);
    }
}

#[test]
fn a_loss_lapses_only_if_everybody_says_that_it_has_no_data() {
    let lapses = |flags: &Flags, answer: Answer| {
        Evidence { flags, directory: &Directory::Lost, answers: &[Answer::Emptied, answer], is_overdue: true }
            .is_all_empty()
    };
    let accepted = Vec::from_iter(alphabet().into_iter().map(|it| it.0).filter(|it| lapses(&flags(3), it.clone())));
    let empty = |founds| Answer::Empty { member: NodeId(2), founds };
    let expected = [empty(Some(OURS)), empty(None), empty(Some(OTHER)), Answer::Emptied, Answer::Report(genesis(OURS))];
    assert!(accepted.len() == expected.len() && expected.iter().all(|it| accepted.contains(it)), "{accepted:?}");
    assert!(!lapses(&Flags { pods: Some(Vec::new()), ..flags(3) }, Answer::Emptied), "the pods are unknown");
}
