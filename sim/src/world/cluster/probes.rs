//! Sends local reads to members that are not ready yet, as health checks and reconnecting clients do. The workload's
//! clients rarely hit that short window. A probe is not part of the client history.

use std::time::Duration;

use bytes::Bytes;
use detcd_core::api::{Caller, Request};
use detcd_core::proto::etcdserverpb::{self as pb, request_op};
use detcd_core::{Input, NodeStatus, Readiness};

use crate::machine::MachineId;
use crate::prng::{Domain, below, nth, permille};
use crate::tag;
use crate::world::World;
use crate::world::event::Event;

impl World<'_> {
    /// Schedules a probe if a member's new `status` begins a stage of its startup.
    pub(super) fn plan_probe(&mut self, machine: MachineId, status: &NodeStatus) {
        let process = &self.cluster[machine].process;
        let stage = |status: &NodeStatus| status.phase.takes_part().then_some(status.readiness);
        if stage(status).is_some_and(|stage| stage < Readiness::Ready) && stage(status) != stage(&process.status) {
            let draw = self.run.prng.draw(Domain::Client, &[machine.word(), self.run.now(), u64::MAX]);
            if permille(draw, self.run.plan.workload.startup_probes_permille) {
                self.run.after(1_000, Event::Probe { machine, boot: process.boot, draw: nth(draw, 0) });
            }
        }
    }

    /// A probe arrives at the incarnation `boot` of a member.
    pub(in crate::world) fn probe_arrives(&mut self, machine: MachineId, boot: u32, draw: u64) {
        let host = &mut self.cluster.hosts[machine];
        if !host.process.is_running_as(boot) {
            return;
        }
        let range = pb::RangeRequest { key: Bytes::from_static(b"health"), serializable: true, ..Default::default() };
        let request = match below(draw, 6) {
            0 => Request::Status(pb::StatusRequest::default()),
            1 => Request::Range(range),
            2 | 3 => {
                let success = vec![pb::RequestOp { request: Some(request_op::Request::RequestRange(range)) }];
                Request::Txn(pb::TxnRequest { success, ..Default::default() })
            }
            _ => Request::MemberList(pb::MemberListRequest { linearizable: false }),
        };
        let call = host.service.new_call();
        let deadline = host.clock.local(self.run.now()) + Duration::from_nanos(self.run.plan.workload.timeout_ns);
        self.run.begin(tag::CALL, Some(machine));
        self.run.record.request(&request);
        self.run.record.say(|| format!("call {call} of a startup probe"));
        self.step(machine, Input::CallBy { caller: Caller::Nobody, call, deadline, request });
    }
}
