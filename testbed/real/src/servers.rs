//! The members' processes. Faults may overlap, so they only count how many of them want a member down or paused.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::ExitStatus;
use std::rc::Rc;
use std::time::{Duration, Instant};

use detcd_harness::cluster::{Cluster, ClusterError, ClusterOptions, MemberProcess, release_port};
use detcd_sim::machine::{MachineId, PerMachine};
use rustix::process::Signal;

use crate::dialler;
use crate::disk::{Disk, Mount};
use crate::relay::Relays;
use crate::support::Setup;

/// A member that is still running this long after SIGTERM is killed, as a service manager would do.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How many lines of its log are shown if a member exits by itself.
const LAST_LINES: usize = 12;
/// What Go and Rust print about a bug. Go does not call all of its runtime's errors so.
const ACCIDENTS: [&str; 10] = [
    "panic: runtime error",
    "panic: close of ",
    "panic: send on closed channel",
    "panic: assignment to entry in nil map",
    "panic: interface conversion",
    "panic: sync: ",
    "fatal error: ",
    "SIGSEGV: ",
    "SIGABRT: ",
    "panicked at",
];

/// The processes of a run. Dropping this kills them and deletes their data.
pub struct Servers {
    pub members: PerMachine<Member>,
    /// The members that are being removed. They may exit with status 0, and are then not restarted.
    pub leaving: BTreeSet<MachineId>,
    /// The members whose removal a step has requested. They are leaving if they exit with status 0.
    pub may_leave: BTreeSet<MachineId>,
    /// The machines that are prepared for the members that steps may add, and that are not started yet.
    pub spares: BTreeSet<MachineId>,
    /// The former spares that have not served yet. They are restarted if they exit: a peer may not have known them.
    pub joining: BTreeSet<MachineId>,
    /// The number of flags that steps have appended to a member's own.
    overrides: BTreeMap<MachineId, usize>,
    /// The flags of a member that joins later, besides its name, directory and URLs.
    joining_flags: Vec<String>,
    /// Empty if the members use the host's disk. They are unmounted before the cluster's folder is deleted.
    mounts: Vec<Mount>,
    cluster: Cluster,
    relays: Rc<Relays>,
}

/// The numbers of active faults on a member, and the signals that its process has received.
#[derive(Clone, Default)]
pub struct Member {
    pub crashes: i32,
    pub restarts: i32,
    pub pauses: i32,
    /// The faults of its disk that may end its process.
    pub disk_errors: i32,
    /// Whether its process has ended over such a fault.
    has_halted: bool,
    is_paused: bool,
    stopping_since: Option<Instant>,
}

impl Member {
    /// Returns whether the process has been asked to shut down.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping_since.is_some()
    }
}

/// A change of a member's process.
pub enum Change {
    Started,
    Stopped,
    /// It has exited by itself, for this reason and with these last lines of its log.
    Failed(String, Vec<String>),
}

impl Servers {
    /// Prepares the initial members, which [`Servers::reconcile`] starts. If the run `is_relayed`, each advertises a
    /// relay as its peer URL.
    pub async fn prepare(setup: &Setup, relays: &Rc<Relays>, is_relayed: bool) -> Result<Servers, Box<dyn Error>> {
        let options =
            ClusterOptions { program: setup.program.clone(), members: setup.plan.founders, flags: Vec::new() };
        let (mut cluster, mut urls) = (Cluster::prepare(&options)?, Vec::new());
        let spares =
            (options.members..setup.flags.len()).map(|_| MachineId::at(cluster.prepare_joining(&[]))).collect();
        for (machine, member) in MachineId::first(setup.flags.len()).zip(cluster.members()).filter(|_| is_relayed) {
            let port = relays.listen(machine, member.peer_port(), None).await?;
            urls.push((member.peer_url(), format!("http://127.0.0.1:{port}")));
        }
        for (index, flags) in setup.flags.iter().enumerate() {
            let mut arguments = cluster.members()[index].arguments().to_vec();
            for pair in arguments.chunks_mut(2).filter(|pair| pair[0] != "--listen-peer-urls") {
                urls.iter().for_each(|(own, relayed)| pair[1] = pair[1].replace(own, relayed));
            }
            cluster.set_arguments(index, [&arguments[..], flags].concat());
        }
        let mut mounts = Vec::new();
        for member in cluster.members().iter().filter(|_| setup.has_model_disks) {
            mounts.push(Mount::new(&member.data_dir()).map_err(|error| format!("mount a disk: {error}"))?);
        }
        Ok(Servers {
            mounts,
            members: PerMachine::new(setup.flags.len(), |_| Member::default()),
            may_leave: BTreeSet::new(),
            spares,
            joining: BTreeSet::new(),
            overrides: BTreeMap::new(),
            leaving: BTreeSet::new(),
            joining_flags: setup.flags[0].clone(),
            cluster,
            relays: Rc::clone(relays),
        })
    }

