//! Encodes and decodes a node's inputs.

use bytes::Bytes;
use detcd_core::api::{Caller, Request};
use detcd_core::types::{CallId, DiskOp, HashId, JobId, NodeId, StreamId};
use detcd_core::{DiskError, DiskReply, Input, Instant, MemoryUse, StreamOp};

use crate::codec::{Put, Take};

/// Up to this many trailing zeros of a disk read are stored as a count. WAL segments are preallocated, so they end in
/// many.
const ZEROS_MAX: usize = 16 << 20;

pub(crate) fn put(to: &mut Vec<u8>, input: &Input) {
    match input {
        // Keys are never recorded. An encrypted member is replayed from its store alone, which does not depend on them.
        Input::Wakeup | Input::ActiveKey(_) => to.numbers([0]),
        Input::Peer { from, frame } => {
            to.numbers([1, from.0]);
            to.blob(frame);
        }
        Input::Link { peer, up } => to.numbers([2, peer.0, u64::from(*up)]),
        Input::Removed { by } => to.numbers([3, by.0]),
        Input::Call { call, deadline, request } | Input::CallBy { call, deadline, request, .. } => {
            to.numbers([4, call.0, deadline.as_nanos()]);
            put_caller(to, if let Input::CallBy { caller, .. } = input { caller } else { &Caller::Nobody });
            to.blob(request.name().as_bytes());
            to.measured(|to| request.encode(to));
        }
        Input::Cancel { call } => to.numbers([5, call.0]),
        Input::Stream { stream, op } => match op {
            StreamOp::Open => to.numbers([6, stream.0]),
            StreamOp::Request(request) | StreamOp::RequestBy(_, request) => {
                to.numbers([7, stream.0]);
                put_caller(to, if let StreamOp::RequestBy(caller, _) = op { caller } else { &Caller::Nobody });
                to.message(request);
            }
            StreamOp::Credit(bytes) => to.numbers([8, stream.0, *bytes]),
            StreamOp::Close => to.numbers([9, stream.0]),
        },
        Input::DiskDone { op, result } => match result {
            Ok(DiskReply::Done) => to.numbers([10, op.0]),
            Ok(DiskReply::Data(data)) => {
                let zeros = data.iter().rev().take(ZEROS_MAX).take_while(|byte| **byte == 0).count();
                to.numbers([11, op.0, zeros as u64]);
                to.blob(&data[..data.len() - zeros]);
            }
            Err(DiskError::NoSpace) => to.numbers([12, op.0]),
            Err(error) => {
                to.numbers([13, op.0]);
                to.blob(if let DiskError::Io(words) = error { words.as_bytes() } else { b"" });
            }
        },
        Input::Hashed { id, hash } => to.numbers([14, id.0, u64::from(*hash)]),
        Input::HandOn => to.numbers([15]),
        Input::Stop => to.numbers([16]),
        Input::Memory(memory) => to.numbers([17, memory.used_bytes, memory.limit_bytes]),
        Input::JobDone { id } => to.numbers([18, id.0]),
        Input::Unreadable { revision, sub } => to.numbers([19, revision.cast_unsigned(), u64::from(*sub)]),
    }
}

pub(crate) fn take(from: &mut Bytes) -> Option<Input> {
    let on = |stream, op| Input::Stream { stream: StreamId(stream), op };
    let done = |op, result| Input::DiskDone { op: DiskOp(op), result };
    Some(match from.number()? {
        0 => Input::Wakeup,
        1 => Input::Peer { from: NodeId(from.number()?), frame: from.blob()? },
        2 => Input::Link { peer: NodeId(from.number()?), up: from.number()? == 1 },
        3 => Input::Removed { by: NodeId(from.number()?) },
        4 => Input::CallBy {
            call: CallId(from.number()?),
            deadline: Instant::from_nanos(from.number()?),
            caller: take_caller(from)?,
            request: Request::decode(&from.text()?, from.blob()?)?,
        },
        5 => Input::Cancel { call: CallId(from.number()?) },
        6 => on(from.number()?, StreamOp::Open),
        7 => on(from.number()?, StreamOp::RequestBy(take_caller(from)?, from.message()?)),
        8 => on(from.number()?, StreamOp::Credit(from.number()?)),
        9 => on(from.number()?, StreamOp::Close),
        10 => done(from.number()?, Ok(DiskReply::Done)),
        11 => {
            let (op, zeros) = (from.number()?, from.number().filter(|zeros| *zeros <= ZEROS_MAX as u64)?);
            let mut data = from.blob()?.to_vec();
            data.resize(data.len() + zeros as usize, 0);
            done(op, Ok(DiskReply::Data(data.into())))
        }
        12 => done(from.number()?, Err(DiskError::NoSpace)),
        13 => done(from.number()?, Err(DiskError::Io(from.text()?))),
        14 => Input::Hashed { id: HashId(from.number()?), hash: from.number()?.try_into().ok()? },
        15 => Input::HandOn,
        16 => Input::Stop,
        17 => Input::Memory(MemoryUse { used_bytes: from.number()?, limit_bytes: from.number()? }),
        18 => Input::JobDone { id: JobId(from.number()?) },
        19 => Input::Unreadable { revision: from.number()?.cast_signed(), sub: from.number()?.try_into().ok()? },
        _ => return None,
    })
}

fn put_caller(to: &mut Vec<u8>, caller: &Caller) {
    match caller {
        Caller::Nobody => to.numbers([0]),
        Caller::Member => to.numbers([1]),
        Caller::User { name, auth_revision } => {
            to.numbers([2, *auth_revision]);
            to.blob(name.as_bytes());
        }
        Caller::Token(hash) => {
            to.numbers([3]);
            to.blob(hash);
        }
    }
}

fn take_caller(from: &mut Bytes) -> Option<Caller> {
    Some(match from.number()? {
        0 => Caller::Nobody,
        1 => Caller::Member,
        2 => Caller::User { auth_revision: from.number()?, name: from.text()?.into() },
        3 => Caller::Token(from.blob()?),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_inputs_round_trip() {
        let by = |caller| Input::Stream { stream: StreamId(2), op: StreamOp::RequestBy(caller, Default::default()) };
        let done = |result| Input::DiskDone { op: DiskOp(u64::MAX), result };
        for input in [
            by(Caller::certified("app")),
            by(Caller::Token("hash".into())),
            by(Caller::Member),
            done(Err(DiskError::NoSpace)),
            done(Err(DiskError::Io("broken".into()))),
            done(Ok(DiskReply::Data("\0a\0\0".into()))),
            Input::Removed { by: NodeId(7) },
            Input::Hashed { id: HashId(1), hash: u32::MAX },
            Input::JobDone { id: JobId(2) },
        ] {
            let mut bytes = Vec::new();
            put(&mut bytes, &input);
            assert!((0..bytes.len()).all(|end| take(&mut bytes[..end].to_vec().into()).is_none()));
            assert_eq!(format!("{:?}", take(&mut bytes.into())), format!("{:?}", Some(input)));
        }
    }
}
