//! The framing of gRPC messages, and the status at their end.

use std::io::Write as _;

use bytes::{Buf as _, Bytes, BytesMut};
use flate2::{Compression, write::GzEncoder};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;

use super::{End, Protocol, Received, Responses};

const PREFIX_BYTES: usize = 5;

/// Compresses a message if the protocol says so, and prefixes it with its length.
pub(super) fn frame(protocol: Protocol, message: &[u8]) -> Bytes {
    let compressed = (protocol == Protocol::GrpcWithGzip).then(|| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(message).and_then(|()| encoder.finish()).expect("a vector has room")
    });
    let payload = compressed.as_deref().unwrap_or(message);
    [&[compressed.is_some().into()][..], &(payload.len() as u32).to_be_bytes(), payload].concat().into()
}

pub(super) async fn read(response: http::Response<Incoming>, received: &Responses) -> Result<End, End> {
    let ((head, mut body), mut buffer) = (response.into_parts(), BytesMut::new());
    let mut trailers = head.headers;
    while let Some(frame) = body.frame().await {
        match frame.or(Err(End::Broken))?.into_data() {
            Ok(data) => buffer.extend_from_slice(&data),
            Err(frame) => trailers = frame.into_trailers().unwrap_or_default(),
        }
        while let Some(length) = buffer.get(1..PREFIX_BYTES).map(|mut length| length.get_u32() as usize)
            && buffer.len() >= PREFIX_BYTES + length
        {
            if buffer[0] != 0 {
                return Err(End::Malformed("a response is compressed".into()));
            }
            let message = buffer.split_to(PREFIX_BYTES + length).split_off(PREFIX_BYTES);
            drop(received.send(Ok(Received::Protobuf(message.freeze()))).await);
        }
    }
    let field = |name| trailers.get(name).and_then(|value| value.to_str().ok());
    Ok(match field("grpc-status").and_then(|code| code.parse().ok()) {
        None => End::Malformed("the response ends without a status".into()),
        Some(0) if buffer.is_empty() => End::Ok,
        Some(0) => End::Malformed("the response ends with OK inside a message".into()),
        Some(code) => End::Failed(code, tonic::Status::from_header_map(&trailers).ok_or(End::Broken)?.message().into()),
    })
}
