//! Reads every node of one side of a verification, and detects writes that the side receives
//! meanwhile.
//!
//! An unchanged zxid proves that nothing was written. Otherwise another listing must find every
//! `Stat` unchanged. A recursive watch, where the server has one, also covers the time of that
//! listing.

use crate::connection::{OwnedReply, WINDOW};
use crate::error::CliError;
use crate::mirror::endpoint::{MirrorEndpoint, MirrorRateLimiter};
use crate::mirror::keeper::{KEEPER, check_path, has_built_in_node, is_keeper};
use crate::mirror::report::ProgressTimer;
use crate::mirror::wrapped_counters::{self, CountingNode, GivenCounter, HighestNumbers, WRAP};
use crate::path::{ROOT, below, join};
use crate::subtree::transfer::sequence::{counter, parent};
use crate::subtree::walk::{QUOTA_ROOT, SubtreeWalk, typed_stat};
use falconer_runtime::logging::stderr_line;
use falconer_tree::path::CONFIG;
use falconer_wire::acl_text::check_unmasked;
use falconer_wire::code::Code;
use falconer_wire::record::Stat;
use falconer_wire::request::Request;
use falconer_wire::response::Response;
use std::collections::BTreeMap;
use std::time::Instant;
use xxhash_rust::xxh3::xxh3_128;

/// The most requests that one node takes.
const REQUESTS_PER_NODE: usize = 3;

#[derive(Clone, Copy, Default)]
pub(super) struct CensusNode {
    pub stat: Stat,
    /// The hash of the data; `None` for null.
    pub data: Option<u128>,
    /// The hash of the ACL; `None` for the open one.
    pub acl: Option<u128>,
    /// The owner field that identifies containers and TTL nodes, if the server reports it.
    pub typed_owner: Option<i64>,
    /// The sequence counter, if the server reports it apart from `cversion`.
    pub typed_counter: Option<u32>,
    /// An ancestor of the subtree, whose other children may change.
    pub is_ancestor: bool,
}

impl CensusNode {
    /// Returns the sequence counter modulo 2^31.
    pub(super) fn counter(&self) -> u32 {
        self.typed_counter.unwrap_or_else(|| counter(&self.stat))
    }
}

/// The nodes of a subtree and of its quotas, with their ancestors.
pub(super) struct Census {
    pub top: String,
    pub nodes: BTreeMap<Box<str>, CensusNode>,
    /// The server counts writes to children in `cversion`.
    pub is_keeper: bool,
}

impl Census {
    pub(super) fn reports_types(&self) -> bool {
        self.nodes
            .get(self.top.as_str())
            .is_none_or(|node| node.typed_owner.is_some())
    }

    /// Replaces the counter that the server has reported with the operator's.
    pub(super) fn set_counter(&mut self, path: &str, next: u32) {
        if let Some(node) = self.nodes.get_mut(path) {
            node.typed_counter = Some(next % WRAP as u32);
        }
    }

    /// Returns the counters that a `Stat` cannot show. `server` is the one that was read.
    pub(super) fn wrapped_counters(
        &self,
        server: &mut MirrorEndpoint,
        given: &[GivenCounter],
    ) -> Result<BTreeMap<String, u32>, CliError> {
        let mut highest = HighestNumbers::default();
        for path in self.nodes.keys() {
            highest.note(path);
        }
        let copied = self.nodes.iter().filter(|(_, node)| !node.is_ancestor);
        let nodes = copied.map(|(path, node)| CountingNode {
            path,
            stat: &node.stat,
            visible: node.counter(),
        });
        wrapped_counters::find(server, self.is_keeper, nodes, &highest, given)
    }
}

pub(super) struct TreeReader {
    pub server: MirrorEndpoint,
    limiter: MirrorRateLimiter,
    /// The server's zxid before the last listing.
    zxid: i64,
}

impl TreeReader {
    pub(super) fn new(server: MirrorEndpoint, limiter: MirrorRateLimiter) -> TreeReader {
        TreeReader {
            server,
            limiter,
            zxid: 0,
        }
    }

