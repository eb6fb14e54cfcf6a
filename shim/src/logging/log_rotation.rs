//! Log files, and their rotation by size (`--enable-log-rotation`).
//!
//! Rotated files are named as in etcd: `etcd.log` becomes `etcd-2006-01-02T15-04-05.000.log`, in UTC, and gets `.gz`
//! when it is compressed. A background thread compresses and deletes them, so that logging never waits for it.
//! Deletion comes first and no failure stops the rest, because a full disk needs the cleanup most.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "log outputs are not simulated")]

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use time::OffsetDateTime;

use crate::config::logging::Rotation;
use crate::os::durable;
use crate::os::host::Host;

/// The form of the time in a rotated file's name, with 0 for each digit. Such times sort as text.
const STAMP: &str = "0000-00-00T00-00-00.000";
/// How often files are deleted without a rotation: they age, and what failed may work later.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);

/// A log file.
pub(super) struct LogFile {
    path: PathBuf,
    /// `None` while the file cannot be created. Each line tries again.
    file: Option<File>,
    /// The last file that was rotated, whose mode and owner the next one gets.
    previous: Option<Box<Metadata>>,
    /// Whether a failed write has left part of a line.
    is_in_line: bool,
    /// The size limit, and the channel that wakes the cleanup thread. `None` if the file is not rotated.
    rotation: Option<(u64, mpsc::SyncSender<()>)>,
}

impl LogFile {
    /// Opens the file for appending. As in etcd, a file that is rotated is created private, with its directory.
    pub(super) fn open(path: &Path, rotation: Option<Rotation>) -> io::Result<LogFile> {
        let new = |path, file, rotation| LogFile { path, file, previous: None, is_in_line: false, rotation };
        // A device or a pipe must not be renamed.
        let Some(rotation) = rotation.filter(|_| path.is_file() || !path.exists()) else {
            return Ok(new(path.into(), Some(OpenOptions::new().append(true).create(true).open(path)?), None));
        };
        let path = std::path::absolute(path)?;
        // Delete old files now, to free disk space for the first lines. The cleanup thread reports any failure.
        drop(clean_up(&path, Rotation { compresses: false, ..rotation }, OffsetDateTime::now_utc()));
        let file = match create(&path, None) {
            Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => None,
            file => Some(file?),
        };
        let (wake, woken) = mpsc::sync_channel(1);
        let current = path.clone();
        Host::start().thread("log-cleanup", move || keep_clean(&current, rotation, &woken))?;
        Ok(new(path, file, Some((rotation.bytes_max, wake))))
    }

    /// Appends a line, after a rotation if the line would exceed the size limit.
    pub(super) fn append(&mut self, line: &[u8]) -> io::Result<()> {
        if let (Some((bytes_max, wake)), Some(file)) = (&self.rotation, &self.file) {
            let metadata = file.metadata()?;
            if metadata.len() > 0 && metadata.len() + u64::from(self.is_in_line) + line.len() as u64 > *bytes_max {
                rotate(&self.path)?;
                (self.file, self.previous, self.is_in_line) = (None, Some(metadata.into()), false);
                // If the channel is full, a cleanup is due anyway.
                let _ = wake.try_send(());
            }
        }
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(create(&self.path, self.previous.as_deref())?),
        };
        write_line(file, line, &mut self.is_in_line)
    }
}

