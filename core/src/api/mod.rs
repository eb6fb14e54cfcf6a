//! The types that a server needs for etcd's client API: requests, responses, errors, and reads that can run on any
//! thread.

#[doc(hidden)]
pub mod encoder;
#[doc(hidden)]
pub mod planner;
pub mod read;
#[doc(hidden)]
pub mod read_stream;

pub use crate::contract::{Caller, Code, ReadRequest, Request, Response, STORAGE_VERSION, Status, VERSION};
#[doc(hidden)]
pub use crate::contract::{quota, validate};
