//! How a member is started: the unit of a service, and its command line.

use std::cell::{Cell, RefCell};

use detcd_core::config::CLUSTER_VERSION;
use detcd_history::operator::ClusterNumber;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;

use crate::flags;
use crate::host::kubernetes::API_ADDRESS;
use crate::host::world::{MS, World};
use crate::launch::Exit;

/// The error of a member that has lost what it had acknowledged.
pub(crate) const ROLLED_BACK: &str = "lost data that it had acknowledged";
/// The error of a member whose history conflicts with a quorum's.
pub(crate) const DIVERGED: &str = "differs from that of a quorum";
/// The error of a process that has met another one of the same member.
pub(crate) const CLONED: &str = "another process runs as this member";
pub(crate) const MARKED: &[&str] = &[ROLLED_BACK, DIVERGED, CLONED];
/// The errors of a member that joins, while its peers are down or have not applied its addition.
pub(crate) const UNREACHABLE: &str = "cannot reach any member";
pub(crate) const UNLISTED: &str = "no member has peer URLs";

/// Who has started a member, and so judges its exits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Owner {
    /// The plan of the run. The member starts once the cluster lists it, and only a fault or a removal may end it.
    #[default]
    Plan,
    /// An operator. The member may exit with the errors of its unit; otherwise it violates this checker.
    Operator(&'static str),
    /// A drill, which runs these arguments once, and judges the exit itself.
    Drill(Vec<String>),
}

/// How a member is started. A change takes effect at its next start.
#[derive(Clone, Default)]
pub(crate) struct Unit {
    pub owner: Owner,
    /// The cluster whose promises the member must keep.
    pub cluster: ClusterNumber,
    pub token: &'static str,
    /// Changes the token, but not the directory that is named after it.
    pub token_suffix: Option<u64>,
    /// The machine whose name it has, if not its own.
    pub named_after: Option<MachineId>,
    /// The machines in `--initial-cluster`.
    pub listed: Vec<MachineId>,
    /// Whether `--initial-cluster-state` is `existing`.
    pub joins: bool,
    pub forces: bool,
    pub holds_version: bool,
    pub replaces_itself: bool,
    pub adds_itself: bool,
    pub requires_all: bool,
    /// Whether it has `--statefulset`.
    pub is_pod: bool,
    /// The newest cluster version that its release supports.
    pub version: u64,
    /// It may only exit by itself with one of these texts.
    pub exits: &'static [&'static str],
    /// The pause before a restart.
    pub restart_after: Nanos,
}

impl Unit {
    pub fn new(owner: Owner, token: &'static str, listed: &[MachineId]) -> Unit {
        let listed = listed.to_vec();
        Unit { owner, token, listed, version: CLUSTER_VERSION, restart_after: 200 * MS, ..Unit::default() }
    }

    /// Returns the flags that a restore takes, too.
    pub fn identity(&self, world: &World, machine: MachineId) -> Vec<String> {
        let mut flags = flags::identity(world, machine, self.token, &self.listed);
        for token in flags.iter_mut().filter(|flag| flag.starts_with("--initial-cluster-token")) {
            token.extend(self.token_suffix.map(|number| format!("-{number}")));
        }
        let Some(name) = self.named_after else { return flags };
        let rename = |flag: String| match flag == format!("--name={machine}") {
            true => format!("--name={name}"),
            false => flag.replace(&format!("{machine}="), &format!("{name}=")),
        };
        flags.into_iter().map(rename).collect()
    }

    /// Returns all flags of the member.
    pub fn flags(&self, world: &World, machine: MachineId) -> Vec<String> {
        let mut flags = [self.identity(world, machine), flags::server(world, machine)].concat();
        flags.push(format!("--initial-cluster-state={}", if self.joins { "existing" } else { "new" }));
        flags.extend(self.forces.then(|| "--force-new-cluster".into()));
        flags.extend(self.holds_version.then(|| "--hold-cluster-version".into()));
        flags.extend(self.replaces_itself.then(|| "--auto-replace".into()));
        flags.extend(self.adds_itself.then(|| "--auto-join".into()));
        // Clients have the same CA, so only a name proves that a new member is one.
        if self.adds_itself && world.settings.has_tls && !flags.contains(&flags::peer_names(world)) {
            flags.push(flags::peer_names(world));
        }
        flags.extend(self.requires_all.then(|| "--initial-cluster-require-all".into()));
        if self.is_pod {
            flags.extend(["--statefulset=sim/m", "--kubernetes-credentials-dir=/"].map(String::from));
            flags.push("--statefulset-record=m-record".into());
            flags.push(format!("--kubernetes-api-url=http://{API_ADDRESS}"));
        }
        flags
    }

    /// Installs its release and files on `machine`, and returns the arguments of the process.
    pub fn install(&self, world: &World, machine: MachineId) -> Vec<String> {
        if let Owner::Drill(arguments) = &self.owner {
            return arguments.clone();
        }
        if self.is_pod {
            world.lock().machines[machine].volume.provision("token", b"token");
        }
        let arguments = flags::in_any_form(world, machine, self.flags(world, machine));
        let host = &mut world.lock().machines[machine];
        host.cluster = self.token;
        host.version = self.version;
        arguments
    }
}

/// A unit, from its start until it is stopped.
#[derive(Default)]
pub(crate) struct Service {
    pub unit: RefCell<Unit>,
    pub is_stopped: Cell<bool>,
    /// How its processes have ended.
    pub exits: RefCell<Vec<Exit>>,
}

impl Service {
    /// Returns how its processes have exited by themselves.
    pub fn own_exits(&self) -> Vec<String> {
        let exits = self.exits.borrow();
        exits
            .iter()
            .filter(|exit| !matches!(exit, Exit::Killed | Exit::Signalled))
            .map(|it| format!("{it:?}"))
            .collect()
    }

    pub fn count_exits(&self, text: &str) -> usize {
        self.own_exits().iter().filter(|exit| exit.contains(text)).count()
    }

    pub fn describe_last_exit(&self) -> String {
        self.own_exits().last().map(|exit| format!("; its last exit was {exit}")).unwrap_or_default()
    }
}
