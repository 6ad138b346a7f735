//! The reference model of ZooKeeper's tree and sessions, written independently of the server. Nodes
//! keep their versions by zxid, so a read is checked against the state at its response's zxid.
//! Versions that no response can refer to are dropped.
//!
//! Size limits are not modelled; simulated clients do not reach them.

pub mod access;
pub(crate) mod feed;
pub(crate) mod old_tree;
pub(crate) mod quota;
mod read;
mod recovery;
mod write;

pub(crate) use write::{ModelChange, ModelOutcome};

use falconer_wire::feed::FeedChangeKind;
use falconer_wire::record::{Acl, AuthId, Stat};
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// The identities of a connection at one moment.
pub(crate) type Ids = Rc<[AuthId]>;
/// A stored access control list.
pub type AclList = Rc<[Acl]>;

/// The owner field of containers. TTL nodes have a tag there, with the time to live in ms in the
/// low 40 bits.
const CONTAINER: i64 = i64::MIN;
const TTL_MARK: i64 = 0xff00_0000_0000_0000_u64 as i64;
const TTL_MS_MAX: i64 = 0xff_ffff_ffff;

/// A node as of one zxid.
#[derive(Clone, Debug)]
struct ModelNodeVersion {
    data: Option<Rc<[u8]>>,
    acl: AclList,
    owner: i64,
    /// Children ever created.
    creates: u32,
    stat: Stat,
}

/// The versions of one path, by zxid.
#[derive(Default)]
struct ModelNodeHistory {
    versions: VecDeque<(Zxid, Option<ModelNodeVersion>)>,
    children: BTreeSet<Rc<str>>,
    /// Child creations (true) and deletions, for reconstructing past values of `children`.
    child_log: VecDeque<(Zxid, Rc<str>, bool)>,
}

/// A membership: server ids, each with an observer flag.
#[derive(Default)]
struct ModelMembership {
    servers: BTreeMap<u16, bool>,
    version: i64,
}

/// An open or closed session.
#[derive(Debug)]
pub struct ModelSession {
    pub timeout_ms: i32,
    pub password: [u8; 16],
    /// The zxid that closed it.
    pub closed: Option<Zxid>,
    ephemerals: BTreeSet<Rc<str>>,
    log: VecDeque<(Zxid, Rc<str>, bool)>,
}

/// The kind of a change that triggers watches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WatchTriggerKind {
    Created,
    Deleted,
    Changed,
}

/// A change, with the ACLs that decide which clients are notified.
#[derive(Clone, Debug)]
pub(crate) struct WatchTrigger {
    pub zxid: Zxid,
    pub kind: WatchTriggerKind,
    pub path: Rc<str>,
    pub acl: AclList,
    pub parent_acl: AclList,
}

/// The session and identities of a request.
#[derive(Clone, Copy)]
pub struct ModelRequestContext<'a> {
    pub session: i64,
    pub ids: &'a [AuthId],
}

enum TouchedEntry {
    Path(Rc<str>),
    Session(i64),
}

/// The reference model.
pub struct Model {
    nodes: BTreeMap<Rc<str>, ModelNodeHistory>,
    sessions: BTreeMap<i64, ModelSession>,
    zxid: Zxid,
    time_ms: i64,
    notices: VecDeque<WatchTrigger>,
    /// Number of watch triggers dropped before the first one kept.
    notices_before: u64,
    /// Every node change and every restore. They are never dropped.
    changes: Vec<feed::ModelFeedChange>,
    restores: Vec<Zxid>,
    touched: Vec<TouchedEntry>,
    /// Entries with history that `forget` can drop, by zxid.
    stale: VecDeque<(Zxid, TouchedEntry)>,
    forgotten: Zxid,
    open: AclList,
    /// The previous and the current membership.
    lists: [ModelMembership; 2],
    /// The servers form an ensemble rather than a standalone server.
    pub in_ensemble: bool,
    pub reconfigures: bool,
    /// The servers whose address in the membership is the new one.
    pub(crate) moved: Vec<u16>,
    /// As in Keeper, setting a node's data also raises its parent's `cversion`.
    pub(crate) counts_sets: bool,
}

