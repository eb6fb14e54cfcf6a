//! The operating system's name service. Addresses come from the C library. It has no portable call for SRV records and
//! returns only one name of an address, so those are read from `/etc/hosts` or queried as Go's resolver does.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this is the real environment")]

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::time::{Duration, Instant};

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};

use super::{NameService, Srv};

const DNS_PORT: u16 = 53;

/// Resolves names as `/etc/nsswitch.conf`, `/etc/hosts` and `/etc/resolv.conf` say at the time of each call.
pub(crate) struct System;

impl NameService for System {
    fn addresses(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        Ok((host, 0).to_socket_addrs()?.collect())
    }

    fn names(&self, address: IpAddr) -> io::Result<Vec<String>> {
        // The C library decides which source applies. That source is then asked for the other names.
        let first = dns_lookup::lookup_addr(&address)?.trim_end_matches('.').to_string();
        let mut names = names_in_hosts_file(&read("/etc/hosts"), address);
        if !names.contains(&first) {
            names = Client::configured(&read("/etc/resolv.conf")).names(address).unwrap_or_default();
            names.retain(|name| *name != first);
            names.insert(0, first);
        }
        Ok(names)
    }

    fn services(&self, name: &str) -> io::Result<Vec<Srv>> {
        Client::configured(&read("/etc/resolv.conf")).services(name)
    }
}

/// A missing file counts as empty, as in the C library.
fn read(path: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// Returns the names and aliases on all lines for `address`.
pub(super) fn names_in_hosts_file(text: &str, address: IpAddr) -> Vec<String> {
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().split_whitespace());
    let matching = lines.filter_map(|mut words| {
        let listed: IpAddr = words.next()?.parse().ok()?;
        (listed.to_canonical() == address).then_some(words)
    });
    matching.flatten().map(|name| name.trim_end_matches('.').to_string()).collect()
}

/// A DNS stub resolver, with the settings of resolv.conf(5).
#[derive(Debug)]
pub(super) struct Client {
    pub servers: Vec<SocketAddr>,
    pub timeout: Duration,
    search: Vec<String>,
    ndots: usize,
    attempts: u32,
    only_tcp: bool,
}

impl Client {
    /// Reads the text of a resolv.conf. Lines that cannot be parsed are skipped.
    pub(super) fn configured(text: &str) -> Client {
        let (config, _) = resolv_conf::Config::parse_with_errors(text.as_bytes());
        // Parsed from text, to keep the zone of a link-local address.
        let server = |ip: &resolv_conf::ScopedIp| (ip.to_string(), DNS_PORT).to_socket_addrs().ok()?.next();
        Client {
            servers: config.get_nameservers_or_local().iter().filter_map(server).collect(),
            timeout: Duration::from_secs(config.timeout.max(1).into()),
            search: config.get_last_search_or_domain().cloned().collect(),
            ndots: config.ndots as usize,
            attempts: config.attempts.max(1),
            only_tcp: config.use_vc,
        }
    }

