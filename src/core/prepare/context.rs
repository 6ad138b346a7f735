//! Who makes a request, and the tree that it is validated against.

use crate::acl::identities::{AclResultCache, Identities};
use crate::acl::{self, AuthConfig};
use falconer_tree::{AclId, TreeState, TreeView, path};
use falconer_wire::code::Code;

/// Minimum interval between warnings about writes that exceed a limit, over all limits.
const WARN_EVERY_MS: i64 = 1000;

/// The client of one request.
pub struct Requester<'a> {
    pub(crate) session: i64,
    pub(crate) ids: &'a Identities,
    pub(crate) time_ms: i64,
    pub(super) owns_nothing: bool,
    acl_cache: AclResultCache,
}

/// A request's client, and the tree with everything that precedes the change.
pub struct RequestContext<'a> {
    pub(super) state: &'a TreeState,
    pub(super) requester: &'a Requester<'a>,
}

impl<'a> Requester<'a> {
    /// `owns_nothing`: the session is local and cannot be upgraded, so it cannot own ephemeral nodes.
    #[inline]
    pub fn new(
        session: i64,
        ids: &'a Identities,
        time_ms: i64,
        owns_nothing: bool,
    ) -> Requester<'a> {
        Requester {
            session,
            ids,
            time_ms,
            owns_nothing,
            acl_cache: AclResultCache::default(),
        }
    }

    #[inline]
    pub fn context(&'a self, state: &'a TreeState) -> RequestContext<'a> {
        RequestContext {
            state,
            requester: self,
        }
    }

    /// Returns NOAUTH unless an ACL of `tree` gives the client one of the permissions in `need`.
    #[inline]
    pub(super) fn require(
        &self,
        config: &AuthConfig,
        tree: &TreeView,
        acl: AclId,
        need: i32,
    ) -> Result<(), Code> {
        let is_allowed = acl == AclId::OPEN
            || self
                .acl_cache
                .permits_parsed(config, tree.parsed_acl(acl), need, self.ids);
        if is_allowed {
            Ok(())
        } else {
            Err(Code::NO_AUTH)
        }
    }

    /// Like [`Requester::require`], for one of the nodes that always exist.
    pub(crate) fn require_on(
        &self,
        config: &AuthConfig,
        tree: &TreeView,
        system_node: &str,
        need: i32,
    ) -> Result<(), Code> {
        let node = tree.find(system_node).expect("a system node always exists");
        self.require(config, tree, node.acl_id(), need)
    }

    /// Whether the ACL of the root makes the client an operator.
    pub(crate) fn is_operator(&self, tree: &TreeView) -> bool {
        let root = tree.find(path::ROOT).expect("a system node always exists");
        acl::is_owner(tree.acl(root.acl_id()), self.ids)
    }
}

/// Logs why requests were rejected, at most once per second over all messages.
#[derive(Default)]
pub(crate) struct RejectionLog {
    next_warning_ms: i64,
}

impl RejectionLog {
    pub(crate) fn warn(&mut self, requester: &Requester<'_>, what: &str) {
        if requester.time_ms >= self.next_warning_ms {
            self.next_warning_ms = requester.time_ms + WARN_EVERY_MS;
            tracing::warn!(session = %format_args!("0x{:x}", requester.session), "{what}");
        }
    }
}
