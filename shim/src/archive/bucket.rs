//! A prefix in an S3 bucket as an object store.

use std::time::Duration;

use bytes::Bytes;
use detcd_core::archive::{Contents, History, MISSING};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{ObjectStoreExt as _, RetryConfig};

use super::failure::{Failure, Kind};
use super::listing::Listing;
use super::profile::Settings;
use super::retry::Retry;
use super::{credentials, endpoint, http};
use crate::os::host::Host;

/// The S3 side of [`super::store::Store`], which describes the methods.
pub(super) struct Bucket {
    client: AmazonS3,
    name: String,
    /// Empty, or ends with a slash.
    prefix: String,
    retry: Retry,
}

impl Bucket {
    pub fn open(host: &Host, name: &str, prefix: &str, retry_timeout: Duration) -> Result<Bucket, String> {
        let settings = Settings::from_env();
        let retry = Retry::new(host, retry_timeout, settings.variable("AWS_ACCESS_KEY_ID").is_none());
        let builder = configure(&settings, name)?.with_http_connector(http::Connector::new(host, settings)?);
        let client = builder.build().map_err(|error| Failure::from(&error).text)?;
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Ok(Bucket { client, name: name.into(), prefix, retry })
    }

    pub async fn put(&self, name: &str, body: Bytes) -> Result<(), String> {
        let path = self.path(name)?;
        self.retry.run(&self.action("put", name), || self.client.put(&path, body.clone().into())).await.map(drop)
    }

    pub async fn delete(&self, name: &str) -> Result<(), String> {
        let path = self.path(name)?;
        let delete = || async { found(self.client.delete(&path).await) };
        self.retry.run(&self.action("delete", name), delete).await.map(drop)
    }

    pub async fn get(&self, name: &str) -> Result<Contents, String> {
        let path = self.path(name)?;
        let get = || async {
            match found(async { self.client.get(&path).await?.bytes().await }.await) {
                Err(error) if Failure::from(&error).kind == Kind::Offline => Ok(Err("its storage class is offline")),
                result => result.map(|object| object.ok_or(MISSING)),
            }
        };
        self.retry.run(&self.action("get", name), get).await
    }

    pub async fn list(&self, dir: &str, after: &str) -> Result<(Vec<(String, u64)>, bool), String> {
        let dir = format!("{dir}/");
        // Some stores reject a start that is outside the prefix.
        let offset = (after > dir.as_str()).then(|| format!("{}{after}", self.prefix));
        let mut options = PaginatedListOptions { offset, ..Default::default() };
        loop {
            let listing = self.next_page(&dir, &mut options).await?;
            let objects = listing.contents.iter().filter_map(|object| {
                let name = object.key.strip_prefix(&self.prefix).filter(|name| *name > after)?;
                Some((name.to_string(), object.last_modified.timestamp_millis().try_into().unwrap_or(0)))
            });
            let page: Vec<(String, u64)> = objects.collect();
            if !page.is_empty() || !listing.has_more() {
                return Ok((page, listing.has_more()));
            }
        }
    }

    pub async fn histories(&self) -> Result<Vec<History>, String> {
        let mut options = PaginatedListOptions { delimiter: Some("/".into()), ..Default::default() };
        let mut histories = Vec::new();
        loop {
            let listing = self.next_page("", &mut options).await?;
            for common in &listing.common_prefixes {
                let dir = common.prefix.strip_prefix(&self.prefix).unwrap_or_default().trim_end_matches('/');
                // Folder markers and delete markers can keep the prefix of a deleted history listed.
                if let Some(history) = History::parse(dir)
                    && !self.list(dir, "").await?.0.is_empty()
                {
                    histories.push(history);
                }
            }
            if !listing.has_more() {
                return Ok(histories);
            }
        }
    }

    /// Requests a page, and advances `options` past it. An empty token stands for one that was missing or repeated.
    async fn next_page(&self, dir: &str, options: &mut PaginatedListOptions) -> Result<Listing, String> {
        let action = self.action("list", dir);
        if options.page_token.as_deref() == Some("") {
            return Err(format!("cannot {action}: the listing is truncated, but has no new continuation token"));
        }
        let prefix = format!("{}{dir}", self.prefix);
        let mut page = self.retry.run(&action, || self.client.list_paginated(Some(&prefix), options.clone())).await?;
        let listing: Listing = page.result.extensions.remove().expect("the transport parses listings");
        let token = &listing.next_continuation_token;
        options.page_token =
            Some(if options.page_token.as_ref() == Some(token) { String::new() } else { token.clone() });
        Ok(listing)
    }

    fn path(&self, name: &str) -> Result<Path, String> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(|error| error.to_string())
    }

    fn action(&self, verb: &str, name: &str) -> String {
        format!("{verb} s3://{}/{}{name}", self.name, self.prefix)
    }
}

fn configure(settings: &Settings, bucket: &str) -> Result<AmazonS3Builder, String> {
    let mut builder = match settings.get("request_checksum_calculation").map(str::to_ascii_lowercase).as_deref() {
        // Object Lock requires a checksum. The signature needs this one anyway.
        None | Some("when_supported") => AmazonS3Builder::new().with_checksum_algorithm(Checksum::SHA256),
        Some("when_required") => AmazonS3Builder::new(),
        Some(_) => return Err("AWS_REQUEST_CHECKSUM_CALCULATION must be when_supported or when_required".into()),
    };
    // `AmazonS3Builder::from_env` would take empty variables, too.
    for (name, value) in settings.variables.iter().filter(|(name, _)| name.starts_with("AWS_")) {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    Ok(credentials::configure(builder, settings)?
        .with_bucket_name(bucket)
        .with_region(endpoint::region(settings))
        .with_config(Key::StsEndpoint, endpoint::sts_url(settings))
        .with_config(Key::S3Endpoint, endpoint::bucket_url(settings, bucket)?)
        // This only means that the endpoint is used as it is.
        .with_virtual_hosted_style_request(true)
        .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
        .with_disable_bulk_delete(true))
}

fn found<T>(result: object_store::Result<T>) -> object_store::Result<Option<T>> {
    match result {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        other => other.map(Some),
    }
}
