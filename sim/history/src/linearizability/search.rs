//! Searches for a linearization of the operations on one key. The search is depth-first and linearizes just in time,
//! when an operation returns (Lowe, "Testing for linearizability", 2017). These optimizations lose no solution:
//!
//! * A read that matches the current value is linearized at once. Among equivalent pending operations, the one that
//!   returns first is chosen.
//! * Equivalent operations of unknown outcome form a pool, called a stock. None is spent on a write that is overwritten
//!   before it is read, and a state is not revisited with fewer of them left.
//! * A first pass treats the stocks as unlimited. It is fast, and if it finds no linearization, there is none.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

use bytes::Bytes;

use super::register::{Held, Step, Values, shown};

/// The work limit of a search, in addition to 100 units per operation. It bounds time and memory.
const WORK_MAX: usize = 3_000_000;

/// The steps of one operation on the key that is being checked.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub number: u64,
    pub invoked: usize,
    pub returned: Option<usize>,
    pub steps: Vec<Step>,
}

pub(super) enum Found {
    Linearizable,
    /// No linearization gets past this operation. The string lists the possible states of the key before it.
    NotLinearizable(Call, String),
    GaveUp,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    /// The index in `calls` of the first call that is not yet linearized.
    next: usize,
    /// The indexes of later calls that are already linearized, sorted.
    placed: Vec<usize>,
    key: Option<Held>,
    /// Whether the last write has an unknown outcome, and no read has observed it yet.
    is_unseen: bool,
}

/// The sorted indexes of the stocks used so far, repeated once for each use.
type Spent = Rc<[usize]>;

struct Search {
    /// The calls that returned, ordered by return time.
    calls: Vec<Call>,
    /// For each call, the calls that are pending when it returns, starting with itself.
    open: Vec<Vec<usize>>,
    /// The writes of unknown outcome, grouped by their steps, with the invocation time of each.
    stocks: Vec<(Vec<Step>, Vec<usize>)>,
    values: Values,
}

pub(super) fn search(calls: Vec<Call>, initial: Option<&Bytes>) -> Found {
    let search = Search::new(calls);
    let key = initial.map(|value| Held { value: value.clone(), ..Held::default() });
    match search.go(key.clone(), false) {
        Found::Linearizable if !search.stocks.is_empty() => search.go(key, true),
        found => found,
    }
}

impl Search {
    fn new(mut calls: Vec<Call>) -> Search {
        let values = Values::of(calls.iter().flat_map(|call| &call.steps));
        for step in calls.iter_mut().flat_map(|call| &mut call.steps) {
            if let Step::Put { value: Some(value), .. } = step {
                *value = values.representative(value);
            }
        }
        calls.sort_by_key(|call| (call.returned, call.invoked));
        let mut stocks: BTreeMap<Vec<Step>, Vec<usize>> = BTreeMap::new();
        for call in calls.extract_if(.., |call| call.returned.is_none()) {
            stocks.entry(call.steps).or_default().push(call.invoked);
        }
        // Conditional writes come before blind ones, because they apply in fewer states.
        let mut stocks: Vec<_> = stocks.into_iter().filter(|(steps, _)| !steps.iter().all(Step::is_read)).collect();
        stocks.sort_by_key(|(steps, _)| steps[0].is_blind());
        let mut open = vec![Vec::new(); calls.len()];
        for (index, call) in calls.iter().enumerate() {
            let first = calls.partition_point(|other| other.returned < Some(call.invoked));
            open[first..=index].iter_mut().for_each(|open| open.push(index));
        }
        Search { calls, open, stocks, values }
    }

    fn after(&self, steps: &[Step], key: &Option<Held>) -> Option<Option<Held>> {
        steps.iter().try_fold(key.clone(), |key, step| step.on(key, &self.values))
    }

