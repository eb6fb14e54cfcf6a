//! Roles, and the key ranges that their permissions cover.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use crate::proto::authpb::permission::Type;
use crate::proto::authpb::{self, Permission};

/// The kind of access to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Use {
    Read,
    Write,
}

/// The exclusive end of a key range. `Never` is greater than any key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum End {
    Before(Bytes),
    Never,
}

/// A named set of permissions.
#[derive(Debug)]
pub(crate) struct Role {
    pub(crate) name: Arc<str>,
    /// The permissions as they were granted, sorted by key.
    pub(super) permissions: Vec<Permission>,
    /// The permitted key ranges for reading and for writing, sorted and disjoint.
    spans: [Vec<(Bytes, End)>; 2],
}

impl Role {
    pub(super) fn new(name: Arc<str>, mut permissions: Vec<Permission>) -> Role {
        permissions.sort_by(|one, other| one.key.cmp(&other.key));
        Role { name, spans: [Type::Read, Type::Write].map(|kind| spans(&permissions, kind)), permissions }
    }

    /// Decodes a role from etcd's storage format.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Role> {
        let authpb::Role { name, key_permission } = authpb::Role::decode(bytes).ok()?;
        Some(Role::new(str::from_utf8(&name).ok()?.into(), key_permission))
    }

    /// Encodes the role in etcd's storage format.
    pub(crate) fn encode(&self) -> Vec<u8> {
        authpb::Role { name: self.name.to_string().into(), key_permission: self.permissions.clone() }.encode_to_vec()
    }

    /// Returns the permissions to report to clients. The root role reports all keys, whatever it was granted.
    pub(crate) fn shown(&self) -> Vec<Permission> {
        if &*self.name != super::ROOT {
            return self.permissions.clone();
        }
        vec![Permission { perm_type: Type::Readwrite.into(), key: Bytes::new(), range_end: "\0".into() }]
    }

    /// If the role permits `wanted` on `key`, returns the end of the contiguous permitted range that contains the key.
    pub(super) fn reach(&self, wanted: Use, key: &[u8]) -> Option<&End> {
        let spans = &self.spans[wanted as usize];
        let (_, end) = spans[..spans.partition_point(|(start, _)| start <= key)].last()?;
        (!matches!(end, End::Before(end) if end <= key)).then_some(end)
    }

    /// Returns whether the role has a permission to write without reading.
    pub(super) fn is_blind(&self) -> bool {
        self.permissions.iter().any(|permission| permission.perm_type == i32::from(Type::Write))
    }

    /// Returns the bytes that represent the role in the state digest.
    pub(super) fn counted(&self) -> Vec<u8> {
        [&b"rol1"[..], &self.encode()].concat()
    }
}

/// Merges the permissions that allow `kind` into sorted, disjoint ranges. Permissions of an unknown type allow nothing.
fn spans(permissions: &[Permission], kind: Type) -> Vec<(Bytes, End)> {
    let kinds = [kind, Type::Readwrite].map(i32::from);
    let mut spans: Vec<(Bytes, End)> = Vec::new();
    for Permission { key, range_end, .. } in permissions.iter().filter(|one| kinds.contains(&one.perm_type)) {
        let end = match range_end[..] {
            [] => End::Before([key, &[0][..]].concat().into()),
            [0] => End::Never,
            _ => End::Before(range_end.clone()),
        };
        match spans.last_mut() {
            Some((_, last)) if *last >= End::Before(key.clone()) => *last = end.max(last.clone()),
            _ => spans.push((key.clone(), end)),
        }
    }
    spans
}
