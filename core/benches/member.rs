//! A single-member cluster for benchmarks, on a fake disk that completes every operation and stores nothing.

use std::collections::VecDeque;

use detcd_core::api::{Request, Response, Status};
use detcd_core::types::{CallId, ClusterId, NodeId};
use detcd_core::{DiskReply, Effect, Input, Instant, Listing, Member, Node, NodeConfig, Outputs, Role};

/// The request timeout, on the member's clock.
const TIMEOUT_MS: u64 = 60_000;

/// A single-member cluster and its queue of inputs.
pub struct Single {
    node: Node,
    now_ms: u64,
    inbox: VecDeque<Input>,
    out: Outputs,
    calls: u64,
    answer: Option<(CallId, Result<Response, Status>)>,
}

impl Single {
    /// Returns a member that has elected itself.
    pub fn leading() -> Single {
        let id = NodeId(1);
        let member = Member { id, name: "m1".to_owned(), peer_urls: vec!["http://m1:2380".to_owned()] };
        let config = NodeConfig::with_etcd_defaults(ClusterId(1), id, vec![member], 1);
        let mut out = Outputs::default();
        let node = Node::open(config, Listing::default(), Instant::from_millis(0), &mut out);
        let mut single = Single { node, now_ms: 0, inbox: VecDeque::new(), out, calls: 0, answer: None };
        single.perform();
        single.settle();
        while single.node.status().role != Role::Leader {
            assert!(single.now_ms < TIMEOUT_MS, "a member that is alone leads soon");
            single.pass_ms(10);
        }
        // Let the new leader write its initial entries.
        single.pass_ms(100);
        single
    }

    /// Sends a request and returns the response.
    pub fn ask(&mut self, request: Request) -> Response {
        self.calls += 1;
        let call = CallId(self.calls);
        let deadline = Instant::from_millis(self.now_ms + TIMEOUT_MS);
        self.inbox.push_back(Input::Call { call, deadline, request });
        self.settle();
        for _ in 0..TIMEOUT_MS {
            if let Some((answered, answer)) = self.answer.take() {
                assert_eq!(answered, call, "one call at a time");
                return answer.expect("nothing refuses it");
            }
            self.pass_ms(1);
        }
        panic!("no answer to call {call}");
    }

    fn pass_ms(&mut self, ms: u64) {
        self.now_ms += ms;
        while self.node.next_wakeup().at <= Instant::from_millis(self.now_ms) {
            self.inbox.push_back(Input::Wakeup);
            self.settle();
        }
    }

    /// Steps the member until its input queue is empty.
    fn settle(&mut self) {
        while let Some(input) = self.inbox.pop_front() {
            self.node.step(Instant::from_millis(self.now_ms), input, &mut self.out);
            self.perform();
        }
    }

    fn perform(&mut self) {
        self.out.notes.clear();
        for effect in self.out.effects.drain(..) {
            match effect {
                Effect::Disk { op, .. } => {
                    self.inbox.push_back(Input::DiskDone { op, result: Ok(DiskReply::Done) });
                }
                Effect::Reply { call, result } => self.answer = Some((call, result)),
                Effect::Discard(_) => {}
                other => panic!("a member that is alone does not need {other:?}"),
            }
        }
    }
}
