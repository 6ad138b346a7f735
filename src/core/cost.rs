//! The cost model for client requests, and the admission rule for the shared budgets: shard time,
//! pipeline time and response memory.
//!
//! Work is measured in nanoseconds of one core and memory in bytes. Copying a byte takes about a
//! nanosecond, so the two share one unit. Costs are rounded-up worst cases on an ordinary machine.
//! They only decide which request waits and never affect results. No time is measured, so a request
//! has the same cost on every machine.

use crate::acl;
use falconer_tree::{NodeRef, TreeView, path};
use falconer_wire::batch::Batch;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::limits::{
    GATHERED_BYTES_MAX, MULTI_READ_BYTES_MAX, PAGE_BYTES_MAX, REMOVE_NODES_MAX, SMALL_SHARE,
};
use falconer_wire::request::keeper::{ListRecursive, decode_reads};
use falconer_wire::request::{Request, opcode};
use falconer_wire::txn::{ArchivedChange, ArchivedOp, ArchivedTxn};

/// Receiving a request, or responding to a small one.
pub const REQUEST: u64 = 200;
/// Validating, logging and applying a write.
pub const WRITE: u64 = 2000;
/// Each byte of a write: it is copied, checksummed, replicated and written to disk.
pub(crate) const BYTE_WRITTEN: u64 = 6;
/// Each byte of a write on its shard: a multi is decoded once for validation and again for its
/// cost.
pub(crate) const BYTE_DECODED: u64 = 2;
/// Each level of a path, at worst: comparing the name, updating subtree counts, and looking up
/// watches and quotas.
pub const LEVEL: u64 = 250;
/// Visiting one child of a node or one ephemeral node of a session, excluding its name.
pub const CHILD: u64 = 300;
/// Writing a child's name into a list.
pub const NAME: u64 = 100;
/// Setting or removing one watch, and hashing and storing each byte of its path.
pub(crate) const WATCH: u64 = 500;
pub(crate) const WATCH_BYTE: u64 = 3;
/// Looking up the recursive watches of one level.
pub(crate) const LOOKUP: u64 = 50;
/// Notifying one watcher of a change.
pub(crate) const EVENT: u64 = 250;
/// Evaluating one ACL entry.
pub(crate) const ACL_ENTRY: u64 = 150;
/// Minimum for setting an ACL, because pending writes may be making the node large.
const ACL_SET_MIN: u64 = 20_000;
/// Each byte of a connection's identities, which are copied and sorted when one is added.
pub(crate) const IDENTITIES_BYTE: u64 = 8;
/// Removing one node of a subtree or session, on the leader and on every other server.
pub const NODE: u64 = 1000;

/// Returns whether a connection that uses `own` of a shared budget may take `cost` more. While the
/// total `all` is below `most`, any request is admitted. Above it, each connection keeps a small
/// budget so that small requests always make progress.
pub(crate) fn may_take(all: u64, most: u64, own: u64, cost: u64) -> bool {
    all < most || own + cost <= SMALL_SHARE
}

/// Returns how much of a shared `budget` one connection may hold while the others hold
/// `used_by_others`: three quarters of what they leave.
pub(crate) fn share_of(budget: usize, used_by_others: usize) -> usize {
    budget.saturating_sub(used_by_others) / 4 * 3
}

/// Returns an upper bound on the cost of a write. `bytes`: the size of its record.
pub fn of_write(state: &TreeView, session: i64, request: &Request<'_>, bytes: usize) -> u64 {
    let steps = match request {
        Request::Multi(ops) => {
            let (count, levels) = ops.node_writes().fold((0, 0), |(count, levels), op| {
                (count + 1, levels + path::count_slashes(op.path))
            });
            let of_others = || ops.iter().map(|op| change_cost(state, session, &op)).sum();
            ops.count as u64 * WRITE
                + if count == ops.count {
                    levels as u64 * LEVEL
                } else {
                    of_others()
                }
        }
        other => change_cost(state, session, other),
    };
    WRITE + bytes as u64 * BYTE_WRITTEN + steps
}

