//! Drills of a standby of another detcd cluster, and of its takeover (contract, section 1.8). They judge by what
//! clients of both clusters have seen.

// `takeover` requires: 1.8 Following; 1.8 Takeover
// `takeover` forbids: 1.8 Following; 1.8 Takeover
// `late_request` requires: 1.8 Takeover
// `healing` requires: 1.8 Healing
// `lost_source` requires: 1.8 Forced promotion
// `lost_source` forbids: 1.8 Forced promotion

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::standby::trouble;
use detcd_core::types::LeaseId;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use futures_util::future::{Either, join, join_all, select};
use tokio::sync::oneshot;

use super::cluster::{Members, check_equal, check_error, machines, words};
use crate::clients::raw::{PUT, RANGE};
use crate::drills::{Drill, DrillResult};
use crate::host::process::{Death, Process};
use crate::host::tcp::{CLIENT_PORT, LateRequest};
use crate::host::world::{MS, SECOND, host_name, sleep, within};
use crate::launch::run_command;

/// The standby's own port. Clients use the usual one, which it takes over.
const STANDBY_PORT: u16 = 2479;
const MACHINES: usize = 7;
const LEASE: i64 = 7;
const LEASE_TTL_S: i64 = 900;
/// How many takeovers are interrupted before one may finish.
const ROUNDS: u64 = 3;
const ATTEMPTS_MAX: usize = 8;

/// What the command or the standby logs at each step of a takeover.
const STEPS: [&str; 6] =
    ["took a step of a takeover", "checked: ", "fenced the source", "step=Drain", "drained: ", "stopped the source"];

/// What the command says before a group of its requests, with about the most that the group has. "" is its start.
const REQUESTS: [(&str, usize); 6] = [
    ("", 120),
    ("fencing the source", 1),
    ("fencing the source", 16),
    ("fenced the source", 16),
    ("drained: ", 4),
    ("stopped the source", 4),
];
/// Longer than the timeout of any request.
const LATENESS: Nanos = 65 * SECOND;

struct Clusters<'a> {
    drill: &'a Drill,
    members: Members,
    source: Vec<MachineId>,
    standby: Vec<MachineId>,
    operator: MachineId,
    /// The key and the revision of each acknowledged put, of the source and of the standby.
    acknowledged: [RefCell<Vec<(Bytes, i64)>>; 2],
    puts: Cell<u64>,
}

fn endpoints(machines: &[MachineId], port: u16) -> String {
    Vec::from_iter(machines.iter().map(|machine| format!("http://{}:{port}", host_name(*machine)))).join(",")
}

