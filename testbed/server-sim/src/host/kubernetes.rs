//! The simulated Kubernetes API, which has one StatefulSet and its record. The ordinals are the machines' numbers.

use std::io::{self, IoSlice, Read as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};

use detcd::environment::Socket;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(crate) const API_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 96, 0, 1)), 80);

/// What the API answers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Api {
    pub replicas: usize,
    pub is_deleted: bool,
    pub is_down: bool,
    pub denies_record: bool,
    /// The data of the ConfigMap.
    pub record: Arc<Mutex<Value>>,
}

impl Api {
    /// Returns a connection that answers one request.
    pub fn connect(&self) -> Box<dyn Socket> {
        let exchange = Exchange { response: io::Cursor::default(), is_asked: false, reader: None };
        Box::new(Connection(Mutex::new(exchange), self.clone()))
    }

    fn answer(&self, request: &str) -> String {
        let mut record = self.record.lock().unwrap_or_else(PoisonError::into_inner);
        let (head, patch) = request.split_once("\r\n\r\n").expect("a request is written at once");
        let is_record = head.contains("/configmaps/");
        let status = match self {
            Api { is_down: true, .. } => "503 Service Unavailable",
            Api { denies_record: true, .. } if is_record => "403 Forbidden",
            _ => "200 OK",
        };
        if head.starts_with("PATCH ") && status == "200 OK" {
            *record = serde_json::from_str::<Value>(patch).expect("a patch is JSON")["data"].clone();
        }
        let body = match is_record {
            true => json!({"kind": "ConfigMap", "data": *record}),
            false => json!({
                "kind": "StatefulSet",
                "metadata": {"deletionTimestamp": self.is_deleted.then_some("2026-01-01T00:00:00Z")},
                "spec": {"replicas": self.replicas, "ordinals": {"start": 1}},
            }),
        };
        format!("HTTP/1.1 {status}\r\nconnection: close\r\n\r\n{body}")
    }
}

#[derive(Debug)]
struct Connection(Mutex<Exchange>, Api);

#[derive(Debug)]
struct Exchange {
    response: io::Cursor<String>,
    is_asked: bool,
    reader: Option<Waker>,
}

impl Connection {
    fn lock(&self) -> MutexGuard<'_, Exchange> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Socket for Connection {
    fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut exchange = self.lock();
        exchange.reader = Some(context.waker().clone());
        if exchange.is_asked { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    fn poll_write_ready(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        let mut exchange = self.lock();
        if exchange.is_asked { exchange.response.read(into) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }

    fn try_write_vectored(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut exchange = self.lock();
        let request = Vec::from_iter(pieces.iter().flat_map(|piece| piece.iter().copied()));
        exchange.response = io::Cursor::new(self.1.answer(&String::from_utf8_lossy(&request)));
        exchange.is_asked = true;
        exchange.reader.take().into_iter().for_each(Waker::wake);
        Ok(request.len())
    }

    fn peek(&self) -> Option<u8> {
        let Exchange { response, is_asked, .. } = &*self.lock();
        response.get_ref().as_bytes().get(response.position() as usize).copied().filter(|_| *is_asked)
    }
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_read_ready(context))?;
        Poll::Ready(self.try_read(into.initialize_unfilled()).map(|count| into.advance(count)))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(self.try_write_vectored(&[IoSlice::new(bytes)]))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
