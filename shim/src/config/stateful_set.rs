//! `--statefulset`: where a member reads its Kubernetes StatefulSet, and how its pods are named.

use std::ops::Range;
use std::path::PathBuf;

use super::flags::FlagValues;
use super::{Config, ConfigError, invalid, switch, text};
use crate::os::urls::Url;

const FLAG: &str = "statefulset";
const RECORD_FLAG: &str = "statefulset-record";
const API_FLAG: &str = "kubernetes-api-url";
/// The flag that names the directory with the token and the CA.
pub(crate) const CREDENTIALS_FLAG: &str = "kubernetes-credentials-dir";

/// The StatefulSet that states the size of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatefulSetConfig {
    pub(crate) api: Url,
    /// The path of the object in the API.
    pub(crate) path: String,
    /// The path of the ConfigMap that records the cluster's first start.
    pub(crate) record_path: Option<String>,
    /// The directory with the files `token` and `ca.crt`.
    pub(crate) credentials: PathBuf,
    /// This member's ordinal.
    pub(crate) ordinal: u32,
    /// A pod's name without its ordinal.
    stem: String,
    /// What follows a pod's name in the host of its peer URL.
    domain: String,
    own_url: Url,
}

impl StatefulSetConfig {
    pub(super) fn new(given: &FlagValues, advertised: &[Url]) -> Result<Option<StatefulSetConfig>, ConfigError> {
        let Some(object) = given.get(FLAG) else {
            let unused = [RECORD_FLAG, API_FLAG, CREDENTIALS_FLAG].into_iter().find(|flag| given.get(flag).is_some());
            return unused.map_or(Ok(None), |flag| Err(invalid(flag, "requires --statefulset")));
        };
        let is_name = |it: &str| !it.is_empty() && it.chars().all(|c| c.is_ascii_alphanumeric() || "-.".contains(c));
        let parts = object.split_once('/').filter(|(namespace, set)| is_name(namespace) && is_name(set));
        let (namespace, set) = parts.ok_or_else(|| invalid(FLAG, format!("must be NAMESPACE/NAME, got {object:?}")))?;
        if !switch(given, "auto-join")? || given.get("initial-cluster").is_none() {
            return Err(invalid(FLAG, "requires --auto-join and --initial-cluster"));
        }
        let record = given.get(RECORD_FLAG);
        if let Some(name) = record.filter(|name| !is_name(name)) {
            return Err(invalid(RECORD_FLAG, format!("must be the name of a ConfigMap, got {name:?}")));
        }
        let name = text(given, "name");
        let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
        let domain = advertised[0].host().strip_prefix(name).filter(|it| it.is_empty() || it.starts_with('.'));
        let (Ok(ordinal), Some(domain), [own_url]) = (name[stem.len()..].parse(), domain, advertised) else {
            return Err(invalid(FLAG, "requires the pod's name as --name, and one peer URL whose host begins with it"));
        };
        Ok(Some(StatefulSetConfig {
            api: api_url(given)?,
            path: format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{set}"),
            record_path: record.map(|name| format!("/api/v1/namespaces/{namespace}/configmaps/{name}")),
            credentials: text(given, CREDENTIALS_FLAG).into(),
            ordinal,
            stem: stem.into(),
            domain: domain.into(),
            own_url: own_url.clone(),
        }))
    }

    /// Returns the peer URL of a pod.
    pub(crate) fn url_of(&self, ordinal: u32) -> Option<Url> {
        let host = format!("{}{ordinal}{}", self.stem, self.domain);
        Url::of_host(self.own_url.is_tls(), &host, self.own_url.port()).ok()
    }

    /// Returns the URL of this StatefulSet's pod, if `urls` are those of its namesake in another domain.
    pub(crate) fn relocated(&self, urls: &[Url]) -> Option<Url> {
        let host = urls.first()?.host();
        let (ordinal, _) = host.strip_prefix(&self.stem)?.split_once('.')?;
        self.url_of(ordinal.parse().ok()?).filter(|own| own.host() != host)
    }

    /// Returns the ordinal of the member with these peer URLs, if it is a pod of this StatefulSet.
    pub(crate) fn ordinal_of(&self, urls: &[Url]) -> Option<u32> {
        let ordinal = urls.first()?.host().strip_prefix(&self.stem)?.strip_suffix(&self.domain)?.parse().ok()?;
        (urls == [self.url_of(ordinal)?]).then_some(ordinal)
    }
}

/// Without its flag, the API is where the kubelet says, as for every other client in a pod.
fn api_url(given: &FlagValues) -> Result<Url, ConfigError> {
    let in_pod = || {
        let port = std::env::var("KUBERNETES_SERVICE_PORT").ok()?.parse().ok()?;
        Some(Url::of_host(true, &std::env::var("KUBERNETES_SERVICE_HOST").ok()?, port))
    };
    let url = given.get(API_FLAG).map(Url::parse).or_else(in_pod);
    let url = url.ok_or_else(|| invalid(API_FLAG, "is required for --statefulset outside a pod"))?;
    url.map_err(|error| invalid(API_FLAG, error))
}

impl Config {
    /// Returns this configuration without the initial members whose pods are not `wanted`, unless its own is not.
    pub(crate) fn with_wanted_founders(&self, wanted: &Range<u32>) -> Config {
        let mut config = self.clone();
        if let Some(set) = self.stateful_set.as_ref().filter(|set| wanted.contains(&set.ordinal)) {
            let is_wanted = |urls: &[Url]| set.ordinal_of(urls).is_none_or(|ordinal| wanted.contains(&ordinal));
            config.initial_cluster.retain(|(name, urls)| *name == self.name || is_wanted(urls));
        }
        config
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::flags::{self, Command};

    fn config(more: &str) -> Result<Config, String> {
        let line = format!(
            "--statefulset=ns/db --kubernetes-api-url=http://api:1 --auto-join --name=db-1 \
             --initial-advertise-peer-urls=http://db-1.ns:1 \
             --initial-cluster=db-0=http://db-0.ns:1,db-1=http://db-1.ns:1,db-2=http://db-2.ns:1 {more}"
        );
        let Ok(Command::Run(given)) = flags::parse(line.split_whitespace().map(String::from), []) else {
            panic!("{line}")
        };
        Config::new(&given).map_err(|error| error.to_string())
    }

    #[test]
    fn only_the_urls_of_its_own_pods_have_ordinals() {
        let config = config("").expect("valid flags");
        assert_eq!([0..2, 0..1, 0..0, 0..5].map(|it| config.with_wanted_founders(&it).members().1.len()), [2, 3, 3, 3]);
        let set = config.stateful_set.expect("it has the flag");
        let ordinal = |url| set.ordinal_of(&Url::parse_list(url).expect("valid URLs"));
        assert_eq!(ordinal("http://db-12.ns:1"), Some(12));
        let relocated = |url| set.relocated(&Url::parse_list(url).expect("valid URLs"));
        let urls = ["http://db-3.other:1", "http://db-3.ns:2", "http://etcd-3.other:1"];
        assert_eq!(urls.map(relocated), [set.url_of(3), None, None]);
        for url in ["http://db-03.ns:1", "http://db-3.other:1", "http://db-3.ns:2", "http://db-3-0.ns:1"] {
            assert_eq!(ordinal(url), None, "{url}");
        }
    }

    #[test]
    fn flags_that_describe_no_pod_are_rejected() {
        for more in ["--statefulset=db", "--statefulset=a/b/c", "--auto-join=false", "--name=db", "--name=db-7"] {
            assert!(config(more).expect_err(more).starts_with("--statefulset: "), "{more}");
        }
    }
}
