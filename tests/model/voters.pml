/*
 * Who may vote: Raft with voters that are pairs of a member ID and a directory ID. properties.pml says what must hold.
 *
 * Each member has a seat in the replicated configuration:
 *   Bound(d)  A voter, for which only directory d counts.
 *   Open      A founder without a binding. It is part of the quorum's size. Any directory counts for it until the
 *             binding entry is applied, and none afterwards.
 *   Unbound   A learner. A member that is not yet added, or removed, can do no more than that, so it is Unbound here.
 *
 * The abstractions:
 * - A wipe adds a directory, and the old one stays. It may act at any later time, even beside its replacement, or
 *   never. That covers a volume that returns, and its delayed messages.
 * - A request and its response are one step, and are durable at once. Delays remain where they matter: an old leader
 *   goes on until it hears of a later term, and committing, learning of a commit and applying are separate steps.
 * - Only won elections are steps, with the smallest quorum. Other votes raise terms, which only disables steps.
 * - The binding entry is applied like a configuration change: a crash does not undo it, and a later change in the
 *   log proves that it is committed.
 * - Elections, reads and heartbeats are judged in every state in which they could happen, also beyond the bounds.
 *
 * Each NO_... switch takes one clause out of the rule, or one condition out of a property.
 */

/* ---- Bounds ---- */

#define BOOTSTRAP 1 /* Three empty founders. Any of them may stay absent. */
#define RESTORED 2  /* One founder with restored data, and two that start as joiners. */
#define RUNNING 3   /* All founders have applied the binding entry, and the first one leads in term 1. */

#ifndef START
#define START RUNNING
#endif
#ifndef MEMBERS
#define MEMBERS 3 /* 4 adds a joiner. */
#endif
#ifndef TERMS
#define TERMS 1
#endif
#ifndef CHANGES
#define CHANGES 0 /* Proposals of Bind and Unbind. */
#endif
#ifndef REMOVALS
#define REMOVALS 0 /* How many of them may unbind a directory that has no replacement. */
#endif
#ifndef WRITES
#define WRITES 0 /* Besides the first entry of each term, which is protected like a write. */
#endif
#ifndef WIPES
#define WIPES 0
#endif
#ifndef REPAIRS
#define REPAIRS 0
#endif
#ifndef LOSSES
#define LOSSES 0 /* Directories that stop for good, in a way that the leader sees. */
#endif
#ifndef ONLY
#define ONLY 0 /* The one property to check, or 0 for all. */
#endif

#define DIRS (MEMBERS + WIPES)
#define RESTORED_ENTRIES (START == RESTORED)
#if START == RUNNING
#define SLOTS (TERMS + CHANGES + WRITES + 1)
#else
#define SLOTS (TERMS + CHANGES + WRITES + 3)
#endif
#if DIRS > 6 || REPAIRS && SLOTS > 7
#error "these bounds do not fit the sets of bits"
#endif

/* ---- Entries and configurations ---- */

/* An entry is its term and the configuration after it: a set of voting members, and a set of bound directories. */
#define BIT(i) (1 << (i))
#define VOTER(m) (64 << (m))
#define ENTRY(t, conf) ((t) << 10 | (conf))
#define TERM(entry) ((entry) >> 10)
#define CONF(entry) ((entry) & 1023)
#define BOUND(entry) ((entry) & 63)
#define ALL_OPEN (VOTER(0) | VOTER(1) | VOTER(2))
#define SIZE(conf) (((conf) >> 6 & 1) + ((conf) >> 7 & 1) + ((conf) >> 8 & 1) + ((conf) >> 9 & 1))
#define QUORUM(conf) (SIZE(conf) / 2 + 1)

/* The number of members that have a directory in a set. */
#define HAS(set, m) (((set) & dirs[m]) != 0)
#define SEATS(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2) + HAS(set, 3))
#define FOUNDERS (dirs[0] | dirs[1] | dirs[2])

/* Slot 0 of a log is the configuration from the flags, or 0 for a joiner. Slots after the last entry are 0. */
#define LOG(d, i) logs[(d) * SLOTS + (i)]
#define LAST(d) LOG(d, length[d])
#define APPLIED(d) CONF(LOG(d, applied[d]))
#define IS_CHANGE(d, i) (CONF(LOG(d, i)) != CONF(LOG(d, (i) - 1)))
#define RANK(d) (TERM(LAST(d)) * SLOTS + length[d])
#define MATCH(d, m) matches[(d) * MEMBERS + (m)]
#define TRACKED(d, m) tracked[(d) * MEMBERS + (m)]
#define IS_UP(d) (up & BIT(d))
#define INTACT (up & ~repairing)
#define NONE 7

