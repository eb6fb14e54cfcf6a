//! An operator, who takes a scenario's steps under a writer, on the simulated or real hosts of a level.
//!
//! Each write puts a new key and lists all of the writer's keys, in one transaction. So its response shows which
//! history has taken it, whatever IDs and revisions the clusters share.

mod advice;
mod identity;
mod ledger;
mod promises;
mod seen;
mod stage;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use detcd_core::NodeConfig;
use detcd_core::accounts::prefix_range;
use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb::{self as pb, request_op, response_op};
use detcd_sim::check::{Finding, ServerExcuse, Violation};
use detcd_sim::finding;
use detcd_sim::history::{MS, Nanos};
use detcd_sim::impact::StepResult;
use detcd_sim::machine::{MachineId, PerMachine};
use detcd_sim::steps::{Act, Interpreter, Operation, Reply, WRITER_PREFIX};

pub use self::advice::Advisers;
use self::ledger::Ledger;
pub use self::ledger::{HostFlags, Summary};
pub use self::promises::Promises;
pub use self::seen::{ClusterNumber, MEETING_TIME, Origin, Seen};

/// How long a step waits for a member, and how long the members then have to serve.
const WAIT_MAX: Nanos = 15_000 * MS;
const SETTLE_MAX: Nanos = 30_000 * MS;
const WRITE_PAUSE: Nanos = 700 * MS;
const RETRY_PAUSE: Nanos = 100 * MS;

/// The hosts of a level. Each has a disk, and a service that restarts its member after every exit.
#[expect(async_fn_in_trait, reason = "all tasks run on one thread")]
pub trait Hosts {
    /// The contents of a disk.
    type Image: Clone;

    /// Returns the time since the start.
    fn now(&self) -> Nanos;
    /// Waits.
    async fn sleep(&self, time: Nanos);
    /// Reports that an operation begins, with the index of its step if it has one.
    fn begin(&self, operation: &Operation, step: Option<usize>);
    /// Reports a step that has ended.
    fn report(&self, result: StepResult);
    /// Gives the next process on `host` the knobs of `config`.
    fn configure(&self, host: MachineId, config: &NodeConfig);
    /// Starts a stopped service.
    fn start(&self, host: MachineId, flags: &HostFlags);
    /// Stops a started service, by [`Act::Stop`], [`Act::Kill`] or [`Act::Crash`].
    async fn stop(&self, host: MachineId, how: Act);
    /// Returns whether a host has a process.
    fn is_running(&self, host: MachineId) -> bool;
    /// Returns the leader of the newest term.
    fn leader(&self) -> Option<MachineId>;
    /// Returns whether the member of a started service has exited since then.
    fn has_exited(&self, host: MachineId) -> bool;
    /// Returns what that member has said about its last exit, if it has exited.
    fn last_exit(&self, host: MachineId) -> Option<String>;
    /// Returns whether a disk has a WAL segment.
    fn has_wal(&self, host: MachineId) -> bool;
    /// Copies a disk.
    fn image(&self, host: MachineId) -> Self::Image;
    /// Replaces or empties the disk of a stopped service.
    fn set_disk(&self, host: MachineId, image: Option<Self::Image>);
    /// Replaces the backup by one of this member. Returns false if that has failed.
    async fn back_up(&self, host: MachineId) -> bool;
    /// Restores the backup on an empty disk.
    async fn restore(&self, host: MachineId, flags: &HostFlags) -> Result<(), String>;
    /// Returns whether a member has a quota that the steps may reach.
    fn has_quota(&self) -> bool;
    /// Returns a host's peer URL.
    fn peer_url(&self, host: MachineId) -> String;
    /// Makes one attempt at a request.
    async fn call(&self, host: MachineId, request: Request) -> Reply;
}

/// The operator. A level runs [`Operator::perform`] beside one [`Operator::write`] for each host.
pub struct Operator<H: Hosts> {
    /// The hosts.
    pub hosts: H,
    count: usize,
    ledger: RefCell<Ledger>,
    /// The last image of each host.
    images: RefCell<BTreeMap<MachineId, (H::Image, Origin)>>,
    backup: Cell<Option<Origin>>,
    /// The member ID in the last response of each host, or 0.
    ids: RefCell<PerMachine<u64>>,
    /// When the last attempt at a write began that has ended, for each host.
    attempted_at: RefCell<PerMachine<Nanos>>,
    last_key: Cell<u64>,
}

