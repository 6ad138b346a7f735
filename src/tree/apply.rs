//! Applies transactions, the only way in which the state changes.
//!
//! Prepare has made all decisions and permission checks. Apply executes them and collects results
//! and change notifications on request.
//!
//! A transaction that is inconsistent with the state, such as an update of a missing node, is
//! skipped whole, also on log replay: a multi is [undone](super::undo). If the leader is faulty, every server skips it in the same
//! way. If only this server does, its digest differs and `integrity` replaces it.

use super::block::NodeHeader;
use super::children::ChildChange;
use super::heap::Heap;
use super::nodes::{NodeLocation, makes_parent_busy};
use super::owner::is_session;
use super::preconditions::{
    ApplyResult, EXISTS, MISSING, NO_SESSION, check_new_version, check_parent,
};
use super::records::Record;
use super::removal::Removal;
use super::session::{SessionRecord, native};
use super::undo::ChangeRecord;
use super::view::{MEMBERSHIP_VERSION, TreeRoot};
use super::{AclId, ChangePath, TreeState, TreeView, digest, path};
use falconer_wire::code::Code;
use falconer_wire::record::{Stat, event};
use falconer_wire::txn::{ArchivedAclRef, ArchivedChange, ArchivedOp, ArchivedTxn};
use falconer_wire::zxid::Zxid;
use rkyv::option::ArchivedOption;
use rkyv::vec::ArchivedVec;
use std::borrow::Cow;

/// Bytes of unreferenced ACLs freed before each transaction.
const ACL_BYTES_PER_TXN: usize = 4 << 10;

/// Selects the outputs that [`TreeState::apply`] collects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ApplyOptions {
    /// Fill [`ApplyOutput::results`], because a shard may have to respond.
    pub results: bool,
    /// Fill [`ApplyOutput::changes`], because there are watches.
    pub paths: bool,
}

/// The effects of one transaction, in order.
#[derive(Default)]
pub struct ApplyOutput<'t> {
    /// One result per change, or per code of a rejected multi. Empty for session and epoch
    /// transactions.
    pub results: Vec<OpResult>,
    pub changes: Vec<NodeChange<'t>>,
    /// True if the transaction was skipped as inconsistent.
    pub has_skipped: bool,
}

impl ApplyOutput<'_> {
    pub fn with_capacity(changes: usize) -> Self {
        ApplyOutput {
            results: Vec::with_capacity(changes),
            changes: Vec::with_capacity(changes),
            has_skipped: false,
        }
    }
}

/// The result of one change, as of immediately after it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpResult {
    /// The node was created at the transaction's path. `stat` is present if the transaction
    /// requests it.
    Created {
        stat: Option<Stat>,
    },
    Deleted,
    DataSet {
        stat: Stat,
    },
    AclSet {
        stat: Stat,
    },
    /// Nothing changed: a successful check, or a tolerant create or delete that had nothing to do.
    Checked,
    /// The request was rejected with this ZooKeeper code.
    Error(Code),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeKind {
    Created,
    Deleted,
    DataChanged,
}

impl ChangeKind {
    /// Returns the type of the watch event for the changed node.
    pub fn event(self) -> i32 {
        match self {
            ChangeKind::Created => event::NODE_CREATED,
            ChangeKind::Deleted => event::NODE_DELETED,
            ChangeKind::DataChanged => event::NODE_DATA_CHANGED,
        }
    }
}

/// A change that may fire watches. Its ACL ids stay valid until the next transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeChange<'t> {
    pub kind: ChangeKind,
    pub path: Cow<'t, str>,
    /// ACL of the node, even if it was deleted.
    pub acl: AclId,
    /// ACL of the parent. For the root, its own ACL.
    pub parent_acl: AclId,
}

type ArchivedAclOption<'t> = ArchivedOption<ArchivedVec<ArchivedAclRef<'t>>>;

