//! Log files, and their rotation by size (`--enable-log-rotation`).
//!
//! Rotated files are named as in etcd: `etcd.log` becomes `etcd-2006-01-02T15-04-05.000.log`, in UTC, and gets `.gz`
//! when it is compressed. A background thread compresses and deletes them, so that logging never waits for it.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "log outputs are not simulated")]

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use flate2::Compression;
use flate2::write::GzEncoder;
use time::OffsetDateTime;

use crate::disk::durable;
use crate::runtime::host::Host;

/// The form of the time in a rotated file's name, with 0 for each digit. Such times sort as text.
const STAMP: &str = "0000-00-00T00-00-00.000";

/// The settings of `--log-rotation-config-json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// A file is rotated before it exceeds this size.
    pub bytes_max: u64,
    /// Rotated files older than this many days are deleted. 0 keeps all.
    pub days_max: u64,
    /// The number of rotated files to keep. 0 keeps all.
    pub backups_max: u64,
    /// Whether rotated files are compressed with gzip.
    pub compresses: bool,
}

impl Default for Rotation {
    fn default() -> Rotation {
        Rotation { bytes_max: 100 << 20, days_max: 0, backups_max: 0, compresses: false }
    }
}

/// An open log file.
pub(super) struct LogFile {
    path: PathBuf,
    file: File,
    /// The size limit, and the channel that wakes the cleanup thread. `None` if the file is not rotated.
    rotation: Option<(u64, mpsc::SyncSender<()>)>,
}

impl LogFile {
    /// Opens the file for appending. As in etcd, a file that is rotated is created private, with its directory.
    pub(super) fn open(path: &Path, rotation: Option<Rotation>) -> io::Result<LogFile> {
        // A device or a pipe must not be renamed.
        let Some(rotation) = rotation.filter(|_| path.is_file() || !path.exists()) else {
            return Ok(LogFile { path: path.into(), file: open_to_append(path, 0o666)?, rotation: None });
        };
        let path = std::path::absolute(path)?;
        fs::create_dir_all(path.parent().unwrap_or(&path))?;
        let file = open_to_append(&path, 0o600)?;
        let (wake, woken) = mpsc::sync_channel(1);
        let current = path.clone();
        Host::start().thread("log-cleanup", move || {
            for () in std::iter::once(()).chain(woken) {
                if let Err(error) = clean_up(&current, rotation, OffsetDateTime::now_utc()) {
                    tracing::warn!(path = %current.display(), %error, "failed to compress or delete rotated log files");
                }
            }
        })?;
        Ok(LogFile { path, file, rotation: Some((rotation.bytes_max, wake)) })
    }

    /// Appends a line, after a rotation if the line would exceed the size limit.
    pub(super) fn append(&mut self, line: &[u8]) -> io::Result<()> {
        if let Some((bytes_max, wake)) = &self.rotation {
            let metadata = self.file.metadata()?;
            if metadata.len() > 0 && metadata.len() + line.len() as u64 > *bytes_max {
                rotate(&self.path)?;
                self.file = open_to_append(&self.path, metadata.permissions().mode())?;
                // If the channel is full, a cleanup is due anyway.
                let _ = wake.try_send(());
            }
        }
        self.file.write_all(line)
    }
}

fn open_to_append(path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(mode).open(path)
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

/// Deletes the rotated files of `path` that are too old or too many, and compresses the rest if that is configured.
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
        if let Some(time) = entry.file_name().to_str().and_then(stamp_of) {
            rotated.entry(time).or_default().push(entry.path());
        }
    }
    let age_max = i32::try_from(rotation.days_max).ok().filter(|days| *days > 0);
    let oldest = age_max.and_then(|days| now.checked_sub(time::Duration::days(days.into()))).map(stamp);
    for (newer, (time, files)) in (0..).zip(rotated.iter().rev()) {
        let is_surplus = rotation.backups_max > 0 && newer >= rotation.backups_max;
        let plain = path.with_file_name(format!("{prefix}{time}{extension}"));
        if is_surplus || oldest.as_ref().is_some_and(|oldest| time < oldest) {
            files.iter().try_for_each(fs::remove_file)?;
        } else if rotation.compresses && files.contains(&plain) {
            compress(&plain)?;
        }
    }
    Ok(())
}

/// Replaces a file by its gzip form.
fn compress(plain: &Path) -> io::Result<()> {
    let mut source = File::open(plain)?;
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(source.metadata()?.permissions().mode());
    let mut encoder = GzEncoder::new(options.open(plain.with_added_extension("gz"))?, Compression::default());
    io::copy(&mut source, &mut encoder)?;
    encoder.finish()?.sync_all()?;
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
        assert_eq!(fs::metadata(folder.join("etcd.log")).expect("a file").permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn cleanup_deletes_by_number_and_age_compresses_the_rest_and_leaves_other_files() {
        let folder = tempfile::tempdir().expect("a folder");
        let day = |day: u8| format!("etcd-1970-01-0{day}T00-00-00.000.log");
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
}