/// Returns the parent path; `None` for the root and for invalid paths.
pub fn parent(path: &str) -> Option<&str> {
    match path.rfind('/')? {
        0 => (path.len() > 1).then_some("/"),
        at => Some(&path[..at]),
    }
}

fn name(path: &str) -> &str {
    &path[path.rfind('/').map_or(0, |at| at + 1)..]
}

impl Default for Model {
    fn default() -> Model {
        Model::new()
    }
}

impl Model {
    /// Creates the tree as it is before the first transaction.
    pub fn new() -> Model {
        let world = |perms| {
            AclList::from([Acl {
                perms,
                scheme: "world".into(),
                id: "anyone".into(),
            }])
        };
        let mut model = Model {
            nodes: BTreeMap::new(),
            sessions: BTreeMap::new(),
            zxid: Zxid::ZERO,
            time_ms: 0,
            notices: VecDeque::new(),
            notices_before: 0,
            changes: Vec::new(),
            restores: Vec::new(),
            touched: Vec::new(),
            stale: VecDeque::new(),
            forgotten: Zxid::ZERO,
            open: world(31),
            lists: Default::default(),
            in_ensemble: false,
            reconfigures: false,
            moved: Vec::new(),
            counts_sets: false,
        };
        for (path, acl, aversion, children) in [
            ("/", model.open.clone(), 0, 1),
            ("/zookeeper", model.open.clone(), 0, 2),
            ("/zookeeper/quota", model.open.clone(), 0, 0),
            ("/zookeeper/config", world(1), -1, 0),
        ] {
            let stat = Stat {
                aversion,
                num_children: children,
                cversion: -children,
                ..Stat::default()
            };
            let version = ModelNodeVersion {
                data: Some(Rc::from([])),
                acl,
                owner: 0,
                creates: 0,
                stat,
            };
            let node = ModelNodeHistory {
                versions: VecDeque::from([(Zxid::ZERO, Some(version))]),
                ..ModelNodeHistory::default()
            };
            model.nodes.insert(path.into(), node);
            if let Some(above) = parent(path) {
                model
                    .nodes
                    .get_mut(above)
                    .expect("just made")
                    .children
                    .insert(name(path).into());
            }
        }
        model
    }

    pub fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// Begins the next transaction. All changes until the next call have this zxid and time.
    pub fn begin(&mut self, zxid: Zxid, time_ms: i64) {
        self.zxid = zxid;
        self.time_ms = time_ms;
        self.commit_txn();
    }

    pub fn session(&self, id: i64) -> Option<&ModelSession> {
        self.sessions.get(&id)
    }

    pub(crate) fn is_open(&self, session: i64) -> bool {
        self.sessions
            .get(&session)
            .is_some_and(|s| s.closed.is_none())
    }

    pub(crate) fn open_sessions(&self) -> impl Iterator<Item = (i64, &ModelSession)> {
        self.sessions
            .iter()
            .filter(|(_, s)| s.closed.is_none())
            .map(|(id, s)| (*id, s))
    }

    /// Creates a session. Returns false if the id was used before.
    #[must_use]
    pub(crate) fn create_session(&mut self, id: i64, timeout_ms: i32, password: [u8; 16]) -> bool {
        let session = ModelSession {
            timeout_ms,
            password,
            closed: None,
            ephemerals: BTreeSet::new(),
            log: VecDeque::new(),
        };
        self.sessions.insert(id, session).is_none()
    }

    /// Updates the timeout of a resumed session.
    pub(crate) fn attach_session(&mut self, id: i64, timeout_ms: i32) {
        self.sessions
            .get_mut(&id)
            .expect("checked by the caller")
            .timeout_ms = timeout_ms;
    }

