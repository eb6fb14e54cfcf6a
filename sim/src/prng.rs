//! The simulator's stateless PRNG.
//!
//! Every random number (a *draw*) is a hash of the seed and of a key that says what it is for, where and when. No draw
//! depends on earlier draws, so removing one operation from a run changes only what that operation caused.

use detcd_core::seed;
use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

#[doc(hidden)]
pub use self::Prng as Weather;

/// A PRNG stream: the purpose of a draw. Different streams are independent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Domain {
    /// The parameters of a run: sizes, rates and configurations.
    Plan = 1,
    /// Which faults are injected, when, and for how long.
    Fault = 2,
    /// Which operations clients invoke, and when.
    Operation = 3,
    /// The loss, duplication and latency of a peer message.
    Message = 4,
    /// The delay between a client and a member.
    ClientLink = 5,
    /// How long a disk operation takes.
    Disk = 6,
    /// Which unsynced writes survive a crash.
    Crash = 7,
    /// How long a read waits for a reader thread after its ReadIndex has been confirmed.
    Read = 8,
    /// Decisions that clients make at run time.
    Client = 9,
    /// The seeds of the nodes.
    Node = 10,
    /// The server level: task scheduling, short I/O, and the entropy of processes.
    Host = 11,
    /// The requests to the object store, and its outages.
    Archive = 12,
}

/// A parameter of the plan that is drawn from the seed. The discriminants are PRNG keys: changing one changes the run
/// of every seed. The compiler rejects duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Choice {
    /// The number of members.
    Members = 1,
    /// The duration of the warm-up.
    Warmup = 2,
    /// The duration of the fault phase.
    FaultTime = 3,
    /// The parameters of the network links.
    Links = 10,
    /// The parameters of the disks.
    Disks = 11,
    /// The rate of a member's clock.
    ClockRate = 12,
    /// Which members stay partitioned after the faults have ended.
    LeftBehind = 13,
    /// A knob of the whole cluster.
    ClusterKnob = 14,
    /// A knob of one member.
    OwnKnob = 15,
    /// The parameters of the clients.
    Clients = 16,
    /// The parameters of the lock workers.
    LockWorkers = 17,
    /// The times and parameters of membership changes.
    Changes = 18,
    /// The users and roles, and the times at which they are edited.
    Users = 19,
    /// The parameters of the server level.
    Server = 29,
    /// Whether a swarm run uses authentication.
    SwarmUsers = 27,
    /// Whether a swarm run has membership changes.
    SwarmMembers = 26,
    /// The network of a swarm run.
    SwarmNetwork = 20,
    /// The disks of a swarm run.
    SwarmDisks = 21,
    /// The clocks of a swarm run.
    SwarmClocks = 22,
    /// The knobs of a swarm run.
    SwarmKnobs = 23,
    /// The workload of a swarm run.
    SwarmClients = 24,
    /// Whether a swarm run has alarms.
    SwarmAlarms = 25,
    /// What a swarm run concentrates on.
    SwarmFocus = 28,
    /// The releases that the members run.
    Releases = 40,
    /// The archivers and their object store.
    Archive = 41,
    /// The faults of a swarm run.
    SwarmFaults = u64::MAX,
}

/// The stateless PRNG of one run. It maps a key to a random number, and holds nothing but the seed.
#[derive(Clone, Copy, Debug)]
pub struct Prng {
    seed: u64,
}

impl Prng {
    /// Creates the PRNG for `seed`.
    pub fn new(seed: u64) -> Prng {
        Prng { seed }
    }

    /// Reseeds: returns an independent PRNG that is derived from this one and `number`.
    pub fn other(self, number: u64) -> Prng {
        Prng { seed: seed::draw(self.seed, &[0, number]) }
    }

    /// Returns the random number of the stream `domain` for the key `words`. The key has at most seven numbers, which
    /// usually identify a machine and a time.
    pub fn draw<const N: usize>(self, domain: Domain, words: &[u64; N]) -> u64 {
        let mut place = [0u64; 8];
        place[0] = domain as u64;
        place[1..=N].copy_from_slice(words);
        seed::draw(self.seed, &place[..=N])
    }

    /// Returns the random number for the plan parameter `choice`. Up to six `words` distinguish several draws for one
    /// parameter.
    pub fn choose<const N: usize>(self, choice: Choice, words: [u64; N]) -> u64 {
        let mut place = [0u64; 8];
        place[..2].copy_from_slice(&[Domain::Plan as u64, choice as u64]);
        place[2..2 + N].copy_from_slice(&words);
        seed::draw(self.seed, &place[..2 + N])
    }
}

/// Derives the `nth` independent random number from `draw`.
pub fn nth(draw: u64, nth: u64) -> u64 {
    let mut z = draw.wrapping_add((nth + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Maps the random number `draw` uniformly to `0..bound`. Returns 0 if `bound` is 0.
pub fn below(draw: u64, bound: u64) -> u64 {
    let wide = u128::from(draw) * u128::from(bound);
    u64::try_from(wide >> 64).expect("a product of two u64, shifted, is a u64")
}

/// Returns true for `permille` out of 1,000 values of the random number `draw`.
pub fn permille(draw: u64, permille: u64) -> bool {
    below(draw, 1_000) < permille
}

/// Numbers the events of one link, disk or client within a millisecond of virtual time, so that each has its own PRNG
/// key.
#[derive(Clone, Copy, Debug, Default)]
pub struct Position {
    ms: u64,
    count: u64,
}

impl Position {
    /// Returns the zero-based index of the next event in the millisecond `ms`.
    pub fn next(&mut self, ms: u64) -> u64 {
        if self.ms != ms {
            *self = Position { ms, count: 0 };
        }
        self.count += 1;
        self.count - 1
    }
}

/// Expands a draw to the bytes of a key or of a host's entropy, with ChaCha20. They are the same on every machine.
pub fn fill_bytes(draw: u64, bytes: &mut [u8]) {
    ChaCha20Rng::seed_from_u64(draw).fill_bytes(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_draw_depends_on_nothing_but_seed_domain_and_place() {
        let prng = Prng::new(7);
        let first = prng.draw(Domain::Message, &[1, 2, 3]);
        prng.draw(Domain::Disk, &[9]);
        assert_eq!(prng.draw(Domain::Message, &[1, 2, 3]), first);
        assert_ne!(prng.draw(Domain::Disk, &[1, 2, 3]), first);
        assert_ne!(prng.draw(Domain::Message, &[1, 3, 2]), first);
        assert_ne!(Prng::new(8).draw(Domain::Message, &[1, 2, 3]), first);
    }

    #[test]
    fn permille_means_out_of_a_thousand() {
        let prng = Prng::new(1);
        let hits = (0..100_000).filter(|n| permille(prng.draw(Domain::Plan, &[*n]), 30)).count();
        assert!((2_700..3_300).contains(&hits), "{hits} of 100,000");
        assert!(!permille(0, 0));
        assert!(permille(u64::MAX, 1_000));
    }

    #[test]
    fn positions_restart_in_every_millisecond() {
        let mut position = Position::default();
        assert_eq!([position.next(5), position.next(5), position.next(6), position.next(6)], [0, 1, 0, 1]);
    }
}
