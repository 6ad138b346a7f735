//! Runs the tasks of one group. Each of a connection's `outstanding` actors picks a task by weight,
//! and sends each step as soon as the one before is answered. `check` verifies the responses.
//!
//! A request that is lost with its connection is sent again once the session has resumed, so its
//! latency includes the outage. A task is abandoned if its session expires.

mod check;
mod event_times;
mod own_tree;

use super::op_sender::{Filler, OpSender, SentOps, op_type};
use super::watch_tracker::{WatchRequest, WatchTracker};
use super::{ConnectionHandle, Ledger, Workload};
use crate::content::XorShiftRng;
use crate::description::{StepSpec, TaskSpec};
use crate::group::{GroupSpec, WatchKind, WatchSpec};
use crate::meter::Meter;
use crate::operation::{OpTiming, Reply};
use crate::spec::WorkloadSpec;
use crate::stats::Op;
use crate::template::{Choice, Scope};
use crate::trace::TraceOp;
use event_times::{EventTimes, WriteLog};
use falconer_wire::response::WatchEvent;
use own_tree::OwnTree;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// A group's `start` and `end` are its first tasks. They have no weight.
const START: usize = 0;
const END: usize = 1;

#[derive(Clone, Copy)]
pub(crate) enum TaskSent {
    /// The number is the index of the actor.
    Step(SentOps),
    Watch(WatchRequest),
}

impl From<SentOps> for TaskSent {
    fn from(sent: SentOps) -> TaskSent {
        TaskSent::Step(sent)
    }
}

type Handle<'a> = ConnectionHandle<'a, TaskSent>;

/// What the workers of all groups share.
pub(crate) struct TasksShared {
    root: String,
    spec: WorkloadSpec,
    seed: u64,
    filler: Filler,
    /// Present if a group has watches.
    writes: Option<WriteLog>,
}

impl TasksShared {
    pub(crate) fn new(root: String, spec: &WorkloadSpec, seed: u64) -> Arc<TasksShared> {
        let has_watches = spec.group.iter().any(|group| !group.watch.is_empty());
        Arc::new(TasksShared {
            root,
            spec: spec.clone(),
            seed,
            filler: Filler::new(spec.data_bytes_max()),
            writes: has_watches.then(WriteLog::default),
        })
    }
}

#[derive(Clone, Copy, PartialEq, Default)]
enum ActorState {
    #[default]
    Idle,
    InFlight,
    /// Its request was lost with the connection.
    Lost,
    /// Holds the end of the pause.
    Paused(u64),
}

#[derive(Default)]
struct Actor {
    state: ActorState,
    scope: Scope,
    task: usize,
    step: usize,
    /// The number of completed runs of each task.
    runs: Vec<u64>,
    /// The start of the task, moved forward by each pause.
    task_timing: OpTiming,
    step_timing: OpTiming,
    /// The operations of the current step.
    ops: Vec<TraceOp>,
    /// Present while no other actor touches its nodes, and all of its writes have a known outcome.
    tree: Option<OwnTree>,
    /// A write may have been applied twice, or its ephemeral nodes have gone with a session.
    is_uncertain: bool,
}

impl Actor {
    /// Sets the operations of a step. Returns `None` if it needs the result of one that failed.
    fn prepare(
        &mut self,
        step: &StepSpec,
        spec: &WorkloadSpec,
        rng: &mut XorShiftRng,
    ) -> Option<()> {
        self.ops.resize_with(step.ops().len(), TraceOp::default);
        for (op, step) in self.ops.iter_mut().zip(step.ops()) {
            let mut choose = |choice: &Choice| match choice.zipf {
                Some(exponent) => rng.zipf(choice.count, exponent),
                None => rng.below(choice.count),
            };
            let path = std::mem::take(&mut op.path);
            *op = TraceOp { path, ..step.op() };
            step.path
                .as_ref()?
                .fill(&mut op.path, &mut self.scope, &mut choose)?;
            if let Some(version) = &step.version {
                let mut text = String::new();
                version.fill(&mut text, &mut self.scope, &mut choose)?;
                op.if_version = Some(text.parse().unwrap_or(i32::MAX));
            }
            op.size = step.size.as_ref().unwrap_or(&spec.size).of(rng.draw(), 0) as u32;
            op.label = self.tree.as_ref().map_or(0, |_| self.scope.run as u32);
        }
        Some(())
    }
}

