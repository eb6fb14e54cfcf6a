//! The variants of the fault kinds. The first variant of a kind is its plain one.

use crate::variant::Variant::{self, *};

/// A variant of one kind.
#[derive(Clone, Copy, Debug)]
pub struct Choice {
    /// The variant.
    pub variant: Variant,
    /// Out of 1,000 random faults, how many draw it.
    pub permille: u64,
    /// What it does.
    pub means: &'static str,
}

const fn choice(variant: Variant, permille: u64, means: &'static str) -> Choice {
    Choice { variant, permille, means }
}

const SILENT: &str = "The host is silent until the fault ends, so clients and peers time out.";
const REBOOTS: &str = "The host is back at once, and refuses connections. Calls in flight time out.";

pub(super) const ONE_WAY_CUTS: &[Choice] = &[
    choice(Outgoing, 350, "Drops what the member sends."),
    choice(Incoming, 350, "Drops what it would receive."),
    choice(OneLinkOut, 150, "Drops what it sends to one peer."),
    choice(OneLinkIn, 150, "Drops what it would receive from one peer."),
];
pub(super) const CRASHES: &[Choice] = &[
    choice(LostHost, 150, SILENT),
    choice(Reboot, 600, REBOOTS),
    choice(Killed, 250, "Only the process ends, as with `kill`."),
];
pub(super) const POWER_LOSSES: &[Choice] = &[choice(LostHost, 200, SILENT), choice(Reboot, 800, REBOOTS)];
pub(super) const FULL_DISKS: &[Choice] = &[
    choice(StaysFull, 500, "Space that the member frees is taken, too."),
    choice(Reusable, 500, "The member can reuse the space that it frees."),
];
pub(super) const SYNC_STALLS: &[Choice] = &[
    choice(Wal, 200, "The next fsync of the WAL stalls."),
    choice(AnyFile, 800, "The next fsync of any file or directory stalls."),
];
pub(super) const IO_ERRORS: &[Choice] = &[
    choice(Cached, 350, "Reads still return the lost data, from the page cache."),
    choice(Reverted, 350, "Reads return the old data."),
    choice(Reboot, 300, "The host reboots after the member has halted."),
];
pub(super) const ROTTEN_TAILS: &[Choice] = &[
    choice(BitFlip, 600, "A bit flips in one of the last records."),
    choice(LostSectors, 400, "The last sectors below the durability watermark read as zeros."),
];
pub(super) const ROTTEN_DATA: &[Choice] = &[
    choice(Wal, 450, "The bit is in the WAL."),
    choice(Checkpoint, 250, "It is in a checkpoint."),
    choice(Watermark, 300, "It is in a durability watermark."),
];
pub(super) const MISDIRECTIONS: &[Choice] = &[
    choice(Wal, 550, "Sectors move within the WAL."),
    choice(Checkpoint, 150, "They move within the checkpoints."),
    choice(Across, 300, "They move between the WAL and a checkpoint."),
];
pub(super) const WIPES: &[Choice] = &[
    choice(Rejoins, 700, "An initial member halts, and then joins again, as with `--auto-replace`."),
    choice(StaysDown, 300, "An initial member halts, and stays down."),
];
pub(super) const CLOCK_SKEWS: &[Choice] =
    &[choice(Fast, 500, "The clock runs fast."), choice(Slow, 500, "The clock runs slow.")];
pub(super) const KEY_CHANGES: &[Choice] = &[
    choice(NewKey, 750, "The member gets a new key."),
    choice(Plaintext, 250, "It turns encryption off. If it cannot, it gets a new key."),
];
pub(super) const DNS_ERRORS: &[Choice] = &[
    choice(WrongAddress, 500, "A lookup returns the address of another member."),
    choice(Failure, 500, "A lookup fails."),
];
