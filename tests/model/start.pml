/* How members found, join and replace themselves (core/src/start), and what they do when two clusters meet.
 *
 * Raft is abstracted by what voters.pml shows: a cluster has a leader if a majority of its bound directories is in
 * place, and a majority of founders with only their bootstrap entries founds one. All members have `new`,
 * --auto-replace and --auto-join. Any peer may stay silent for any time, and an answer may be used any time later.
 * A member that is not a founder joins only the first cluster.
 */
#ifndef MEMBERS
#define MEMBERS 5
#endif
#ifndef FOUNDERS
#define FOUNDERS 3
#endif
/* How many lost volumes may return. */
#ifndef RETURNS
#define RETURNS 0
#endif
#ifndef REQUIRE_ALL
#define REQUIRE_ALL 0
#endif

/* What a directory holds. The first two are the data of a cluster, and index `bound`. */
#define FIRST 0
#define SECOND 1
#define EMPTY 2
#define GENESIS 3
#define LOST 4
#define STALE 5
#define DISPLACED 6

#define BIT(m) (1 << (m))
#define HAS(set, m) (((set) >> (m)) & 1)
#define COUNT(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2) + HAS(set, 3) + HAS(set, 4))
#define HOLDS(m, what) ((dir[m] == (what)) << (m))
#define WITH(what) (HOLDS(0, what) | HOLDS(1, what) | HOLDS(2, what) | HOLDS(3, what) | HOLDS(4, what))
#define IS_QUORUM(set, c) (2 * COUNT((set) & bound[c]) > COUNT(bound[c]))
#define LEADS(c) IS_QUORUM(WITH(c), c)

#if defined(NO_AGREEMENT)
#define NEEDED 1
#elif REQUIRE_ALL && !defined(NO_ALL)
#define NEEDED FOUNDERS
#else
#define NEEDED (FOUNDERS / 2 + 1)
#endif

/* Whether cluster `c` displaces the members of the other one that it binds. */
#if defined(NO_DISPLACEMENT)
#define CLAIMS(c) 0
#elif defined(NO_UNKNOWN_QUORUM)
#define CLAIMS(c) LEADS(c)
#elif defined(NO_CLAIMING_LEADER)
#define CLAIMS(c) (WITH(c) && IS_QUORUM(~bound[1 - (c)], c))
#else
#define CLAIMS(c) (LEADS(c) && IS_QUORUM(~bound[1 - (c)], c))
#endif

byte dir[5] = EMPTY;
/* The lost volume of each member. */
byte away[5] = EMPTY;
byte bound[2];
/* The peers whose latest answers agree, and object. */
byte agreeing[5];
byte objecting[5];
byte wipes;
byte returns;

/* For the properties: the first founders that have never lost their volumes, the directories that were ever shown to
 * be lost, and the peers whose last word to each member was that a cluster exists. */
byte intact;
byte informed;
byte warned[5];
bool violated;

#define one_cluster 1
#define no_refounding 2
#define no_needless_stop 3
#define one_writer 4
#ifndef ONLY
#define ONLY 0
#endif
#define REQUIRE(property, condition) violated = (!ONLY || ONLY == property) && !(condition); assert(!violated)

inline restart() {
    agreeing[me] = 0;
    objecting[me] = 0;
    warned[me] = 0
}

inline ask(peer) {
    d_step {
        dir[me] == EMPTY && me < FOUNDERS && peer < FOUNDERS && peer != me;
        printf("%d asks %d\n", me, peer);
        if
        :: dir[peer] == EMPTY || dir[peer] == GENESIS ->
            agreeing[me] = agreeing[me] | BIT(peer);
            objecting[me] = objecting[me] & ~BIT(peer);
            warned[me] = warned[me] & ~BIT(peer)
        :: else ->
            agreeing[me] = agreeing[me] & ~BIT(peer);
#ifndef NO_OBJECTION
            objecting[me] = objecting[me] | BIT(peer);
#endif
            warned[me] = warned[me] | BIT(peer)
        fi
    }
}

/* The founders in `set` elect a leader, which binds them. */
inline elect(set) {
    d_step {
        me == 0 && (set & ~WITH(GENESIS)) == 0 && 2 * COUNT(set) > FOUNDERS && !bound[SECOND];
        printf("%d is the set that founds a cluster\n", set);
        REQUIRE(one_cluster, !REQUIRE_ALL || !intact);
        intact = (bound[FIRST] -> intact : set);
        dir[0] = (HAS(set, 0) -> (bound[FIRST] != 0) : dir[0]);
        dir[1] = (HAS(set, 1) -> (bound[FIRST] != 0) : dir[1]);
        dir[2] = (HAS(set, 2) -> (bound[FIRST] != 0) : dir[2]);
        bound[bound[FIRST] != 0] = set
    }
}

inline enter(c) {
    d_step {
        LEADS(c) && (me < FOUNDERS || c == FIRST) && dir[me] >= EMPTY && dir[me] != DISPLACED;
        printf("%d joins or replaces itself in cluster %d\n", me, c);
        dir[me] = c;
        away[me] = (away[me] == c -> STALE : away[me]);
        bound[c] = bound[c] | BIT(me);
        informed = informed & ~BIT(me);
        restart()
    }
}

active [MEMBERS] proctype member() {
    byte me = _pid;
end:
    do
    :: ask(0)
    :: ask(1)
    :: ask(2)
    :: d_step { agreeing[me] || warned[me]; printf("%d restarts\n", me); restart() }
    :: d_step {
        dir[me] == EMPTY && me < FOUNDERS && !objecting[me] && 1 + COUNT(agreeing[me]) >= NEEDED;
        printf("%d bootstraps\n", me);
        REQUIRE(no_refounding, !HAS(informed, me) && !warned[me]);
        dir[me] = GENESIS;
        restart()
    }
    :: elect(1)
    :: elect(3)
    :: elect(5)
    :: elect(6)
    :: elect(7)
    :: enter(FIRST)
    :: enter(SECOND)
    :: d_step {
        (dir[me] == EMPTY || dir[me] == GENESIS) && WITH(FIRST) && HAS(bound[FIRST], me);
        printf("%d learns that it has lost its data\n", me);
        informed = informed | BIT(me);
#ifndef NO_MARKER
        dir[me] = LOST;
#endif
        restart()
    }
    :: d_step {
        dir[me] != EMPTY && wipes < WIPES;
        printf("%d loses its volume\n", me);
        away[me] = (RETURNS && dir[me] <= SECOND -> dir[me] : EMPTY);
        dir[me] = EMPTY;
        intact = intact & ~BIT(me);
        informed = informed & ~BIT(me);
        wipes++
    }
    :: d_step {
        away[me] != EMPTY && returns < RETURNS;
        printf("%d gets its volume back\n", me);
        dir[me] = away[me];
        away[me] = EMPTY;
        informed = informed & ~BIT(me);
        returns++;
        restart()
    }
    :: d_step {
        dir[me] <= SECOND && HAS(bound[1 - dir[me]], me) && CLAIMS(1 - dir[me]);
        printf("%d is displaced\n", me);
        REQUIRE(no_needless_stop, dir[me] == SECOND && COUNT(WITH(FIRST)) >= 2);
        dir[me] = DISPLACED
    }
    :: d_step {
        /* Unless a member has moved back from the second cluster to the first. */
        me == 0 && LEADS(FIRST) && LEADS(SECOND) && !(WITH(FIRST) & bound[SECOND]);
        REQUIRE(one_writer, CLAIMS(FIRST) && !IS_QUORUM(~bound[FIRST], SECOND))
    }
    od
}