/// Returns the path- and node-dependent cost of one change.
fn change_cost(state: &TreeView, session: i64, request: &Request<'_>) -> u64 {
    let levels = request.path().map_or(0, path::levels) as u64;
    let nodes = match request {
        // Each node may have its own parent, which changes too.
        Request::CloseSession => 2 * weight_owned(state, session) * NODE,
        // The node is copied with its data.
        Request::SetAcl { path, .. } => state
            .find(path)
            .map_or(0, |node| node.data_bytes() as u64)
            .max(ACL_SET_MIN),
        other => weight_removed(state, other) * NODE,
    };
    levels * LEVEL + nodes
}

/// Estimates the size of a request's response in the current state, including headers.
pub(crate) fn reply_bytes(state: &TreeView, session: i64, request: &Request<'_>) -> usize {
    /// Allowance in bytes for headers, a `Stat` and a path.
    const SMALL: usize = 256;
    const NAME: usize = 40;
    const DATA: usize = 1024;
    let children = |path: &str, each: usize| {
        state
            .find(path)
            .map_or(0, |node| node.num_children() as usize * each)
    };
    let record = match request {
        Request::GetData { path, .. } => state.find(path).map_or(0, |node| node.data_bytes()),
        Request::GetChildren { path, .. }
        | Request::GetChildren2 { path, .. }
        | Request::Extension(ExtensionRequest::FilteredList { path, .. }) => children(path, NAME),
        Request::Extension(ExtensionRequest::ListWithStatsAndData { path, data, .. }) => {
            children(path, NAME + SMALL + if *data { DATA } else { 0 })
        }
        Request::Extension(
            ExtensionRequest::ChildrenPage(_) | ExtensionRequest::SubtreePage { .. },
        ) => PAGE_BYTES_MAX,
        Request::GetAcl { path } => state
            .find(path)
            .map_or(0, |node| acl::acl_bytes(state.acl(node.acl_id()))),
        Request::GetEphemerals { .. } => state
            .session(session)
            .map_or(0, |s| s.ephemeral_count() * 2 * NAME),
        Request::SetWatches(set) | Request::SetWatches2(set) => set.len() * WATCH as usize,
        Request::MultiRead(ops) => ops
            .iter()
            .map(|op| reply_bytes(state, session, &op))
            .sum::<usize>()
            .min(MULTI_READ_BYTES_MAX),
        Request::ListRecursive(list) => recursive_list_bytes(state, list),
        _ => 0,
    };
    SMALL + record.min(GATHERED_BYTES_MAX)
}

/// Estimates the size of the response to a recursive list.
fn recursive_list_bytes(state: &TreeView, list: &ListRecursive<'_>) -> usize {
    const NAMES: usize = 64;
    let descendants = state.find(&list.path).map_or(0, |node| node.descendants());
    let paths = descendants.min(list.paths_max) as usize;
    (1 + paths) * (list.path.len() + NAMES)
}

/// Returns an upper bound on the total length of the paths below a node.
pub(crate) fn path_bytes_below(node: NodeRef<'_>) -> usize {
    node.weight_below() * 256
}

/// Estimates the work of a read that is too long for a shard, which decides its place in the queue.
pub(crate) fn of_long_read(state: &TreeView, session: i64, op: i32, body: &[u8]) -> u64 {
    let of = |op: Request<'_>| match &op {
        Request::ListRecursive(list) => state.find(&list.path).map_or(0, path_bytes_below) as u64,
        request => reply_bytes(state, session, request) as u64,
    };
    match op {
        opcode::MULTI_READ if body.len() as u64 > SMALL_SHARE => GATHERED_BYTES_MAX as u64,
        opcode::MULTI_READ => decode_reads(body).flatten().map(of).sum(),
        op => Request::decode(op, body).map_or(0, of),
    }
}

