//! Leaves room under a hard quota for the child that advances a sequence counter.
//!
//! A subtree may fill its quota exactly. Its counters are then advanced before its leaves exist.

use super::execute::WritePhase;
use super::order::child_counts;
use super::plan::{ChangePlan, encoded_bytes, transactions};
use super::{sequence, stats, trial};
use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::subtree::walk::QUOTA_ROOT;
use falconer_wire::code::Code;
use falconer_wire::request::Request;
use std::collections::HashSet;

/// Returns the positions of the creates that must follow the counters.
pub(super) fn late_creates(
    plan: &ChangePlan,
    connection: &mut ClientConnection,
) -> Result<HashSet<usize>, CliError> {
    if plan.advance.is_empty() || !may_have_quotas(connection)? || has_room(plan, connection)? {
        return Ok(HashSet::new());
    }
    let advanced = plan.advanced_paths();
    let children = child_counts(&plan.create);
    let is_late =
        |&index: &usize| children[index] == 0 && !advanced.contains(&*plan.create[index].path);
    Ok((0..plan.create.len()).filter(is_late).collect())
}

fn may_have_quotas(connection: &mut ClientConnection) -> Result<bool, CliError> {
    match stats(connection, &[QUOTA_ROOT.into()], false) {
        Err(error) if error.is(Code::NO_AUTH) => Ok(true),
        stats => Ok(stats?[0].is_some_and(|stat| stat.num_children > 0)),
    }
}

/// Tries all writes and one step of each counter. Returns false if a quota denies a step, or if
/// the writes take several transactions anyway.
fn has_room(plan: &ChangePlan, connection: &mut ClientConnection) -> Result<bool, CliError> {
    let chroot = connection.chroot().to_owned();
    let writes = || {
        plan.writes(&chroot, WritePhase::BeforeCounters)
            .map(|(_, request)| request)
    };
    if transactions(writes().map(|request| encoded_bytes(&request))).len() > 1 {
        return Ok(false);
    }
    let scratches: Vec<String> = plan
        .advance
        .iter()
        .map(|advance| advance.scratch(connection))
        .collect();
    let mut requests: Vec<Request<'_>> = writes().collect();
    let first_step = requests.len();
    requests.extend(scratches.iter().flat_map(|scratch| sequence::step(scratch)));
    // Late creates would split writes that are atomic, and no trial has shown a need for that.
    if transactions(requests.iter().map(encoded_bytes)).len() > 1 {
        return Ok(true);
    }
    requests.push(trial::failing_check());
    let failure = connection.transaction(&requests)?;
    Ok(!failure.is_some_and(|(at, code)| at >= first_step && code == Code::QUOTA_EXCEEDED))
}
