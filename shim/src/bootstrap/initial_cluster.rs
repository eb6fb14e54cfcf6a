//! Completes the initial cluster: discovers its members in DNS SRV records or in another cluster, and recognizes this
//! member under another name for the same address.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};

use super::join::JoinError;
use crate::config::Config;
use crate::config::peering::SrvDiscovery;
use crate::disk::DataDir;
use crate::disk::wal_dir::{holds_checkpoint, is_unpaired};
use crate::os::host::Host;
use crate::os::urls::Url;

/// How long a member's own name may fail to resolve, as in etcd. A new pod's record appears after the pod starts.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
const RESOLVE_PAUSE: Duration = Duration::from_secs(1);

/// Fills in the discovered members, and checks that the initial cluster lists this member where it advertises itself.
///
/// # Errors
/// Fails if discovery does not find this member, or if the two sets of URLs resolve to different addresses.
pub async fn resolve(mut config: Config, host: &Host) -> Result<Config, JoinError> {
    // A WAL alone does not show that the bootstrap was completed, but a checkpoint does.
    let is_unpaired = config.wal_dir.as_deref().is_some_and(|wal| is_unpaired(&config.data_dir, wal));
    if holds_checkpoint(&config.data_dir)
        && !(is_unpaired && config.replaces_itself)
        && !super::directory::is_replacement_pending(&config.data_dir)
    {
        (config.peering.discovery, config.token_discovery) = (None, None);
    }
    if let Some(discovery) = config.token_discovery.clone() {
        let has_data = DataDir::holds_member(&config.data_dir);
        match super::discovery::discover(&mut config, &discovery, host, has_data).await {
            Err(error) if has_data => {
                tracing::warn!(error, "discovery failed; starting with the members in the data directory");
            }
            discovered => discovered.map_err(JoinError::TokenDiscovery)?,
        }
    }
    if let Some(discovery) = config.peering.discovery.clone() {
        match discover(&mut config, &discovery, host).await {
            Err(error) if DataDir::holds_member(&config.data_dir) => {
                tracing::warn!(error, "SRV discovery failed; starting with the members in the data directory");
            }
            discovered => discovered.map_err(JoinError::Discovery)?,
        }
    }
    if config.joins {
        return Ok(config);
    }
    let (listed, advertised) = (config.advertised_peer_urls(), &config.peering.advertised_urls);
    let begun = host.now();
    loop {
        let why = match same_urls(host, listed, advertised).await {
            Ok(true) => break,
            Ok(false) => "they resolve to different addresses".to_string(),
            Err(error) if host.now() - begun < RESOLVE_TIMEOUT => {
                tracing::warn!(url = list(advertised), %error, "failed to resolve URL Host");
                host.sleep(RESOLVE_PAUSE).await;
                continue;
            }
            Err(error) => error.to_string(),
        };
        return Err(JoinError::ListedElsewhere { advertised: list(advertised), listed: list(listed), why });
    }
    Ok(config)
}

/// Sets the initial cluster from the SRV records. Each member is named `host:port` until it publishes its own name:
/// the names are part of the replicated state, so all members must begin with the same ones.
async fn discover(config: &mut Config, discovery: &SrvDiscovery, host: &Host) -> Result<(), String> {
    let SrvDiscovery { domain, suffix } = discovery;
    let (urls, failures) = host.discover("etcd-server", domain, suffix.as_deref()).await;
    let mut urls: Vec<Url> = urls.into_iter().map(|(_, url)| url).collect();
    urls.sort();
    urls.dedup();
    if urls.is_empty() {
        return Err(format!("no SRV records of etcd-server-ssl or etcd-server found in {domain}{failures}"));
    }
    let name_of = |url: &Url| format!("{}:{}", url.host(), url.port());
    let (mut own, mut members) = (Vec::new(), Vec::new());
    let advertised = &config.peering.advertised_urls;
    let own_addresses = try_join_all(advertised.iter().map(|url| host.resolve(url))).await;
    let own_addresses = own_addresses.map_err(|error| format!("cannot resolve this member's peer URLs: {error}"))?;
    for (url, resolved) in urls.iter().zip(join_all(urls.iter().map(|url| host.resolve(url))).await) {
        let is_own = |found: &[SocketAddr]| {
            let mut candidates = advertised.iter().zip(&own_addresses);
            candidates.any(|(own, addresses)| own.is_tls() == url.is_tls() && same_host(addresses, found))
        };
        match resolved {
            Ok(found) if is_own(&found) => own.push(url.clone()),
            Ok(_) => members.push((name_of(url), vec![url.clone()])),
            // etcd omits such a member. Then members whose lookups differ could bootstrap two clusters, so keep it.
            Err(error) => {
                let hint = "it counts as a member that is down";
                tracing::warn!(%url, %error, hint, "failed to resolve during SRV discovery");
                members.push((name_of(url), vec![url.clone()]));
            }
        }
    }
    let Some(first) = own.first() else {
        let (name, advertised) = (&config.name, list(advertised));
        return Err(format!(
            "cannot find local etcd member {name:?} in SRV records: none of {} resolves to {advertised}{failures}",
            list(&urls)
        ));
    };
    if own.len() > advertised.len() && !config.joins {
        return Err(format!("the SRV targets {} all resolve to this member's {}", list(&own), list(advertised)));
    }
    config.peering.discovered_name = Some(name_of(first));
    members.push((config.name.clone(), own));
    for (name, urls) in &members {
        tracing::info!(node = format!("{name}={}", list(urls)), "got bootstrap from DNS for etcd-server");
    }
    (config.initial_cluster, config.has_valid_initial_cluster) = (members, true);
    Ok(())
}

