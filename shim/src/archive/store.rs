//! The place of an archive, and the requests to it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use detcd_core::archive::{Contents, History, LIST_NAMES_MAX};

use super::bucket::Bucket;
use super::directory;
use crate::config::location::Location;
use crate::os::host::Host;

/// An object store. Names are relative to its location, and errors are single lines without credentials.
#[derive(Clone)]
pub(super) enum Store {
    Dir(Host, Arc<Path>),
    S3(Arc<Bucket>),
}

impl Store {
    /// Reads the environment, but makes no request. A request to S3 is repeated for up to `retry_timeout`.
    pub fn open(host: &Host, location: &Location, retry_timeout: Duration) -> Result<Store, String> {
        Ok(match location {
            Location::Dir(path) => Store::Dir(host.clone(), path.as_path().into()),
            Location::S3 { bucket, prefix } => Store::S3(Bucket::open(host, bucket, prefix, retry_timeout)?.into()),
        })
    }

    /// Stores an object atomically and durably.
    pub async fn put(&self, name: &str, body: Bytes) -> Result<(), String> {
        match self {
            Store::Dir(host, root) => {
                let writer = host.seed().map_err(|error| error.to_string())?;
                in_directory(host, root.join(name), move |path| directory::put(path, &body, writer)).await
            }
            Store::S3(bucket) => bucket.put(name, body).await,
        }
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, name: &str) -> Result<(), String> {
        match self {
            Store::Dir(host, root) => in_directory(host, root.join(name), directory::delete).await,
            Store::S3(bucket) => bucket.delete(name).await,
        }
    }

    /// Returns a page of the names below `dir` that are greater than `after`, in ascending order, each with the store's
    /// modification time in Unix milliseconds; and whether more may follow. If so, the page is not empty.
    pub async fn list(&self, dir: &str, after: &str) -> Result<(Vec<(String, u64)>, bool), String> {
        match self {
            Store::Dir(host, root) => {
                let dir = dir.to_string();
                let after = after.to_string();
                let path = root.join(&dir);
                let list = move |path: &Path| directory::list(path, &dir, &after, LIST_NAMES_MAX + 1);
                let mut page = in_directory(host, path, list).await?;
                let has_more = page.len() > LIST_NAMES_MAX;
                page.truncate(LIST_NAMES_MAX);
                Ok((page, has_more))
            }
            Store::S3(bucket) => bucket.list(dir, after).await,
        }
    }

    /// Reads an object.
    pub async fn get(&self, name: &str) -> Result<Contents, String> {
        match self {
            Store::Dir(host, root) => in_directory(host, root.join(name), directory::get).await,
            Store::S3(bucket) => bucket.get(name).await,
        }
    }

    /// Returns the histories that have a directory here, sorted.
    pub async fn histories(&self) -> Result<Vec<History>, String> {
        let mut histories: Vec<History> = match self {
            Store::Dir(host, root) => {
                let names = in_directory(host, root.to_path_buf(), directory::entries).await?;
                names.iter().filter_map(|name| History::parse(name.to_str()?)).collect()
            }
            Store::S3(bucket) => bucket.histories().await?,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_directory_is_listed_in_pages_with_modification_times() {
        let root = tempfile::tempdir().unwrap();
        let archive = root.path().join("archive");
        let store = Store::open(&Host::start(), &Location::Dir(archive.clone()), Duration::ZERO).unwrap();
        assert!(store.histories().await.unwrap().is_empty());
        std::fs::create_dir_all(archive.join("log")).unwrap();
        for number in 0..=LIST_NAMES_MAX {
            let file = std::fs::File::create(archive.join(format!("log/{number:05}"))).unwrap();
            file.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(7)).unwrap();
        }
        for (after, first, is_truncated) in [("", "log/00000", true), ("log/00000", "log/00001", false)] {
            let (page, has_more) = store.list("log", after).await.unwrap();
            assert_eq!(page[0], (first.into(), 7_000));
            assert_eq!(page.len(), LIST_NAMES_MAX);
            assert_eq!(has_more, is_truncated);
        }
    }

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
