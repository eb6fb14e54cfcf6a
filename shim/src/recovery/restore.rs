//! `detcd restore`: creates a data directory from a backup, an archive, or the newest of the data directories of
//! stopped members. Backups and directories may be detcd's or etcd's.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use detcd_core::backup::etcdutl::DATABASE;
use detcd_core::backup::{self, BroughtIn, ReadAt, Restored, Revisions, Source, StoppedEtcd, unreadable_values};
use detcd_core::encryption::{Encryption, Keyring};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{ClusterId, LogIndex, Revision, Term};
use detcd_core::wal::{MARKS_FILE, WAL_DIR};
use detcd_core::{DiskAction, NodeConfig, StoreView};
use sha2::{Digest as _, Sha256};

use super::examined::Examined;
use super::newest::{Selected, Selection, names, position};
use super::point_in_time::{Archived, describe_bump, describe_selected, for_new_cluster, unavailable, wanted};
use super::source_term::{NEW_TOKEN_ADVICE, SourceTerm};
use super::target_dir::TargetDir;
use crate::archive::ArchiveReader;
use crate::config::Config;
pub use crate::config::arguments::Restore;
use crate::config::backups::PointInTime;
use crate::config::encryption::KeySource;
use crate::config::location::Location;
use crate::disk::value_files::ValueFiles;
use crate::disk::{DataDir, ReadOnlyDir, etcd_files, performer, wal_dir};
use crate::encryption::{self, Keys};
use crate::logging::progress::Progress;
use crate::os::blocking::Blocking;
use crate::os::fs::{File, OpenMode, fs};
use crate::os::host::Host;
use crate::os::memory::limit_bytes;
use crate::users::hash_imported_password;

/// The size of the SHA-256 at the end of a backup. The file size shows whether it is there: see `check_checksum`.
const CHECKSUM_BYTES: u64 = 32;
const PAGE_MULTIPLE: u64 = 512;
const READ_BYTES: usize = 64 << 10;

/// The state that was read from the source of a restore.
struct Loaded {
    restored: Restored,
    /// The members of the source's cluster.
    members: Vec<pb::Member>,
    term: SourceTerm,
    /// The text that is appended to the summary line.
    remark: String,
    /// What the operator must know of the result.
    warnings: Vec<String>,
}

/// What was read from a data directory before it was known to be the newest.
enum Contents {
    Detcd(Box<Examined>, ReadOnlyDir),
    Etcd(ReadOnlyDir),
}

impl Restore {
    /// Returns each source with its dedicated WAL directory, if it has one.
    fn sources(&self) -> impl Iterator<Item = (&Path, Option<&Path>)> {
        let mut wal_dirs = self.source_wal_dir.iter().chain(&self.other_wal_dirs).map(PathBuf::as_path);
        std::iter::once(&self.file).chain(&self.other_dirs).map(move |dir| (dir.as_path(), wal_dirs.next()))
    }

    fn check_sources(&self) -> Result<(), String> {
        if let Some((file, _)) = self.sources().find(|(path, _)| !fs().is_dir(path)) {
            if !self.other_dirs.is_empty() {
                return Err(format!(
                    "{} is not a directory; give one backup, or only data directories",
                    file.display()
                ));
            } else if self.source_wal_dir.is_some() {
                return Err("--source-wal-dir: applies only to the data directory of a stopped member".into());
            }
        }
        if self.source_wal_dir.is_some() && self.other_wal_dirs.len() != self.other_dirs.len() {
            return Err("--source-wal-dir: give it once for each data directory, in the same order".into());
        }
        Ok(())
    }
}

/// Creates the data directory from its source. Returns a one-line summary and a line for each warning or note, or a
/// one-line error.
pub fn restore(args: &Restore) -> Result<String, String> {
    let config = Config::new(&args.given).map_err(|error| error.to_string())?;
    if let Some(flag) = ["discovery-srv", "discovery-token"].into_iter().find(|flag| args.given.get(flag).is_some()) {
        return Err(format!("--{flag}: restore does not discover members; list them in --initial-cluster"));
    }
    restore_with(args, &config)
}

/// Like [`restore`], with `config` in place of the flags in `args`.
pub(crate) fn restore_with(args: &Restore, config: &Config) -> Result<String, String> {
    let target = TargetDir::claim(config)?;
    let summary = restore_into_claimed(args, config)?;
    target.finish().map(|()| summary)
}

