//! The hooks through which a test falsifies one observation of a drill or checker. Otherwise they change nothing.
//!
//! An observation is identified by its type, and by the end of its `source`: a path, a command line or a word.

use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use detcd_sim::history::Nanos;

type Condition = Rc<dyn Fn(&dyn Any) -> bool>;
type Alteration = Rc<dyn Fn(&mut dyn Any)>;

/// Selects one observation, and says what becomes of it.
#[derive(Clone)]
pub(crate) struct Falsification {
    source: &'static str,
    kind: TypeId,
    condition: Condition,
    /// How many matching observations come before the falsified one.
    skipped: usize,
    change: Change,
}

#[derive(Clone)]
enum Change {
    Alter(Alteration),
    Withhold,
    Preempt(Nanos, Rc<dyn Fn() -> Box<dyn Any>>),
}

struct Installed {
    falsification: Falsification,
    /// The number of matching observations in this attempt.
    matches: usize,
    was_applied: bool,
}

thread_local! {
    static INSTALLED: RefCell<Option<Installed>> = const { RefCell::new(None) };
}

/// Changes the first observation that meets the `condition`.
pub(crate) fn alter<T: 'static>(
    source: &'static str,
    condition: impl Fn(&T) -> bool + 'static,
    change: impl Fn(&mut T) + 'static,
) -> Falsification {
    let change = Change::Alter(Rc::new(move |value| change(value.downcast_mut().expect("its type has matched"))));
    Falsification { change, ..withhold(source, condition) }
}

/// The first [`awaited`] observation that meets the `condition` never arrives.
pub(crate) fn withhold<T: 'static>(source: &'static str, condition: impl Fn(&T) -> bool + 'static) -> Falsification {
    let condition: Condition = Rc::new(move |value| value.downcast_ref().is_some_and(&condition));
    Falsification { source, kind: TypeId::of::<T>(), condition, skipped: 0, change: Change::Withhold }
}

/// The first observation that is [`awaited`] for as long as `wait` arrives then, as `value`.
pub(crate) fn preempt<T: 'static>(source: &'static str, wait: Nanos, value: fn() -> T) -> Falsification {
    let change = Change::Preempt(wait, Rc::new(move || Box::new(value())));
    Falsification { change, ..withhold(source, |_: &T| false) }
}

impl Falsification {
    /// Leaves this many matching observations as they are, and falsifies the next.
    pub fn after(self, skipped: usize) -> Falsification {
        Falsification { skipped, ..self }
    }

    /// Runs `work` under this falsification. Also returns whether an observation was falsified.
    pub fn apply_to<T>(&self, work: impl FnOnce() -> T) -> (T, bool) {
        INSTALLED.set(Some(Installed { falsification: self.clone(), matches: 0, was_applied: false }));
        let output = work();
        (output, INSTALLED.take().is_some_and(|it| it.was_applied))
    }
}

/// Makes the next attempt at a drill get the same falsification as the last.
pub(crate) fn begin_attempt() {
    INSTALLED.with_borrow_mut(|installed| installed.iter_mut().for_each(|it| it.matches = 0));
}

fn installed_for<T: 'static>(source: &str) -> Option<Falsification> {
    let is_for = |it: &Falsification| it.kind == TypeId::of::<T>() && source.ends_with(it.source);
    INSTALLED.with_borrow(|installed| installed.as_ref().map(|it| it.falsification.clone())).filter(is_for)
}

/// Counts a matching observation, and returns whether it is the one to falsify.
fn count_match() -> bool {
    INSTALLED.with_borrow_mut(|installed| {
        let Some(installed) = installed else { return false };
        let is_due = installed.matches == installed.falsification.skipped;
        installed.matches += 1;
        installed.was_applied |= is_due;
        is_due
    })
}

/// Returns `value`, unless a test alters it.
pub(crate) fn observed<T: 'static>(source: &str, mut value: T) -> T {
    if let Some(Falsification { condition, change: Change::Alter(alter), .. }) = installed_for::<T>(source)
        && condition(&value)
        && count_match()
    {
        alter(&mut value);
    }
    value
}

/// Returns the output of `future`, unless a test alters, withholds or preempts it.
pub(crate) async fn awaited<T: 'static>(source: &str, mut future: impl Future<Output = T> + Unpin) -> T {
    let Some(Falsification { condition, change, .. }) = installed_for::<T>(source) else { return future.await };
    if let Change::Preempt(wait, value) = &change {
        match tokio::time::timeout(Duration::from_nanos(*wait), &mut future).await {
            Ok(output) => return output,
            Err(_) if count_match() => return *value().downcast().expect("its type has matched"),
            Err(_) => {}
        }
    }
    let output = future.await;
    if matches!(change, Change::Withhold) && condition(&output) && count_match() {
        return std::future::pending().await;
    }
    observed(source, output)
}
