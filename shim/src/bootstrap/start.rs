//! Gathers the evidence for [`detcd_core::start::decide`], and carries out its decision.

use std::sync::Arc;
use std::time::Duration;

use detcd_core::start::{Action, Answer, Decision, Directory, Evidence, Flags, JOIN_TIMEOUT, Rule, decide};
use detcd_core::types::{ClusterId, LogIndex, NodeId};
use detcd_core::{HaltReason, NodeConfig, Readiness};
use tokio::sync::Notify;

use super::error::StartError;
use super::initial_cluster::list;
use super::join::{JoinError, Joining};
use super::survey::{Survey, answers_at_listed_url};
use super::{directory, etcdutl, force_new_cluster, restore, unused};
use crate::config::{Config, ids};
use crate::disk::{DataDir, Marker, database_copy, wal_dir};
use crate::driver::{End, Published};
use crate::encryption::Keys;
use crate::logging::Repeated;
use crate::logging::advice::FORCE_ADVICE;
use crate::net::kubernetes::StatefulSet;
use crate::os::urls::Url;
use crate::peers::{Dialer, Starting, request_addition};

/// The pause after a request to add this member, whose refusal each peer logs.
const ADDITION_PAUSE: Duration = Duration::from_secs(1);

/// How long a founder listens for members that know it, which dial it every 500 ms. If one does, it may take
/// longer to send its member list.
const LISTEN_TIME: Duration = Duration::from_millis(700);
const LISTEN_TIME_MAX: Duration = Duration::from_secs(3);
const LISTEN_PAUSE: Duration = Duration::from_millis(50);

/// The start of one member.
#[derive(Clone)]
pub(crate) struct Start {
    pub config: Config,
    pub dialer: Dialer,
    pub starting: Arc<Starting>,
    pub stateful_set: Option<Arc<StatefulSet>>,
    /// Notified when the member waits for the other founders.
    pub waits_to_found: Arc<Notify>,
}

impl Start {
    /// Must be called before the peer ports are served, so that their first answers are right.
    pub fn new(config: Config, dialer: Dialer, starting: Arc<Starting>) -> Result<Start, StartError> {
        starting.announce(&config, &directory::inspect(&config)?.0, false);
        let stateful_set = config.stateful_set.clone().map(|it| Arc::new(StatefulSet::new(dialer.host.clone(), it)));
        Ok(Start { config, dialer, starting, stateful_set, waits_to_found: Arc::default() })
    }

    /// Decides how the member starts, and prepares its directory. Returns that, and `node` with the member's IDs.
    pub async fn prepare(&self, mut node: NodeConfig, keys: &Keys) -> Result<(Arc<DataDir>, NodeConfig), StartError> {
        let Start { config, dialer, .. } = self;
        let mut survey = Survey::new(self);
        // A WAL alone does not show that the bootstrap was completed, but a checkpoint does.
        if self.stateful_set.is_some()
            && !(directory::inspect(config)?.0 == Directory::Data && wal_dir::holds_checkpoint(&config.data_dir))
        {
            survey.follow_stateful_set().await;
        }
        if Marker::Discarding.is_set(&config.data_dir) {
            unused::discard(config, &dialer.host)?;
        }
        let is_unused = || unused::is_unused(config, &node, &keys.keyring());
        let began = dialer.host.now();
        let (rule, joining) = self.decide(&mut survey, is_unused).await?;
        let founding = &config.with_wanted_founders(&survey.wanted);
        if let Some(set) = &config.stateful_set {
            (node.cluster_id, node.members) = founding.members();
            node.may_found &= survey.wanted.contains(&set.ordinal);
        }
        drop(survey);
        if rule == Rule::Agreed {
            node.listened = LISTEN_TIME.min(dialer.host.now() - began);
            restore::before_bootstrap(founding, &dialer.host).await.map_err(JoinError::Restore)?;
            restore::seed_standby(founding, &dialer.host).await.map_err(StartError::Standby)?;
        } else if config.backups.restore_from.is_some() && joining.is_none() {
            tracing::warn!("ignoring --restore-from, because this member has data");
        }
        let joins = matches!(rule.action(), Action::Join | Action::Replace);
        let dir = Arc::new(directory::open(config, joins, &dialer.host)?);
        if config.backups.database_copy_interval.is_none() {
            database_copy::remove(&dir)?;
        }
        etcdutl::convert(config, &node, keys.for_writing()?, &dir)?;
        if let Some(joining) = joining {
            if joins {
                joining.save(&dir)?;
                self.starting.announce(config, &Directory::Joining(joining.report()), false);
            }
            node = joining.configure(&config.name, node);
            // An initial member that starts for the first time has no release to go back to.
            node.holds_version &= rule != Rule::LateFounder;
        }
        force_new_cluster::begin(config, &node, keys.for_writing()?, &dir, dialer).await?;
        directory::clear_markers(&config.data_dir)?;
        Ok((dir, node))
    }