    /// Closes the session and deletes its ephemeral nodes, in path order.
    pub(crate) fn close_session(&mut self, id: i64) {
        let session = self.sessions.get_mut(&id).expect("checked by the caller");
        session.closed = Some(self.zxid);
        for path in session.ephemerals.clone() {
            self.remove(&path);
        }
    }

    /// Returns the current version of a node.
    fn now(&self, path: &str) -> Option<&ModelNodeVersion> {
        self.nodes.get(path)?.versions.back()?.1.as_ref()
    }

    /// Returns the version of a node at `zxid`.
    fn at(&self, path: &str, zxid: Zxid) -> Option<&ModelNodeVersion> {
        debug_assert!(zxid >= self.forgotten);
        let versions = &self.nodes.get(path)?.versions;
        versions
            .iter()
            .rev()
            .find(|(at, _)| *at <= zxid)?
            .1
            .as_ref()
    }

    /// Returns the czxid and the create count of the parent of `path`.
    pub(crate) fn parent_counter(&self, path: &str) -> Option<(Zxid, u32)> {
        self.now(parent(path)?)
            .map(|v| (v.stat.czxid.into(), v.creates))
    }

    /// Returns the owner session of an ephemeral node.
    pub(crate) fn owner(&self, path: &str) -> Option<i64> {
        self.now(path).map(|v| v.owner)
    }

    /// Returns a node's current data.
    pub fn data(&self, path: &str) -> Option<&[u8]> {
        self.now(path)?.data.as_deref()
    }

    /// Returns a node's czxid.
    pub(crate) fn created_at(&self, path: &str) -> Option<Zxid> {
        self.now(path).map(|v| v.stat.czxid.into())
    }

    /// Visits every node in path order with its path, data, `Stat`, ACL and raw owner.
    pub fn each(&self, mut visit: impl FnMut(&str, Option<&[u8]>, &Stat, &[Acl], i64)) {
        for (path, node) in &self.nodes {
            if let Some((_, Some(v))) = node.versions.back() {
                match self.reported_usage(path) {
                    Some(text) => visit(
                        path,
                        Some(text.as_bytes()),
                        &Stat {
                            data_length: text.len() as i32,
                            ..v.stat
                        },
                        &v.acl,
                        v.owner,
                    ),
                    None => visit(path, v.data.as_deref(), &v.stat, &v.acl, v.owner),
                }
            }
        }
    }

    /// Returns the names of the existing children, sorted.
    pub fn children(&self, path: &str) -> impl Iterator<Item = &str> {
        self.nodes
            .get(path)
            .into_iter()
            .flat_map(|node| &node.children)
            .map(|name| &**name)
    }

    /// Returns the mzxid and pzxid of the node as of `zxid`.
    pub(crate) fn changed_at(&self, path: &str, zxid: Zxid) -> Option<(Zxid, Zxid)> {
        self.at(path, zxid)
            .map(|v| (v.stat.mzxid.into(), v.stat.pzxid.into()))
    }

    /// Returns a node's ACL at `zxid`.
    pub(crate) fn acl_at(&self, path: &str, zxid: Zxid) -> Option<&[Acl]> {
        self.at(path, zxid).map(|v| &*v.acl)
    }

    /// Whether the server may reap the node: it is an empty container that has had children, or its
    /// TTL has expired.
    pub(crate) fn may_reap(&self, path: &str) -> bool {
        self.now(path).is_some_and(|v| {
            let due = match v.owner {
                CONTAINER => v.creates > 0,
                owner if owner & !TTL_MS_MAX == TTL_MARK => {
                    v.stat.mtime + (owner & TTL_MS_MAX) < self.time_ms
                }
                _ => false,
            };
            due && v.stat.num_children == 0
        })
    }