/// Creates the data directory of a standby from a snapshot of its `source`, which had reached `term`. Returns the same
/// as [`restore`].
pub(crate) fn write_seed(config: &Config, read: ReadAt<'_>, source: ClusterId, term: Term) -> Result<String, String> {
    let target = TargetDir::claim(config)?;
    let keys = Keys::load(Host::start(), config.encryption.as_ref(), false)?;
    let encryption = keys.for_writing().map_err(|error| error.to_string())?;
    let node = node_config(config);
    let Restored { state, warnings } = backup::seed_standby(read, &node, source).map_err(|error| error.to_string())?;
    let view = state.view();
    write_directory(config, &node, encryption, &view, term)?;
    target.finish()?;
    let done = format!("seeded a standby with revision {} of cluster {source}", view.revision());
    Ok(warnings.iter().fold(done, |text, warning| format!("{text}\nwarning: {warning}")))
}

/// Creates the data directory of a sole member with the state that a standby is about to give up.
pub(crate) fn write_former(config: &Config, view: &StoreView) -> Result<(), String> {
    let target = TargetDir::claim(config)?;
    let keys = Keys::load(Host::start(), config.encryption.as_ref(), false)?;
    let encryption = keys.for_writing().map_err(|error| error.to_string())?;
    let mut node = node_config(config);
    node.members.retain(|member| member.id == node.node_id);
    let state = backup::restore_view(view, &node, Revisions::default()).map_err(|error| error.to_string())?;
    write_directory(config, &node, encryption, &state.view(), Term(0))?;
    target.finish()
}

/// Returns the settings of the new member. The values that exceed its budget wait on its own disk.
fn node_config(config: &Config) -> NodeConfig {
    let files = ValueFiles::of_tool(&config.data_dir, &config.data_dir);
    files.configure(config.node_config(0), config.value_memory_bytes, limit_bytes(config.memory_limit_bytes))
}

fn restore_into_claimed(args: &Restore, config: &Config) -> Result<String, String> {
    let dir = config.data_dir.display();
    let archive = Location::of_source(&args.file)?;
    match archive {
        Some(_) if args.sources().ne([(args.file.as_path(), None)]) => {
            return Err("give one archive, without data directories or --source-wal-dir".into());
        }
        Some(_) => {}
        None => args.check_sources()?,
    }
    let is_encrypted = args.sources().any(|(dir, wal_dir)| encryption::may_be_encrypted(dir, wal_dir));
    let keys = Keys::load(Host::start(), config.encryption.as_ref(), is_encrypted)?;
    let encryption = keys.for_writing().map_err(|error| error.to_string())?;
    let node = node_config(config);
    let Loaded { restored, members, term, remark, mut warnings } = match &archive {
        Some(location) => load_archive(args, location, &node, &keys.keyring()).map_err(cannot_restore(&args.file))?,
        None if fs().is_dir(&args.file) => load_newest(args, &node, &keys.keyring())?,
        None => load_backup(args, &node).map_err(cannot_restore(&args.file))?,
    };
    let voters: Vec<_> = members.iter().filter(|member| !member.is_learner).collect();
    if node.members.len() < voters.len() {
        warnings.push(format!(
            "--initial-cluster lists {} of the source's {} members ({}), so this is a separate, smaller cluster; list \
             all of them, or keep the others stopped and add them again with empty data directories",
            node.members.len(),
            voters.len(),
            names(voters)
        ));
    }
    warnings.extend(restored.warnings.iter().map(ToString::to_string));
    let view = restored.state.view();
    write_directory(config, &node, encryption, &view, term.highest)?;
    let revision = view.revision();
    let done =
        format!("restored revision {revision} to {dir}; start each member with the same --initial-cluster{remark}");
    let text = warnings.iter().fold(done, |text, warning| format!("{text}\nwarning: {warning}"));
    Ok(if term.is_complete { text } else { format!("{text}\nnote: {NEW_TOKEN_ADVICE}") })
}

fn write_directory(
    config: &Config,
    node: &NodeConfig,
    encryption: Option<Encryption>,
    view: &StoreView,
    source: Term,
) -> Result<(), String> {
    wal_dir::attach(&config.data_dir, config.wal_dir.as_deref()).map_err(|error| error.to_string())?;
    let opened = DataDir::open(&config.data_dir).map_err(|error| error.to_string())?;
    let mut progress = Progress::new(&Host::start(), "writing the data directory", view.stored_bytes());
    let mut perform = performer(Arc::new(opened));
    let mut perform = |action: DiskAction| {
        if let DiskAction::Append { bytes, .. } = &action {
            progress.advance(bytes.len() as u64);
        }
        perform(action)
    };
    backup::write_member_after(source, node, encryption, view, &mut perform).map_err(|reason| reason.to_string())
}

