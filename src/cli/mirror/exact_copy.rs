//! A copy in memory of a subtree and its quotas with every `Stat`, read through the client
//! protocol.
//!
//! A pass lists every node and reads those whose `Stat` has changed. Every write changes a `Stat`,
//! so after a pass that finds no change, the copy is the state that the server had when that pass
//! began. A quota's usage changes without its `Stat`, so every pass reads it.
//!
//! A pass fails if the server no longer has the history of the earlier ones.

use super::endpoint::{MirrorEndpoint, MirrorRateLimiter};
use super::keeper::{check_path, is_keeper, own_subtrees};
use super::wrapped_counters::{self, Answer, CountingNode, GivenCounter, HighestNumbers};
use crate::connection::WINDOW;
use crate::error::CliError;
use crate::path::{ROOT, join};
use crate::subtree::continuity::{Continuity, NodeStamp};
use crate::subtree::transfer::sequence::{counter, parent, suffix};
use crate::subtree::transfer::{NodeParts, READ_AT_ONCE, read_nodes, stats};
use crate::subtree::walk::{QUOTA_ROOT, SYSTEM, SubtreeWalk, WalkedNode};
use falconer_runtime::logging::stderr_line;
use falconer_tree::owner::NodeOwner;
use falconer_tree::path::CONFIG;
use falconer_wire::code::Code;
use falconer_wire::record::{Acl, Stat};
use falconer_zookeeper::{ZkAclId, ZkNode, ZkPersistedStat, ZkTree};
use std::collections::{BTreeMap, HashMap};

struct CopiedNode {
    /// As listed before the other fields were read, so that the next pass notices a write in
    /// between.
    stat: Stat,
    data: Option<Box<[u8]>>,
    acl: ZkAclId,
    owner: NodeOwner,
    /// The sequence counter, as far as the server reveals it.
    counter: u32,
    /// The last pass that found the node.
    pass: u32,
}

/// By path, what Keeper's `cversion` adds to the one that follows from the counter.
type ChildSets = BTreeMap<Box<str>, u32>;

/// What one pass found.
#[derive(Default)]
pub(super) struct Pass {
    /// Number of nodes that were created, changed or deleted since the previous pass.
    pub changes: usize,
    pub last_changed: String,
    /// At most [`WINDOW`] of the ephemeral nodes, none of which is copied.
    pub ephemerals: Vec<String>,
}

impl Pass {
    fn note_change(&mut self, path: &str) {
        self.changes += 1;
        path.clone_into(&mut self.last_changed);
    }
}

#[derive(Default)]
pub(super) struct ExactCopy {
    nodes: HashMap<Box<str>, CopiedNode>,
    /// Holds only the ACLs, until [`ExactCopy::finish`].
    tree: ZkTree,
    pass: u32,
    /// Whether the last pass skipped ephemeral nodes.
    has_ephemerals: bool,
    /// Includes the ephemeral nodes of all passes: they are the only children of some parents.
    highest_numbers: HighestNumbers,
}

