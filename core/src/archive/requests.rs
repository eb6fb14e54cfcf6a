//! What an archiver asks of its driver.

use bytes::Bytes;

use super::names::History;

/// The size of a page of S3's listings. A store may return fewer names.
pub const LIST_NAMES_MAX: usize = 1_000;

/// A request to the object store or the cluster. A failed one may still take effect, even later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Return the histories that have a directory, as [`Reply::Histories`].
    ListHistories,
    /// Return the first names below a directory, at any depth, as [`Reply::Page`].
    List {
        /// The directory, without a trailing slash.
        dir: String,
        /// Only greater names count.
        after: String,
    },
    /// Store an object atomically and durably.
    Put {
        /// Its name.
        name: String,
        /// Its contents.
        body: Bytes,
    },
    /// Return an object, as [`Reply::Object`].
    Get {
        /// Its name.
        name: String,
    },
    /// Delete an object, if it exists.
    Delete {
        /// Its name.
        name: String,
    },
    /// Make a linearizable read, so that the member has applied all that was committed before this request.
    CatchUp,
    /// Return the latest wall clock of any other member, as [`Reply::Time`].
    ReadPeerClock,
}

/// An object, or why a store that works does not return this one, such as [`MISSING`].
pub type Contents = Result<Bytes, &'static str>;

/// The object does not exist.
pub const MISSING: &str = "it is missing";

/// The result of a successful [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The request returns nothing.
    Done,
    /// The histories.
    Histories(Vec<History>),
    /// A part of a listing.
    Page(Page),
    /// The object.
    Object(Contents),
    /// A Unix time in milliseconds.
    Time(u64),
}

/// A part of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The names in ascending order, each with the store's modification time in Unix milliseconds.
    pub objects: Vec<(String, u64)>,
    /// Whether more names follow. If so, the page is not empty.
    pub has_more: bool,
}

/// The listing of one directory of a history, page by page. Names are relative to the history.
#[derive(Debug)]
pub(super) struct Listing {
    pub dir: &'static str,
    after: String,
    pub objects: Vec<(String, u64)>,
    pub pages: u32,
}

impl Listing {
    pub fn of(dir: &'static str) -> Listing {
        Listing::after(dir, dir.into())
    }

    pub fn after(dir: &'static str, after: String) -> Listing {
        Listing { dir, after, objects: Vec::new(), pages: 0 }
    }

    pub fn request(&self, history: History) -> Request {
        Request::List { dir: history.join(self.dir), after: history.join(&self.after) }
    }

    /// Adds a page, and returns whether it was the last.
    pub fn add(&mut self, page: Page) -> bool {
        for (name, modified_ms) in page.objects {
            let Some((_, name)) = name.split_once('/') else { continue };
            name.clone_into(&mut self.after);
            self.objects.push((name.into(), modified_ms));
        }
        self.pages += 1;
        !page.has_more
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.objects.iter().map(|(name, _)| name.as_str())
    }
}
