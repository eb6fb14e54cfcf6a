//! Where an archive is: in a directory, or in S3.

use std::fmt;
use std::path::{Path, PathBuf};

use detcd_core::archive::History;
use object_store::path::Path as ObjectPath;

use crate::os::fs::fs;

/// The value of `--archive-url`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A directory.
    Dir(PathBuf),
    /// A prefix in a bucket of an S3-compatible store.
    S3 {
        /// The bucket.
        bucket: String,
        /// The prefix, without a slash at either end. It may be empty.
        prefix: String,
    },
}

impl Location {
    /// Parses `s3://BUCKET/PREFIX`, `file:///PATH` or a path.
    ///
    /// # Errors
    /// Returns what is accepted. It does not repeat `text`, which may hold a password.
    pub fn parse(text: &str) -> Result<Location, &'static str> {
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_.".contains(it);
        match text.split_once("://") {
            None if !text.starts_with("s3:") => Ok(Location::Dir(text.into())),
            Some(("file", path)) if path.starts_with('/') => Ok(Location::Dir(path.into())),
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let prefix = ObjectPath::parse(prefix).ok().filter(|it| !it.as_ref().contains(['?', '#']));
                let prefix = prefix.filter(|_| !bucket.is_empty() && bucket.chars().all(is_plain));
                let why = "must be s3://BUCKET/PREFIX; set the endpoint and the credentials in AWS_* variables";
                Ok(Location::S3 { bucket: bucket.into(), prefix: prefix.ok_or(why)?.into() })
            }
            _ => Err("must be s3://BUCKET/PREFIX or a directory"),
        }
    }

    /// Returns the archive that an argument of `restore` or `verify` names, unless it names something else.
    pub(crate) fn of_source(path: &Path) -> Result<Option<Location>, String> {
        let is_history = |name: Option<&std::ffi::OsStr>| name.and_then(|it| History::parse(it.to_str()?)).is_some();
        let names = fs().read_dir(path).unwrap_or_default();
        if path.to_string_lossy().contains("://") || path.starts_with("s3:") {
            return Location::parse(&path.to_string_lossy()).map(Some).map_err(|why| format!("an archive {why}"));
        }
        let is_archive = is_history(path.file_name()) || names.iter().flatten().any(|name| is_history(Some(name)));
        Ok((is_archive && !fs().exists(&path.join("member"))).then(|| Location::Dir(path.into())))
    }

    /// Splits off the last component, if it is the directory of a history.
    pub(crate) fn split_history(&self) -> Option<(Location, History)> {
        match self {
            Location::Dir(path) => {
                let history = History::parse(path.file_name()?.to_str()?)?;
                Some((Location::Dir(Path::new(".").join(path.parent()?)), history))
            }
            Location::S3 { bucket, prefix } => {
                let (prefix, last) = prefix.rsplit_once('/').unwrap_or(("", prefix));
                Some((Location::S3 { bucket: bucket.clone(), prefix: prefix.into() }, History::parse(last)?))
            }
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Dir(path) => path.components().as_path().display().fmt(f),
            Location::S3 { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Location::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}
