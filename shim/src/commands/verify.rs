//! `detcd verify`: checks a stopped member's data directory, and can save a backup of it even if it is damaged.

mod report;

use std::io;
use std::path::{Path, PathBuf};

use detcd_core::backup::{BackupWriter, Inspected, Newest, inspect};
use detcd_core::encryption::{KeyError, Keyring};
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::{HaltReason, Member, Node, NodeConfig, Trial};
use sha2::{Digest as _, Sha256};

use crate::disk::fs::{OpenMode, fs};
use crate::disk::{ReadOnlyDir, durable};
use crate::encryption::KeySource;
use report::{Problem, Report};

/// How much of a backup is made at once.
const PIECE_BYTES: usize = 1 << 20;

/// The arguments of `detcd verify`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verify {
    /// The data directory to check.
    pub dir: PathBuf,
    /// The directory from which to read the WAL, instead of `member/wal`.
    pub wal_dir: Option<PathBuf>,
    /// The file in which to save a backup of the newest recoverable state.
    pub save: Option<PathBuf>,
    /// The value of `--encryption-key-file`.
    pub key_file: Option<String>,
    /// The value of `--encryption-key-command`.
    pub key_command: Option<String>,
    /// Whether to report in JSON.
    pub as_json: bool,
}

/// The result of `detcd verify`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// The report: lines of text, or one line of JSON.
    pub text: String,
    /// Whether a member started on this directory would recover all its data.
    pub is_undamaged: bool,
}

/// Checks a data directory without modifying it, and saves a backup if `args.save` is set.
///
/// # Errors
/// Returns a one-line message if the directory does not belong to a stopped detcd member, if a key is missing, or if
/// the backup cannot be written. Damage is not an error: it is described in the report.
pub fn verify(args: &Verify) -> Result<Verified, String> {
    let path = args.dir.display();
    let dir = ReadOnlyDir::open_with_wal(&args.dir, args.wal_dir.as_deref())?;
    if dir.etcds_store.is_some() {
        return Err(format!("{path} is an etcd data directory; import it with `detcd restore {path} --data-dir NEW`"));
    }
    if !dir.holds_member() {
        return Err(format!("{path} contains no member data"));
    }
    if let Some(file) = args.save.as_ref().filter(|file| dir.would_hold(file)) {
        return Err(format!("--save: {} must be outside the data directory", file.display()));
    }
    let source = KeySource::of_flags(args.key_file.as_deref(), args.key_command.as_deref());
    let source = source.map_err(|why| format!("--encryption-key-file: {why}"))?;
    let keyring = source.map(|source| source.read()).transpose()?.unwrap_or_default();
    let found = inspect(&dir.listing, &keyring, &|file, offset, len| dir.read(file, offset, len));
    // Without the key, a backup would silently lack data.
    if let Some(missing) = missing_key(&found) {
        return Err(format!("cannot read {path}: {missing}"));
    }
    let problem = match (recovery_outcome(&dir, &keyring, &found), &found.damage) {
        (Trial::Halts(reason), _) => Some(Problem::Refused(reason)),
        (Trial::BeginsAnew(damage), _) => Some(Problem::Repairable(damage)),
        (Trial::GoesOn, Some(damage)) => Some(Problem::Repairable(damage.clone())),
        (Trial::GoesOn, None) => found.newest.as_ref().and_then(|newest| newest.unknown).map(Problem::Unknown),
    };
    let saved = match (&args.save, &found.newest) {
        (Some(file), Some(newest)) => {
            save(file, newest).map_err(|error| format!("--save: cannot write {}: {error}", file.display()))?;
            Some(file.as_path())
        }
        _ => None,
    };
    let is_undamaged = problem.is_none();
    let report = Report { dir: &args.dir, found: &found, problem, saved };
    let text = if args.as_json { format!("{}\n", report.json()) } else { report.lines() };
    Ok(Verified { text, is_undamaged })
}

/// Returns the error for a master key that the WAL or the newest checkpoint needs, if it was not given.
fn missing_key(found: &Inspected) -> Option<&KeyError> {
    let mut reasons = found.damage.iter().chain(found.checkpoints.first().and_then(|file| file.damage.as_ref()));
    found.log.missing_key.as_ref().or(reasons.find_map(|reason| match reason {
        HaltReason::Encryption { error: missing @ KeyError::Missing { .. }, .. } => Some(missing),
        _ => None,
    }))
}

/// Runs the member's startup recovery read-only and returns its outcome.
fn recovery_outcome(dir: &ReadOnlyDir, keyring: &Keyring, found: &Inspected) -> Trial {
    let (id, cluster_id) = found.log.owner.unwrap_or((NodeId(0), ClusterId(0)));
    let mut members: Vec<Member> =
        found.newest.iter().flat_map(|newest| newest.view.members()).map(Member::from).collect();
    if members.iter().all(|member| member.id != id) {
        members.push(Member { id, name: String::new(), peer_urls: Vec::new() });
    }
    let config = NodeConfig { may_found: false, ..NodeConfig::with_etcd_defaults(cluster_id, id, members, 0) };
    Node::try_open(config, keyring, dir.listing.clone(), &|file, offset, len| dir.read(file, offset, len))
}

/// Writes the same file as `etcdctl snapshot save`: a database and its checksum.
fn save(file: &Path, newest: &Newest) -> io::Result<()> {
    let written = fs().open(file, OpenMode::CreateNew)?;
    let write = || {
        let mut backup = BackupWriter::new(newest.view.clone(), newest.term);
        let (mut checksum, mut offset) = (Sha256::new(), 0);
        while let Some(piece) = backup.next_piece(PIECE_BYTES) {
            checksum.update(&piece);
            written.write_all_at(&piece, offset)?;
            offset += piece.len() as u64;
        }
        written.write_all_at(&checksum.finalize(), offset)?;
        written.sync_all()
    };
    // Half a backup would only be taken for one.
    write().inspect_err(|_| drop(fs().remove_file(file)))?;
    durable::sync_ancestors(file)
}