/// One worker's part of a group.
pub(crate) struct Tasks {
    shared: Arc<TasksShared>,
    tasks: Vec<TaskSpec>,
    weights: u32,
    actors: Vec<Actor>,
    actors_each: usize,
    /// By connection, its actors that have no task.
    idle: Vec<VecDeque<usize>>,
    /// The end of each pause, and its actor.
    pauses: BinaryHeap<Reverse<(u64, usize)>>,
    tracker: WatchTracker,
    checks_events: bool,
    /// Whether the data of a write depends on the run of its task.
    has_labels: bool,
    event_times: EventTimes,
    has_load_started: bool,
    sender: OpSender,
    rng: XorShiftRng,
    path: String,
}

impl Tasks {
    /// `actors` are the numbers of this worker's actors.
    pub(crate) fn new(shared: Arc<TasksShared>, group: &GroupSpec, actors: Range<u32>) -> Tasks {
        let unweighted = |steps: &Vec<StepSpec>| TaskSpec {
            name: None,
            weight: 0,
            steps: steps.clone(),
        };
        let mut tasks = vec![unweighted(&group.start), unweighted(&group.end)];
        tasks.extend(group.task.clone());
        let own_directory = own_tree::own_directory(&shared.spec);
        let actor = |number| Actor {
            scope: Scope::of(number),
            runs: vec![0; tasks.len()],
            tree: own_directory
                .as_ref()
                .map(|top| OwnTree::new(&shared.spec, top, number)),
            ..Actor::default()
        };
        let mut rng = XorShiftRng::new(shared.seed ^ u64::from(actors.start) << 32);
        let actors_each = group.outstanding as usize;
        let first_actors = actors.clone().step_by(actors_each);
        let watches = |actor| choose_watches(&group.watch, &shared.root, actor, &mut rng);
        Tasks {
            tracker: WatchTracker::new(first_actors.map(watches).collect()),
            checks_events: shared.spec.checks_events(),
            has_labels: own_directory.is_some(),
            idle: vec![VecDeque::new(); actors.len() / actors_each],
            actors: actors.map(actor).collect(),
            actors_each,
            tasks,
            weights: group.weights() as u32,
            pauses: BinaryHeap::new(),
            event_times: EventTimes::default(),
            has_load_started: false,
            sender: OpSender::new(shared.filler.clone()),
            rng,
            path: String::new(),
            shared,
        }
    }

    fn actors_of(&self, connection: usize) -> Range<usize> {
        connection * self.actors_each..(connection + 1) * self.actors_each
    }

    /// Starts a task that the connection already counts as running.
    fn begin(&mut self, handle: &mut Handle<'_>, index: usize, task: usize, timing: OpTiming) {
        let actor = &mut self.actors[index];
        actor.task = task;
        actor.step = 0;
        actor.task_timing = timing;
        actor.scope.begin_run(actor.runs[task]);
        self.proceed(handle, index);
    }

    /// Makes every actor of the connection drop what it does, and run `task`.
    fn begin_for_all(&mut self, handle: &mut Handle<'_>, task: usize) {
        self.idle[handle.index].clear();
        for index in self.actors_of(handle.index) {
            *handle.running += 1;
            self.begin(handle, index, task, OpTiming::at(handle.now_ns));
        }
    }

    /// Performs the actor's current step, or completes its task.
    fn proceed(&mut self, handle: &mut Handle<'_>, index: usize) {
        let actor = &mut self.actors[index];
        while let Some(step) = self.tasks[actor.task].steps.get(actor.step) {
            // Every step is as late as its task was, or a stall would show only in first steps.
            let delay_ns = actor.task_timing.begun_ns - actor.task_timing.due_ns;
            actor.step_timing = OpTiming {
                due_ns: handle.now_ns - delay_ns,
                begun_ns: handle.now_ns,
            };
            if let Some(ms) = &step.ms {
                let end_ns = handle.now_ns + ms.of(self.rng.draw(), 0) as u64 * 1_000_000;
                actor.state = ActorState::Paused(end_ns);
                return self.pauses.push(Reverse((end_ns, index)));
            }
            if actor
                .prepare(step, &self.shared.spec, &mut self.rng)
                .is_some()
            {
                return self.send(handle, index);
            }
            actor.step += 1;
        }
        actor.runs[actor.task] += 1;
        self.complete(handle, index);
    }