    fn put(&mut self, path: &Rc<str>, version: Option<ModelNodeVersion>) {
        if !self.nodes.contains_key(path) {
            self.nodes.insert(path.clone(), ModelNodeHistory::default());
        }
        let node = self.nodes.get_mut(path).expect("just made");
        match node.versions.back_mut() {
            Some((zxid, current)) if *zxid == self.zxid => *current = version,
            _ => {
                node.versions.push_back((self.zxid, version));
                self.touched.push(TouchedEntry::Path(path.clone()));
            }
        }
    }

    /// Updates the parent's counters and children after a create or a delete.
    fn child(&mut self, path: &Rc<str>, came: bool) {
        let above = parent(path).expect("a node's path has a parent");
        let mut version = self.now(above).expect("a node's parent exists").clone();
        version.creates += u32::from(came);
        version.stat.num_children += if came { 1 } else { -1 };
        version.stat.cversion = version.stat.cversion.wrapping_add(1);
        version.stat.pzxid = self.zxid.into();
        let (above, _) = self.nodes.get_key_value(above).expect("just seen");
        let above = above.clone();
        self.put(&above, Some(version));
        let node = self.nodes.get_mut(&above).expect("just seen");
        let name = Rc::<str>::from(name(path));
        if came {
            node.children.insert(name.clone())
        } else {
            node.children.remove(&name)
        };
        node.child_log.push_back((self.zxid, name, came));
    }

    /// Counts a set in the parent's `cversion`. The root is its own parent. The system nodes exist
    /// from the start, so their parents count nothing until a client has created a child there.
    fn count_set(&mut self, path: &str) {
        if !self.counts_sets {
            return;
        }
        let above = Rc::from(parent(path).unwrap_or(path));
        let mut version = self.now(&above).expect("a node's parent exists").clone();
        if version.creates > 0 {
            version.stat.cversion = version.stat.cversion.wrapping_add(1);
            self.put(&above, Some(version));
        }
    }

    fn owned(&mut self, owner: i64, path: &Rc<str>, came: bool) {
        let Some(session) = self.sessions.get_mut(&owner) else {
            return;
        };
        if came {
            session.ephemerals.insert(path.clone())
        } else {
            session.ephemerals.remove(path)
        };
        session.log.push_back((self.zxid, path.clone(), came));
        self.touched.push(TouchedEntry::Session(owner));
    }

    fn notice(&mut self, kind: WatchTriggerKind, path: &Rc<str>) {
        let acl = self
            .now(path)
            .expect("the node exists when its notice is recorded")
            .acl
            .clone();
        let parent_acl = parent(path)
            .and_then(|above| self.now(above))
            .map_or(acl.clone(), |v| v.acl.clone());
        self.notices.push_back(WatchTrigger {
            zxid: self.zxid,
            kind,
            path: path.clone(),
            acl,
            parent_acl,
        });
        let kind = match kind {
            WatchTriggerKind::Created => FeedChangeKind::Created,
            WatchTriggerKind::Deleted => FeedChangeKind::Deleted,
            WatchTriggerKind::Changed => FeedChangeKind::DataChanged,
        };
        self.record_change(kind, path, None);
    }

    fn remove(&mut self, path: &Rc<str>) {
        self.notice(WatchTriggerKind::Deleted, path);
        let owner = self.now(path).expect("checked by the caller").owner;
        self.child(path, false);
        self.put(path, None);
        self.owned(owner, path, false);
    }

    /// Commits the current transaction.
    fn commit_txn(&mut self) {
        for touched in self.touched.drain(..) {
            self.stale.push_back((self.zxid, touched));
        }
    }

    /// Rolls back the current transaction.
    fn roll_back(&mut self) {
        let zxid = self.zxid;
        for touched in std::mem::take(&mut self.touched) {
            match touched {
                TouchedEntry::Path(path) => {
                    let node = self.nodes.get_mut(&path).expect("a touched node exists");
                    while node.versions.pop_back_if(|(at, _)| *at == zxid).is_some() {}
                    undo(&mut node.children, &mut node.child_log, |at| at == zxid);
                    if node.versions.is_empty() {
                        self.nodes.remove(&path);
                    }
                }
                TouchedEntry::Session(id) => {
                    let session = self.sessions.get_mut(&id).expect("a touched node exists");
                    undo(&mut session.ephemerals, &mut session.log, |at| at == zxid);
                }
            }
        }
        while self
            .notices
            .pop_back_if(|notice| notice.zxid == zxid)
            .is_some()
        {}
        while self.changes.pop_if(|change| change.zxid == zxid).is_some() {}
    }