/// Returns the recovery instructions for the operator of a member that refuses its damaged data directory.
pub(crate) fn advice_for_damage(config: &Config) -> String {
    let quoted = |word: &str| shlex::try_quote(word).map_or_else(|_| word.to_owned(), String::from);
    let dir = config.data_dir.components().as_path().display().to_string();
    let urls: Vec<String> = config.advertised_peer_urls().iter().map(ToString::to_string).collect();
    let cluster: Vec<String> = urls.iter().map(|url| format!("{}={url}", config.name)).collect();
    let new = format!("{dir}.restored");
    let [dir, new, name, cluster, urls] =
        [&dir, &new, &config.name, &cluster.join(","), &urls.join(",")].map(|it| quoted(it));
    let keys = match config.encryption.as_ref().map(|encryption| &encryption.source) {
        Some(KeySource::File(file)) => format!(" --encryption-key-file {}", quoted(&file.display().to_string())),
        // The command may contain credentials.
        Some(KeySource::Command(_)) => " --encryption-key-command COMMAND".into(),
        None => String::new(),
    };
    let without = if config.wal_dir.is_some() { ", without --wal-dir" } else { "" };
    format!(
        "The disk is faulty, or the directory is a copy that was made while its member was running. If other members \
         have the data, replace this one. Otherwise, recover what is intact with `detcd restore {dir} --data-dir {new} \
         --name {name} --initial-cluster {cluster} --initial-advertise-peer-urls {urls}{keys}` and the --revision \
         that it asks for, and start on {new}{without}"
    )
}

fn cannot_restore<E: ToString>(source: &Path) -> impl Fn(E) -> String {
    move |why| format!("cannot restore {}: {}", source.display(), why.to_string())
}

fn load_archive(args: &Restore, location: &Location, node: &NodeConfig, keyring: &Keyring) -> Result<Loaded, String> {
    let blocking = Blocking::new()?;
    let mut reader = ArchiveReader::new(&blocking, location)?;
    reader.placement = node.clone();
    let (Archived { view, selected, warnings }, revisions, term) = for_new_cluster(&reader, keyring, args.point)?;
    let members = view.members().cloned().collect();
    let revision = view.revision();
    let restored = backup::restore_revision_from(view, revision, node, revisions).map_err(|error| error.to_string())?;
    let bump = describe_bump(revisions, restored.state.view().revision());
    let remark = format!("; it is the archive's {}{bump}", describe_selected(&selected));
    Ok(Loaded { restored, members, term, remark, warnings })
}

/// Restores a source that has one state with `restore`, and goes back in its history if `point` asks for that. Also
/// returns the revision from which it went back, or 0.
fn rewound(
    point: PointInTime,
    node: &NodeConfig,
    restore: impl FnOnce(Revisions) -> Result<Restored, String>,
) -> Result<(Restored, Revision), String> {
    let Some(revision) = point.revision()? else { return Ok((restore(point.revisions())?, 0)) };
    let Restored { state, warnings } = restore(Revisions::default())?;
    let view = state.view();
    drop(state);
    let oldest = view.compacted().max(1);
    let newest = view.revision();
    if !(oldest..=newest).contains(&revision) {
        return Err(unavailable(revision, oldest, newest));
    }
    let rewound =
        backup::restore_revision_from(view, revision, node, point.revisions()).map_err(|error| error.to_string())?;
    Ok((Restored { warnings: [warnings, rewound.warnings].concat(), ..rewound }, newest))
}

/// Returns the revision of the source from which `restored` was made.
fn unbumped(restored: &Restored, point: PointInTime) -> Revision {
    restored.state.view().revision() - point.revisions().bump
}

/// Names the source's revision, if the new cluster's differs from it.
fn bump_remark(restored: &Restored, point: PointInTime) -> String {
    let bump = describe_bump(point.revisions(), restored.state.view().revision());
    if bump.is_empty() { bump } else { format!("; it is the source's revision {}{bump}", unbumped(restored, point)) }
}