impl Clusters<'_> {
    /// Starts a source of one or three members, and then a standby of one or three.
    async fn start(drill: &Drill) -> DrillResult<Clusters<'_>> {
        let all: [MachineId; MACHINES] = machines();
        let size = |choice| if drill.pick(choice, 3) == 0 { 1 } else { 3 };
        let clusters = Clusters {
            drill,
            members: Members::create(drill, MACHINES, false),
            source: all[..size(0)].to_vec(),
            standby: all[3..][..size(1)].to_vec(),
            operator: all[6],
            acknowledged: Default::default(),
            puts: Cell::new(0),
        };
        clusters.revive(&clusters.source).await?;
        clusters.put(clusters.source[0]).await;
        clusters.revive(&clusters.standby).await?;
        Ok(clusters)
    }

    /// Starts those of `machines` that are down, and waits until all are ready.
    async fn revive(&self, machines: &[MachineId]) -> DrillResult {
        for machine in machines.iter().filter(|it| self.members.world.lock().machines[**it].process.is_none()) {
            let mut flags =
                self.members.listing(if self.source.contains(machine) { &self.source } else { &self.standby });
            if self.standby.contains(machine) {
                flags += &format!(
                    " --standby-of={} --listen-client-urls=http://0.0.0.0:{STANDBY_PORT} --advertise-client-urls={} \
                     --takeover-listen-urls=http://0.0.0.0:{CLIENT_PORT} --snapshot-count=20",
                    endpoints(&self.source, CLIENT_PORT),
                    endpoints(&[*machine], STANDBY_PORT)
                );
            }
            self.members.spawn(*machine, &flags);
        }
        join_all(machines.iter().map(|machine| self.members.ready(*machine))).await.into_iter().collect()
    }

    async fn revive_all(&self) -> DrillResult {
        self.revive(&self.source).await?;
        self.revive(&self.standby).await
    }

    /// Puts a new key at the clients' port of `machine`, and returns whether that was acknowledged.
    async fn put(&self, machine: MachineId) -> bool {
        let key = Bytes::from(format!("k{}", self.puts.replace(self.puts.get() + 1)));
        let request = pb::PutRequest { key: key.clone(), ..Default::default() };
        let put =
            async { self.members.session(machine).await.ok()?.unary::<pb::PutResponse>(PUT, &request).await.ok() };
        let Some(response) = within(2 * SECOND, put).await.flatten() else { return false };
        let acknowledged = &self.acknowledged[usize::from(self.standby.contains(&machine))];
        acknowledged.borrow_mut().push((key, response.header.unwrap_or_default().revision));
        true
    }

    /// Runs `work` while clients write to each member of both clusters in turn.
    async fn under_writers(&self, work: impl Future<Output = DrillResult>) -> DrillResult {
        let write = async |machines: &[MachineId]| {
            for machine in machines.iter().cycle() {
                let is_acknowledged = self.put(*machine).await;
                sleep(if is_acknowledged { 150 * MS } else { 50 * MS }).await;
            }
        };
        match select(Box::pin(work), Box::pin(join(write(&self.source), write(&self.standby)))).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => unreachable!("the writers never end"),
        }
    }

    /// Kills the command, one member or all members of a cluster, as the random choices from `choice` on say.
    fn strike(&self, choice: u64) {
        let one = |of: &[MachineId]| vec![of[self.drill.pick(choice + 1, of.len())]];
        let victims = match self.drill.pick(choice, 6) {
            0 => self.source.clone(),
            1 => one(&self.source),
            2 => self.standby.clone(),
            3 => one(&self.standby),
            _ => vec![self.operator],
        };
        let death = if self.drill.flip(choice + 2) { Death::PowerLoss } else { Death::Exit };
        victims.into_iter().for_each(|machine| Process::kill(&self.members.world, machine, death, "killed"));
    }

    async fn run(&self, flag: &str) -> Result<String, String> {
        let line = format!("takeover --timeout=3s --endpoints={}", endpoints(&self.standby, STANDBY_PORT));
        run_command(&self.members.world, self.operator, [words(&line), vec![flag.into()]].concat()).await
    }

    fn stop_command(&self) -> String {
        format!("--stop-command=kill {}", Vec::from_iter(self.source.iter().map(ToString::to_string)).join(" "))
    }

    /// Repeats the command, as its errors advise, until it succeeds or the standby has been promoted.
    async fn insist(&self, flag: &str) -> DrillResult {
        let mut result = Ok(String::new());
        for _ in 0..ATTEMPTS_MAX {
            result = self.run(flag).await;
            if result.as_ref().err().is_none_or(|error| error.contains("is not a standby any more")) {
                return Ok(());
            }
            self.revive_all().await?;
            sleep(SECOND).await;
        }
        retry_unless!(result.is_ok(), "`takeover {flag}` keeps failing: {result:?}");
        Ok(())
    }

    /// Begins a takeover, and strikes just after one of its steps. The operator then calls it off, or leaves it.
    async fn interrupt_takeover(&self, choice: u64) -> DrillResult {
        let (found, reached) = oneshot::channel();
        self.members.probes().awaited_line = Some((STEPS[self.drill.pick(choice, STEPS.len())], found));
        let stop_command = self.stop_command();
        let mut command = Box::pin(self.run(&stop_command));
        if let Either::Right(_) = select(&mut command, reached).await {
            sleep([0, MS, 4 * MS][self.drill.pick(choice + 1, 3)]).await;
            self.strike(choice + 2);
            // After a power loss, its calls would wait for a minute.
            within(12 * SECOND, &mut command).await;
        }
        self.members.kill(self.operator);
        drop(command);
        self.revive(&self.standby).await?;
        if self.drill.flip(choice + 5) {
            self.revive(&self.source).await?;
            self.insist("--undo").await?;
            let count = || self.acknowledged.iter().map(|puts| puts.borrow().len()).sum::<usize>();
            let before = count();
            self.members.wait("no cluster takes writes after an undo", || count() > before).await?;
        }
        Ok(())
    }

    /// Checks that the standby has each acknowledged put of `clusters`, at its revision.
    async fn check_puts(&self, clusters: &[usize]) -> DrillResult {
        let all = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let found: pb::RangeResponse = self.members.session(self.standby[0]).await?.unary(RANGE, &all).await?;
        let found: BTreeMap<Bytes, i64> = found.kvs.into_iter().map(|kv| (kv.key, kv.mod_revision)).collect();
        for (key, revision) in clusters.iter().flat_map(|at| self.acknowledged[*at].borrow().clone()) {
            check_equal(&format!("the revision of the acknowledged {key:?}"), found.get(&key), Some(&revision))?;
        }
        Ok(())
    }

    /// Checks that a promoted standby has all puts, and that the source has accepted none since.
    async fn check_promoted(&self) -> DrillResult {
        let last_of_source = self.acknowledged[0].borrow().last().map(|(_, revision)| *revision);
        let first_of_standby = self.acknowledged[1].borrow().first().map(|(_, revision)| *revision);
        ensure!(
            last_of_source < first_of_standby,
            "both have accepted writes: {last_of_source:?}, {first_of_standby:?}"
        );
        self.check_puts(&[0, 1]).await
    }

    /// Returns whether one of `machines` takes a put within some seconds.
    async fn takes_writes(&self, machines: &[MachineId]) -> bool {
        let put = async {
            while !join_all(machines.iter().map(|machine| self.put(*machine))).await.contains(&true) {
                sleep(500 * MS).await;
            }
        };
        within(15 * SECOND, put).await.is_some()
    }

    /// Waits until each member of the standby says that it does not follow, or that it does.
    async fn wait_for_trouble(&self, is_expected: bool) -> DrillResult {
        let agrees = |machine: &MachineId| trouble(&self.members.view(*machine)).is_some() == is_expected;
        let otherwise =
            if is_expected { "a standby without a source seems to follow" } else { "a standby does not heal" };
        self.members.wait(otherwise, || self.standby.iter().all(agrees)).await
    }

    async fn wait_for_standbys_put(&self) -> DrillResult {
        self.members.wait("a promoted standby takes no write", || !self.acknowledged[1].borrow().is_empty()).await
    }
}

