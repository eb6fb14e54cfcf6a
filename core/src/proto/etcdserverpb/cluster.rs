//! The messages of the Cluster service.

use prost::Message;

use super::ResponseHeader;

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Member {
    #[prost(uint64, tag = "1")]
    #[doc(alias = "ID")]
    pub id: u64,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, repeated, tag = "3")]
    #[doc(alias = "peerURLs")]
    pub peer_ur_ls: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    #[doc(alias = "clientURLs")]
    pub client_ur_ls: Vec<String>,
    #[prost(bool, tag = "5")]
    #[doc(alias = "isLearner")]
    pub is_learner: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct MemberListRequest {
    #[prost(bool, tag = "1")]
    pub linearizable: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct MemberAddRequest {
    #[prost(string, repeated, tag = "1")]
    #[doc(alias = "peerURLs")]
    pub peer_ur_ls: Vec<String>,
    #[prost(bool, tag = "2")]
    #[doc(alias = "isLearner")]
    pub is_learner: bool,
    /// detcd extension: the ID of the new member. The receiving server sets it, and ignores any value from the client.
    #[prost(uint64, tag = "10000")]
    #[doc(alias = "ID")]
    pub id: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct MemberAddResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(message, optional, tag = "2")]
    pub member: Option<Member>,
    #[prost(message, repeated, tag = "3")]
    pub members: Vec<Member>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct MemberRemoveRequest {
    #[prost(uint64, tag = "1")]
    #[doc(alias = "ID")]
    pub id: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct MemberRemoveResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    pub members: Vec<Member>,
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct MemberUpdateRequest {
    #[prost(uint64, tag = "1")]
    #[doc(alias = "ID")]
    pub id: u64,
    #[prost(string, repeated, tag = "2")]
    #[doc(alias = "peerURLs")]
    pub peer_ur_ls: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct MemberUpdateResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    pub members: Vec<Member>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct MemberPromoteRequest {
    #[prost(uint64, tag = "1")]
    #[doc(alias = "ID")]
    pub id: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct MemberPromoteResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    pub members: Vec<Member>,
}

#[derive(Clone, PartialEq, Message)]
pub struct MemberListResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    pub members: Vec<Member>,
}