/// Context for applying one transaction.
pub(super) struct TxnApplier<'s, 'o, 't> {
    pub state: &'s mut TreeState,
    pub out: &'o mut ApplyOutput<'t>,
    pub want: ApplyOptions,
    pub zxid: Zxid,
    time_ms: i64,
}

impl TreeState {
    /// Applies `txn`, the next transaction of the history. Clears `applied`, then fills it as
    /// `want` specifies.
    pub fn apply<'t>(
        &mut self,
        txn: &'t ArchivedTxn<'t>,
        applied: &mut ApplyOutput<'t>,
        want: ApplyOptions,
    ) {
        self.apply_unsettled(txn, &mut [], applied, want);
        self.settle();
    }

    /// Like [`TreeState::apply`], for the transactions of a batch. The caller must then publish or
    /// [settle](TreeState::settle) the state. `paths` are those of the transaction's changes, or
    /// empty if they are not prepared.
    pub fn apply_unsettled<'t>(
        &mut self,
        txn: &'t ArchivedTxn<'t>,
        paths: &mut [ChangePath<'t>],
        applied: &mut ApplyOutput<'t>,
        want: ApplyOptions,
    ) {
        let zxid = txn.zxid.to_native();
        assert!(
            zxid > self.applied(),
            "transaction {zxid} does not follow the last applied zxid {}",
            self.applied()
        );
        applied.results.clear();
        applied.changes.clear();
        applied.has_skipped = false;
        self.acls
            .free_unused(&mut self.view.acls, ACL_BYTES_PER_TXN);
        let mut step = TxnApplier {
            state: self,
            out: applied,
            want,
            zxid,
            time_ms: txn.time_ms.to_native(),
        };
        if let Err(why) = step.txn(txn, paths) {
            step.skip(why);
        }
        self.view.root.applied = zxid;
    }

    /// Adopts a state from another history as the state after `zxid`. Closes all its sessions, and
    /// copies the membership and the kind of `cversion` from `before`.
    pub(super) fn adopt_after(&mut self, before: &TreeView, zxid: Zxid, time_ms: i64) {
        self.view
            .root
            .child_sets
            .set_counting(&mut self.heap, before.counts_child_sets());
        let sessions: Vec<(i64, SessionRecord)> = self.sessions().collect();
        let mut step = TxnApplier {
            state: self,
            out: &mut ApplyOutput::default(),
            want: ApplyOptions::default(),
            zxid,
            time_ms,
        };
        for (id, session) in sessions {
            step.close_session(id, session);
        }
        let list = before
            .find(path::CONFIG)
            .expect("the config node cannot be deleted");
        step.set_data(
            &ChangePath::of_node(step.state, path::CONFIG),
            Cow::Borrowed(path::CONFIG),
            list.data(),
            list.version(),
        )
        .expect("the config node always exists");
        self.settle();
        self.view.root.applied = zxid;
    }

    /// Borrows the heap and the root, which are modified together.
    pub(super) fn parts(&mut self) -> (&mut Heap, &mut TreeRoot) {
        (&mut self.heap, &mut self.view.root)
    }

    /// Like [`TreeView::record`], without looking for an older version.
    #[inline(always)]
    pub(super) fn record(&self, number: u32) -> Record {
        Record::newest(&self.heap, number)
    }

    pub(super) fn locate_existing(&self, path: &str) -> Option<NodeLocation> {
        self.view.root.nodes.find(self.heap.mem(), path)
    }
}