    /// Returns the first rule that neither waits nor refuses, and the member list with which the member joins or has
    /// joined.
    async fn decide(
        &self,
        survey: &mut Survey<'_>,
        is_unused: impl Fn() -> bool,
    ) -> Result<(Rule, Option<Joining>), StartError> {
        let Start { config, dialer: Dialer { host, .. }, .. } = self;
        if config.replaces_itself && config.other_peer_urls().is_empty() && config.stateful_set.is_none() {
            tracing::warn!("--auto-replace has no effect, because --initial-cluster names no other member");
        }
        let mut waiting = (Rule::Asking, host.now());
        let mut logged = Repeated::default();
        let mut addition = (None, host.now());
        let began = host.now();
        let mut was_unused = is_unused();
        loop {
            // Each time, because a volume may be mounted while the member waits.
            let (directory, saved) = directory::inspect(config)?;
            let directory = if was_unused && directory == Directory::Data { Directory::Unused } else { directory };
            if !matches!(directory, Directory::Unpaired(_)) {
                force_new_cluster::check(config)?;
            }
            let founding = &config.with_wanted_founders(&survey.wanted);
            let loss = directory::recorded_loss(config);
            self.starting.announce(founding, &directory, loss.is_some());
            survey.add(loss.iter().flatten().cloned());
            survey.add(saved.iter().flat_map(Joining::other_peer_urls));
            survey.add(self.starting.witnesses().into_iter());
            let flags = &flags(founding, survey);
            add_own_listed_urls(survey, flags, &directory);
            let evidence = Evidence { flags, directory: &directory, answers: &survey.answers, is_overdue: false };
            if loss.is_some() && evidence.is_all_empty() && self.lapse(evidence, &survey.round().await)? {
                continue;
            }
            let reason = decide(&evidence).rule;
            // The founders may all have agreed while a member that they do not list is still being asked.
            if reason == Rule::Agreed && self.starting.witnesses().iter().any(|url| survey.is_pending(url)) {
                survey.next().await;
                continue;
            }
            if self.must_listen(reason, &evidence, host.now() - began) {
                host.within(LISTEN_PAUSE, survey.next()).await;
                continue;
            }
            if reason != waiting.0 {
                waiting = (reason, host.now());
            }
            let decision = decide(&Evidence { is_overdue: host.now() - waiting.1 > JOIN_TIMEOUT, ..evidence });
            let rule = decision.rule;
            if rule == Rule::AddsItself && host.now() >= addition.1 {
                addition =
                    (self.add_self(&survey.urls, &survey.answers, decision).await.err(), host.now() + ADDITION_PAUSE);
            }
            self.log_if_due(&mut logged, rule, survey, addition.0.as_deref(), flags.cluster);
            match rule.action() {
                Action::Resume if directory == Directory::Unused => {
                    self.starting.announce(config, &Directory::Data, false);
                    return Ok((rule, saved));
                }
                Action::Resume | Action::Found => return Ok((rule, saved)),
                Action::Discard => {
                    // Once more, because of such a mount.
                    if is_unused() {
                        unused::discard(config, host)?;
                    }
                    was_unused = false;
                    continue;
                }
                Action::Join | Action::Replace => {
                    let list = decision.peer.and_then(|peer| survey.lists.swap_remove(peer).ok());
                    let (list, own) = list.zip(decision.member).expect("a member list has decided");
                    return Ok((rule, Some(Joining::new(list, own))));
                }
                Action::Refuse => {
                    // A refusal may advise the flag, so this counts as the start without it that re-arms it.
                    if !config.forces_new_cluster {
                        Marker::Forced.set(&config.data_dir, false)?;
                    }
                    return Err(self.refuse(decision, &evidence, survey));
                }
                Action::Wait => self.prepare_to_wait(decision, flags, survey),
            }
            survey.next().await;
        }
    }

