//! For each kind of fault, what its steps are and what clients then see.

use detcd_sim::scenario::FaultKind::{self, *};

/// Steps that strike a cluster which `m1` leads.
pub struct Case {
    pub steps: Vec<&'static str>,
    /// A letter for each member: `w` if it takes a write, `r` if it only serves a serializable read, `t` if that read
    /// times out, and `u` if it is unreachable. `.` is any of them.
    /// If it `is_sorted`, the seed decides which member has which letter.
    pub seen: &'static str,
    pub is_sorted: bool,
    /// The exit status, which is 1 if the fault breaks an assumption of Raft.
    pub status: i32,
    /// Further knobs, each after a comma.
    pub knobs: &'static str,
    /// Further steps at the real level.
    pub on_real: &'static [&'static str],
}

pub fn case(steps: &[&'static str], seen: &'static str) -> Case {
    Case { steps: steps.to_vec(), seen, is_sorted: false, status: 0, knobs: "", on_real: &[] }
}

/// Returns the cases of a kind. Those for programs have none: `testbed/server-sim/tests/` has their tests.
pub fn of(kind: FaultKind) -> Vec<Case> {
    // Connections that are open need no lookup and no handshake.
    const REDIAL: &str = "kill m2 for 10ms";
    match kind {
        Isolate => vec![case(&["isolate m3"], "wwr"), case(&["isolate leader"], "rww")],
        Split => vec![case(&["split m1 to m2, m3"], "rww")],
        Bridge => vec![case(&["bridge m1 to m3 via m2"], "wwr")],
        Ring => vec![Case { is_sorted: true, ..case(&["ring"], "rrwww") }],
        OneWayCut => vec![
            case(&["one-way-cut m1"], "rww"),
            case(&["one-way-cut m3 as incoming"], "wwr"),
            case(&["one-way-cut m3 to m1"], "wwr"),
        ],
        Crash => vec![
            case(&["crash leader"], "tww"),
            case(&["crash m3 as reboot"], "wwu"),
            case(&["crash m3 as killed"], "wwu"),
        ],
        Kill => vec![case(&["kill leader"], "uww")],
        PowerLoss => vec![case(&["power-loss"], "ttt"), case(&["power-loss as reboot"], "uuu")],
        Restart => vec![case(&["stop m3"], "wwu")],
        Pause => vec![case(&["pause leader"], "tww")],
        LateWakeups => vec![case(&["late-wakeups m3 by 100ms for 6s"], "www")],
        SlowMember => vec![case(&["slow-member m3 by 60s for 6s"], "wwt")],
        SlowDisk => vec![case(&["slow-disk m2, m3 by 20s for 6s"], "rrr")],
        DiskStall => vec![case(&["disk-stall m2, m3 for 6s"], "rrr")],
        SyncStall => vec![case(&["sync-stall m2, m3 for 6s"], "rrr")],
        SyncIgnored => vec![Case { status: 1, ..case(&["sync-ignored m3", "sleep 1s", "crash m3"], "wwt") }],
        NoSpace => {
            // No flag makes the segments of a real member's WAL small.
            vec![Case { on_real: &["fill 1400 keys of 100KB"], ..case(&["no-space all members"], "rrr") }]
        }
        WriteError => vec![case(&["write-error m3"], "wwu"), case(&["write-error m3 as reboot"], "wwu")],
        SyncError => vec![case(&["sync-error m3"], "wwu")],
        KillAtWrite => vec![case(&["kill-at-write m3 by 5"], "wwu")],
        KillAtFsync => vec![case(&["kill-at-fsync leader by 5"], "uww")],
        RotTail => vec![case(&["rot-tail m3 as lost-sectors"], "wwu")],
        Rot => vec![case(&["rot m3"], "wwu")],
        // Only data below the durability watermark is moved.
        MisdirectedWrite => {
            vec![Case { knobs: ", wal_mark_interval_bytes = 512", ..case(&["misdirected-write m3"], "wwu") }]
        }
        Wipe => vec![case(&["sleep 3s", "wipe m3"], "wwu")],
        ClockSkew => vec![case(&["clock-skew m3 by 20%"], "www")],
        ClockStep => vec![case(&["clock-step m3 by 5s"], "www")],
        Loss => vec![case(&["loss m3 by 100%"], "wwr")],
        Delay => vec![case(&["delay m3 by 60s for 6s"], "wwr")],
        ClientCut => vec![case(&["client-cut m3"], "wwt")],
        LowMemory => vec![case(&["low-memory m3"], "rrr")],
        MemoryLimit => vec![case(&["memory-limit m3 by 300%"], "rrr")],
        RotValue => vec![Case { knobs: VALUE_FILES, ..case(&["sleep 2s", "rot-value m3"], "www") }],
        ReadError => vec![Case { knobs: VALUE_FILES, ..case(&["sleep 2s", "read-error m3 by 100% for 1s"], "www") }],
        KeyChange => vec![case(&["key-change m3"], "www")],
        ConnectionReset => vec![case(&["connection-reset m3 by 100% for 1s"], "www")],
        ConnectionStall => vec![case(&["connection-stall m3 by 100% for 1s"], "www")],
        HalfClose => vec![case(&["half-close m3 by 100% for 1s"], "www")],
        ConnectionVanish => vec![case(&["connection-vanish m3 by 100% for 1s"], "ww.")],
        SlowDns => vec![case(&["slow-dns m3 by 100ms", REDIAL], "www")],
        WrongDns => vec![case(&["wrong-dns m3 for 1s", REDIAL], "www")],
        NewAddress => vec![case(&["new-address m3"], "wwt")],
        CertificateExpiry => {
            vec![case(&["certificate-expiry m3 for 1s", REDIAL], "www")]
        }
        LeaderChange | LostReply | LostRequest | WatchCut | WatchCompact | WithheldKeepalives | StaleMember
        | FastForward | LeaseExpiry | ProgramPause | ProgramCrash => Vec::new(),
    }
}

/// The knobs with which every value goes into a value file.
const VALUE_FILES: &str = ", value_budget_bytes = 0, value_file_value_bytes_min = 1, value_file_bytes = 1";
