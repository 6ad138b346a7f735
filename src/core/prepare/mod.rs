//! Validates writes and turns them into changes.
//!
//! Performs the checks of ZooKeeper's PrepRequestProcessor in the same order, against the
//! `TreeState` plus the overlay of proposed changes. There is one function per kind of write. The
//! result goes into the batch unchanged; nothing is applied here.

pub(crate) mod extension_writes;
pub(crate) mod lookups;
mod outcome;
pub mod overlay;
pub mod quota;
pub(crate) mod removals;

pub use outcome::PlannedChange;
pub(crate) use outcome::PrepareOutcome;

use crate::acl::identities::{AclResultCache, Identities};
use crate::acl::root_acl;
use crate::acl::validated::ValidatedAcls;
use crate::acl::{self, AclError, AuthConfig, StoredAcl, perm};
use crate::cost;
use crate::keeper::WriteRules;
use falconer_tree::owner::{NodeOwner, TTL_MS_MAX, is_session};
use falconer_tree::replacement::PARTS;
use falconer_tree::{AclId, QuotaRoot, TreeView, path as paths};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::limits::TXN_GROWTH_BYTES_MAX;
use falconer_wire::request::{self as wire, AclList, Request, opcode};
use falconer_wire::zxid::Zxid;
use lookups::{ChangeLookups, NodeLookup, ShardLookups};
use overlay::{AclView, NodeView, Overlay, OverlayKey};
use quota::{FreedQuota, QuotaDelta, QuotaEnforcer};
use std::borrow::Cow;
use std::iter::repeat_n;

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
    /// See `Overlay::new`.
    pub hash_key: u64,
    pub rules: WriteRules,
}

/// How much the changes of a multi may exceed its request. The rest of a transaction is reserved
/// for its own fields.
const MULTI_GROWTH_BYTES_MAX: usize = TXN_GROWTH_BYTES_MAX - (64 << 10);

/// Minimum interval between warnings about writes that exceed a limit, over all limits.
const WARN_EVERY_MS: i64 = 1000;

/// The context of a write: its client, zxid and time, and the state to validate it against.
pub struct RequestContext<'a> {
    pub state: &'a TreeView,
    pub session: i64,
    pub ids: &'a Identities,
    pub zxid: Zxid,
    pub time_ms: i64,
    /// The session is local and cannot be upgraded, so it cannot own ephemeral nodes.
    pub owns_nothing: bool,
    acl_cache: AclResultCache,
    lookups: ShardLookups<'a>,
}

impl<'a> RequestContext<'a> {
    pub fn new(
        state: &'a TreeView,
        session: i64,
        ids: &'a Identities,
        zxid: Zxid,
        time_ms: i64,
    ) -> RequestContext<'a> {
        RequestContext {
            state,
            session,
            ids,
            zxid,
            time_ms,
            owns_nothing: false,
            acl_cache: AclResultCache::default(),
            lookups: ShardLookups::default(),
        }
    }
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

/// Validates writes, and tracks the changes that are proposed but not yet applied.
#[derive(Default)]
pub struct Preparer {
    pub config: PrepareConfig,
    pub overlay: Overlay,
    pub quotas: QuotaEnforcer,
    acls: ValidatedAcls,
    /// Weight removed so far by recursive removals in the current multi.
    pub(crate) weight_removed: usize,
    /// The earliest time of the next warning.
    pub(crate) next_warning_ms: i64,
}

impl Preparer {
    pub fn new(config: PrepareConfig) -> Preparer {
        Preparer {
            overlay: Overlay::new(config.hash_key),
            config,
            ..Preparer::default()
        }
    }

    /// Returns the node as it will be once all proposals are applied.
    pub(crate) fn view(&self, context: &RequestContext<'_>, path: &str) -> Option<NodeView> {
        self.view_keyed(context, self.overlay.key(path), None)
    }

