//! The previous release's node, behind the interface that the simulator drives.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use detcd_core::effect::HashWork;
use detcd_core::types::HashId;
use detcd_core::{Effect, Input, Instant, Listing, NodeConfig, NodeStatus, Outputs, StoreView, Wakeup};
use detcd_sim::release::Core;

use crate::convert::Convert;
use crate::mirror::Mirror;
use crate::value_files::Adapter;

struct PreviousNode {
    node: previous::Node,
    outputs: previous::Outputs,
    mirror: Mirror,
    /// The results of hash requests, until the simulator delivers them.
    hashes: BTreeMap<HashId, previous::Input>,
    /// The completions of background jobs, and when they ran. The simulator can schedule only today's jobs, so each
    /// completion takes the place of a wakeup. The checkers need it to be a step of its own.
    completions: VecDeque<(Instant, previous::Input)>,
}

/// Opens a node of the previous release.
pub(crate) fn open(config: NodeConfig, listing: Listing, now: Instant, out: &mut Outputs) -> Box<dyn Core> {
    let value_disk = config.value_disk.clone();
    // Recordings store the configuration as JSON, so its field names are stable. Unknown ones are ignored.
    let json = serde_json::to_value(NodeConfig { notes_entries: true, ..config }).expect("a configuration is JSON");
    let mut config: previous::NodeConfig =
        serde_json::from_value(json).expect("today's configuration has all fields of the previous one");
    if let Some(disk) = value_disk {
        config.value_disk = Some(Arc::new(Adapter(disk)));
    }
    let mut outputs = previous::Outputs::default();
    let node = previous::Node::open(config, previous::Listing { files: listing.files }, now.convert(), &mut outputs);
    let mut node = PreviousNode {
        node,
        outputs,
        mirror: Mirror::default(),
        hashes: BTreeMap::new(),
        completions: VecDeque::new(),
    };
    node.take_outputs(now, out);
    Box::new(node)
}

impl PreviousNode {
    fn take_outputs(&mut self, now: Instant, out: &mut Outputs) {
        let previous::Outputs { effects, jobs, notes, .. } = std::mem::take(&mut self.outputs);
        for job in jobs {
            self.completions.extend(job.completion().map(|input| (now, input)));
            job.run();
        }
        notes.into_iter().for_each(|note| self.mirror.follow(note.convert(), &mut out.notes));
        self.mirror.catch_up(self.node.view());
        out.effects.extend(effects.into_iter().filter_map(|effect| self.effect(effect)));
    }

    /// Converts an effect. Reads and hashes are executed here, by the previous release's code. Their views are
    /// immutable, so executing them early does not change the result.
    fn effect(&mut self, effect: previous::Effect) -> Option<Effect> {
        use previous::Effect as Previous;
        Some(match effect {
            Previous::Send { to, kind, frame } => Effect::Send { to: to.convert(), kind, frame },
            Previous::Reply { call, result } => Effect::Reply { call: call.convert(), result: result.convert() },
            Previous::Read { call, request, view, header } => {
                let result = previous::api::read::execute(&view, &request, header).convert();
                Effect::Reply { call: call.convert(), result }
            }
            Previous::Push { stream, batch } => Effect::Push { stream: stream.convert(), batch: batch.convert() },
            Previous::EndStream { stream, status } => {
                Effect::EndStream { stream: stream.convert(), status: status.convert() }
            }
            Previous::Disk { op, action } => Effect::Disk { op: op.convert(), action: action.convert() },
            Previous::Hash(work) => {
                let id = work.id.convert();
                self.hashes.insert(id, work.execute());
                Effect::Hash(HashWork { id, view: StoreView::default(), revision: 1 })
            }
            Previous::Discard(_) => return None,
            Previous::Stopped => Effect::Stopped,
            Previous::Halt(reason) => Effect::Halt(reason.convert()),
        })
    }
}

impl Core for PreviousNode {
    fn step(&mut self, now: Instant, input: Input, out: &mut Outputs) {
        let input = match input {
            Input::Hashed { id, .. } => self.hashes.remove(&id).expect("the node has requested this hash"),
            Input::Wakeup if let Some((_, completion)) = self.completions.pop_front() => completion,
            other => other.convert(),
        };
        self.node.step(now.convert(), input, &mut self.outputs);
        self.take_outputs(now, out);
    }

    fn next_wakeup(&self) -> Wakeup {
        if let Some(&(at, _)) = self.completions.front() {
            return Wakeup { at, why: "a background job is done" };
        }
        let previous::Wakeup { at, why } = self.node.next_wakeup();
        Wakeup { at: at.convert(), why }
    }

    fn view(&self) -> StoreView {
        self.mirror.view()
    }

    fn status(&self) -> NodeStatus {
        self.node.status().convert()
    }
}
