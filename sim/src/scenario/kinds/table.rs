//! The table of fault kinds. Every level, and the reference, takes what a kind means from here.

use serde::{Deserialize, Serialize};

use super::Lifetime::{Fixed, Healable, Instant};
use super::Placing::{All, Member, MemberOrAll};
use super::Strength::{Factor, Micros, Millis, Ordinal, Permille, Unscaled};
use super::Victim::*;
use super::variants::{CLOCK_SKEWS, CRASHES, DNS_ERRORS, FULL_DISKS, IO_ERRORS, KEY_CHANGES, MISDIRECTIONS};
use super::variants::{ONE_WAY_CUTS, POWER_LOSSES, ROTTEN_DATA, ROTTEN_TAILS, SYNC_STALLS, WIPES};
use super::{Properties, Reach};
use crate::disk::Damage;

/// Defines [`FaultKind`]. A row has the kind's name in scenarios and reports, and all its [`Properties`].
macro_rules! kinds {
    ($(
        $(#[doc = $means:literal])+
        $Kind:ident = $name:literal $(or $alias:literal)?:
            $victim:expr, $placing:expr, $lifetime:expr, $strength:expr, $variants:expr, $reach:ident, $effect:expr;
    )+) => {
        /// A kind of fault that the simulator can inject.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
        pub enum FaultKind {
            $($(#[doc = $means])+ #[serde(rename = $name $(, alias = $alias)?)] $Kind,)+
        }

        impl FaultKind {
            /// All kinds of faults.
            pub const ALL: &'static [FaultKind] = &[$(FaultKind::$Kind),+];
        }

        /// The properties of each kind, in the order of [`FaultKind::ALL`].
        pub(super) static TABLE: &[Properties] = &[$(Properties {
            name: $name,
            means: concat!($($means),+).trim_ascii(),
            victim: $victim,
            placing: $placing,
            lifetime: $lifetime,
            strength: $strength,
            variants: $variants,
            reach: Reach::$reach,
            effect: $effect,
        }),+];
    };
}

const BLOCKED: &str = "it stops a message between running members, unless both follow a leader";
const STOPPED: &str = "a running member stops";
const CORRUPTED: &str = "data on the disk is damaged";
const CLOCK_OFF: &str = "the clock of a running member is wrong";
const BROKEN: &str = "a connection breaks";
const LOOKED_UP: &str = "the member looks up a peer to which it has no connection";
const EXPIRED: &str = "the program learns that its lease has expired";

// New kinds go at the end, because the position of a kind enters random draws.
kinds! {
    /// Partitions the member from all other members, in both directions. Alias: `partition`.
    Isolate = "isolate" or "partition": Links, Member, Healable, Unscaled, &[], Everywhere, BLOCKED;
    /// Partitions the members into two groups that cannot reach each other.
    Split = "split": Links, Member, Healable, Unscaled, &[], Everywhere, BLOCKED;
    /// Partitions the members into two groups, except for one member that reaches both.
    Bridge = "bridge": Links, Member, Healable, Unscaled, &[], Everywhere, BLOCKED;
    /// Arranges the members in a ring in which each reaches only its two neighbours.
    Ring = "ring": Links, All, Healable, Unscaled, &[], Everywhere, BLOCKED;
    /// Drops the member's outgoing peer messages. With `to`, it drops exactly the messages from `place` to `to`.
    OneWayCut = "one-way-cut": Links, Member, Healable, Unscaled, ONE_WAY_CUTS, Everywhere, BLOCKED;
    /// The member's host is lost: it falls silent, and its disk may lose unsynced writes. It restarts when the fault
    /// ends. A crash whose time is drawn at random may be delayed by up to five seconds so that it hits a critical
    /// moment: a WAL write, a directory change or a snapshot.
    Crash = "crash": Process, Member, Healable, Unscaled, CRASHES, Everywhere, STOPPED;
    /// Crashes all members at once. They restart when the fault ends. It may be delayed like a `crash`.
    PowerLoss = "power-loss": Process, All, Healable, Unscaled, POWER_LOSSES, Everywhere, STOPPED;
    /// Shuts the member down gracefully, and starts it again when the fault ends.
    Restart = "restart": Process, Member, Healable, Unscaled, &[], Everywhere, STOPPED;
    /// Freezes the member's process, as SIGSTOP would.
    Pause = "pause": Cpu, Member, Healable, Unscaled, &[], Everywhere, "a running member is held up";
    /// The member's timers fire only every `strength` ms, and all that are due by then fire together.
    LateWakeups = "late-wakeups": Cpu, Member, Fixed, Millis(1..=60_000), &[], Core, "a timer fires late";
    /// The member's disk is `strength` times slower, or each fsync takes `latency_us` longer.
    SlowDisk = "slow-disk":
        Disk, Member, Fixed, Factor(2..=10_000), &[], Everywhere, "a disk operation takes longer";
    /// No operation on the member's disk completes.
    DiskStall = "disk-stall": Disk, Member, Fixed, Unscaled, &[], Everywhere, "a disk operation waits";
    /// The next fsync of the member's WAL completes only when the fault ends. Other operations are not affected.
    SyncStall = "sync-stall": Disk, Member, Fixed, Unscaled, SYNC_STALLS, Everywhere, "an fsync waits";
    /// The member's disk is full, so no file can grow. The WAL is allocated a segment at a time, so in a scenario with
    /// this fault `knobs.wal_segment_bytes` is 1024 by default.
    NoSpace = "no-space": Disk, Member, Healable, Unscaled, FULL_DISKS, Everywhere, "an allocation fails";
    /// The next write to the member's disk fails, and the unsynced data of that file is lost. The member must halt. It
    /// restarts when the fault ends.
    WriteError = "write-error": Disk, Member, Healable, Unscaled, IO_ERRORS, Everywhere, "a write fails";
    /// The next fsync of a file on the member's disk fails, and the data that it covered is lost. The member must halt.
    /// It restarts when the fault ends.
    SyncError = "sync-error": Disk, Member, Healable, Unscaled, IO_ERRORS, Everywhere, "an fsync fails";
    /// The member's host reboots, and the tail of its WAL is corrupted. The member restarts when the fault ends, and
    /// may refuse to start. At most `damaged_members_max` members are affected.
    RotTail = "rot-tail": Data(Damage::LogEnd), Member, Healable, Unscaled, ROTTEN_TAILS, Core, CORRUPTED;
    /// Like `rot-tail`, but flips a bit in older data.
    Rot = "rot": Data(Damage::Older), Member, Healable, Unscaled, ROTTEN_DATA, Core, CORRUPTED;
    /// Like `rot-tail`, but moves sectors to the wrong location.
    MisdirectedWrite = "misdirected-write":
        Data(Damage::Misdirected), Member, Healable, Unscaled, MISDIRECTIONS, Core, CORRUPTED;
    /// The member's host reboots with an empty disk. The member restarts when the fault ends, and its responses must
    /// not count until it is bound again. At most a minority is wiped. An initial member is wiped only once all other
    /// members know its data directory, and not if it was the only one.
    Wipe = "wipe": Data(Damage::Everything), Member, Healable, Unscaled, WIPES, Core, CORRUPTED;
    /// The member's clock runs `strength` permille fast.
    ClockSkew = "clock-skew": Clock, Member, Healable, Permille(1..=500), CLOCK_SKEWS, Simulated, CLOCK_OFF;
    /// The member's clock jumps ahead by `strength` ms, at once. It never goes back.
    ClockStep = "clock-step": Clock, Member, Instant, Millis(1..=3_600_000), &[], Simulated, CLOCK_OFF;
    /// Drops `strength` permille of the messages between members: those to and from `place`, or all of them if `place`
    /// is `any`.
    Loss = "loss": Messages, MemberOrAll, Healable, Permille(1..=1_000), &[], Everywhere, "it drops a message";
    /// Delays messages between members by up to `strength` ms. `place` works as for `loss`.
    Delay = "delay": Messages, MemberOrAll, Healable, Millis(1..=60_000), &[], Everywhere, "it delays a message";
    /// Clients cannot reach the member.
    ClientCut = "client-cut":
        Clients, Member, Healable, Unscaled, &[], Everywhere, "a client's packet meets the cut";
    /// The member's memory is nearly used up, so it must raise an alarm that rejects writes until the fault ends.
    LowMemory = "low-memory":
        Memory, Member, Healable, Unscaled, &[], SimulatedAlone, "the member measures the shortage";
    /// The member gets another master key. In a run with this fault, most members start encrypted.
    KeyChange = "key-change":
        Keys, Member, Instant, Unscaled, KEY_CHANGES, SimulatedAlone, "the member's key file changes";
    /// Connections of the member are reset: `strength` permille of those that are open, and of those that are opened
    /// during the fault. A timed fault resets the open ones at once. All others break at a random byte.
    ConnectionReset = "connection-reset": Connections, Member, Healable, Permille(1..=1_000), &[], Server, BROKEN;
    /// Like `connection-reset`, but from a random byte on, one direction delivers nothing until the fault ends.
    ConnectionStall = "connection-stall": Connections, Member, Fixed, Permille(1..=1_000), &[], Server, BROKEN;
    /// Like `connection-reset`, but one direction ends with a FIN.
    HalfClose = "half-close": Connections, Member, Healable, Permille(1..=1_000), &[], Server, BROKEN;
    /// Like `connection-reset`, but from a random byte on, all packets are dropped, as if a NAT had lost its state.
    ConnectionVanish = "connection-vanish": Connections, Member, Healable, Permille(1..=1_000), &[], Server, BROKEN;
    /// The member's name lookups take `strength` ms.
    SlowDns = "slow-dns": Names, Member, Healable, Millis(1..=60_000), &[], Server, LOOKED_UP;
    /// The member's lookups of other members return the address of a wrong member.
    WrongDns = "wrong-dns": Names, Member, Healable, Unscaled, DNS_ERRORS, Server, LOOKED_UP;
    /// The member's host is lost, and comes back at a new IP address when the fault ends.
    NewAddress = "new-address": Process, Member, Healable, Unscaled, &[], Server, STOPPED;
    /// The member's certificate expires, and is renewed when the fault ends. A scenario with this fault has TLS,
    /// unless `server.tls_permille` is 0.
    CertificateExpiry = "certificate-expiry":
        Certificate, Member, Healable, Unscaled, &[], Server, "a client, or a peer without a connection, dials";
    /// The leader transfers its leadership to another member of `place`.
    LeaderChange = "leader-change":
        Calls, Member, Instant, Unscaled, &[], Programs, "a call of the program fails or is delayed";
    /// The next write that commits during the fault is answered with "request timed out". `place` limits this to one
    /// member, as it does for the next three kinds.
    LostReply = "lost-reply": Calls, MemberOrAll, Healable, Unscaled, &[], Programs, "a write loses its reply";
    /// Watch streams end with "server stopped", and new ones wait until the fault ends.
    WatchCut = "watch-cut": Calls, MemberOrAll, Healable, Unscaled, &[], Programs, "a watch is cut";
    /// Like `watch-cut`, but all members compact their history before the watches can resume.
    WatchCompact = "watch-compact":
        Calls, MemberOrAll, Healable, Unscaled, &[], Programs, "a watch misses an event";
    /// Lease keepalives are not processed until the fault ends.
    WithheldKeepalives = "withheld-keepalives":
        Calls, MemberOrAll, Healable, Unscaled, &[], Programs, "a keepalive is held back";
    /// Like `isolate`, but it prefers the member that has served the latest serializable read.
    StaleMember = "stale-member":
        Links, Member, Healable, Unscaled, &[], Programs, "a call returns a stale value, fails or is delayed";
    /// The cluster's time advances by the duration of the fault, while all programs stand still.
    FastForward = "fast-forward": Calls, All, Healable, Unscaled, &[], Programs, EXPIRED;
    /// One of the programs is frozen.
    ProgramPause = "program-pause": Program, All, Healable, Unscaled, &[], Programs, "a running program is frozen";
    /// One of the programs crashes. It starts again when the fault ends.
    ProgramCrash = "program-crash": Program, All, Healable, Unscaled, &[], Programs, "a running program ends";
    /// The next call during the fault, other than a keepalive, has no effect and is answered with "request timed out".
    /// `place` limits this to one member.
    LostRequest = "lost-request": Calls, MemberOrAll, Healable, Unscaled, &[], Programs, "a call is lost";
    /// All leases end at once, as if their holders had been paused for their TTL. With a `when` of `lease`,
    /// `lock-holder` or `lock-waiter`, one such lease expires.
    LeaseExpiry = "lease-expiry": Calls, All, Instant, Unscaled, &[], Programs, EXPIRED;
    /// Each step of the member takes up to `strength` µs, as on a starved CPU. Its inputs queue up meanwhile.
    SlowMember = "slow-member": Cpu, Member, Fixed, Micros(1..=60_000_000), &[], Core, "a step takes longer";
    /// The member's disk acknowledges fsyncs from a volatile cache, so a power loss during the fault undoes all writes
    /// since its start. That breaks an assumption of Raft: a run may fail without any bug.
    SyncIgnored = "sync-ignored": Disk, Member, Healable, Unscaled, &[], Core, "a power loss undoes an fsync";
    /// The member gets a memory limit of which the cluster's largest store takes `strength` permille, as that grows and
    /// shrinks. Its use is its own store and the state of an incoming snapshot.
    MemoryLimit = "memory-limit":
        Memory, Member, Healable, Permille(100..=10_000), &[], Core,
        "the member reaches the alarm, or gets a snapshot that does not fit beside its store";
    /// Ends the member's process, as SIGKILL does. Its connections are reset, and its disk keeps all writes. It
    /// restarts when the fault ends.
    Kill = "kill": Process, Member, Healable, Unscaled, &[], Everywhere, STOPPED;
    /// Kills the member's process when it begins its write number `strength`, counted from the start of the fault.
    /// The member restarts when the fault ends.
    KillAtWrite = "kill-at-write": Disk, Member, Healable, Ordinal(1..=1_000_000), &[], Everywhere, STOPPED;
    /// Like `kill-at-write`, but it counts the fsyncs of files and directories.
    KillAtFsync = "kill-at-fsync": Disk, Member, Healable, Ordinal(1..=1_000_000), &[], Everywhere, STOPPED;
    /// A bit flips in a value file of the running member, in a value of which a quorum has an intact copy. The member
    /// needs `knobs.value_budget_bytes`.
    RotValue = "rot-value": Values, Member, Instant, Unscaled, &[], Core, CORRUPTED;
    /// `strength` permille of the member's reads from its value files fail with an I/O error.
    ReadError = "read-error": Values, Member, Healable, Permille(1..=1_000), &[], Core, "a read fails";
}