impl ExactCopy {
    pub(super) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Makes one pass, and tells `progress` the number of nodes listed so far. After an error,
    /// another pass may follow.
    pub(super) fn refresh(
        &mut self,
        server: &mut MirrorEndpoint,
        limiter: &mut MirrorRateLimiter,
        mut progress: impl FnMut(usize) -> Result<(), CliError>,
    ) -> Result<Pass, CliError> {
        server.reconnect()?;
        self.pass += 1;
        let mut excluded = own_subtrees(&mut server.connection)?;
        excluded.push(CONFIG.into());
        let mut pass = Pass::default();
        let mut listed = 0;
        let mut continuity = Continuity::default();
        for node in self.nodes.values() {
            continuity.on_earlier_node(NodeStamp::of(&node.stat));
        }
        for root in roots(&server.top)
            .iter()
            .filter(|root| !excluded.contains(root))
        {
            let mut walk = SubtreeWalk::from(root).without(excluded.clone());
            loop {
                progress(listed)?;
                let nodes = match walk.next_nodes(&mut server.connection, WINDOW) {
                    // Only a missing root is an error of a walk.
                    Err(error) if error.is(Code::NO_NODE) => break,
                    Ok(nodes) if nodes.is_empty() => break,
                    nodes => nodes?,
                };
                limiter.spend(nodes.len())?;
                listed += nodes.len();

                let mut changed = Vec::new();
                let mut stats = Vec::new();
                for node in nodes {
                    check_path(&node.path)?;
                    if self.needs_reading(&node, &mut pass, &mut continuity) {
                        changed.push(node.path);
                        stats.push(node.stat);
                    }
                }
                continuity.check().map_err(|why| lost_data(server, &why))?;
                changed
                    .chunks(READ_AT_ONCE)
                    .zip(stats.chunks(READ_AT_ONCE))
                    .try_for_each(|(paths, stats)| self.read(server, paths, stats))?;
            }
        }
        continuity.finish().map_err(|why| lost_data(server, &why))?;
        for (path, _) in self.nodes.extract_if(|_, node| node.pass != self.pass) {
            pass.note_change(&path);
        }
        self.has_ephemerals = !pass.ephemerals.is_empty();
        Ok(pass)
    }

    /// Compares a listed node with its copy.
    fn needs_reading(
        &mut self,
        WalkedNode { path, stat, .. }: &WalkedNode,
        pass: &mut Pass,
        continuity: &mut Continuity,
    ) -> bool {
        let known = self.nodes.get_mut(path.as_str());
        match &known {
            Some(node) => continuity.compare(path, NodeStamp::of(&node.stat), NodeStamp::of(stat)),
            None => self.highest_numbers.note(path),
        }
        if NodeOwner::of(stat.ephemeral_owner).is_session() {
            if pass.ephemerals.len() < WINDOW {
                pass.ephemerals.push(path.clone());
            }
            return false;
        }
        match known.filter(|node| node.stat == *stat) {
            Some(_) if is_quota_usage(path) => true,
            Some(node) => {
                node.pass = self.pass;
                false
            }
            None => {
                pass.note_change(path);
                true
            }
        }
    }

    fn read(
        &mut self,
        server: &mut MirrorEndpoint,
        paths: &[String],
        stats: &[Stat],
    ) -> Result<(), CliError> {
        let paths = Vec::from_iter(paths.iter().map(String::as_str));
        let parts = NodeParts {
            acl: true,
            is_acl_optional: false,
            types: server.reads_types,
        };
        for (node, &stat) in read_nodes(&mut server.connection, &paths, parts)?
            .into_iter()
            .zip(stats)
        {
            let Some((entry, _)) = node else { continue };
            let mut list = Vec::new();
            if let Some(acl) = &entry.acl {
                list.extend(acl.list().iter().map(|acl| Acl {
                    perms: acl.perms as i32,
                    scheme: acl.scheme.into(),
                    id: acl.id.into(),
                }));
            }
            let acl = if list.is_empty() {
                ZkAclId::OPEN
            } else {
                self.tree.intern(&list)
            };
            let counter = entry
                .next_sequence
                .filter(|_| server.reads_types)
                .unwrap_or_else(|| counter(&stat));
            let node = CopiedNode {
                stat,
                data: entry.data,
                acl,
                owner: entry.owner,
                counter,
                pass: self.pass,
            };
            self.nodes.insert(entry.path.into(), node);
        }
        Ok(())
    }

    /// Returns true for a Keeper whose data came from ZooKeeper. Keeper's converter drops the
    /// earlier deletions from each `cversion`, so [`counter`] is too low, and would issue a name
    /// again. The `cversion` itself is never too low.
    ///
    /// A child whose number is ahead of its parent's counter shows that, unless the server has
    /// `confirmed` the counter or the number comes from elsewhere.
    fn is_converted_keeper(&self, has_quotas: bool, confirmed: &BTreeMap<String, u32>) -> bool {
        let is_ahead = |path: &str| {
            let parent = parent(path)
                .filter(|parent| !confirmed.contains_key(*parent) && !self.is_database_log(parent))
                .and_then(|parent| self.nodes.get(parent));
            let number = suffix(path).filter(|number| path.ends_with(&format!("-{number:010}")));
            parent.zip(number).is_some_and(|(parent, number)| {
                (counter(&parent.stat)..parent.stat.cversion.max(0) as u32).contains(&number)
            })
        };
        has_quotas || self.nodes.keys().any(|path| is_ahead(path))
    }

