//! The members' processes. Faults may overlap, so they only count how many of them want a member down or paused.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use detcd_harness::cluster::{Cluster, ClusterError, ClusterOptions, MemberProcess, release_port};
use detcd_sim::machine::{MachineId, PerMachine};

use crate::dialler;
use crate::relay::Relays;
use crate::support::Setup;

/// A member that is still running this long after SIGTERM is killed, as a service manager would do.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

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
    cluster: Cluster,
    relays: Rc<Relays>,
}

/// The numbers of active faults on a member, and the signals that its process has received.
#[derive(Clone, Default)]
pub struct Member {
    pub crashes: i32,
    pub restarts: i32,
    pub pauses: i32,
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
    /// It has exited by itself, for this reason.
    Failed(String),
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
        Ok(Servers {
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

    /// Returns the ports on which the members themselves serve clients.
    pub fn client_ports(&self) -> PerMachine<u16> {
        self.cluster.members().iter().map(|member| member.client_port()).collect()
    }

    /// Starts, signals or reaps a member's process, as its active faults demand.
    pub fn reconcile(&mut self, machine: MachineId) -> Result<Option<Change>, ClusterError> {
        let (member, cluster, index) = (&mut self.members[machine], &mut self.cluster, machine.place());
        if cluster.members()[index].pid().is_none() {
            let is_unlisted = self.leaving.contains(&machine) || self.spares.contains(&machine);
            if member.crashes + member.restarts + member.pauses > 0 || is_unlisted {
                return Ok(None);
            }
            *member = Member::default();
            cluster.launch(index)?;
            if let Some(pid) = self.relays.pids.borrow_mut().get_mut(index) {
                *pid = cluster.members()[index].pid();
            }
            return Ok(Some(Change::Started));
        }
        if let Some(status) = cluster.poll_exit(index)? {
            return Ok(Some(match member.stopping_since {
                Some(_) => Change::Stopped,
                None if status.success() && self.leaving.contains(&machine) => Change::Stopped,
                None if status.success() && self.may_leave.contains(&machine) => {
                    self.leaving.insert(machine);
                    Change::Stopped
                }
                None if status.code() == Some(1) && self.joining.contains(&machine) => Change::Stopped,
                None => {
                    Change::Failed(format!("{machine} exited ({status}): {}", cause(&cluster.members()[index].log())))
                }
            }));
        }
        if member.crashes > 0 || member.stopping_since.is_some_and(|since| since.elapsed() > STOP_TIMEOUT) {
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
        self.cluster.members().iter().flat_map(|it| [it.client_port(), it.peer_port()]).for_each(release_port);
    }
}

/// Returns the line of a log that most likely says why its process has exited.
fn cause(log: &str) -> &str {
    let is_cause =
        |line: &&str| ["panic", "fatal", "flag provided", "error: "].iter().any(|word| line.starts_with(word));
    let line = log.lines().find(is_cause).or(log.trim_end().lines().next_back()).unwrap_or("its log is empty");
    &line[..line.floor_char_boundary(400)]
}
