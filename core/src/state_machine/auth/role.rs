//! A role, and how far its permissions reach.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use crate::proto::authpb::permission::Type;
use crate::proto::authpb::{self, Permission};

/// What is done to keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Use {
    Read,
    Write,
}

/// Where some keys end. The later end is the greater one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum End {
    Before(Bytes),
    Never,
}

/// Permissions with a name.
#[derive(Debug)]
pub(crate) struct Role {
    pub(crate) name: Arc<str>,
    /// As they were granted, by key.
    pub(super) permissions: Vec<Permission>,
    /// For each use, the keys from where to where: in order, and apart from each other.
    spans: [Vec<(Bytes, End)>; 2],
}

impl Role {
    pub(super) fn new(name: Arc<str>, mut permissions: Vec<Permission>) -> Role {
        permissions.sort_by(|one, other| one.key.cmp(&other.key));
        Role { name, spans: [Type::Read, Type::Write].map(|kind| spans(&permissions, kind)), permissions }
    }

    /// Reads a role as etcd stores it.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Role> {
        let authpb::Role { name, key_permission } = authpb::Role::decode(bytes).ok()?;
        Some(Role::new(str::from_utf8(&name).ok()?.into(), key_permission))
    }

    /// As etcd stores it.
    pub(crate) fn encode(&self) -> Vec<u8> {
        authpb::Role { name: self.name.to_string().into(), key_permission: self.permissions.clone() }.encode_to_vec()
    }

    /// Its permissions as clients are told. The role root has all, whatever it was granted.
    pub(crate) fn shown(&self) -> Vec<Permission> {
        if &*self.name != super::ROOT {
            return self.permissions.clone();
        }
        vec![Permission { perm_type: Type::Readwrite.into(), key: Bytes::new(), range_end: "\0".into() }]
    }

    /// If it allows this use of `key`: up to where it allows that of the keys behind it, too.
    pub(super) fn reach(&self, wanted: Use, key: &[u8]) -> Option<&End> {
        let spans = &self.spans[wanted as usize];
        let (_, end) = spans[..spans.partition_point(|(start, _)| start <= key)].last()?;
        (!matches!(end, End::Before(end) if end <= key)).then_some(end)
    }

    /// What counts for the digest.
    pub(super) fn counted(&self) -> Vec<u8> {
        [&b"rol1"[..], &self.encode()].concat()
    }
}

/// Merges the permissions that include this kind. One of a kind that is not known allows nothing.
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
