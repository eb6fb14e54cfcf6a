//! The event queue. Events are ordered by virtual time, and simultaneous events by the order in which they were pushed.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The number of bits of a slot index, which limits the number of pending events.
const SLOT_BITS: u32 = 24;
/// A time bucket is 2^20 ns, or 1 ms, long. The events of a bucket are sorted when it becomes the current one.
const BUCKET_BITS: u32 = 20;
/// The number of future buckets in `soon`, which together cover a quarter of a second.
const BUCKETS: u64 = 256;

/// The sort key of an event: its time, sequence number and slot, from the highest bits to the lowest.
type Planned = u128;

/// A calendar queue of future events. Events in the current time bucket are sorted, and those in the far future are in
/// a heap. Most events are in between, and are only grouped by bucket.
#[derive(Debug)]
pub struct Queue<E> {
    /// The events of the current bucket, latest first, so that the next one is popped from the end.
    now: Vec<Planned>,
    /// The number of the current bucket. Events in it or before it are in `now`, and later ones in `soon` or `later`.
    bucket: u64,
    soon: Vec<Vec<Planned>>,
    /// The total number of events in `soon`.
    soon_len: usize,
    later: BinaryHeap<Reverse<Planned>>,
    sequence: u64,
    taken: u64,
    slots: Vec<Option<E>>,
    free: Vec<u32>,
}

impl<E> Default for Queue<E> {
    fn default() -> Queue<E> {
        Queue {
            now: Vec::new(),
            bucket: 0,
            soon: (0..BUCKETS).map(|_| Vec::new()).collect(),
            soon_len: 0,
            later: BinaryHeap::new(),
            sequence: 0,
            taken: 0,
            slots: Vec::new(),
            free: Vec::new(),
        }
    }
}

impl<E> Queue<E> {
    /// Schedules an event at time `at`, in nanoseconds. An event whose time has already passed comes next.
    ///
    /// # Panics
    /// If about 16 million events are pending at once, or about 10^12 have been pushed in total.
    pub fn push(&mut self, at: u64, event: E) {
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slots[slot as usize] = Some(event);
                slot
            }
            None => {
                self.slots.push(Some(event));
                u32::try_from(self.slots.len() - 1).expect("far fewer events at once")
            }
        };
        self.sequence += 1;
        assert!(slot < 1 << SLOT_BITS && self.sequence < 1 << (64 - SLOT_BITS), "a run stays within its bounds");
        let place = self.sequence << SLOT_BITS | u64::from(slot);
        self.put(u128::from(at) << 64 | u128::from(place));
    }

    /// Removes the earliest event, and returns it with its time.
    pub fn pop(&mut self) -> Option<(u64, E)> {
        while self.now.is_empty() {
            self.advance()?;
        }
        let planned = self.now.pop()?;
        let slot = u32::try_from(planned & ((1 << SLOT_BITS) - 1)).expect("24 bits");
        self.free.push(slot);
        self.taken = planned as u64 >> SLOT_BITS;
        Some((time(planned), self.slots[slot as usize].take().expect("every slot in order has its event")))
    }

    /// Returns the number of events ever pushed, and the one-based sequence number of the event that was popped last.
    pub fn counts(&self) -> (u64, u64) {
        (self.sequence, self.taken)
    }

    fn put(&mut self, planned: Planned) {
        let bucket = time(planned) >> BUCKET_BITS;
        if bucket <= self.bucket {
            // Inserting is cheap, because `now` is short, except when a paused member resumes with a backlog.
            let place = self.now.partition_point(|other| *other > planned);
            self.now.insert(place, planned);
        } else if bucket < self.bucket + BUCKETS {
            self.soon[bucket_index(bucket)].push(planned);
            self.soon_len += 1;
        } else {
            self.later.push(Reverse(planned));
        }
    }

    /// Moves on to the next bucket, skipping ahead if `soon` is empty. Returns `None` if no event is left.
    fn advance(&mut self) -> Option<()> {
        let next = self.bucket + 1;
        self.bucket = match self.soon_len {
            0 => next.max(time(self.later.peek()?.0) >> BUCKET_BITS),
            _ => (next..next + BUCKETS).find(|it| !self.soon[bucket_index(*it)].is_empty()).expect("one has events"),
        };
        // `now` is empty, so swapping it with the new bucket reuses its allocation.
        let present = &mut self.soon[bucket_index(self.bucket)];
        self.soon_len -= present.len();
        std::mem::swap(&mut self.now, present);
        self.now.sort_unstable_by(|one, other| other.cmp(one));
        while let Some(Reverse(planned)) = self.later.peek().copied()
            && time(planned) >> BUCKET_BITS < self.bucket + BUCKETS
        {
            self.later.pop();
            self.put(planned);
        }
        Some(())
    }
}

fn time(planned: Planned) -> u64 {
    u64::try_from(planned >> 64).expect("the upper half")
}

fn bucket_index(bucket: u64) -> usize {
    usize::try_from(bucket % BUCKETS).expect("few buckets")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_and_then_by_insertion() {
        let mut queue = Queue::default();
        for (at, index) in [(5, 0), (3, 1), (5, 2), (3, 3), (4, 4)] {
            queue.push(at, index);
        }
        let order: Vec<(u64, usize)> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(order, [(3, 1), (3, 3), (4, 4), (5, 0), (5, 2)]);
    }

    #[test]
    fn near_and_far_events_come_in_the_order_of_a_plain_heap() {
        let (mut queue, mut heap, mut state, mut now) = (Queue::default(), BinaryHeap::new(), 1u64, 0);
        for index in 0..20_000usize {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            // From the same nanosecond to about 17 s ahead, each power of two as likely as any.
            let at = now + (state >> 30) % (1 << ((state >> 20) % 35));
            queue.push(at, index);
            heap.push(Reverse((at, index)));
            if state >> 63 == 0 || index == 0 {
                now = same_next(&mut queue, &mut heap).expect("something was planned");
            }
        }
        while same_next(&mut queue, &mut heap).is_some() {}
    }

    fn same_next(queue: &mut Queue<usize>, heap: &mut BinaryHeap<Reverse<(u64, usize)>>) -> Option<u64> {
        let popped = queue.pop();
        assert_eq!(popped, heap.pop().map(|Reverse(next)| next));
        popped.map(|(at, _)| at)
    }
}
