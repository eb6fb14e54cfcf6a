//! The types that a server needs for etcd's client API: requests, responses, errors, and reads that can run on any
//! thread.

pub mod encoder;
pub mod planner;
pub mod read;
pub mod read_stream;

pub use crate::contract::{
    Caller, Code, ReadRequest, Request, Response, STORAGE_VERSION, Status, VERSION, quota, validate,
};
