//! A copy in memory of a server's whole tree with every `Stat`, read through the client protocol.
//!
//! A pass lists every node and reads those whose `Stat` has changed. Every write changes a `Stat`, so after a pass that finds no change,
//! the copy is the state that the server had when that pass began.

use super::endpoint::{MirrorEndpoint, MirrorRateLimiter};
use super::keeper::KEEPER;
use crate::connection::WINDOW;
use crate::error::CliError;
use crate::path::{ROOT, child};
use crate::transfer::READ_AT_ONCE;
use crate::transfer::sequence::{counter, parent, suffix};
use crate::walk::SYSTEM;
use falconer_core::tree::owner::NodeOwner;
use falconer_core::zookeeper::{FileAcl, FileNode, ZkPersistedStat, ZkTree};
use falconer_runtime::logging::stderr_line;
use falconer_wire::code::Code;
use falconer_wire::record::{Acl, Stat};
use falconer_wire::request::Request;
use std::collections::HashMap;

const QUOTAS: &str = "/zookeeper/quota";

struct CopiedNode {
    /// As listed before the other fields were read, so that the next pass notices a write in between.
    stat: Stat,
    data: Option<Box<[u8]>>,
    acl: FileAcl,
    owner: NodeOwner,
    /// The last pass that found the node.
    pass: u32,
}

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
    /// Holds only the ACLs, until [`ExactCopy::into_tree`].
    tree: ZkTree,
    pass: u32,
    /// The `Stat` of `/keeper`, if the root lists it.
    keeper: Option<Stat>,
}

impl ExactCopy {
    pub(super) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Makes one pass. After an error, another pass may follow.
    pub(super) fn refresh(&mut self, server: &mut MirrorEndpoint, limiter: &mut MirrorRateLimiter) -> Result<Pass, CliError> {
        server.reconnect()?;
        self.pass += 1;
        let (mut pass, mut waiting) = (Pass::default(), vec![ROOT.to_owned()]);
        while !waiting.is_empty() {
            let paths = waiting.split_off(waiting.len().saturating_sub(WINDOW));
            limiter.spend(paths.len())?;
            let requests: Vec<_> = paths.iter().map(|path| Request::GetChildren2 { path: path.as_str().into(), watch: false }).collect();
            let listings = server.connection.call_all(&requests)?;
            let (mut changed, mut stats) = (Vec::new(), Vec::new());
            for (path, listing) in paths.into_iter().zip(listings) {
                if listing.reply().err == Code::NO_NODE {
                    pass.note_change(&path);
                    continue;
                }
                let listing = listing.checked(&path)?;
                let (names, stat) = listing.reply().children_and_stat()?;
                if path == KEEPER {
                    self.keeper = Some(stat);
                    continue;
                }
                waiting.extend(names.iter().map(|name| child(&path, name)).filter(|child| path != SYSTEM || child == QUOTAS));
                match (NodeOwner::of(stat.ephemeral_owner), self.nodes.get_mut(path.as_str())) {
                    (NodeOwner::Session(_), _) => pass.ephemerals.extend((pass.ephemerals.len() < WINDOW).then_some(path)),
                    (_, Some(node)) if node.stat == stat => node.pass = self.pass,
                    _ => {
                        pass.note_change(&path);
                        changed.push(path);
                        stats.push(stat);
                    }
                }
            }
            changed.chunks(READ_AT_ONCE).zip(stats.chunks(READ_AT_ONCE)).try_for_each(|(paths, stats)| self.read(server, paths, stats))?;
        }
        self.nodes.extract_if(|_, node| node.pass != self.pass).for_each(|(path, _)| pass.note_change(&path));
        Ok(pass)
    }