/* ---- State ---- */

byte dirs[4];                 /* The directories that each member has had. */
byte member[DIRS];
byte up, repairing;           /* Sets of directories. */
byte term[DIRS];
short logs[DIRS * SLOTS];
byte length[DIRS];
byte applied[DIRS];           /* The index of the last applied change. A crash keeps it. */
byte repair_term[DIRS];       /* An entry of this term or a later one ends the repair. */
byte commit[DIRS];            /* Only of leaders, like the next two. */
byte matches[DIRS * MEMBERS];
byte tracked[DIRS * MEMBERS]; /* The directory that a match index refers to. */
byte leaders;

byte top;                     /* The latest term. Each term up to it has had a leader. */
byte electors, elected;       /* The directories that voted in it and have no entry of it, and for which member. */
short history[SLOTS];         /* All that any leader has committed. */
byte committed;
short last_proposal;          /* The latest change, if no fault has followed it. Kept only with LOSSES. */
byte changes, removals, writes, wipes, repairs, losses;

byte choices, peer, other;    /* The arguments of a step. They are 0 between steps. */

hidden byte i, j, n, c, v, counted, granted, set, holds, violated;
hidden short conf, newest, previous;

mtype = { durability, one_leader, fresh_reads, valid_heartbeats, electable, harmless_changes };

inline require(property, condition) {
    violated = (ONLY == 0 || ONLY == property) && !(condition);
    if :: violated -> printf("violated: %e\n", property) :: else fi;
    assert(!violated)
}

/* ---- The rule ---- */

/* Sets `counted` to the directories that count for their seats, or to those of all voters if `by_member`. */
inline count(seats, by_member) {
    counted = BOUND(seats);
    for (j : 0 .. MEMBERS - 1) {
        if
        :: (seats & VOTER(j)) && (by_member || !BOUND(seats)) -> counted = counted | dirs[j]
#ifdef NO_CLOSED_SEAT
        :: (seats & VOTER(j)) && !HAS(BOUND(seats), j) -> counted = counted | dirs[j]
#endif
        :: else
        fi
    }
}

#ifndef NO_COUNT_VOTES
#define NO_COUNT_VOTES 0
#endif
#ifndef NO_COUNT_ACKS
#define NO_COUNT_ACKS 0
#endif
#ifndef NO_COUNT_READS
#define NO_COUNT_READS 0
#endif
#ifndef NO_SELF
#define NO_SELF 0
#endif

/* Sets `granted` to the votes that a candidate could count in a new term, or to 0 if it may not campaign. */
inline poll(candidate) {
    conf = APPLIED(candidate);
    granted = 0;
    count(conf, NO_SELF);
    if
    :: counted & INTACT & BIT(candidate) ->
        n = RANK(candidate);
#ifdef NO_ADDRESS_VOTES
        /* It also gets the responses to other directories of its member. */
        for (v : 0 .. DIRS - 1) {
            count(APPLIED(v), false);
            if :: (counted & INTACT & dirs[member[candidate]] & BIT(v)) && RANK(v) > n -> n = RANK(v) :: else fi
        }
#endif
        for (v : 0 .. DIRS - 1) { granted = granted | (RANK(v) <= n) << v }
#ifndef NO_VERSION_CHECK
        /* A directory that has applied the binding entry ignores a candidate that has not. */
        for (v : 0 .. DIRS - 1) { granted = granted & ~((BOUND(APPLIED(v)) && !BOUND(conf)) << v) }
#endif
#ifdef NO_BLIND_VOTES
        for (v : 0 .. DIRS - 1) { count(APPLIED(v), false); granted = granted & (counted | ~BIT(v)) }
#endif
        count(conf, NO_COUNT_VOTES);
        granted = granted & counted & INTACT & ~dirs[member[candidate]] | BIT(candidate)
    :: else
    fi
}

/* ---- Steps ---- */

