//! Makes a local cluster behave as on another machine: with its CPU count, memory limit, fsyncs and round trip.

use std::io;
use std::time::Duration;

use detcd_harness::cluster::Cluster;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::draw::{Disk, Machine};

const READ_BYTES: usize = 64 << 10;
/// A link holds this many reads in each direction.
const LINK_READS: usize = 1_024;

/// Configures a cluster that has not started yet. Its links work until the returned runtime is dropped.
pub fn emulate(machine: Machine, cluster: &mut Cluster) -> io::Result<Runtime> {
    // Each server ignores the variables of the other.
    let limit_bytes = machine.memory_limit_mib.unwrap_or(0) << 20;
    let mut wrapper = format!("env GOMAXPROCS={0} ETCD_CPUS={0} ETCD_MEMORY_LIMIT_BYTES={limit_bytes}", machine.cpus);
    if let Disk::Slow { delay_ms, every } = machine.disk {
        // With -D the server stays in the process that was started.
        let inject = format!("inject=fdatasync:delay_exit={delay_ms}ms:when={every}+{every}");
        wrapper += &format!(" strace -D -f --seccomp-bpf -o /dev/null -e trace=fdatasync -e {inject}");
    }
    cluster.set_wrapper(wrapper.split(' ').map(String::from).collect());
    let links = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    if machine.round_trip_ms > 0 {
        links.block_on(insert_proxies(cluster, Duration::from_millis(machine.round_trip_ms as u64) / 2))?;
    }
    Ok(links)
}

/// Makes each member advertise a delaying proxy as its peer URL.
async fn insert_proxies(cluster: &mut Cluster, delay: Duration) -> io::Result<()> {
    let mut urls = Vec::new();
    let mut named_urls = Vec::new();
    for member in cluster.members() {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        named_urls.push(format!("{}={url}", member.name()));
        urls.push(url);
        tokio::spawn(proxy(listener, member.peer_port(), delay));
    }
    for (index, url) in urls.iter().enumerate() {
        // The last value of a flag counts.
        let mut arguments = cluster.members()[index].arguments().to_vec();
        arguments.push(format!("--initial-advertise-peer-urls={url}"));
        arguments.push(format!("--initial-cluster={}", named_urls.join(",")));
        cluster.set_arguments(index, arguments);
    }
    Ok(())
}

async fn proxy(listener: TcpListener, port: u16, delay: Duration) {
    while let Ok((near, _)) = listener.accept().await {
        let Ok(far) = TcpStream::connect(("127.0.0.1", port)).await else { continue };
        let (from_near, to_near) = near.into_split();
        let (from_far, to_far) = far.into_split();
        tokio::spawn(copy_delayed(from_near, to_far, delay));
        tokio::spawn(copy_delayed(from_far, to_near, delay));
    }
}

async fn copy_delayed(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) -> io::Result<()> {
    to.as_ref().set_nodelay(true)?;
    let (link, mut arrivals) = mpsc::channel(LINK_READS);
    tokio::spawn(async move {
        let mut buffer = vec![0; READ_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer).await
            && link.send((Instant::now() + delay, buffer[..length].to_vec())).await.is_ok()
        {}
    });
    while let Some((due, bytes)) = arrivals.recv().await {
        sleep_until(due).await;
        to.write_all(&bytes).await?;
    }
    Ok(())
}
