//! Tests the disk workers and the data directory on a real file system.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::mpsc;

use bytes::Bytes;

use super::*;

struct Bench {
    disk: Disk,
    dir: Arc<DataDir>,
    done: mpsc::Receiver<(DiskOp, Result<DiskReply, DiskError>)>,
    last: u64,
}

impl Bench {
    fn new(path: &Path) -> Bench {
        let dir = Arc::new(DataDir::open(path).expect("a data directory"));
        let (sender, done) = mpsc::channel();
        let report: Done = Arc::new(move |op, result| sender.send((op, result)).expect("the test listens"));
        Bench { disk: Disk::new(Host::start(), Arc::clone(&dir), report, Arc::new(|_, _| {})), dir, done, last: 0 }
    }

    fn perform(&mut self, action: DiskAction) -> Result<DiskReply, DiskError> {
        self.last += 1;
        self.disk.issue(DiskOp(self.last), action);
        let (op, result) = self.done.recv().expect("an answer");
        assert_eq!(op, DiskOp(self.last));
        result
    }

    fn read(&mut self, file: &str, offset: u64, len: u64) -> Bytes {
        match self.perform(DiskAction::Read { file: file.into(), offset, len }) {
            Ok(DiskReply::Data(bytes)) => bytes,
            other => panic!("{other:?}"),
        }
    }
}

const DONE: Result<DiskReply, DiskError> = Ok(DiskReply::Done);

#[test]
fn written_bytes_read_back_after_a_rename() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut bench = Bench::new(&folder.path().join("data"));
    let (a, b): (Arc<str>, Arc<str>) = ("member/wal/a".into(), "member/wal/b".into());
    assert_eq!(bench.perform(DiskAction::Allocate { file: a.clone(), size_bytes: 10_000 }), DONE);
    let bytes = Bytes::from_static(b"hello");
    assert_eq!(bench.perform(DiskAction::Append { file: a.clone(), offset: 4_096, bytes }), DONE);
    assert_eq!(bench.perform(DiskAction::Sync { file: a.clone() }), DONE);
    assert_eq!(bench.perform(DiskAction::Rename { from: a.clone(), to: b.clone() }), DONE);
    assert_eq!(bench.perform(DiskAction::SyncDir { dir: "member/wal".into() }), DONE);
    assert_eq!(bench.read("member/wal/b", 4_094, 9), Bytes::from_static(b"\0\0hello\0\0"));
    assert_eq!(bench.read("member/wal/b", 9_998, 100), Bytes::from_static(b"\0\0"), "short at the end of the file");
    assert_eq!(bench.read("member/wal/b", 20_000, 100), Bytes::new());
    assert_eq!(bench.dir.listing().expect("a listing").files, [("member/wal/b".to_string(), 10_000)]);
    assert_eq!(bench.perform(DiskAction::Remove { file: b.clone() }), DONE);
    assert_eq!(bench.perform(DiskAction::Remove { file: b.clone() }), DONE, "its absence is no error");
    assert!(matches!(bench.perform(DiskAction::Sync { file: b }), Err(DiskError::Io(_))));
    block_on(bench.disk.close(None));
}

#[test]
fn a_replaced_file_is_not_written_to_any_more() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut bench = Bench::new(folder.path());
    for (file, byte) in [("member/snap/new", b'n'), ("member/snap/old", b'o')] {
        assert_eq!(bench.perform(DiskAction::Allocate { file: file.into(), size_bytes: 2 }), DONE);
        let bytes = Bytes::from(vec![byte; 2]);
        assert_eq!(bench.perform(DiskAction::Append { file: file.into(), offset: 0, bytes }), DONE);
    }
    let rename = DiskAction::Rename { from: "member/snap/new".into(), to: "member/snap/old".into() };
    assert_eq!(bench.perform(rename), DONE);
    let bytes = Bytes::from_static(b"!");
    assert_eq!(bench.perform(DiskAction::Append { file: "member/snap/old".into(), offset: 0, bytes }), DONE);
    assert_eq!(bench.read("member/snap/old", 0, 2), Bytes::from_static(b"!n"));
}