inline pick(choice) {
    if
    :: choices & 1 -> choice = 0
    :: choices & 2 -> choice = 1
    :: choices & 4 -> choice = 2
    :: choices & 8 -> choice = 3
    :: choices & 16 -> choice = 4
    :: choices & 32 -> choice = 5
    :: choices & 64 -> choice = 6
    :: choices == 0 || (choices & BIT(NONE)) -> choice = NONE
    fi
}

inline forget_arguments() { choices = 0; peer = 0; other = 0 }

inline step_down(d) {
    leaders = leaders & ~BIT(d);
    commit[d] = 0;
    for (j : 0 .. MEMBERS - 1) { MATCH(d, j) = 0; TRACKED(d, j) = 0 }
}

inline truncate(d, kept) {
    do :: length[d] > kept -> LAST(d) = 0; length[d]-- :: else -> break od
}

inline propose(d, seats) {
    length[d]++;
    LAST(d) = ENTRY(term[d], seats)
}

/* Points each match index at the bound directory, and resets it if that is another one. */
inline track_bound(d) {
    for (v : 0 .. DIRS - 1) {
        if
        :: (APPLIED(d) & BIT(v)) && TRACKED(d, member[v]) != v ->
            TRACKED(d, member[v]) = v;
#ifndef NO_RESET_ON_BIND
            MATCH(d, member[v]) = 0
#endif
        :: else
        fi
    }
}

inline lead(d) {
    leaders = leaders | BIT(d);
    commit[d] = applied[d];
    for (j : 0 .. MEMBERS - 1) { TRACKED(d, j) = j }
    track_bound(d)
}

/* Sets `n` to the change before the last one in a log. The last one proves that it is committed. */
inline find_proven_change(d) {
    n = 0;
    c = 0;
    for (j : 1 .. length[d]) { if :: IS_CHANGE(d, j) -> n = c; c = j :: else fi }
}

inline elect(me) {
    d_step {
        poll(me);
        choices = (SEATS(granted) >= QUORUM(conf) && QUORUM(conf) > 1 -> granted & ~BIT(me) : 0);
        /* Empty founders are interchangeable. */
        if :: top == 0 && START == BOOTSTRAP -> choices = (me == 0 -> choices & BIT(1) : 0) :: else fi
    }
    pick(peer);
    choices = (peer != NONE && QUORUM(APPLIED(me)) > 2 -> choices & (BIT(peer) - 1) : 0);
    pick(other);
    d_step {
        poll(me);
        set = granted & (BIT(me) | BIT(peer) | BIT(other));
        if
        :: SEATS(set) >= QUORUM(conf) ->
            top++;
            printf("%d leads term %d with the votes of %d and %d\n", me, top, peer, other);
            for (v : 0 .. DIRS - 1) { if :: set & BIT(v) -> step_down(v); term[v] = top :: else fi }
            electors = set & ~BIT(me);
            elected = member[me];
            lead(me);
            conf = CONF(LAST(me));
            propose(me, conf)
        :: else
        fi;
        forget_arguments()
    }
}

/* The leader sends any directory its next entry, or a snapshot if it has no configuration. */
inline replicate(me) {
    d_step {
        for (v : 0 .. DIRS - 1) {
            c = member[v];
            holds = LOG(v, length[me]) == LAST(me) && TRACKED(me, c) == v && MATCH(me, c) == length[me];
            choices = choices | (v != me && IS_UP(v) && term[v] <= term[me] && !holds) << v
        }
        skip
    }
    pick(peer);
    d_step {
        if :: peer != NONE -> receive(me); acknowledge(me) :: else fi;
        forget_arguments()
    }
}

/* Leaves the index up to which the logs now match in `i`. */
inline receive(leader) {
    step_down(peer);
    term[peer] = term[leader];
    if
    :: LOG(peer, 0) == 0 ->
        i = (applied[leader] > RESTORED_ENTRIES -> applied[leader] : RESTORED_ENTRIES);
        for (j : 0 .. i) { LOG(peer, j) = LOG(leader, j) }
        length[peer] = i;
        applied[peer] = applied[leader]
    :: else ->
        i = 0;
        do :: i < length[leader] && LOG(peer, i + 1) == LOG(leader, i + 1) -> i++ :: else -> break od;
        if
        :: i < length[leader] ->
            truncate(peer, i);
            i++;
            length[peer] = i;
            LAST(peer) = LOG(leader, i);
            find_proven_change(peer);
            if :: n > applied[peer] && n <= commit[leader] -> applied[peer] = n :: else fi
        :: else
        fi
    fi;
    printf("%d has the log of %d up to %d\n", peer, leader, i);
    if :: TERM(LAST(peer)) >= repair_term[peer] -> repair_term[peer] = 0; repairing = repairing & ~BIT(peer) :: else fi;
    /* Its log now rejects other candidates of the term, so its vote need not be remembered. */
    if :: TERM(LAST(peer)) == top -> electors = electors & ~BIT(peer) :: else fi;
    elected = (electors -> elected : 0)
}

