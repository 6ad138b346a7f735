//! Validates writes and turns them into changes.
//!
//! Performs the checks of ZooKeeper's PrepRequestProcessor in the same order, against a tree that has
//! every earlier write. There is one function per kind of write. It leaves the nodes that it has
//! found in the change's [`PathPlan`], and the caller applies the change next.

mod context;
mod extension_writes;
mod multi;
mod outcome;
mod quota;

pub(crate) use context::RejectionLog;
pub use context::{RequestContext, Requester};
pub(crate) use multi::Removals;
pub use outcome::PlannedChange;

use crate::acl::root_acl;
use crate::acl::validated::ValidatedAcls;
use crate::acl::{self, AclError, AuthConfig, StoredAcl, perm};
use crate::cost;
use crate::keeper::WriteRules;
use falconer_tree::owner::{NodeOwner, TTL_MS_MAX, is_session};
use falconer_tree::replacement::PARTS;
use falconer_tree::{AclId, NodeRef, PathPlan, PathUse, TreeState, path as paths};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{self as wire, AclList, Request, opcode};
use quota::{QuotaDelta, QuotaEnforcer};
use std::borrow::Cow;

/// Settings that affect validation.
#[derive(Clone, Debug, Default)]
pub struct PrepareConfig {
    pub auth: AuthConfig,
    /// Whether TTL nodes are enabled (`extendedTypesEnabled`).
    pub extended_types_enabled: bool,
    /// Whether hard quotas reject writes and soft ones are logged (`enforceQuota`).
    pub enforce_quota: bool,
    /// Whether `/zookeeper/config` holds the ensemble's membership, which only reconfig may change.
    pub lists_members: bool,
    pub rules: WriteRules,
}

/// Increments a version as ZooKeeper does, skipping -1, which means "any" in requests.
fn next_version(current: i32) -> i32 {
    match current.wrapping_add(1) {
        -1 => 0,
        next => next,
    }
}

fn check_version(current: i32, expected: i32) -> Result<i32, Code> {
    if expected == -1 || expected == current {
        Ok(next_version(current))
    } else {
        Err(Code::BAD_VERSION)
    }
}

/// Returns the parent of the path in a create or delete, or BADARGUMENTS.
pub(crate) fn parent_of(path: &str) -> Result<&str, Code> {
    // "/" counts as its own parent here; later checks reject it.
    let parent = if path == paths::ROOT {
        Some(paths::ROOT)
    } else {
        paths::parent(path)
    };
    parent
        .filter(|_| memchr::memchr(0, path.as_bytes()).is_none())
        .ok_or(Code::BAD_ARGUMENTS)
}

/// A NUL in the path takes precedence over other errors. No node has such a path, so only failed
/// requests need to look for one.
#[cold]
fn unless_nul(path: &str, code: Code) -> Code {
    parent_of(path).err().unwrap_or(code)
}

/// Makes `plan` that of `path`. The sequencer plans only common operations, and from the bytes of the
/// request, whose invalid UTF-8 has been replaced in `path`.
#[inline(always)]
#[expect(
    clippy::ptr_arg,
    reason = "only an owned path differs from the request"
)]
fn ensure_plan(state: &TreeState, path: &Cow<'_, str>, path_use: PathUse, plan: &mut PathPlan) {
    if plan.path_use() != path_use || matches!(path, Cow::Owned(_)) {
        *plan = PathPlan::new(state, path.as_bytes(), path_use);
    }
}

/// Validates writes.
#[derive(Default)]
pub struct Preparer {
    config: PrepareConfig,
    quotas: QuotaEnforcer,
    acls: ValidatedAcls,
    /// Weight removed so far by recursive removals in the current multi.
    weight_removed: usize,
    rejections: RejectionLog,
}

impl Preparer {
    pub(crate) fn new(config: PrepareConfig) -> Preparer {
        Preparer {
            config,
            ..Preparer::default()
        }
    }

    /// Returns the first path component of each write that a quota has rejected since the last call.
    pub(crate) fn take_quota_refusals(&mut self) -> Vec<String> {
        self.quotas.take_refusals()
    }

