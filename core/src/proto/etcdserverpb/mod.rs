//! The messages of etcd's client API, with etcd's names and field numbers.

use prost::Message;

mod auth;
mod cluster;
mod entry;
mod kv;
mod lease;
mod maintenance;
mod standby;
mod watch;

pub use self::auth::*;
pub use self::cluster::*;
pub use self::entry::*;
pub use self::kv::*;
pub use self::lease::*;
pub use self::maintenance::*;
#[doc(hidden)]
pub use self::standby::*;
pub use self::watch::*;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct ResponseHeader {
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    #[prost(uint64, tag = "2")]
    pub member_id: u64,
    #[prost(int64, tag = "3")]
    pub revision: i64,
    #[prost(uint64, tag = "4")]
    pub raft_term: u64,
}
