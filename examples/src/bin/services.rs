//! Service discovery: servers register under a lease, and clients watch the registry and call them round-robin.
//!
//! ```text
//! cargo run -p detcd-examples --bin services serve      # in two or three terminals
//! cargo run -p detcd-examples --bin services call       # in another one
//! ```
//!
//! A server that is stopped deregisters at once. After `kill -9`, its lease expires a few seconds later, and until then
//! clients skip to the next server. Servers and clients keep working while the cluster is unavailable.

use std::time::Duration;

use clap::{Parser, Subcommand};
use detcd_examples::{AppError, Cluster, Lease, a_few_times, follow, print_line, retry_while, stopped};
use etcd_client::{Client, Error, PutOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The prefix under which each server has a key with its address.
const SERVICES: &str = "services/hello/";

/// Service discovery: register a server under a lease, or call the registered servers.
#[derive(Parser)]
struct Options {
    #[command(flatten)]
    cluster: Cluster,
    #[command(subcommand)]
    role: Role,
}

#[derive(Subcommand)]
enum Role {
    /// Run a server that greets its clients, and keep it registered while it runs.
    Serve {
        /// Address to listen on; port 0 picks a free port.
        #[arg(long, default_value = "127.0.0.1:0")]
        listen: String,
        /// Lease TTL in seconds: how long the server stays registered after it dies.
        #[arg(long, default_value_t = 5)]
        ttl: u32,
    },
    /// Call the registered servers round-robin, twice a second.
    Call,
}

#[tokio::main]
async fn main() -> Result<(), AppError> {
    let options = Options::parse();
    let client = options.cluster.client().await?;
    match options.role {
        Role::Serve { listen, ttl } => serve(client, &listen, ttl).await,
        Role::Call => call(client).await,
    }
}

async fn serve(mut client: Client, listen: &str, ttl: u32) -> Result<(), AppError> {
    let socket = TcpListener::bind(listen).await.map_err(|error| AppError(format!("--listen {listen}: {error}")))?;
    let address = socket.local_addr()?.to_string();
    let key = format!("{SERVICES}{address}");
    tokio::select! {
        biased;
        () = answer(&socket, &address) => {}
        () = stay_registered(&client, &key, &address, ttl) => {}
        stop = stopped() => stop?,
    }
    // Deregister at once, so that clients need not wait for the lease to expire.
    retry_while(a_few_times(), async || client.delete(key.as_str(), None).await).await?;
    Ok(())
}

/// The service itself, which greets every client that connects.
async fn answer(socket: &TcpListener, address: &str) {
    loop {
        match socket.accept().await {
            // A caller that has gone is not an error.
            Ok((mut caller, _)) => drop(caller.write_all(format!("hello from {address}").as_bytes()).await),
            Err(error) => {
                eprintln!("failed to accept a connection: {error}");
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

pub(crate) async fn stay_registered(client: &Client, key: &str, address: &str, ttl: u32) {
    loop {
        match register(client, key, address, ttl).await {
            Ok(()) => eprintln!("the lease was lost; registering again"),
            Err(error) => eprintln!("{:?}; registering again", AppError::from(error)),
        }
    }
}

/// Registers the server and keeps its lease alive. Returns when the lease is lost, because this process or the cluster
/// stalled.
async fn register(client: &Client, key: &str, address: &str, ttl: u32) -> Result<(), Error> {
    let lease = Lease::grant(client, ttl).await?;
    let with_lease = PutOptions::new().with_lease(lease.id);
    let mut kv = client.kv_client();
    retry_while(|| lease.is_valid(), async || kv.put(key, address, Some(with_lease.clone())).await).await?;
    print_line(format!("{address} is registered"));
    lease.keep().await;
    Ok(())
}

async fn call(mut client: Client) -> Result<(), AppError> {
    let (sender, healthy) = watch::channel(Vec::new());
    let found = follow(&mut client, SERVICES, |services| {
        let addresses: Vec<String> = services.values().cloned().collect();
        print_line(format!("healthy: {addresses:?}"));
        sender.send_replace(addresses);
    });
    tokio::select! {
        biased;
        refused = found => Ok(refused?),
        () = call_in_turn(&healthy) => Ok(()),
    }
}

/// Calls the next server twice a second.
async fn call_in_turn(healthy: &watch::Receiver<Vec<String>>) {
    for turn in 0..=usize::MAX {
        let services = healthy.borrow().clone();
        if let Some(address) = services.get(turn % services.len().max(1)) {
            match timeout(Duration::from_secs(1), greeting(address)).await {
                Ok(Ok(greeting)) => print_line(greeting),
                _ => {
                    eprintln!("{address} does not respond; calling the next server");
                    continue;
                }
            }
        }
        sleep(Duration::from_millis(500)).await;
    }
}

async fn greeting(address: &str) -> std::io::Result<String> {
    let mut greeting = String::new();
    TcpStream::connect(address).await?.read_to_string(&mut greeting).await?;
    Ok(greeting)
}
