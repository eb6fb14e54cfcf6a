//! A minimal server that responds to every call with an empty message. Use it to measure the cost of the transport
//! alone.
//!
//! `cargo run --release -p detcd-wire --example nothing -- 127.0.0.1:2379`

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use detcd_wire::grpc::Status;
use detcd_wire::{
    Body, Call, CallResponse, ConnectionConfig, Memory, Messages, Method, Peer, RequestCount, Server, Service,
};
use http_body_util::{BodyExt, Empty};

struct Nothing;

impl Service for Nothing {
    fn find(&self, _: &[u8]) -> Result<Method, Status> {
        Ok(Method { number: 0, asks: RequestCount::Once })
    }

    fn one(&self, _: Call, _: Bytes) -> CallResponse {
        CallResponse::one(std::future::ready(Ok(())))
    }

    fn many(&self, _: Call, _: Messages) -> CallResponse {
        unreachable!("each method takes one message")
    }

    fn plain(&self, _: http::Request<Body>) -> impl Future<Output = http::Response<Body>> + Send + 'static {
        std::future::ready(http::Response::new(Body::new(Empty::new().map_err(|never| match never {}))))
    }
}

#[tokio::main]
async fn main() -> io::Result<()> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".into());
    let listener = tokio::net::TcpListener::bind(address).await?;
    let server = Arc::new(Server::new(Nothing, 4 << 20, ConnectionConfig::default(), Memory::new(64 << 20)));
    loop {
        let (stream, address) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let server = Arc::clone(&server);
        tokio::spawn(async move {
            let peer = Peer { address: Some(address), certificate: None };
            if let Err(error) = server.serve(stream, peer, std::future::pending()).await {
                eprintln!("{address}: {error}");
            }
        });
    }
}