    fn send(&mut self, handle: &mut Handle<'_>, index: usize) {
        let actor = &mut self.actors[index];
        actor.state = ActorState::InFlight;
        let form = self.tasks[actor.task].steps[actor.step].form();
        self.sender.send(
            handle,
            (form, &actor.ops),
            (index as u32, actor.step_timing),
            |op, out| out.extend([&*self.shared.root, &op.path]),
        );
    }

    fn complete(&mut self, handle: &mut Handle<'_>, index: usize) {
        let actor = &self.actors[index];
        if let Some(name) = &self.tasks[actor.task].name {
            handle
                .meter
                .task_done(name, actor.task_timing, handle.now_ns);
        }
        self.release(handle, index);
    }

    /// Ends a task after an allowed error. Under its own name, it would pass for work that was done.
    fn abort(&mut self, handle: &mut Handle<'_>, index: usize) {
        let actor = &self.actors[index];
        if let Some(name) = &self.tasks[actor.task].name {
            let name = format!("{name}-aborted");
            handle
                .meter
                .task_done(&name, actor.task_timing, handle.now_ns);
        }
        self.release(handle, index);
    }

    fn release(&mut self, handle: &mut Handle<'_>, index: usize) {
        self.actors[index].state = ActorState::Idle;
        self.idle[handle.index].push_back(index);
        *handle.running -= 1;
    }

    fn on_step(&mut self, handle: &mut Handle<'_>, reply: &Reply<'_, SentOps>) {
        let index = reply.context.1 as usize;
        let goes_on = match self.check(handle, reply) {
            Ok(goes_on) => goes_on,
            Err(violation) => {
                handle.meter.violation(violation);
                return self.release(handle, index);
            }
        };
        let actor = &mut self.actors[index];
        let op = op_type(self.tasks[actor.task].steps[actor.step].form(), &actor.ops);
        handle
            .meter
            .done(op, handle.server, reply.timing, handle.now_ns);
        if goes_on {
            actor.step += 1;
            self.proceed(handle, index);
        } else {
            self.abort(handle, index);
        }
    }

    fn send_watch_requests(
        &self,
        handle: &mut Handle<'_>,
        requests: impl IntoIterator<Item = WatchRequest>,
    ) {
        for request in requests {
            self.tracker
                .send_request(handle, request, TaskSent::Watch(request));
        }
    }
}

/// Returns the watches of one connection: consecutive paths, from a random one on.
fn choose_watches(
    specs: &[WatchSpec],
    root: &str,
    actor: u32,
    rng: &mut XorShiftRng,
) -> Vec<(WatchKind, usize, String)> {
    let mut watches = Vec::new();
    for spec in specs {
        let first = u64::from(rng.draw());
        for index in first..first + spec.count() {
            let path = spec
                .path
                .combination(actor, index)
                .expect("it was validated");
            watches.push((spec.kind, 0, format!("{root}{path}")));
        }
    }
    watches
}

impl Workload for Tasks {
    type Sent = TaskSent;

    fn opened(&mut self, handle: &mut Handle<'_>) {
        let is_resumed = handle.session.is_resumed();
        let requests = self.tracker.opened(handle.index, is_resumed);
        self.send_watch_requests(handle, requests);
        if self.has_load_started {
            self.start_load(handle);
        }
        if !is_resumed {
            return self.begin_for_all(handle, START);
        }
        for index in self.actors_of(handle.index) {
            match self.actors[index].state {
                ActorState::Idle | ActorState::InFlight => continue,
                ActorState::Lost => self.send(handle, index),
                ActorState::Paused(end_ns) => self.pauses.push(Reverse((end_ns, index))),
            }
            *handle.running += 1;
        }
    }

    fn is_ready(&self) -> bool {
        self.idle.iter().all(|idle| idle.len() == self.actors_each)
    }