/// Returns a warning if clients may have seen revisions that the new cluster will use again.
fn reuse_warning(restored: &Restored, newest: Revision) -> Option<String> {
    (restored.state.view().revision() < newest).then(|| {
        format!("clients may have seen revisions up to {newest}; restart them, or give a larger --bump-revision")
    })
}

fn load_backup(args: &Restore, node: &NodeConfig) -> Result<Loaded, String> {
    let file = fs().open(&args.file, OpenMode::Read).map_err(|error| error.to_string())?;
    let length = file.metadata().map_err(|error| error.to_string())?.len;
    if !args.skip_hash_check {
        check_checksum(&file, length).map_err(|error| error.to_string())?;
    }
    let read = etcd_files::reader(&file);
    let restore = |revisions| backup::restore_with_warnings(&read, node, revisions).map_err(|error| error.to_string());
    let (restored, newest) = rewound(args.point, node, restore)?;
    let members = backup::members_of_backup(&read).map_err(|error| error.to_string())?;
    let is_etcds = |dir: &&Path| wal_dir::holds_wal(&dir.join(WAL_DIR)) && !fs().exists(&dir.join(MARKS_FILE));
    let data_dir = args.file.ancestors().nth(3).filter(|dir| dir.join(DATABASE) == args.file).filter(is_etcds);
    let doubt = data_dir.map(|dir| {
        format!("etcd's WAL may have writes that this database lacks; restore the directory {} instead", dir.display())
    });
    args.point.accept_loss(doubt.as_slice(), unbumped(&restored, args.point))?;
    let warnings = reuse_warning(&restored, newest).into_iter().collect();
    let remark = bump_remark(&restored, args.point);
    let term = SourceTerm::at_least(backup::term_of_backup(&read).unwrap_or_default());
    Ok(Loaded { restored, members, term, remark, warnings })
}

/// Reads all data directories, and loads the one whose log is the newest.
fn load_newest(args: &Restore, node: &NodeConfig, keyring: &Keyring) -> Result<Loaded, String> {
    let mut selection = Selection::new();
    let mut are_etcds = None;
    // Why writes may be missing, and the damage that loses none if the other directories cover it.
    let mut doubts = Vec::new();
    let mut warnings = Vec::new();
    for (number, (path, wal_dir)) in args.sources().enumerate() {
        let dir = ReadOnlyDir::open_with_wal(path, wal_dir).map_err(cannot_restore(path))?;
        if let Some(wal) = wal_dir::doubtful_link(path).filter(|_| wal_dir.is_none()) {
            doubts.push(format!("the WAL was read from {}; for a copy, give --source-wal-dir", wal.display()));
        }
        if *are_etcds.get_or_insert(dir.etcds_store.is_some()) != dir.etcds_store.is_some() {
            return Err(format!(
                "only one of {} and {} is an etcd data directory",
                args.file.display(),
                path.display()
            ));
        }
        if let Some(source) = with_etcd(&dir, Source::of_etcd) {
            selection.add(path, source.map_err(cannot_restore(path))?, true, Contents::Etcd(dir))?;
        } else if dir.holds_member() {
            let mut examined = Examined::read(&dir, keyring, args.point.revision()?).map_err(cannot_restore(path))?;
            let loss = examined.loss();
            let (source, is_intact) = (Source::of_member(&examined.found), loss.is_none());
            warnings.extend(loss.map(|why| format!("{} may lack acknowledged writes: {why}", path.display())));
            if number < args.other_dirs.len() {
                examined.unload();
            }
            selection.add(path, source, is_intact, Contents::Detcd(Box::new(examined), dir))?;
        } else if fs().exists(&path.join("bases")) {
            return Err(cannot_restore(path)("a history of an archive must keep its directory's original name"));
        } else {
            return Err(cannot_restore(path)("the directory contains no etcd data"));
        }
    }
    selection.check_history()?;
    let (Selected { dir, source, mut contents, is_covered, .. }, incomplete) = selection.finish();
    if let Contents::Detcd(examined, files) = &mut contents {
        examined.reload(files, keyring, args.point.revision()?).map_err(cannot_restore(&dir))?;
        refuse_damaged_values(&dir, examined).map_err(cannot_restore(&dir))?;
    }
    doubts.extend(warnings.iter().filter(|_| !is_covered).cloned().chain(incomplete));
    let log = if matches!(contents, Contents::Etcd(_)) { "etcd's WAL" } else { "the WAL" };
    let of = if args.other_dirs.is_empty() { String::new() } else { format!(" of {}, the newest,", dir.display()) };
    let remark = format!("; the last entry in {log}{of} has {}", position(source.last));
    let term = SourceTerm::at_least(match &contents {
        Contents::Detcd(examined, _) => examined.found.highest_term(),
        Contents::Etcd(_) => source.last.0,
    });
    let (restored, newest) = contents.restore(&source, node, args.point).map_err(cannot_restore(&dir))?;
    args.point.accept_loss(&doubts, unbumped(&restored, args.point)).map_err(cannot_restore(&dir))?;
    warnings.extend(reuse_warning(&restored, newest));
    let remark = remark + &bump_remark(&restored, args.point);
    Ok(Loaded { restored, members: source.members, term, remark, warnings })
}

