//! Finds the process that has opened a loopback connection.
//!
//! A member has one peer URL for all its peers, and they all dial from 127.0.0.1. Asking the kernel who owns the socket
//! works with any peer protocol.

use std::fs;
use std::io;
use std::path::Path;

/// Returns the index in `pids` of the process that has a TCP connection from the port `from` to the port `to`.
pub fn find(pids: &[Option<u32>], from: u16, to: u16) -> Option<usize> {
    let inode = inode(from, to)?;
    pids.iter().position(|pid| pid.is_some_and(|pid| owns(pid, inode)))
}

/// Returns whether a process other than `pid` listens on `port`.
pub fn listener_is_not(pid: Option<u32>, port: u16) -> bool {
    let listener = || inode(port, 0);
    // A process that is just exiting owns nothing, but then the listener goes away, too.
    pid.zip(listener()).is_some_and(|(pid, inode)| !owns(pid, inode)) && listener().is_some()
}

fn owns(pid: u32, inode: u32) -> bool {
    let socket = format!("socket:[{inode}]");
    let mut descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    descriptors.any(|entry| fs::read_link(entry.path()).is_ok_and(|target| target == Path::new(&socket)))
}

/// Returns the inode of the socket with this local and this remote port. A listener has the remote port 0.
fn inode(from: u16, to: u16) -> Option<u32> {
    // A listing takes tens of milliseconds if many clusters run, and can skip a row while sockets come and go. It is
    // for kernels without `tcp_diag`.
    let listed = || ["tcp", "tcp6", "tcp", "tcp6"].into_iter().find_map(|table| listed_inode(table, from, to));
    diagnosed_inode(from, to).ok().or_else(listed)
}

/// Looks up one socket, as sock_diag(7) describes.
#[cfg(target_os = "linux")]
fn diagnosed_inode(from: u16, to: u16) -> io::Result<u32> {
    use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with};
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const LOOPBACK: [u8; 16] = [127, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let header = [&72_u32.to_ne_bytes()[..], &SOCK_DIAG_BY_FAMILY.to_ne_bytes(), &NLM_F_REQUEST.to_ne_bytes(), &[0; 8]];
    // AF_INET and TCP, in any state. The socket's ID has no interface and no cookie.
    let protocol = [2, 6, 0, 0, 0xff, 0xff, 0xff, 0xff];
    let id = [&from.to_be_bytes()[..], &to.to_be_bytes(), &LOOPBACK, &LOOPBACK, &[0; 4], &[0xff; 8]];
    let socket =
        socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, Some(netlink::SOCK_DIAG))?;
    send(&socket, &[header.concat(), protocol.into(), id.concat()].concat(), SendFlags::empty())?;
    let mut reply = [0; 88];
    recv(&socket, &mut reply, RecvFlags::empty())?;
    if reply[4..6] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        return Err(io::ErrorKind::NotFound.into());
    }
    // The inode ends `inet_diag_msg`.
    Ok(u32::from_ne_bytes(*reply.last_chunk().expect("it is longer")))
}

#[cfg(not(target_os = "linux"))]
fn diagnosed_inode(_: u16, _: u16) -> io::Result<u32> {
    Err(io::ErrorKind::Unsupported.into())
}

fn listed_inode(table: &str, from: u16, to: u16) -> Option<u32> {
    let from = format!(":{from:04X} ");
    let to = format!(":{to:04X} ");
    let rows = fs::read_to_string(format!("/proc/net/{table}")).ok()?;
    // The local address precedes the remote one, and the inode is the tenth column.
    let row = rows.lines().find(|row| row.split_once(&from).is_some_and(|(_, rest)| rest.contains(&to)))?;
    row.split_whitespace().nth(9)?.parse().ok()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_owner_of_a_connection_and_of_a_listener_is_found() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let stream = TcpStream::connect(address).expect("it listens");
        let from = stream.local_addr().expect("it is connected").port();
        assert_eq!(find(&[None, Some(1), Some(std::process::id())], from, address.port()), Some(2));
        assert!(listener_is_not(Some(1), address.port()) && !listener_is_not(Some(std::process::id()), address.port()));
    }
}