    /// Prepares the process of a member that will join the members `present`, in a run without relays.
    pub fn prepare_joining(&mut self, present: &[MachineId]) -> MachineId {
        let index = self.cluster.prepare_joining(&Vec::from_iter(present.iter().map(|machine| machine.place())));
        self.cluster.set_arguments(index, [self.cluster.members()[index].arguments(), &self.joining_flags].concat());
        MachineId::at(index)
    }

    fn index_of_value(&self, machine: MachineId, flag: &str) -> usize {
        1 + self.process(machine).arguments().iter().position(|it| it == flag).expect("every member has this flag")
    }

    /// Returns the URL at which peers reach a member.
    pub(crate) fn advertised_peer_url(&self, machine: MachineId) -> String {
        self.process(machine).arguments()[self.index_of_value(machine, "--initial-advertise-peer-urls")].clone()
    }

    /// Lets a spare start as one of these `members`.
    pub(crate) fn release_spare(&mut self, machine: MachineId, members: &[MachineId]) {
        let peers = members.iter().map(|it| format!("{}={}", self.process(*it).name(), self.advertised_peer_url(*it)));
        let mut arguments = self.process(machine).arguments().to_vec();
        arguments[self.index_of_value(machine, "--initial-cluster")] = Vec::from_iter(peers).join(",");
        self.cluster.set_arguments(machine.place(), arguments);
        self.spares.remove(&machine);
        self.joining.insert(machine);
    }

    /// Appends `flags` to those of a member, in place of what the previous call has appended.
    pub(crate) fn override_flags(&mut self, machine: MachineId, flags: Vec<String>) {
        let previous = self.overrides.insert(machine, flags.len()).unwrap_or(0);
        let arguments = self.process(machine).arguments();
        self.cluster.set_arguments(machine.place(), [&arguments[..arguments.len() - previous], &flags].concat());
    }

    /// Returns a member's URLs, log and PID.
    pub fn process(&self, machine: MachineId) -> &MemberProcess {
        &self.cluster.members()[machine.place()]
    }

    /// Returns a member's disk, unless it uses the host's.
    pub(crate) fn disk(&self, machine: MachineId) -> Option<&Disk> {
        self.mounts.get(machine.place()).map(|mount| &*mount.disk)
    }

    /// Returns the ports on which the members themselves serve clients.
    pub fn client_ports(&self) -> PerMachine<u16> {
        self.cluster.members().iter().map(|member| member.client_port()).collect()
    }

    /// Starts, signals or reaps a member's process, as its active faults demand.
    pub fn reconcile(&mut self, machine: MachineId) -> Result<Option<Change>, ClusterError> {
        let member = &mut self.members[machine];
        let cluster = &mut self.cluster;
        let index = machine.place();
        let disk = self.mounts.get(index).map(|mount| &*mount.disk);
        if cluster.members()[index].pid().is_none() {
            let is_unlisted = self.leaving.contains(&machine) || self.spares.contains(&machine);
            let is_halted = member.has_halted && member.disk_errors > 0;
            if member.crashes + member.restarts + member.pauses > 0 || is_halted || is_unlisted {
                return Ok(None);
            }
            *member = Member { disk_errors: member.disk_errors, ..Member::default() };
            let mut launch = || cluster.launch(index).map(|()| cluster.members()[index].pid());
            match disk {
                Some(disk) => disk.start(launch)?,
                None => _ = launch()?,
            }
            if let Some(pid) = self.relays.pids.borrow_mut().get_mut(index) {
                *pid = cluster.members()[index].pid();
            }
            return Ok(Some(Change::Started));
        }
        if let Some(status) = cluster.poll_exit(index)? {
            let log = cluster.members()[index].log();
            let is_deliberate = !is_accident(status, &log);
            member.has_halted = disk.is_some_and(Disk::reap) && is_deliberate;
            return Ok(Some(match member.stopping_since {
                _ if member.has_halted => Change::Stopped,
                Some(_) if is_deliberate && !has_panicked(&log) => Change::Stopped,
                None if status.success() && self.leaving.contains(&machine) => Change::Stopped,
                None if status.success() && self.may_leave.contains(&machine) => {
                    self.leaving.insert(machine);
                    Change::Stopped
                }
                None if status.code() == Some(1) && self.joining.contains(&machine) => Change::Stopped,
                _ => {
                    let (cause, lines) = last_words(&log);
                    Change::Failed(format!("{machine} exited ({status}): {cause}"), lines)
                }
            }));
        }
        if member.crashes > 0 || member.stopping_since.is_some_and(|since| since.elapsed() > STOP_TIMEOUT) {
            disk.inspect(|disk| disk.kill());
            cluster.kill(index);
            return Ok(Some(Change::Stopped));
        }
        if member.restarts > 0 && member.stopping_since.is_none() {
            member.stopping_since = Some(Instant::now());
            cluster.request_stop(index);
        }
        if member.is_paused != (member.pauses > 0) {
            member.is_paused = !member.is_paused;
            if member.is_paused { cluster.request_pause(index) } else { cluster.resume(index) }
        }
        Ok(None)
    }

