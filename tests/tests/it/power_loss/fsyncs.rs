//! Which fsyncs the server needs, and which activity shows that. [`Call::Fsync`](super::strace::Call) explains the
//! names. An fsync "after no change" is for what a killed process or the operator has left unsynced.

/// Each fsync that is needed, after the activity that must fail without it.
pub const NEEDED: &[(&str, &str)] = &[
    ("checkpoints", ". after creating *.etcd"),
    ("checkpoints", ". after no change"),
    ("checkpoints", "*.etcd after creating member"),
    ("checkpoints", "*.etcd after no change"),
    ("checkpoints", "member after creating snap"),
    ("checkpoints", "*.tmp after a write"),
    ("checkpoints", "wal after renaming to *-*.wal"),
    ("checkpoints", "wal after no change"),
    ("checkpoints", "*-*.wal after a write"),
    ("checkpoints", "durable.marks.tmp after a write"),
    ("checkpoints", "*-*.ckpt.tmp after a write"),
    ("large write", "*-*.wal after a large write"),
    ("three members", "*-*.wal after a write"),
    ("WAL directory", "volume after creating wal"),
    ("WAL directory", "volume after no change"),
    ("moved WAL", "wal.id.tmp after a write"),
    ("moved WAL", "member after creating wal.id.tmp"),
    ("moved WAL", "wal after renaming to wal.id"),
    ("moved WAL", "member after creating wal.owner"),
    ("auto-TLS", "key.pem.tmp after a write"),
    ("auto-TLS", "cert.pem.tmp after a write"),
    ("auto-TLS", "peer after no change"),
    ("auto-TLS", "fixtures after creating peer"),
    ("auto-TLS", "fixtures after no change"),
    ("join", "introduction.tmp after a write"),
    ("join", "member after renaming to introduction"),
    ("join", "snap after renaming to *-*.ckpt"),
    ("force", "*-*.ckpt.tmp after a write"),
    ("force", "snap after renaming to *-*.ckpt"),
    ("force", "member after creating forced"),
    ("force again", "member after removing forced"),
    ("force again", "member after no change"),
    ("save", "backup.db after a write"),
    ("save", ". after creating backup.db"),
    ("restore", "*-*.ckpt.tmp after a write"),
    ("restore", "snap after renaming to *-*.ckpt"),
    ("restore", "*-*.wal after a write"),
    ("restore", "wal after renaming to durable.marks"),
    ("restore", "member after removing restoring"),
    ("conversion", "wal after renaming to etcdutl.wal"),
    ("log compression", "detcd-*-*-*-*-*.*.log.gz after a write"),
    ("log compression", "logs after creating detcd-*-*-*-*-*.*.log.gz"),
];

/// The fsyncs that a power loss alone does not need, by a part of their names.
pub const NOT_NEEDED: &[&str] = &[
    // The watermark only distinguishes corruption from a torn write.
    "durable.marks after a write",
    // The reserve is for a full disk. Another file may be created before its directory is synced.
    "reserve.tmp",
    "snap after creating",
    // A file whose removal is undone is removed again.
    "snap after removing",
    "wal after removing",
    // The same directory is synced again before anything depends on the name.
    "wal after creating",
    "snap after no change",
    "snap after renaming to db.tmp",
    "peer after renaming to cert.pem",
    "*.etcd after creating fixtures",
    // These guard against a start on an unfinished restore or on a copy, for which nothing was acknowledged.
    "member after creating restoring",
    "wal.owner after a write",
    // This orders the ID before the symlink, which matters if the WAL's volume is then unmounted.
    "member after renaming to wal.id",
    // This orders the key before the certificate, which matters after a second interruption.
    "peer after renaming to key.pem",
];

/// The fsyncs that only some runs have, by a part of their names. The states around them are checked then, but no
/// activity leaves them out.
pub const NOT_LEFT_OUT: &[&str] = &[
    // Some kills make a joining member move its data aside.
    "lost-* after",
    "replacing",
    // The checkpoint at a rise of the cluster version has the large value if the put came first.
    "*-*.ckpt.tmp after a large write",
];