    fn read(&mut self, server: &mut MirrorEndpoint, paths: &[String], stats: &[Stat]) -> Result<(), CliError> {
        for (node, &stat) in server.read(paths, true)?.into_iter().zip(stats) {
            let Some((entry, _)) = node else { continue };
            let mut list = Vec::new();
            if let Some(acl) = &entry.acl {
                list.extend(acl.list().iter().map(|acl| Acl { perms: acl.perms as i32, scheme: acl.scheme.into(), id: acl.id.into() }));
            }
            let acl = if list.is_empty() { FileAcl::OPEN } else { self.tree.intern(&list) };
            let node = CopiedNode { stat, data: entry.data.map(Into::into), acl, owner: entry.owner, pass: self.pass };
            self.nodes.insert(entry.path.into(), node);
        }
        Ok(())
    }

    /// Returns true for a Keeper whose data came from ZooKeeper. Keeper's converter drops the earlier deletions from each `cversion`,
    /// so [`counter`] is too low, and would issue a name again. The `cversion` itself is never too low.
    fn is_converted_keeper(&self) -> bool {
        let is_ahead = |path: &str| {
            let parent = parent(path).and_then(|parent| self.nodes.get(parent));
            let number = suffix(path).filter(|number| path.ends_with(&format!("-{number:010}")));
            parent.zip(number).is_some_and(|(parent, number)| (counter(&parent.stat)..parent.stat.cversion.max(0) as u32).contains(&number))
        };
        self.keeper.is_some_and(|stat| stat.czxid == 0) && (self.nodes.contains_key(QUOTAS) || self.nodes.keys().any(|path| is_ahead(path)))
    }

    /// Returns the nodes as Falconer stores them, with the system nodes that the server lacks.
    pub(super) fn into_tree(self) -> ZkTree {
        let is_converted = self.is_converted_keeper();
        if is_converted {
            stderr_line!("this Keeper's data was converted from ZooKeeper, which hides its sequence counters; they may skip numbers");
        }
        if self.keeper.is_some_and(|stat| stat.czxid != 0) {
            stderr_line!("{KEEPER} is left out, because ClickHouse reserves that path for the server");
        }
        let ExactCopy { nodes, mut tree, .. } = self;
        for (path, CopiedNode { stat, data, acl, owner, .. }) in nodes {
            let [czxid, mzxid, pzxid] = [stat.czxid, stat.mzxid, stat.pzxid].map(|zxid| zxid.max(0).into());
            let creates = (counter(&stat) as i32).max(if is_converted { stat.cversion } else { 0 });
            let Stat { ctime: ctime_ms, mtime: mtime_ms, version, aversion, .. } = stat;
            let stat = ZkPersistedStat { czxid, mzxid, pzxid, ctime_ms, mtime_ms, version, aversion, creates, owner: owner.raw() };
            tree.insert(&path, FileNode { data, acl, stat });
        }
        for path in [SYSTEM, QUOTAS] {
            tree.insert(path, FileNode { data: Some(Box::default()), acl: FileAcl::OPEN, stat: ZkPersistedStat::default() });
        }
        tree.add_config_node();
        tree
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the counter of a Keeper's `/log`, whose only child has `name`.
    fn counter_of_log(cversion: i32, name: &str, others: &[&str]) -> i32 {
        let node = |stat| CopiedNode { stat, data: None, acl: FileAcl::OPEN, owner: NodeOwner::None, pass: 0 };
        let mut copy = ExactCopy { keeper: Some(Stat::default()), ..ExactCopy::default() };
        copy.nodes.insert("/log".into(), node(Stat { cversion, num_children: 1, ..Stat::default() }));
        copy.nodes.extend(others.iter().chain([&&*child("/log", name)]).map(|&path| (path.into(), node(Stat::default()))));
        copy.into_tree().node("/log").unwrap().stat.creates
    }

    #[test]
    fn the_counter_of_a_converted_keeper_is_never_too_low() {
        // 100 creations and 99 deletions.
        assert_eq!(counter_of_log(199, "log-0000000099", &[]), 100);
        assert_eq!(counter_of_log(199, "hash_770000000150", &[]), 100);
        assert_eq!(counter_of_log(100, "log-0000000099", &[]), 100);
        assert_eq!(counter_of_log(100, "log-0000000003", &[QUOTAS]), 100);
    }
}
