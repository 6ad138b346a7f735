//! Validation of a multi. Each operation is applied before the next one is validated.

mod skipped;
#[cfg(test)]
mod tests;

use super::{PlannedChange, Preparer, Requester};
use falconer_tree::{MultiApplier, PathPlan, TreeState};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::limits::TXN_GROWTH_BYTES_MAX;
use falconer_wire::request::{MultiOps, Request};
use skipped::SkippedRemovals;
use std::iter::repeat_n;

/// How much the changes of a multi may exceed its request. The rest of a transaction is reserved
/// for its own fields.
const GROWTH_BYTES_MAX: usize = TXN_GROWTH_BYTES_MAX - (64 << 10);

/// Each change with the hash of its path, or else one error code per operation.
type MultiDecision<'r> = Result<Vec<(PlannedChange<'r>, u64)>, Vec<Code>>;

/// What a pass over a multi does with removals of more nodes than the multi has operations.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removals {
    /// See [`skipped`].
    Skipped,
    Applied,
}

/// Why a pass ends before the last operation.
enum Interruption {
    Failed(Code),
    /// A skipped removal may affect the next operation.
    Undecided,
}

impl From<Code> for Interruption {
    fn from(code: Code) -> Interruption {
        Interruption::Failed(code)
    }
}

impl Preparer {
    /// Validates and applies the operations up to the first that fails. The caller then keeps or
    /// undoes them. Also returns the number of nodes that they have changed.
    ///
    /// Returns `None` if it has skipped a removal and found no certain failure. The caller must then undo
    /// the operations, and call again with [`Removals::Applied`].
    pub(crate) fn multi<'r>(
        &mut self,
        requester: &Requester<'_>,
        applier: &mut MultiApplier<'_, '_>,
        ops: &MultiOps<'r>,
        removals: Removals,
        mut next_plan: impl FnMut(&TreeState) -> PathPlan,
    ) -> Option<(MultiDecision<'r>, u64)> {
        let rules = &self.config.rules;
        let bytes_max = ops.encoded_bytes().max(rules.multi_bytes) + GROWTH_BYTES_MAX;
        let mut bytes = 0;
        let mut changes = Vec::with_capacity(ops.count);
        let mut skipped = SkippedRemovals::default();

        let outcome = ops.iter().try_for_each(|request| {
            if !skipped.is_empty() && skipped.may_affect(&request, applier.state()) {
                return Err(Interruption::Undecided);
            }
            if let Request::Extension(ExtensionRequest::RemoveRecursive { .. }) = request {
                applier.write_totals();
            }
            let mut plan = next_plan(applier.state());
            let context = requester.context(applier.state());
            let change = self.change(&context, &as_in_multi(request), &mut plan)?;

            // Many small operations, or an expanded `auth` ACL in each, can make the transaction
            // larger than the request.
            bytes += change.bytes_max();
            if bytes > bytes_max {
                let what = "multi rejected: exceeds the maximum transaction size";
                self.rejections.warn(requester, what);
                return Err(Interruption::Failed(Code::BAD_ARGUMENTS));
            }
            self.weight_removed += change.weight_removed();
            if self.weight_removed > self.config.rules.removed_weight_max {
                return Err(Interruption::Failed(Code::NOT_EMPTY));
            }

            let is_skipped = match &change {
                PlannedChange::DeleteTree { path, weight } if removals == Removals::Skipped => {
                    // A second pass pays only if something can still fail, and costs less than this.
                    let is_last = changes.len() + 1 == ops.count;
                    let pays = !is_last && self.weight_removed > ops.count;
                    (pays || !skipped.is_empty()) && skipped.add(path, *weight)
                }
                _ => false,
            };
            if !is_skipped {
                applier.apply(change.tree_change(), &plan)?;
            }
            changes.push((change, plan.path_hash()));
            Ok(())
        });

        let weight = std::mem::take(&mut self.weight_removed) - skipped.weight();
        let nodes = (changes.len() + weight) as u64;
        let code = match outcome {
            Ok(()) => return skipped.is_empty().then_some((Ok(changes), nodes)),
            // A removal may make room under the session's limit on ephemeral nodes.
            Err(Interruption::Failed(Code::SYSTEM_ERROR)) if !skipped.is_empty() => return None,
            Err(Interruption::Failed(code)) => code,
            Err(Interruption::Undecided) => return None,
        };
        let not_attempted = repeat_n(Code::RUNTIME_INCONSISTENCY, ops.count - changes.len() - 1);
        let codes = repeat_n(Code::OK, changes.len())
            .chain([code])
            .chain(not_attempted);
        Some((Err(codes.collect()), nodes))
    }
}

/// Within a multi, the mode of a create can change its opcode and thus its effect and response.
/// Container mode always does, and createTTL without a TTL mode is a plain create (ZooKeeper's
/// MultiOperationRecord and Op).
#[inline]
fn as_in_multi(request: Request<'_>) -> Request<'_> {
    match request {
        Request::Create(create) | Request::Create2(create) | Request::CreateTtl(create, _)
            if create.mode == CreateMode::Container =>
        {
            Request::CreateContainer(create)
        }
        Request::CreateTtl(create, _) if !create.mode.has_ttl() => Request::Create(create),
        other => other,
    }
}