    /// Returns the SRV records of the first name in the search order that has any.
    pub(super) fn services(&self, name: &str) -> io::Result<Vec<Srv>> {
        let mut failure = None;
        for candidate in self.search_order(name) {
            let records = self.query(&candidate, TYPE::SRV, |data| match data {
                RData::SRV(srv) => Some(Srv { priority: srv.priority, target: srv.target.to_string(), port: srv.port }),
                _ => None,
            });
            match records {
                Ok(records) if records.is_empty() => {}
                Ok(records) => return Ok(records),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(Vec::new()), Err)
    }

    /// Returns all PTR records of an address.
    pub(super) fn names(&self, address: IpAddr) -> io::Result<Vec<String>> {
        let reversed: String = match address {
            IpAddr::V4(address) => address.octets().iter().rev().map(|byte| format!("{byte}.")).collect(),
            IpAddr::V6(address) => {
                address.octets().iter().rev().map(|byte| format!("{:x}.{:x}.", byte & 15, byte >> 4)).collect()
            }
        };
        let zone = if address.is_ipv4() { "in-addr.arpa" } else { "ip6.arpa" };
        self.query(&(reversed + zone), TYPE::PTR, |data| match data {
            RData::PTR(name) => Some(name.0.to_string()),
            _ => None,
        })
    }

    pub(super) fn search_order(&self, name: &str) -> Vec<String> {
        if let Some(absolute) = name.strip_suffix('.') {
            return vec![absolute.to_string()];
        }
        let domains = self.search.iter().map(|domain| domain.trim_end_matches('.')).filter(|domain| !domain.is_empty());
        let mut names: Vec<String> = domains.map(|domain| format!("{name}.{domain}")).collect();
        let place = if name.matches('.').count() >= self.ndots { 0 } else { names.len() };
        names.insert(place, name.to_string());
        names
    }

    /// Asks the servers in turn until one has an answer, which may be that there are no such records.
    fn query<T>(&self, name: &str, kind: TYPE, pick: impl Fn(&RData<'_>) -> Option<T>) -> io::Result<Vec<T>> {
        let id = ring::rand::generate(&ring::rand::SystemRandom::new()).map_err(|_| io::Error::other("no entropy"))?;
        let mut query = Packet::new_query(u16::from_ne_bytes(id.expose()));
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        let name = Name::new(name).map_err(|_| io::Error::other("not a valid domain name"))?;
        query.questions.push(Question::new(name, kind.into(), CLASS::IN.into(), false));
        let query = query.build_bytes_vec().map_err(io::Error::other)?;
        let mut failure = io::Error::other("no name server is configured");
        for server in (0..self.attempts).flat_map(|_| &self.servers) {
            let records = self.exchange(*server, &query).and_then(|reply| {
                let reply = Packet::parse(&reply).map_err(io::Error::other)?;
                match reply.rcode() {
                    RCODE::NoError => Ok(reply.answers.iter().filter_map(|record| pick(&record.rdata)).collect()),
                    RCODE::NameError => Ok(Vec::new()),
                    code => Err(io::Error::other(format!("server misbehaving (response code {})", code as u16))),
                }
            });
            match records {
                Ok(records) => return Ok(records),
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                    failure = io::Error::other(format!("name server {server} does not respond"));
                }
                Err(error) => failure = io::Error::other(format!("name server {server}: {error}")),
            }
        }
        Err(failure)
    }

    /// Sends a query over UDP, and again over TCP if the reply is truncated.
    fn exchange(&self, server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
        const TRUNCATED: u8 = 0x02;
        if !self.only_tcp {
            let reply = self.exchange_over_udp(server, query)?;
            if reply[2] & TRUNCATED == 0 {
                return Ok(reply);
            }
        }
        let mut stream = TcpStream::connect_timeout(&server, self.timeout)?;
        stream.set_read_timeout(Some(self.timeout))?;
        let length = u16::try_from(query.len()).expect("a name has at most 255 bytes");
        stream.write_all(&[&length.to_be_bytes(), query].concat())?;
        let mut length = [0; 2];
        stream.read_exact(&mut length)?;
        let mut reply = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut reply)?;
        if answers(query, &reply) { Ok(reply) } else { Err(io::Error::other("the reply is for another query")) }
    }

    fn exchange_over_udp(&self, server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
        let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(server)?;
        socket.send(query)?;
        let (begun, mut reply) = (Instant::now(), vec![0; u16::MAX.into()]);
        loop {
            let left = self.timeout.checked_sub(begun.elapsed()).filter(|left| !left.is_zero());
            socket.set_read_timeout(Some(left.ok_or(io::ErrorKind::TimedOut)?))?;
            let length = socket.recv(&mut reply)?;
            if answers(query, &reply[..length]) {
                reply.truncate(length);
                return Ok(reply);
            }
        }
    }
}

/// Returns whether `reply` is a response with the ID and the question of `query`.
fn answers(query: &[u8], reply: &[u8]) -> bool {
    const HEADER_BYTES: usize = 12;
    const RESPONSE: u8 = 0x80;
    let question = reply.get(HEADER_BYTES..query.len());
    question.is_some_and(|question| question.eq_ignore_ascii_case(&query[HEADER_BYTES..]))
        && reply[..2] == query[..2]
        && reply[2] & RESPONSE != 0
}
