//! Validation of the extensions that are transactions, in Keeper's order of checks.
//!
//! A recursive removal needs exactly the permissions that the individual deletes would need.

use super::{PlannedChange, Preparer, RequestContext, parent_of};
use crate::acl::perm;
use crate::keeper::stat_matches;
use falconer_tree::{NodeRef, PathPlan};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::request::{CreateRequest, opcode};
use std::borrow::Cow;

impl Preparer {
    pub(super) fn extension<'r>(
        &mut self,
        context: &RequestContext<'_>,
        extension: &ExtensionRequest<'r>,
        plan: &mut PathPlan,
    ) -> Result<PlannedChange<'r>, Code> {
        match extension {
            ExtensionRequest::CheckNotExists { path, version } => {
                match self.existing(context, path, plan, perm::READ) {
                    Ok(node) if has_version(node, *version) => Err(Code::NODE_EXISTS),
                    Ok(_) | Err(Code::NO_NODE) => Ok(PlannedChange::Check),
                    Err(refused) => Err(refused),
                }
            }
            ExtensionRequest::CheckStat {
                path,
                version,
                stat,
            } => {
                let node = self.existing(context, path, plan, perm::READ)?;
                if has_version(node, *version) && stat_matches(&node.stat(), stat) {
                    Ok(PlannedChange::Check)
                } else {
                    Err(Code::BAD_VERSION)
                }
            }
            ExtensionRequest::CreateIfNotExists(create) => {
                self.create_if_not_exists(context, create, plan)
            }
            ExtensionRequest::TryRemove { path, version } => {
                match self.delete(context, path, *version, plan) {
                    Err(Code::NO_NODE | Code::BAD_VERSION | Code::NOT_EMPTY) => {
                        Ok(PlannedChange::DeleteSkipped)
                    }
                    other => other,
                }
            }
            ExtensionRequest::RemoveRecursive { path, nodes_max } => {
                self.remove_recursive(context, path, *nodes_max, plan)
            }
            other => unreachable!("{other:?} is not a change"),
        }
    }

    fn create_if_not_exists<'r>(
        &mut self,
        context: &RequestContext<'_>,
        create: &CreateRequest<'r>,
        plan: &mut PathPlan,
    ) -> Result<PlannedChange<'r>, Code> {
        // Only persistent or ephemeral: existence is undefined for a sequential node.
        if !matches!(create.mode, CreateMode::Persistent | CreateMode::Ephemeral) {
            return Err(Code::BAD_ARGUMENTS);
        }
        let parent_path = parent_of(&create.path)?;
        let parent = context.state.find(parent_path).ok_or(Code::NO_NODE)?;
        self.require(context, parent.acl_id(), perm::CREATE)?;
        if context.state.find(&create.path).is_some() {
            return Ok(PlannedChange::CreateSkipped {
                path: create.path.clone(),
            });
        }
        self.create(context, opcode::CREATE, create, -1, plan)
    }

    /// Returns NOTEMPTY if the subtree exceeds the request's or the server's limit. Clients then
    /// delete the nodes one by one.
    fn remove_recursive<'r>(
        &self,
        context: &RequestContext<'_>,
        path: &Cow<'r, str>,
        nodes_max: u32,
        plan: &mut PathPlan,
    ) -> Result<PlannedChange<'r>, Code> {
        let top = match self.deletable(context, path, plan) {
            Err(Code::NO_NODE) => return Ok(PlannedChange::DeleteSkipped),
            node => node?,
        };

        // See `falconer_tree::path::weight`.
        let weight_max = self.config.rules.removed_weight_max;
        let weight_left = weight_max.saturating_sub(self.weight_removed).max(1);
        let nodes_max = (nodes_max as usize).clamp(1, weight_left);
        if top.descendants() as usize >= nodes_max || top.weight_below() >= weight_left {
            return Err(Code::NOT_EMPTY);
        }

        let mut parents = vec![top];
        while let Some(node) = parents.pop().filter(|node| node.num_children() > 0) {
            self.require(context, node.acl_id(), perm::DELETE)?;
            if node.descendants() > node.num_children() {
                parents.extend(node.child_nodes().filter(|child| child.num_children() > 0));
            }
        }
        Ok(PlannedChange::DeleteTree {
            path: path.clone(),
            weight: 1 + top.weight_below(),
        })
    }
}

fn has_version(node: NodeRef<'_>, version: i32) -> bool {
    version == -1 || version == node.version()
}