/* The match index of a learner follows whichever directory answers. */
inline acknowledge(leader) {
    conf = APPLIED(leader);
    count(conf, NO_COUNT_ACKS);
    c = member[peer];
    if
    :: c != member[leader] && ((counted & BIT(peer)) || !(conf & VOTER(c))) ->
#ifndef NO_RESET_ON_ANSWER
        if :: TRACKED(leader, c) != peer -> MATCH(leader, c) = 0 :: else fi;
#endif
        TRACKED(leader, c) = peer;
        if :: TERM(LOG(leader, i)) == term[leader] && i > MATCH(leader, c) -> MATCH(leader, c) = i :: else fi
    :: else
    fi
}

/* As in raft-rs, this looks at members and match indexes, and not at directories. */
inline advance_commit(me) {
    i = commit[me] + 1;
    do :: TERM(LOG(me, i)) != term[me] -> i++ :: else -> break od;
    conf = APPLIED(me);
    n = 0;
    for (j : 0 .. MEMBERS - 1) {
#ifdef NO_LOST_PAIR
        if :: j != member[me] && dirs[j] != BIT(j) -> conf = conf & ~VOTER(j) :: else fi;
#endif
        n = n + ((conf & VOTER(j)) && (j == member[me] || MATCH(me, j) >= i))
    }
    if
    :: n >= QUORUM(conf) ->
        printf("%d commits %d\n", me, i);
        commit[me] = i;
        for (j : 1 .. i) {
            if :: j > committed -> committed = j; history[j] = LOG(me, j) :: else fi;
            require(durability, history[j] == LOG(me, j))
        }
    :: else
    fi
}

/* A follower may learn of a commit at any time: by an append, a heartbeat or a vote message. */
inline apply(me) {
    i = applied[me] + 1;
    do :: !IS_CHANGE(me, i) -> i++ :: else -> break od;
    if
    :: LOG(me, i) == history[i] && (!(leaders & BIT(me)) || i <= commit[me]) ->
        printf("%d applies %d\n", me, i);
        applied[me] = i;
        if
        :: !(leaders & BIT(me))
        :: (leaders & BIT(me)) && (APPLIED(me) & BIT(me)) -> track_bound(me)
        :: else -> step_down(me)
        fi
    :: else
    fi
}

/* Proposes `conf`, if a quorum of its voters is reachable and not in repair. Sets `holds` if it did. */
inline propose_change(me) {
#ifdef NO_QUORUM_CHECK
    holds = true;
#else
    holds = SEATS(BOUND(conf) & INTACT) >= QUORUM(conf);
#endif
    if
    :: holds ->
        propose(me, conf);
        printf("%d proposes at %d: voters %d, bound directories %d\n", me, length[me], conf >> 6, BOUND(conf));
        last_proposal = (LOSSES -> LAST(me) : 0)
    :: else
    fi
}

inline bind_founders(me) {
    choices = FOUNDERS & ~dirs[member[me]] | BIT(NONE);
    pick(peer);
    choices = (peer == NONE -> 0 : choices & (BIT(peer) - 1) & ~dirs[member[peer]] | BIT(NONE));
    pick(other);
    d_step {
        conf = ALL_OPEN | BOUND(BIT(me) | BIT(peer) | BIT(other));
        propose_change(me);
        forget_arguments()
    }
}

#define IS_REMOVAL ((conf & dirs[c]) == dirs[c])

