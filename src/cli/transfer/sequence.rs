//! Preserves sequence counters in copies.
//!
//! A node's counter is the number of children ever created under it, and the suffix of its next sequential child. No request sets it, so
//! it is advanced by creating and deleting a child within one transaction. That works on every server, and no client can read the child.

use super::SubtreeEntry;
use super::rejection::RejectedChange;
use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::path::{ROOT, child};
use clap::{Args, ValueEnum};
use falconer_core::tree::owner::NodeOwner;
use falconer_runtime::logging::stderr_line;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::record::Stat;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};
use std::collections::{HashMap, VecDeque};

/// Name of the child that is created and deleted.
pub(crate) const SCRATCH_NAME: &str = "falconer-seq";
/// Largest advance of one counter without `--large-counters`.
pub(crate) const STEPS_MAX: u32 = 10_000_000;
/// Limits of one transaction. They keep the delay for other clients' writes at a few milliseconds.
const TXN_STEPS_MAX: u32 = 2000;
const TXN_BYTES_MAX: usize = 512 << 10;
const SUFFIX_DIGITS: usize = 10;
/// Encoded size of a create and a delete without their paths.
const STEP_BYTES: usize = 65;

/// Returns the suffix of a node's next sequential child. `cversion` counts both creations and deletions of children.
pub(crate) fn counter(stat: &Stat) -> u32 {
    (stat.cversion as u32).wrapping_add(stat.num_children as u32) / 2
}

/// Returns the number of `paths` directly under each parent.
pub(crate) fn count_children<'p>(paths: impl Iterator<Item = &'p str>) -> HashMap<&'p str, u32> {
    let mut counts = HashMap::new();
    paths.filter_map(parent).for_each(|parent| *counts.entry(parent).or_default() += 1);
    counts
}

/// Returns the number at the end of a name that looks like that of a sequential node.
pub(crate) fn suffix(path: &str) -> Option<u32> {
    let digits = path.get(path.len().checked_sub(SUFFIX_DIGITS)?..)?;
    digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().ok())?
}

pub(crate) fn parent(path: &str) -> Option<&str> {
    let (parent, _) = path.rsplit_once('/').filter(|_| path != ROOT)?;
    Some(if parent.is_empty() { ROOT } else { parent })
}

/// A planned increase of one counter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CounterAdvance {
    /// Relative to the chroot.
    pub path: String,
    pub steps: u32,
    /// True for a container or TTL node, which the server may delete in the meantime.
    pub may_expire: bool,
}

impl CounterAdvance {
    /// Returns the advance from `current` to the counter of `wanted`. A counter never decreases, so that no number is issued twice.
    pub(crate) fn toward(wanted: &SubtreeEntry, current: u32) -> Option<CounterAdvance> {
        let steps = wanted.next_sequence?.checked_sub(current).filter(|steps| *steps > 0)?;
        Some(CounterAdvance { path: wanted.path.clone(), steps, may_expire: wanted.owner != NodeOwner::None })
    }

    /// Returns the full path of the scratch child.
    pub(crate) fn scratch(&self, to: &ClientConnection) -> String {
        to.full_path(&child(&self.path, SCRATCH_NAME))
    }
}

/// Returns the requests that advance the counter of the parent of `scratch` by one.
pub(crate) fn step(scratch: &str) -> [Request<'_>; 2] {
    let create = CreateRequest { path: scratch.into(), data: None, acl: OPEN_ACL, mode: CreateMode::Persistent };
    [Request::Create(create), Request::Delete { path: scratch.into(), version: -1 }]
}

pub(crate) fn step_bytes(scratch: &str) -> usize {
    STEP_BYTES + 2 * scratch.len()
}

/// Commits one transaction from the front of `pending` and returns its number of steps. An advance that the server rejects is removed.
pub(crate) fn advance_some(
    to: &mut ClientConnection,
    pending: &mut VecDeque<CounterAdvance>,
) -> Result<Result<u32, RejectedChange>, CliError> {
    let (mut parts, mut steps, mut bytes) = (Vec::new(), 0, 0);
    for advance in pending.iter() {
        let scratch = advance.scratch(to);
        let fitting = (TXN_BYTES_MAX.saturating_sub(bytes) / step_bytes(&scratch)).max(usize::from(steps == 0)) as u32;
        let count = advance.steps.min(TXN_STEPS_MAX - steps).min(fitting);
        steps += count;
        bytes += count as usize * step_bytes(&scratch);
        parts.push((scratch, count));
        if count < advance.steps {
            break;
        }
    }
    let (owners, requests): (Vec<usize>, Vec<Request<'_>>) = parts
        .iter()
        .enumerate()
        .flat_map(|(index, (scratch, count))| (0..*count).flat_map(|_| step(scratch)).map(move |request| (index, request)))
        .unzip();
    if let Some((failed, code)) = to.transaction(&requests)? {
        let advance = pending.remove(owners[failed]).expect("each request belongs to a pending advance");
        return Ok(if code == Code::NO_NODE && advance.may_expire { Ok(0) } else { Err(RejectedChange::of_counter(code, advance.path)) });
    }
    pending.iter_mut().zip(&parts).for_each(|(advance, (_, count))| advance.steps -= count);
    while pending.pop_front_if(|advance| advance.steps == 0).is_some() {}
    Ok(Ok(steps))
}

/// The option that decides about counters that take long to advance.
#[derive(Args, Debug)]
pub(crate) struct CounterOptions {
    /// What to do with a sequence counter that is more than 10 million behind. Each step costs a create and a delete. Default: fail.
    #[arg(long, value_name = "ACTION")]
    large_counters: Option<LargeCounters>,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum LargeCounters {
    /// Advance it, however long that takes.
    Advance,
    /// Leave it behind. New sequential nodes may sort before existing ones.
    Skip,
}

impl CounterOptions {
    /// Returns whether to carry out `advance`.
    pub(crate) fn allows(&self, advance: &CounterAdvance) -> Result<bool, CliError> {
        let CounterAdvance { path, steps, .. } = advance;
        match self.large_counters {
            _ if *steps <= STEPS_MAX => Ok(true),
            Some(LargeCounters::Advance) => Ok(true),
            Some(LargeCounters::Skip) => {
                stderr_line!("the sequence counter of {path} stays {steps} behind");
                Ok(false)
            }
            None => Err(CliError::Usage(format!(
                "the sequence counter of {path} needs {steps} steps, each a create and a delete; use --large-counters advance or \
                 --large-counters skip"
            ))),
        }
    }

    /// Removes the advances that the user chose to skip.
    pub(crate) fn filter(&self, advances: Vec<CounterAdvance>) -> Result<Vec<CounterAdvance>, CliError> {
        advances.into_iter().filter_map(|advance| self.allows(&advance).map(|allowed| allowed.then_some(advance)).transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::request::MultiOps;

    #[test]
    fn the_size_of_a_step_matches_its_encoding() {
        assert_eq!(step_bytes("/a/b"), MultiOps::encode_ops(&step("/a/b")).len() - MultiOps::encode_ops(&[]).len());
    }
}