    /// Linearizes all pending reads that match the state, and advances to the next operation that is not linearized.
    fn settled(&self, mut state: State) -> State {
        while let Some(open) = self.open.get(state.next) {
            for &call in open {
                let steps = &self.calls[call].steps;
                if let Err(at) = state.placed.binary_search(&call)
                    && steps.iter().all(Step::is_read)
                    && self.after(steps, &state.key).is_some()
                {
                    state.placed.insert(at, call);
                    state.is_unseen = false;
                }
            }
            if state.placed.first() != Some(&state.next) {
                break;
            }
            state.next = state.placed.remove(0) + 1;
        }
        state
    }

    /// Returns the states reached by linearizing one more write, the most promising last. With `with_stocks`, the write
    /// has an unknown outcome and is returned with the index of its stock (its pool of equivalent writes); `spent`
    /// lists those already used. Otherwise it is a pending write that did return.
    fn moves(&self, state: &State, spent: &[usize], with_stocks: bool) -> Vec<(State, Option<usize>)> {
        let tried =
            |steps: &[Step]| self.after(steps, &state.key).filter(|_| !(state.is_unseen && steps[0].is_blind()));
        let (mut moves, mut kinds) = (Vec::new(), BTreeSet::new());
        for &call in self.open[state.next].iter().filter(|_| !with_stocks) {
            if let Err(at) = state.placed.binary_search(&call)
                && kinds.insert(&self.calls[call].steps)
                && let Some(key) = tried(&self.calls[call].steps)
            {
                let placed = [&state.placed[..at], &[call], &state.placed[at..]].concat();
                moves.push((self.settled(State { next: state.next, placed, key, is_unseen: false }), None));
            }
        }
        for (stock, (steps, invoked)) in self.stocks.iter().enumerate().filter(|_| with_stocks) {
            let taken = spent.partition_point(|it| *it <= stock) - spent.partition_point(|it| *it < stock);
            if invoked.get(taken).is_some_and(|invoked| Some(*invoked) <= self.calls[state.next].returned)
                && let Some(key) = tried(steps).filter(|key| *key != state.key)
            {
                moves.push((self.settled(State { key, is_unseen: true, ..state.clone() }), Some(stock)));
            }
        }
        moves.reverse();
        moves.sort_by_key(|(to, _)| to.next > state.next);
        moves
    }

    /// Searches from the initial state `key`. Unless `stocks_end` is set, a stock can be used any number of times.
    fn go(&self, key: Option<Held>, stocks_end: bool) -> Found {
        let first = self.settled(State { next: 0, placed: Vec::new(), key, is_unseen: false });
        let mut visited: HashMap<State, Vec<Spent>> = HashMap::new();
        // `free` has the states that can go on without a write of unknown outcome. Only when it is empty is such a
        // write tried, on the states in `blocked` that got furthest in the history.
        let (mut free, mut blocked) = (vec![(first, Spent::default())], BTreeMap::<_, Vec<(State, Spent)>>::new());
        let mut work = 0;
        while work < WORK_MAX + 100 * self.calls.len() {
            let Some((state, spent)) = free.pop() else {
                let Some((_, stuck)) = blocked.pop_last() else { return self.counterexample(visited.keys()) };
                for (state, spent) in stuck {
                    for (to, stock) in self.moves(&state, &spent, true) {
                        let mut more: Vec<usize> = spent.iter().copied().chain(stock.filter(|_| stocks_end)).collect();
                        more.sort();
                        work += more.len() / 32;
                        free.push((to, more.into()));
                    }
                    work += self.stocks.len() / 32;
                }
                continue;
            };
            if state.next == self.calls.len() {
                return Found::Linearizable;
            }
            let before = visited.entry(state.clone()).or_default();
            work += 1 + (before.len() + self.open[state.next].len()) / 32;
            if !before.iter().any(|less| is_part(less, &spent)) {
                before.retain(|more| !is_part(&spent, more));
                before.push(spent.clone());
                free.extend(self.moves(&state, &spent, false).into_iter().map(|(to, _)| (to, spent.clone())));
                if !self.stocks.is_empty() {
                    blocked.entry((state.next, std::cmp::Reverse(spent.len()))).or_default().push((state, spent));
                }
            }
        }
        Found::GaveUp
    }

