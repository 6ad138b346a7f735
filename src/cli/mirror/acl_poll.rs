//! Lists the source again and again, because no watch reports the change of an ACL.
//!
//! A listing proceeds in small steps between the mirror's other work, so it does not delay the
//! changes that watches do report.

use super::compare::ListedNode;
use super::endpoint::MirrorEndpoint;
use crate::connection::WINDOW;
use crate::error::CliError;
use crate::path::below;
use crate::subtree::walk::SubtreeWalk;
use std::time::{Duration, Instant};

/// Pause between the end of one listing and the start of the next.
const PAUSE: Duration = Duration::from_secs(2);
/// Length of a step, and of the pause after it.
const STEP: Duration = Duration::from_millis(20);
const STEP_PAUSE: Duration = Duration::from_millis(180);

pub(super) struct AclPoll {
    walk: Option<SubtreeWalk>,
    next_step_at: Instant,
}

impl AclPoll {
    pub(super) fn new() -> AclPoll {
        AclPoll {
            walk: None,
            next_step_at: Instant::now() + PAUSE,
        }
    }

    /// Returns the next nodes, if a step is due. After an error, the listing starts again.
    pub(super) fn list_some(
        &mut self,
        source: &mut MirrorEndpoint,
        excluded: &[String],
    ) -> Result<Vec<ListedNode>, CliError> {
        let start = Instant::now();
        let mut listed = Vec::new();
        if start < self.next_step_at {
            return Ok(listed);
        }
        self.next_step_at = start + PAUSE;
        let mut walk = self.walk.take().unwrap_or_else(|| source.walk(excluded));
        while start.elapsed() < STEP {
            let nodes = walk.next_nodes(&mut source.connection, WINDOW)?;
            if nodes.is_empty() {
                return Ok(listed);
            }
            for node in nodes {
                let path = below(&source.top, &node.path).expect("a walk stays below its root");
                listed.push((path.into(), node.stat));
            }
        }
        self.walk = Some(walk);
        self.next_step_at = Instant::now() + STEP_PAUSE;
        Ok(listed)
    }
}