/// Whatever is killed at whichever step, a takeover loses no write, and the two clusters never both accept writes.
pub(super) async fn takeover(drill: &Drill) -> DrillResult {
    let clusters = Clusters::start(drill).await?;
    let Clusters { members, source, standby, .. } = &clusters;
    let mut client = members.client(source[0]).await?;
    client.lease_grant(LEASE_TTL_S, Some(etcd_client::LeaseGrantOptions::new().with_id(LEASE))).await?;
    client.put("leased", "", Some(etcd_client::PutOptions::new().with_lease(LEASE))).await?;
    client.role_add("late").await?;
    client.compact(2, None).await?;
    ensure!(members.status(standby[0]).await.is_err(), "a standby has taken its source's port before the drain");
    let steps = async {
        sleep(SECOND).await;
        clusters.strike(10);
        clusters.revive_all().await?;
        for round in 0..ROUNDS {
            clusters.interrupt_takeover(20 + 10 * round).await?;
        }
        clusters.insist(&clusters.stop_command()).await?;
        clusters.wait_for_standbys_put().await?;
        // A supervisor starts the old members again, and somebody tries to call the takeover off.
        clusters.revive(source).await?;
        let undone = clusters.run("--undo").await;
        ensure!(undone.is_err(), "a takeover is called off after the promotion: {undone:?}");
        sleep(SECOND).await;
        Ok(())
    };
    clusters.under_writers(steps).await?;
    clusters.check_promoted().await?;
    let mut client = members.client(standby[0]).await?;
    check_equal("the lease's TTL", client.lease_time_to_live(LEASE, None).await?.granted_ttl(), LEASE_TTL_S)?;
    check_equal("the roles", client.role_list().await?.roles(), &["late".to_string()])?;
    check_equal("the compacted revision", client.hash_kv(0).await?.compact_version(), 2)
}

/// One request of the command arrives after its timeout. Then one cluster takes writes, or the command has said what it
/// does not know, and its advice works.
pub(super) async fn late_request(drill: &Drill) -> DrillResult {
    let clusters = Clusters::start(drill).await?;
    let Clusters { members, source, standby, operator, .. } = &clusters;
    let (line, count) = REQUESTS[drill.pick(10, REQUESTS.len())];
    let (found, reached) = oneshot::channel();
    members.probes().awaited_line = Some((line, found));
    let delay = async {
        if line.is_empty() || within(20 * SECOND, reached).await.is_some() {
            let late = LateRequest { from: *operator, passing: drill.pick(11, count), delay: LATENESS };
            members.world.lock().tcp.late_request = Some(late);
        }
        members.world.now() + LATENESS + 5 * SECOND
    };
    let stop_command = clusters.stop_command();
    let (arrives_by, result) = join(delay, clusters.run(&stop_command)).await;
    let was_delayed = members.world.lock().tcp.late_request.take().is_none();
    let has_advice = result.as_ref().is_err_and(|error| error.contains("repeat"));
    if has_advice && drill.flip(12) {
        clusters.insist(&stop_command).await?;
    } else if has_advice {
        clusters.revive(source).await?;
        clusters.insist("--undo").await?;
    }
    if was_delayed {
        sleep(arrives_by.saturating_sub(members.world.now())).await;
    }
    clusters.revive(source).await?;
    let is_promoted = members.view(standby[0]).standby().is_none();
    ensure!(is_promoted || result.is_err(), "a takeover succeeds without a promotion");
    let serving = if is_promoted { standby } else { source };
    ensure!(clusters.takes_writes(serving).await, "no cluster takes writes after a late request, and {result:?}");
    clusters.put(if is_promoted { source[0] } else { standby[0] }).await;
    if !is_promoted {
        ensure!(clusters.acknowledged[1].borrow().is_empty(), "a standby takes a write beside its source");
        return Ok(());
    }
    clusters.check_promoted().await
}