impl<'t> TxnApplier<'_, '_, 't> {
    fn txn(&mut self, txn: &'t ArchivedTxn<'t>, paths: &[ChangePath<'t>]) -> ApplyResult<()> {
        let id = txn.session.to_native();
        match &txn.op {
            // A single change checks its own preconditions before it has any effect.
            ArchivedOp::Change(_) | ArchivedOp::Multi(_) => match (txn.changes(), paths) {
                ([change], [path]) => self.change(change, path)?,
                ([change], _) => self.change(change, &ChangePath::of(self.state, change))?,
                (changes, []) => self.multi(
                    changes,
                    &Vec::from_iter(
                        changes
                            .iter()
                            .map(|change| ChangePath::of(self.state, change)),
                    ),
                )?,
                (changes, paths) => self.multi(changes, paths)?,
            },
            ArchivedOp::Error { code } => self.result(|_| OpResult::Error(code.to_native())),
            ArchivedOp::MultiError { codes } => {
                for code in codes.iter() {
                    self.result(|_| OpResult::Error(code.to_native()));
                }
            }
            ArchivedOp::CreateSession {
                timeout_ms,
                password,
            } => {
                if !is_session(id) || self.state.session(id).is_some() {
                    return Err("session id is invalid or already in use");
                }
                self.put_session(
                    id,
                    &SessionRecord::new(timeout_ms.to_native(), *password, native(&txn.origin)),
                );
            }
            ArchivedOp::AttachSession { timeout_ms } => {
                let before = self.session(id)?;
                self.put_session(
                    id,
                    &SessionRecord {
                        timeout_ms: timeout_ms.to_native(),
                        owner: native(&txn.origin),
                        ..before
                    },
                );
            }
            ArchivedOp::CloseSession => self.close_session(id, self.session(id)?),
            ArchivedOp::Members { text } => {
                self.set_data(
                    &ChangePath::of_node(self.state, path::CONFIG),
                    Cow::Owned(path::CONFIG.into()),
                    Some(text.as_bytes()),
                    MEMBERSHIP_VERSION,
                )?;
            }
            ArchivedOp::Replace => {
                self.state.settle();
                let made = self.state.view.replacement(id, self.zxid, self.time_ms);
                let result = self.state.take_on(made, self.zxid);
                self.result(|_| result);
            }
            ArchivedOp::Admit { server, disk_id } => {
                self.state
                    .admit(server.to_native(), u128::from_le_bytes(*disk_id), self.zxid)
            }
            ArchivedOp::NewEpoch { .. }
            | ArchivedOp::MembersSettled
            | ArchivedOp::Identify { .. } => {}
        }
        Ok(())
    }

    fn multi(
        &mut self,
        changes: &'t [ArchivedChange<'t>],
        paths: &[ChangePath<'t>],
    ) -> ApplyResult<()> {
        self.state.record_changes();
        for (index, change) in changes.iter().enumerate() {
            self.state.prefetch_in_multi(paths, index);
            if let Err(why) = self.change(change, &paths[index]) {
                self.state.undo_changes();
                self.out.results.clear();
                self.out.changes.clear();
                return Err(why);
            }
        }
        self.state.keep_changes();
        Ok(())
    }

    #[cold]
    fn skip(&mut self, why: &str) {
        self.out.has_skipped = true;
        self.result(|_| OpResult::Error(Code::RUNTIME_INCONSISTENCY));
        let skipped = &mut self.state.view.root.skipped;
        *skipped += 1;
        if skipped.is_power_of_two() {
            tracing::error!(
                zxid = %self.zxid,
                error = %why,
                skipped = *skipped,
                "skipping a change that is inconsistent with the tree"
            );
        }
    }

    fn change(
        &mut self,
        change: &'t ArchivedChange<'t>,
        target: &ChangePath<'t>,
    ) -> ApplyResult<()> {
        match change {
            ArchivedChange::Create {
                data,
                acl,
                owner,
                parent_creates,
                with_stat,
                ..
            } => {
                let location = self.create(
                    target,
                    data.as_ref().map(|d| &**d),
                    acl,
                    owner.to_native(),
                    parent_creates.to_native(),
                )?;
                self.result(|state| OpResult::Created {
                    stat: with_stat.then(|| state.node(location.handle).stat()),
                });
            }
            ArchivedChange::Delete { .. } => {
                Removal::new(self).node(target)?;
                self.result(|_| OpResult::Deleted);
            }
            ArchivedChange::SetData {
                path,
                data,
                version,
                ..
            } => {
                check_new_version(path, version.to_native())?;
                let location = self.set_data(
                    target,
                    Cow::Borrowed(path),
                    data.as_ref().map(|d| &**d),
                    version.to_native(),
                )?;
                self.result(|state| OpResult::DataSet {
                    stat: state.node(location.handle).stat(),
                });
            }
            ArchivedChange::SetAcl { acl, aversion, .. } => {
                let location = self.set_acl(target, acl, aversion.to_native())?;
                self.result(|state| OpResult::AclSet {
                    stat: state.node(location.handle).stat(),
                });
            }
            ArchivedChange::DeleteTree { .. } => {
                Removal::new(self).subtree(target)?;
                self.result(|_| OpResult::Deleted);
            }
            skipped @ ArchivedChange::CreateSkipped { .. } if skipped.starts_counting_sets() => {
                self.state.start_counting_sets();
                self.result(|_| OpResult::Checked);
            }
            ArchivedChange::Check
            | ArchivedChange::CreateSkipped { .. }
            | ArchivedChange::DeleteSkipped => {
                self.result(|_| OpResult::Checked);
            }
        }
        Ok(())
    }

    fn result(&mut self, result: impl FnOnce(&TreeState) -> OpResult) {
        if self.want.results {
            self.out.results.push(result(self.state));
        }
    }

    #[inline]
    pub(super) fn find(&self, path: &ChangePath<'_>) -> ApplyResult<NodeLocation> {
        if !path.handle.is_none() {
            return Ok(NodeLocation {
                handle: path.handle,
                key: path.key,
            });
        }
        self.state.locate(path).ok_or(MISSING)
    }

    fn intern(&mut self, acl: &ArchivedAclOption<'t>) -> AclId {
        let TreeState { acls, view, .. } = &mut *self.state;
        match acl.as_ref() {
            None => acls.add_ref(AclId::OPEN),
            Some(list) => acls.intern(
                &mut view.acls,
                list.iter()
                    .map(|a| (a.perms.to_native() as i32, &*a.scheme, &*a.id)),
            ),
        }
    }

    fn create(
        &mut self,
        target: &ChangePath<'t>,
        data: Option<&[u8]>,
        acl: &ArchivedAclOption<'t>,
        owner: i64,
        parent_creates: u32,
    ) -> ApplyResult<NodeLocation> {
        let path = target.node.path;
        let (parent, record) = self.parent_of_new(target)?;
        if is_session(owner) {
            self.session(owner)?;
        }
        let parent_node = self.state.node(record.node);
        let parent_acl = parent_node.acl_id();
        let siblings = record.children.stat();
        check_parent(
            is_session(parent_node.owner()),
            siblings.creates,
            parent_creates,
        )?;
        // The last check, after which the create cannot fail.
        let nodes = &self.state.root.nodes;
        if nodes
            .find_child(self.state.heap.mem(), parent, target.name(), target.key)
            .is_some()
        {
            return Err(EXISTS);
        }

        self.state.open_parent(parent, &record, target.parent);
        self.state.change_child(
            (parent, record),
            target.name(),
            ChildChange::Create,
            self.zxid,
        );
        if makes_parent_busy(parent_creates) {
            let (heap, root) = self.state.parts();
            root.nodes.store_path(heap, record.node, target.parent.path);
        }

        let acl = self.intern(acl);
        let fields = NodeHeader {
            owner,
            ..NodeHeader::of(self.zxid, self.time_ms, acl.0, parent)
        };
        let location = self.state.add_node(target, &fields, data);
        self.state.undo.push(ChangeRecord::Created {
            node: location.handle,
            parent: siblings.into(),
        });

        if self.want.paths {
            self.out.changes.push(NodeChange {
                kind: ChangeKind::Created,
                path: Cow::Borrowed(path),
                acl,
                parent_acl,
            });
        }
        self.state.recount(location, path);
        let data_bytes = data.map_or(0, <[u8]>::len);
        self.state.count_in_quota(path, 1, data_bytes as i64);
        self.locate_after_quota_update(location, path)
    }

    /// Returns the number and the record of a new node's parent. It gets them if it has none, which
    /// clients cannot observe.
    #[inline]
    fn parent_of_new(&mut self, path: &ChangePath<'_>) -> ApplyResult<(u32, Record)> {
        if let Some(found) = self.state.guessed_parent(path) {
            return Ok(found);
        }
        let mut location = self
            .state
            .locate_existing(path.parent.path)
            .ok_or(MISSING)?;
        let (heap, root) = self.state.parts();
        let number = root.nodes.number(heap, &mut location);
        Ok((number, self.state.record(number)))
    }

    /// Returns the node's location after a quota update, which moves the node if it is itself a
    /// quota stats node.
    fn locate_after_quota_update(
        &self,
        location: NodeLocation,
        path: &str,
    ) -> ApplyResult<NodeLocation> {
        if super::quota::is_stats(path) {
            self.state.locate_existing(path).ok_or(MISSING)
        } else {
            Ok(location)
        }
    }

    fn set_data(
        &mut self,
        target: &ChangePath<'_>,
        shown: Cow<'t, str>,
        data: Option<&[u8]>,
        version: i32,
    ) -> ApplyResult<NodeLocation> {
        let path = target.node.path;
        let mut location = self.find(target)?;
        let node = self.state.node(location.handle).node();
        let fields = NodeHeader {
            mzxid: self.zxid,
            mtime_ms: self.time_ms,
            version,
            ..node.fields()
        };
        let growth = self
            .state
            .update_node(&mut location, target.node, &fields, data);
        self.state.count_child_set(fields.parent);
        if makes_parent_busy(version as u32) {
            let (heap, root) = self.state.parts();
            root.nodes.store_path(
                heap,
                root.nodes.numbered(heap.mem(), fields.parent),
                path::parent(path).unwrap_or(path),
            );
        }
        if self.want.paths {
            let acl = AclId(fields.acl);
            let parent_acl = self.state.numbered(fields.parent).acl_id();
            self.out.changes.push(NodeChange {
                kind: ChangeKind::DataChanged,
                path: shown,
                acl,
                parent_acl,
            });
        }
        self.state.count_in_quota(path, 0, growth);
        self.locate_after_quota_update(location, path)
    }

    fn set_acl(
        &mut self,
        target: &ChangePath<'_>,
        acl: &ArchivedAclOption<'t>,
        aversion: i32,
    ) -> ApplyResult<NodeLocation> {
        let hashed = target.node;
        let mut location = self.find(target)?;
        let acl = self.intern(acl);
        self.state.undo.push(ChangeRecord::Updated {
            node: location.handle,
        });
        self.state.before_stat_change(location.handle, hashed);
        let fields = self.state.node(location.handle).node().fields();
        let (heap, root) = self.state.parts();
        root.nodes.rewrite(
            heap,
            &mut location,
            &NodeHeader {
                acl: acl.0,
                aversion,
                ..fields
            },
            None,
        );
        self.state.after_stat_change(location.handle, hashed);
        self.state.acls.drop_ref(AclId(fields.acl));
        Ok(location)
    }

    fn session(&self, id: i64) -> ApplyResult<SessionRecord> {
        self.state.session(id).ok_or(NO_SESSION)
    }

    /// Adds or replaces a session.
    fn put_session(&mut self, id: i64, session: &SessionRecord) {
        let before = self
            .state
            .session(id)
            .map_or(0, |before| digest::session_item(id, &before));
        self.state.digest_with(|all| {
            all.wrapping_sub(before)
                .wrapping_add(digest::session_item(id, session))
        });
        let (heap, root) = self.state.parts();
        root.sessions.put(heap, id, session);
    }

    /// Removes the session and deletes its ephemeral nodes.
    fn close_session(&mut self, id: i64, mut session: SessionRecord) {
        self.state
            .digest_with(|all| all.wrapping_sub(digest::session_item(id, &session)));
        if !falconer_wire::mutant!(EphemeralsStay) {
            Removal::new(self).ephemerals(id, session.ephemeral_count());
        }
        let (heap, root) = self.state.parts();
        root.sessions.remove(heap, id);
        session.nodes.clear(heap);
    }
}

#[cfg(test)]
mod tests {
    use super::super::model::{OwnedChange, OwnedOp, batch_of};
    use super::*;

