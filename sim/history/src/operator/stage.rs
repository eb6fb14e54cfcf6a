//! Lets the interpreter of steps drive the operator.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

use detcd_core::NodeConfig;
use detcd_sim::check::Violation;
use detcd_sim::faults::{Episode, Strike};
use detcd_sim::history::{MS, Nanos};
use detcd_sim::impact::StepResult;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::FaultSpec;
use detcd_sim::steps::{Call, HostStage, Input, Interpreter, Listed, Next, Operation, Stage, Watch};

use super::{Hosts, Operator};

const POLL_INTERVAL_MAX: Nanos = 1_000 * MS;
const VALIDATED: &str = "validated: an operator has no such step";

/// What a step has received, after its index.
type Received = Result<(usize, Input), Violation>;

struct Performance<'a, H: Hosts> {
    operator: &'a Operator<H>,
    /// The calls and operations in progress.
    pending: Vec<Pin<Box<dyn Future<Output = Received> + 'a>>>,
}

pub(super) async fn interpret<H: Hosts>(operator: &Operator<H>, mut steps: Interpreter) -> Result<(), Violation> {
    let mut stage = Performance { operator, pending: Vec::new() };
    steps.begin_for_operator(operator.hosts.now());
    loop {
        let now = operator.hosts.now();
        match steps.poll(now, &mut stage) {
            Next::WakeAt(at) => {
                if let Some((step, input)) = stage.receive(POLL_INTERVAL_MAX.min(at - now)).await.transpose()? {
                    steps.receive(step, input);
                }
            }
            Next::Heal => return Ok(()),
            Next::Fail(violation) => return Err(*violation),
        }
    }
}

impl<H: Hosts> Performance<'_, H> {
    /// Waits until a call or an operation ends, or the time is up.
    async fn receive(&mut self, time: Nanos) -> Option<Received> {
        let mut timeout = pin!(self.operator.hosts.sleep(time));
        poll_fn(|context| {
            for index in 0..self.pending.len() {
                if let Poll::Ready(received) = self.pending[index].as_mut().poll(context) {
                    drop(self.pending.remove(index));
                    return Poll::Ready(Some(received));
                }
            }
            timeout.as_mut().poll(context).map(|()| None)
        })
        .await
    }
}

impl<H: Hosts> Stage for Performance<'_, H> {
    fn members(&self) -> Vec<Listed> {
        let ids = self.operator.ids.borrow();
        ids.by_machine().map(|(machine, id)| Listed { machine, id: *id, is_learner: false }).collect()
    }

    fn leader(&self) -> Option<MachineId> {
        self.operator.hosts.leader()
    }

    fn is_running(&self, machine: MachineId) -> bool {
        self.operator.hosts.is_running(machine)
    }

    fn peer_url(&self, machine: MachineId) -> String {
        self.operator.hosts.peer_url(machine)
    }

    fn strikes(&self) -> Vec<Strike> {
        Vec::new()
    }

    fn send(&mut self, Call { step, machine, request, is_probe: _ }: Call) {
        let hosts = &self.operator.hosts;
        self.pending.push(Box::pin(async move { Ok((step, Input::Reply(hosts.call(machine, request).await))) }));
    }

    fn configure(&mut self, machine: MachineId, config: &NodeConfig) {
        self.operator.hosts.configure(machine, config);
    }

    fn report(&mut self, result: StepResult) {
        self.operator.hosts.report(result);
    }

    fn hosts(&mut self) -> Option<&mut dyn HostStage> {
        Some(self)
    }

    fn watch(&mut self, _: usize, _: MachineId, _: Watch) {
        unreachable!("{VALIDATED}")
    }

    fn inject(&mut self, _: &FaultSpec, _: Episode) -> Result<Vec<MachineId>, String> {
        unreachable!("{VALIDATED}")
    }

    fn end_strike(&mut self, _: usize) {
        unreachable!("{VALIDATED}")
    }

    fn join(&mut self, _: MachineId) {
        unreachable!("{VALIDATED}")
    }

    fn set_rate(&mut self, _: u64) {
        unreachable!("{VALIDATED}")
    }
}

impl<H: Hosts> HostStage for Performance<'_, H> {
    fn is_started(&self, host: MachineId) -> bool {
        self.operator.ledger.borrow().start_of(host).is_some()
    }

    fn has_taken_write(&self, host: MachineId, since: Nanos) -> bool {
        self.operator.ledger.borrow().serves(host, since)
    }

    fn operate(&mut self, step: usize, operation: Operation) {
        let operator = self.operator;
        self.pending.push(Box::pin(async move {
            Ok((step, Input::Operated(operator.operate(&operation, Some(step)).await?)))
        }));
    }
}