    /// ClickHouse numbers the log of a Replicated database with the counter of the log's sibling.
    fn is_database_log(&self, path: &str) -> bool {
        path.strip_suffix("/log").is_some_and(|database| {
            self.nodes
                .contains_key(format!("{database}/counter").as_str())
        })
    }

    /// Asks the server about each counter that a conversion may have hidden, and returns those that
    /// are what they seem.
    fn confirmed_counters(
        &self,
        server: &mut MirrorEndpoint,
    ) -> Result<BTreeMap<String, u32>, CliError> {
        let doubtful = self
            .nodes
            .iter()
            .filter(|(_, node)| i64::from(node.stat.cversion) > i64::from(node.counter));
        let questions: Vec<(&str, u64)> = doubtful
            .map(|(path, node)| (&**path, node.counter.into()))
            .collect();
        let answers = wrapped_counters::ask(&mut server.connection, &questions)?;
        let confirmed = questions
            .into_iter()
            .zip(answers)
            .filter(|(_, answer)| *answer == Answer::Yes);
        Ok(confirmed
            .map(|((path, next), _)| (path.into(), next as u32))
            .collect())
    }

    /// Adds the ancestors of a subtree, and returns the nodes as Falconer stores them.
    pub(super) fn finish(
        mut self,
        server: &mut MirrorEndpoint,
        given: &[GivenCounter],
    ) -> Result<(ZkTree, ChildSets), CliError> {
        if !self.nodes.contains_key(server.top.as_str()) {
            return Err(CliError::Failed(format!(
                "{} does not exist, or is not a node that can be copied",
                server.name
            )));
        }
        let has_quotas = stats(&mut server.connection, &[QUOTA_ROOT.into()], false)?[0].is_some();
        let is_keeper = is_keeper(server)?;
        let mut counters = BTreeMap::new();
        let seems_converted = is_keeper && self.is_converted_keeper(has_quotas, &counters);
        if seems_converted {
            counters = self.confirmed_counters(server)?;
        }
        let is_converted = seems_converted && self.is_converted_keeper(has_quotas, &counters);
        if is_converted {
            stderr_line!(
                "this Keeper's data was converted from ZooKeeper, which hides its sequence \
                 counters; they may skip numbers"
            );
        }
        counters.extend(self.wrapped_counters(server, is_keeper, given)?);
        let mut ancestors = Vec::new();
        for root in roots(&server.top)
            .iter()
            .filter(|root| self.nodes.contains_key(root.as_str()))
        {
            ancestors
                .extend(std::iter::successors(parent(root), |path| parent(path)).map(String::from));
        }
        for path in ancestors {
            let path = [path];
            let stat = stats(&mut server.connection, &path, false)?[0];
            self.read(server, &path, stat.as_slice())?;
            if !self.nodes.contains_key(path[0].as_str()) {
                return Err(CliError::Failed(format!(
                    "{} was deleted during the copy",
                    path[0]
                )));
            }
        }
        Ok(self.into_tree(is_keeper || server.reads_types, is_converted, &counters))
    }

    /// Returns the true counters of the nodes whose `cversion` has wrapped.
    fn wrapped_counters(
        &self,
        server: &mut MirrorEndpoint,
        is_keeper: bool,
        given: &[GivenCounter],
    ) -> Result<BTreeMap<String, u32>, CliError> {
        wrapped_counters::check_given(given, |path| self.nodes.contains_key(path))?;
        let nodes = self.nodes.iter().map(|(path, node)| CountingNode {
            path,
            stat: &node.stat,
            visible: node.counter,
        });
        let counters =
            wrapped_counters::find(server, is_keeper, nodes, &self.highest_numbers, given)?;
        for (path, next) in &counters {
            stderr_line!("the sequence counter of {path} continues at {next}");
        }
        Ok(counters)
    }

