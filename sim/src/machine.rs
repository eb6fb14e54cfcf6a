//! Machine IDs, and a table with one value per machine.

use std::fmt;
use std::ops::{Index, IndexMut};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::prng::below;

/// Identifies a simulated machine, which has a disk, a clock and network links, and hosts a member. Faults target
/// machines. They are displayed as `m1`, `m2` and so on.
///
/// Files, PRNG draws and digests use the zero-based index of the machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
#[serde(transparent)]
pub struct MachineId(u32);

impl MachineId {
    /// Returns the machine with this zero-based index: 0 is the machine displayed as `m1`.
    ///
    /// # Panics
    /// If the index is `u32::MAX` or more.
    pub const fn at(place: usize) -> MachineId {
        assert!(place < u32::MAX as usize, "a cluster has few machines");
        MachineId(place as u32)
    }

    /// Returns the IDs of the first `count` machines, in order.
    pub fn first(count: usize) -> impl DoubleEndedIterator<Item = MachineId> + ExactSizeIterator + Clone {
        (0..count).map(MachineId::at)
    }

    /// Maps the random number `draw` to one of the first `count` machines.
    pub fn drawn(draw: u64, count: usize) -> MachineId {
        MachineId::at(usize::try_from(below(draw, count as u64)).expect("few machines"))
    }

    /// Returns the machine that comes `places` positions after this one, wrapping around after `count` machines.
    pub fn behind(self, places: usize, count: usize) -> MachineId {
        MachineId::at((self.place() + places) % count)
    }

    /// Returns the zero-based index of the machine.
    pub const fn place(self) -> usize {
        self.0 as usize
    }

    /// Returns the zero-based index as a `u64`, for PRNG draws and digests.
    pub const fn word(self) -> u64 {
        self.0 as u64
    }

    /// Returns the one-based number in the machine's name: 2 for `m2`.
    pub const fn number(self) -> u64 {
        self.0 as u64 + 1
    }
}

impl fmt::Display for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "m{}", self.number())
    }
}

impl fmt::Debug for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for MachineId {
    type Err = NoMachine;

    /// Parses `m2`, or just `2`.
    fn from_str(text: &str) -> Result<MachineId, NoMachine> {
        let number: u32 = text.strip_prefix('m').unwrap_or(text).parse().map_err(|_| NoMachine)?;
        number.checked_sub(1).map(MachineId).ok_or(NoMachine)
    }
}

#[cfg(test)]
pub(crate) const M1: MachineId = MachineId::at(0);
#[cfg(test)]
pub(crate) const M2: MachineId = MachineId::at(1);
#[cfg(test)]
pub(crate) const M3: MachineId = MachineId::at(2);

/// The error for a string that is not a machine name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoMachine;

impl fmt::Display for NoMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("expected a machine name such as m1 or m2")
    }
}

impl std::error::Error for NoMachine {}

/// A table with one value for each machine, indexed by [`MachineId`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PerMachine<T>(Vec<T>);

impl<T> PerMachine<T> {
    /// Creates a table for `count` machines by calling `make` for each.
    pub fn new(count: usize, make: impl FnMut(MachineId) -> T) -> PerMachine<T> {
        MachineId::first(count).map(make).collect()
    }

    /// Returns the number of machines.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the IDs of all machines, in order.
    pub fn machines(&self) -> impl DoubleEndedIterator<Item = MachineId> + ExactSizeIterator + Clone + use<T> {
        MachineId::first(self.count())
    }

    /// Iterates over the values, in machine order.
    pub fn iter(&self) -> std::slice::Iter<'_, T> {
        self.0.iter()
    }

    /// Iterates mutably over the values, in machine order.
    pub fn iter_mut(&mut self) -> std::slice::IterMut<'_, T> {
        self.0.iter_mut()
    }

    /// Iterates over the machines together with their values.
    pub fn by_machine(&self) -> impl Iterator<Item = (MachineId, &T)> {
        self.machines().zip(&self.0)
    }
}

impl<T> Index<MachineId> for PerMachine<T> {
    type Output = T;

    fn index(&self, machine: MachineId) -> &T {
        &self.0[machine.place()]
    }
}

impl<T> IndexMut<MachineId> for PerMachine<T> {
    fn index_mut(&mut self, machine: MachineId) -> &mut T {
        &mut self.0[machine.place()]
    }
}

impl<T> FromIterator<T> for PerMachine<T> {
    fn from_iter<I: IntoIterator<Item = T>>(all: I) -> PerMachine<T> {
        PerMachine(all.into_iter().collect())
    }
}

impl<'a, T> IntoIterator for &'a PerMachine<T> {
    type Item = &'a T;
    type IntoIter = std::slice::Iter<'a, T>;

    fn into_iter(self) -> std::slice::Iter<'a, T> {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_written_as_it_is_read() {
        let second = M2;
        assert_eq!((second.to_string().as_str(), format!("{second:?}").as_str()), ("m2", "m2"));
        assert_eq!(("m2".parse(), "2".parse()), (Ok(second), Ok(second)));
        assert_eq!((second.place(), second.word(), second.number()), (1, 1, 2));
        assert_eq!((second.behind(1, 3), second.behind(2, 3)), (M3, M1));
        for wrong in ["", "m", "0", "m0", "n2", "mm2", "-1", "2.5", "M2", "4294967296"] {
            assert_eq!(wrong.parse::<MachineId>(), Err(NoMachine), "{wrong}");
        }
    }

    #[test]
    fn a_table_has_one_place_for_each_machine() {
        let mut table = PerMachine::new(3, |machine| machine.number() * 10);
        table[M3] += 1;
        let all: Vec<(MachineId, u64)> = table.by_machine().map(|(machine, value)| (machine, *value)).collect();
        assert_eq!(all, [(M1, 10), (M2, 20), (M3, 31)]);
        assert_eq!(table.machines().map(|machine| table[machine]).sum::<u64>(), 61);
    }
}
