//! How clients watch: they open a stream to one member and create watchers on it. When the stream breaks, they resume
//! on another member from the next revision.

use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_core::proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use detcd_core::watch::WatchMessage;
use prost::Message;

use super::ClientSide;
use super::watch_state::{CREDIT_BYTES, Session, Watch};
use crate::balancer::Balancer;
use crate::history::{ClientId, HistoryEvent, MS, WatcherId};
use crate::impact::Due;
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::observe::{CallerRequest, Observation};
use crate::prng::{below, nth, permille};
use crate::tag;
use crate::workload;
use crate::world::event::{Departure, Event, StreamIn, WatchTimer};

/// Watching clients are numbered from here on.
const FIRST_WATCHING_CLIENT: u32 = 1_000_000;
/// How long a client waits for its watcher to be confirmed.
const UNANSWERED_NS: u64 = 2_500 * MS;

impl ClientSide<'_, '_> {
    /// Starts a planned watch session.
    pub(in crate::world) fn open_session(&mut self, index: usize, until: u64) {
        let op = &self.run.plan.ops[index];
        let seen = &self.clients.all[op.client as usize].seen;
        let load = &self.run.plan.workload;
        // Most streams have one watcher only.
        let watches = if load.is_plain { 1 } else { 1 + below(nth(op.draw, 40), 8).saturating_sub(5) };
        let request = |n| workload::watch_create(if n == 0 { op.draw } else { nth(op.draw, 40 + n) }, load, seen);
        let watches = (0..watches).map(|n| Watch::new(request(n))).collect();
        let number = u32::try_from(op.id / 64).expect("a run has fewer operations");
        let nearest = Balancer::nearest(&self.run.plan, op.client, &Vec::from_iter(self.cluster.machines()));
        let machine = nearest.unwrap_or_else(|| self.cluster.drawn(nth(op.draw, 7)));
        let mut session = Session::new(FIRST_WATCHING_CLIENT + number, op.id, op.draw, until, machine, watches);
        session.owner = op.client;
        session.is_plain = load.is_plain;
        session.caller = self.caller_of(op);
        if let Some((machine, caller, key)) = self.stale_permission(nth(op.draw, 50)) {
            session.watches = vec![Watch::new(WatchCreateRequest { key, ..Default::default() })];
            session.machine = machine;
            session.caller = caller;
        } else if let Some((caller, request)) = self.partly_permitted_watch(nth(op.draw, 51)) {
            session.watches = vec![Watch::new(request)];
            session.caller = caller;
        }
        self.clients.sessions.push(session);
        self.open_stream(self.clients.sessions.len() - 1);
    }

    /// Opens a stream with the first watcher. The others are requested a little later.
    pub(super) fn open_stream(&mut self, session: usize) {
        let now = self.run.now();
        let state = &mut self.clients.sessions[session];
        if state.is_used_up(now) || state.wanted() == 0 {
            state.is_over = true;
            return;
        }
        state.generation += 1;
        (state.is_open, state.stream, state.is_broken) = (true, None, false);
        state.last_arrival = now;
        let (generation, until, asks_progress) = (state.generation, state.until, state.asks_progress());
        let draw = nth(state.draw, 3_000 + generation);
        self.ask_for_watcher(session, |request| StreamIn::Open(Box::new(request)));
        for n in 0..self.clients.sessions[session].wanted() {
            self.plan_timer(session, WatchTimer::Another, now + 20 * MS + below(nth(draw, n as u64), 400 * MS));
        }
        if until < u64::MAX && generation == 1 {
            // This timer ends the session, whichever stream it has by then.
            self.run.at(until, Event::Watch { session, generation: 0, timer: WatchTimer::Enough });
        }
        if self.clients.sessions[session].requires_leader {
            self.plan_timer(session, WatchTimer::CheckLeader, now);
        }
        if asks_progress {
            self.plan_timer(session, WatchTimer::AskProgress, now + 400 * MS);
        }
    }

