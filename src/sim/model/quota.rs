//! The model of one hard quota on a subtree that the workload uses. Its usage is recounted for
//! every write, whereas the server keeps sums.

use super::Model;
use crate::request::SimRequest;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::random::SimRng;
use falconer_wire::record::Acl;
use falconer_wire::request::opcode;

pub(crate) const TOP: &str = "/a";
const PARENT: &str = "/zookeeper/quota/a";
const LIMITS: &str = "/zookeeper/quota/a/zookeeper_limits";
const STATS: &str = "/zookeeper/quota/a/zookeeper_stats";
const NODES_MAX: i64 = 3;
const BYTES_MAX: i64 = 50;

fn create(path: &str, data: String) -> SimRequest {
    let acl = vec![Acl {
        perms: 31,
        scheme: "world".into(),
        id: "anyone".into(),
    }];
    SimRequest::Create {
        op: opcode::CREATE,
        path: path.into(),
        data: Some(data.into_bytes()),
        acl,
        mode: CreateMode::Persistent,
        ttl_ms: 0,
    }
}

/// Returns a write that keeps the subtree close to its limits.
pub(crate) fn write(rng: &mut SimRng) -> SimRequest {
    let path = *rng.pick(&[TOP, "/a/w", "/a/x", "/a/y", "/a/z"]);
    let data = "q".repeat(rng.below(BYTES_MAX as usize / 2));
    match rng.below(5) {
        0 => SimRequest::SetData {
            path: path.into(),
            data: Some(data.into_bytes()),
            version: -1,
        },
        1 | 2 if path != TOP => SimRequest::Delete {
            path: path.into(),
            version: -1,
        },
        _ => create(path, data),
    }
}

/// Returns the request that sets the quota.
pub(crate) fn request() -> SimRequest {
    let limits = format!("count=-1,bytes=-1=;byteHardLimit={BYTES_MAX};countHardLimit={NODES_MAX}");
    SimRequest::Multi(vec![
        create(PARENT, String::new()),
        create(LIMITS, limits),
        create(STATS, "count=0,bytes=0".into()),
    ])
}

impl Model {
    /// Fails if this growth at `path` exceeds the quota.
    pub(super) fn check_quota(&self, path: &str, nodes: i64, bytes: i64) -> Result<(), Code> {
        let is_covered = path
            .strip_prefix(TOP)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        if !is_covered || self.now(LIMITS).is_none() {
            return Ok(());
        }
        let (used_nodes, used_bytes) = self.usage(TOP);
        if used_nodes + nodes > NODES_MAX || used_bytes + bytes > BYTES_MAX {
            falconer_wire::mark!("write exceeds a quota");
            return Err(Code::QUOTA_EXCEEDED);
        }
        Ok(())
    }

    /// Returns the data of `path` if it is the node in which the server reports the usage.
    pub(super) fn reported_usage(&self, path: &str) -> Option<String> {
        (path == STATS)
            .then(|| self.usage(TOP))
            .map(|(nodes, bytes)| format!("count={nodes},bytes={bytes}"))
    }

    /// Returns the number of nodes in a subtree, and the size of their data.
    fn usage(&self, path: &str) -> (i64, i64) {
        let Some(node) = self.now(path) else {
            return (0, 0);
        };
        let children = self
            .children(path)
            .map(|name| self.usage(&format!("{path}/{name}")));
        children.fold((1, i64::from(node.stat.data_length)), |sum, child| {
            (sum.0 + child.0, sum.1 + child.1)
        })
    }
}
