//! A view of the store as one caller may see it.

use bytes::Bytes;
use detcd_core::StoreView;
use detcd_core::api::{Caller, ReadRequest, Request, Response, Status, read};
use detcd_core::proto::authpb::permission::Type;
use detcd_core::proto::etcdserverpb as pb;

use crate::logging::request_text;

/// The exclusive end of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    Before(Bytes),
    Never,
}

/// A range of keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    pub start: Bytes,
    pub end: End,
}

impl Span {
    /// Interprets `key` and `range_end` as etcd does.
    pub fn new(key: &[u8], range_end: &[u8]) -> Span {
        let end = match range_end {
            [] => End::Before([key, &[0]].concat().into()),
            [0] => End::Never,
            end => End::Before(Bytes::copy_from_slice(end)),
        };
        Span { start: Bytes::copy_from_slice(key.max(&[0])), end }
    }

    /// Returns the keys that start with `prefix`.
    pub fn prefix(prefix: &[u8]) -> Span {
        let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
        Span::new(prefix, &last.map_or(vec![0], |at| [&prefix[..at], &[prefix[at] + 1]].concat()))
    }

    pub fn is_empty(&self) -> bool {
        matches!(&self.end, End::Before(end) if *end <= self.start)
    }

    /// Returns the keys that are in both spans.
    fn common(&self, other: &Span) -> Span {
        Span { start: (&self.start).max(&other.start).clone(), end: (&self.end).min(&other.end).clone() }
    }

    /// Returns the request for all keys of the span.
    pub fn request(&self) -> pb::RangeRequest {
        let range_end = if let End::Before(end) = &self.end { end.clone() } else { Bytes::from_static(&[0]) };
        pb::RangeRequest { key: self.start.clone(), range_end, ..Default::default() }
    }
}

/// An authenticated caller, and the state against which it is authorized.
pub struct Rights {
    pub view: StoreView,
    caller: Caller,
    /// What the caller may read, sorted and disjoint.
    readable: Vec<Span>,
}

impl Rights {
    /// Finds the ranges in the caller's roles, and has the core confirm each. Fails if it is not authenticated.
    pub fn of(view: StoreView, caller: &Caller) -> Result<Rights, Status> {
        view.permits(caller, &Request::Status(pb::StatusRequest {}))?;
        let mut rights = Rights { caller: view.auth().identify(caller), view, readable: Vec::new() };
        let mut granted = rights.granted(Type::Read);
        granted.sort();
        for span in granted.into_iter().filter(|span| !span.is_empty()) {
            rights.permits(&span)?;
            match rights.readable.last_mut() {
                Some(last) if End::Before(span.start.clone()) <= last.end => last.end = span.end.max(last.end.clone()),
                _ => rights.readable.push(span),
            }
        }
        Ok(rights)
    }

    /// Returns the ranges in which the caller has the permission `wanted`, which is to read or to write.
    fn granted(&self, wanted: Type) -> Vec<Span> {
        if self.is_root() {
            return vec![Span::prefix(b"")];
        }
        let Caller::User { name, .. } = &self.caller else { return Vec::new() };
        let permissions = self.view.auth().user(name).into_iter().flat_map(|user| &user.roles).flat_map(|role| {
            let request = ReadRequest::RoleGet(pb::AuthRoleGetRequest { role: role.clone() });
            match read::execute(&self.view, &request, Default::default()) {
                Ok(Response::RoleGet(role)) => role.perm,
                _ => Vec::new(),
            }
        });
        let types = [wanted, Type::Readwrite].map(i32::from);
        permissions.filter(|it| types.contains(&it.perm_type)).map(|it| Span::new(&it.key, &it.range_end)).collect()
    }

    /// Returns whether the caller has the root role, or auth is disabled.
    pub fn is_root(&self) -> bool {
        self.view.permits_backup(&self.caller).is_ok()
    }

    /// Returns the user's name, or `None` if auth is disabled.
    pub fn user(&self) -> Option<&str> {
        request_text::user(&self.caller).filter(|_| self.view.auth().is_enabled())
    }

    /// Checks that the caller may read all of `span`.
    pub fn permits(&self, span: &Span) -> Result<(), Status> {
        self.view.permits(&self.caller, &Request::Range(span.request()))
    }

    /// Returns the ranges that the caller may read, in order.
    pub fn readable(&self) -> &[Span] {
        &self.readable
    }

    /// Returns the parts of `span` that the caller may read, in order.
    pub fn within(&self, span: Span) -> impl Iterator<Item = Span> {
        self.readable.iter().map(move |it| it.common(&span)).filter(|part| !part.is_empty())
    }

    /// Returns whether the caller may both read and write some key in `span`, as a compare-and-put requires.
    pub fn may_edit_within(&self, span: &Span) -> bool {
        self.granted(Type::Write).iter().any(|writable| self.within(writable.common(span)).next().is_some())
    }

    /// Authorizes and executes a range request.
    pub fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.view.permits(&self.caller, &Request::Range(request.clone()))?;
        match read::execute(&self.view, &ReadRequest::Range(request), Default::default())? {
            Response::Range(response) => Ok(response),
            other => unreachable!("a range is answered by a range, not {other:?}"),
        }
    }

    /// Counts the keys in `span` that the caller may read, in logarithmic time.
    pub fn count(&self, span: Span) -> Result<i64, Status> {
        self.within(span)
            .map(|part| Ok(self.range(pb::RangeRequest { count_only: true, ..part.request() })?.count))
            .sum()
    }
}
