//! A simulated process, which is the [`Environment`] of the server code that runs in it.

// `flags` requires: 0 Flags that 3.7 removed (--experimental-...); 4 Syntax; 4 Configuration file; 4 --election-timeout
// `flags` requires: 4 --feature-gates

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, Once, PoisonError, Weak};
use std::time::Duration;
use std::{fmt, io};

use detcd::driver::Step;
use detcd::environment::{self, Environment, FileSystem as _, Interceptor, Limit, Listen, LogRateLimits, Socket};
use detcd_core::time::nanos;
use detcd_core::{Input, Instant, NodeConfig};
use detcd_sim::check::{Source, ViolationKind};
use detcd_sim::finding;
use detcd_sim::machine::MachineId;
use detcd_sim::network::Activity;
use detcd_sim::prng::{Domain, below, nth, permille};
use detcd_sim::scenario::{FaultKind, Load};
use futures_util::future::{BoxFuture, FutureExt as _, OptionFuture};

use super::audit::DiskAudit;
use super::executor::{self, Owner};
use super::socket::{self, Listener};
use super::values::Values;
use super::world::{EPOCH, MS, Machine, Stream, World, machine_of, sleep};
use super::{cpu, kubernetes, scratch};
use crate::event::Event;
use crate::falsify::observed;

/// The file with the system's CAs.
pub(crate) const SYSTEM_CAS: &str = "system.crt";

pub(crate) struct Process {
    pub world: Arc<World>,
    pub owner: Owner,
    this: Weak<Process>,
    log_rate_limits: LogRateLimits,
    /// The value files, which its node owns.
    values: Mutex<Weak<Values>>,
}

/// How a process dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Death {
    /// The kernel closes its sockets and keeps the page cache.
    Exit,
    /// Its connections vanish, and unsynced writes may be lost.
    PowerLoss,
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<Process>>> = const { RefCell::new(None) };
}

impl Process {
    /// Creates a process on a machine that has none.
    pub fn start(world: &Arc<World>, machine: MachineId) -> Arc<Process> {
        let state = &mut *world.lock();
        let host = &mut state.machines[machine];
        host.boots += 1;
        let owner = Owner { machine, boot: host.boots };
        assert!(host.process.replace(owner).is_none(), "{machine} already runs a process");
        let process = Arc::new_cyclic(|this| Process {
            world: Arc::clone(world),
            owner,
            this: this.clone(),
            log_rate_limits: LogRateLimits::default(),
            values: Mutex::default(),
        });
        (host.environment, host.disk_audit, host.has_heard) = (process.this.clone(), DiskAudit::default(), false);
        (host.cpu_debt, host.memory) = Default::default();
        state.tcp.power_on(machine);
        state.tcp.network.set_activity(machine, Activity::Active);
        process
    }

    /// Ends the process on `machine`, if there is one. Its tasks are dropped when the running task yields.
    pub fn kill(world: &World, machine: MachineId, death: Death, cause: &str) {
        let (now, state) = (world.now(), &mut *world.lock());
        let host = &mut state.machines[machine];
        let draw = state.draws.prng.draw(Domain::Crash, &[machine.word(), now]);
        host.volume.release((death == Death::PowerLoss).then_some(draw));
        state.tcp.close_all(machine, death, now);
        let Some(owner) = host.process.take() else { return };
        (host.status, host.is_ready) = (None, false);
        world.scheduler.lock().killed.push(owner);
        world.emit(Event::Ended(machine, cause.into()));
    }

    /// Returns the process whose code is running.
    pub fn current() -> Option<Arc<Process>> {
        CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
    }

    /// Runs server code in this process.
    pub fn enter<T>(self: &Arc<Process>, work: impl FnOnce() -> T) -> T {
        report_panics();
        let outer = CURRENT.replace(Some(Arc::clone(self)));
        let result = environment::enter(Arc::clone(self) as Arc<dyn Environment>, || {
            self.values().inspect(|values| values.close_unused());
            work()
        });
        CURRENT.set(outer);
        self.on_machine(|machine| machine.volume.return_from_call());
        result
    }

