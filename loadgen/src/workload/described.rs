//! Runs the tasks of a described workload. Each of a connection's `outstanding` actors picks a task
//! by weight and sends its steps in order.
//!
//! Checks result codes, created paths and data. Actors may share nodes, so versions, child lists
//! and watch events are not predicted.

use super::op_sender::{Filler, OpSender, SentOps, op_type, results};
use super::{ConnectionHandle, Ledger, Workload};
use crate::content::{SizeDistribution, XorShiftRng};
use crate::description::{StepSpec, TaskSpec};
use crate::operation::{OpTiming, Reply};
use crate::spec::WorkloadSpec;
use crate::stats::{Violation, ViolationKind};
use crate::template::{Placeholder, Template, Value};
use crate::trace::{TraceOp, split_sequence};
use falconer_wire::code::Code;
use falconer_wire::response::{Response, WatchEvent};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

#[derive(Default)]
struct Actor {
    number: u32,
    task: usize,
    step: usize,
    /// The number of completed runs of each task.
    runs: Vec<u64>,
    saved: BTreeMap<String, String>,
    /// The operations in flight.
    ops: Vec<TraceOp>,
}

impl Actor {
    fn fill(&self, template: &Template, rng: &mut XorShiftRng) -> String {
        let mut text = String::new();
        template.fill(&mut text, |placeholder| match placeholder {
            Placeholder::Actor => Value::Number(self.number.into()),
            Placeholder::Run(offset) => Value::Number(self.runs[self.task] + u64::from(*offset)),
            Placeholder::Range(first, last) => {
                Value::Number((first + rng.below(last - first + 1)).into())
            }
            Placeholder::Saved(name) => Value::Text(&self.saved[name]),
        });
        text
    }
}

pub(crate) struct Described {
    root: String,
    tasks: Vec<TaskSpec>,
    size: SizeDistribution,
    actors: Vec<Actor>,
    /// By connection, its actors that have no request in flight.
    idle: Vec<VecDeque<u32>>,
    sender: OpSender,
    rng: XorShiftRng,
}

impl Described {
    /// `connections` are the numbers of this worker's connections.
    pub(crate) fn new(
        root: String,
        spec: &WorkloadSpec,
        connections: Range<u32>,
        filler: Filler,
        seed: u64,
    ) -> Described {
        let each = spec.outstanding;
        let actor = |number| Actor {
            number,
            runs: vec![0; spec.task.len()],
            ..Actor::default()
        };
        Described {
            root,
            tasks: spec.task.clone(),
            size: spec.size.clone(),
            actors: (connections.start * each..connections.end * each)
                .map(actor)
                .collect(),
            idle: (0..connections.len() as u32)
                .map(|index| (index * each..(index + 1) * each).collect())
                .collect(),
            sender: OpSender::new(filler),
            rng: XorShiftRng::new(seed ^ u64::from(connections.start) << 32),
        }
    }

    fn pick_task(&mut self) -> usize {
        let mut point = self
            .rng
            .below(self.tasks.iter().map(|task| task.weight).sum());
        let is_hit = |task: &TaskSpec| {
            point
                .checked_sub(task.weight)
                .map(|rest| point = rest)
                .is_none()
        };
        self.tasks
            .iter()
            .position(is_hit)
            .expect("the point is below the sum of the weights")
    }
}

/// Checks a response, and saves paths. Returns false after an error that the step allows.
fn check(
    (actor, step): (&mut Actor, &StepSpec),
    (root, filler): (&str, &Filler),
    handle: &mut ConnectionHandle<'_, SentOps>,
    reply: &Reply<'_, SentOps>,
) -> Result<bool, Violation> {
    let results = results(reply, &actor.ops)?;
    if let Some((op, (code, _))) = actor
        .ops
        .iter()
        .zip(&results)
        .find(|(_, (code, _))| *code != Code::OK)
    {
        return if step.allows(*code) {
            Ok(false)
        } else {
            Err(handle.bad_code(&op.to_string(), *code))
        };
    }
    for ((op, spec), (_, response)) in actor.ops.iter().zip(step.ops()).zip(&results) {
        let mut path = op.path.as_str();
        match response {
            Response::Path(created) if op.kind.is_create() => {
                path = created.strip_prefix(root).unwrap_or_default();
                if Some(op.path.as_str())
                    != if op.sequential {
                        split_sequence(path).map(|(stem, _)| stem)
                    } else {
                        Some(path)
                    }
                {
                    return Err(Violation::new(
                        ViolationKind::Path,
                        format!("{op}: created {created}"),
                    ));
                }
            }
            Response::Data(data, stat)
                if data.unwrap_or_default()
                    != filler.data(path, stat.data_length as u32 as usize) =>
            {
                return Err(Violation::new(
                    ViolationKind::Data,
                    format!("{op}: other data than was written"),
                ));
            }
            _ => {}
        }
        actor
            .saved
            .extend(spec.save.clone().map(|name| (name, path.into())));
    }
    Ok(true)
}

impl Workload for Described {
    type Sent = SentOps;

    fn issue(&mut self, handle: &mut ConnectionHandle<'_, SentOps>, timing: OpTiming) -> bool {
        let index = self.idle[handle.index]
            .pop_front()
            .expect("a connection has an actor for each request in flight");
        if self.actors[index as usize].step == 0 {
            self.actors[index as usize].task = self.pick_task();
        }
        let actor = &mut self.actors[index as usize];
        let rng = &mut self.rng;
        let step = &self.tasks[actor.task].steps[actor.step];
        let op = |spec: &StepSpec| TraceOp {
            path: actor.fill(spec.path.as_ref().expect("the step was validated"), rng),
            size: spec.size.as_ref().unwrap_or(&self.size).of(rng.draw(), 0) as u32,
            if_version: spec
                .version
                .as_ref()
                .map(|version| actor.fill(version, rng).parse().unwrap_or(i32::MAX)),
            ..spec.op()
        };
        actor.ops = step.ops().iter().map(op).collect();
        self.sender.send(
            handle,
            (step.form(), &actor.ops),
            (index, timing),
            |op, out| out.extend([&*self.root, &op.path]),
        );
        true
    }

    fn reply(&mut self, handle: &mut ConnectionHandle<'_, SentOps>, reply: &Reply<'_, SentOps>) {
        let actor = &mut self.actors[reply.context.1 as usize];
        let steps = &self.tasks[actor.task].steps;
        let step = &steps[actor.step];
        let result = check(
            (actor, step),
            (&self.root, &self.sender.filler),
            handle,
            reply,
        );
        actor.step = if result == Ok(true) {
            actor.step + 1
        } else {
            0
        };
        if actor.step == steps.len() {
            actor.runs[actor.task] += 1;
            actor.step = 0;
        }
        handle.ended(
            op_type(step.form(), &actor.ops),
            reply.timing,
            result.map(drop),
        );
        self.idle[handle.index].push_back(reply.context.1);
    }

    fn event(&mut self, _handle: &mut ConnectionHandle<'_, SentOps>, _event: &WatchEvent<'_>) {}

    fn ledger(self) -> Ledger {
        Ledger::default()
    }
}