/// `--revision` accepts the loss of later writes, but not that of keys. Only a rescue lists those.
fn refuse_damaged_values(dir: &Path, examined: &Examined) -> Result<(), String> {
    let found = &examined.found;
    let view = found.wanted.as_ref().or(found.newest.as_ref().map(|newest| &newest.view));
    let Some(value) = view.filter(|_| examined.problem.is_some()).and_then(|it| unreadable_values(it).next()) else {
        return Ok(());
    };
    let dir = dir.display();
    Err(format!("cannot read {value}; save the other keys with `detcd verify {dir} --save FILE`, and restore that"))
}

impl Contents {
    /// Returns the same as [`rewound`].
    fn restore(self, source: &Source, node: &NodeConfig, point: PointInTime) -> Result<(Restored, Revision), String> {
        match self {
            Contents::Detcd(examined, _) if let Some(revision) = point.revision()? => {
                let view = wanted(&examined.found, revision)?;
                let newest = examined.found.newest.as_ref().map_or(0, |newest| newest.view.revision());
                drop(examined);
                let restored = backup::restore_revision_from(view, revision, node, point.revisions());
                Ok((restored.map_err(|error| error.to_string())?, newest))
            }
            Contents::Detcd(examined, _) => {
                let newest = examined.found.newest.ok_or("no state can be recovered from this directory")?;
                if let Some(index) = newest.unknown {
                    return Err(detcd_core::HaltReason::Unknown { index }.to_string());
                }
                let revision = newest.view.revision();
                let restored = backup::restore_revision_from(newest.view, revision, node, point.revisions());
                Ok((restored.map_err(|error| error.to_string())?, 0))
            }
            Contents::Etcd(dir) => rewound(point, node, |revisions| {
                let (_, cluster_id) = source.owner.unwrap_or_default();
                let hash = |password: &str, index: LogIndex| hash_imported_password(password, [cluster_id.0, index.0]);
                let import =
                    |etcd: &StoppedEtcd<'_>| backup::restore_stopped_etcd_with_passwords(etcd, node, revisions, &hash);
                let BroughtIn { state, warnings, .. } =
                    with_etcd(&dir, import).expect("it has a database").map_err(|error| error.to_string())?;
                Ok(Restored { state, warnings })
            }),
        }
    }
}

/// Calls `work` with the files of a directory, if they are etcd's.
fn with_etcd<T>(dir: &ReadOnlyDir, work: impl FnOnce(&StoppedEtcd<'_>) -> T) -> Option<T> {
    let store = etcd_files::reader(dir.etcds_store.as_ref()?);
    Some(work(&StoppedEtcd {
        store: &store,
        listing: &dir.listing,
        read: &|file, offset, len| dir.read(file, offset, len),
    }))
}

/// Verifies the SHA-256 at the end of a backup file.
pub(crate) fn check_checksum(file: &File, length: u64) -> io::Result<()> {
    if length % PAGE_MULTIPLE != CHECKSUM_BYTES {
        let what = "the file has no checksum; if it was copied from an etcd data directory, use --skip-hash-check";
        return Err(io::Error::other(what));
    }
    let mut checksum = Sha256::new();
    let end = length - CHECKSUM_BYTES;
    let mut buffer = vec![0; READ_BYTES];
    for offset in (0..end).step_by(READ_BYTES) {
        let piece = &mut buffer[..(end - offset).min(READ_BYTES as u64) as usize];
        file.read_exact_at(piece, offset)?;
        checksum.update(piece);
    }
    let mut stored = [0; CHECKSUM_BYTES as usize];
    file.read_exact_at(&mut stored, end)?;
    let is_right = checksum.finalize()[..] == stored;
    if is_right { Ok(()) } else { Err(io::Error::other("checksum mismatch")) }
}