    fn values(&self) -> Option<Arc<Values>> {
        self.values.lock().unwrap_or_else(PoisonError::into_inner).upgrade()
    }

    pub fn arc(&self) -> Arc<Process> {
        self.this.upgrade().expect("a process is in an Arc")
    }

    /// Calls `work` with the machine, unless the process is dead.
    pub fn on_machine<T>(&self, work: impl FnOnce(&mut Machine) -> T) -> Option<T> {
        let machine = &mut self.world.lock().machines[self.owner.machine];
        (machine.process == Some(self.owner)).then(|| work(machine))
    }

    pub fn is_alive(&self) -> bool {
        self.on_machine(|_| ()).is_some()
    }

    pub fn is_paused(&self) -> bool {
        self.on_machine(|machine| machine.pauses > 0) == Some(true)
    }
}

/// Makes every panic of a server a violation, even one that the server catches.
fn report_panics() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if let Some(process) = Process::current() {
                let detail = finding!("panicked: {}", panic.payload_as_str().unwrap_or("?")).by(process.owner.machine);
                process.world.fail(ViolationKind::Crash, "no-panic", detail);
            }
            previous(panic);
        }));
    });
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.owner.fmt(f)
    }
}

impl Environment for Process {
    fn now(&self) -> Instant {
        let host = &mut self.world.lock().machines[self.owner.machine];
        if host.clock.rate_ppm() != self.world.plan.clock_ppm[self.owner.machine] {
            host.hits.record(FaultKind::ClockSkew);
        }
        host.clock.local(self.world.now())
    }

    fn true_duration(&self, duration: Duration) -> Duration {
        let (clock, now) = (self.world.lock().machines[self.owner.machine].clock, self.world.now());
        Duration::from_nanos(clock.when(clock.local(now) + duration).saturating_sub(now))
    }

    fn wall_clock(&self) -> Duration {
        EPOCH + Duration::from_nanos(self.world.now())
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        detcd_sim::prng::fill_bytes(self.world.draw(Stream::Entropy), bytes);
    }

    fn memoize(&self, inputs: &[&[u8]], check: &dyn Fn() -> bool) -> bool {
        super::verdicts::memoize(inputs, check)
    }

    fn files_max(&self) -> usize {
        4_096
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        executor::spawn_in(self.arc(), task);
    }

