//! The operating system's name service. Addresses come from the C library. It has no portable call for SRV records,
//! returns only one name of an address, and sends no EDNS0 by default. So the rest is read from `/etc/hosts`, or
//! queried as Go's resolver does (`net/dnsclient_unix.go`).
//!
//! hickory-resolver could make these queries, but would add 38 crates to the build.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this is the real environment")]

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};

use super::{NameService, Srv};

const DNS_PORT: u16 = 53;
/// The limits of resolv.conf(5).
const SERVERS_MAX: usize = 3;
const NDOTS_MAX: usize = 15;
/// The UDP reply size that queries advertise with EDNS0 (RFC 6891), as in Go. Without it, Consul leaves out all but
/// three records, and does not mark the reply as truncated.
const UDP_BYTES_MAX: u16 = 1_232;
const HEADER_BYTES: usize = 12;
/// How long a list of addresses that is already usable may wait for its completion.
const COMPLETION_TIMEOUT: Duration = Duration::from_millis(400);

/// Resolves names as `/etc/nsswitch.conf`, `/etc/hosts` and `/etc/resolv.conf` say at the time of each call.
pub(crate) struct System;

impl NameService for System {
    fn addresses(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        let mut addresses: Vec<SocketAddr> = (host, 0).to_socket_addrs()?.collect();
        let is_listed = |address: &SocketAddr| {
            let names = names_in_hosts_file(&read("/etc/hosts"), address.ip());
            names.iter().any(|name| name.eq_ignore_ascii_case(host.trim_end_matches('.')))
        };
        if addresses.len() > 1 && !is_listed(&addresses[0]) {
            Client::of_system().complete(host, &mut addresses, COMPLETION_TIMEOUT);
        }
        Ok(addresses)
    }

    fn names(&self, address: IpAddr) -> io::Result<Vec<String>> {
        // The C library decides which source applies. That source is then asked for the other names.
        let first = dns_lookup::lookup_addr(&address)?.trim_end_matches('.').to_string();
        let mut names = names_in_hosts_file(&read("/etc/hosts"), address);
        if !names.contains(&first) {
            names = Client::of_system().names(address).unwrap_or_default();
            names.retain(|name| *name != first);
            names.insert(0, first);
        }
        Ok(names)
    }