    /// Builds the counterexample: the furthest call that the search reached, and the possible states of the key there.
    fn counterexample<'a>(&self, visited: impl Iterator<Item = &'a State> + Clone) -> Found {
        const SHOWN_MAX: usize = 6;
        let furthest = visited.clone().map(|state| state.next).max().expect("there was a first state");
        let said = visited.filter(|state| state.next == furthest).map(|state| match &state.key {
            None => "absent".to_string(),
            Some(held) if held.value == self.values.unseen => "a value that no client read".to_string(),
            Some(Held { value, revision: 0, .. }) => shown(value),
            Some(Held { value, revision, .. }) => format!("{} of revision {revision}", shown(value)),
        });
        let mut said = Vec::from_iter(said.collect::<BTreeSet<_>>());
        let more = said.drain(SHOWN_MAX.min(said.len())..).count();
        said.extend((more > 0).then(|| format!("{more} others")));
        Found::NotLinearizable(self.calls[furthest].clone(), said.join(" or "))
    }
}

/// Returns whether `part` is a sub-multiset of `whole`. Both must be sorted.
fn is_part(part: &[usize], whole: &[usize]) -> bool {
    let mut whole = whole.iter();
    part.iter().all(|one| whole.find(|other| *other >= one) == Some(one))
}

#[cfg(test)]
mod tests {
    use detcd_sim::prng::{below, nth};

    use super::super::Fact;
    use super::*;

    /// Returns whether `calls` are linearizable, by trying all orders. It is the reference for the real search.
    fn has_order(calls: &[Call], key: Option<Vec<u8>>) -> bool {
        let step = |key: Option<Vec<u8>>, step: &Step| match step {
            Step::Finds(Fact::Value(value), is_so) => ((key.as_deref() == Some(value)) == *is_so).then_some(key),
            Step::Finds(_, is_so) => (key.is_some() == *is_so).then_some(key),
            Step::Put { value, .. } => Some(value.as_deref().map(Vec::from)),
            Step::Append(more) => Some(Some([&key.unwrap_or_default()[..], more].concat())),
            Step::Delete | Step::EndLease(_) => Some(None),
        };
        let Some(first_end) = calls.iter().filter_map(|call| call.returned).min() else { return true };
        (0..calls.len()).filter(|at| calls[*at].invoked <= first_end).any(|at| {
            let rest = [&calls[..at], &calls[at + 1..]].concat();
            calls[at].steps.iter().try_fold(key.clone(), step).is_some_and(|key| has_order(&rest, key))
        })
    }

    #[test]
    fn the_search_agrees_with_brute_force() {
        let call = |draw: u64| {
            let pick = |n: u64, bound: u64| below(nth(draw, n), bound) as usize;
            let value = |n: u64| Bytes::from(["a", "b", "ab"][pick(n, 3)]);
            let steps = match pick(0, 9) {
                0 | 1 => vec![Step::put(value(1))],
                2 | 3 => vec![Step::reads(Some(value(1)))],
                4 => vec![Step::reads(Some(value(1))), Step::put(value(2))],
                5 => vec![Step::Finds(Fact::Value(value(1)), false)],
                6 => vec![Step::Append(value(1))],
                7 => vec![Step::Finds(Fact::There, pick(1, 2) == 0)],
                _ => vec![Step::Delete],
            };
            let invoked = 2 * pick(3, 12);
            Call { number: 0, invoked, returned: (pick(4, 3) > 0).then(|| invoked + 1 + 2 * pick(5, 6)), steps }
        };
        let with_order = (0..20_000).filter(|seed| {
            let calls: Vec<Call> = (0..8).map(|n| call(nth(*seed, n))).collect();
            let expected = has_order(&calls, None);
            assert_eq!(matches!(search(calls.clone(), None), Found::Linearizable), expected, "{calls:?}");
            expected
        });
        assert!((4_000..16_000).contains(&with_order.count()));
    }
}
