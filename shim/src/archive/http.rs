//! The HTTP/1.1 transport of the S3 client, on the server's own sockets and TLS.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST};
use http_body_util::{BodyExt as _, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};

use super::credentials::variable;
use crate::config::urls::Url;
use crate::net::tls::{FlagFile, Http, Tls, TlsConfig};
use crate::runtime::host::{Host, Task};

/// A request may take this long, plus a second for each [`BYTES_PER_SECOND_MIN`] that it uploads. So may each piece of
/// its response.
const TIMEOUT: Duration = Duration::from_secs(10);
const BYTES_PER_SECOND_MIN: usize = 128 << 10;
const RESPONSE_BYTES_MAX: usize = 1 << 30;
/// An older idle connection is not used, because a NAT or the server may have dropped it.
const IDLE_TIME_MAX: Duration = Duration::from_secs(15);

struct Connection {
    url: Url,
    sender: SendRequest<HttpRequestBody>,
    used_at: detcd_core::Instant,
    _task: Task,
}

/// Sends requests, and keeps their connections for the next ones.
#[derive(Clone)]
pub(super) struct Connector {
    host: Host,
    tls: Arc<Tls>,
    idle: Arc<Mutex<Vec<Connection>>>,
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Connector")
    }
}

impl Connector {
    /// Trusts the CAs in `AWS_CA_BUNDLE`, or else those of the system.
    pub fn new(host: &Host) -> Result<Connector, String> {
        const BUNDLE: &str = "AWS_CA_BUNDLE";
        let trusted_cas = variable(BUNDLE).map(|path| FlagFile { flag: BUNDLE, path: path.into() });
        let tls = Tls::new(host.clone(), TlsConfig { trusted_cas, ..TlsConfig::default() });
        let tls = tls.map_err(|error| error.to_string().replacen("--", "", 1))?;
        Ok(Connector { host: host.clone(), tls, idle: Arc::default() })
    }

    async fn connection(&self, url: Url) -> io::Result<Connection> {
        let reused = {
            let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
            idle.retain(|it| !it.sender.is_closed() && self.host.now().since(it.used_at) < IDLE_TIME_MAX);
            idle.iter().rposition(|it| it.url == url).map(|at| idle.swap_remove(at))
        };
        if let Some(mut connection) = reused
            && connection.sender.ready().await.is_ok()
        {
            return Ok(connection);
        }
        let stream = TokioIo::new(self.tls.dial(&url, Http::One).await?);
        let (sender, connection) = http1::handshake(stream).await.map_err(io::Error::other)?;
        let task = self.host.spawn(async { drop(connection.await) });
        Ok(Connection { url, sender, used_at: self.host.now(), _task: task })
    }

    async fn send(&self, mut request: HttpRequest) -> io::Result<HttpResponse> {
        let (uri, length) = (request.uri().clone(), request.body().content_length());
        let is_tls = uri.scheme_str() == Some("https");
        let port = uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let url = Url::of_host(is_tls, uri.host().unwrap_or_default().trim_matches(['[', ']']), port);
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        request.headers_mut().entry(HOST).or_insert(authority.parse().map_err(io::Error::other)?);
        *request.uri_mut() = uri.path_and_query().cloned().map(Into::into).unwrap_or_default();
        let exchange = async {
            let mut connection = self.connection(url.map_err(io::Error::other)?).await?;
            let response = connection.sender.send_request(request).await.map_err(crate::client::cause)?;
            io::Result::Ok((connection, response.into_parts()))
        };
        let (timeout, timed_out) =
            (TIMEOUT + Duration::from_secs((length / BYTES_PER_SECOND_MIN) as u64), io::ErrorKind::TimedOut);
        let (connection, (mut head, body)) = self.host.within(timeout, exchange).await.ok_or(timed_out)??;
        let (mut body, mut bytes) = (Limited::new(body, RESPONSE_BYTES_MAX), Vec::new());
        while let Some(frame) = self.host.within(TIMEOUT, body.frame()).await.ok_or(timed_out)? {
            bytes.extend_from_slice(frame.map_err(io::Error::other)?.data_ref().map_or(&[][..], |data| data));
        }
        let connection = Connection { used_at: self.host.now(), ..connection };
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(connection);
        if !head.status.is_success() {
            head.headers.remove(CONTENT_LENGTH);
            bytes = error_code(&bytes).into();
        }
        Ok(HttpResponse::from_parts(head, Bytes::from(bytes).into()))
    }
}

/// Returns the code of an S3 error. The rest may repeat the access key ID and the session token, and would be logged.
fn error_code(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let code = text.split_once("<Code>").map_or("", |(_, rest)| rest);
    code.chars().take_while(char::is_ascii_alphanumeric).take(64).collect()
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Connector {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // All requests to an archive can be repeated, which is what this kind says.
        self.send(request).await.map_err(|error| HttpError::new(HttpErrorKind::Request, error))
    }
}
