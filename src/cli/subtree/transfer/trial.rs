//! Finds out whether a server would accept a plan that takes several requests, before any of them
//! changes something.
//!
//! A trial is a transaction that ends with an operation that must fail. The server validates the
//! operations before it, and applies none.

use super::SubtreeEntry;
use super::order::{child_counts, parent_positions};
use super::plan::{ChangePlan, RejectedChange, TXN_BYTES_MAX, encoded_bytes, with_chroot};
use super::sequence::{self, parent};
use crate::connection::{ClientConnection, WINDOW};
use crate::error::CliError;
use crate::path::{ROOT, child};
use falconer_tree::owner::NodeOwner;
use falconer_wire::code::Code;
use falconer_wire::request::Request;
use std::collections::HashSet;

/// A version that no node has.
const WRONG_VERSION: i32 = i32::MIN;

/// Returns the operation that ends a trial.
pub(crate) fn failing_check() -> Request<'static> {
    Request::Check {
        path: ROOT.into(),
        version: WRONG_VERSION,
    }
}

/// Operations that stand in for the writes to one node.
struct Trial<'p> {
    path: &'p str,
    requests: Vec<Request<'p>>,
    /// The requests from this index on stand in for the advance of the node's counter.
    counter_from: usize,
}

/// Returns the first write of `plan` that the server would reject for its permissions, ACL, node
/// type or size.
pub(super) fn check(
    plan: &ChangePlan,
    connection: &mut ClientConnection,
) -> Result<Option<RejectedChange>, CliError> {
    check_size(plan, connection)?;
    let stand_ins = stand_ins(plan, connection);
    let scratches = plan
        .advance
        .iter()
        .map(|advance| advance.scratch(connection))
        .collect::<Vec<_>>();
    let mut advanced_existing = plan.advanced_paths();
    for entry in &plan.create {
        advanced_existing.remove(&*entry.path);
    }
    advanced_existing.retain(|path| !plan.parents.contains(&connection.full_path(path)));

    let chroot = connection.chroot().to_owned();
    let sets = plan.set.iter().map(|entry| Trial {
        path: &entry.path,
        requests: vec![Request::SetData {
            path: with_chroot(&chroot, &entry.path).into(),
            data: None,
            version: entry.version,
        }],
        counter_from: 1,
    });
    let advances = plan.advance.iter().zip(&scratches);
    let advances = advances
        .filter(|(advance, _)| advanced_existing.contains(&*advance.path))
        .map(|(advance, scratch)| Trial {
            path: &advance.path,
            requests: sequence::step(scratch).into(),
            counter_from: 0,
        });
    let creates = stand_ins.iter().map(StandIn::trial);
    match run(creates.chain(sets).chain(advances), connection)? {
        None => check_acls(plan, connection),
        rejected => Ok(rejected),
    }
}

/// An empty node with the ACL and type of a node to create, directly under a node that exists.
struct StandIn<'p> {
    original: &'p str,
    entry: SubtreeEntry,
    child: String,
    has_children: bool,
    has_advance: bool,
}

impl StandIn<'_> {
    fn trial(&self) -> Trial<'_> {
        let mut requests = vec![self.entry.create_request(self.entry.path.clone())];
        let count = if self.has_advance {
            2
        } else {
            usize::from(self.has_children)
        };
        requests.extend(sequence::step(&self.child).into_iter().take(count));
        Trial {
            path: self.original,
            requests,
            counter_from: 1 + usize::from(self.has_children),
        }
    }
}

