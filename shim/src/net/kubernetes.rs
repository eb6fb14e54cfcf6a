//! Reads a member's StatefulSet from the Kubernetes API, and keeps the record that its cluster exists.

use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use detcd_core::Instant;
use detcd_core::scaling::Size;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Request, StatusCode};
use serde_json::{Value, json};

use super::http_client::exchange;
use super::tls::{Http, Tls};
use crate::config::stateful_set::{CREDENTIALS_FLAG, StatefulSetConfig};
use crate::config::tls::{FlagFile, TlsConfig};
use crate::os::fs::fs;
use crate::os::host::Host;

const TIMEOUT: Duration = Duration::from_secs(5);
const OBJECT_BYTES_MAX: usize = 4 << 20;
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// A starting member probes every pod, so a larger number is taken for a mistake.
const REPLICAS_MAX: u32 = 256;
const RECORD_KEY: &str = "incarnation";

/// The client for one StatefulSet.
pub(crate) struct StatefulSet {
    pub config: StatefulSetConfig,
    host: Host,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last_answer: Option<Size>,
    logged_at: Option<Instant>,
}

impl StatefulSet {
    pub fn new(host: Host, config: StatefulSetConfig) -> StatefulSet {
        StatefulSet { config, host, state: Mutex::default() }
    }

    /// Returns the last result other than [`Size::Unknown`] and [`Size::Refused`].
    pub fn last_answer(&self) -> Option<Size> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).last_answer.clone()
    }

    /// Reads the current size, and logs a failure. Without a `resourceVersion`, the read is linearizable.
    pub async fn size(&self) -> Size {
        let response = self.request(&self.config.path, None).await;
        let result = response.map_err(|error| (Size::Unknown, error.to_string()));
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let size = result.and_then(|(status, body)| interpret(status, &body)).unwrap_or_else(|(size, error)| {
            if state.logged_at.is_none_or(|at| self.host.now().since(at) >= LOG_INTERVAL) {
                state.logged_at = Some(self.host.now());
                tracing::warn!(
                    url = format!("{}{}", self.config.api, self.config.path),
                    error,
                    "next-step" = "let this pod reach the API, and its service account get the StatefulSet",
                    "cannot read the StatefulSet; no cluster is founded and no member is removed"
                );
            }
            size
        });
        if !matches!(size, Size::Unknown | Size::Refused) {
            state.last_answer = Some(size.clone());
        }
        size
    }

    /// Returns the incarnation ID in `--statefulset-record`, if the flag is given and the ConfigMap has one.
    pub async fn recorded_incarnation(&self) -> Result<Option<String>, String> {
        self.request_record(None).await
    }

    /// Writes the incarnation ID into that ConfigMap, unless it is there.
    pub async fn record_incarnation(&self, id: u64) -> Result<(), String> {
        let id = format!("{id:x}");
        if self.recorded_incarnation().await?.as_ref() != Some(&id) {
            self.request_record(Some(json!({ "data": { RECORD_KEY: id } }))).await?;
        }
        Ok(())
    }

    async fn request_record(&self, patch: Option<Value>) -> Result<Option<String>, String> {
        let Some(path) = &self.config.record_path else { return Ok(None) };
        let failed = |why: String| format!("{}{path}: {why}", self.config.api);
        let (status, body) = self.request(path, patch).await.map_err(|error| failed(error.to_string()))?;
        let object: Value = serde_json::from_slice(&body).unwrap_or_default();
        if status != StatusCode::OK || object["kind"] != "ConfigMap" {
            return Err(failed(format!("{status}: {}", object["message"].as_str().unwrap_or("it is no ConfigMap"))));
        }
        Ok(object["data"][RECORD_KEY].as_str().filter(|id| !id.is_empty()).map(String::from))
    }

    /// Gets an object, or applies a merge `patch` to it.
    async fn request(&self, path: &str, patch: Option<Value>) -> io::Result<(StatusCode, Bytes)> {
        self.host.within(TIMEOUT, self.send(path, patch)).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()))
    }

    /// Reads both files each time, because the kubelet rotates them.
    async fn send(&self, path: &str, patch: Option<Value>) -> io::Result<(StatusCode, Bytes)> {
        let StatefulSetConfig { api, credentials, .. } = &self.config;
        let file = credentials.join("token");
        let token = fs().read(&file).map_err(|error| io::Error::other(format!("{}: {error}", file.display())))?;
        let trusted_cas = api.is_tls().then(|| FlagFile { flag: CREDENTIALS_FLAG, path: credentials.join("ca.crt") });
        let tls = Tls::new(self.host.clone(), TlsConfig { trusted_cas, ..TlsConfig::default() });
        let stream = tls.map_err(io::Error::other)?.dial(api, Http::One).await?;
        let request = match patch {
            Some(_) => Request::patch(path).header(CONTENT_TYPE, "application/merge-patch+json"),
            None => Request::get(path),
        };
        let request = request
            .header(HOST, api.to_string().rsplit('/').next().unwrap_or_default())
            .header(AUTHORIZATION, [b"Bearer ", token.trim_ascii()].concat())
            .header(ACCEPT, "application/json")
            .header(USER_AGENT, "detcd");
        let body = patch.map(|patch| patch.to_string()).unwrap_or_default();
        exchange(&self.host, stream, request.body(body.into()), OBJECT_BYTES_MAX).await
    }
}

/// A failure comes with the size that it stands for.
fn interpret(status: StatusCode, body: &[u8]) -> Result<Size, (Size, String)> {
    let object: Value = serde_json::from_slice(body).unwrap_or_default();
    if status != StatusCode::OK {
        let size = match status.as_u16() {
            401 | 403 => Size::Refused,
            404 => Size::Stopped,
            _ => Size::Unknown,
        };
        return Err((size, format!("{status}: {}", object["message"].as_str().unwrap_or_default())));
    }
    let number = |value: &Value| u32::try_from(value.as_u64()?).ok();
    let replicas = number(&object["spec"]["replicas"]);
    let Some(replicas) = replicas.filter(|it| *it <= REPLICAS_MAX && object["kind"] == "StatefulSet") else {
        return Err((Size::Unknown, format!("the response is no StatefulSet with at most {REPLICAS_MAX} replicas")));
    };
    let start = number(&object["spec"]["ordinals"]["start"]).unwrap_or(0);
    Ok(Size::new(start, replicas, !object["metadata"]["deletionTimestamp"].is_null()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_statefulset_states_a_size() {
        for (status, fields, expected) in [
            (200, r#""spec":{"replicas":3}}"#, Size::Wants(0..3)),
            (200, r#""spec":{"replicas":3,"ordinals":{"start":2}}}"#, Size::Wants(2..5)),
            (200, r#""spec":{"replicas":3},"metadata":{"deletionTimestamp":"2027"}}"#, Size::Stopped),
            (200, r#""spec":{"replicas":3}"#, Size::Unknown),
            (200, r#""spec":{}}"#, Size::Unknown),
            (429, r#""spec":{"replicas":3}}"#, Size::Unknown),
            (403, "", Size::Refused),
            (404, "", Size::Stopped),
        ] {
            let body = format!(r#"{{"kind":"StatefulSet",{fields}"#);
            let result = interpret(StatusCode::from_u16(status).expect("a status"), body.as_bytes());
            assert_eq!(result.unwrap_or_else(|(size, _)| size), expected, "{body}");
        }
    }
}
