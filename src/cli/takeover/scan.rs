//! Scans the old ensemble's data for whatever the new configuration cannot serve. This also reveals
//! settings that ZooKeeper gets from its command line, which its zoo.cfg does not show.

use super::old::OldEnsemble;
use super::settings::{remedy, supports_scheme};
use falconer_config::Settings;
use falconer_config::placement::ThreadPlacement;
use falconer_core::acl::acl_bytes;
use falconer_runtime::resources::{ResourcePlan, SystemLimits};
use falconer_tree::QuotaValues;
use falconer_tree::owner::NodeOwner;
use falconer_wire::limits::{EPHEMERALS_PER_SESSION_MAX, FRAME_BYTES_CEILING};
use falconer_zookeeper::{ZkAclId, ZkTree};
use std::collections::BTreeMap;

/// Size of a setData request without its path and data.
const REQUEST_OVERHEAD_BYTES: usize = 20;
/// A lower bound of the memory that a node needs besides its name and data.
const NODE_BYTES_MIN: usize = 48;

/// Returns one warning for each kind of problem. Each names a node that has it, and the remedy.
pub(super) fn problems(tree: &ZkTree, new: &Settings) -> Vec<String> {
    let mut first_ttl = None;
    let mut first_unused_container = None;
    let mut largest = (0, "");
    let mut tree_bytes = 0;
    let mut acls = BTreeMap::new();
    let mut ephemerals = BTreeMap::<i64, usize>::new();
    for (path, node) in tree.nodes() {
        let data_bytes = node.data.as_ref().map_or(0, |data| data.len());
        largest = largest.max((REQUEST_OVERHEAD_BYTES + path.len() + data_bytes, path));
        tree_bytes += NODE_BYTES_MIN + falconer_tree::path::name(path).len() + data_bytes;
        if node.acl != ZkAclId::OPEN && node.acl != ZkAclId::MISSING {
            acls.entry(node.acl).or_insert(path);
        }
        match NodeOwner::of(node.stat.owner) {
            NodeOwner::Ttl(_) => first_ttl = first_ttl.or(Some(path)),
            NodeOwner::Container if node.stat.creates == 0 => {
                first_unused_container = first_unused_container.or(Some(path))
            }
            NodeOwner::Session(session) => *ephemerals.entry(session).or_default() += 1,
            NodeOwner::Container | NodeOwner::None => {}
        }
    }
    let mut problems = Vec::new();
    if let Some(path) = first_ttl.filter(|_| !new.features.extended_types) {
        problems.push(format!(
            "{path} is a TTL node, which clients could no longer create: {}",
            remedy("extendedTypesEnabled", true)
        ));
    }
    if let Some(path) = first_unused_container.filter(|_| new.container.never_used_ms > 0) {
        let remedy = remedy("znode.container.maxNeverUsedIntervalMs", 0);
        problems.push(format!(
            "{path} is a container that never had a child, which the new servers would delete: \
             {remedy}"
        ));
    }
    let (bytes, path) = largest;
    let max = new.client.frame_bytes_max;
    if bytes > max {
        let remedy = if bytes > FRAME_BYTES_CEILING {
            "split its data".into()
        } else {
            remedy(
                "jute.maxbuffer",
                bytes.next_power_of_two().min(FRAME_BYTES_CEILING),
            )
        };
        problems.push(format!(
            "writing {path} takes a request of {bytes} bytes, and the new servers accept only \
             {max}: {remedy}"
        ));
    }
    let placement = ThreadPlacement::plan(&new.machine(), new);
    let plan = ResourcePlan::divide(SystemLimits::detect(new), new, &placement);
    let memory_max = plan
        .inspect_err(|error| problems.push(error.to_string()))
        .map_or(u64::MAX, |plan| plan.tree_bytes);
    if tree_bytes as u64 > memory_max {
        problems.push(format!(
            "the tree needs more than the {memory_max} bytes above which the new servers reject \
             writes: raise limits.tree_bytes_max or add memory"
        ));
    }
    if let Some((session, _)) = ephemerals
        .iter()
        .find(|(_, count)| **count > EPHEMERALS_PER_SESSION_MAX)
    {
        problems.push(format!(
            "session {session:#x} owns more than the {EPHEMERALS_PER_SESSION_MAX} ephemeral nodes \
             that the new servers allow: spread them over several sessions"
        ));
    }
    problems.extend(session_problems(tree, new));
    problems.extend(acl_problems(tree, &acls, new));
    problems
}