    /// Adds the system nodes that the copy lacks.
    fn into_tree(
        self,
        has_keepers_cversion: bool,
        is_converted: bool,
        counters: &BTreeMap<String, u32>,
    ) -> (ZkTree, ChildSets) {
        let mut child_sets = ChildSets::new();
        let ExactCopy {
            nodes,
            mut tree,
            has_ephemerals,
            ..
        } = self;
        for (
            path,
            CopiedNode {
                stat,
                data,
                acl,
                owner,
                counter,
                ..
            },
        ) in nodes
        {
            let [czxid, mzxid, pzxid] =
                [stat.czxid, stat.mzxid, stat.pzxid].map(|zxid| zxid.max(0).into());
            let creates = (counter as i32).max(if is_converted { stat.cversion } else { 0 });
            let creates = counters
                .get(&*path)
                .map_or(creates, |counter| *counter as i32);
            let sets = stat
                .cversion
                .wrapping_add(stat.num_children)
                .wrapping_sub(creates.wrapping_mul(2));
            // ZooKeeper's own system nodes have a `cversion` that follows from no counter.
            if sets != 0 && creates != 0 && has_keepers_cversion {
                child_sets.insert(path.clone(), sets as u32);
            }
            let Stat {
                ctime: ctime_ms,
                mtime: mtime_ms,
                version,
                aversion,
                ..
            } = stat;
            let stat = ZkPersistedStat {
                czxid,
                mzxid,
                pzxid,
                ctime_ms,
                mtime_ms,
                version,
                aversion,
                creates,
                owner: owner.raw(),
            };
            tree.insert(&path, ZkNode { data, acl, stat });
        }
        for path in [SYSTEM, QUOTA_ROOT] {
            tree.insert(
                path,
                ZkNode {
                    data: Some(Box::default()),
                    acl: ZkAclId::OPEN,
                    stat: ZkPersistedStat::default(),
                },
            );
        }
        tree.add_config_node();
        if has_ephemerals {
            tree.recount_quotas();
        }
        (tree, child_sets)
    }
}

fn lost_data(server: &MirrorEndpoint, why: &str) -> CliError {
    CliError::Failed(format!(
        "{} has lost data during the copy, or is now another ensemble: {why}. Nothing was saved; \
         check the source, and start again",
        server.name
    ))
}

/// Returns the subtree at `top` and that of its quotas.
fn roots(top: &str) -> Vec<String> {
    std::iter::once(top.to_owned())
        .chain((top != ROOT).then(|| join(QUOTA_ROOT, top)))
        .collect()
}

fn is_quota_usage(path: &str) -> bool {
    path.starts_with(QUOTA_ROOT) && path.ends_with("/zookeeper_stats")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::path::child;

    /// Returns the counter of a Keeper's `/log`, whose only child has `name`.
    fn counter_of_log(cversion: i32, name: &str, has_quotas: bool) -> i32 {
        let node = |stat| CopiedNode {
            stat,
            data: None,
            acl: ZkAclId::OPEN,
            owner: NodeOwner::None,
            counter: counter(&stat),
            pass: 0,
        };
        let mut copy = ExactCopy::default();
        copy.nodes.insert(
            "/log".into(),
            node(Stat {
                cversion,
                num_children: 1,
                ..Stat::default()
            }),
        );
        copy.nodes
            .insert(child("/log", name).into(), node(Stat::default()));
        let is_converted = copy.is_converted_keeper(has_quotas, &BTreeMap::new());
        copy.into_tree(true, is_converted, &BTreeMap::new())
            .0
            .node("/log")
            .unwrap()
            .stat
            .creates
    }

    #[test]
    fn the_counter_of_a_converted_keeper_is_never_too_low() {
        // 100 creations and 99 deletions.
        assert_eq!(counter_of_log(199, "log-0000000099", false), 100);
        assert_eq!(counter_of_log(199, "hash_770000000150", false), 100);
        assert_eq!(counter_of_log(100, "log-0000000099", false), 100);
        assert_eq!(counter_of_log(100, "log-0000000003", true), 100);
    }
}
