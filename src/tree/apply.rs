//! Applies transactions, the only way in which the state changes.
//!
//! The leader's validation has made all decisions and permission checks. Applying carries them out,
//! and collects results and change notifications on request.
//!
//! A transaction that is inconsistent with the state, such as an update of a missing node, is
//! skipped whole, also on log replay: a multi is [undone](super::undo). If the leader is faulty,
//! every server skips it in the same way. If only this server does, its digest differs and
//! `integrity` replaces it.

use super::block::{NONE, NodeHeader};
use super::change::{
    AclEntries, ApplyOptions, ApplyOutput, ChangeKind, ChangedPath, NewNode, NodeChange, OpResult,
    TreeChange,
};
use super::children::ChildChange;
use super::heap::Heap;
use super::nodes::{NodeLocation, makes_parent_busy};
use super::owner::is_session;
use super::plan::{ChangePath, PathPlan};
use super::preconditions::{
    ApplyResult, EXISTS, MISSING, NO_SESSION, check_new_version, check_parent,
};
use super::prefetch::PathPlans;
use super::records::Record;
use super::removal::Removal;
use super::session::SessionRecord;
use super::undo::ChangeRecord;
use super::view::{MEMBERSHIP_VERSION, TreeRoot};
use super::{AclId, TreeState, TreeView, path};
use falconer_wire::code::Code;
use falconer_wire::record::Stat;
use falconer_wire::txn::{ArchivedChange, ArchivedOp, ArchivedTxn};
use falconer_wire::zxid::Zxid;

/// Bytes of unreferenced ACLs freed before each transaction.
const ACL_BYTES_PER_TXN: usize = 4 << 10;