impl<H: Hosts> Operator<H> {
    /// Creates the operator of `count` empty hosts.
    pub fn new(hosts: H, count: usize) -> Operator<H> {
        let ledger = Ledger::new(count).into();
        let ids = PerMachine::new(count, |_| 0).into();
        let attempted_at = PerMachine::new(count, |_| 0).into();
        let images = RefCell::default();
        Operator { hosts, count, ledger, images, backup: None.into(), ids, attempted_at, last_key: 0.into() }
    }

    /// Returns whether any host has ever taken a write.
    pub fn has_written(&self) -> bool {
        self.ids.borrow().iter().any(|id| *id != 0)
    }

    /// Writes to a host whenever its service is started, until a response shows a violation.
    pub async fn write(&self, host: MachineId) -> Violation {
        loop {
            let began_at = self.hosts.now();
            let written = self.write_once(host).await;
            self.attempted_at.borrow_mut()[host] = began_at;
            match written {
                Some(Err(violation)) => return violation,
                Some(Ok(())) => self.hosts.sleep(WRITE_PAUSE).await,
                None => self.hosts.sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn write_once(&self, host: MachineId) -> Option<Result<(), Violation>> {
        let start = self.ledger.borrow().start_of(host)?;
        let sent_at = self.hosts.now();
        let (header, keys) = self.put_and_list(host).await?;
        // The operator may have changed the disk meanwhile.
        if self.ledger.borrow().start_of(host) != Some(start) {
            return None;
        }
        self.ids.borrow_mut()[host] = header.member_id;
        self.ledger.borrow_mut().named_cluster(host, header.cluster_id);
        let has_exited = |other| self.hosts.has_exited(other);
        let judged = self.ledger.borrow_mut().served(host, sent_at, self.hosts.now(), keys, has_exited);
        if judged.is_ok()
            && let Some(members) = self.members(host).await
        {
            self.ledger.borrow_mut().listed(host, start, sent_at, members.into_iter().map(|(it, _)| it).collect());
        }
        Some(judged)
    }

    /// Puts a new key, and returns all of the writer's keys. A member that has reached its quota only lists them.
    async fn put_and_list(&self, host: MachineId) -> Option<(pb::ResponseHeader, BTreeSet<u64>)> {
        self.last_key.update(|key| key + 1);
        let key = format!("{WRITER_PREFIX}{}", self.last_key.get()).into();
        let put = pb::PutRequest { key, ..Default::default() };
        let (key, range_end) = prefix_range(WRITER_PREFIX.into());
        let all = pb::RangeRequest { key, range_end, keys_only: true, ..Default::default() };
        let ops = [request_op::Request::RequestPut(put), request_op::Request::RequestRange(all.clone())];
        let success = ops.map(|request| pb::RequestOp { request: Some(request) }).into();
        let mut reply = self.hosts.call(host, Request::Txn(pb::TxnRequest { success, ..Default::default() })).await;
        if self.hosts.has_quota() && reply.as_ref().is_err_and(|error| error == Status::NoSpace.message()) {
            reply = self.hosts.call(host, Request::Range(all)).await;
        }
        let (header, range) = match reply.ok()? {
            Response::Txn(mut txn) => match txn.responses.pop()?.response? {
                response_op::Response::ResponseRange(range) => (txn.header, range),
                _ => return None,
            },
            Response::Range(range) if range.count > 0 => (range.header, range),
            _ => return None,
        };
        let number = |key: &[u8]| str::from_utf8(&key[WRITER_PREFIX.len()..]).ok()?.parse().ok();
        Some((header.unwrap_or_default(), range.kvs.iter().filter_map(|kv| number(&kv.key)).collect()))
    }

    /// Returns the hosts and the IDs that a member lists.
    async fn members(&self, host: MachineId) -> Option<Vec<(MachineId, u64)>> {
        let Response::MemberList(list) = self.hosts.call(host, Request::MemberList(Default::default())).await.ok()?
        else {
            return None;
        };
        let host_of = |member: &pb::Member| {
            MachineId::first(self.count).find(|it| member.peer_ur_ls == [self.hosts.peer_url(*it)])
        };
        list.members.iter().map(|member| Some((host_of(member)?, member.id))).collect()
    }

    /// Performs the steps, waits for the members to settle, and says what they then serve.
    ///
    /// # Errors
    /// Fails if a step fails, or if a member that must serve does not.
    pub async fn perform(&self, steps: Interpreter) -> Result<Summary, Violation> {
        self.take_steps(steps).await?;
        self.settle().await
    }

    /// Does the first half of [`Operator::perform`]: starts the members, and takes the steps.
    ///
    /// # Errors
    /// Fails if a step fails, or if the first cluster does not serve.
    pub async fn take_steps(&self, steps: Interpreter) -> Result<(), Violation> {
        if !steps.begins_empty() {
            for host in MachineId::first(self.count) {
                self.take(Act::Start, host).await?;
            }
            for host in MachineId::first(self.count) {
                self.expect(host).await?;
            }
        }
        stage::interpret(self, steps).await
    }

    /// Does the second half of [`Operator::perform`].
    ///
    /// # Errors
    /// Fails if a member that must serve does not.
    pub async fn settle(&self) -> Result<Summary, Violation> {
        self.hosts.sleep(MEETING_TIME).await;
        let since = self.hosts.now();
        self.hosts.sleep(2 * WRITE_PAUSE).await;
        let summary = || self.ledger.borrow().summary(since);
        // Over long links, a write takes longer than those pauses.
        let has_tried_all = || self.attempted_at.borrow().iter().all(|at| *at >= since);
        self.wait(SETTLE_MAX - MEETING_TIME, || has_tried_all() && summary().missing == Some(0)).await;
        if summary().serving.is_empty() {
            for host in MachineId::first(self.count) {
                let is_started = self.ledger.borrow().start_of(host).is_some();
                if is_started && self.hosts.has_exited(host) && self.hosts.has_wal(host) {
                    self.ledger.borrow_mut().exited_with_wal(host);
                }
            }
            if let Some(why) = self.ledger.borrow().why_somebody_must_serve() {
                return Err(self.broken(finding!("no member takes a write, although {why}")));
            }
            self.ledger.borrow_mut().excuse(ServerExcuse::NoQuorum);
        }
        Ok(summary())
    }

    fn broken(&self, finding: Finding) -> Violation {
        finding.liveness("procedures", self.hosts.now())
    }

    async fn expect(&self, host: MachineId) -> Result<(), Violation> {
        if self.wait_for(host, SETTLE_MAX).await {
            Ok(())
        } else {
            Err(self.broken(finding!("takes no write").by(host)))
        }
    }

    /// Does an act whose effect a later one checks.
    async fn take(&self, act: Act, host: MachineId) -> Result<(), Violation> {
        self.operate(&Operation::new(act, host), None).await.map(drop)
    }

    /// Does an operation. The inner error says why that was not possible.
    async fn operate(&self, operation: &Operation, step: Option<usize>) -> Result<Result<(), String>, Violation> {
        let Operation { act, host, source, ref settings, after } = *operation;
        if after > 0 {
            self.hosts.sleep(after).await;
        }
        self.hosts.begin(operation, step);
        self.ledger.borrow_mut().configure(host, settings);
        match act {
            Act::Start => self.restart(host, false).await,
            Act::Stop | Act::Kill | Act::Crash => self.stop(host, act).await,
            Act::Wipe => {
                self.stop(host, Act::Crash).await;
                self.set_disk(host, None, Origin::Unknown).await;
            }
            Act::Image => _ = self.images.borrow_mut().insert(host, self.image(host)),
            Act::RollBack | Act::Copy => {
                let last = self.images.borrow().get(&source.unwrap_or(host)).cloned();
                let Some((image, origin)) = last.or_else(|| source.map(|source| self.image(source))) else {
                    return Ok(Err("there is no image".into()));
                };
                self.set_disk(host, Some(image), origin).await;
            }
            Act::Backup => return Ok(self.back_up(host).await),
            Act::Restore => {
                let Some(origin) = self.backup.get() else { return Ok(Err("there is no backup".into())) };
                self.set_disk(host, None, origin).await;
                self.ledger.borrow_mut().restored(host);
                let flags = self.ledger.borrow().flags(host);
                let restored = self.hosts.restore(host, &flags).await;
                restored.map_err(|why| self.broken(finding!("`{operation}`: {why}").about(host)))?;
            }
            Act::Force => return Ok(self.force_new_cluster(host).await),
            Act::Add | Act::Remove => return Ok(self.change_members(host, act == Act::Add).await),
            Act::Wait | Act::Expect => unreachable!("these are translated into conditions"),
        }
        Ok(Ok(()))
    }

    async fn stop(&self, host: MachineId, how: Act) {
        let is_started = self.ledger.borrow_mut().stopping(host);
        if is_started {
            self.hosts.stop(host, how).await;
            self.ledger.borrow_mut().stopped(host, self.hosts.now(), how == Act::Stop);
        }
    }

    async fn restart(&self, host: MachineId, forces: bool) {
        self.stop(host, Act::Stop).await;
        self.ledger.borrow_mut().started(host, self.hosts.now(), forces);
        self.hosts.start(host, &HostFlags { forces, ..self.ledger.borrow().flags(host) });
    }

    async fn force_new_cluster(&self, host: MachineId) -> Result<(), String> {
        self.restart(host, true).await;
        let since = self.hosts.now();
        let serves = || self.ledger.borrow().serves(host, since);
        self.wait(WAIT_MAX, || self.hosts.has_exited(host) || serves()).await;
        let has_served = serves();
        let exit = self.hosts.last_exit(host).map(|why| format!(", and exits: {why}")).unwrap_or_default();
        self.restart(host, false).await;
        if has_served && self.wait_for(host, WAIT_MAX).await { Ok(()) } else { Err(format!("it takes no write{exit}")) }
    }

    fn image(&self, host: MachineId) -> (H::Image, Origin) {
        (self.hosts.image(host), self.ledger.borrow().copy_of(host, self.hosts.now()))
    }

    async fn set_disk(&self, host: MachineId, image: Option<H::Image>, origin: Origin) {
        self.stop(host, Act::Stop).await;
        self.hosts.set_disk(host, image);
        self.ledger.borrow_mut().replace_disk(host, origin);
    }

    async fn back_up(&self, host: MachineId) -> Result<(), String> {
        let origin = self.ledger.borrow().copy_of(host, self.hosts.now());
        // The member then has all that was acknowledged before.
        if !self.wait_for(host, WAIT_MAX).await || !self.hosts.back_up(host).await {
            return Err("it saves no backup".into());
        }
        self.backup.set(Some(origin));
        Ok(())
    }

    /// Asks the other members in turn, until one has made the change or shows that it is made.
    async fn change_members(&self, host: MachineId, adds: bool) -> Result<(), String> {
        let deadline = self.hosts.now() + WAIT_MAX;
        let mut result = Err("no other member lists the members".into());
        let is_other = |other: &MachineId| *other != host && self.ledger.borrow().start_of(*other).is_some();
        for other in Vec::from_iter(MachineId::first(self.count).filter(is_other)).into_iter().cycle() {
            if let Some(members) = self.members(other).await {
                let peer_ur_ls = vec![self.hosts.peer_url(host)];
                let request = match (adds, members.iter().find(|(listed, _)| *listed == host)) {
                    (true, None) => Some(Request::MemberAdd(pb::MemberAddRequest { peer_ur_ls, ..Default::default() })),
                    (false, Some((_, id))) => Some(Request::MemberRemove(pb::MemberRemoveRequest { id: *id })),
                    _ => None,
                };
                result = match request {
                    Some(request) => self.hosts.call(other, request).await.map(drop),
                    None => Ok(()),
                };
            }
            if result.is_ok() || self.hosts.now() > deadline {
                break;
            }
            self.hosts.sleep(WRITE_PAUSE).await;
        }
        if !adds {
            self.ledger.borrow_mut().removed(host);
        }
        self.ledger.borrow_mut().members_changed(self.hosts.now());
        result
    }

    async fn wait_for(&self, host: MachineId, time: Nanos) -> bool {
        let since = self.hosts.now();
        self.wait(time, || self.ledger.borrow().serves(host, since)).await
    }

    async fn wait(&self, time: Nanos, condition: impl Fn() -> bool) -> bool {
        let deadline = self.hosts.now() + time;
        while !condition() && self.hosts.now() < deadline {
            self.hosts.sleep(RETRY_PAUSE).await;
        }
        condition()
    }
}