    /// Logs `rule`, if its evidence has changed or a reminder is due. `refusal` is why the last addition has failed.
    fn log_if_due(
        &self,
        logged: &mut Repeated,
        rule: Rule,
        survey: &Survey<'_>,
        refusal: Option<&str>,
        cluster: ClusterId,
    ) {
        let has_asked = survey.answers.iter().any(|it| *it != Answer::Pending) && rule != Rule::Asking;
        let peers = has_asked.then(|| survey.describe());
        let error = match rule {
            Rule::AddsItself => refusal,
            Rule::Recorded | Rule::RecordUnread => survey.record.1.as_deref(),
            _ => None,
        };
        if logged.due(Some(format!("{rule:?} {peers:?} {error:?}")), self.dialer.host.now()).is_some() {
            log(rule, peers.as_deref(), error);
            if rule == Rule::OtherCluster {
                survey.log_other_clusters(cluster);
            }
        }
    }

    /// Asks for the further evidence that may end the wait for `decision`.
    fn prepare_to_wait(&self, decision: Decision, flags: &Flags, survey: &mut Survey<'_>) {
        match decision.rule {
            Rule::TooFew | Rule::PodsMissing | Rule::OtherCluster | Rule::ClusterExists => {
                self.waits_to_found.notify_one();
            }
            Rule::Recorded | Rule::RecordUnread => {
                if survey.record.1.is_some() {
                    self.waits_to_found.notify_one();
                }
                survey.read_record(flags.cluster);
            }
            // The flags may list too few members to show a quorum.
            Rule::NoLeader => {
                let report = decision.peer.and_then(|peer| survey.answers[peer].report());
                let others = report.iter().flat_map(|it| &it.members).filter(|it| Some(it.id) != decision.member);
                let urls = Vec::from_iter(others.flat_map(|it| &it.peer_urls).flat_map(|url| Url::parse(url)));
                survey.add(urls.into_iter());
            }
            _ => {}
        }
    }

    /// Removes the marker of a loss, if the answers of a new `round` confirm that nobody has data.
    fn lapse(&self, evidence: Evidence<'_>, round: &[Answer]) -> Result<bool, StartError> {
        let lapses =
            Evidence { answers: round, ..evidence }.is_all_empty() && directory::recorded_loss(&self.config).is_some();
        if lapses {
            tracing::warn!("no member of this directory's former cluster has data; it counts as new again");
            Marker::Unusable.set(&self.config.data_dir, false)?;
        }
        Ok(lapses)
    }

    /// Returns whether a member that may found a cluster by `rule` first waits to be dialled. It may have lost the data
    /// of a cluster whose members have changed since. An unused member waits as long for the peers that start with it.
    fn must_listen(&self, rule: Rule, evidence: &Evidence<'_>, elapsed: Duration) -> bool {
        let time = if self.starting.awaits_list() { LISTEN_TIME_MAX } else { LISTEN_TIME };
        // A sole member at the default peer URL has no peers on other machines.
        let is_local =
            evidence.answers.is_empty() && list(self.config.advertised_peer_urls()) == "http://localhost:2380";
        let would_found = match rule {
            Rule::Agreed => !evidence.has_founded() && !is_local,
            Rule::HasData => *evidence.directory == Directory::Unused,
            _ => false,
        };
        would_found && elapsed < time
    }

    /// Asks the members of the cluster that `decision` has chosen to add this one, until one does.
    async fn add_self(&self, urls: &[Url], answers: &[Answer], decision: Decision) -> Result<(), String> {
        let chosen = decision.peer.and_then(|peer| answers[peer].report());
        let mut refusals = Vec::new();
        for (url, answer) in urls.iter().zip(answers) {
            if answer.report().zip(chosen).is_some_and(|(report, chosen)| !report.is_apart_from(chosen)) {
                match request_addition(&self.dialer, &self.config, url, list(self.config.advertised_peer_urls())).await
                {
                    Ok(()) => return Ok(()),
                    Err(error) => refusals.push(format!("{url}: {error}")),
                }
            }
        }
        Err(format!("cannot add this member yet: {}", refusals.join("; ")))
    }