    /// Returns the number of the first watch trigger after `zxid`, for [`Model::notice_at`].
    pub(crate) fn notices_after(&self, zxid: Zxid) -> u64 {
        self.notices_before + self.notices.partition_point(|notice| notice.zxid <= zxid) as u64
    }

    pub(crate) fn notice_at(&self, number: u64) -> Option<&WatchTrigger> {
        self.notices.get(
            number
                .checked_sub(self.notices_before)
                .expect("not forgotten") as usize,
        )
    }

    /// Drops the history before `before`, which no later response may refer to.
    pub(crate) fn forget(&mut self, before: Zxid) {
        self.forgotten = self.forgotten.max(before);
        while let Some((_, touched)) = self.stale.pop_front_if(|(zxid, _)| *zxid <= before) {
            match touched {
                TouchedEntry::Path(path) => {
                    let Some(node) = self.nodes.get_mut(&path) else {
                        continue;
                    };
                    while node
                        .versions
                        .get(1)
                        .is_some_and(|(zxid, _)| *zxid <= before)
                    {
                        node.versions.pop_front();
                    }
                    while node
                        .child_log
                        .pop_front_if(|(zxid, ..)| *zxid <= before)
                        .is_some()
                    {}
                    if matches!(node.versions.front(), Some((zxid, None)) if node.versions.len() == 1 && *zxid <= before)
                    {
                        self.nodes.remove(&path);
                    }
                }
                TouchedEntry::Session(id) => {
                    let session = self
                        .sessions
                        .get_mut(&id)
                        .expect("sessions are never removed");
                    while session
                        .log
                        .pop_front_if(|(zxid, ..)| *zxid <= before)
                        .is_some()
                    {}
                }
            }
        }
        while self
            .notices
            .pop_front_if(|notice| notice.zxid <= before)
            .is_some()
        {
            self.notices_before += 1;
        }
    }
}

/// Undoes the newest entries of `log` in `set`.
fn undo(
    set: &mut BTreeSet<Rc<str>>,
    log: &mut VecDeque<(Zxid, Rc<str>, bool)>,
    which: impl Fn(Zxid) -> bool,
) {
    while let Some((_, name, came)) = log.pop_back_if(|(zxid, ..)| which(*zxid)) {
        if came {
            set.remove(&name)
        } else {
            set.insert(name)
        };
    }
}

