//! Performs an operator's sequence under a writer, on the simulated or real hosts of a level.
//!
//! Each write puts a new key and lists all keys, in one transaction. So its response shows which history has taken it,
//! whatever IDs and revisions the clusters share.

mod advice;
mod ledger;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::{self as pb, request_op, response_op};
use detcd_sim::check::{Finding, ServerExcuse, Violation};
use detcd_sim::finding;
use detcd_sim::history::{MS, Nanos};
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::sequence::{Act, HostStep};

#[doc(hidden)]
pub use self::advice::Advisers;
pub use self::ledger::{HostFlags, Summary};
use self::ledger::{Ledger, MEETING_TIME};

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
    /// Reports that a step begins.
    fn begin(&self, step: &HostStep);
    /// Starts a stopped service.
    fn start(&self, host: MachineId, flags: &HostFlags);
    /// Stops a started service.
    async fn stop(&self, host: MachineId, is_graceful: bool);
    /// Returns whether the member of a started service has exited since then.
    fn has_exited(&self, host: MachineId) -> bool;
    /// Copies a disk.
    fn image(&self, host: MachineId) -> Self::Image;
    /// Replaces or empties the disk of a stopped service.
    fn set_disk(&self, host: MachineId, image: Option<Self::Image>);
    /// Replaces the backup by one of this member. Returns false if that has failed.
    async fn back_up(&self, host: MachineId) -> bool;
    /// Restores the backup on an empty disk.
    async fn restore(&self, host: MachineId, flags: &HostFlags) -> Result<(), String>;
    /// Returns a host's peer URL.
    fn peer_url(&self, host: MachineId) -> String;
    /// Makes one attempt at a request.
    async fn call(&self, host: MachineId, request: Request) -> Option<Response>;
}

/// The operator. A level runs [`Operator::perform`] beside one [`Operator::write`] for each host.
pub struct Operator<H: Hosts> {
    /// The hosts.
    pub hosts: H,
    count: usize,
    ledger: RefCell<Ledger>,
    /// The images in the order in which they were taken, each with its host and its keys.
    images: RefCell<Vec<Image<H>>>,
    backup_keys: RefCell<Option<BTreeSet<u64>>>,
    last_key: Cell<u64>,
}

type Image<H> = (MachineId, <H as Hosts>::Image, BTreeSet<u64>);

impl<H: Hosts> Operator<H> {
    /// Creates the operator of `count` empty hosts.
    pub fn new(hosts: H, count: usize) -> Operator<H> {
        let ledger = Ledger::new(count).into();
        Operator { hosts, count, ledger, images: RefCell::default(), backup_keys: None.into(), last_key: 0.into() }
    }

