//! One copy of a trace: reads its requests, and prepares them for the server.

use super::ReplaySettings;
use super::lane::Step;
use super::watches::WatchModel;
use crate::trace::{
    Extension, Form, KeeperFeatures, OpKind, TraceFile, TraceOp, TraceReader, TraceRequest,
    split_sequence,
};
use crate::workload::SequenceNames;

pub(super) struct TraceCopy {
    pub number: u32,
    pub names: SequenceNames,
    pub watches: WatchModel,
    reader: TraceReader,
    unread: u64,
}

impl TraceCopy {
    pub(super) fn open(
        trace: &TraceFile,
        number: u32,
        root: String,
        settings: &ReplaySettings,
    ) -> Result<TraceCopy, String> {
        Ok(TraceCopy {
            number,
            names: SequenceNames::new(root.clone()),
            watches: WatchModel::new(
                root,
                trace.header.lanes as usize,
                settings.features.has_multi_watches(),
            ),
            reader: TraceReader::open(&trace.path)?,
            unread: settings.pace.requests,
        })
    }

    /// Returns `None` at the end, and after an error.
    pub(super) fn next_step(&mut self, features: KeeperFeatures) -> Result<Option<Step>, String> {
        if self.unread == 0 {
            return Ok(None);
        }
        self.unread -= 1;
        let Some(mut request) = self
            .reader
            .next_request()
            .inspect_err(|_| self.unread = 0)?
        else {
            return Ok(None);
        };
        let events = self.watches.add(&mut request);
        let freed_names = request
            .final_deletes()
            .filter(|op| split_sequence(&op.path).is_some())
            .map(|op| op.path.clone())
            .collect();
        let substitutes = adapt_extensions(&mut request, features);
        Ok(Some(Step {
            request,
            events,
            freed_names,
            substitutes,
        }))
    }
}

/// Replaces the extensions that the server lacks by standard operations, and returns their number.
fn adapt_extensions(request: &mut TraceRequest, features: KeeperFeatures) -> u64 {
    let mut substitutes = 0;
    for op in &mut request.ops {
        let lacking = op.sent_as.take_if(|extension| !features.has(*extension));
        substitutes +=
            u64::from(lacking.is_some_and(|extension| extension != Extension::RemovedDescendant));
        if op.kind == OpKind::NoEffect && op.sent_as.is_none() {
            let kind = if request.form == Form::Multi {
                OpKind::Check
            } else {
                OpKind::Exists
            };
            *op = TraceOp {
                code: op.code,
                ..TraceOp::new(kind, "/")
            };
        }
    }
    // A trace that was edited may lack the removal that the descendants belong to.
    let is_sent = |op: &TraceOp| op.sent_as != Some(Extension::RemovedDescendant);
    if request.ops.iter().any(is_sent) {
        request.ops.retain(is_sent);
    }
    substitutes
}
