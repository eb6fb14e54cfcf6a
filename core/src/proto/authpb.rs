//! Users, roles and permissions, as etcd stores them.

use bytes::Bytes;
use prost::Message;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct UserAddOptions {
    #[prost(bool, tag = "1")]
    pub no_password: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
#[prost(skip_debug)]
pub struct User {
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// bcrypt's hash.
    #[prost(bytes = "bytes", tag = "2")]
    pub password: Bytes,
    #[prost(string, repeated, tag = "3")]
    pub roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    pub options: Option<UserAddOptions>,
}

secret!(User shows name, roles, options);

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Permission {
    #[prost(enumeration = "permission::Type", tag = "1")]
    #[doc(alias = "permType")]
    pub perm_type: i32,
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub range_end: Bytes,
}

pub mod permission {
    enumeration!(Type {
        Read = 0 "READ",
        Write = 1 "WRITE",
        Readwrite = 2 "READWRITE",
    });
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Role {
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    #[prost(message, repeated, tag = "2")]
    #[doc(alias = "keyPermission")]
    pub key_permission: Vec<Permission>,
}