/// Returns one stand-in for each existing parent, and one for each combination of ACL, type and
/// required permissions.
fn stand_ins<'p>(plan: &'p ChangePlan, connection: &ClientConnection) -> Vec<StandIn<'p>> {
    let advanced = plan.advanced_paths();
    let children = child_counts(&plan.create);
    let mut anchor = plan
        .parents
        .first()
        .and_then(|path| parent(path))
        .unwrap_or(ROOT)
        .to_owned();
    let mut stand_ins = Vec::new();
    let mut seen = HashSet::new();
    for (at, new_parent) in parent_positions(&plan.create).enumerate() {
        let entry = &plan.create[at];
        if new_parent.is_none()
            && let Some(parent) = parent(&connection.full_path(&entry.path))
            && !plan.parents.iter().any(|new| new == parent)
        {
            anchor = parent.to_owned();
        }
        let has_children = children[at] > 0;
        let has_advance = advanced.contains(&*entry.path);
        if seen.insert((
            anchor.clone(),
            &entry.acl,
            matches!(entry.owner, NodeOwner::Ttl(_)),
            has_children,
            has_advance,
        )) {
            let path = child(&anchor, &format!("falconer-trial-{}", stand_ins.len()));
            let child = child(&path, sequence::SCRATCH_NAME);
            let stand_in = SubtreeEntry {
                acl: entry.acl.clone(),
                owner: entry.owner,
                ..SubtreeEntry::at(path)
            };
            stand_ins.push(StandIn {
                original: &entry.path,
                entry: stand_in,
                child,
                has_children,
                has_advance,
            });
        }
    }
    stand_ins
}

fn run<'p>(
    trials: impl Iterator<Item = Trial<'p>>,
    connection: &mut ClientConnection,
) -> Result<Option<RejectedChange>, CliError> {
    let bytes_of = |trial: &Trial<'_>| trial.requests.iter().map(encoded_bytes).sum::<usize>();
    let mut trials = trials.peekable();
    while let Some(first) = trials.next() {
        let mut bytes = bytes_of(&first);
        let mut batch = vec![first];
        while let Some(trial) = trials.next_if(|trial| bytes + bytes_of(trial) <= TXN_BYTES_MAX) {
            bytes += bytes_of(&trial);
            batch.push(trial);
        }
        let operations: Vec<_> = batch
            .iter()
            .flat_map(|trial| (0..trial.requests.len()).map(move |index| (trial, index)))
            .collect();
        let requests = operations
            .iter()
            .map(|(trial, index)| trial.requests[*index].clone());
        let requests: Vec<_> = requests.chain([failing_check()]).collect();
        if let Some((failed, code)) = connection.transaction(&requests)?
            && let Some((trial, index)) = operations.get(failed)
        {
            return Ok(Some(if *index >= trial.counter_from {
                RejectedChange::of_counter(code, trial.path.into())
            } else {
                RejectedChange::of(&requests[failed], code, trial.path)
            }));
        }
    }
    Ok(None)
}

/// A server checks the permission and the new ACL before the version.
fn check_acls(
    plan: &ChangePlan,
    connection: &mut ClientConnection,
) -> Result<Option<RejectedChange>, CliError> {
    for entries in plan.protect.chunks(WINDOW) {
        let requests: Vec<_> = entries
            .iter()
            .map(|entry| Request::SetAcl {
                path: connection.full_path(&entry.path).into(),
                acl: entry.acl_list(),
                version: WRONG_VERSION,
            })
            .collect();
        for ((entry, request), reply) in entries
            .iter()
            .zip(&requests)
            .zip(connection.call_all(&requests)?)
        {
            if reply.reply().err != Code::BAD_VERSION {
                return Ok(Some(RejectedChange::of(
                    request,
                    reply.reply().err,
                    &entry.path,
                )));
            }
        }
    }
    Ok(None)
}

/// Tries the largest data if it is close to the default limit of a request, or above it. ZooKeeper
/// rejects it by disconnecting.
fn check_size(plan: &ChangePlan, connection: &mut ClientConnection) -> Result<(), CliError> {
    let bytes = |entry: &SubtreeEntry| entry.data.as_deref().map_or(0, <[u8]>::len);
    let largest = plan
        .create
        .iter()
        .chain(&plan.set)
        .max_by_key(|entry| bytes(entry));
    let Some(entry) = largest.filter(|entry| bytes(entry) > TXN_BYTES_MAX) else {
        return Ok(());
    };
    let request = Request::SetData {
        path: connection.full_path(&entry.path).into(),
        data: entry.data.as_deref(),
        version: WRONG_VERSION,
    };
    match connection.call_all(&[request]) {
        Err(CliError::TooLarge { .. } | CliError::ClosedOnLarge { .. } | CliError::Closed) => {
            Err(CliError::Failed(format!(
                "{} has {} bytes of data, which exceeds the server's request size limit \
                 (jute.maxbuffer); nothing was changed",
                entry.path,
                bytes(entry)
            )))
        }
        done => done.map(drop),
    }
}