/// A standby says so while it does not follow. It catches up from a snapshot, also across a compaction and if it is
/// killed meanwhile, and keeps what it had before a gap.
pub(super) async fn healing(drill: &Drill) -> DrillResult {
    let clusters = Clusters::start(drill).await?;
    let Clusters { members, source, standby, .. } = &clusters;
    members.client(source[0]).await?.put("gone", "", None).await?;
    members.wait("a standby gets no put", || members.view(standby[0]).get(&"gone".into()).is_some()).await?;
    source.iter().for_each(|machine| members.kill(*machine));
    clusters.wait_for_trouble(true).await?;
    standby.iter().for_each(|machine| members.kill(*machine));
    clusters.revive(source).await?;
    let mut client = members.client(source[0]).await?;
    client.delete("gone", None).await?;
    client.lease_grant(LEASE_TTL_S, Some(etcd_client::LeaseGrantOptions::new().with_id(LEASE))).await?;
    client.put("leased", "", Some(etcd_client::PutOptions::new().with_lease(LEASE))).await?;
    for _ in 0..20 {
        clusters.put(source[0]).await;
    }
    let has_gap = drill.flip(10);
    if has_gap {
        client.compact(members.view(source[0]).revision() - drill.pick(11, 10) as i64, None).await?;
    }
    let steps = async {
        let (found, fetches) = oneshot::channel();
        members.probes().awaited_line = Some(("fetching a snapshot of the source", found));
        let strike = async {
            retry_unless!(within(20 * SECOND, fetches).await.is_some(), "a standby far behind fetches no snapshot");
            sleep(drill.pick(12, 60) as u64 * MS).await;
            clusters.strike(13);
            Ok(())
        };
        // The strike may kill a member that is not ready yet.
        let (_, struck): (_, DrillResult) = join(clusters.revive(standby), strike).await;
        struck?;
        clusters.revive_all().await?;
        clusters.wait_for_trouble(false).await?;
        let view = members.view(standby[0]);
        check_equal("the lease's TTL", view.lease_ttl_s(LeaseId(LEASE)), Some(LEASE_TTL_S))?;
        let gap = view.standby().and_then(|state| state.gap.clone());
        check_equal("whether it reports a gap", gap.is_some(), has_gap)?;
        ensure!(gap.as_ref().is_none_or(|gap| gap.kept_in.contains("former-")), "no former data is kept: {gap:?}");
        clusters.insist(&clusters.stop_command()).await?;
        clusters.wait_for_standbys_put().await
    };
    clusters.under_writers(steps).await?;
    clusters.check_promoted().await?;
    check_equal("the keys that were deleted", members.client(standby[0]).await?.get("gone", None).await?.count(), 0)
}

/// Only `--force` promotes without the source, and only if the source does not serve. Watchers then list again.
pub(super) async fn lost_source(drill: &Drill) -> DrillResult {
    let clusters = Clusters::start(drill).await?;
    let Clusters { members, source, standby, .. } = &clusters;
    let refused = clusters.run("--force").await;
    ensure!(refused.is_err(), "a promotion is forced beside a source that serves: {refused:?}");
    standby.iter().for_each(|machine| members.kill(*machine));
    retry_unless!(clusters.put(source[0]).await, "the source takes no write");
    source.iter().for_each(|machine| members.kill(*machine));
    clusters.revive(standby).await?;
    let refused = clusters.run(&clusters.stop_command()).await;
    ensure!(refused.is_err(), "a standby that lacks a write is promoted without --force: {refused:?}");
    let forced = clusters.run("--force").await;
    retry_unless!(forced.is_ok(), "a forced promotion fails: {forced:?}");
    ensure!(forced.as_ref().is_ok_and(|text| text.contains("are lost")), "it does not say what is lost: {forced:?}");
    clusters.under_writers(clusters.wait_for_standbys_put()).await?;
    clusters.check_puts(&[1]).await?;
    let (_, revision) = clusters.acknowledged[0].borrow().last().cloned().expect("one was acknowledged");
    let range = pb::RangeRequest { key: "k".into(), revision, ..Default::default() };
    let read = members.session(standby[0]).await?.unary::<pb::RangeResponse>(RANGE, &range).await;
    check_error("a read at the lost revision", read, Status::Compacted.code(), Status::Compacted.message())
}
