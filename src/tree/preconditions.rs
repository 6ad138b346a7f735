//! The conditions under which a change is consistent with the tree.

use super::path;
use super::view::MEMBERSHIP_VERSION;

/// Result of applying a change. An error says why it is inconsistent with the state, which is left
/// unchanged.
pub(super) type ApplyResult<T> = Result<T, &'static str>;

pub(super) const MISSING: &str = "node does not exist";
pub(super) const EXISTS: &str = "node already exists";
pub(super) const HAS_CHILDREN: &str = "node has children";
pub(super) const NO_SESSION: &str = "session does not exist";

/// Checks the parent of a new node. `creates` is its number of child creations so far, and
/// `creates_after` that in the change.
#[inline]
pub(super) fn check_parent(
    is_ephemeral: bool,
    creates: u32,
    creates_after: u32,
) -> ApplyResult<()> {
    if is_ephemeral {
        return Err("parent is ephemeral");
    }
    if creates_after != path::next_creates(creates) {
        return Err("parent's child creation count does not match");
    }
    Ok(())
}

#[inline]
pub(super) fn check_deletable(path: &str) -> ApplyResult<()> {
    if path::is_special(path) {
        Err("system node cannot be deleted")
    } else {
        Ok(())
    }
}

#[inline]
pub(super) fn check_new_version(path: &str, version: i32) -> ApplyResult<()> {
    if version == MEMBERSHIP_VERSION && path == path::CONFIG {
        Err("setData uses the version reserved for the membership")
    } else {
        Ok(())
    }
}