    fn blocked(&self) -> BoxFuture<'static, ()> {
        let (draw, process) = (self.world.draw(Stream::Blocking), self.arc());
        let call = self.on_machine(|machine| machine.volume.take_call()).unwrap_or_default();
        // Blocking work that made no system call was computation, which sometimes takes a few milliseconds.
        let computing_ns = if permille(draw, 200) { below(nth(draw, 0), 5 * MS) } else { 0 };
        Box::pin(async move {
            sleep(if call.takes_ns > 0 { call.takes_ns } else { computing_ns }).await;
            let stalls = || process.on_machine(|machine| machine.volume.drive.holds_back(process.world.now()));
            while call.uses_disk
                && let Some(Some(until)) = stalls()
            {
                process.world.sleep_until(until).await;
            }
            process.on_machine(|machine| machine.volume.complete(call.fsync));
        })
    }

    fn computed(&self) -> BoxFuture<'static, ()> {
        // Timers have a resolution of a millisecond.
        let due = self.on_machine(|machine| {
            let due = machine.cpu_debt / MS * MS;
            machine.cpu_debt -= due;
            due
        });
        Box::pin(OptionFuture::from(due.filter(|due| *due > 0).map(sleep)).map(drop))
    }

    fn observe_scan(&self) {
        let per_key = cpu::SCANNED_KEY * self.world.settings.cpu_slowdown;
        self.on_machine(|machine| machine.volume.block(machine.view.key_count() * per_key));
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listen>> {
        Ok(Box::new(Listener::bind(self.arc(), address.port())?))
    }

    fn connect(&self, address: SocketAddr, user_timeout: Duration) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let world = Arc::clone(&self.world);
        let owner = self.owner;
        if address == kubernetes::API_ADDRESS {
            return Box::pin(sleep(5 * MS).map(move |()| Ok(world.lock().api.connect())));
        }
        if address.ip().is_loopback() && world.scratch.is_some() {
            return Box::pin(std::future::ready(Err(io::ErrorKind::ConnectionRefused.into())));
        }
        world.scratch.iter().for_each(|scratch| scratch.lock().dials += 1);
        Box::pin(async move {
            Ok(Box::new(socket::connect(world, Some(owner), address, nanos(user_timeout)).await?) as Box<dyn Socket>)
        })
    }

    fn observe_bind(&self, source: IpAddr) {
        self.world.scratch.iter().for_each(|scratch| scratch.lock().binds.push(source));
    }

    /// The only program is `cat`, with a file in the root directory.
    fn run_program(&self, words: &[String]) -> io::Result<Vec<u8>> {
        match words {
            [program, file] if program == "cat" => self.read(file.as_ref()),
            [program, names @ ..] if program == "kill" => {
                let named = self.world.plan.nodes.machines().filter(|machine| names.contains(&machine.to_string()));
                named.for_each(|machine| Process::kill(&self.world, machine, Death::Exit, "killed by a command"));
                Ok(Vec::new())
            }
            _ => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn system_cas(&self) -> Vec<u8> {
        self.read(SYSTEM_CAS.as_ref()).unwrap_or_default()
    }

    /// Only a scratch cluster has them. The trace of a run should have every line.
    fn log_rate_limits(&self) -> Option<&LogRateLimits> {
        self.world.scratch.as_ref().map(|_| &self.log_rate_limits)
    }

    fn tune(&self, config: &mut NodeConfig) {
        // A drill may start a second server here, which never opens the data directory.
        if let Some(of_server) = config.value_disk.take_if(|_| self.values().is_none()) {
            let values = Values::new(&self.arc(), of_server);
            *self.values.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&values);
            config.value_disk = Some(values);
        }
        if self.world.scratch.is_some() {
            return scratch::tune(config, self.world.lock().machines[self.owner.machine].version);
        }
        *config = observed("config", config.clone());
        let planned = self.world.amendments().nodes[self.owner.machine].clone();
        macro_rules! check {
            ($($field:ident)+) => { $(if config.$field != planned.$field {
                let field = stringify!($field);
                let machine = self.owner.machine;
                let detail = finding!("has {field} {:?}", config.$field).by(machine);
                let detail = detail.instead_of(Source::Settings, format!("{:?}", planned.$field));
                self.world.fail(ViolationKind::Safety, "flags", detail);
            })+ };
        }
        check!(heartbeat_interval election_timeout checkpoint_entries catchup_entries sweep_interval compares_itself);
        check!(history_check_interval compaction_check_interval watch_progress_interval seeks_promotion);
        check!(compresses_values strict_reconfiguration learners_max txn_ops_max leader_priority);
        macro_rules! copy {
            ($($field:ident)+) => { $(config.$field = planned.$field;)+ };
        }
        copy!(wal_segment_bytes wal_writes_in_flight_max wal_write_bytes_max wal_mark_interval_bytes wal_terms_ahead);
        copy!(compress_value_bytes_min compress_hot_bytes compress_step_bytes);
        copy!(log_bytes_max checkpoint_growth_percent checkpoint_chunk_bytes append_bytes_max appends_in_flight_max);
        copy!(forwards_in_flight_max calls_waiting_max apply_lag_max uncommitted_bytes_max scan_keys_max healthy_after);
        copy!(lease_checkpoint_interval auto_compaction watch_batch_bytes watch_fragment_bytes watch_slice_events);
        copy!(apply_slice_keys index_width apply_step_bytes checkpoint_read_bytes leases_per_step released_per_step);
        copy!(checkpoint_stagger_percent watch_window_bytes);
        copy!(value_budget_bytes value_file_value_bytes_min value_file_bytes value_scrub_bytes_per_s);
        copy!(value_file_grace_ms erasure_delay_ms);
        // A server has jobs unless its memory limit is small.
        let has_jobs = self.world.settings.load.is_some() || permille(nth(self.world.settings.draw, 77), 750);
        config.background_threads = planned.background_threads.max(has_jobs.into());
        if self.world.settings.load == Some(Load::FullQuota) {
            config.quota_bytes = crate::settings::SMALL_QUOTA_BYTES;
        }
        config.version = self.world.lock().machines[self.owner.machine].version;
    }

    fn limit(&self, limit: Limit) -> Option<usize> {
        (!self.world.settings.is_for_program).then_some(match limit {
            Limit::ConnectionMemory => self.world.settings.memory_budget_bytes,
            Limit::RangeChunk => self.world.settings.range_chunk_bytes,
            Limit::ResponsePiece => self.world.settings.response_piece_bytes,
            Limit::RangeStreams => self.world.settings.range_streams_max,
            Limit::WatchStreams => 65_536,
            Limit::StandbyBacklog => 8 << 10,
            Limit::WaitingBytes => crate::settings::WAITING_BYTES_MAX,
            Limit::BusyCost => 20_000_u64.checked_div(self.world.settings.cpu_slowdown)? as usize,
        })
    }

    fn admission_window(&self) -> Option<u64> {
        (!self.world.settings.is_for_program).then_some(self.world.settings.admission_window)
    }

    fn interceptor(&self, client: SocketAddr) -> Option<Box<dyn Interceptor>> {
        crate::host::tap::interceptor(&self.world, self.owner.machine, client.port())
    }

    fn observe_input(&self, input: &Input) {
        self.audit_input(input);
        let Input::Peer { from, frame } = input else { return };
        self.on_machine(|machine| machine.has_heard = true);
        let state = self.world.lock();
        let sender = state.machines.by_machine().find(|(_, it)| it.status.is_some_and(|status| status.member == *from));
        sender.into_iter().for_each(|(machine, _)| self.world.emit(Event::Heard(machine, frame.len())));
    }

    fn observe_step(&self, step @ Step { status, view, outputs, .. }: &Step<'_>) {
        self.values().inspect(|values| values.follow(view));
        if self.world.settings.load.is_some() {
            self.on_machine(|machine| {
                let swept_records = view.swept_records().saturating_sub(machine.view.swept_records());
                machine.cpu_debt += cpu::time_of(step, swept_records) * self.world.settings.cpu_slowdown;
                machine.memory.observe(step);
            });
        }
        if let Some(scratch) = self.world.scratch.as_ref().filter(|_| !outputs.activity.applied.is_empty()) {
            let took = std::mem::take(&mut scratch.lock().next_apply_ns);
            self.on_machine(|machine| machine.clock.step(self.world.now(), took));
        }
        let Some(previous) = self.on_machine(|machine| machine.status.replace(**status)) else { return };
        self.world.lock().tcp.network.set_activity(self.owner.machine, Activity::of(status));
        // The status of a node that has halted has no ID.
        self.audit_effects(previous.map_or(status.member, |it| it.member.max(status.member)), &outputs.effects);
        self.on_machine(|machine| machine.record_step(status, view));
        let roster = &mut self.world.lock().roster;
        if previous.is_none_or(|previous| previous.members != status.members) && view.applied() > roster.0 {
            let is_simulated = |machine: MachineId| machine.place() < self.world.plan.nodes.count();
            *roster = (
                view.applied(),
                view.members().filter(|it| machine_of(it).is_some_and(is_simulated)).cloned().collect(),
            );
        }
        if previous != Some(**status) || !outputs.notes.is_empty() {
            let (machine, notes) = (self.owner.machine, outputs.notes.clone());
            self.world.emit(Event::Stepped { machine, status: **status, notes, view: (*view).clone() });
        }
    }
}