    fn refuse(&self, decision: Decision, evidence: &Evidence<'_>, survey: &Survey<'_>) -> StartError {
        let config = &self.config;
        let member = decision.member.unwrap_or_default();
        if evidence.proves_loss(decision)
            && let Some(proof) = decision.peer.and_then(|peer| evidence.answers[peer].report())
        {
            directory::record_loss(config, proof, decision.member);
        }
        StartError::Joining(match (decision.rule, &config.wal_dir) {
            (Rule::Unpaired, Some(wal)) => return wal_dir::mismatch(&config.data_dir, wal).into(),
            (Rule::NotAdded, _) => JoinError::NotAdded(list(config.advertised_peer_urls())),
            (Rule::NoAnswer, _) => JoinError::NoAnswer(survey.describe()),
            (Rule::NoPeers, _) if config.joins => JoinError::NobodyToAsk,
            (Rule::NoPeers, _) => JoinError::HasBelonged,
            (Rule::Bootstrapped, _) => JoinError::Bootstrapped(member),
            (Rule::OtherName, _) => JoinError::OtherName(member),
            (Rule::OldVersion, _) => JoinError::CannotReplace("has cluster version 6 or later"),
            (Rule::Displaced, _) => JoinError::Displaced(Marker::Displaced.path(&config.data_dir)),
            (Rule::Cloned, _) => directory::record_clone(config),
            (Rule::RolledBack, _) => JoinError::RolledBack(config.data_dir.clone()),
            (Rule::Diverged, _) => JoinError::Diverged(config.data_dir.clone()),
            (rule, _) => unreachable!("{rule:?} does not refuse"),
        })
    }

    /// Marks the directory of a node that has halted for `reason`, and returns how the member ends. If it lacks what
    /// the member has acknowledged, it is either a rolled-back disk, or a clone of a member that runs elsewhere.
    pub async fn end_after_halt(&self, reason: HaltReason, published: &Published) -> End {
        let view = published.view();
        directory::record_halt(&self.config, &reason, &view);
        // A node that has halted sends no member list, so the answer is not its own.
        if let HaltReason::LostAcknowledged { .. } = reason
            && let Some(member) = published.member()
            && answers_at_listed_url(self, &view, member).await
        {
            tracing::error!(%reason, "another process answers at this member's peer URL; exiting");
            return End::Failed(directory::record_clone(&self.config).to_string());
        }
        End::Halted(reason)
    }

    /// Keeps the question open while an unused member serves alone, although its flags list others. Returns if its next
    /// start would make way for their cluster.
    pub async fn unused_outdated(&self, published: &Published) {
        let mut survey = Survey::new(self);
        let flags = &flags(&self.config, &survey);
        while self.config.expects_peers() && !self.config.forces_new_cluster {
            survey.next().await;
            let view = published.view();
            // Its log may not have been applied yet.
            if published.status().borrow().readiness != Readiness::Ready && view.members().count() <= 1 {
                continue;
            }
            let evidence =
                Evidence { flags, directory: &Directory::Unused, answers: &survey.answers, is_overdue: false };
            if !view.is_unused() {
                break;
            } else if decide(&evidence).rule == Rule::Unused {
                return;
            }
        }
        drop(survey);
        std::future::pending().await
    }

    /// Keeps the question open while a joining member has no snapshot. Returns if its next start would turn to another
    /// cluster, as after a force or a restore.
    pub async fn join_outdated(&self, published: &Published) {
        let mut survey = Survey::new(self);
        let saved = Joining::load(&self.config).ok().flatten();
        survey.add(saved.iter().flat_map(Joining::other_peer_urls));
        let flags = &flags(&self.config, &survey);
        let lacks_state = || published.view().applied() == LogIndex(0) && published.view().founding() == 0;
        while let Some(saved) = saved.as_ref().filter(|_| lacks_state()).map(Joining::report) {
            if published.status().borrow().leader != NodeId(0) {
                self.dialer.host.sleep(ADDITION_PAUSE).await;
                continue;
            }
            let directory = &Directory::Joining(saved.clone());
            let decision = decide(&Evidence { flags, directory, answers: &survey.answers, is_overdue: false });
            let report = decision.peer.and_then(|peer| survey.answers[peer].report());
            // The node handles a removal from its own cluster.
            let is_other = report.is_some_and(|it| it.is_apart_from(&saved) || it.incarnation < saved.incarnation);
            if is_other && !wal_dir::holds_checkpoint(&self.config.data_dir) {
                return;
            }
            survey.next().await;
        }
        drop(survey);
        std::future::pending().await
    }
}