/// Returns whether two lists of URLs lead to the same ports. Names are resolved only if the texts differ.
///
/// # Errors
/// Fails if the answer depends on a name that does not resolve.
pub(super) async fn same_urls(host: &Host, one: &[Url], other: &[Url]) -> io::Result<bool> {
    if one.len() != other.len() {
        return Ok(false);
    }
    for (urls, others) in [(one, other), (other, one)] {
        for url in urls {
            if !is_among(host, url, others).await? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

async fn is_among(host: &Host, url: &Url, others: &[Url]) -> io::Result<bool> {
    if others.contains(url) {
        return Ok(true);
    }
    for other in others.iter().filter(|other| other.may_resolve_to(url)) {
        let (these, those) = tokio::try_join!(host.resolve(url), host.resolve(other))?;
        if same_host(&these, &those) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// etcd compares the first address of each name. Name servers rotate addresses, so here it is enough that the first
/// address of either name is among those of the other.
fn same_host(these: &[SocketAddr], those: &[SocketAddr]) -> bool {
    these.contains(&those[0]) || those.contains(&these[0])
}

pub(super) fn list(urls: &[Url]) -> String {
    urls.iter().map(Url::to_string).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use detcd_core::state_machine::StateMachine;

    use super::*;
    use crate::config::flags::{self, Command};
    use crate::os::dns::mock::Zone;

    fn config(line: &str) -> Config {
        let Ok(Command::Run(given)) = flags::parse(line.split_whitespace().map(String::from), []) else {
            panic!("{line}")
        };
        Config::new(&given).expect("valid flags")
    }

    async fn resolved(host: &Host, line: &str) -> Result<Config, String> {
        resolve(config(&format!("--data-dir /nowhere/member {line}")), host).await.map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn members_that_discover_each_other_begin_with_one_state_and_the_ids_of_a_listed_cluster() {
        let (host, zone) = Zone::host(&[
            ("_etcd-server-x._tcp.test", &["0 b.test 1", "5 a.test 1", "0 gone.test 1", "1 a.test 1"]),
            ("_etcd-server-ssl-x._tcp.test", &["0 c.test 2"]),
            ("a.test", &["10.0.0.1"]),
            ("b.test", &["10.0.0.2"]),
            ("c.test", &["10.0.0.3"]),
        ]);
        let listed = "--name a --initial-advertise-peer-urls http://a.test:1 \
            --initial-cluster a=http://a.test:1,b=http://b.test:1,c=https://c.test:2,d=http://gone.test:1";
        let cluster_id = resolved(&host, listed).await.expect("listed").members().0;
        let discover = |name: &str, url: &str| {
            format!("--discovery-srv test --discovery-srv-name x --name {name} --initial-advertise-peer-urls {url}")
        };
        let mut digests = Vec::new();
        for (name, url) in [("a", "http://a.test:1"), ("b", "http://10.0.0.2:1"), ("c", "https://c.test:2")] {
            let node = resolved(&host, &discover(name, url)).await.expect(name).node_config(0);
            assert_eq!((node.cluster_id, node.may_found, node.name.as_deref()), (cluster_id, true, Some(name)));
            digests.push(StateMachine::genesis(cluster_id, &node.members).digest());
        }
        assert_eq!(digests, [digests[0]; 3]);
        for url in ["http://10.0.0.4:1", "http://a.test:2", "https://a.test:1"] {
            let error = resolved(&host, &discover("d", url)).await.expect_err(url);
            assert!(error.starts_with("--discovery-srv: cannot find local etcd member \"d\" in SRV"), "{error}");
        }
        let error = resolved(&host, "--discovery-srv test").await.expect_err("the records have a suffix");
        assert!(error.starts_with("--discovery-srv: no SRV records"), "{error}");
        zone.set("b.test", &["10.0.0.1"]);
        let error = resolved(&host, &discover("a", "http://a.test:1")).await.expect_err("b has the address of a");
        assert!(error.starts_with("--discovery-srv: the SRV targets http://a.test:1,http://b.test:1 all"), "{error}");
        zone.set("b.test", &[]);
        let config = resolved(&host, &discover("a", "http://a.test:1")).await.expect("its own record resolves");
        assert_eq!(config.members().0, cluster_id, "failed lookups do not change the cluster");
    }

    #[tokio::test]
    async fn an_invalid_target_is_reported_and_the_root_is_not() {
        let (host, _) = Zone::host(&[("_etcd-server._tcp.test", &["0 a/b.test 1", "0  0"])]);
        let error = resolved(&host, "--discovery-srv test").await.expect_err("no member");
        assert!(error.ends_with("in test; ignoring the SRV target \"a/b.test\", which is no host name"), "{error}");
    }

    #[tokio::test]
    async fn discovery_is_repeated_until_there_is_a_checkpoint_and_may_fail_once_there_is_a_wal() {
        let (host, zone) = Zone::host(&[("_etcd-server._tcp.test", &["0 a.test 1"]), ("a.test", &["10.0.0.1"])]);
        let folder = tempfile::tempdir().expect("a folder");
        let create = |name: &str| {
            let path = folder.path().join(name);
            std::fs::create_dir_all(path.parent().expect("it has one")).expect("created");
            std::fs::write(path, "").expect("written");
        };
        let line = "--discovery-srv test --initial-advertise-peer-urls http://a.test:1 --data-dir";
        let start = || resolve(config(&format!("{line} {}", folder.path().display())), &host);
        create("member/wal/0.wal");
        assert!(start().await.expect("discovered").node_config(0).may_found);
        zone.set("_etcd-server._tcp.test", &[]);
        assert!(!start().await.expect("it has a WAL").node_config(0).may_found);
        create("member/snap/0.ckpt");
        assert_eq!(start().await.expect("it has served").peering.discovery, None);
    }

    #[tokio::test]
    async fn a_discovered_quorum_forms_and_its_members_publish_their_names() {
        let ports = [(); 3].map(|()| detcd_harness::cluster::free_port());
        let records = ports.map(|port| format!("0 host.test {port}"));
        let records: Vec<&str> = records.iter().map(String::as_str).collect();
        let (host, _) = Zone::host(&[("_etcd-server._tcp.test", &records), ("host.test", &["127.0.0.1"])]);
        let (folder, mut members) = (tempfile::tempdir().expect("a folder"), Vec::new());
        for (name, port) in ["a", "b"].into_iter().zip(ports) {
            let line = format!(
                "--name {name} --data-dir {}/{name} --discovery-srv test --listen-peer-urls http://127.0.0.1:{port} \
                --initial-advertise-peer-urls http://127.0.0.1:{port} --listen-client-urls http://127.0.0.1:0 \
                --advertise-client-urls http://127.0.0.1:0",
                folder.path().display()
            );
            members.push(crate::member::Member::start(config(&line), host.clone()).await.expect("it starts"));
        }
        let expected = ["a".to_string(), "b".to_string(), format!("host.test:{}", ports[2])];
        let agree = async {
            loop {
                let [one, other] = [0, 1].map(|index| members[index].published().view());
                let has = |name: &String| one.members().any(|member| member.name == *name);
                if expected.iter().all(has) && one.digest() == other.digest() {
                    break;
                }
                host.sleep(Duration::from_millis(20)).await;
            }
        };
        host.within(Duration::from_secs(60), agree).await.expect("both reach the same state");
        join_all(members.into_iter().map(crate::member::Member::stop)).await;
    }

    #[tokio::test]
    async fn a_founder_may_be_listed_under_another_name_which_may_appear_late() {
        let (host, zone) = Zone::host(&[("other", &["10.0.0.2"])]);
        let line = |name: &str| {
            format!("--initial-advertise-peer-urls http://10.0.0.1:1 --initial-cluster default=http://{name}:1")
        };
        let appears = async {
            while zone.lookups.load(Ordering::SeqCst) == 0 {
                host.sleep(Duration::from_millis(5)).await;
            }
            zone.set("late", &["10.0.0.9", "10.0.0.1"]);
        };
        let late = line("late");
        let (config, ()) = tokio::join!(resolved(&host, &late), appears);
        assert_eq!(list(config.expect("the same address").advertised_peer_urls()), "http://late:1");
        let error = resolved(&host, &line("other")).await.expect_err("another address");
        assert!(error.ends_with("they resolve to different addresses"), "{error}");
    }
}