/* Unbinds or removes any other voter, or binds any directory of a learner, whether it has caught up or not. */
inline change(me) {
    choices = (FOUNDERS | dirs[3]) & ~dirs[member[me]];
    pick(peer);
    d_step {
        conf = CONF(LAST(me));
        c = member[peer];
        if
        :: !(conf & VOTER(c)) -> conf = conf | VOTER(c) | BIT(peer); propose_change(me)
        :: (conf & VOTER(c)) && peer == c && (!IS_REMOVAL || removals < REMOVALS) ->
            i = IS_REMOVAL;
            conf = conf & ~VOTER(c) & ~dirs[c];
            propose_change(me);
            removals = removals + (i && holds)
#ifdef NO_TWO_CHANGES
        :: (conf & VOTER(c)) && !(conf & BIT(peer)) -> conf = conf & ~dirs[c] | BIT(peer); propose_change(me)
#endif
        :: else -> holds = false
        fi;
        changes = changes + holds;
        forget_arguments()
    }
}

#include "faults.pml"

#define LEADS (leaders & BIT(_pid))
#define HAS_PENDING_CHANGE (CONF(LAST(_pid)) != APPLIED(_pid))
#define HAS_OWN_COMMIT(d) (TERM(LOG(d, commit[d])) == term[d])
#ifdef NO_ONE_AT_A_TIME
#define MAY_CHANGE (BOUND(APPLIED(_pid)) && HAS_OWN_COMMIT(_pid))
#else
#define MAY_CHANGE (BOUND(APPLIED(_pid)) && HAS_OWN_COMMIT(_pid) && !HAS_PENDING_CHANGE)
#endif

active [DIRS] proctype directory() {
    do
    :: atomic { IS_UP(_pid) && !LEADS && APPLIED(_pid) && top < TERMS -> elect(_pid) }
    :: d_step { LEADS && commit[_pid] < length[_pid] -> advance_commit(_pid); skip }
    :: d_step { IS_UP(_pid) && HAS_PENDING_CHANGE && applied[_pid] < committed -> apply(_pid); skip }
    :: atomic { LEADS -> replicate(_pid) }
    :: atomic { LEADS && !BOUND(LAST(_pid)) -> bind_founders(_pid) }
    :: atomic { LEADS && changes < CHANGES && MAY_CHANGE -> change(_pid) }
    :: d_step {
        LEADS && writes < WRITES -> writes++;
        conf = CONF(LAST(_pid));
        propose(_pid, conf);
        printf("%d proposes a write at %d\n", _pid, length[_pid])
    }
    :: d_step { LEADS -> printf("%d crashes\n", _pid); step_down(_pid); skip }
#ifdef NO_DURABLE_BINDING
    :: d_step {
        !LEADS && applied[_pid] && !BOUND(LOG(_pid, applied[_pid] - 1)) ->
        printf("%d crashes, and forgets that the binding entry is committed\n", _pid);
        applied[_pid] = 0
    }
#endif
    /* Members 1 and 2 start out interchangeable, except in a bootstrap, where `elect` makes use of that. */
    :: atomic { wipes < WIPES && _pid < MEMBERS && (_pid != 1 || wipes || START == BOOTSTRAP) -> wipe(_pid) }
    :: atomic { repairs < REPAIRS && IS_UP(_pid) && length[_pid] -> damage(_pid) }
    :: d_step {
        losses < LOSSES && IS_UP(_pid) -> losses++;
        printf("%d is lost\n", _pid);
        step_down(_pid);
        up = up & ~BIT(_pid);
        last_proposal = 0
    }
    od
}

#include "properties.pml"

inline start() {
    for (v : 0 .. MEMBERS - 1) {
        member[v] = v;
        dirs[v] = BIT(v);
        LOG(v, 0) = (v == 0 || v < 3 && START != RESTORED -> ALL_OPEN : JOINER)
    }
    up = BIT(MEMBERS) - 1;
    history[0] = ALL_OPEN;
#if START == RESTORED
    propose(0, ALL_OPEN);
#elif START == RUNNING
    top = 1;
    for (v : 0 .. 2) { term[v] = 1; propose(v, ALL_OPEN | 7); applied[v] = 1 }
    lead(0);
    MATCH(0, 1) = 1;
    MATCH(0, 2) = 1;
#endif
    committed = length[0];
    history[committed] = LAST(0)
}

active proctype judge() {
    d_step { start() }
    do :: d_step { up -> check_elections(); check_leaders(); check_availability(); skip } od
}