#[test]
fn allocation_keeps_what_is_there_and_says_no_space_only_when_nothing_happened() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut bench = Bench::new(folder.path());
    let file: Arc<str> = "member/wal/a".into();
    assert_eq!(bench.perform(DiskAction::Allocate { file: file.clone(), size_bytes: 3 }), DONE);
    let bytes = Bytes::from_static(b"abc");
    assert_eq!(bench.perform(DiskAction::Append { file: file.clone(), offset: 0, bytes }), DONE);
    assert_eq!(bench.perform(DiskAction::Allocate { file: file.clone(), size_bytes: 5 }), DONE);
    assert_eq!(bench.read(&file, 0, 9), Bytes::from_static(b"abc\0\0"));
    // Larger than any disk, but below the file size limit.
    let huge = bench.perform(DiskAction::Allocate { file: file.clone(), size_bytes: 15 << 40 });
    assert!(matches!(huge, Err(DiskError::NoSpace | DiskError::Io(_))), "{huge:?}");
    assert_eq!(bench.read(&file, 0, 9), Bytes::from_static(b"abc\0\0"));
    let absent = bench.perform(DiskAction::Allocate { file: "member/wal/b".into(), size_bytes: 15 << 40 });
    assert!(absent.is_err());
    assert_eq!(bench.dir.listing().expect("a listing").files, [(file.to_string(), 5)]);
}

#[test]
fn writes_need_an_allocated_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut bench = Bench::new(folder.path());
    let bytes = Bytes::from_static(b"abc");
    let result = bench.perform(DiskAction::Append { file: "member/wal/none".into(), offset: 0, bytes });
    assert!(matches!(result, Err(DiskError::Io(_))), "{result:?}");
}

#[test]
fn neither_marks_nor_checkpoints_hold_up_the_log() {
    let folder = tempfile::tempdir().expect("a folder");
    let dir = Arc::new(DataDir::open(folder.path()).expect("a data directory"));
    let (sender, done) = mpsc::channel();
    let (release, released) = mpsc::channel::<()>();
    let released = std::sync::Mutex::new(released);
    // Block the first action's worker in its callback until all other actions are done.
    let report: Done = Arc::new(move |op, result| {
        if op == DiskOp(1) {
            released.lock().expect("nobody panics").recv().expect("the test releases it");
        }
        sender.send((op, result)).expect("the test listens");
    });
    for slow in [MARKS_FILE, "member/snap/a.ckpt"] {
        let mut disk = Disk::new(Host::start(), Arc::clone(&dir), Arc::clone(&report), Arc::new(|_, _| {}));
        for (op, file) in [(1, slow), (2, "member/wal/a.wal")] {
            disk.issue(DiskOp(op), DiskAction::Allocate { file: file.into(), size_bytes: 1 });
        }
        assert_eq!(done.recv(), Ok((DiskOp(2), DONE)));
        release.send(()).expect("it waits");
        assert_eq!(done.recv(), Ok((DiskOp(1), DONE)));
        block_on(disk.close(None));
    }
}

#[test]
fn more_files_than_stay_open_all_keep_their_bytes() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut bench = Bench::new(folder.path());
    let name = |number: u8| Arc::<str>::from(format!("member/wal/{number}"));
    for number in 0..40 {
        assert_eq!(bench.perform(DiskAction::Allocate { file: name(number), size_bytes: 1 }), DONE);
        let bytes = Bytes::from(vec![number]);
        assert_eq!(bench.perform(DiskAction::Append { file: name(number), offset: 0, bytes }), DONE);
        if number % 2 == 0 {
            assert_eq!(bench.perform(DiskAction::Sync { file: name(number) }), DONE);
        }
    }
    for number in 0..40 {
        assert_eq!(bench.read(&name(number), 0, 1), Bytes::from(vec![number]));
    }
}