    /// Writes to a host whenever its service is started, until a response shows a violation.
    pub async fn write(&self, host: MachineId) -> Violation {
        loop {
            match self.write_once(host).await {
                Some(Err(violation)) => return violation,
                Some(Ok(())) => self.hosts.sleep(WRITE_PAUSE).await,
                None => self.hosts.sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn write_once(&self, host: MachineId) -> Option<Result<(), Violation>> {
        let start = self.ledger.borrow().start_of(host)?;
        let sent_at = self.hosts.now();
        self.last_key.update(|key| key + 1);
        let put = pb::PutRequest { key: self.last_key.get().to_string().into(), ..Default::default() };
        let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), keys_only: true, ..Default::default() };
        let ops = [request_op::Request::RequestPut(put), request_op::Request::RequestRange(all)];
        let success = ops.map(|request| pb::RequestOp { request: Some(request) }).into();
        let txn = Request::Txn(pb::TxnRequest { success, ..Default::default() });
        let Response::Txn(mut txn) = self.hosts.call(host, txn).await? else { return None };
        let response_op::Response::ResponseRange(range) = txn.responses.pop()?.response? else { return None };
        let keys = range.kvs.iter().filter_map(|kv| str::from_utf8(&kv.key).ok()?.parse().ok()).collect();
        // The operator may have changed the disk meanwhile.
        if self.ledger.borrow().start_of(host) != Some(start) {
            return None;
        }
        self.ledger.borrow_mut().named_cluster(host, txn.header?.cluster_id);
        let judged = self.ledger.borrow_mut().served(host, sent_at, keys, |other| self.hosts.has_exited(other));
        if judged.is_ok()
            && let Some(members) = self.members(host).await
        {
            self.ledger.borrow_mut().listed(host, start, sent_at, members.into_iter().map(|(it, _)| it).collect());
        }
        Some(judged.map_err(|(checker, finding)| finding.safety(checker, self.hosts.now())))
    }

    /// Returns the hosts and the IDs that a member lists.
    async fn members(&self, host: MachineId) -> Option<Vec<(MachineId, u64)>> {
        let Response::MemberList(list) = self.hosts.call(host, Request::MemberList(Default::default())).await? else {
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
    /// Fails if a member that must serve does not.
    pub async fn perform(&self, steps: &[HostStep]) -> Result<Summary, Violation> {
        for step in steps {
            self.take(step).await?;
        }
        self.hosts.sleep(MEETING_TIME).await;
        let since = self.hosts.now();
        self.hosts.sleep(2 * WRITE_PAUSE).await;
        let summary = || self.ledger.borrow().summary(since);
        self.wait(SETTLE_MAX - MEETING_TIME, || summary().missing == Some(0)).await;
        if summary().serving.is_empty() {
            if let Some(why) = self.ledger.borrow().why_somebody_must_serve() {
                return Err(self.broken(finding!("no member takes a write, although {why}")));
            }
            self.ledger.borrow_mut().excuses.push(ServerExcuse::NoQuorum);
        }
        Ok(summary())
    }

    fn broken(&self, finding: Finding) -> Violation {
        finding.liveness("procedures", self.hosts.now())
    }

    async fn take(&self, step: &HostStep) -> Result<(), Violation> {
        self.hosts.begin(step);
        match step {
            HostStep::Sleep(ms) => self.hosts.sleep(ms * MS).await,
            HostStep::On(act, host, settings) => {
                self.ledger.borrow_mut().configure(*host, settings);
                let done = self.act(*act, *host).await;
                done.map_err(|why| self.broken(finding!("`{step}`: {why}").about(*host)))?;
            }
        }
        Ok(())
    }

    async fn act(&self, act: Act, host: MachineId) -> Result<(), String> {
        let keys = self.ledger.borrow().keys(host);
        match act {
            Act::Start => self.restart(host, false).await,
            Act::Stop | Act::Kill => self.stop(host, act == Act::Stop).await,
            Act::Wait => _ = self.wait_for(host, WAIT_MAX).await,
            Act::Expect => {
                return self.wait_for(host, SETTLE_MAX).await.then_some(()).ok_or("it takes no write".into());
            }
            Act::Wipe => self.set_disk(host, None, None).await,
            Act::Image => self.images.borrow_mut().push((host, self.hosts.image(host), keys)),
            Act::RollBack | Act::Copy => {
                let found = self.images.borrow().iter().rfind(|(of, ..)| act == Act::Copy || *of == host).cloned();
                if let Some((_, image, keys)) = found {
                    self.set_disk(host, Some(image), Some(keys)).await;
                }
            }
            Act::Backup => {
                if self.wait_for(host, WAIT_MAX).await && self.hosts.back_up(host).await {
                    self.backup_keys.replace(Some(keys));
                }
            }
            Act::Restore => {
                let Some(keys) = self.backup_keys.borrow().clone() else { return Ok(()) };
                self.set_disk(host, None, Some(keys)).await;
                self.ledger.borrow_mut().restored(host);
                let flags = self.ledger.borrow().flags(host);
                self.hosts.restore(host, &flags).await?;
            }
            Act::Force => {
                self.restart(host, true).await;
                let since = self.hosts.now();
                self.wait(WAIT_MAX, || self.hosts.has_exited(host) || self.ledger.borrow().serves(host, since)).await;
                self.restart(host, false).await;
            }
            Act::Add | Act::Remove => self.change_members(host, act == Act::Add).await,
        }
        Ok(())
    }

    async fn stop(&self, host: MachineId, is_graceful: bool) {
        let is_started = self.ledger.borrow_mut().stopping(host);
        if is_started {
            self.hosts.stop(host, is_graceful).await;
            self.ledger.borrow_mut().stopped(host, self.hosts.now(), is_graceful);
        }
    }

    async fn restart(&self, host: MachineId, forces: bool) {
        self.stop(host, true).await;
        self.ledger.borrow_mut().started(host, self.hosts.now(), forces);
        self.hosts.start(host, &HostFlags { forces, ..self.ledger.borrow().flags(host) });
    }

    async fn set_disk(&self, host: MachineId, image: Option<H::Image>, keys: Option<BTreeSet<u64>>) {
        self.stop(host, true).await;
        self.hosts.set_disk(host, image);
        self.ledger.borrow_mut().replace_disk(host, keys);
    }

    /// Asks the other members in turn, until one has made the change or shows that it is made.
    async fn change_members(&self, host: MachineId, adds: bool) {
        let deadline = self.hosts.now() + WAIT_MAX;
        let is_other = |other: &MachineId| *other != host && self.ledger.borrow().start_of(*other).is_some();
        for other in Vec::from_iter(MachineId::first(self.count).filter(is_other)).into_iter().cycle() {
            if let Some(members) = self.members(other).await {
                let peer_ur_ls = vec![self.hosts.peer_url(host)];
                let request = match (adds, members.iter().find(|(listed, _)| *listed == host)) {
                    (true, None) => Request::MemberAdd(pb::MemberAddRequest { peer_ur_ls, ..Default::default() }),
                    (false, Some((_, id))) => Request::MemberRemove(pb::MemberRemoveRequest { id: *id }),
                    _ => break,
                };
                if self.hosts.call(other, request).await.is_some() {
                    break;
                }
            }
            if self.hosts.now() > deadline {
                break;
            }
            self.hosts.sleep(WRITE_PAUSE).await;
        }
        if !adds {
            self.ledger.borrow_mut().removed(host);
        }
        self.ledger.borrow_mut().members_changed(self.hosts.now());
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