    /// Validates one change. `plan` is that of its path, or [`PathPlan::NONE`].
    #[inline]
    pub fn change<'r>(
        &mut self,
        context: &RequestContext<'_>,
        request: &Request<'r>,
        plan: &mut PathPlan,
    ) -> Result<PlannedChange<'r>, Code> {
        match request {
            Request::Create(create) => self.create(context, opcode::CREATE, create, -1, plan),
            Request::Create2(create) => self.create(context, opcode::CREATE2, create, -1, plan),
            Request::CreateContainer(create) => {
                self.create(context, opcode::CREATE_CONTAINER, create, -1, plan)
            }
            Request::CreateTtl(create, ttl_ms) => {
                self.create(context, opcode::CREATE_TTL, create, *ttl_ms, plan)
            }
            Request::Delete { path, version } => self.delete(context, path, *version, plan),
            Request::SetData {
                path,
                data,
                version,
            } => self.set_data(context, path, *data, *version, plan),
            Request::SetAcl { path, acl, version } => {
                self.set_acl(context, path, acl, *version, plan)
            }
            Request::Check { path, version } => {
                let node = self.existing(context, path, plan, perm::READ)?;
                check_version(node.version(), *version).map(|_| PlannedChange::Check)
            }
            Request::Extension(extension) => self.extension(context, extension, plan),
            other => unreachable!("{other:?} is not a change"),
        }
    }

    fn create<'r>(
        &mut self,
        context: &RequestContext<'_>,
        op: i32,
        create: &wire::CreateRequest<'r>,
        ttl_ms: i64,
        plan: &mut PathPlan,
    ) -> Result<PlannedChange<'r>, Code> {
        let RequestContext { state, requester } = *context;
        check_mode(op, create.mode, ttl_ms, self.config.extended_types_enabled)?;
        let owner = owner_of(op, create.mode, requester.session, ttl_ms);
        if requester.owns_nothing && owner.is_session() {
            return Err(Code::EPHEMERAL_ON_LOCAL_SESSION);
        }

        let requested = &create.path;
        let is_sequential = create.mode.is_sequential();
        let path_use = if is_sequential {
            PathUse::CreateSequential
        } else {
            PathUse::Create
        };
        ensure_plan(state, requested, path_use, plan);
        if !plan.has_parent() {
            return Err(Code::BAD_ARGUMENTS);
        }

        let fail = |code| unless_nul(requested, code);
        let acl = self.fix_acl(requester, &create.acl).map_err(fail)?;
        let parent = state
            .find_parent_of_new(requested, plan)
            .ok_or_else(|| fail(Code::NO_NODE))?;
        self.require(context, parent.acl, perm::CREATE)
            .map_err(fail)?;

        let mut path = requested.clone();
        if is_sequential {
            if parent.creates > self.config.rules.sequence_max {
                return Err(fail(Code::SYSTEM_ERROR));
            }
            let sequence = if falconer_wire::mutant!(SequenceFromChildCount) {
                parent.children
            } else {
                parent.creates
            };
            path = Cow::Owned(paths::sequential(requested, sequence));
            plan.complete_sequential(state, &path);
        }
        if !self.config.rules.is_valid_path(&path) {
            return Err(Code::BAD_ARGUMENTS);
        }
        Self::check_not_reserved(context, &path)?;
        if state.has_new(&path, plan) {
            return Err(Code::NODE_EXISTS);
        }
        if is_session(parent.owner) {
            return Err(Code::NO_CHILDREN_FOR_EPHEMERALS);
        }

        if create.mode.is_ephemeral() {
            self.check_ephemeral_limit(context, &path)?;
        }
        let growth = QuotaDelta {
            nodes: 1,
            bytes: create.data.map_or(0, <[u8]>::len) as i64,
        };
        self.check_quota(context, &path, growth)?;
        Ok(PlannedChange::Create {
            path,
            data: create.data,
            acl,
            owner: owner.raw(),
            parent_creates: paths::next_creates(parent.creates),
            with_stat: op != opcode::CREATE,
        })
    }

    fn delete<'r>(
        &self,
        context: &RequestContext<'_>,
        path: &Cow<'r, str>,
        version: i32,
        plan: &mut PathPlan,
    ) -> Result<PlannedChange<'r>, Code> {
        let node = self.deletable(context, path, plan)?;
        check_version(node.version(), version)?;
        if node.num_children() > 0 {
            return Err(Code::NOT_EMPTY);
        }
        Ok(PlannedChange::Delete { path: path.clone() })
    }

    /// Returns the node, if the path and the parent's ACL allow the client to delete it.
    #[inline(always)]
    #[expect(clippy::ptr_arg, reason = "see `ensure_plan`")]
    fn deletable<'s>(
        &self,
        context: &RequestContext<'s>,
        path: &Cow<'_, str>,
        plan: &mut PathPlan,
    ) -> Result<NodeRef<'s>, Code> {
        ensure_plan(context.state, path, PathUse::Delete, plan);
        if !plan.has_parent() || paths::is_special(path) {
            return Err(Code::BAD_ARGUMENTS);
        }

        // The parent's ACL applies even if the node does not exist.
        let fail = |code| unless_nul(path, code);
        let node = context.state.find_planned(path, plan);
        let parent = node
            .map(|node| node.parent())
            .or_else(|| context.state.find(paths::parent(path)?))
            .ok_or_else(|| fail(Code::NO_NODE))?;
        self.require(context, parent.acl_id(), perm::DELETE)
            .map_err(fail)?;
        Self::check_not_reserved(context, path).map_err(fail)?;
        node.ok_or_else(|| fail(Code::NO_NODE))
    }

    #[inline]
    fn set_data<'r>(
        &mut self,
        context: &RequestContext<'_>,
        path: &Cow<'r, str>,
        data: Option<&'r [u8]>,
        version: i32,
        plan: &mut PathPlan,
    ) -> Result<PlannedChange<'r>, Code> {
        let node = self.existing(context, path, plan, perm::WRITE)?;
        if self.config.lists_members && path == paths::CONFIG {
            return Err(Code::BAD_ARGUMENTS);
        }
        let growth = QuotaDelta {
            nodes: 0,
            bytes: data.map_or(0, <[u8]>::len) as i64 - node.data_bytes() as i64,
        };
        self.check_quota(context, path, growth)?;
        Ok(PlannedChange::SetData {
            path: path.clone(),
            data,
            version: check_version(node.version(), version)?,
        })
    }

    fn set_acl<'r>(
        &mut self,
        context: &RequestContext<'_>,
        path: &Cow<'r, str>,
        acl: &AclList<'r>,
        version: i32,
        plan: &mut PathPlan,
    ) -> Result<PlannedChange<'r>, Code> {
        let RequestContext { state, requester } = *context;
        if !self.config.rules.is_valid_path(path) {
            return Err(Code::BAD_ARGUMENTS);
        }
        let mut acl = self.fix_acl(requester, acl)?;
        let node = self.existing(context, path, plan, perm::ADMIN)?;
        Self::check_not_reserved(context, path)?;
        let aversion = check_version(node.aversion(), version)?;

        if path == paths::ROOT
            && !requester.is_operator(state)
            && let Some(stored) = &mut acl
        {
            let mut requested = acl::borrowed(stored).collect();
            if root_acl::withhold_operator_rights(&mut requested, state.acl(node.acl_id())) {
                *stored = acl::to_owned(&requested);
                self.rejections.warn(
                    requester,
                    "the ACL of / was set by a client that is not an operator; its new entries \
                     grant no operator rights",
                );
            }
        }
        Ok(PlannedChange::SetAcl {
            path: path.clone(),
            acl,
            aversion,
        })
    }

    /// Validates the deletion of an unused container or an expired TTL node. A write that was ordered
    /// after the node was chosen may have kept it alive.
    pub(crate) fn reap<'r>(
        state: &TreeState,
        path: &'r str,
        time_ms: i64,
        plan: &mut PathPlan,
    ) -> Result<PlannedChange<'r>, Code> {
        let path = Cow::Borrowed(path);
        ensure_plan(state, &path, PathUse::Delete, plan);
        let node = state.find_planned(&path, plan).ok_or(Code::NO_NODE)?;
        if node.num_children() > 0 {
            return Err(Code::NOT_EMPTY);
        }
        let is_due = match NodeOwner::of(node.owner()) {
            NodeOwner::None | NodeOwner::Session(_) => false,
            NodeOwner::Container => true,
            NodeOwner::Ttl(ttl_ms) => node.stat().mtime.saturating_add(ttl_ms) < time_ms,
        };
        if !is_due {
            return Err(Code::BAD_VERSION);
        }
        Ok(PlannedChange::Delete { path })
    }

    // ---- checks

    /// Returns the node, if the client has one of the permissions on it.
    #[inline(always)]
    #[expect(clippy::ptr_arg, reason = "see `ensure_plan`")]
    fn existing<'s>(
        &self,
        context: &RequestContext<'s>,
        path: &Cow<'_, str>,
        plan: &mut PathPlan,
        need: i32,
    ) -> Result<NodeRef<'s>, Code> {
        // An existing node has a valid path, so only a missing one needs validating.
        let missing = || {
            if self.config.rules.is_valid_path(path) {
                Code::NO_NODE
            } else {
                Code::BAD_ARGUMENTS
            }
        };
        ensure_plan(context.state, path, PathUse::Update, plan);
        let node = context.state.find_planned(path, plan).ok_or_else(missing)?;
        self.require(context, node.acl_id(), need)?;
        Ok(node)
    }

    #[inline]
    fn require(&self, context: &RequestContext<'_>, acl: AclId, need: i32) -> Result<(), Code> {
        let RequestContext { state, requester } = *context;
        requester.require(&self.config.auth, state, acl, need)
    }

    /// Reserves the nodes that stage a restore for operators. Any client could otherwise block a
    /// restore, by taking the name or by deleting a part.
    #[inline]
    fn check_not_reserved(context: &RequestContext<'_>, path: &str) -> Result<(), Code> {
        if paths::is_within(path, PARTS) && !context.requester.is_operator(context.state) {
            return Err(Code::NO_AUTH);
        }
        Ok(())
    }

    fn check_ephemeral_limit(
        &mut self,
        context: &RequestContext<'_>,
        path: &str,
    ) -> Result<(), Code> {
        let owned = cost::weight_owned(context.state, context.requester.session) as usize;
        if owned + paths::weight(path) as usize > self.config.rules.ephemeral_weight_max {
            let what = "create rejected: the session has reached the limit on ephemeral nodes";
            self.rejections.warn(context.requester, what);
            return Err(Code::SYSTEM_ERROR);
        }
        Ok(())
    }

    #[inline]
    fn check_quota(
        &mut self,
        context: &RequestContext<'_>,
        path: &str,
        growth: QuotaDelta,
    ) -> Result<(), Code> {
        if self.config.enforce_quota && context.state.has_quotas() {
            self.quotas.check(context, path, growth)?;
        }
        Ok(())
    }

    #[inline]
    fn fix_acl(
        &mut self,
        requester: &Requester<'_>,
        list: &AclList<'_>,
    ) -> Result<StoredAcl, Code> {
        if list.is_open() {
            return Ok(None);
        }
        self.fix_closed_acl(requester, list)
    }

    fn fix_closed_acl(
        &mut self,
        requester: &Requester<'_>,
        list: &AclList<'_>,
    ) -> Result<StoredAcl, Code> {
        if let Some(known) = self.acls.get(&self.config.auth, list, requester.ids) {
            return Ok(known);
        }
        if let Some(at) = list.null_id_at() {
            let before = acl::fix_acl(&self.config.auth, list.iter().take(at), requester.ids);
            return Err(if at == 0 || before.is_ok() {
                Code::MARSHALLING_ERROR
            } else {
                Code::INVALID_ACL
            });
        }
        let fixed = self.acls.validate(&self.config.auth, list, requester.ids);
        fixed.map_err(|bad| {
            if bad == AclError::TooLong {
                let what = "write rejected: ACL exceeds acl_entries_max or acl_bytes_max";
                self.rejections.warn(requester, what);
            }
            Code::INVALID_ACL
        })
    }
}