#[test]
fn a_data_directory_is_private_and_for_one_process() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("deep/data");
    let dir = DataDir::open(&path).expect("a data directory");
    for name in ["", "member", "member/wal", "member/snap"] {
        let mode = std::fs::metadata(path.join(name)).expect(name).permissions().mode();
        assert_eq!(mode & 0o777, 0o700, "{name}");
    }
    let second = DataDir::open(&path).expect_err("it is locked");
    assert!(second.to_string().ends_with("is in use by another process"), "{second}");
    drop(dir);
    DataDir::open(&path).expect("free again");
}

#[test]
fn the_member_list_of_a_join_is_saved() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("data");
    assert_eq!(DataDir::introduction(&path).expect("nothing"), None);
    let dir = DataDir::open(&path).expect("a data directory");
    for member_list in [&b"first"[..], b"second"] {
        dir.introduce(member_list).expect("kept");
        assert_eq!(DataDir::introduction(&path).expect("readable").as_deref(), Some(member_list));
    }
    // A full disk does not keep a member from starting again.
    std::fs::create_dir(path.join("member/introduction.tmp")).expect("nothing can be written there");
    dir.introduce(b"second").expect("it is kept already");
    assert!(dir.introduce(b"third").is_err());
}

#[test]
fn files_behind_a_symlink_are_listed_and_those_outside_the_member_folders_are_not() {
    let temp = tempfile::tempdir().expect("a directory");
    let (data, elsewhere) = (temp.path().join("data"), temp.path().join("fast"));
    drop(DataDir::open(&data).expect("a data directory"));
    std::fs::create_dir(&elsewhere).expect("a folder");
    std::fs::remove_dir(data.join("member/wal")).expect("it is empty");
    std::os::unix::fs::symlink(&elsewhere, data.join("member/wal")).expect("a link");
    std::fs::write(elsewhere.join("0.wal"), b"log").expect("a file");
    std::fs::write(data.join("README"), b"not ours").expect("a file");
    let dir = DataDir::open(&data).expect("there is a member");
    assert_eq!(dir.listing().expect("a listing").files, [("member/wal/0.wal".to_string(), 3)]);

    std::os::unix::fs::symlink("nowhere", data.join("member/snap/lost")).expect("a link");
    assert!(dir.listing().is_err(), "a link that leads nowhere is no missing file");
}

#[test]
fn a_wal_on_its_own_file_system_has_a_reserve_there() {
    use std::os::unix::fs::MetadataExt as _;
    let folder = tempfile::tempdir().expect("a folder");
    let device = |path: &Path| std::fs::metadata(path).expect("metadata").dev();
    let Some(wal) = tempfile::tempdir_in("/dev/shm").ok().filter(|wal| device(wal.path()) != device(folder.path()))
    else {
        return detcd_harness::etcd::skipped("the WAL's reserve: /dev/shm is not a second file system");
    };
    for (name, wal, expected) in [("apart", Some(wal.path()), Some(4096)), ("together", None, None)] {
        wal_dir::attach(&folder.path().join(name), wal).expect("attached");
        let mut bench = Bench::new(&folder.path().join(name));
        let reserve = bench.dir.path_of(wal_reserve::FILE);
        let reserved = || std::fs::metadata(&reserve).ok().map(|metadata| metadata.len());
        let allocate = |file: &str, size_bytes| DiskAction::Allocate { file: file.into(), size_bytes };
        assert_eq!(bench.perform(allocate("member/wal/0.tmp", 4096)), DONE);
        assert_eq!(reserved(), expected);
        assert!(bench.perform(allocate("member/snap/0.tmp", 15 << 40)).is_err());
        assert_eq!(reserved(), expected, "it cannot help a checkpoint");
        assert!(bench.perform(allocate("member/wal/1.tmp", 15 << 40)).is_err());
        assert_eq!(reserved(), None);
        assert_eq!(bench.perform(allocate("member/wal/1.tmp", 4096)), DONE);
        assert_eq!(reserved(), expected);
    }
}
