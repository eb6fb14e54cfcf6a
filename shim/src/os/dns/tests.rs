//! Tests shared lookups, dialling by name, and the DNS client against name servers on loopback.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, UdpSocket};
use std::sync::atomic::Ordering;

use simple_dns::rdata::{A, CNAME, PTR, RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord};

use super::mock::Zone;
use super::system::{Client, names_in_hosts_file};
use super::*;
use crate::os::urls::Url;

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

#[tokio::test]
async fn a_fast_name_server_is_obeyed_at_once() {
    let (host, zone) = Zone::host(&[("a", &["::1", "127.0.0.1"])]);
    assert_eq!(host.addresses("a").await, [ip("127.0.0.1"), ip("::1")]);
    for (values, expected) in [(&["127.0.0.2"][..], vec![ip("127.0.0.2")]), (&[], vec![])] {
        zone.set("a", values);
        // This loops more than once only if the lookup thread is starved of CPU.
        let asked = async { while host.addresses("a").await != expected {} };
        host.within(ANSWER_AGE_MAX / 3, asked).await.expect("nothing is cached");
    }
}

#[tokio::test]
async fn a_slow_lookup_outlives_its_callers_who_share_it_and_serves_the_next_one() {
    let (host, zone) = Zone::host(&[("a", &["127.0.0.1"])]);
    *zone.delay.lock().expect("a lock") = Duration::from_secs(1);
    assert_eq!(host.within(Duration::from_millis(1), host.addresses("a")).await, None);
    assert_eq!(host.addresses("a").await, [ip("127.0.0.1")]);
    assert_eq!(zone.lookups.load(Ordering::SeqCst), 1);
    zone.set("a", &["127.0.0.2"]);
    assert_eq!(host.addresses("a").await, [ip("127.0.0.1")], "the previous answer stands in");
    let asked = async { while host.addresses("a").await != [ip("127.0.0.2")] {} };
    host.within(ANSWER_AGE_MAX / 3, asked).await.expect("the new answer replaces it");
}

#[tokio::test]
async fn every_address_of_a_name_is_dialled_and_the_lookup_does_not_count_towards_the_timeout() {
    if detcd_harness::etcd::lacks_linux("dialling several loopback addresses") {
        return;
    }
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    // The first address drops packets, because its accept queue is full. The second refuses.
    let silent = tokio::net::TcpSocket::new_v4().expect("a socket");
    silent.bind((ip("127.0.0.2"), port).into()).expect("a free port");
    let silent = silent.listen(0).expect("it listens");
    let _queued = std::net::TcpStream::connect(silent.local_addr().expect("an address")).expect("connected");
    let (host, zone) = Zone::host(&[("a", &["127.0.0.2", "127.0.0.3", "127.0.0.1"]), ("b", &["127.0.0.3"])]);
    *zone.delay.lock().expect("a lock") = Duration::from_millis(1_100);
    let url = |name: &str| Url::parse(&format!("http://{name}:{port}")).expect("a URL");
    let (source, timeout) = (ip("127.0.0.9"), Duration::from_secs(1));
    let _stream = host.connect_within(&url("a"), timeout, Some(source)).await.expect("the third address");
    assert_eq!(listener.accept().expect("it was dialled").1.ip(), source);
    *zone.delay.lock().expect("a lock") = Duration::ZERO;
    let error = host.connect(&url("b")).await.expect_err("refused").to_string();
    assert!(error.starts_with(&format!("dial tcp 127.0.0.3:{port}: ")), "{error}");
    assert_eq!(host.connect(&url("c")).await.expect_err("unknown").to_string(), "lookup c: no such host");
}

#[test]
fn the_hosts_file_gives_every_name_on_every_line_of_an_address() {
    let text = "10.0.0.1 a b.test. # c\n# 10.0.0.1 d\n10.0.0.10 e\n\n\t::ffff:10.0.0.1\tf\n";
    assert_eq!(names_in_hosts_file(text, ip("10.0.0.1")), ["a", "b.test", "f"]);
}

#[test]
fn names_are_searched_as_resolv_conf_says() {
    let client = Client::configured("nameserver 127.0.0.1\nnonsense\nsearch x y.\noptions ndots:2 timeout:3\n", "m.z");
    assert_eq!((&client.servers[..], client.timeout.as_secs()), (&[(ip("127.0.0.1"), 53).into()][..], 3));
    assert_eq!(client.search_order("a.b"), ["a.b.x", "a.b.y", "a.b"]);
    assert_eq!(client.search_order("a.b.c"), ["a.b.c", "a.b.c.x", "a.b.c.y"]);
    assert_eq!(client.search_order("a."), ["a"]);
    assert_eq!(client.search_order(&["a"; 127].join(".")).len(), 1, "names that are too long are skipped");
}

