/* The properties of voters.pml, which hold in every state. */

hidden byte ballots[DIRS], asked[DIRS], quorums[DIRS], informs[DIRS];
hidden byte new_voters, old_voters, informed, new_quorum, old_quorum, intact, may_win;

#define HAS_HISTORY(d) (LOG(d, committed) == history[committed])

/* Nobody could win the next term without all committed entries, or the latest term a second time. */
inline check_elections() {
    for (c : 0 .. DIRS - 1) {
        poll(c);
        ballots[c] = granted;
        asked[c] = (granted -> counted : 0);
        quorums[c] = QUORUM(conf);
        require(durability, SEATS(granted) < quorums[c] || HAS_HISTORY(c));
        /* raft-rs grants its vote again to the same member ID. */
        set = (member[c] == elected -> granted : granted & ~electors);
        require(one_leader, term[c] >= top || SEATS(set) < quorums[c])
    }
}

/* raft-rs keeps the confirmations of a pending read by member ID, and counts them again when it applies a change. */
inline check_read(leader) {
    conf = APPLIED(leader);
    newest = CONF(LOG(leader, commit[leader]));
    count(conf, NO_COUNT_READS);
    set = counted;
#ifdef NO_COUNT_LEARNER_READS
    for (j : 0 .. MEMBERS - 1) { if :: !(conf & VOTER(j)) -> set = set | dirs[j] :: else fi }
#endif
    count(newest, NO_COUNT_READS);
    set = (set | counted) & up;
    for (v : 0 .. DIRS - 1) { set = set & ~((term[v] > term[leader]) << v) }
    count(conf, true);
    holds = SEATS(set & counted) >= QUORUM(conf);
    count(newest, true);
    holds = holds || SEATS(set & counted) >= QUORUM(newest);
    require(fresh_reads, !holds || !HAS_OWN_COMMIT(leader) || commit[leader] == committed)
}

/* A heartbeat commits the receiver's log up to min(match, commit), without comparing entries. */
inline check_heartbeats(leader) {
    for (v : 0 .. DIRS - 1) {
        n = MATCH(leader, member[v]);
        n = (n < commit[leader] -> n : commit[leader]);
#ifndef NO_ADDRESS_HEARTBEATS
        n = (TRACKED(leader, member[v]) == v -> n : 0);
#endif
        require(valid_heartbeats, n == 0 || !IS_UP(v) || term[v] > term[leader] || LOG(v, n) == history[n])
    }
}

inline check_leaders() {
    for (c : 0 .. DIRS - 1) {
        if
        :: leaders & BIT(c) ->
            require(durability, term[c] < TERM(history[committed]) || HAS_HISTORY(c));
            check_read(c);
            check_heartbeats(c)
        :: else
        fi
    }
}

/*
 * If a directory rejects a candidate for its log, each tells the other its commit index (`maybe_commit_by_vote` in
 * raft-rs). Adds the pairs in which `sender` thus makes the other apply a change to `informs`. The other needs the
 * entry at that index, which may be any committed one.
 */
inline find_informed(sender) {
    n = committed;
    do :: n > 0 && LOG(sender, n) != history[n] -> n-- :: else -> break od;
    for (v : 0 .. DIRS - 1) {
        holds = (RANK(v) > RANK(sender) -> asked[sender] & BIT(v) : RANK(v) < RANK(sender) && (asked[v] & BIT(sender)));
        informs[sender] = informs[sender] | (holds && applied[v] < applied[sender] && LOG(v, n) == history[n]) << v
    }
}

/*
 * Sets `may_win` if the directories in `set` can elect one of them, or if a campaign lets one of them apply another
 * change. That leads to a state which is checked in turn, and happens only finitely often.
 */
inline try_election() {
    may_win = false;
    for (c : 0 .. DIRS - 1) {
        granted = ballots[c] & set;
        may_win = may_win || (set & BIT(c)) && (SEATS(granted) >= quorums[c] || (informs[c] & set))
    }
}

/*
 * Every set of intact directories can elect a leader on its own, if it has a majority of the last committed
 * configuration, and either a voter of it that has applied it, or a majority of the configuration before it.
 */
inline check_availability() {
    i = committed;
    do :: i > 0 && CONF(history[i]) == CONF(history[i - 1]) -> i-- :: else -> break od;
    newest = history[i];
    previous = history[(i -> i - 1 : 0)];
    count(newest, false);
    new_voters = counted;
    new_quorum = QUORUM(newest);
    count(previous, false);
    old_voters = counted;
    old_quorum = (i -> QUORUM(previous) : NONE);
#ifdef NO_PREVIOUS_MAJORITY
    old_quorum = 0;
#endif
    informed = 0;
    for (c : 0 .. DIRS - 1) {
        informed = informed | (LOG(c, 0) && applied[c] == i) << c;
        informs[c] = 0;
#ifndef NO_COMMIT_BY_VOTE
        if :: i && applied[c] -> find_informed(c) :: else fi
#endif
    }
    /* More directories only help, so sets of voters suffice. */
    intact = INTACT & (new_voters | old_voters);
    set = intact;
    do
    :: set ->
        if
        :: SEATS(set & new_voters) >= new_quorum &&
           ((set & new_voters & informed) || SEATS(set & old_voters) >= old_quorum) ->
            try_election();
            require(electable, may_win)
        :: else
        fi;
        set = (set - 1) & intact
    :: else -> break
    od;
    /* A change does not cost the quorum, unless a fault follows its proposal. */
    if
    :: newest == last_proposal -> set = INTACT; try_election(); require(harmless_changes, may_win)
    :: else
    fi
}