/// Like [`reply_bytes`], for a frame queued behind writes of its own connection, which may enlarge
/// the result. `written_bytes`: the size of the largest of those writes.
pub(crate) fn held_reply_bytes(
    state: &TreeView,
    session: i64,
    frame: &[u8],
    written_bytes: usize,
) -> usize {
    let of = |op: Request<'_>| match op {
        Request::Ping | Request::Exists { .. } => reply_bytes(state, session, &op),
        _ => reply_bytes(state, session, &op).max(written_bytes),
    };
    let Some((op, body)) = frame
        .get(4..)
        .and_then(|rest| rest.split_first_chunk::<4>())
    else {
        return 0;
    };
    match i32::from_be_bytes(*op) {
        // The estimate stops at a size that pauses the connection anyway.
        opcode::MULTI_READ => decode_reads(body)
            .flatten()
            .try_fold(0, |bytes, op| {
                Some(bytes + of(op)).filter(|bytes| *bytes < MULTI_READ_BYTES_MAX)
            })
            .map_or(MULTI_READ_BYTES_MAX, |bytes| bytes.max(REQUEST as usize)),
        op => Request::decode(op, body).map_or(REQUEST as usize, of),
    }
}

/// Like `nodes_of_steps`, for a request of this session.
#[inline]
pub fn nodes_asked(state: &TreeView, session: i64, request: &Request<'_>) -> u64 {
    match request {
        Request::CloseSession => weight_owned(state, session),
        Request::Multi(ops) if ops.removes_subtree => {
            ops.iter().map(|op| weight_removed(state, &op).max(1)).sum()
        }
        Request::Multi(ops) => ops.count as u64,
        other => weight_removed(state, other),
    }
}

fn weight_removed(state: &TreeView, request: &Request<'_>) -> u64 {
    let Request::Extension(ExtensionRequest::RemoveRecursive { path, nodes_max }) = request else {
        return 0;
    };
    // A subtree that is too large now may shrink before the request is executed.
    let weight = |node: NodeRef<'_>| {
        if node.descendants() < *nodes_max {
            node.weight_below()
        } else {
            *nodes_max as usize
        }
    };
    state.find(path).map_or(0, weight).min(REMOVE_NODES_MAX) as u64
}

/// Estimates the nodes that a batch changes in multis or removes with subtrees and sessions: work
/// that its transaction count does not show.
pub(crate) fn nodes_of_steps(state: &TreeView, batch: &Batch) -> u64 {
    let of_change = |change: &ArchivedChange<'_>| match change {
        ArchivedChange::DeleteTree { path, .. } => state
            .find(path)
            .map_or(0, |node| 1 + node.weight_below() as u64),
        _ => 0,
    };
    let of_txn = |txn: &ArchivedTxn<'_>| match &txn.op {
        ArchivedOp::Change(change) => of_change(change),
        ArchivedOp::Multi(changes) => changes.iter().map(|change| of_change(change).max(1)).sum(),
        ArchivedOp::CloseSession => weight_owned(state, txn.session.to_native()),
        _ => 0,
    };
    batch.txns().map(of_txn).sum::<u64>() + nodes_of_bytes(batch.bytes().len())
}

/// Copying and hashing a MiB of a large node takes as long as changing a thousand nodes.
pub(crate) fn nodes_of_bytes(bytes: usize) -> u64 {
    (bytes >> 20) as u64 * 1000
}

/// Returns the total [`path::weight`] of the session's ephemeral nodes.
pub(crate) fn weight_owned(state: &TreeView, session: i64) -> u64 {
    state
        .session(session)
        .map_or(0, |session| session.ephemeral_weight() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_keeps_a_small_budget_beyond_the_shared_one() {
        assert!(may_take(9, 10, 0, u64::MAX));
        assert!(may_take(10, 10, 0, SMALL_SHARE) && may_take(10, 10, SMALL_SHARE - 1, 1));
        assert!(!may_take(10, 10, 0, SMALL_SHARE + 1) && !may_take(10, 10, 1, SMALL_SHARE));
    }
}