fn add_own_listed_urls(survey: &mut Survey<'_>, flags: &Flags, directory: &Directory) {
    let evidence = Evidence { flags, directory, answers: &survey.answers, is_overdue: false };
    let urls = Vec::from_iter(evidence.own_listed_urls().iter().flat_map(|url| Url::parse(url)));
    survey.add(urls.into_iter());
}

fn flags(config: &Config, survey: &Survey<'_>) -> Flags {
    let id_of = |url: Url| ids::member_id([url.to_string().as_str()], &config.cluster_token);
    let (cluster, founders) = config.members();
    // The pods of all StatefulSets may have the same names.
    let names =
        founders.iter().map(|it| it.name.clone()).filter(|name| *name != config.name && config.stateful_set.is_none());
    Flags {
        known_peers: survey.urls.iter().map(Url::to_string).chain(names).collect(),
        name: config.name.clone(),
        peer_urls: config.advertised_peer_urls().iter().map(Url::to_string).collect(),
        cluster,
        member: founders.iter().find(|it| it.name == config.name).expect("it is listed").id,
        founders: founders.len(),
        joins: config.joins || !config.has_valid_initial_cluster,
        requires_all: config.requires_all_founders,
        replaces_itself: config.replaces_itself,
        adds_itself: config.adds_itself,
        forces: config.forces_new_cluster && !Marker::Forced.is_set(&config.data_dir),
        record: survey.record.0,
        pods: config
            .stateful_set
            .as_ref()
            .map(|set| survey.wanted.clone().filter_map(|it| set.url_of(it)).map(id_of).collect()),
    }
}

fn log(rule: Rule, peers: Option<&str>, error: Option<&str>) {
    let action = rule.action().name();
    let reason = rule.evidence();
    let (is_usual, message) = match rule {
        Rule::LostData => (false, "this member has lost its data; replacing it"),
        Rule::Unused => (false, "this member has only run alone, and holds nothing; deleting its files"),
        Rule::RecordUnread if error.is_none() => (true, "waiting to start"),
        Rule::NotReplaceable => (false, "cannot replace this member's data; trying it again"),
        Rule::AddsItself | Rule::NotListed | Rule::NoList => (false, "failed to get cluster response"),
        _ if rule.action() == Action::Wait => {
            (matches!(rule, Rule::Asking | Rule::TooFew | Rule::PodsMissing), "waiting to start")
        }
        _ => (true, "decided how to start"),
    };
    let hint = hint(rule);
    match is_usual {
        true => tracing::info!(action, rule = rule.name(), reason, peers, hint, "{message}"),
        false => tracing::warn!(action, rule = rule.name(), reason, peers, error, hint, "{message}"),
    }
}

/// Returns what ends the wait of `rule`.
fn hint(rule: Rule) -> Option<String> {
    Some(match rule {
        Rule::TooFew => "start the other initial members, and check that this host reaches their peer URLs".into(),
        Rule::PodsMissing => "start all pods of the StatefulSet, and check that they reach each other".into(),
        Rule::NotWanted => "let this pod read its StatefulSet, and check the number of replicas".into(),
        Rule::OtherCluster | Rule::ClusterExists => format!(
            "start or add the members of that cluster, or update their peer URLs; if no quorum has data, \
             {FORCE_ADVICE}; to found a new cluster instead, stop all members, and empty their data directories, \
             including member/unusable"
        ),
        Rule::Recorded => "mount this member's volume, or restore the cluster with --restore-from; to start an empty \
            cluster, give another --initial-cluster-token or --archive-url, or empty the ConfigMap"
            .into(),
        Rule::RecordUnread => "let this member read --archive-url and the ConfigMap of --statefulset-record".into(),
        Rule::AddsItself => "give all members --auto-join, and start or remove those that are down".into(),
        Rule::NotListed => "add this member with `etcdctl member add`".into(),
        Rule::NoList => "start the other members, or list one that runs in --initial-cluster".into(),
        Rule::NoLeader => format!(
            "start the other members; if no quorum is left, {FORCE_ADVICE}; if the cluster was forced or restored, \
             move this data away"
        ),
        _ => return None,
    })
}