    /// Requests the next watcher that the session needs.
    fn ask_for_watcher(&mut self, session: usize, way: impl FnOnce(WatchRequest) -> StreamIn) {
        let now = self.run.now();
        let state = &mut self.clients.sessions[session];
        let Some((watcher, create)) = state.ask(now) else { return };
        let client = ClientId(state.client);
        let machine = state.machine;
        let since = state.watches.iter().find(|it| it.watcher == Some(watcher)).and_then(|it| it.wanted_since);
        let due = Due { at: since.unwrap_or(now), planned: Some((state.op, state.owner)) };
        self.run.record.meter.assign_watcher(watcher, due);
        self.run.begin(tag::WATCH_OPEN, None);
        self.run.record.number(watcher.0);
        self.run.record.message(&create);
        self.run.record.say(|| format!("watcher {} opens at {machine}: {}", watcher.0, crate::terse::terse(&create)));
        self.run.history(&HistoryEvent::WatchOpen { watcher, client, request: create.clone() });
        self.run.observe(Observation::Asks { caller: &state.caller, what: CallerRequest::Watcher(watcher) });
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        self.say_to_member(session, way(request));
        self.plan_timer(session, WatchTimer::Unanswered, now + UNANSWERED_NS);
    }

    pub(in crate::world) fn plan_timer(&mut self, session: usize, timer: WatchTimer, at: u64) {
        let generation = self.clients.sessions[session].generation;
        self.run.at(at, Event::Watch { session, generation, timer });
    }

    /// Sends a message on the session's stream.
    fn say_to_member(&mut self, session: usize, what: StreamIn) {
        let state = &self.clients.sessions[session];
        let Session { generation, machine, owner, .. } = *state;
        if self.reaches(owner, machine) && !state.is_broken {
            let at = (self.run.now() + self.run.session_delay_ns(state, machine, 0)).max(state.last_sent + 1);
            self.clients.sessions[session].last_sent = at;
            self.run.at(at, Event::StreamIn { session, generation, machine, what });
        }
    }

    /// Delivers the end of a stream to its client.
    pub(in crate::world) fn stream_ended(&mut self, session: usize, generation: u64, from: Departure) {
        if self.cluster[from.machine].process.let_go(&from) {
            let notices = self.reaches(self.clients.sessions[session].owner, from.machine);
            self.break_stream(session, generation, notices);
        }
    }

    /// Delivers responses to a watch client.
    pub(in crate::world) fn stream_out(
        &mut self,
        session: usize,
        generation: u64,
        from: Departure,
        batch: Vec<WatchMessage>,
    ) {
        let state = &self.clients.sessions[session];
        let gone = state.generation != generation || state.is_broken || !state.is_open;
        if gone {
            return;
        }
        let host = &self.cluster[from.machine];
        if !self.reaches(state.owner, from.machine) || !host.process.let_go(&from) {
            // A stream has no gaps, so the loss of one response breaks it.
            self.break_stream(session, generation, false);
            return;
        }
        let mut bytes = 0;
        for message in batch {
            bytes += message.encoded_len() as u64;
            if self.clients.sessions[session].is_open && self.clients.sessions[session].generation == generation {
                self.receive(session, message.into_response());
            }
        }
        let state = &mut self.clients.sessions[session];
        if state.generation == generation && state.is_open {
            let reads_singly = self.run.plan.workload.watch_read_ms.is_some();
            let Some(bytes) = (if reads_singly { Some(bytes) } else { state.credit_after(bytes) }) else { return };
            let is_healed = self.run.now() >= self.run.plan.heal_at;
            let holds_ns = match self.run.plan.workload.watch_read_ms {
                _ if is_healed => 0,
                Some(span) => span.pick(nth(state.draw, 1)) * 1_000_000,
                None => below(nth(state.draw, self.run.now()), state.holds_credit_ns()),
            };
            let delay_ns = holds_ns + self.run.session_delay_ns(state, from.machine, 3);
            let what = StreamIn::Credit(bytes);
            let event = Event::StreamIn { session, generation, machine: from.machine, what };
            self.run.after(delay_ns, event);
        }
    }