    pub(super) fn read(&mut self) -> Result<Census, CliError> {
        match self.server.watch() {
            // Some servers close the connection of an unknown request.
            Ok(()) | Err(CliError::Closed) => {}
            Err(error) => return Err(error),
        }
        self.zxid = self.current_zxid()?;
        let top = self.server.top.clone();
        let mut roots = vec![top.clone()];
        if top != ROOT {
            let quotas = join(QUOTA_ROOT, &top);
            let exist = self
                .server
                .connection
                .call_all(&[&top, &quotas].map(|path| exists(path)))?;
            roots = [top.clone(), quotas]
                .into_iter()
                .zip(exist)
                .filter_map(|(path, reply)| (!is_missing(&reply)).then_some(path))
                .collect();
        }
        let mut nodes = BTreeMap::new();
        for root in &roots {
            self.read_subtree(root, &mut nodes)?;
        }
        for path in roots
            .iter()
            .flat_map(|root| std::iter::successors(parent(root), |path| parent(path)))
        {
            let node = self.read_nodes(&[path.into()])?.remove(0);
            nodes.entry(path.into()).or_insert(CensusNode {
                is_ancestor: true,
                ..node
            });
        }
        Ok(Census {
            top,
            nodes,
            is_keeper: is_keeper(&mut self.server)?,
        })
    }

    fn read_subtree(
        &mut self,
        root: &str,
        nodes: &mut BTreeMap<Box<str>, CensusNode>,
    ) -> Result<(), CliError> {
        let connection = &mut self.server.connection;
        let mut unlisted = Vec::new();
        // The comparison excludes the membership, so it need not be readable.
        if below(root, CONFIG).is_some() && !is_missing(&connection.call_all(&[exists(CONFIG)])?[0])
        {
            nodes.insert(CONFIG.into(), CensusNode::default());
            unlisted.push(CONFIG.into());
        }
        // Keeper lets no client write below its own node.
        if below(root, KEEPER).is_some() && has_built_in_node(connection)? {
            nodes.insert(KEEPER.into(), self.read_nodes(&[KEEPER.into()])?.remove(0));
            unlisted.push(KEEPER.into());
        }

        let mut walk = SubtreeWalk::from(root).without(unlisted);
        let mut progress = ProgressTimer::new();
        loop {
            let walked =
                walk.next_nodes(&mut self.server.connection, WINDOW / REQUESTS_PER_NODE)?;
            if walked.is_empty() {
                return Ok(());
            }
            let paths: Vec<String> = walked.iter().map(|node| node.path.clone()).collect();
            for (walked, node) in walked.into_iter().zip(self.read_nodes(&paths)?) {
                // The `Stat` of the listing, so that a later one shows a child that was missed.
                let stat = walked.stat;
                nodes.insert(walked.path.into(), CensusNode { stat, ..node });
            }
            if progress.is_due() {
                stderr_line!("{}: {} nodes read", self.server.name, nodes.len());
            }
        }
    }

    fn read_nodes(&mut self, paths: &[String]) -> Result<Vec<CensusNode>, CliError> {
        self.limiter.spend(paths.len())?;
        let mut requests = Vec::new();
        for path in paths {
            requests.push(Request::GetData {
                path: path.as_str().into(),
                watch: false,
            });
            requests.push(Request::GetAcl {
                path: path.as_str().into(),
            });
            requests.extend(self.server.reads_types.then(|| typed_stat(path.clone())));
        }
        let mut replies = self.server.connection.call_all(&requests)?.into_iter();
        paths
            .iter()
            .map(|path| {
                self.decode(
                    path,
                    replies
                        .by_ref()
                        .take(requests.len() / paths.len())
                        .collect(),
                )
            })
            .collect()
    }

