//! The fixed tree that simulated clients restore, as snapshot records and as model state. It
//! includes a session that ends immediately and a node with a future zxid.

use super::{AclList, Model, ModelNodeVersion, name, parent};
use falconer_tree::AclId;
use falconer_tree::SessionRecord;
use falconer_tree::replacement::PARTS;
use falconer_tree::snapshot::{NodeRecord, encode_acl, encode_end, encode_head, encode_session};
use falconer_wire::record::{Acl, Stat};
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;
use std::rc::Rc;

const ZXID: Zxid = Zxid(9);
/// A zxid beyond any that a run reaches.
const FUTURE: Zxid = Zxid::begin(1 << 28);
const SESSION: i64 = 5;
const CONFIG: &str = "/zookeeper/config";

/// Path, data, version, creates, mzxid.
type OldNode = (&'static str, &'static [u8], i32, u32, Zxid);

/// The nodes that remain once the session's ephemerals are deleted.
const NODES: [OldNode; 7] = [
    ("/", b"", 0, 8, Zxid::ZERO),
    ("/zookeeper", b"", 0, 0, Zxid::ZERO),
    ("/zookeeper/quota", b"", 0, 0, Zxid::ZERO),
    (CONFIG, b"old", 0, 0, Zxid::ZERO),
    ("/a", b"as it was", 3, 6, FUTURE),
    ("/a/x", b"", 0, 0, ZXID),
    ("/b", b"held", 0, 0, ZXID),
];
const EPHEMERAL: &str = "/b";

fn read_only() -> Vec<Acl> {
    vec![Acl {
        perms: 1,
        scheme: "world".into(),
        id: "anyone".into(),
    }]
}

/// Returns the tree as snapshot records.
pub(crate) fn records() -> Vec<u8> {
    let mut out = Vec::new();
    encode_head(&mut out, FUTURE);
    encode_acl(&mut out, AclId(1), &read_only());
    for (slot, (path, data, version, creates, mzxid)) in (0..).zip(NODES) {
        let above = parent(path)
            .and_then(|above| NODES.iter().position(|node| node.0 == above))
            .unwrap_or(0);
        let record = NodeRecord {
            slot,
            parent: above as u32,
            czxid: Zxid::ZERO,
            mzxid,
            pzxid: Zxid::ZERO,
            ctime_ms: 0,
            mtime_ms: 0,
            owner: if path == EPHEMERAL { SESSION } else { 0 },
            version,
            aversion: 0,
            creates,
            acl: u32::from(path == CONFIG),
            name: name(path),
            data: Some(data),
        };
        record.encode(&mut out);
    }
    encode_session(
        &mut out,
        SESSION,
        &SessionRecord::new(4000, [0; 16], Origin::default()),
    );
    encode_end(&mut out, NODES.len() as u64, 1, None);
    out
}

impl Model {
    /// Returns the concatenated chunks that the session has staged.
    pub(super) fn staged_snapshot(&self, session: i64) -> Vec<u8> {
        let own = |path: &&str| self.owner(path) == Some(session);
        let parts: Vec<String> = self
            .children(PARTS)
            .map(|name| format!("{PARTS}/{name}"))
            .collect();
        parts
            .iter()
            .map(String::as_str)
            .filter(own)
            .filter_map(|path| self.data(path))
            .collect::<Vec<_>>()
            .concat()
    }

    /// Replaces the tree with the fixed one and ends all sessions. No watches fire.
    pub(super) fn replace(&mut self) {
        self.restores.push(self.zxid);
        let servers = self
            .now(CONFIG)
            .expect("a system node always exists")
            .clone();
        let there: Vec<Rc<str>> = self
            .nodes
            .iter()
            .filter(|(_, node)| matches!(node.versions.back(), Some((_, Some(_)))))
            .map(|(path, _)| path.clone())
            .collect();
        for path in there.iter().rev() {
            self.put(path, None);
            self.name_child(path, false);
        }
        for node in NODES.into_iter().filter(|node| node.0 != EPHEMERAL) {
            let path = Rc::from(node.0);
            let version = self.restored(node, &servers);
            self.put(&path, Some(version));
            self.name_child(&path, true);
        }
        let open: Vec<i64> = self.open_sessions().map(|(id, _)| id).collect();
        for id in open {
            let session = self.sessions.get_mut(&id).expect("just seen");
            session.closed = Some(self.zxid);
            session.log.extend(
                std::mem::take(&mut session.ephemerals)
                    .into_iter()
                    .map(|path| (self.zxid, path, false)),
            );
            self.touched.push(super::TouchedEntry::Session(id));
        }
    }

    /// Returns a restored node. `servers` is the current config node, whose membership is kept.
    fn restored(
        &self,
        (path, data, version, creates, mzxid): OldNode,
        servers: &ModelNodeVersion,
    ) -> ModelNodeVersion {
        let children = NODES
            .iter()
            .filter(|node| node.0 != EPHEMERAL && parent(node.0) == Some(path))
            .count() as i32;
        let mut stat = Stat {
            mzxid: mzxid.min(self.zxid).into(),
            version,
            data_length: data.len() as i32,
            num_children: children,
            ..Stat::default()
        };
        stat.cversion = (creates as i32).wrapping_mul(2).wrapping_sub(children);
        if path == "/" {
            // The session's ephemeral node is deleted by this transaction.
            stat.pzxid = self.zxid.into();
        }
        let mut node = ModelNodeVersion {
            data: Some(data.into()),
            acl: self.open.clone(),
            owner: 0,
            creates,
            stat,
        };
        if path == CONFIG {
            node.acl = AclList::from(read_only());
            node.data = servers.data.clone();
            node.stat.mzxid = self.zxid.into();
            node.stat.mtime = self.time_ms;
            node.stat.version = servers.stat.version;
            node.stat.data_length = servers.stat.data_length;
        }
        node
    }

    /// Adds or removes a child without changing the parent's counters.
    fn name_child(&mut self, path: &str, came: bool) {
        let Some(node) = parent(path).and_then(|above| self.nodes.get_mut(above)) else {
            return;
        };
        let name: Rc<str> = name(path).into();
        if came {
            node.children.insert(name.clone())
        } else {
            node.children.remove(&name)
        };
        node.child_log.push_back((self.zxid, name, came));
    }
}