    fn receive(&mut self, session: usize, response: WatchResponse) {
        if self.clients.sessions[session].discards(&response) {
            return;
        }
        let meant = self.clients.sessions[session].meant(&response);
        for (response, place) in std::iter::repeat_n(response, meant.len()).zip(meant) {
            let watch = &mut self.clients.sessions[session].watches[place];
            let watcher = watch.watcher.expect("somebody receives");
            self.run.begin(tag::WATCH_RESPONSE, None);
            // The contents of the response went into the digest when it was sent.
            self.run.record.numbers([watcher.0, response.events.len() as u64]);
            self.run.record.say(|| format!("watcher {} gets {}", watcher.0, crate::describe::watched(&response)));
            if watch.learn(&response) {
                self.run.mark(Mark::WatchResumedAcrossCompaction);
            }
            let is_canceled = response.canceled;
            let for_step = self.clients.sessions[session].step.map(|step| (step, response.clone()));
            self.run.history(&HistoryEvent::WatchReceive { watcher, response });
            if let Some((step, response)) = for_step {
                self.clients.sessions[session].watches[place].fix_start(&response);
                self.pass_to_step(step, crate::steps::Input::Watched(response));
            }
            if is_canceled {
                self.canceled(session, place);
            }
        }
    }

    /// Handles the cancellation of a watcher. The client keeps the stream if it has other watchers, and otherwise moves
    /// to another member.
    fn canceled(&mut self, session: usize, place: usize) {
        let others = self.clients.sessions[session].watches.iter().filter(|watch| watch.watcher.is_some()).count() - 1;
        if others == 0 {
            return self.end_stream_here(session, 50 * MS);
        }
        let watcher =
            self.clients.sessions[session].watches[place].lose(self.run.reference.compacted).expect("it was canceled");
        self.report_watch_end(watcher);
        self.plan_timer(session, WatchTimer::Another, self.run.now() + 50 * MS);
    }