/// Context for applying one transaction.
pub(super) struct TxnApplier<'s, 'o> {
    pub state: &'s mut TreeState,
    pub out: &'o mut ApplyOutput,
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
        applied: &mut ApplyOutput,
        want: ApplyOptions,
    ) {
        self.apply_unsettled(txn, &[], applied, want);
        self.settle();
    }

    /// Like [`TreeState::apply`], for the transactions of a batch. The caller must then publish or
    /// [settle](TreeState::settle) the state. `plans` are those of the transaction's changes, or
    /// empty if they are not planned.
    #[inline]
    pub fn apply_unsettled<'t>(
        &mut self,
        txn: &'t ArchivedTxn<'t>,
        plans: &[PathPlan],
        applied: &mut ApplyOutput,
        want: ApplyOptions,
    ) {
        let (zxid, time_ms) = (txn.zxid.to_native(), txn.time_ms.to_native());
        if let ([change], [plan]) = (txn.changes(), plans) {
            return self.apply_change((zxid, time_ms), TreeChange::of(change), plan, applied, want);
        }

        let mut step = self.begin_txn(zxid, time_ms, applied, want);
        if let Err(why) = step.txn(txn, plans) {
            step.skip(why);
        }
        step.finish();
    }

    /// Like [`TreeState::apply_unsettled`], for a transaction that has only this change.
    #[inline]
    pub fn apply_change(
        &mut self,
        (zxid, time_ms): (Zxid, i64),
        change: TreeChange<'_>,
        plan: &PathPlan,
        applied: &mut ApplyOutput,
        want: ApplyOptions,
    ) {
        let mut step = self.begin_txn(zxid, time_ms, applied, want);
        // A single change checks its own preconditions before it has any effect.
        if let Err(why) = step.change(change, plan, 0) {
            step.skip(why);
        }
        step.finish();
    }

    #[inline]
    pub(super) fn begin_txn<'s, 'o>(
        &'s mut self,
        zxid: Zxid,
        time_ms: i64,
        out: &'o mut ApplyOutput,
        want: ApplyOptions,
    ) -> TxnApplier<'s, 'o> {
        assert!(
            zxid > self.applied(),
            "transaction {zxid} does not follow the last applied zxid {}",
            self.applied()
        );
        out.clear();
        self.acls
            .free_unused(&mut self.view.acls, ACL_BYTES_PER_TXN);
        TxnApplier {
            state: self,
            out,
            want,
            zxid,
            time_ms,
        }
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
            ChangedPath::Unnamed(path::CONFIG.into()),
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

impl TxnApplier<'_, '_> {
    #[inline]
    pub(super) fn finish(self) {
        self.state.view.root.applied = self.zxid;
    }

    fn txn<'t>(&mut self, txn: &'t ArchivedTxn<'t>, plans: &[PathPlan]) -> ApplyResult<()> {
        let id = txn.session.to_native();
        match &txn.op {
            ArchivedOp::Change(change) => {
                let plan = PathPlan::of_change(self.state, change);
                self.change(TreeChange::of(change), &plan, 0)?;
            }
            ArchivedOp::Multi(changes) if plans.len() == changes.len() => {
                self.multi(changes, |_, index| plans[index])?;
            }
            ArchivedOp::Multi(changes) => {
                let mut plans = PathPlans::default();
                for change in changes.iter() {
                    plans.push(PathPlan::of_change(self.state, change));
                }
                self.multi(changes, |state, index| plans.get(state, index))?;
            }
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
                self.state.put_session(
                    id,
                    &SessionRecord::new(timeout_ms.to_native(), *password, txn.origin.to_native()),
                );
            }
            ArchivedOp::AttachSession { timeout_ms } => {
                let before = self.session(id)?;
                self.state.put_session(
                    id,
                    &SessionRecord {
                        timeout_ms: timeout_ms.to_native(),
                        owner: txn.origin.to_native(),
                        ..before
                    },
                );
            }
            ArchivedOp::CloseSession => self.close_session(id, self.session(id)?),
            ArchivedOp::Members { text } => {
                self.set_data(
                    &ChangePath::of_node(self.state, path::CONFIG),
                    ChangedPath::Unnamed(path::CONFIG.into()),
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

    #[inline]
    fn multi<'t>(
        &mut self,
        changes: &'t [ArchivedChange<'t>],
        mut plan_of: impl FnMut(&TreeState, usize) -> PathPlan,
    ) -> ApplyResult<()> {
        self.state.record_changes();
        for (index, change) in changes.iter().enumerate() {
            let plan = plan_of(self.state, index);
            if let Err(why) = self.change(TreeChange::of(change), &plan, index as u32) {
                self.state.undo_changes();
                self.out.clear();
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
        self.count_skipped(why);
    }

    #[cold]
    pub(super) fn count_skipped(&mut self, why: &str) {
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

    /// Applies the transaction's change with this `index`.
    #[inline(always)]
    pub(super) fn change(
        &mut self,
        change: TreeChange<'_>,
        plan: &PathPlan,
        index: u32,
    ) -> ApplyResult<()> {
        let shown = || ChangedPath::Named {
            index,
            hashes: (plan.path_hash(), plan.parent_hash),
        };
        match change {
            TreeChange::Create(new) => {
                let location = self.create(&ChangePath::new(new.path, plan), shown(), &new)?;
                self.result(|state| OpResult::Created {
                    stat: new.with_stat.then(|| state.node(location.handle).stat()),
                });
            }
            TreeChange::Delete { path } => {
                Removal::new(self).node(&ChangePath::new(path, plan), shown())?;
                self.result(|_| OpResult::Deleted);
            }
            TreeChange::SetData {
                path,
                data,
                version,
            } => {
                check_new_version(path, version)?;
                let stat = self.set_data(&ChangePath::new(path, plan), shown(), data, version)?;
                self.result(|_| OpResult::DataSet { stat });
            }
            TreeChange::SetAcl {
                path,
                acl,
                aversion,
            } => {
                let location = self.set_acl(&ChangePath::new(path, plan), acl, aversion)?;
                self.result(|state| OpResult::AclSet {
                    stat: state.node(location.handle).stat(),
                });
            }
            TreeChange::DeleteTree { path } => {
                Removal::new(self).subtree(&ChangePath::new(path, plan))?;
                self.result(|_| OpResult::Deleted);
            }
            TreeChange::StartCountingSets => {
                self.state.start_counting_sets();
                self.result(|_| OpResult::Checked);
            }
            TreeChange::Nothing => self.result(|_| OpResult::Checked),
        }
        Ok(())
    }

    #[inline(always)]
    fn result(&mut self, result: impl FnOnce(&TreeState) -> OpResult) {
        if self.want.results {
            self.out.results.push(result(self.state));
        }
    }

    #[inline]
    pub(super) fn find(&self, path: &ChangePath<'_>) -> ApplyResult<NodeLocation> {
        self.state.locate(path).ok_or(MISSING)
    }

    fn create(
        &mut self,
        target: &ChangePath<'_>,
        shown: ChangedPath,
        new: &NewNode<'_>,
    ) -> ApplyResult<NodeLocation> {
        let NewNode {
            path,
            data,
            acl,
            owner,
            parent_creates,
            ..
        } = *new;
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
        if !target.found.is_absent && self.state.has_child(parent, target) {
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

        let acl = self.state.intern(acl);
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
                path: shown,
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
        let number = path.found.parent_number;
        if number != NONE {
            return Ok((number, self.state.record(number)));
        }
        if let Some(found) = self.state.guessed_parent(path.parent) {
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

    /// Returns the new Stat.
    fn set_data(
        &mut self,
        target: &ChangePath<'_>,
        shown: ChangedPath,
        data: Option<&[u8]>,
        version: i32,
    ) -> ApplyResult<Stat> {
        let path = target.node.path;
        let mut location = self.find(target)?;
        let node = self.state.node(location.handle).node();
        let fields = NodeHeader {
            mzxid: self.zxid,
            mtime_ms: self.time_ms,
            version,
            ..node.fields()
        };
        let (growth, children) = self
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

        // Reading the new block would wait for its stores. Only quotas and Keeper's cversion need it.
        if self.state.has_quotas() || self.state.counts_child_sets() {
            let location = self.locate_after_quota_update(location, path)?;
            return Ok(self.state.node(location.handle).stat());
        }
        Ok(fields.stat(children, data.map_or(0, <[u8]>::len) as u32))
    }

    fn set_acl(
        &mut self,
        target: &ChangePath<'_>,
        acl: AclEntries<'_>,
        aversion: i32,
    ) -> ApplyResult<NodeLocation> {
        let hashed = target.node;
        let mut location = self.find(target)?;
        let acl = self.state.intern(acl);
        self.state.undo.push(ChangeRecord::Updated {
            node: location.handle,
        });
        let children = self.state.before_stat_change(location.handle, hashed);
        let old = self.state.node(location.handle).node().fields();
        let new = NodeHeader {
            acl: acl.0,
            aversion,
            ..old
        };
        let (heap, root) = self.state.parts();
        root.nodes.rewrite(heap, &mut location, &new, None);
        self.state.add_stat(&new, children, hashed.hash);
        self.state.acls.drop_ref(AclId(old.acl));
        Ok(location)
    }

    fn session(&self, id: i64) -> ApplyResult<SessionRecord> {
        self.state.session(id).ok_or(NO_SESSION)
    }

    /// Removes the session and deletes its ephemeral nodes.
    fn close_session(&mut self, id: i64, session: SessionRecord) {
        if !falconer_wire::mutant!(EphemeralsStay) {
            Removal::new(self).ephemerals(id, session.ephemeral_count());
        }
        self.state.remove_session(id, session);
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