/// The defaults and limits of resolv.conf(5).
#[test]
fn the_host_name_gives_the_default_search_list_and_limits_apply() {
    let client = Client::configured("", "m1.site.test");
    assert_eq!(client.search_order("a"), ["a.site.test", "a"]);
    assert_eq!(client.servers, [(ip("127.0.0.1"), 53).into(), (ip("::1"), 53).into()]);
    let client = Client::configured(&("nameserver 127.0.0.1\n".repeat(4) + "search x\noptions ndots:99"), "m1");
    let name = ["a"; 16].join(".");
    assert_eq!((client.servers.len(), &client.search_order(&name)[0]), (3, &name));
}

/// The reply of a server that has `_s._tcp.found` with two SRV records, two names for `::1` and `10.0.0.1`, and three
/// addresses for `many.found`. It repeats the query's EDNS0 record.
fn reply(query: &[u8], change: impl Fn(&mut Packet<'_>)) -> Vec<u8> {
    let query = Packet::parse(query).expect("a query");
    let mut reply = query.clone().into_reply();
    *reply.opt_mut() = query.opt().cloned();
    let name = reply.questions[0].qname.clone();
    if name.to_string() == "many.found" {
        let record = |address| ResourceRecord::new(name.clone(), CLASS::IN, 5, RData::A(A { address }));
        reply.answers.extend((1..=3).map(record));
    }
    for target in ["a.test", "b.test"].map(Name::new_unchecked) {
        let data = match name.to_string() {
            asked if asked == "many.found" => continue,
            asked if asked == "_s._tcp.found" => RData::SRV(SRV { priority: 1, weight: 0, port: 2380, target }),
            asked if asked == "1.0.0.10.in-addr.arpa" => RData::PTR(PTR(target)),
            asked if asked == format!("1.{}ip6.arpa", "0.".repeat(31)) => RData::PTR(PTR(target)),
            _ => {
                *reply.rcode_mut() = RCODE::NameError;
                continue;
            }
        };
        reply.answers.push(ResourceRecord::new(name.clone(), CLASS::IN, 5, data));
    }
    change(&mut reply);
    reply.build_bytes_vec_compressed().expect("a packet")
}

/// Starts a name server that precedes each UDP reply, which `change` edits, with noise and a reply to another query.
fn name_server(change: fn(&mut Packet<'_>)) -> SocketAddr {
    name_server_with(change, |_| {})
}

/// Like [`name_server`], and `corrupt` edits the bytes of the reply.
fn name_server_with(change: fn(&mut Packet<'_>), corrupt: fn(&mut Vec<u8>)) -> SocketAddr {
    let bind = || {
        let tcp = TcpListener::bind("127.0.0.1:0").ok()?;
        Some((UdpSocket::bind(tcp.local_addr().ok()?).ok()?, tcp))
    };
    let (udp, tcp) = (0..100).find_map(|_| bind()).expect("a free port");
    let address = udp.local_addr().expect("an address");
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, from)) = udp.recv_from(&mut query) {
            let other = reply(&query[..length], |reply| {
                reply.set_id(!reply.id());
                reply.answers.clear();
            });
            let mut own = reply(&query[..length], change);
            corrupt(&mut own);
            for bytes in [vec![1], other, own] {
                let _ = udp.send_to(&bytes, from);
            }
        }
    });
    std::thread::spawn(move || {
        for mut stream in tcp.incoming().flatten() {
            let mut query = [0; 512];
            let length = stream.read(&mut query).expect("a query");
            let bytes = reply(&query[2..length], |_| {});
            stream.write_all(&[&(bytes.len() as u16).to_be_bytes()[..], &bytes[..]].concat()).expect("written");
        }
    });
    address
}

fn client(servers: &[SocketAddr]) -> Client {
    let mut client = Client::configured("search missing found\n", "");
    (client.servers, client.timeout) = (servers.to_vec(), Duration::from_millis(500));
    client
}

fn srv(target: &str) -> Srv {
    Srv { priority: 1, target: target.into(), port: 2380 }
}

#[test]
fn the_client_gets_all_records_past_silent_failing_and_truncating_servers() {
    let silent = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let silent = silent.local_addr().expect("an address");
    let failing = name_server(|reply| *reply.rcode_mut() = RCODE::ServerFailure);
    let truncating = name_server(|reply| {
        reply.set_flags(PacketFlag::TRUNCATION);
        reply.answers.truncate(1);
    });
    for servers in [&[name_server(|_| {})][..], &[failing, truncating]] {
        assert_eq!(client(servers).services("_s._tcp").expect("records"), [srv("a.test"), srv("b.test")]);
        assert!(client(servers).services("_other._tcp").expect("an answer").is_empty());
        assert_eq!(client(servers).names(ip("::1")).expect("records"), ["a.test", "b.test"]);
    }
    assert_eq!(client(&[silent, truncating]).names(ip("10.0.0.1")).expect("records"), ["a.test", "b.test"]);
    let error = client(&[silent]).services("_s._tcp.found.").expect_err("no answer");
    assert_eq!(error.to_string(), format!("name server {silent} does not respond"));
}

