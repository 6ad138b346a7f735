//! ZooKeeper's tree, built from a fuzzy snapshot and the transactions that it may already contain.
//!
//! ZooKeeper takes snapshots while writes continue, so parts of one are newer than its zxid. Replay
//! makes it consistent using ZooKeeper's rules: a create of an existing node updates its ACL and
//! the parent's counters, and a delete or update of a missing node is ignored. The digest verifies
//! the result. Transactions are final results, so versions and permissions are not checked.

use super::digest::TreeDigest;
use super::txn::{ZkTxn, ZkTxnOp};
use falconer_core::acl::ip_matches;
use falconer_tree::owner::{NodeOwner, is_session};
use falconer_tree::path;
use falconer_wire::jute;
use falconer_wire::record::Acl;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;

/// Identifies an ACL within one [`ZkTree`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ZkAclId(u32);

impl ZkAclId {
    /// `world:anyone` with all permissions.
    pub const OPEN: ZkAclId = ZkAclId(0);
    /// An ACL that the snapshot does not define, because the node is newer than the snapshot's ACL
    /// section. Replay repairs it.
    pub const MISSING: ZkAclId = ZkAclId(u32::MAX);
}

/// The stat fields that ZooKeeper persists (`StatPersisted`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ZkPersistedStat {
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub ctime_ms: i64,
    pub mtime_ms: i64,
    pub version: i32,
    /// Number of children ever created. It differs from the cversion that clients see.
    pub creates: i32,
    pub aversion: i32,
    /// See [`NodeOwner`].
    pub owner: i64,
    pub pzxid: Zxid,
}

impl ZkPersistedStat {
    pub(crate) const BYTES: usize = 60;

    /// Decodes the snapshot encoding.
    pub fn decode(bytes: &[u8; ZkPersistedStat::BYTES]) -> ZkPersistedStat {
        let mut reader = jute::JuteReader::new(bytes);
        let mut read = || -> Result<ZkPersistedStat, jute::Malformed> {
            Ok(ZkPersistedStat {
                czxid: reader.i64()?.into(),
                mzxid: reader.i64()?.into(),
                ctime_ms: reader.i64()?,
                mtime_ms: reader.i64()?,
                version: reader.i32()?,
                creates: reader.i32()?,
                aversion: reader.i32()?,
                owner: reader.i64()?,
                pzxid: reader.i64()?.into(),
            })
        };
        read().expect("60 bytes are enough")
    }

