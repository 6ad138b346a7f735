//! Validation of the extensions that are transactions, against the `TreeState` plus the overlay and
//! in Keeper's order of checks.
//!
//! A recursive removal needs exactly the permissions that the individual deletes would need.

use super::lookups::ChangeLookups;
use super::overlay::AclView;
use super::quota::FreedQuota;
use super::{PlannedChange, Preparer, RequestContext, parent_of};
use crate::acl::perm;
use crate::keeper::stat_matches;
use falconer_tree::{NodeRef, path as paths};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::record::Stat;
use falconer_wire::request::{CreateRequest, opcode};
use std::borrow::Cow;

impl Preparer {
    /// Validates one extension and records its changes in the overlay.
    pub(crate) fn extension<'r>(
        &mut self,
        context: &RequestContext<'r>,
        extension: &ExtensionRequest<'r>,
    ) -> Result<PlannedChange<'r>, Code> {
        match extension {
            ExtensionRequest::CheckNotExists { path, version } => {
                self.check_not_exists(context, path, *version)
            }
            ExtensionRequest::CheckStat {
                path,
                version,
                stat,
            } => self.check_stat(context, path, *version, stat),
            ExtensionRequest::CreateIfNotExists(create) => {
                self.create_if_not_exists(context, create)
            }
            ExtensionRequest::TryRemove { path, version } => {
                match self.delete(context, &ChangeLookups::default(), path, *version) {
                    Err(Code::NO_NODE | Code::BAD_VERSION | Code::NOT_EMPTY) => {
                        Ok(PlannedChange::DeleteSkipped)
                    }
                    other => other,
                }
            }
            ExtensionRequest::RemoveRecursive { path, nodes_max } => {
                self.remove_recursive(context, path, *nodes_max)
            }
            other => unreachable!("{other:?} is not a change"),
        }
    }

    fn check_not_exists<'r>(
        &self,
        context: &RequestContext<'r>,
        path: &str,
        version: i32,
    ) -> Result<PlannedChange<'r>, Code> {
        match self.existing(context, path, perm::READ) {
            Ok(node) if version == -1 || version == node.version => Err(Code::NODE_EXISTS),
            Ok(_) | Err(Code::NO_NODE) => Ok(PlannedChange::Check),
            Err(refused) => Err(refused),
        }
    }

    fn check_stat<'r>(
        &mut self,
        context: &RequestContext<'r>,
        path: &str,
        version: i32,
        wanted: &Stat,
    ) -> Result<PlannedChange<'r>, Code> {
        let node = self.existing(context, path, perm::READ)?;
        let mut stat = node.stat();
        if wanted.cversion != -1 && context.state.counts_child_sets() {
            let applied = context
                .state
                .find(path)
                .filter(|stored| stored.stat().czxid == stat.czxid)
                .map_or(0, |stored| stored.child_sets());
            let proposed = self
                .overlay
                .child_sets(path, node.czxid.max(context.state.applied().next()));
            stat.cversion = stat
                .cversion
                .wrapping_add(applied.wrapping_add(proposed) as i32);
        }
        let held = (version == -1 || version == node.version) && stat_matches(&stat, wanted);
        if held {
            Ok(PlannedChange::Check)
        } else {
            Err(Code::BAD_VERSION)
        }
    }

    fn create_if_not_exists<'r>(
        &mut self,
        context: &RequestContext<'r>,
        create: &CreateRequest<'r>,
    ) -> Result<PlannedChange<'r>, Code> {
        // Only persistent or ephemeral: existence is undefined for a sequential node.
        if !matches!(create.mode, CreateMode::Persistent | CreateMode::Ephemeral) {
            return Err(Code::BAD_ARGUMENTS);
        }
        let parent_path = parent_of(&create.path)?;
        let parent = self.view(context, parent_path).ok_or(Code::NO_NODE)?;
        self.require(context, &parent, perm::CREATE)?;
        if self.view(context, &create.path).is_some() {
            return Ok(PlannedChange::CreateSkipped {
                path: create.path.clone(),
            });
        }
        self.create(
            context,
            &ChangeLookups::default(),
            opcode::CREATE,
            create,
            -1,
        )
    }

    /// Returns NOTEMPTY if the subtree exceeds the request's or the server's limit. Clients then
    /// delete the nodes one by one.
    fn remove_recursive<'r>(
        &mut self,
        context: &RequestContext<'r>,
        path: &Cow<'r, str>,
        nodes_max: u32,
    ) -> Result<PlannedChange<'r>, Code> {
        let [_, (_, node)] = match self.deletable(context, &ChangeLookups::default(), path) {
            Err(Code::NO_NODE) => return Ok(PlannedChange::DeleteSkipped),
            node => node?,
        };
        let nodes_max = (nodes_max as usize).clamp(1, self.weight_left());
        if node.num_children == 0 {
            self.remove(context, path);
            return Ok(PlannedChange::DeleteTree {
                path: path.clone(),
                weight: 1,
            });
        }
        let known = context.state.find(path);
        let weight = match known {
            Some(top) if !self.enforces_quotas(context.state) && !self.overlay.may_touch(path) => {
                self.removable(context, top, nodes_max)?
            }
            _ => self.remove_each(context, path, nodes_max)?,
        };
        self.leave_parent(context, path);
        self.overlay.remove_subtree(
            path,
            context.zxid,
            known.map_or(0, |node| node.descendants() as usize + 1),
        );
        Ok(PlannedChange::DeleteTree {
            path: path.clone(),
            weight,
        })
    }

    /// Returns the remaining weight that removals in this request may have: see [`paths::weight`].
    fn weight_left(&self) -> usize {
        self.config
            .rules
            .removed_weight_max
            .saturating_sub(self.weight_removed)
            .max(1)
    }

    /// Validates the removal of a subtree without proposed changes and returns its weight. Only
    /// nodes with children are checked.
    fn removable(
        &self,
        context: &RequestContext<'_>,
        top: NodeRef<'_>,
        nodes_max: usize,
    ) -> Result<usize, Code> {
        if top.descendants() as usize >= nodes_max || top.weight_below() >= self.weight_left() {
            return Err(Code::NOT_EMPTY);
        }
        let mut parents = vec![top];
        while let Some(node) = parents.pop().filter(|node| node.num_children() > 0) {
            self.require_of(context, &AclView::Interned(node.acl_id()), perm::DELETE)?;
            if node.descendants() > node.num_children() {
                parents.extend(node.child_nodes().filter(|child| child.num_children() > 0));
            }
        }
        Ok(1 + top.weight_below())
    }

    /// Like `removable`, for a subtree with proposed changes or quotas. A far too large subtree is
    /// rejected without a traversal.
    fn remove_each(
        &mut self,
        context: &RequestContext<'_>,
        top: &str,
        nodes_max: usize,
    ) -> Result<usize, Code> {
        let (known, known_weight) = context.state.find(top).map_or((0, 0), |node| {
            (node.descendants() as usize, node.weight_below())
        });
        // Allow for nodes whose deletion may already be proposed.
        if known >= nodes_max + 2 * self.overlay.len() {
            return Err(Code::NOT_EMPTY);
        }
        // The nodes' weight in excess of 1 each. That of nodes in the `TreeState` counts until
        // their deletion is applied.
        let proposed = self.overlay.subtree(top);
        let new = proposed
            .iter()
            .filter(|path| paths::weight(path) > 1 && context.state.find(path).is_none());
        let surplus = known_weight.saturating_sub(known)
            + new
                .map(|path| paths::weight(path) as usize - 1)
                .sum::<usize>();
        let nodes_max = nodes_max.min(self.weight_left().saturating_sub(surplus));
        let mut nodes = 1;
        let mut allowed = Ok(());
        let mut freed = FreedQuota::default();
        let mut remove_one = |path: &str, children: u32, acl: &AclView, data_bytes: usize| {
            nodes += children as usize;
            if children > 0 && allowed.is_ok() {
                allowed = self.require_of(context, acl, perm::DELETE);
            }
            if self.enforces_quotas(context.state) {
                freed.add(context.state, path, || data_bytes);
            }
            nodes <= nodes_max
        };
        for path in &proposed {
            let node = self
                .view(context, path)
                .expect("the overlay has just listed the node");
            if !remove_one(path, node.num_children, &node.acl, node.data_bytes) {
                return Err(Code::NOT_EMPTY);
            }
        }
        self.for_each_unchanged(context, top, |path, node| {
            remove_one(
                path,
                node.num_children(),
                &AclView::Interned(node.acl_id()),
                node.data_bytes(),
            )
        });
        if nodes > nodes_max {
            return Err(Code::NOT_EMPTY);
        }
        allowed?;
        self.quotas.free(context, freed);
        Ok(nodes + surplus)
    }

    /// Visits the nodes of the `TreeState` at or below `top` that have no proposed change. Leaves
    /// are skipped unless quotas are enforced. `visit` returns whether to descend.
    fn for_each_unchanged(
        &self,
        context: &RequestContext<'_>,
        top: &str,
        mut visit: impl FnMut(&str, NodeRef<'_>) -> bool,
    ) {
        let with_leaves = self.enforces_quotas(context.state);
        // Returns whether the node may have remaining descendants to visit.
        let mut look_at = |path: &str, node: NodeRef<'_>| {
            let proposed = self.overlay.get(path);
            let continues = proposed.is_some()
                || self.overlay.is_owner_closing(node.owner())
                || visit(path, node);
            let left_out = if with_leaves { 0 } else { node.num_children() };
            continues && node.descendants() > left_out && !matches!(proposed, Some(None))
        };
        let mut parents =
            Vec::from_iter(context.state.find(top).filter(|node| look_at(top, *node)));
        while let Some(parent) = parents.pop() {
            let mut path = parent.path() + "/";
            let name_at = path.len();
            parents.extend(
                parent
                    .child_nodes()
                    .filter(|child| with_leaves || child.num_children() > 0)
                    .filter(|child| {
                        path.replace_range(name_at.., child.name());
                        look_at(&path, *child)
                    }),
            );
        }
    }
}