#[test]
fn the_client_gets_all_records_from_servers_with_quirks() {
    let like_consul = name_server(|reply| {
        if reply.opt().is_none_or(|opt| opt.udp_packet_size < 1_232) {
            reply.answers.truncate(1);
        }
    });
    let without_edns = name_server(|reply| {
        if reply.opt().is_some() {
            *reply = Packet::new_reply(reply.id());
            *reply.rcode_mut() = RCODE::FormatError;
        }
    });
    let with_alias = name_server(|reply| {
        let alias = RData::CNAME(CNAME(Name::new_unchecked("other.test")));
        reply.answers.iter_mut().for_each(|record| record.name = Name::new_unchecked("other.test"));
        reply.answers.insert(0, ResourceRecord::new(reply.questions[0].qname.clone(), CLASS::IN, 5, alias));
    });
    let with_cut_additional_section = name_server_with(|_| {}, |bytes| bytes.truncate(bytes.len() - 3));
    let with_reserved_flag = name_server_with(|_| {}, |bytes| bytes[3] |= 0x40);
    let servers = [like_consul, without_edns, with_alias, with_cut_additional_section, with_reserved_flag];
    for (index, server) in servers.into_iter().enumerate() {
        let records = client(&[server]).services("_s._tcp.found.").map_err(|error| error.to_string());
        assert_eq!(records, Ok(vec![srv("a.test"), srv("b.test")]), "server {index}");
    }
}

#[test]
fn an_empty_reply_is_final_only_from_a_server_that_has_the_zone_or_offers_recursion() {
    let (lame, good) = (name_server(|reply| reply.answers.clear()), name_server(|_| {}));
    let recursive = name_server(|reply| {
        reply.answers.clear();
        reply.set_flags(PacketFlag::RECURSION_AVAILABLE);
    });
    let count = |client: &Client| client.services("_s._tcp.found.").map(|records| records.len());
    assert_eq!(count(&client(&[lame, good])).ok(), Some(2));
    assert_eq!(count(&client(&[recursive, good])).ok(), Some(0));
    assert!(count(&client(&[lame])).expect_err("no answer").to_string().contains("lame referral"));
    let mut rotating = Client::configured("options rotate", "");
    rotating.servers = vec![recursive, good];
    assert_eq!(count(&rotating).expect("an answer") + count(&rotating).expect("an answer"), 2);
}

#[test]
fn a_list_of_addresses_is_completed_if_it_came_from_dns() {
    let client = client(&[name_server(|_| {})]);
    let completed = |known: &[u8]| {
        let mut addresses = known.iter().map(|last| SocketAddr::from(([0, 0, 0, *last], 0))).collect();
        client.complete("many", &mut addresses, Duration::from_secs(60));
        addresses.len()
    };
    assert_eq!([completed(&[3, 1]), completed(&[8, 9]), completed(&[1])], [3, 2, 1]);
}

#[test]
fn a_completion_asks_no_more_once_its_time_is_over() {
    let silent = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let client = client(&[silent.local_addr().expect("an address"); 100]);
    let mut addresses = [1, 2].map(|last| SocketAddr::from(([0, 0, 0, last], 0))).to_vec();
    client.complete("many", &mut addresses, Duration::from_millis(40));
    silent.set_nonblocking(true).expect("a socket");
    let queries = std::iter::from_fn(|| silent.recv(&mut [0; 512]).ok()).count();
    assert!(queries <= 5 && addresses.len() == 2, "{queries}");
}

#[test]
fn the_timeout_covers_a_whole_reply_over_tcp() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let mut client = Client::configured("options use-vc attempts:1", "");
    (client.servers, client.timeout) = (vec![listener.local_addr().expect("an address")], Duration::from_millis(200));
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a connection");
        while stream.write_all(&[1]).is_ok() {
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    assert!(client.services("a.").expect_err("too slow").to_string().ends_with("does not respond"));
}

#[tokio::test]
async fn the_callers_of_one_lookup_are_woken_in_their_order() {
    use futures_util::stream::{FuturesUnordered, StreamExt as _};
    let host = Host::start();
    let lookups = Lookups::new();
    let call = |caller| lookups.get(&host, "name", || Ok(vec![()])).map(move |_| caller);
    let callers: FuturesUnordered<_> = (0..20).map(call).collect();
    assert_eq!(callers.collect::<Vec<_>>().await, Vec::from_iter(0..20));
}
