/* The steps of voters.pml that lose data. */

/*
 * The exception: a majority of the founders have a directory that has not applied the binding entry, one of these
 * replaces a wiped one, and one has a configuration. Sets `holds`, given that `also` is about to be such a directory.
 * The faults that would lead there are not taken.
 */
inline is_exception(also, has_configuration) {
    set = BIT(also);
    holds = has_configuration;
    for (v : 0 .. DIRS - 1) {
        if
        :: (FOUNDERS & BIT(v)) && !BOUND(APPLIED(v)) -> set = set | BIT(v); holds = holds || APPLIED(v)
        :: else
        fi
    }
    holds = holds && SEATS(set) >= 2 && set >= BIT(MEMBERS);
#ifdef NO_EXCEPTION
    holds = false
#endif
}

#ifdef NO_JOIN
#define JOINER ALL_OPEN
#else
#define JOINER 0
#endif

/* The empty directory starts as a joiner, or with a founder's flags. */
inline wipe(me) {
    choices = (member[me] < 3 -> 3 : 1);
    pick(peer);
    d_step {
        c = MEMBERS + wipes;
        conf = (peer -> ALL_OPEN : JOINER);
        dirs[member[me]] = dirs[member[me]] | BIT(c);
        LOG(c, 0) = conf;
        is_exception(c, conf != 0);
        if
        :: holds && member[me] < 3 -> dirs[member[me]] = dirs[member[me]] & ~BIT(c); LOG(c, 0) = 0
        :: else ->
            printf("%d replaces %d, with a founder's flags: %d\n", c, me, peer);
            member[c] = member[me];
            up = up | BIT(c);
            wipes++
        fi;
        forget_arguments()
    }
}

/* The log loses any tail, and the commit index all that the remaining entries do not prove. */
inline damage(me) {
    choices = BIT(length[me] + 1) - 1;
    pick(peer);
    d_step {
        i = length[me];
        length[me] = peer;
        find_proven_change(me);
        length[me] = i;
        is_exception(me, true);
#ifdef NO_EXCEPTION_FOR_REPAIR
        holds = false;
#endif
        if
        :: holds && n == 0 && member[me] < 3
        :: else ->
            printf("%d keeps %d entries, and starts a repair\n", me, peer);
            step_down(me);
            truncate(me, peer);
            applied[me] = n;
            electors = electors & ~BIT(me);
#ifndef NO_ABSTENTION
            repairing = repairing | BIT(me);
            repair_term[me] = term[me] + 1;
#endif
#ifndef NO_NEW_TERM
            term[me]++;
#endif
            last_proposal = 0;
            repairs++
        fi;
        forget_arguments()
    }
}