    fn decode(&self, path: &str, replies: Vec<OwnedReply>) -> Result<CensusNode, CliError> {
        let mut node = CensusNode::default();
        check_path(path)?;
        if replies.iter().any(is_missing) {
            return Err(self.changed(path));
        }
        for reply in replies {
            match reply.checked(path)?.response()? {
                Response::Data(data, stat) => {
                    node.data = data.map(xxh3_128);
                    node.stat = stat;
                }
                Response::Stat(stat) => {
                    node.typed_owner = Some(stat.ephemeral_owner);
                    node.typed_counter = Some(counter(&stat));
                }
                Response::Acl(list, _) if check_unmasked(&list).is_err() => {
                    let name = &self.server.name;
                    return Err(CliError::Failed(format!(
                        "cannot read the full ACL of {path} on {name}: authenticate with the admin permission"
                    )));
                }
                Response::Acl(list, _) => {
                    let text: String = list
                        .iter()
                        .map(|entry| format!("{} {:?} {:?}\n", entry.perms, entry.scheme, entry.id))
                        .collect();
                    node.acl =
                        (!list.is_open() && !text.is_empty()).then(|| xxh3_128(text.as_bytes()));
                }
                _ => unreachable!("the response to one of the other requests"),
            }
        }
        Ok(node)
    }

    /// Fails if a node has changed since `census`. Returns false if the zxid made a listing
    /// unnecessary.
    pub(super) fn list_again_if_advanced(&mut self, census: &Census) -> Result<bool, CliError> {
        let zxid = self.current_zxid()?;
        self.check_events()?;
        if std::mem::replace(&mut self.zxid, zxid) == zxid {
            return Ok(false);
        }
        let quotas = join(QUOTA_ROOT, &census.top);
        if census.top != ROOT
            && !census.nodes.contains_key(quotas.as_str())
            && !is_missing(&self.server.connection.call_all(&[exists(&quotas)])?[0])
        {
            return Err(self.changed(&quotas));
        }
        let mut nodes = census
            .nodes
            .iter()
            .filter(|(path, _)| &***path != CONFIG)
            .peekable();
        while nodes.peek().is_some() {
            let batch: Vec<_> = nodes.by_ref().take(WINDOW).collect();
            self.limiter.spend(batch.len())?;
            let replies = self.server.connection.call_all(
                &batch
                    .iter()
                    .map(|(path, _)| exists(path))
                    .collect::<Vec<_>>(),
            )?;
            for ((path, node), reply) in batch.into_iter().zip(replies) {
                if is_missing(&reply) {
                    return Err(self.changed(path));
                }
                // Creating or deleting a child changes the parent's `Stat`.
                let Response::Stat(now) = reply.checked(path)?.response()? else {
                    unreachable!("the response to exists")
                };
                let own_fields = |stat: Stat| (stat.czxid, stat.mzxid, stat.aversion);
                if if node.is_ancestor {
                    own_fields(now) != own_fields(node.stat)
                } else {
                    now != node.stat
                } {
                    return Err(self.changed(path));
                }
            }
        }
        Ok(true)
    }

    /// Fails if the watch has seen a write that the ensemble has acknowledged by now.
    pub(super) fn check_watch(&mut self) -> Result<(), CliError> {
        self.server.sync()?;
        self.check_events()
    }

    fn check_events(&mut self) -> Result<(), CliError> {
        let changed = self.server.changed(Instant::now())?;
        changed.first().map_or(Ok(()), |path| {
            Err(self.changed(&join(&self.server.top, path)))
        })
    }

    fn current_zxid(&mut self) -> Result<i64, CliError> {
        self.server.sync()?;
        // The response to a read carries the last zxid that the server has applied.
        self.server.connection.call_all(&[exists(ROOT)])?;
        Ok(self.server.connection.last_zxid())
    }

    fn changed(&self, path: &str) -> CliError {
        let name = &self.server.name;
        CliError::Failed(format!(
            "{path} changed on {name} during the comparison; stop the clients, and do not move them to the target"
        ))
    }
}

fn exists(path: &str) -> Request<'_> {
    Request::Exists {
        path: path.into(),
        watch: false,
    }
}

fn is_missing(reply: &OwnedReply) -> bool {
    reply.reply().err == Code::NO_NODE
}
