//! Randomness is weather: every draw is a function of the seed and of what it is drawn for, where and when. Nothing
//! here counts draws, so leaving one operation out of a run changes no fate but that of what it caused.

use detcd_core::seed;

/// What a draw is for. Two domains never share a draw.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Domain {
    /// The shape of a run: sizes, rates, configurations.
    Plan = 1,
    /// Which faults strike, when, and how long.
    Fault = 2,
    /// What clients do, and when.
    Operation = 3,
    /// The fate of a message between members.
    Message = 4,
    /// The delay between a client and a member.
    ClientLink = 5,
    /// How long a disk operation takes.
    Disk = 6,
    /// What a crash leaves of a write that was not synced.
    Crash = 7,
    /// How long a confirmed read waits for its thread.
    Read = 8,
    /// Choices of a client that depend on what it saw.
    Client = 9,
    /// The seeds of the nodes.
    Node = 10,
}

/// What a plan draws, by its number. Numbers have to stay, or each seed is another run; the compiler refuses two that
/// are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Choice {
    /// How many members there are.
    Members = 1,
    /// How long the warm-up is.
    Warmup = 2,
    /// How long there are faults.
    FaultTime = 3,
    /// How links behave.
    Links = 10,
    /// How disks behave.
    Disks = 11,
    /// The rate of a member's clock.
    ClockRate = 12,
    /// Who is left behind.
    LeftBehind = 13,
    /// A knob of the whole cluster.
    ClusterKnob = 14,
    /// A knob of one member.
    OwnKnob = 15,
    /// How clients are.
    Clients = 16,
    /// How lock workers are.
    LockWorkers = 17,
    /// When members come and go, and how they are.
    Changes = 18,
    /// Who the users are, and when they change.
    Users = 19,
    /// Whether a swarm's run has users.
    SwarmUsers = 27,
    /// Whether members come and go in a swarm's run.
    SwarmMembers = 26,
    /// The network of a swarm's run.
    SwarmNetwork = 20,
    /// The disks of a swarm's run.
    SwarmDisks = 21,
    /// The clocks of a swarm's run.
    SwarmClocks = 22,
    /// The knobs of a swarm's run.
    SwarmKnobs = 23,
    /// The clients of a swarm's run.
    SwarmClients = 24,
    /// Whether a swarm's run has alarms.
    SwarmAlarms = 25,
    /// The faults of a swarm's run.
    SwarmFaults = u64::MAX,
}

/// The weather of one run.
#[derive(Clone, Copy, Debug)]
pub struct Weather {
    seed: u64,
}

impl Weather {
    /// The weather of the run with this seed.
    pub fn new(seed: u64) -> Weather {
        Weather { seed }
    }

    /// One of the others that it might turn into.
    pub fn other(self, number: u64) -> Weather {
        Weather { seed: seed::draw(self.seed, &[0, number]) }
    }

    /// The draw of this domain for the place and time that `words`, at most seven, name.
    pub fn draw<const N: usize>(self, domain: Domain, words: &[u64; N]) -> u64 {
        let mut place = [0u64; 8];
        place[0] = domain as u64;
        place[1..=N].copy_from_slice(words);
        seed::draw(self.seed, &place[..=N])
    }

    /// The draw for a choice of the plan, of which `words`, at most six, say more.
    pub fn choose<const N: usize>(self, choice: Choice, words: [u64; N]) -> u64 {
        let mut place = [0u64; 8];
        place[..2].copy_from_slice(&[Domain::Plan as u64, choice as u64]);
        place[2..2 + N].copy_from_slice(&words);
        seed::draw(self.seed, &place[..2 + N])
    }
}

/// The `nth` of many independent numbers that one draw stands for.
pub fn nth(draw: u64, nth: u64) -> u64 {
    let mut z = draw.wrapping_add((nth + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// The number below `bound` that a draw stands for; 0 if `bound` is 0.
pub fn below(draw: u64, bound: u64) -> u64 {
    let wide = u128::from(draw) * u128::from(bound);
    u64::try_from(wide >> 64).expect("a product of two u64, shifted, is a u64")
}

/// Whether a draw is among `permille` of 1,000.
pub fn permille(draw: u64, permille: u64) -> bool {
    below(draw, 1_000) < permille
}

/// Counts what happens at one place within one millisecond of virtual time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Position {
    ms: u64,
    count: u64,
}

impl Position {
    /// The position, counted from 0, of what happens now.
    pub fn next(&mut self, ms: u64) -> u64 {
        if self.ms != ms {
            *self = Position { ms, count: 0 };
        }
        self.count += 1;
        self.count - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_draw_depends_on_nothing_but_seed_domain_and_place() {
        let weather = Weather::new(7);
        let first = weather.draw(Domain::Message, &[1, 2, 3]);
        weather.draw(Domain::Disk, &[9]);
        assert_eq!(weather.draw(Domain::Message, &[1, 2, 3]), first);
        assert_ne!(weather.draw(Domain::Disk, &[1, 2, 3]), first);
        assert_ne!(weather.draw(Domain::Message, &[1, 3, 2]), first);
        assert_ne!(Weather::new(8).draw(Domain::Message, &[1, 2, 3]), first);
    }

    #[test]
    fn permille_means_out_of_a_thousand() {
        let weather = Weather::new(1);
        let hits = (0..100_000).filter(|n| permille(weather.draw(Domain::Plan, &[*n]), 30)).count();
        assert!((2_700..3_300).contains(&hits), "{hits} of 100,000");
        assert!(!permille(0, 0));
        assert!(permille(u64::MAX, 1_000));
    }

    #[test]
    fn positions_start_anew_in_every_millisecond() {
        let mut position = Position::default();
        assert_eq!([position.next(5), position.next(5), position.next(6), position.next(6)], [0, 1, 0, 1]);
    }
}