/// Returns a warning if the new servers would begin to enforce a hard quota.
pub(super) fn quota_problem(tree: &ZkTree, old: &OldEnsemble, new: &Settings) -> Option<String> {
    if old.settings.is_on("enforceQuota") || !new.features.enforce_quota {
        return None;
    }
    let subtree = tree.nodes().find_map(|(path, node)| {
        let subtree = path
            .strip_prefix("/zookeeper/quota/")?
            .strip_suffix("/zookeeper_limits")?;
        let limits = QuotaValues::parse(node.data.as_deref()?)?;
        (limits.count_hard >= 0 || limits.bytes_hard >= 0).then_some(subtree)
    })?;
    Some(format!(
        "/{subtree} has a hard quota, which the old servers ignore and the new ones would \
         enforce: remove the hard limits, or {}",
        remedy("enforceQuota", false)
    ))
}

fn session_problems(tree: &ZkTree, new: &Settings) -> Vec<String> {
    let mut problems = Vec::new();
    let max = new.limits.sessions_max;
    if max > 0 && tree.sessions().len() as u64 >= max {
        problems.push(format!(
            "the old servers have at least the {max} sessions that the new ones allow: raise \
             limits.sessions_max"
        ));
    }
    let longest = tree.sessions().map(|(_, timeout_ms)| timeout_ms).max();
    if let Some(timeout_ms) =
        longest.filter(|timeout_ms| i64::from(*timeout_ms) > i64::from(new.session.timeout_ms_max))
    {
        let remedy = remedy("maxSessionTimeout", timeout_ms);
        problems.push(format!(
            "a session has a timeout of {timeout_ms} ms, which the new servers would shorten: \
             {remedy}"
        ));
    }
    problems
}

/// `acls` holds each ACL that is in use, with the first node that has it.
fn acl_problems(tree: &ZkTree, acls: &BTreeMap<ZkAclId, &str>, new: &Settings) -> Vec<String> {
    let mut problems = Vec::new();
    let mut unsupported = BTreeMap::new();
    let acls = || acls.iter().map(|(id, path)| (tree.acl(*id), *path));
    if let Some((acl, path)) = acls()
        .max_by_key(|(acl, _)| acl.len())
        .filter(|(acl, _)| acl.len() as u64 > new.limits.acl_entries_max)
    {
        problems.push(format!(
            "the ACL of {path} has {} entries, more than the new servers accept: raise \
             limits.acl_entries_max",
            acl.len()
        ));
    }
    if let Some((_, path)) =
        acls().find(|(acl, _)| acl_bytes(acl) as u64 > new.limits.acl_bytes_max)
    {
        problems.push(format!(
            "the ACL of {path} is larger than the new servers accept: raise limits.acl_bytes_max, \
             or shorten it"
        ));
    }
    for (acl, path) in acls().filter(|_| !new.features.skip_acl) {
        unsupported.extend(
            acl.iter()
                .filter(|entry| !supports_scheme(new, &entry.scheme))
                .map(|entry| (&entry.scheme, path)),
        );
    }
    problems.extend(unsupported.into_iter().map(|(scheme, path)| {
        format!(
            "the ACL of {path} uses the scheme {scheme}, with which the new servers cannot \
             authenticate clients: configure it, or change the ACLs"
        )
    }));
    problems
}
