//! Validation of a multi. Each operation is applied before the next one is validated.

use super::{PlannedChange, Preparer, Requester};
use falconer_tree::{MultiApplier, PathPlan, TreeState};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::limits::TXN_GROWTH_BYTES_MAX;
use falconer_wire::request::{MultiOps, Request};
use std::iter::repeat_n;

/// How much the changes of a multi may exceed its request. The rest of a transaction is reserved
/// for its own fields.
const GROWTH_BYTES_MAX: usize = TXN_GROWTH_BYTES_MAX - (64 << 10);

/// Each change with the hash of its path, or else one error code per operation.
type MultiDecision<'r> = Result<Vec<(PlannedChange<'r>, u64)>, Vec<Code>>;

impl Preparer {
    /// Validates and applies the operations up to the first that fails. The caller then keeps or
    /// undoes them. Also returns the number of nodes that they have changed.
    pub(crate) fn multi<'r>(
        &mut self,
        requester: &Requester<'_>,
        applier: &mut MultiApplier<'_, '_>,
        ops: &MultiOps<'r>,
        mut next_plan: impl FnMut(&TreeState) -> PathPlan,
    ) -> (MultiDecision<'r>, u64) {
        let rules = &self.config.rules;
        let bytes_max = ops.encoded_bytes().max(rules.multi_bytes) + GROWTH_BYTES_MAX;
        let mut bytes = 0;
        let mut changes = Vec::with_capacity(ops.count);

        let outcome = ops.iter().try_for_each(|request| {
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
                return Err(Code::BAD_ARGUMENTS);
            }
            self.weight_removed += change.weight_removed();
            if self.weight_removed > self.config.rules.removed_weight_max {
                return Err(Code::NOT_EMPTY);
            }

            applier.apply(change.tree_change(), &plan)?;
            changes.push((change, plan.path_hash()));
            Ok(())
        });

        let nodes = (changes.len() + std::mem::take(&mut self.weight_removed)) as u64;
        let Err(code) = outcome else {
            return (Ok(changes), nodes);
        };
        let not_attempted = repeat_n(Code::RUNTIME_INCONSISTENCY, ops.count - changes.len() - 1);
        let codes = repeat_n(Code::OK, changes.len())
            .chain([code])
            .chain(not_attempted);
        (Err(codes.collect()), nodes)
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
