//! Finds the process that has opened a loopback connection.
//!
//! A member has one peer URL for all its peers, and they all dial from 127.0.0.1. Asking `/proc` who owns the socket
//! works with any peer protocol.

use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;

/// The name, time and rows of the socket table that was read last. A read takes milliseconds of CPU time, so the
/// lookups that wait for the lock share the next one.
static LISTING: Mutex<Option<(&str, Instant, String)>> = Mutex::new(None);

/// Returns the index in `pids` of the process that has a TCP connection from the port `from` to the port `to`.
pub fn find(pids: &[Option<u32>], from: u16, to: u16) -> Option<usize> {
    // A listing can skip a row while other sockets come and go.
    let inode = ["tcp", "tcp6", "tcp", "tcp6"].into_iter().find_map(|table| inode(table, from, to))?;
    pids.iter().position(|pid| pid.is_some_and(|pid| owns(pid, &inode)))
}

/// Returns whether a process other than `pid` listens on `port`.
pub fn listener_is_not(pid: Option<u32>, port: u16) -> bool {
    let listener = || inode("tcp", port, 0);
    // A process that is just exiting owns nothing, but then the listener goes away, too.
    pid.zip(listener()).is_some_and(|(pid, inode)| !owns(pid, &inode)) && listener().is_some()
}

fn owns(pid: u32, inode: &str) -> bool {
    let socket = format!("socket:[{inode}]");
    let mut descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    descriptors.any(|entry| fs::read_link(entry.path()).is_ok_and(|target| target == Path::new(&socket)))
}

fn inode(table: &'static str, from: u16, to: u16) -> Option<String> {
    let (from, to) = (format!(":{from:04X} "), format!(":{to:04X} "));
    let (asked_at, mut listing) = (Instant::now(), LISTING.lock().ok()?);
    if !listing.as_ref().is_some_and(|(name, read_at, _)| *name == table && *read_at > asked_at) {
        *listing = Some((table, Instant::now(), fs::read_to_string(format!("/proc/net/{table}")).ok()?));
    }
    let (.., rows) = listing.as_ref()?;
    // The local address precedes the remote one, and the inode is the tenth column.
    let row = rows.lines().find(|row| row.split_once(&from).is_some_and(|(_, rest)| rest.contains(&to)))?;
    row.split_whitespace().nth(9).map(String::from)
}
