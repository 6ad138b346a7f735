//! Preserves sequence counters in copies.
//!
//! A node's counter is the number of children ever created under it, and the suffix of its next
//! sequential child. No request sets it, so it is advanced by creating and deleting a child within
//! one transaction. That works on every server, and no client can read the child.

use super::SubtreeEntry;
use super::rejection::RejectedChange;
use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::path::{ROOT, child};
use clap::{Args, ValueEnum};
use falconer_runtime::logging::stderr_line;
use falconer_tree::owner::NodeOwner;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::record::Stat;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};
use std::collections::VecDeque;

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

/// Returns the suffix of a node's next sequential child. `cversion` counts both creations and
/// deletions of children.
///
/// Keeper's also counts the sets of their data, which makes the result too high. Falconer's typed
/// `Stat` never does.
pub(crate) fn counter(stat: &Stat) -> u32 {
    (stat.cversion as u32).wrapping_add(stat.num_children as u32) / 2
}

/// Returns the number at the end of a name that looks like that of a sequential node.
pub(crate) fn suffix(path: &str) -> Option<u32> {
    let digits = path.get(path.len().checked_sub(SUFFIX_DIGITS)?..)?;
    digits
        .bytes()
        .all(|byte| byte.is_ascii_digit())
        .then(|| digits.parse().ok())?
}

/// Returns the number of a child that looks sequential: exactly ten digits at the end of its name.
pub(crate) fn sequence_number(path: &str) -> Option<u64> {
    let digits = &path[path.trim_end_matches(|c: char| c.is_ascii_digit()).len()..];
    digits
        .parse()
        .ok()
        .filter(|_| digits.len() == SUFFIX_DIGITS)
}

/// Returns the true counter of a parent whose [`counter`] is `visible` and whose children reach the
/// number `highest`.
///
/// `cversion` has 32 bits, so `visible` wraps at 2^31. A higher number may also be a timestamp or
/// an id. It counts as a wrap if it lies just below a possible counter. Keeper's `cversion` also
/// counts writes to children, so there any large `visible` is suspect.
pub(crate) fn unwrapped_counter(visible: u32, highest: u64, is_keeper: bool) -> u64 {
    const WRAP: u64 = 1 << 31;
    const NEAR: u64 = 1000;
    const LARGE: u64 = 1 << 20;
    let visible = u64::from(visible);
    let Some(ahead) = highest.checked_sub(visible) else {
        return visible;
    };
    let next = visible + (ahead / WRAP + 1) * WRAP;
    if next - highest <= visible.max(NEAR) || (is_keeper && visible >= LARGE && highest < WRAP) {
        next
    } else {
        visible
    }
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
    /// Returns the advance from `current` to the counter of `wanted`. A counter never decreases, so
    /// that no number is issued twice.
    pub(crate) fn toward(wanted: &SubtreeEntry, current: u32) -> Option<CounterAdvance> {
        let steps = wanted
            .next_sequence?
            .checked_sub(current)
            .filter(|steps| *steps > 0)?;
        Some(CounterAdvance {
            path: wanted.path.clone(),
            steps,
            may_expire: wanted.owner != NodeOwner::None,
        })
    }

    /// Returns the full path of the scratch child.
    pub(crate) fn scratch(&self, connection: &ClientConnection) -> String {
        connection.full_path(&child(&self.path, SCRATCH_NAME))
    }
}

/// Returns the requests that advance the counter of the parent of `scratch` by one.
pub(crate) fn step(scratch: &str) -> [Request<'_>; 2] {
    let create = CreateRequest {
        path: scratch.into(),
        data: None,
        acl: OPEN_ACL,
        mode: CreateMode::Persistent,
    };
    [
        Request::Create(create),
        Request::Delete {
            path: scratch.into(),
            version: -1,
        },
    ]
}

pub(crate) fn step_bytes(scratch: &str) -> usize {
    STEP_BYTES + 2 * scratch.len()
}

/// Commits one transaction from the front of `pending` and returns its number of steps. An advance
/// that the server rejects is removed.
pub(crate) fn advance_some(
    connection: &mut ClientConnection,
    pending: &mut VecDeque<CounterAdvance>,
) -> Result<Result<u32, RejectedChange>, CliError> {
    let mut parts = Vec::new();
    let mut steps = 0;
    let mut bytes = 0;
    for advance in pending.iter() {
        let scratch = advance.scratch(connection);
        let fitting = (TXN_BYTES_MAX.saturating_sub(bytes) / step_bytes(&scratch))
            .max(usize::from(steps == 0)) as u32;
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
        .flat_map(|(index, (scratch, count))| {
            (0..*count)
                .flat_map(|_| step(scratch))
                .map(move |request| (index, request))
        })
        .unzip();
    if let Some((failed, code)) = connection.transaction(&requests)? {
        let advance = pending
            .remove(owners[failed])
            .expect("each request belongs to a pending advance");
        return Ok(if code == Code::NO_NODE && advance.may_expire {
            Ok(0)
        } else {
            Err(RejectedChange::of_counter(code, advance.path))
        });
    }
    for (advance, (_, count)) in pending.iter_mut().zip(&parts) {
        advance.steps -= count;
    }
    while pending.pop_front_if(|advance| advance.steps == 0).is_some() {}
    Ok(Ok(steps))
}

/// The option that decides about counters that take long to advance.
#[derive(Args, Debug)]
pub(crate) struct CounterOptions {
    /// What to do with a sequence counter that is more than 10 million behind. Each step costs a
    /// create and a delete. Default: fail.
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
                "the sequence counter of {path} needs {steps} steps, each a create and a delete; \
                 use --large-counters advance or --large-counters skip"
            ))),
        }
    }

    /// Removes the advances that the user chose to skip.
    pub(crate) fn filter(
        &self,
        advances: Vec<CounterAdvance>,
    ) -> Result<Vec<CounterAdvance>, CliError> {
        advances
            .into_iter()
            .filter_map(|advance| {
                self.allows(&advance)
                    .map(|allowed| allowed.then_some(advance))
                    .transpose()
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::request::MultiOps;

    #[test]
    fn a_wrapped_counter_is_told_from_other_numbers() {
        assert_eq!(
            unwrapped_counter(52_516_352, 2_199_999_999, false),
            2_200_000_000
        );
        assert_eq!(unwrapped_counter(0, (1 << 31) - 1, false), 1 << 31);
        assert_eq!(
            unwrapped_counter(105_032_704, 4_399_999_999, false),
            4_400_000_000
        );
        assert!(unwrapped_counter(100_000_000, 1_499_999_999, true) > 1_499_999_999);
        assert_eq!(
            [2, 1_767_000_000, 4_155_550_123].map(|highest| unwrapped_counter(3, highest, true)),
            [3; 3]
        );
        assert_eq!(
            ["/a/log-0000000007", "/a/1_12345678901", "/a/7"].map(sequence_number),
            [Some(7), None, None]
        );
    }

    #[test]
    fn the_size_of_a_step_matches_its_encoding() {
        assert_eq!(
            step_bytes("/a/b"),
            MultiOps::encode_ops(&step("/a/b")).len() - MultiOps::encode_ops(&[]).len()
        );
    }
}