    fn services(&self, name: &str) -> io::Result<Vec<Srv>> {
        Client::of_system().services(name)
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
#[derive(Clone, Debug)]
pub(super) struct Client {
    pub servers: Vec<SocketAddr>,
    pub timeout: Duration,
    search: Vec<String>,
    ndots: usize,
    attempts: u32,
    only_tcp: bool,
    rotates: bool,
    /// When to give up all queries.
    deadline: Option<Instant>,
}

impl Client {
    fn of_system() -> Client {
        Client::configured(&read("/etc/resolv.conf"), &dns_lookup::get_hostname().unwrap_or_default())
    }

    /// Reads the text of a resolv.conf. Lines that cannot be parsed are skipped. The default search list is the domain
    /// of `hostname`.
    pub(super) fn configured(text: &str, hostname: &str) -> Client {
        let (config, _) = resolv_conf::Config::parse_with_errors(text.as_bytes());
        // Parsed from text, to keep the zone of a link-local address.
        let server = |ip: &resolv_conf::ScopedIp| (ip.to_string(), DNS_PORT).to_socket_addrs().ok()?.next();
        let mut search: Vec<String> = config.get_last_search_or_domain().cloned().collect();
        if search.is_empty() {
            search.extend(hostname.split_once('.').map(|(_, domain)| domain.to_string()));
        }
        Client {
            servers: config.get_nameservers_or_local().iter().filter_map(server).take(SERVERS_MAX).collect(),
            timeout: Duration::from_secs(config.timeout.max(1).into()),
            search,
            ndots: NDOTS_MAX.min(config.ndots as usize),
            attempts: config.attempts.max(1),
            only_tcp: config.use_vc,
            rotates: config.rotate,
            deadline: None,
        }
    }

    /// Returns the SRV records of the first name in the search order that has any.
    pub(super) fn services(&self, name: &str) -> io::Result<Vec<Srv>> {
        self.search(name, TYPE::SRV, |data| match data {
            RData::SRV(srv) => Some(Srv { priority: srv.priority, target: srv.target.to_string(), port: srv.port }),
            _ => None,
        })
    }

    /// Adds the addresses of `host` that a name server may have left out of its reply to the C library. Only a list of
    /// several can have been cut, and a reply with none of them shows that they came from another source. It gives up
    /// after about `timeout`, of which one server may take a quarter.
    pub(super) fn complete(&self, host: &str, addresses: &mut Vec<SocketAddr>, timeout: Duration) {
        let client = Client { timeout: timeout / 4, deadline: Some(Instant::now() + timeout), ..self.clone() };
        for (kind, is_ipv4) in [(TYPE::A, true), (TYPE::AAAA, false)] {
            if addresses.iter().filter(|address| address.is_ipv4() == is_ipv4).count() < 2 {
                continue;
            }
            let found = client.search(host, kind, |data| match data {
                RData::A(a) => Some(SocketAddr::from((Ipv4Addr::from(a.address), 0))),
                RData::AAAA(aaaa) => Some(SocketAddr::from((Ipv6Addr::from(aaaa.address), 0))),
                _ => None,
            });
            let (known, new): (Vec<_>, Vec<_>) = found.into_iter().flatten().partition(|it| addresses.contains(it));
            if !known.is_empty() {
                addresses.extend(new);
            }
        }
    }

    fn search<T>(&self, name: &str, kind: TYPE, pick: fn(&RData<'_>) -> Option<T>) -> io::Result<Vec<T>> {
        let mut failure = None;
        for candidate in self.search_order(name) {
            match self.query(&candidate, kind, pick) {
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
        names.retain(|name| Name::new(name).is_ok());
        let place = if name.matches('.').count() >= self.ndots { 0 } else { names.len() };
        names.insert(place, name.to_string());
        names
    }

    /// Asks the servers in turn until one has an answer, which may be that there are no such records.
    fn query<T>(&self, name: &str, kind: TYPE, pick: fn(&RData<'_>) -> Option<T>) -> io::Result<Vec<T>> {
        static ROTATIONS: AtomicUsize = AtomicUsize::new(0);
        let name = Name::new(name).map_err(|_| io::Error::other("not a valid domain name"))?;
        let question = Question::new(name, kind.into(), CLASS::IN.into(), false);
        let count = self.servers.len();
        let first = if self.rotates { ROTATIONS.fetch_add(1, Ordering::Relaxed) } else { 0 };
        let mut failure = io::Error::other("no name server is configured");
        for server in (0..self.attempts).flat_map(|_| 0..count).map(|turn| self.servers[(first + turn) % count]) {
            self.deadline.map(time_until).transpose()?;
            match self.ask(server, &question).and_then(|reply| records(reply, pick)) {
                Ok(records) => return Ok(records),
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                    failure = io::Error::other(format!("name server {server} does not respond"));
                }
                Err(error) => failure = io::Error::other(format!("name server {server}: {error}")),
            }
        }
        Err(failure)
    }

    /// Asks with EDNS0, and again without it if the server does not know it (RFC 6891, section 7).
    fn ask(&self, server: SocketAddr, question: &Question<'_>) -> io::Result<Vec<u8>> {
        let reply = self.exchange(server, &Query::new(question, true)?)?;
        match response_code(&reply) {
            RCODE::FormatError | RCODE::NotImplemented => self.exchange(server, &Query::new(question, false)?),
            _ => Ok(reply),
        }
    }

    /// Sends a query over UDP, and again over TCP if the reply is truncated (RFC 7766). Each has the whole timeout.
    fn exchange(&self, server: SocketAddr, query: &Query) -> io::Result<Vec<u8>> {
        if !self.only_tcp {
            let reply = self.exchange_over_udp(server, query)?;
            if !flags(&reply).contains(PacketFlag::TRUNCATION) {
                return Ok(reply);
            }
        }
        let deadline = Instant::now() + self.timeout;
        let mut stream = TcpStream::connect_timeout(&server, self.timeout)?;
        let length = u16::try_from(query.bytes.len()).expect("a name has at most 255 bytes");
        stream.write_all(&[&length.to_be_bytes()[..], &query.bytes].concat())?;
        let mut stream = Until(stream, deadline);
        let mut length = [0; 2];
        stream.read_exact(&mut length)?;
        let mut reply = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut reply)?;
        if query.is_answered_by(&reply) { Ok(reply) } else { Err(io::Error::other("the reply is for another query")) }
    }

    fn exchange_over_udp(&self, server: SocketAddr, query: &Query) -> io::Result<Vec<u8>> {
        let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(server)?;
        socket.send(&query.bytes)?;
        let (deadline, mut reply) = (Instant::now() + self.timeout, vec![0; u16::MAX.into()]);
        loop {
            socket.set_read_timeout(Some(time_until(deadline)?))?;
            match socket.recv(&mut reply) {
                Ok(length) if query.is_answered_by(&reply[..length]) => return Ok(reply[..length].to_vec()),
                // A read with a timeout is not restarted after a signal.
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
    }
}

/// A stream whose reads share one deadline.
struct Until(TcpStream, Instant);

impl io::Read for Until {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.set_read_timeout(Some(time_until(self.1)?))?;
        self.0.read(buffer)
    }
}

fn time_until(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
}

/// An encoded query with a random ID.
struct Query {
    bytes: Vec<u8>,
    question_end: usize,
}

impl Query {
    fn new(question: &Question<'_>, has_edns: bool) -> io::Result<Query> {
        let id = ring::rand::generate(&ring::rand::SystemRandom::new()).map_err(|_| io::Error::other("no entropy"))?;
        let mut query = Packet::new_query(u16::from_ne_bytes(id.expose()));
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        query.questions.push(question.clone());
        let question_end = query.build_bytes_vec().map_err(io::Error::other)?.len();
        if has_edns {
            let edns = OPT { opt_codes: Vec::new(), udp_packet_size: UDP_BYTES_MAX, version: 0, flags: 0 };
            *query.opt_mut() = Some(edns);
        }
        Ok(Query { bytes: query.build_bytes_vec().map_err(io::Error::other)?, question_end })
    }

    /// Returns whether `reply` is a response with this ID and this question. A server that could not parse the query
    /// cannot repeat the question.
    fn is_answered_by(&self, reply: &[u8]) -> bool {
        if reply.len() < HEADER_BYTES || reply[..2] != self.bytes[..2] || !flags(reply).contains(PacketFlag::RESPONSE) {
            return false;
        }
        let question = HEADER_BYTES..self.question_end;
        match reply[4..6] {
            [0, 0] => matches!(response_code(reply), RCODE::FormatError | RCODE::NotImplemented),
            [0, 1] => reply.get(question.clone()).is_some_and(|it| it.eq_ignore_ascii_case(&self.bytes[question])),
            _ => false,
        }
    }
}

fn flags(reply: &[u8]) -> PacketFlag {
    PacketFlag::from_bits_truncate(u16::from_be_bytes([reply[2], reply[3]]))
}

fn response_code(reply: &[u8]) -> RCODE {
    u16::from(reply[3] & 0x0f).into()
}

/// Picks records from the answer section. Fails if the next server should be asked.
fn records<T>(mut reply: Vec<u8>, pick: fn(&RData<'_>) -> Option<T>) -> io::Result<Vec<T>> {
    match response_code(&reply) {
        RCODE::NoError => {}
        RCODE::NameError => return Ok(Vec::new()),
        _ => return Err(io::Error::other(format!("server misbehaving (response code {})", reply[3] & 0x0f))),
    }
    let is_final = flags(&reply).intersects(PacketFlag::AUTHORITATIVE_ANSWER | PacketFlag::RECURSION_AVAILABLE);
    // Clear the flags and the counts of the later sections, so that a reserved bit or a malformed record after the
    // answers cannot fail the parser.
    reply[2..4].fill(0);
    reply[8..HEADER_BYTES].fill(0);
    let answers = Packet::parse(&reply).map_err(io::Error::other)?.answers;
    if answers.is_empty() && !is_final {
        return Err(io::Error::other("lame referral: it neither has the zone nor offers recursion"));
    }
    Ok(answers.iter().filter_map(|record| pick(&record.rdata)).collect())
}