/// Validates a create mode against its opcode: TTL nodes need createTTL and the feature enabled,
/// and their TTL must be in range.
fn check_mode(op: i32, mode: CreateMode, ttl_ms: i64, ttl_enabled: bool) -> Result<(), Code> {
    if mode.has_ttl() && !ttl_enabled {
        return Err(Code::UNIMPLEMENTED);
    }
    let right_opcode = mode.has_ttl() == (op == opcode::CREATE_TTL);
    let right_ttl = !mode.has_ttl() || (1..=TTL_MS_MAX).contains(&ttl_ms);
    let known = !matches!(mode, CreateMode::Unknown(_));
    if known && right_opcode && right_ttl {
        Ok(())
    } else {
        Err(Code::BAD_ARGUMENTS)
    }
}

/// Returns the new node's owner. Only the createContainer opcode creates containers, and it does so
/// regardless of the mode.
fn owner_of(op: i32, mode: CreateMode, session: i64, ttl_ms: i64) -> NodeOwner {
    match mode {
        _ if op == opcode::CREATE_CONTAINER => NodeOwner::Container,
        CreateMode::Ephemeral | CreateMode::EphemeralSequential => NodeOwner::Session(session),
        CreateMode::Ttl | CreateMode::TtlSequential => NodeOwner::Ttl(ttl_ms),
        _ => NodeOwner::None,
    }
}