    /// Like [`Preparer::view`], but uses the shard's `lookup` of the node if that is still current.
    #[inline(always)]
    fn view_keyed(
        &self,
        context: &RequestContext<'_>,
        key: OverlayKey<'_>,
        lookup: Option<NodeLookup<'_>>,
    ) -> Option<NodeView> {
        if let Some(proposed) = self.overlay.get_keyed(key) {
            return proposed.cloned();
        }
        if let Some(lookup) = lookup.filter(|lookup| {
            self.overlay
                .applied_changes
                .is_unchanged_since(key.hash, lookup.as_of)
        }) {
            falconer_wire::mark!("write validated against a shard's lookup");
            debug_assert_eq!(
                lookup.node(),
                self.look_up(context, key),
                "a shard's lookup of {} is stale",
                key.path
            );
            return lookup.node();
        }
        self.look_up(context, key)
    }

    /// Returns a node that has no overlay entry.
    fn look_up(&self, context: &RequestContext<'_>, key: OverlayKey<'_>) -> Option<NodeView> {
        context
            .state
            .find_hashed(key.path, self.overlay.key, key.hash)
            .map(NodeView::of)
            .filter(|node| !self.overlay.is_owner_closing(node.owner))
    }

    /// Lets the validation of a request use the lookups that its shard has performed.
    #[inline]
    pub(crate) fn offer_lookups<'r>(
        &mut self,
        context: &mut RequestContext<'r>,
        lookups: ShardLookups<'r>,
    ) {
        self.overlay.applied_changes.start(context.state.applied());
        context.lookups = lookups;
    }

    /// Records that transaction `zxid` changes nodes without being validated here. Nothing may be
    /// proposed until it is applied.
    pub(crate) fn bypassed_by(&mut self, zxid: Zxid) {
        self.overlay.applied_changes.record_for_all(zxid);
    }

    /// Returns NOAUTH unless the client has one of the permissions on the node.
    pub(crate) fn require(
        &self,
        context: &RequestContext<'_>,
        node: &NodeView,
        need: i32,
    ) -> Result<(), Code> {
        self.require_of(context, &node.acl, need)
    }

    pub(crate) fn require_of(
        &self,
        context: &RequestContext<'_>,
        acl: &AclView,
        need: i32,
    ) -> Result<(), Code> {
        if matches!(acl, AclView::Interned(AclId::OPEN)) {
            return Ok(());
        }
        let allowed = context.acl_cache.permits_parsed(
            &self.config.auth,
            acl.parsed(context.state),
            need,
            context.ids,
        );
        if allowed { Ok(()) } else { Err(Code::NO_AUTH) }
    }

    /// Whether the client is an operator according to the root ACL as proposed so far.
    pub(crate) fn is_owner(&self, context: &RequestContext<'_>) -> bool {
        let root = self
            .view(context, paths::ROOT)
            .expect("a system node always exists");
        acl::is_owner(root.acl.list(context.state), context.ids)
    }

    /// Reserves the nodes that stage a restore for operators. Any client could otherwise block a
    /// restore, by taking the name or by deleting a part.
    #[inline]
    fn check_not_reserved(&self, context: &RequestContext<'_>, path: &str) -> Result<(), Code> {
        if paths::is_within(path, PARTS) && !self.is_owner(context) {
            return Err(Code::NO_AUTH);
        }
        Ok(())
    }

    #[inline]
    fn fix_acl(
        &mut self,
        context: &RequestContext<'_>,
        list: &AclList<'_>,
    ) -> Result<StoredAcl, Code> {
        if list.is_open() {
            return Ok(None);
        }
        self.fix_closed_acl(context, list)
    }

    fn fix_closed_acl(
        &mut self,
        context: &RequestContext<'_>,
        list: &AclList<'_>,
    ) -> Result<StoredAcl, Code> {
        if let Some(known) = self.acls.get(&self.config.auth, list, context.ids) {
            return Ok(known);
        }
        if let Some(at) = list.null_id_at() {
            let before = acl::fix_acl(&self.config.auth, list.iter().take(at), context.ids);
            return Err(if at == 0 || before.is_ok() {
                Code::MARSHALLING_ERROR
            } else {
                Code::INVALID_ACL
            });
        }
        let fixed = self.acls.validate(&self.config.auth, list, context.ids);
        fixed.map_err(|bad| {
            if bad == AclError::TooLong {
                self.warn(
                    context,
                    "write rejected: ACL exceeds acl_entries_max or acl_bytes_max",
                );
            }
            Code::INVALID_ACL
        })
    }

    /// Discards all proposals, after a change of leadership.
    pub(crate) fn reset(&mut self) {
        self.overlay = Overlay::new(self.config.hash_key);
        self.quotas.reset();
    }

    /// Logs a warning, at most once per second over all messages.
    pub(crate) fn warn(&mut self, context: &RequestContext<'_>, what: &str) {
        if context.time_ms >= self.next_warning_ms {
            self.next_warning_ms = context.time_ms + WARN_EVERY_MS;
            tracing::warn!(session = %format_args!("0x{:x}", context.session), "{what}");
        }
    }

    /// Drops the proposals up to `zxid`, which the `TreeState` has applied.
    pub fn applied(&mut self, zxid: Zxid) {
        self.overlay.applied(zxid);
        self.quotas.applied(zxid);
    }

    /// Moves the proposals into the returned value, leaving only the settings and statistics.
    pub fn take(&mut self) -> Preparer {
        std::mem::replace(
            self,
            Preparer {
                quotas: self.quotas.usage_only(),
                ..Preparer::new(self.config.clone())
            },
        )
    }

    /// Validates a single change or a multi, and records its effects in the overlay.
    #[inline]
    pub(crate) fn decide<'r>(
        &mut self,
        context: &RequestContext<'r>,
        request: &Request<'r>,
    ) -> PrepareOutcome<'r> {
        match request {
            Request::Multi(ops) => PrepareOutcome::Multi(self.multi(context, ops)),
            other => PrepareOutcome::Change(self.change(context, other)),
        }
    }

    /// Validates one change and records it in the overlay.
    pub fn change<'r>(
        &mut self,
        context: &RequestContext<'r>,
        request: &Request<'r>,
    ) -> Result<PlannedChange<'r>, Code> {
        self.change_with(context, request, &{ context.lookups }.next_change())
    }

    fn change_with<'r>(
        &mut self,
        context: &RequestContext<'r>,
        request: &Request<'r>,
        found: &ChangeLookups<'_>,
    ) -> Result<PlannedChange<'r>, Code> {
        match request {
            Request::Create(create) => self.create(context, found, opcode::CREATE, create, -1),
            Request::Create2(create) => self.create(context, found, opcode::CREATE2, create, -1),
            Request::CreateContainer(create) => {
                self.create(context, found, opcode::CREATE_CONTAINER, create, -1)
            }
            Request::CreateTtl(create, ttl_ms) => {
                self.create(context, found, opcode::CREATE_TTL, create, *ttl_ms)
            }
            Request::Delete { path, version } => self.delete(context, found, path, *version),
            Request::SetData {
                path,
                data,
                version,
            } => self.set_data(context, found, path, *data, *version),
            Request::SetAcl { path, acl, version } => self.set_acl(context, path, acl, *version),
            Request::Check { path, version } => self.check(context, found, path, *version),
            Request::Extension(extension) => self.extension(context, extension),
            other => unreachable!("{other:?} is not a change"),
        }
    }

    fn create<'r>(
        &mut self,
        context: &RequestContext<'r>,
        found: &ChangeLookups<'_>,
        op: i32,
        create: &wire::CreateRequest<'r>,
        ttl_ms: i64,
    ) -> Result<PlannedChange<'r>, Code> {
        check_mode(op, create.mode, ttl_ms, self.config.extended_types_enabled)?;
        let owner = owner_of(op, create.mode, context.session, ttl_ms);
        if context.owns_nothing && owner.is_session() {
            return Err(Code::EPHEMERAL_ON_LOCAL_SESSION);
        }
        let requested = &create.path;
        let parent_key = self.overlay.key(parent_of(requested)?);
        let acl = self.fix_acl(context, &create.acl)?;
        let mut parent = self
            .view_keyed(context, parent_key, found.parent)
            .ok_or(Code::NO_NODE)?;
        self.require(context, &parent, perm::CREATE)?;
        let path = match create.mode.is_sequential() {
            true if parent.creates > self.config.rules.sequence_max => {
                return Err(Code::SYSTEM_ERROR);
            }
            true => Cow::Owned(paths::sequential(requested, parent.creates)),
            false => requested.clone(),
        };
        if !self.config.rules.is_valid_path(&path) {
            return Err(Code::BAD_ARGUMENTS);
        }
        self.check_not_reserved(context, &path)?;
        let key = self.overlay.key(&path);
        let has_same_name = !create.mode.is_sequential()
            || found
                .parent
                .and_then(|then| then.node())
                .is_some_and(|then| then.creates == parent.creates);
        if self
            .view_keyed(context, key, found.node.filter(|_| has_same_name))
            .is_some()
        {
            return Err(Code::NODE_EXISTS);
        }
        if is_session(parent.owner) {
            return Err(Code::NO_CHILDREN_FOR_EPHEMERALS);
        }
        if create.mode.is_ephemeral()
            && self.exceeds_ephemeral_limit(context.state, context.session, 1, paths::weight(&path))
        {
            self.warn(
                context,
                "create rejected: the session has reached the limit on ephemeral nodes",
            );
            return Err(Code::SYSTEM_ERROR);
        }
        let data_bytes = create.data.map_or(0, <[u8]>::len);
        let growth = QuotaDelta {
            nodes: 1,
            bytes: data_bytes as i64,
        };
        if let Some(quota) = self.check_quota(context, &path, growth)? {
            self.quotas.add(context, quota, growth);
        }
        let owner = owner.raw();
        parent.creates = if falconer_wire::mutant!(SequenceFromChildCount) {
            parent.num_children
        } else {
            paths::next_creates(parent.creates)
        };
        parent.num_children += 1;
        parent.pzxid = context.zxid;
        let parent_creates = parent.creates;
        self.overlay
            .set_keyed(parent_key, context.zxid, Some(parent));
        let node = NodeView {
            version: 0,
            aversion: 0,
            czxid: context.zxid,
            mzxid: context.zxid,
            pzxid: context.zxid,
            ctime_ms: context.time_ms,
            creates: 0,
            num_children: 0,
            owner,
            mtime_ms: context.time_ms,
            data_bytes,
            acl: AclView::proposed(&acl),
        };
        self.overlay.set_keyed(key, context.zxid, Some(node));
        let with_stat = op != opcode::CREATE;
        Ok(PlannedChange::Create {
            path,
            data: create.data,
            acl,
            owner,
            parent_creates,
            with_stat,
        })
    }

    /// Returns whether `count` nodes would take the session over its ephemeral weight limit.
    /// Proposed nodes are assumed to weigh the same.
    fn exceeds_ephemeral_limit(
        &self,
        state: &TreeView,
        session: i64,
        count: usize,
        weight: u32,
    ) -> bool {
        let coming = (count + self.overlay.changes_owned_by(session)) * weight as usize;
        cost::weight_owned(state, session) as usize + coming
            > self.config.rules.ephemeral_weight_max
    }

    fn delete<'r>(
        &mut self,
        context: &RequestContext<'r>,
        found: &ChangeLookups<'_>,
        path: &Cow<'r, str>,
        version: i32,
    ) -> Result<PlannedChange<'r>, Code> {
        let [(parent_key, parent), (key, node)] = self.deletable(context, found, path)?;
        check_version(node.version, version)?;
        if node.num_children > 0 {
            return Err(Code::NOT_EMPTY);
        }
        self.shrink(context, path);
        self.set_with_fewer_children(context, parent_key, parent, 1);
        self.overlay.set_keyed(key, context.zxid, None);
        Ok(PlannedChange::Delete { path: path.clone() })
    }

    /// Returns the parent and the node, if the path and the parent's ACL allow the client to delete
    /// the node.
    #[inline(always)]
    fn deletable<'p>(
        &self,
        context: &RequestContext<'_>,
        found: &ChangeLookups<'_>,
        path: &'p str,
    ) -> Result<[(OverlayKey<'p>, NodeView); 2], Code> {
        let parent = paths::parent(path)
            .filter(|_| !paths::is_special(path))
            .ok_or(Code::BAD_ARGUMENTS)?;
        let parent_key = self.overlay.key(parent);
        let key = self.overlay.key(path);
        let fail = |code| unless_nul(path, code);
        let parent = self
            .view_keyed(context, parent_key, found.parent)
            .ok_or_else(|| fail(Code::NO_NODE))?;
        self.require(context, &parent, perm::DELETE).map_err(fail)?;
        self.check_not_reserved(context, path).map_err(fail)?;
        Ok([
            (parent_key, parent),
            (
                key,
                self.view_keyed(context, key, found.node)
                    .ok_or_else(|| fail(Code::NO_NODE))?,
            ),
        ])
    }

    /// Records the deletion of a node and updates its parent.
    pub(crate) fn remove(&mut self, context: &RequestContext<'_>, path: &str) {
        self.shrink(context, path);
        self.leave_parent(context, path);
        self.overlay.set(path, context.zxid, None);
    }

    /// Decrements the child count of the node's parent.
    pub(crate) fn leave_parent(&mut self, context: &RequestContext<'_>, path: &str) {
        self.lose_children(
            context,
            parent_of(path).expect("a node's path has a parent"),
            1,
        );
    }

    fn lose_children(&mut self, context: &RequestContext<'_>, path: &str, children: u32) {
        let parent = self.view(context, path).expect("a node's parent exists");
        self.set_with_fewer_children(context, self.overlay.key(path), parent, children);
    }

    #[inline(always)]
    fn set_with_fewer_children(
        &mut self,
        context: &RequestContext<'_>,
        key: OverlayKey<'_>,
        mut parent: NodeView,
        children: u32,
    ) {
        parent.num_children -= children;
        parent.pzxid = parent.pzxid.max(context.zxid);
        self.overlay.set_keyed(key, context.zxid, Some(parent));
    }

    /// Releases the node's quota usage.
    fn shrink(&mut self, context: &RequestContext<'_>, path: &str) {
        if self.enforces_quotas(context.state) {
            let bytes = self
                .view(context, path)
                .map_or(0, |node| node.data_bytes as i64);
            self.quotas.add_at(
                context,
                path,
                QuotaDelta {
                    nodes: -1,
                    bytes: -bytes,
                },
            );
        }
    }

    fn set_data<'r>(
        &mut self,
        context: &RequestContext<'r>,
        found: &ChangeLookups<'_>,
        path: &Cow<'r, str>,
        data: Option<&'r [u8]>,
        version: i32,
    ) -> Result<PlannedChange<'r>, Code> {
        let key = self.overlay.key(path);
        let mut node = self.existing_keyed(context, key, found.node, perm::WRITE)?;
        if self.config.lists_members && path == paths::CONFIG {
            return Err(Code::BAD_ARGUMENTS);
        }
        let data_bytes = data.map_or(0, <[u8]>::len);
        let growth = QuotaDelta {
            nodes: 0,
            bytes: data_bytes as i64 - node.data_bytes as i64,
        };
        let quota = self.check_quota(context, path, growth)?;
        node.version = check_version(node.version, version)?;
        if let Some(quota) = quota {
            self.quotas.add(context, quota, growth);
        }
        node.mzxid = context.zxid;
        node.mtime_ms = context.time_ms;
        node.data_bytes = data_bytes;
        let version = node.version;
        self.overlay.set_data_keyed(key, context.zxid, node);
        Ok(PlannedChange::SetData {
            path: path.clone(),
            data,
            version,
        })
    }

    /// Returns whether any quota is enforced, which is rarely the case.
    pub(crate) fn enforces_quotas(&self, state: &TreeView) -> bool {
        self.config.enforce_quota && state.has_quotas()
    }

    /// Returns the quota that the caller must add `growth` to, if it proposes the change.
    #[inline]
    fn check_quota<'s>(
        &mut self,
        context: &RequestContext<'s>,
        path: &str,
        growth: QuotaDelta,
    ) -> Result<Option<&'s QuotaRoot>, Code> {
        if self.enforces_quotas(context.state) {
            self.quotas.check(context, path, growth)
        } else {
            Ok(None)
        }
    }

    fn set_acl<'r>(
        &mut self,
        context: &RequestContext<'r>,
        path: &Cow<'r, str>,
        acl: &AclList<'r>,
        version: i32,
    ) -> Result<PlannedChange<'r>, Code> {
        if !self.config.rules.is_valid_path(path) {
            return Err(Code::BAD_ARGUMENTS);
        }
        let mut acl = self.fix_acl(context, acl)?;
        let mut node = self.existing(context, path, perm::ADMIN)?;
        self.check_not_reserved(context, path)?;
        node.aversion = check_version(node.aversion, version)?;
        if path == paths::ROOT
            && !self.is_owner(context)
            && let Some(stored) = &mut acl
        {
            let mut requested = acl::borrowed(stored).collect();
            if root_acl::withhold_operator_rights(&mut requested, node.acl.list(context.state)) {
                *stored = acl::to_owned(&requested);
                self.warn(
                    context,
                    "the ACL of / was set by a client that is not an operator; its new entries \
                     grant no operator rights",
                );
            }
        }
        node.acl = AclView::proposed(&acl);
        let aversion = node.aversion;
        self.overlay.set(path, context.zxid, Some(node));
        Ok(PlannedChange::SetAcl {
            path: path.clone(),
            acl,
            aversion,
        })
    }

    fn check<'r>(
        &mut self,
        context: &RequestContext<'r>,
        found: &ChangeLookups<'_>,
        path: &Cow<'r, str>,
        version: i32,
    ) -> Result<PlannedChange<'r>, Code> {
        let node = self.existing_keyed(context, self.overlay.key(path), found.node, perm::READ)?;
        check_version(node.version, version)?;
        Ok(PlannedChange::Check)
    }

    pub(crate) fn existing(
        &self,
        context: &RequestContext<'_>,
        path: &str,
        need: i32,
    ) -> Result<NodeView, Code> {
        self.existing_keyed(context, self.overlay.key(path), None, need)
    }

    #[inline(always)]
    fn existing_keyed(
        &self,
        context: &RequestContext<'_>,
        key: OverlayKey<'_>,
        lookup: Option<NodeLookup<'_>>,
        need: i32,
    ) -> Result<NodeView, Code> {
        // An existing node has a valid path, so only a missing one needs validating.
        let missing = || {
            if self.config.rules.is_valid_path(key.path) {
                Code::NO_NODE
            } else {
                Code::BAD_ARGUMENTS
            }
        };
        let node = self.view_keyed(context, key, lookup).ok_or_else(missing)?;
        self.require(context, &node, need)?;
        Ok(node)
    }

    /// Validates a multi: either all its changes are recorded, or none.
    fn multi<'r>(
        &mut self,
        context: &RequestContext<'r>,
        ops: &wire::MultiOps<'r>,
    ) -> Result<Vec<PlannedChange<'r>>, Vec<Code>> {
        self.overlay.begin();
        self.quotas.begin();
        let mut planned = Vec::with_capacity(ops.count);
        let mut lookups = context.lookups;
        let mut ahead = ops.node_writes();
        let prefetches = !lookups.cover(ops.count);
        let mut bytes = 0;
        let bytes_max =
            ops.encoded_bytes().max(self.config.rules.multi_bytes) + MULTI_GROWTH_BYTES_MAX;
        let outcome = ops.iter().try_for_each(|request| {
            if prefetches {
                context.state.prefetch_in_request(&mut ahead, planned.len());
            }
            let change =
                self.change_with(context, &as_in_multi(request), &lookups.next_change())?;
            bytes += change.bytes_max();
            self.weight_removed += change.weight_removed();
            // Many small operations, or an expanded `auth` ACL in each, can make the transaction
            // larger than the request.
            if bytes > bytes_max {
                self.warn(
                    context,
                    "multi rejected: exceeds the maximum transaction size",
                );
                return Err(Code::BAD_ARGUMENTS);
            }
            if self.weight_removed > self.config.rules.removed_weight_max {
                return Err(Code::NOT_EMPTY);
            }
            planned.push(change);
            Ok(())
        });
        self.weight_removed = 0;
        let Err(code) = outcome else {
            self.overlay.keep();
            return Ok(planned);
        };
        self.overlay.take_back();
        self.quotas.take_back();
        let not_attempted = repeat_n(Code::RUNTIME_INCONSISTENCY, ops.count - planned.len() - 1);
        Err(repeat_n(Code::OK, planned.len())
            .chain([code])
            .chain(not_attempted)
            .collect())
    }

    /// Records the deletion of the session's ephemeral nodes, both applied and proposed.
    pub(crate) fn close_session(&mut self, context: &RequestContext<'_>) {
        let proposed = self.overlay.owned_by(context.session);
        // Each parent with the number of children it loses. Siblings are usually adjacent.
        let mut families = Vec::<(String, u32)>::new();
        let mut freed = FreedQuota::default();
        let mut remove_one = |path: &str| {
            let parent = paths::parent(path).expect("the root is not ephemeral");
            match families.last_mut() {
                Some((last, children)) if last == parent => *children += 1,
                _ => families.push((parent.to_owned(), 1)),
            }
            if self.enforces_quotas(context.state) {
                freed.add(context.state, path, || {
                    self.view(context, path).map_or(0, |node| node.data_bytes)
                });
            }
        };
        for path in &proposed {
            remove_one(path);
        }
        context.state.for_each_ephemeral(context.session, |path| {
            if self.overlay.get(path).is_none() {
                remove_one(path);
            }
        });
        if families.is_empty() {
            return;
        }

        let mut nodes = 0;
        for (parent, children) in families {
            self.lose_children(context, &parent, children);
            nodes += children as usize;
        }
        self.quotas.free(context, freed);
        for path in &proposed {
            self.overlay.set(path, context.zxid, None);
        }
        self.overlay
            .remove_owned(context.session, context.zxid, nodes);
    }

    /// Plans the deletion of an unused container or expired TTL node. Returns `None` if a proposed
    /// change keeps it alive.
    pub fn reap<'r>(
        &mut self,
        context: &RequestContext<'r>,
        path: &'r str,
    ) -> Option<PlannedChange<'r>> {
        let node = self.view(context, path)?;
        let due = match NodeOwner::of(node.owner) {
            NodeOwner::None | NodeOwner::Session(_) => false,
            NodeOwner::Container => true,
            NodeOwner::Ttl(ttl_ms) => node.mtime_ms.saturating_add(ttl_ms) < context.time_ms,
        };
        if !due || node.num_children > 0 {
            return None;
        }
        self.remove(context, path);
        Some(PlannedChange::Delete {
            path: Cow::Borrowed(path),
        })
    }
}

/// Within a multi, the mode of a create can change its opcode and thus its effect and response.
/// Container mode always does, and createTTL without a TTL mode is a plain create (ZooKeeper's
/// MultiOperationRecord and Op).
fn as_in_multi(request: Request<'_>) -> Request<'_> {
    match request {
        Request::Create(create) | Request::Create2(create) | Request::CreateTtl(create, _)
            if create.mode == CreateMode::Container =>
        {
            Request::CreateContainer(create)
        }
        Request::CreateTtl(create, _) if !create.mode.has_ttl() => Request::Create(create),
        other => other,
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