    /// Applies `op` and returns whether anything was skipped.
    fn apply(state: &mut TreeState, op: OwnedOp) -> bool {
        let batch = batch_of(state.applied().max(Zxid::begin(1)).next(), &op);
        let mut applied = ApplyOutput::default();
        for txn in batch.txns() {
            state.apply(txn, &mut applied, ApplyOptions::default());
        }
        assert_eq!(state.digest(), Some(state.compute_digest()));
        applied.has_skipped
    }

    fn create(path: &str, owner: i64, parent_creates: u32) -> OwnedChange {
        OwnedChange::Create {
            path: path.into(),
            data: None,
            acl: 0,
            owner,
            parent_creates,
        }
    }

    #[test]
    fn an_inconsistent_change_is_skipped() {
        let mut state = TreeState::new(true);
        assert!(!apply(&mut state, OwnedOp::CreateSession(7)));
        assert!(!apply(
            &mut state,
            OwnedOp::Multi(vec![create("/a", 0, 1), create("/a/e", 7, 1)])
        ));
        let delete = |path: &str| OwnedChange::Delete { path: path.into() };
        let set = |path: &str, version| OwnedChange::SetData {
            path: path.into(),
            data: None,
            version,
        };
        let creates = [
            ("/a/e", 0, 2),
            ("/b/c", 0, 1),
            ("/a/e/f", 0, 1),
            ("/a/f", 8, 2),
            ("/a/f", 0, 3),
            ("/a/", 0, 2),
            ("//f", 0, 2),
        ];
        let others = [
            delete("/a"),
            delete("/b"),
            delete("/"),
            delete("/zookeeper/quota"),
            set("/b", 1),
            set(path::CONFIG, MEMBERSHIP_VERSION),
        ];
        let changes = creates
            .map(|(path, owner, creates)| create(path, owner, creates))
            .into_iter()
            .chain(others);
        let sessions = [
            OwnedOp::CreateSession(7),
            OwnedOp::CreateSession(0),
            OwnedOp::Close(8),
        ];
        let digest = state.digest();
        for (count, op) in (1..).zip(
            changes
                .map(|change| OwnedOp::Multi(vec![change]))
                .chain(sessions),
        ) {
            assert!(apply(&mut state, op), "number {count}");
            assert_eq!((state.digest(), state.skipped_changes()), (digest, count));
        }
        assert!(!apply(
            &mut state,
            OwnedOp::Multi(vec![create("/a/f", 7, 2)])
        ));
    }

    #[test]
    fn a_parent_may_change_or_go_between_two_of_its_children() {
        let mut state = TreeState::new(true);
        let set = OwnedChange::SetData {
            path: "/a".into(),
            data: None,
            version: 1,
        };
        let gone =
            ["/a/1", "/a/2", "/a/3", "/a"].map(|path| OwnedChange::Delete { path: path.into() });
        let first = [
            create("/a", 0, 1),
            create("/a/1", 0, 1),
            create("/a/2", 0, 2),
            set,
            create("/a/3", 0, 3),
        ];
        assert!(!apply(
            &mut state,
            OwnedOp::Multi(first.into_iter().chain(gone).collect())
        ));
        assert!(apply(
            &mut state,
            OwnedOp::Multi(vec![create("/a/4", 0, 4)])
        ));
    }
}