/// Writes a line. If a full disk has cut the previous one, ends that first, so that this one can be parsed.
fn write_line(file: &mut impl Write, mut line: &[u8], is_in_line: &mut bool) -> io::Result<()> {
    if *is_in_line {
        file.write_all(b"\n")?;
        *is_in_line = false;
    }
    while !line.is_empty() {
        match file.write(line) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => (line, *is_in_line) = (&line[written..], written < line.len()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Opens a file for appending. A new one is private, or has the mode and, if that is permitted, the owner of `model`.
fn create(path: &Path, model: Option<&Metadata>) -> io::Result<File> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    open_like(OpenOptions::new().append(true), path, model)
}

fn open_like(options: &mut OpenOptions, path: &Path, model: Option<&Metadata>) -> io::Result<File> {
    let file = options.create(true).mode(model.map_or(0o600, Metadata::mode)).open(path)?;
    if let Some(model) = model {
        let _ = std::os::unix::fs::fchown(&file, Some(model.uid()), Some(model.gid()));
    }
    Ok(file)
}

/// Renames the file to an unused name with the current time. It may have been deleted or moved by someone else.
fn rotate(path: &Path) -> io::Result<()> {
    let (prefix, extension) = name_parts(path);
    let name = |time, suffix: &str| path.with_file_name(format!("{prefix}{}{extension}{suffix}", stamp(time)));
    let mut time = OffsetDateTime::now_utc();
    while name(time, "").exists() || name(time, ".gz").exists() {
        time += time::Duration::MILLISECOND;
    }
    match fs::rename(path, name(time, "")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        renamed => renamed,
    }
}

/// Returns what precedes and what follows the time in the name of a rotated file.
fn name_parts(path: &Path) -> (String, String) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let (stem, extension) = name.split_at(name.rfind('.').unwrap_or(name.len()));
    (format!("{stem}-"), extension.into())
}

fn stamp(time: OffsetDateTime) -> String {
    let (hour, minute, second, milli) = time.to_hms_milli();
    format!("{}T{hour:02}-{minute:02}-{second:02}.{milli:03}", time.date())
}

/// Cleans up now, after each rotation and periodically, until the log file is dropped. Logs a lasting failure once.
fn keep_clean(path: &Path, rotation: Rotation, woken: &mpsc::Receiver<()>) {
    let (mut reported, mut due) = (None, rotation);
    loop {
        let failure = clean_up(path, due, OffsetDateTime::now_utc()).err().map(|error| error.to_string());
        if let Some(error) = failure.as_ref().filter(|_| failure != reported) {
            tracing::warn!(path = %path.display(), %error, "failed to compress or delete rotated log files");
        }
        reported = failure;
        due = match woken.recv_timeout(CLEANUP_INTERVAL) {
            Ok(()) => rotation,
            // Do not retry compression periodically: one that does not fit would fill the disk each time.
            Err(mpsc::RecvTimeoutError::Timeout) => Rotation { compresses: false, ..rotation },
            Err(mpsc::RecvTimeoutError::Disconnected) => return,
        };
    }
}

/// Deletes the rotated files of `path` that are too old or too many, and then compresses the rest if that is
/// configured. Returns the first error, after it has tried every file.
fn clean_up(path: &Path, rotation: Rotation, now: OffsetDateTime) -> io::Result<()> {
    let (prefix, extension) = name_parts(path);
    let stamp_of = |name: &str| {
        let (time, rest) = name.strip_prefix(&prefix)?.split_at_checked(STAMP.len())?;
        let is_ours = matches!(rest.strip_prefix(&extension), Some("" | ".gz"))
            && time.replace(|c: char| c.is_ascii_digit(), "0") == STAMP;
        is_ours.then(|| time.to_string())
    };
    // A crash during compression leaves two files with the same time.
    let mut rotated: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
    for entry in fs::read_dir(path.parent().unwrap_or(path))? {
        let entry = entry?;
        if let Some(time) = entry.file_name().to_str().and_then(stamp_of).filter(|_| !entry.path().is_dir()) {
            rotated.entry(time).or_default().push(entry.path());
        }
    }
    let age_max = i32::try_from(rotation.days_max).ok().filter(|days| *days > 0);
    let oldest = age_max.and_then(|days| now.checked_sub(time::Duration::days(days.into()))).map(stamp);
    let (mut outcome, mut uncompressed) = (Ok(()), Vec::new());
    for (newer, (time, files)) in (0..).zip(rotated.iter().rev()) {
        let is_surplus = rotation.backups_max > 0 && newer >= rotation.backups_max;
        let plain = path.with_file_name(format!("{prefix}{time}{extension}"));
        if is_surplus || oldest.as_ref().is_some_and(|oldest| time < oldest) {
            outcome = files.iter().map(fs::remove_file).fold(outcome, Result::and);
        } else if rotation.compresses && files.contains(&plain) {
            uncompressed.push(plain);
        }
    }
    uncompressed.iter().map(|plain| compress(plain)).fold(outcome, Result::and)
}

/// Replaces a file by its gzip form. After a failure, no partial `.gz` file takes up space.
fn compress(plain: &Path) -> io::Result<()> {
    let (mut source, packed) = (File::open(plain)?, plain.with_added_extension("gz"));
    let file = open_like(OpenOptions::new().write(true).truncate(true), &packed, Some(&source.metadata()?))?;
    let mut encoder = GzEncoder::new(file, Compression::default());
    let written = io::copy(&mut source, &mut encoder).and_then(|_| encoder.finish()?.sync_all());
    written.inspect_err(|_| drop(fs::remove_file(&packed)))?;
    durable::sync_dir(plain.parent().unwrap_or(plain))?;
    fs::remove_file(plain)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    fn names(folder: &Path) -> Vec<String> {
        let entries = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").file_name());
        let mut names: Vec<String> = entries.map(|name| name.into_string().expect("UTF-8")).collect();
        names.sort();
        names
    }

    #[test]
    fn rotation_keeps_every_line_whole_and_every_file_within_its_limit() {
        let temporary = tempfile::tempdir().expect("a folder");
        let folder = temporary.path().join("logs");
        let rotation = Some(Rotation { bytes_max: 25, ..Rotation::default() });
        let lines: Vec<String> = (10..30).map(|number| format!("line {number}\n")).collect();
        for run in lines.chunks(7) {
            let mut file = LogFile::open(&folder.join("etcd.log"), rotation).expect("opened");
            run.iter().for_each(|line| file.append(line.as_bytes()).expect("written"));
        }
        let read = |name: &String| fs::read_to_string(folder.join(name)).expect("text");
        let mut files: Vec<String> = names(&folder).iter().map(read).collect();
        files.sort();
        assert_eq!(files, lines.chunks(3).map(<[String]>::concat).collect::<Vec<_>>());
        assert_eq!(fs::metadata(folder.join("etcd.log")).expect("a file").mode() & 0o777, 0o600);
    }

    fn day(day: u8) -> String {
        format!("etcd-1970-01-0{day}T00-00-00.000.log")
    }

    #[test]
    fn cleanup_deletes_by_number_and_age_compresses_the_rest_and_leaves_other_files() {
        let folder = tempfile::tempdir().expect("a folder");
        let others = ["etcd-audit-log-of-another-app.log", "etcd.log"].map(String::from);
        for name in [day(1), day(2) + ".gz", day(3), day(4), day(4) + ".gz"].iter().chain(&others) {
            fs::write(folder.path().join(name), "text").expect("written");
        }
        let now = OffsetDateTime::UNIX_EPOCH + time::Duration::days(4);
        let left = |rotation| {
            clean_up(&folder.path().join("etcd.log"), rotation, now).expect("cleaned up");
            names(folder.path()).strip_suffix(&others).expect("the other files stay").to_vec()
        };
        assert_eq!(left(Rotation { days_max: u64::MAX, ..Rotation::default() }).len(), 5);
        assert_eq!(left(Rotation { backups_max: 3, ..Rotation::default() })[..2], [day(2) + ".gz", day(3)]);
        let compressed = left(Rotation { days_max: 2, compresses: true, ..Rotation::default() });
        assert_eq!(compressed, [day(3) + ".gz", day(4) + ".gz"]);
        let mut text = String::new();
        let file = File::open(folder.path().join(&compressed[1])).expect("a file");
        flate2::read::GzDecoder::new(file).read_to_string(&mut text).expect("gzip");
        assert_eq!(text, "text");
    }

    #[test]
    fn a_failed_compression_leaves_no_partial_file_and_stops_neither_deletion_nor_other_compressions() {
        if detcd_harness::etcd::lacks_linux("compressing a log into /dev/full") {
            return;
        }
        let folder = tempfile::tempdir().expect("a folder");
        (1..=4).for_each(|number| fs::write(folder.path().join(day(number)), "text").expect("written"));
        std::os::unix::fs::symlink("/dev/full", folder.path().join(day(4) + ".gz")).expect("a link");
        fs::create_dir(folder.path().join(day(5))).expect("a directory, which is no backup");
        let rotation = Rotation { backups_max: 2, compresses: true, ..Rotation::default() };
        assert!(clean_up(&folder.path().join("etcd.log"), rotation, OffsetDateTime::UNIX_EPOCH).is_err());
        assert_eq!(names(folder.path()), [day(3) + ".gz", day(4), day(5)]);
    }

    #[test]
    fn surplus_files_are_gone_before_the_first_line_is_written() {
        let folder = tempfile::tempdir().expect("a folder");
        (1..=2).for_each(|number| fs::write(folder.path().join(day(number)), "text").expect("written"));
        let rotation = Rotation { backups_max: 1, ..Rotation::default() };
        let _file = LogFile::open(&folder.path().join("etcd.log"), Some(rotation)).expect("opened");
        assert_eq!(names(folder.path()), [day(2), "etcd.log".into()]);
    }

    #[test]
    fn logging_resumes_with_the_same_mode_once_the_next_file_can_be_created() {
        let temporary = tempfile::tempdir().expect("a folder");
        let (folder, path) = (temporary.path().join("logs"), temporary.path().join("logs/etcd.log"));
        let mut file = LogFile::open(&path, Some(Rotation { bytes_max: 10, ..Rotation::default() })).expect("opened");
        file.append(b"first\n").expect("written");
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o700)).expect("changed");
        fs::remove_dir_all(&folder).expect("removed");
        std::os::unix::fs::symlink("nowhere", &folder).expect("a link in the directory's place");
        assert!(file.append(b"second\n").is_err());
        fs::remove_file(&folder).expect("removed");
        file.append(b"3\n").expect("written");
        assert_eq!(fs::read_to_string(&path).expect("a new file"), "3\n");
        assert_eq!(fs::metadata(&path).expect("a file").mode() & 0o777, 0o700);
    }

    #[test]
    fn a_line_that_a_full_disk_has_cut_does_not_spoil_the_next() {
        let (mut disk, mut is_in_line) = ([0; 10], false);
        let (before, after) = disk.split_at_mut(5);
        let mut free = before;
        let written = [b"a1\n", b"b2\n", b"c3\n"].map(|line| write_line(&mut free, line, &mut is_in_line).is_ok());
        assert_eq!(written, [true, false, false]);
        free = after;
        write_line(&mut free, b"d44\n", &mut is_in_line).expect("it fits again");
        assert_eq!(&disk, b"a1\nb2\nd44\n");
    }
}
