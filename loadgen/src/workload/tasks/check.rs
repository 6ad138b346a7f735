//! Verifies the responses to tasks: result codes, created paths, data and watch events. Actors may
//! share nodes, so only `own_tree` predicts more.

use super::super::op_sender::{SentOps, results};
use super::super::watch_tracker::WatchRequest;
use super::{Handle, TaskSent, Tasks};
use crate::description::CONFLICTS;
use crate::group::WatchKind;
use crate::operation::Reply;
use crate::stats::{Op, Violation, ViolationKind};
use crate::trace::{Form, OpKind, TraceOp, split_sequence};
use falconer_wire::code::Code;
use falconer_wire::response::Response;

impl Tasks {
    /// Checks the response to a step, and saves its paths. Returns false after an error that the
    /// step allows, which ends the task.
    pub(super) fn check(
        &mut self,
        handle: &mut Handle<'_>,
        reply: &Reply<'_, SentOps>,
    ) -> Result<bool, Violation> {
        let shared = &*self.shared;
        let actor = &mut self.actors[reply.context.1 as usize];
        let step = &self.tasks[actor.task].steps[actor.step];
        let results = results(reply, &actor.ops)?;
        if let Some(kind) = watch_set_by(&actor.ops[0], results[0].0)
            && step.form() == Form::Single
        {
            let path = [&*shared.root, &actor.ops[0].path].concat();
            self.tracker.register(handle.index, kind, path);
        }
        let mut codes = actor.ops.iter().zip(results.iter().map(|(code, _)| *code));
        match codes.find(|(_, code)| *code != Code::OK) {
            None => {}
            Some((_, code)) if step.allows(code) => return Ok(false),
            Some((_, code)) if actor.is_uncertain && CONFLICTS.contains(&code) => return Ok(true),
            Some((op, code)) => return Err(handle.bad_code(&op.to_string(), code)),
        }

        for ((op, spec), (_, response)) in actor.ops.iter().zip(step.ops()).zip(&results) {
            let wrong = |(kind, text)| Violation::new(kind, format!("{op}: {text}"));
            let (path, version) = match response {
                Response::Path(created) if op.kind.is_create() => {
                    let path = created_path(op, created, &shared.root);
                    let text = || (ViolationKind::Path, format!("created {created}"));
                    (path.ok_or_else(text).map_err(wrong)?, Some(0))
                }
                Response::Data(_, stat) | Response::Stat(stat) => (&*op.path, Some(stat.version)),
                _ => (&*op.path, None),
            };
            if let Response::Data(data, stat) = response {
                let known = actor.tree.as_ref().and_then(|tree| tree.data_of(path));
                let (size, label) = known.unwrap_or((stat.data_length as u32, 0));
                let written = shared.filler.labelled(path, size as usize, label);
                // An actor that has lost track of its nodes no longer knows their labels.
                let is_unknown = actor.is_uncertain && self.has_labels;
                if data.unwrap_or_default() != written && !is_unknown {
                    return Err(wrong((
                        ViolationKind::Data,
                        "other data than was written".into(),
                    )));
                }
            }
            if let Some(tree) = &mut actor.tree {
                tree.apply(op, path, response).map_err(wrong)?;
            }
            if op.kind.is_write() {
                self.path.clone_from(&shared.root);
                self.path.push_str(path);
                let changes_parent = op.kind != OpKind::Set;
                self.tracker
                    .on_written(handle.index, &self.path, changes_parent)?;
                if let Some(writes) = &shared.writes {
                    let zxid = handle.session.ticket().last_zxid;
                    writes.add((path, changes_parent), zxid, reply.timing.due_ns);
                }
            }
            if let Some(name) = &spec.save {
                actor.scope.save(name, path, version);
            }
        }
        Ok(true)
    }

    /// Checks the response to a request for one of the group's watches, and returns its type.
    pub(super) fn check_watch(
        &mut self,
        handle: &mut Handle<'_>,
        reply: &Reply<'_, WatchRequest>,
    ) -> Result<Op, Violation> {
        let shown = self.tracker.on_reply(handle, reply, TaskSent::Watch)?;
        let WatchRequest::Set(slot) = reply.context else {
            return Ok(Op::Watch);
        };
        let watch = self.tracker.watch(handle.index, slot);
        let path = &watch.path[self.shared.root.len()..];
        if let Some((Some(data), stat)) = shown
            && data
                != self
                    .shared
                    .filler
                    .data(path, stat.data_length as u32 as usize)
        {
            let text = format!("get {path}: other data than was written");
            return Err(Violation::new(ViolationKind::Data, text));
        }
        Ok(match watch.kind {
            WatchKind::Data => Op::Get,
            WatchKind::Child => Op::List,
            _ => Op::Watch,
        })
    }
}

fn watch_set_by(op: &TraceOp, code: Code) -> Option<WatchKind> {
    match (op.watch.then_some(op.kind)?, code) {
        (OpKind::Exists, Code::NO_NODE) => Some(WatchKind::Exist),
        (OpKind::List, Code::OK) => Some(WatchKind::Child),
        (_, Code::OK) => Some(WatchKind::Data),
        _ => None,
    }
}

/// Returns the path below the root of a new node, unless it is not the one that `op` asked for.
fn created_path<'a>(op: &TraceOp, created: &'a str, root: &str) -> Option<&'a str> {
    let path = created.strip_prefix(root)?;
    let stem = if op.sequential {
        split_sequence(path)?.0
    } else {
        path
    };
    (stem == op.path).then_some(path)
}
