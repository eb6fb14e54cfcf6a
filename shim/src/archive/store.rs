//! The place of an archive, and the requests to it.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use detcd_core::archive::{History, LIST_NAMES_MAX};
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path as ObjectPath;
use object_store::{ObjectStore as _, ObjectStoreExt as _, RetryConfig};

use super::{credentials, directory, http};
use crate::disk::fs::fs;
use crate::runtime::host::Host;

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
        if path.to_string_lossy().contains("://") {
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

/// An object store. Names are relative to its location, and errors are single lines without credentials.
#[derive(Clone)]
pub(super) enum Store {
    Dir(Host, Arc<Path>),
    /// The prefix is empty, or ends with a slash.
    S3(AmazonS3, String),
}

impl Store {
    /// Reads the environment, but makes no request. A failed request is repeated `retries` times.
    pub fn open(host: &Host, location: &Location, retries: usize) -> Result<Store, String> {
        let (bucket, prefix) = match location {
            Location::Dir(path) => return Ok(Store::Dir(host.clone(), path.as_path().into())),
            Location::S3 { bucket, prefix } => (bucket, prefix),
        };
        let retry = RetryConfig { max_retries: retries, retry_timeout: Duration::from_secs(60), ..Default::default() };
        let builder = credentials::configure(AmazonS3Builder::from_env())?
            .with_bucket_name(bucket)
            .with_retry(retry)
            .with_disable_bulk_delete(true)
            .with_http_connector(http::Connector::new(host)?);
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Ok(Store::S3(builder.build().map_err(describe)?, prefix))
    }

    /// Stores an object atomically and durably.
    pub async fn put(&self, name: &str, body: Bytes) -> Result<(), String> {
        match self {
            Store::Dir(host, root) => {
                let writer = host.seed().map_err(|error| error.to_string())?;
                in_directory(host, root.join(name), move |path| directory::put(path, &body, writer)).await
            }
            Store::S3(client, prefix) => {
                client.put(&object_path(prefix, name)?, body.into()).await.map(drop).map_err(describe)
            }
        }
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, name: &str) -> Result<(), String> {
        match self {
            Store::Dir(host, root) => in_directory(host, root.join(name), directory::delete).await,
            Store::S3(client, prefix) => found(client.delete(&object_path(prefix, name)?).await).map(drop),
        }
    }

    /// Returns a page of the names below `dir` that are greater than `after`, in ascending order, each with the store's
    /// modification time in Unix milliseconds; and whether more may follow. If so, the page is not empty.
    pub async fn list(&self, dir: &str, after: &str) -> Result<(Vec<(String, u64)>, bool), String> {
        let page: Vec<_> = match self {
            Store::Dir(host, root) => {
                let dir = dir.to_string();
                let after = after.to_string();
                in_directory(host, root.join(&dir), move |it| directory::list(it, &dir, &after, LIST_NAMES_MAX)).await?
            }
            Store::S3(client, prefix) => {
                let listed = client.list_with_offset(Some(&object_path(prefix, dir)?), &object_path(prefix, after)?);
                let names = listed.map_ok(|it| {
                    let name = it.location.as_ref().strip_prefix(prefix).unwrap_or_default();
                    (name.to_string(), u64::try_from(it.last_modified.timestamp_millis()).unwrap_or(0))
                });
                names.take(LIST_NAMES_MAX).try_collect().await.map_err(describe)?
            }
        };
        let has_more = page.len() == LIST_NAMES_MAX;
        Ok((page, has_more))
    }

    /// Reads an object, if it exists.
    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, String> {
        match self {
            Store::Dir(host, root) => in_directory(host, root.join(name), directory::get).await,
            Store::S3(client, prefix) => {
                let path = object_path(prefix, name)?;
                found(async { client.get(&path).await?.bytes().await }.await)
            }
        }
    }

    /// Returns the histories that have a directory here, sorted.
    pub async fn histories(&self) -> Result<Vec<History>, String> {
        let mut histories: Vec<History> = match self {
            Store::Dir(host, root) => {
                let names = in_directory(host, root.to_path_buf(), directory::entries).await?;
                names.iter().filter_map(|name| History::parse(name.to_str()?)).collect()
            }
            Store::S3(client, prefix) => {
                let listed = client.list_with_delimiter(Some(&object_path(prefix, "")?)).await.map_err(describe)?;
                listed.common_prefixes.iter().filter_map(|path| History::parse(path.filename()?)).collect()
            }
        };
        histories.sort_unstable();
        Ok(histories)
    }
}

async fn in_directory<T: Send + 'static>(
    host: &Host,
    path: PathBuf,
    work: impl FnOnce(&Path) -> std::io::Result<T> + Send + 'static,
) -> Result<T, String> {
    host.spawn_blocking(move || work(&path).map_err(|error| format!("{}: {error}", path.display()))).await
}

fn object_path(prefix: &str, name: &str) -> Result<ObjectPath, String> {
    ObjectPath::parse(format!("{prefix}{name}")).map_err(|error| error.to_string())
}

fn found<T>(result: object_store::Result<T>) -> Result<Option<T>, String> {
    match result {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        other => other.map(Some).map_err(describe),
    }
}

/// Formats an error as one line. Queries are left out, because that of an STS request has a token.
fn describe(error: object_store::Error) -> String {
    let text = error.to_string();
    let words = text.split_whitespace().map(|word| word.split_once('?').map_or(word, |(url, _)| url));
    words.collect::<Vec<_>>().join(" ").replacen("Generic S3 error: ", "", 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_normalized_and_those_with_credentials_or_queries_are_refused() {
        for (text, shown) in [("s3://b", "s3://b"), ("s3://b/a/c/", "s3://b/a/c"), ("file:///a/", "/a"), ("a", "a")] {
            assert_eq!(Location::parse(text).map(|it| it.to_string()), Ok(shown.into()));
        }
        for text in ["s3://", "s3:/b", "s3://id:secret@b/p", "s3://b/p?region=x", "s3://b/a//c", "gs://b", "file://a"] {
            assert!(Location::parse(text).is_err(), "{text}");
        }
    }
}