    /// Returns whether another process than the one that was started listens on the first member's client port. Signals
    /// would not reach that one.
    pub fn has_forked(&self) -> bool {
        let member = &self.cluster.members()[0];
        dialler::listener_is_not(member.pid(), member.client_port())
    }

    /// Copies the members' logs into `directory`.
    pub fn save_logs(&self, directory: &Path) -> Result<(), String> {
        // A member that was never started has no log.
        self.cluster.members().iter().filter(|member| member.log_path().exists()).try_for_each(|member| {
            let path = directory.join(member.name()).with_extension("log");
            std::fs::copy(member.log_path(), &path).map(drop).map_err(|error| format!("{}: {error}", path.display()))
        })
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for (index, mount) in self.mounts.iter().enumerate() {
            mount.disk.kill();
            self.cluster.kill(index);
        }
        self.cluster.members().iter().flat_map(|it| [it.client_port(), it.peer_port()]).for_each(release_port);
    }
}

/// Returns whether an exit is a bug, even during a shutdown or after a failure of the disk: a signal that no fault
/// sends, a runtime error of Go, or a panic of Rust.
pub(crate) fn is_accident(status: ExitStatus, log: &str) -> bool {
    status.signal().is_some_and(|signal| ![Signal::KILL, Signal::TERM].map(Signal::as_raw).contains(&signal))
        || ACCIDENTS.iter().any(|words| log.contains(words))
}

/// Returns whether a Go program has panicked. etcd does that on purpose over its data, but not to shut down.
pub(crate) fn has_panicked(log: &str) -> bool {
    log.lines().any(|line| line.starts_with("panic: "))
}

/// Returns the message of a log that most likely says why its process has exited, and the lines around it.
pub(crate) fn last_words(log: &str) -> (String, Vec<String>) {
    let shorten = |line: &str| line[..line.floor_char_boundary(400)].to_string();
    let lines = Vec::from_iter(log.lines().filter(|line| !line.trim().is_empty()));
    let is_cause = |line: &&str| {
        ["panic", "fatal", "flag provided", "invalid value", "error: "].iter().any(|word| line.starts_with(word))
    };
    let at = lines.iter().position(is_cause).unwrap_or(lines.len().saturating_sub(1));
    // A panic is followed by the stacks of all goroutines.
    let end = lines.len().min(at + LAST_LINES - 2);
    let shown = lines[end.saturating_sub(LAST_LINES)..end].iter().map(|line| shorten(line)).collect();
    let line = lines.get(at).copied().unwrap_or("its log is empty");
    let json = serde_json::from_str::<serde_json::Value>(line).unwrap_or_default();
    let message = Vec::from_iter(["msg", "error"].iter().filter_map(|field| json[field].as_str())).join(": ");
    (shorten(if message.is_empty() { line } else { &message }), shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_disk_explains_a_deliberate_exit_and_no_other() {
        let exited = ExitStatus::from_raw(2 << 8);
        assert!(!is_accident(exited, "panic: failed to commit") && !is_accident(ExitStatus::from_raw(9), ""));
        assert!(is_accident(exited, "panic: runtime error: nil pointer") && is_accident(ExitStatus::from_raw(11), ""));
    }

    #[test]
    fn a_closed_channel_is_an_accident_although_go_does_not_call_it_a_runtime_error() {
        assert!(is_accident(ExitStatus::from_raw(2 << 8), "panic: close of closed channel"));
    }

    #[test]
    fn the_last_words_are_the_start_of_a_panic_or_else_the_last_message() {
        let stacks = "main.go:1\n".repeat(100);
        let (cause, lines) = last_words(&format!("one\ntwo\nthree\npanic: oh\n\n{stacks}"));
        assert_eq!((&cause[..], &lines[0][..], lines.len()), ("panic: oh", "two", LAST_LINES));
        let (cause, lines) = last_words("one\n{\"level\":\"fatal\",\"msg\":\"no WAL\",\"error\":\"EOF\"}\n");
        assert_eq!((&cause[..], lines.len()), ("no WAL: EOF", 2));
        assert_eq!(last_words(""), ("its log is empty".into(), vec![]));
    }
}
