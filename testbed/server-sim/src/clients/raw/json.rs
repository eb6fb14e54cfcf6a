//! The messages and errors of the JSON gateway.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde_json::{Value, json};

use super::{End, Received, Responses};

/// The fields whose values are bytes.
const BYTES_FIELDS: [&str; 4] = ["key", "range_end", "value", "keys"];
/// The HTTP status of each gRPC code.
const STATUSES: [u16; 17] = [200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401];

/// Converts a message from the JSON of history files to that of the gateway.
pub(crate) fn to_gateway(mut message: Value) -> Value {
    let encode = |bytes: &Value| bytes.as_str().map_or(bytes["base64"].clone(), |it| BASE64_STANDARD.encode(it).into());
    map_bytes(&mut message, &encode);
    message
}

/// The inverse of [`to_gateway`].
pub(crate) fn from_gateway(mut message: Value) -> Value {
    map_bytes(&mut message, &|text| json!({"base64": text}));
    message
}

/// Replaces the value of each bytes field.
fn map_bytes(value: &mut Value, map: &impl Fn(&Value) -> Value) {
    let replace = |value: &mut Value| *value = map(value);
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| map_bytes(item, map)),
        Value::Object(fields) => fields.iter_mut().for_each(|(name, value)| match value {
            _ if !BYTES_FIELDS.contains(&name.as_str()) || value.is_boolean() => map_bytes(value, map),
            Value::Array(items) => items.iter_mut().for_each(replace),
            _ => replace(value),
        }),
        _ => {}
    }
}

/// Parses a line of a response, or a WebSocket message.
pub(super) fn parse(text: &[u8]) -> Result<Received, End> {
    let mut line: Value = serde_json::from_slice(text).map_err(|error| End::Malformed(error.to_string()))?;
    let error = line.get("error").filter(|error| error.is_object()).unwrap_or(&line);
    if let (Some(code), Some(message)) = (error["code"].as_i64(), error["message"].as_str()) {
        return Err(End::Failed(code as i32, message.into()));
    }
    Ok(Received::Json(line.get_mut("result").map(Value::take).unwrap_or(line)))
}

pub(super) async fn read(response: http::Response<Incoming>, received: &Responses) -> Result<End, End> {
    let (mut status, mut body, mut line) = (Some(response.status()), response.into_body(), Vec::new());
    let mut take = async |line: Vec<u8>| {
        let message = parse(&line);
        let code = if let Err(End::Failed(code, _)) = &message { *code as usize } else { 0 };
        if let Some(status) = status.take().filter(|status| Some(&status.as_u16()) != STATUSES.get(code)) {
            return Err(End::Malformed(format!("the code {code} comes with the HTTP status {status}")));
        }
        drop(received.send(Ok(message?)).await);
        Ok(())
    };
    while let Some(frame) = body.frame().await {
        for part in frame.or(Err(End::Broken))?.into_data().unwrap_or_default().split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(part);
            if line.ends_with(b"\n") {
                take(std::mem::take(&mut line)).await?;
            }
        }
    }
    if !line.is_empty() {
        take(line).await?;
    }
    Ok(End::Ok)
}