    /// The watches wait for the load, because they would otherwise fire at the `start` of every
    /// other client.
    fn start_load(&mut self, handle: &mut Handle<'_>) {
        self.has_load_started = true;
        if handle.session.is_open() {
            self.send_watch_requests(handle, self.tracker.unset(handle.index));
        }
    }

    fn issue(&mut self, handle: &mut Handle<'_>, timing: OpTiming) -> bool {
        if self.weights == 0 {
            return false;
        }
        let index = self.idle[handle.index]
            .pop_front()
            .expect("a connection has an actor for each task that it may run");
        let task = self
            .rng
            .weighted(self.weights, self.tasks.iter().map(|task| task.weight));
        self.begin(handle, index, task, timing);
        true
    }

    fn reply(&mut self, handle: &mut Handle<'_>, reply: &Reply<'_, TaskSent>) {
        match reply.context {
            TaskSent::Step(sent) => self.on_step(handle, &reply.with_context(sent)),
            TaskSent::Watch(request) => {
                let result = self.check_watch(handle, &reply.with_context(request));
                handle.ended(
                    result.clone().unwrap_or(Op::Watch),
                    reply.timing,
                    result.map(drop),
                );
            }
        }
    }

    fn event(&mut self, handle: &mut Handle<'_>, event: &WatchEvent<'_>, zxid: i64) {
        let fired = match self
            .tracker
            .on_event(handle.index, event, handle.session.is_resumed())
        {
            Ok(fired) => fired,
            Err(violation) if self.checks_events => return handle.meter.violation(violation),
            Err(_) => return,
        };
        if let Some(writes) = self.shared.writes.as_ref().filter(|_| !fired.is_empty()) {
            let is_one_shot = fired.iter().any(|fired| fired.renewal.is_some());
            let path = &event.path[self.shared.root.len()..];
            self.event_times
                .add(handle, (event.kind, path, zxid), is_one_shot);
            self.event_times
                .record_settled(writes, handle.meter, handle.now_ns);
        }
        // A closing session sends no more requests.
        if handle.session.is_open() {
            self.send_watch_requests(handle, fired.iter().filter_map(|fired| fired.renewal));
        }
    }

    fn next_wake(&self) -> Option<(u64, usize)> {
        let Reverse((end_ns, index)) = self.pauses.peek()?;
        Some((*end_ns, index / self.actors_each))
    }

    fn wake(&mut self, handle: &mut Handle<'_>) {
        let Reverse((end_ns, index)) = self.pauses.pop().expect("`next_wake` named it");
        let actor = &mut self.actors[index];
        // `opened` restarts the pause of a connection that is down, and ends that of an expired one.
        if actor.state != ActorState::Paused(end_ns) || !handle.session.is_open() {
            return;
        }
        let paused_ns = handle.now_ns.min(end_ns) - actor.step_timing.begun_ns;
        actor.task_timing.due_ns += paused_ns;
        actor.task_timing.begun_ns += paused_ns;
        actor.step += 1;
        self.proceed(handle, index);
    }

    fn lost(&mut self, _index: usize, sent: TaskSent) {
        if let TaskSent::Step((_, index)) = sent {
            let actor = &mut self.actors[index as usize];
            actor.state = ActorState::Lost;
            if actor.ops.iter().any(|op| op.kind.is_write()) {
                actor.is_uncertain = true;
                actor.tree = None;
            }
        }
    }

    fn expired(&mut self, index: usize) {
        for index in self.actors_of(index) {
            self.actors[index].is_uncertain = true;
            self.actors[index].tree = None;
        }
    }

    fn drain_checks(&mut self, handle: &mut Handle<'_>) -> bool {
        if let Some(requests) = self.tracker.drain_checks(handle.index) {
            self.send_watch_requests(handle, requests);
            self.begin_for_all(handle, END);
        }
        *handle.running == 0
    }

    fn finish(&mut self, meter: &mut Meter) {
        if let Some(writes) = &self.shared.writes {
            self.event_times.record_settled(writes, meter, u64::MAX);
        }
    }

    fn ledger(self) -> Ledger {
        let mut ledger = Ledger::default();
        for tree in self.actors.iter().filter_map(|actor| actor.tree.as_ref()) {
            tree.add_to(&mut ledger, &self.shared.root);
        }
        ledger
    }
}