/// Returns the set as of `zxid`.
fn set_at(
    set: &BTreeSet<Rc<str>>,
    log: &VecDeque<(Zxid, Rc<str>, bool)>,
    zxid: Zxid,
) -> BTreeSet<Rc<str>> {
    let mut set = set.clone();
    for (_, name, came) in log.iter().rev().take_while(|(at, ..)| *at > zxid) {
        if *came {
            set.remove(name)
        } else {
            set.insert(name.clone())
        };
    }
    set
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::SimRequest;
    use falconer_wire::code::Code;
    use falconer_wire::create_mode::CreateMode;
    use falconer_wire::jute::JuteReader;
    use falconer_wire::request::opcode;

    const ME: ModelRequestContext<'_> = ModelRequestContext {
        session: 7,
        ids: &[],
    };

    fn create(path: &str) -> SimRequest {
        create_as(path, CreateMode::Persistent)
    }

    fn create_as(path: &str, mode: CreateMode) -> SimRequest {
        let acl = vec![Acl {
            perms: 31,
            scheme: "world".into(),
            id: "anyone".into(),
        }];
        SimRequest::Create {
            op: opcode::CREATE,
            path: path.into(),
            data: Some(vec![1]),
            acl,
            mode,
            ttl_ms: 0,
        }
    }

    fn stat(model: &Model, zxid: u64, path: &str) -> Result<Stat, Code> {
        let record = model.read(
            Zxid(zxid),
            ME,
            &SimRequest::Exists {
                path: path.into(),
                watch: false,
            },
        )?;
        Ok(Stat::decode(&mut JuteReader::new(&record)).unwrap())
    }

    fn children(model: &Model, zxid: u64, path: &str) -> i32 {
        let record = model
            .read(
                Zxid(zxid),
                ME,
                &SimRequest::GetChildren {
                    path: path.into(),
                    watch: false,
                },
            )
            .unwrap();
        i32::from_be_bytes(record[..4].try_into().unwrap())
    }

    #[test]
    fn past_states_are_readable_until_they_are_discarded() {
        let mut model = Model::new();
        for (zxid, request) in [
            (1, create("/a")),
            (2, create_as("/a/x-", CreateMode::PersistentSequential)),
            (
                3,
                SimRequest::SetData {
                    path: "/a".into(),
                    data: None,
                    version: 0,
                },
            ),
            (
                4,
                SimRequest::Delete {
                    path: "/a/x-0000000000".into(),
                    version: -1,
                },
            ),
            (
                5,
                SimRequest::Delete {
                    path: "/a".into(),
                    version: 1,
                },
            ),
        ] {
            model.begin(Zxid(zxid), 100 + zxid as i64);
            assert!(
                matches!(model.execute(ME, &request), ModelOutcome::One(_)),
                "{request:?}"
            );
        }
        model.begin(Zxid(6), 106);
        assert_eq!(stat(&model, 0, "/a"), Err(Code::NO_NODE));
        assert_eq!(
            [1, 2, 3, 4].map(|zxid| children(&model, zxid, "/a")),
            [0, 1, 1, 0]
        );
        let a = stat(&model, 4, "/a").unwrap();
        assert_eq!(
            (a.czxid, a.mzxid, a.pzxid, a.version, a.cversion, a.mtime),
            (1, 3, 4, 1, 2, 103)
        );
        assert_eq!(
            (stat(&model, 5, "/a"), children(&model, 5, "/")),
            (Err(Code::NO_NODE), 1)
        );
        model.forget(Zxid(5));
        assert_eq!(
            (stat(&model, 5, "/a"), children(&model, 5, "/")),
            (Err(Code::NO_NODE), 1)
        );
        model.begin(Zxid(7), 107);
        model.forget(Zxid(6));
        assert_eq!(model.nodes.len(), 4);
        assert!(model.stale.is_empty() && model.notices.is_empty());
    }

    #[test]
    fn a_failed_multi_changes_nothing() {
        let mut model = Model::new();
        assert!(model.create_session(7, 1000, [0; 16]));
        model.begin(Zxid(1), 1);
        let requests = vec![
            create_as("/a", CreateMode::Ephemeral),
            create("/b"),
            create("/b/c"),
            create("/a/x"),
            create("/d"),
        ];
        let ModelOutcome::MultiError(codes) = model.execute(ME, &SimRequest::Multi(requests))
        else {
            panic!("an ephemeral has no children")
        };
        assert_eq!(
            codes,
            [
                Code::OK,
                Code::OK,
                Code::OK,
                Code::NO_CHILDREN_FOR_EPHEMERALS,
                Code::RUNTIME_INCONSISTENCY
            ]
        );
        assert_eq!(
            (
                model.nodes.len(),
                model.notices.len(),
                children(&model, 1, "/")
            ),
            (4, 0, 1)
        );
        assert!(model.sessions[&7].ephemerals.is_empty() && model.sessions[&7].log.is_empty());
        assert_eq!(
            stat(&model, 1, "/").unwrap(),
            stat(&Model::new(), 0, "/").unwrap()
        );
    }
}
