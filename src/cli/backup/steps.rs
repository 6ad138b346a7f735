//! Describes the changes of a logged transaction. The descriptions are values of the JSON field `change` and must stay stable.

use super::printer::Held;
use falconer_core::tree::PERMS_ALL;
use falconer_core::tree::owner::Owner;
use falconer_wire::txn::{ArchivedChange, ArchivedOp};
use std::borrow::Cow;

/// One change to the tree, or another effect of a transaction.
pub struct Step<'t> {
    pub what: Cow<'static, str>,
    /// Empty if no node is affected.
    pub path: &'t str,
    /// The new data or ACL, if the change sets one.
    pub data: Option<Held<'t>>,
    /// True if the descendants are deleted too.
    pub is_subtree: bool,
}

impl<'t> Step<'t> {
    fn new(what: impl Into<Cow<'static, str>>, path: &'t str) -> Step<'t> {
        Step { what: what.into(), path, data: None, is_subtree: false }
    }

    fn with_data(self, data: Option<&'t [u8]>) -> Step<'t> {
        Step { data: Some(Held::of(data)), ..self }
    }
}

/// Returns the changes of `op` in order, without checks and skipped operations.
pub fn steps<'t>(op: &'t ArchivedOp<'_>) -> Vec<Step<'t>> {
    match op {
        ArchivedOp::Change(change) => step(change).into_iter().collect(),
        ArchivedOp::Multi(changes) => changes.iter().filter_map(step).collect(),
        ArchivedOp::Error { code } => vec![Step::new(format!("refused ({})", code.to_native()), "")],
        ArchivedOp::MultiError { .. } => vec![Step::new("transaction refused", "")],
        ArchivedOp::CreateSession { timeout_ms, .. } => vec![Step::new(format!("session begun, timeout {timeout_ms} ms"), "")],
        ArchivedOp::AttachSession { .. } => vec![Step::new("session taken up again", "")],
        ArchivedOp::CloseSession => vec![Step::new("session ended", "")],
        ArchivedOp::NewEpoch { leader } => vec![Step::new(format!("server {leader} leads"), "")],
        ArchivedOp::Admit { server, .. } => vec![Step::new(format!("server {server} counts again"), "")],
        ArchivedOp::Members { text } => vec![Step::new("members set", "/zookeeper/config").with_data(Some(text.as_bytes()))],
        ArchivedOp::MembersSettled => vec![Step::new("members settled", "")],
        ArchivedOp::Identify { address, user } => vec![Step::new(format!("session of {}", who(address, user)), "")],
        ArchivedOp::Replace => vec![Step::new("everything replaced by a backup", "")],
    }
}

/// Formats a client as `digest:ann@10.0.0.5`, or as its address if it has no user.
pub fn who(address: &str, user: &str) -> String {
    if user.is_empty() { address.into() } else { format!("{user}@{address}") }
}

fn step<'t>(change: &'t ArchivedChange<'_>) -> Option<Step<'t>> {
    Some(match change {
        ArchivedChange::Create { path, data, owner, .. } => {
            let what = match Owner::of(owner.to_native()) {
                Owner::None => "created",
                Owner::Session(_) => "created, ephemeral",
                Owner::Container => "created, container",
                Owner::Ttl(_) => "created, TTL",
            };
            Step::new(what, path).with_data(data.as_ref().map(|data| &**data))
        }
        ArchivedChange::SetData { path, data, .. } => Step::new("set", path).with_data(data.as_ref().map(|data| &**data)),
        ArchivedChange::SetAcl { path, acl, .. } => {
            let held = match acl.as_ref() {
                Some(acl) => Held::acl(acl.iter().map(|entry| (entry.perms.to_native(), &*entry.scheme, &*entry.id))),
                None => Held::acl([(PERMS_ALL as u32, "world", "anyone")]),
            };
            Step { data: Some(held), ..Step::new("access control list set", path) }
        }
        ArchivedChange::Delete { path, .. } => Step::new("deleted", path),
        ArchivedChange::DeleteTree { path, .. } => Step { is_subtree: true, ..Step::new("deleted", path) },
        ArchivedChange::Check | ArchivedChange::CreateSkipped { .. } | ArchivedChange::DeleteSkipped => return None,
    })
}