    /// Encodes the fields in the order that the digest uses.
    fn digest_bytes(&self) -> [u8; ZkPersistedStat::BYTES] {
        let mut bytes = [0; ZkPersistedStat::BYTES];
        let longs = [
            self.czxid.0,
            self.mzxid.0,
            self.pzxid.0,
            self.ctime_ms as u64,
            self.mtime_ms as u64,
        ];
        for (field, place) in longs.iter().zip(bytes.as_chunks_mut().0) {
            *place = field.to_be_bytes();
        }
        for (field, place) in [self.version, self.creates, self.aversion]
            .iter()
            .zip(bytes[40..52].as_chunks_mut().0)
        {
            *place = field.to_be_bytes();
        }
        bytes[52..].copy_from_slice(&self.owner.to_be_bytes());
        bytes
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ZkNode {
    /// `None` is null data, which clients distinguish from empty data.
    pub data: Option<Box<[u8]>>,
    pub acl: ZkAclId,
    pub stat: ZkPersistedStat,
}

/// The sessions, ACLs and nodes of a ZooKeeper server.
#[derive(Default)]
pub struct ZkTree {
    /// Nodes by path, with the root as `/`. Parents sort before their children.
    nodes: BTreeMap<Box<str>, ZkNode>,
    /// The nodes of each owner. That includes TTLs, because the ids of the sessions of server 255
    /// can look like them.
    ephemerals: BTreeMap<i64, BTreeSet<Box<str>>>,
    /// Session timeouts in milliseconds.
    sessions: BTreeMap<i64, i32>,
    /// The ACL with id n is at index n - 1.
    acls: Vec<Vec<Acl>>,
    acl_ids: BTreeMap<Vec<u8>, ZkAclId>,
    /// The ids of all `ip` entries in `acls`.
    networks: BTreeSet<String>,
    digest: TreeDigest,
}

impl ZkTree {
    // ---- reading

    pub fn nodes(&self) -> impl ExactSizeIterator<Item = (&str, &ZkNode)> {
        self.nodes.iter().map(|(path, node)| (&**path, node))
    }

    pub fn node(&self, path: &str) -> Option<&ZkNode> {
        self.nodes.get(path)
    }

    /// Returns each session's id and timeout in milliseconds.
    pub fn sessions(&self) -> impl ExactSizeIterator<Item = (i64, i32)> {
        self.sessions
            .iter()
            .map(|(id, timeout_ms)| (*id, *timeout_ms))
    }

    pub(super) fn has_session(&self, id: i64) -> bool {
        self.sessions.contains_key(&id)
    }

    fn is_missing_session(&self, owner: i64) -> bool {
        is_session(owner) && !self.has_session(owner)
    }

    /// Returns the number of nodes, excluding ephemeral nodes whose session does not exist.
    pub fn live_node_count(&self) -> usize {
        self.nodes.len()
            - self
                .ephemerals
                .iter()
                .filter(|(id, _)| self.is_missing_session(**id))
                .map(|(_, owned)| owned.len())
                .sum::<usize>()
    }

    /// Returns the id of an `ip` ACL entry that matches `address` but not `other`. The entry may no
    /// longer be in use.
    pub fn network_with_only(&self, address: IpAddr, other: IpAddr) -> Option<&str> {
        self.networks
            .iter()
            .map(String::as_str)
            .find(|network| ip_matches(address, network) && !ip_matches(other, network))
    }

    /// Returns an ACL. `id` must not be [`ZkAclId::OPEN`] or [`ZkAclId::MISSING`].
    pub fn acl(&self, id: ZkAclId) -> &[Acl] {
        &self.acls[id.0 as usize - 1]
    }

    /// Returns the tree digest of a ZooKeeper whose default charset is UTF-8.
    pub fn digest(&self) -> u64 {
        self.digest.utf8()
    }

    /// Returns whether a ZooKeeper that reports this digest has the same tree.
    pub(super) fn has_digest(&self, digest: u64) -> bool {
        self.digest.matches(digest)
    }

    /// Returns the zxid of the last change to any node. That of the membership is left out, because
    /// it can be the start of an epoch.
    pub(super) fn last_change(&self) -> Zxid {
        self.nodes()
            .filter(|(path, _)| *path != path::CONFIG)
            .map(|(_, node)| node.stat.mzxid.max(node.stat.pzxid))
            .fold(Zxid::ZERO, Zxid::max)
    }

    /// Returns a TTL node in the format of ZooKeeper 3.5.3, which reads as an ephemeral node
    /// without a session.
    pub(super) fn first_353_ttl_node(&self) -> Option<&str> {
        let is_ttl = |owner: i64| owner.to_be_bytes()[0] == 0x80 && !self.has_session(owner);
        let (_, paths) = self.ephemerals.iter().find(|(owner, _)| is_ttl(**owner))?;
        paths.first().map(|path| &**path)
    }

    // ---- building

    /// Returns the tree of a new ZooKeeper server.
    pub fn fresh() -> ZkTree {
        let mut tree = ZkTree::default();
        for path in [path::ROOT, "/zookeeper", "/zookeeper/quota"] {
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
        tree
    }

    /// Returns the id of this ACL. Equal ACLs share an id.
    pub fn intern(&mut self, list: &[Acl]) -> ZkAclId {
        if is_open(list) {
            return ZkAclId::OPEN;
        }
        let mut bytes = Vec::new();
        for Acl { perms, scheme, id } in list {
            jute::write_i32(&mut bytes, *perms);
            jute::write_string(&mut bytes, scheme);
            jute::write_string(&mut bytes, id);
        }
        let next = ZkAclId(self.acls.len() as u32 + 1);
        *self.acl_ids.entry(bytes).or_insert_with(|| {
            self.acls.push(list.to_vec());
            self.networks.extend(
                list.iter()
                    .filter(|entry| entry.scheme == "ip")
                    .map(|entry| entry.id.clone()),
            );
            next
        })
    }

    pub(crate) fn add_session(&mut self, id: i64, timeout_ms: i32) {
        self.sessions.insert(id, timeout_ms);
    }

    /// Inserts a node. Returns false if the path already exists.
    pub fn insert(&mut self, path: &str, node: ZkNode) -> bool {
        if self.nodes.contains_key(path) {
            return false;
        }
        self.digest.add(item(path, &node));
        if let NodeOwner::Session(_) | NodeOwner::Ttl(_) = NodeOwner::of(node.stat.owner) {
            self.ephemerals
                .entry(node.stat.owner)
                .or_default()
                .insert(path.into());
        }
        self.nodes.insert(path.into(), node);
        true
    }

    /// Modifies a node. Returns false if it does not exist.
    pub fn change(&mut self, path: &str, change: impl FnOnce(&mut ZkNode)) -> bool {
        let Some(node) = self.nodes.get_mut(path) else {
            return false;
        };
        self.digest.remove(item(path, node));
        change(node);
        self.digest.add(item(path, node));
        true
    }

    /// Deletes a node. The parent's pzxid is updated even if the node does not exist.
    pub(crate) fn delete(&mut self, path: &str, zxid: Zxid) {
        if let Some(parent) = path::parent(path) {
            self.change(parent, |parent| {
                parent.stat.pzxid = parent.stat.pzxid.max(zxid)
            });
        }
        let Some(node) = self.nodes.remove(path) else {
            return;
        };
        self.digest.remove(item(path, &node));
        let id = node.stat.owner;
        if let Some(owned) = self.ephemerals.get_mut(&id) {
            owned.remove(path);
            if owned.is_empty() {
                self.ephemerals.remove(&id);
            }
        }
    }

    /// Adds `/zookeeper/config` if it is missing, as it is on old servers.
    pub fn add_config_node(&mut self) {
        let acl = self.intern(&[Acl {
            perms: 1,
            scheme: "world".into(),
            id: "anyone".into(),
        }]);
        self.insert(
            "/zookeeper/config",
            ZkNode {
                data: None,
                acl,
                stat: ZkPersistedStat {
                    aversion: -1,
                    ..ZkPersistedStat::default()
                },
            },
        );
    }

    // ---- transactions

    pub fn apply(&mut self, txn: &ZkTxn<'_>) {
        match &txn.op {
            ZkTxnOp::CreateSession { timeout_ms } => self.add_session(txn.session, *timeout_ms),
            ZkTxnOp::CloseSession { paths } => {
                for path in paths {
                    self.delete(path, txn.zxid);
                }
                self.sessions.remove(&txn.session);
                self.delete_ephemerals(txn.session, txn.zxid);
            }
            ZkTxnOp::Multi(ops) => {
                for op in ops {
                    self.operation(txn, op);
                }
            }
            op => self.operation(txn, op),
        }
    }

    /// Deletes the session's ephemeral nodes and returns their number.
    fn delete_ephemerals(&mut self, session: i64, zxid: Zxid) -> usize {
        let owned = self.ephemerals.remove(&session).unwrap_or_default();
        for path in &owned {
            self.delete(path, zxid);
        }
        owned.len()
    }

    /// Deletes the ephemeral nodes whose session does not exist, as ZooKeeper does at startup.
    /// Returns their number.
    pub(crate) fn delete_orphans(&mut self, zxid: Zxid) -> usize {
        let gone: Vec<i64> = self
            .ephemerals
            .keys()
            .copied()
            .filter(|id| self.is_missing_session(*id))
            .collect();
        gone.iter()
            .map(|id| self.delete_ephemerals(*id, zxid))
            .sum()
    }

    /// Ends the sessions whose ids look like a TTL, which a node of ours cannot have as its owner.
    /// Returns their number and that of their ephemeral nodes.
    pub(super) fn end_sessions_like_ttls(&mut self, zxid: Zxid) -> (usize, usize) {
        let ended = self.sessions.extract_if(.., |id, _| !is_session(*id));
        let ended: Vec<i64> = ended.map(|(id, _)| id).collect();
        let nodes = ended.iter().map(|id| self.delete_ephemerals(*id, zxid));
        (ended.len(), nodes.sum())
    }

    fn operation(&mut self, txn: &ZkTxn<'_>, op: &ZkTxnOp<'_>) {
        match op {
            ZkTxnOp::Create {
                path,
                data,
                acl,
                owner,
                parent_creates,
            } => {
                let acl = self.intern(acl);
                let zxid = txn.zxid;
                let time_ms = txn.time_ms;
                let there = path::parent(path).is_some_and(|parent| {
                    self.change(parent, |node| count_create(node, *parent_creates, zxid))
                });
                // The node and its parent were deleted again before the snapshot reached them.
                if !there {
                    return;
                }
                let stat = ZkPersistedStat {
                    czxid: zxid,
                    mzxid: zxid,
                    pzxid: zxid,
                    ctime_ms: time_ms,
                    mtime_ms: time_ms,
                    owner: *owner,
                    ..ZkPersistedStat::default()
                };
                if !self.change(path, |node| node.acl = acl) {
                    self.insert(
                        path,
                        ZkNode {
                            data: data.map(Box::from),
                            acl,
                            stat,
                        },
                    );
                }
            }
            ZkTxnOp::Delete { path } => self.delete(path, txn.zxid),
            ZkTxnOp::SetData {
                path,
                data,
                version,
            } => {
                self.change(path, |node| {
                    node.data = data.map(Box::from);
                    node.stat.mzxid = txn.zxid;
                    node.stat.mtime_ms = txn.time_ms;
                    node.stat.version = *version;
                });
            }
            ZkTxnOp::SetAcl {
                path,
                acl,
                aversion,
            } => {
                let acl = self.intern(acl);
                self.change(path, |node| {
                    node.acl = acl;
                    node.stat.aversion = *aversion;
                });
            }
            ZkTxnOp::Nothing
            | ZkTxnOp::CreateSession { .. }
            | ZkTxnOp::CloseSession { .. }
            | ZkTxnOp::Multi(_) => {}
        }
    }

    // ---- quotas

    /// Recomputes the usage of each quota, because ZooKeeper's counts drift during the replay of a
    /// fuzzy snapshot.
    pub fn recount_quotas(&mut self) {
        const HOME: &str = "/zookeeper/quota";
        const STATS: &str = "/zookeeper_stats";
        let below = self
            .nodes
            .range::<str, _>((Bound::Excluded(HOME), Bound::Unbounded))
            .map(|(path, _)| &**path);
        let stats: Vec<String> = below
            .take_while(|path| path.starts_with(HOME))
            .filter(|path| path.ends_with(STATS))
            .map(str::to_string)
            .collect();
        for path in stats {
            let top = &path[HOME.len()..path.len() - STATS.len()];
            if top.is_empty() {
                continue;
            }
            let from = self
                .nodes
                .range::<str, _>((Bound::Included(top), Bound::Unbounded))
                .take_while(|(path, _)| path.starts_with(top));
            let mut count = 0;
            let mut bytes = 0;
            for (_, node) in from.filter(|(path, _)| path::is_within(path, top)) {
                count += 1;
                bytes += node.data.as_ref().map_or(0, |data| data.len());
            }
            self.change(&path, |node| {
                node.data = Some(format!("count={count},bytes={bytes}").into_bytes().into())
            });
        }
    }
}

/// Returns whether the ACL grants all permissions to everyone, as an empty one does in ZooKeeper.
pub(super) fn is_open(list: &[Acl]) -> bool {
    list.is_empty()
        || matches!(list, [Acl { perms: 31, scheme, id }] if scheme == "world" && id == "anyone")
}

/// Counts a child creation in the parent, unless the snapshot already reflects it.
fn count_create(parent: &mut ZkNode, creates: Option<i32>, zxid: Zxid) {
    let creates = creates.unwrap_or(parent.stat.creates.wrapping_add(1));
    if creates > parent.stat.creates {
        parent.stat.creates = creates;
        parent.stat.pzxid = zxid;
    }
}

/// Returns a node's contribution to the digest.
fn item(path: &str, node: &ZkNode) -> TreeDigest {
    let data = node.data.as_deref().unwrap_or_default();
    TreeDigest::of_node(path, data, &node.stat.digest_bytes())
}
