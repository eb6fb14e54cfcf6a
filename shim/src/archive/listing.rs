//! The response to `ListObjectsV2`.
//!
//! The parser of `object_store` ignores `IsTruncated`, takes a web page for an empty listing, drops the slash of
//! a folder, and rejects a whole page for one foreign key such as `a//b`.

use chrono::{DateTime, Utc};
use serde::Deserialize;

use super::failure::{Failure, Kind};

#[derive(Deserialize)]
enum Document {
    ListBucketResult(Listing),
}

/// One page. It may be short or empty although more follow, as among the delete markers of a versioned bucket.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Listing {
    pub contents: Vec<Object>,
    pub common_prefixes: Vec<CommonPrefix>,
    pub next_continuation_token: String,
    is_truncated: Option<bool>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Object {
    pub key: String,
    pub last_modified: DateTime<Utc>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CommonPrefix {
    pub prefix: String,
}

impl Listing {
    /// Parses a page, and leaves out the folder markers that consoles and sync tools create.
    pub fn parse(body: &[u8]) -> Result<Listing, Failure> {
        let Ok(Document::ListBucketResult(mut listing)) = quick_xml::de::from_reader(body) else {
            return Err(Failure { kind: Kind::Unreachable, text: "the response is not an S3 listing".into() });
        };
        listing.contents.retain(|it| !it.key.ends_with('/') && !it.key.ends_with("_$folder$"));
        if !listing.contents.is_sorted_by_key(|it| &it.key) {
            return Err(Failure { kind: Kind::Permanent, text: "the store does not sort its listings".into() });
        }
        Ok(listing)
    }

    pub fn has_more(&self) -> bool {
        self.is_truncated.unwrap_or(!self.next_continuation_token.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(keys: &[&str], rest: &str) -> Result<Listing, Failure> {
        let time = "<LastModified>1970-01-01T00:00:01.500Z</LastModified>";
        let rows: Vec<_> = keys.iter().map(|key| format!("<Contents><Key>{key}</Key>{time}</Contents>")).collect();
        Listing::parse(format!("<ListBucketResult>{}{rest}</ListBucketResult>", rows.concat()).as_bytes())
    }

    #[test]
    fn folder_markers_are_left_out_and_odd_keys_are_kept() {
        let objects = page(&["a/", "a//b&amp;c", "a_$folder$"], "").unwrap().contents;
        let found: Vec<_> = objects.iter().map(|it| (it.key.as_str(), it.last_modified.timestamp_millis())).collect();
        assert_eq!(found, [("a//b&c", 1_500)]);
    }

    #[test]
    fn only_the_store_says_that_a_listing_has_ended() {
        assert!(page(&[], "<IsTruncated>true</IsTruncated>").unwrap().has_more());
        assert!(page(&[], "<NextContinuationToken>t</NextContinuationToken>").unwrap().has_more());
        assert!(!page(&["a"], "<IsTruncated>false</IsTruncated><NextContinuationToken/>").unwrap().has_more());
    }

    #[test]
    fn other_documents_and_unsorted_listings_are_errors() {
        for body in ["", "<html></html>", "<ListAllMyBucketsResult/>", "<Error/>", "<ListBucketResult>"] {
            assert!(Listing::parse(body.as_bytes()).is_err(), "{body}");
        }
        assert!(page(&["b", "a"], "").is_err());
    }
}
