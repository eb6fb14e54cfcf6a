//! The client's side of a WebSocket (RFC 6455).

use std::io;

use http::header::SEC_WEBSOCKET_ACCEPT;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::{End, Requests, Responses, json};
use crate::falsify::observed;

/// The key and its proof are the example of section 1.3.
pub(crate) const HANDSHAKE: [(&str, &str); 4] = [
    ("connection", "upgrade"),
    ("upgrade", "websocket"),
    ("sec-websocket-version", "13"),
    ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
];
const PROOF: &str = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";

pub(crate) const CONTINUATION: u8 = 0;
pub(crate) const TEXT: u8 = 1;
pub(crate) const CLOSE: u8 = 8;
pub(crate) const PING: u8 = 9;
const PONG: u8 = 10;
pub(crate) const FIN: u8 = 0x80;

const CLOSE_NORMAL: [u8; 2] = 1_000u16.to_be_bytes();

/// Sends the requests and passes on the responses, until the member closes the connection.
pub(super) async fn exchange(
    response: http::Response<Incoming>,
    requests: Requests,
    received: &Responses,
) -> Result<End, End> {
    if response.headers().get(SEC_WEBSOCKET_ACCEPT).is_none_or(|proof| proof != PROOF) {
        return Err(End::Malformed("the handshake has the wrong proof".into()));
    }
    let (reader, writer) = tokio::io::split(TokioIo::new(hyper::upgrade::on(response).await.or(Err(End::Broken))?));
    // After a failed write, the member's last message may still be there.
    let writing = async {
        drop(write(writer, requests, received).await);
        std::future::pending().await
    };
    tokio::select! {
        biased;
        end = writing => end,
        end = read(reader, received) => end,
    }
}

/// Sends each request in two frames with a ping between them. Closes the connection when the call is dropped.
async fn write(mut socket: impl AsyncWrite + Unpin, mut requests: Requests, received: &Responses) -> io::Result<()> {
    while let Some(request) = requests.recv().await {
        let (first, rest) = request.split_at(request.len() * (request.len() % 7) / 7);
        socket.write_all(&[frame(TEXT, first), frame(FIN | PING, b"ping"), frame(FIN, rest)].concat()).await?;
        socket.flush().await?;
    }
    received.closed().await;
    socket.write_all(&frame(FIN | CLOSE, &CLOSE_NORMAL)).await?;
    socket.flush().await
}

async fn read(mut socket: impl AsyncRead + Unpin, received: &Responses) -> Result<End, End> {
    let (mut message, mut error) = (None::<Vec<u8>>, None);
    loop {
        let Ok((first, payload)) = read_frame(&mut socket).await else { return Ok(error.unwrap_or(End::Broken)) };
        match (first & !FIN, &mut message) {
            (PONG, _) if payload == b"ping" => continue,
            (TEXT, None) if error.is_none() => message = Some(payload),
            (CONTINUATION, Some(message)) => message.extend(payload),
            (CLOSE, _) if !payload.starts_with(&CLOSE_NORMAL) => return Ok(error.unwrap_or(End::Broken)),
            (CLOSE, None) if error.is_none() => return Ok(End::Ok),
            _ => return Err(End::Malformed(format!("a frame with the first byte {first:#x} is out of place"))),
        }
        match message.take_if(|_| first & FIN != 0).map(|text| json::parse(&text)) {
            Some(Ok(message)) => drop(received.send(Ok(message)).await),
            Some(Err(end)) => error = Some(end),
            None => {}
        }
    }
}

/// Reads the first byte of a frame, and its payload.
pub(crate) async fn read_frame(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, Vec<u8>)> {
    let [first, length] = socket.read_u16().await?.to_be_bytes();
    let length = match length {
        126 => socket.read_u16().await?.into(),
        127 => socket.read_u64().await?,
        short => short.into(),
    };
    // The length is not trusted.
    let mut payload = Vec::new();
    let is_whole = socket.take(length).read_to_end(&mut payload).await? as u64 == length;
    if is_whole { Ok(observed("WebSocket", (first, payload))) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

/// Encodes a masked frame (section 5.2).
pub(crate) fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let length = match payload.len() {
        length @ 0..126 => vec![0x80 | length as u8],
        length @ 126..65_536 => [&[0xfe][..], &(length as u16).to_be_bytes()].concat(),
        length => [&[0xff][..], &(length as u64).to_be_bytes()].concat(),
    };
    let mask = (0x9e37_79b9u32.wrapping_mul(payload.len() as u32)).to_be_bytes();
    let masked: Vec<u8> = payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask).collect();
    [&[first][..], &length, &mask, &masked].concat()
}