    /// The client cancels a watcher, and soon resumes it on the same stream.
    fn cancel_watcher(&mut self, session: usize) {
        let Some((watcher, watch_id)) = self.clients.sessions[session].cancel(self.run.reference.compacted) else {
            return;
        };
        self.report_watch_end(watcher);
        let request =
            WatchRequest { request_union: Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })) };
        self.say_to_member(session, StreamIn::Request(Box::new(request)));
        self.plan_timer(session, WatchTimer::Another, self.run.now() + 50 * MS);
    }

    fn report_watch_end(&mut self, watcher: WatcherId) {
        self.run.begin(tag::WATCH_END, None);
        self.run.record.number(watcher.0);
        self.run.record.say(|| format!("watcher {} ends", watcher.0));
        self.run.history(&HistoryEvent::WatchEnd { watcher });
    }

    /// Closes the stream on the client's side. Unless the session is over, it opens a new one on another member.
    pub(super) fn end_stream_here(&mut self, session: usize, pause_ns: u64) {
        let state = &mut self.clients.sessions[session];
        if !state.is_open {
            return;
        }
        let watchers = state.end_stream(self.run.reference.compacted);
        let machine = state.machine;
        let stream = state.stream.take();
        if state.step.is_none() || self.run.now() >= self.run.plan.heal_at {
            state.machine = self.cluster.behind(machine, 1);
        }
        state.is_over |= state.wanted() == 0;
        let reopens = !state.is_over;
        for watcher in watchers {
            self.report_watch_end(watcher);
        }
        let generation = self.clients.sessions[session].generation;
        if let Some((stream, boot)) = stream {
            // If the client cannot reach the member, the member times out by itself.
            let state = &self.clients.sessions[session];
            let heard = self.reaches(state.owner, machine);
            let wait_ns = if heard { self.run.session_delay_ns(state, machine, 4) } else { 5_000 * MS };
            let what = StreamIn::Close(stream, boot);
            self.run.after(wait_ns, Event::StreamIn { session, generation, machine, what });
        }
        if reopens {
            self.plan_timer(session, WatchTimer::Reopen, self.run.now() + pause_ns);
        }
    }

    /// Breaks a stream. Its client notices at once, or after a while.
    pub(in crate::world) fn break_stream(&mut self, session: usize, generation: u64, notices: bool) {
        let state = &mut self.clients.sessions[session];
        if state.generation != generation || !state.is_open || (state.is_broken && !notices) {
            return;
        }
        state.is_broken = true;
        let draw = nth(state.draw, 1_000 + generation);
        let wait_ns = if notices { below(draw, 5 * MS) } else { 500 * MS + below(draw, 2_500 * MS) };
        self.plan_timer(session, WatchTimer::Broken, self.run.now() + wait_ns);
    }

    /// Makes all readers grant flow-control credit at once from now on.
    pub(in crate::world) fn read_freely(&mut self) {
        for session in 0..self.clients.sessions.len() {
            if self.clients.sessions[session].stream.is_some() {
                self.say_to_member(session, StreamIn::Credit(CREDIT_BYTES));
            }
        }
    }

    /// Breaks the streams of a member that clients can no longer reach. That includes those whose opening is in flight,
    /// or is deferred by a pause. Otherwise a stream could continue later with a gap.
    pub(in crate::world) fn break_streams_at(&mut self, machine: MachineId) {
        self.break_streams(|side, session| session.machine == machine && !side.cluster[machine].service.lets_pass());
    }

    /// Does the same for the streams that a partition cuts.
    pub(in crate::world) fn break_partitioned_streams(&mut self) {
        self.break_streams(|side, it| side.run.plan.topology.cuts_client(&side.cluster.network, it.owner, it.machine));
    }

    fn break_streams(&mut self, is_cut: impl Fn(&Self, &Session) -> bool) {
        let sessions = self.clients.sessions.iter().enumerate();
        let here = sessions.filter(|(_, session)| session.is_open && is_cut(self, session));
        let here: Vec<(usize, u64)> = here.map(|(place, session)| (place, session.generation)).collect();
        for (session, generation) in here {
            self.break_stream(session, generation, false);
        }
    }

    pub(in crate::world) fn watch_timer(&mut self, session: usize, generation: u64, timer: WatchTimer) {
        if timer == WatchTimer::Enough {
            self.clients.sessions[session].is_over = true;
            self.end_stream_here(session, 0);
            return;
        }
        let state = &self.clients.sessions[session];
        if state.generation != generation {
            return;
        }
        let draw = nth(state.draw, 2_000 + generation);
        match timer {
            WatchTimer::Reopen if !state.is_open => self.open_stream(session),
            WatchTimer::Another if state.is_open && !state.is_broken => {
                self.ask_for_watcher(session, |request| StreamIn::Request(Box::new(request)));
            }
            WatchTimer::Unanswered if state.is_unanswered(self.run.now(), UNANSWERED_NS) => {
                self.end_stream_here(session, below(draw, 100 * MS));
            }
            WatchTimer::CheckLeader if state.is_open => self.check_leader(session),
            WatchTimer::Broken => self.end_stream_here(session, 10 * MS + below(draw, 200 * MS)),
            WatchTimer::AskProgress if state.is_open => {
                if self.run.now() < self.run.plan.heal_at && permille(nth(nth(draw, 1), self.run.now()), 100) {
                    self.cancel_watcher(session);
                }
                let request =
                    WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) };
                self.say_to_member(session, StreamIn::Request(Box::new(request)));
                let again_ns = 300 * MS + below(nth(draw, self.run.now()), 2_000 * MS);
                self.plan_timer(session, WatchTimer::AskProgress, self.run.now() + again_ns);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{M1, M2};
    use crate::options::RunOptions;
    use crate::scenario::Scenario;
    use crate::world::World;

    /// A stream whose opening waits at a paused member would otherwise continue without what was sent during the cut.
    #[test]
    fn a_cut_breaks_the_streams_that_are_on_their_way_too() {
        let scenario = Scenario::parse("cut.toml", "name = \"cut\"\nwhy = \"cuts\"\nnodes = 3\n").expect("it is one");
        let mut world = World::new(&scenario, 1, &RunOptions::default(), None);
        let watches = || vec![Watch::new(Default::default())];
        world.clients.sessions = [M1, M2, M1].map(|machine| Session::new(1, 7, 0, u64::MAX, machine, watches())).into();
        for open in [0, 1] {
            world.clients.sessions[open].is_open = true;
        }
        assert!(world.cluster[M1].service.streams.is_empty(), "the member has not heard of it");
        world.cluster[M1].service.cut();
        world.client_side().break_streams_at(M1);
        assert_eq!([0, 1, 2].map(|place: usize| world.clients.sessions[place].is_broken), [true, false, false]);
    }
}
