//! Describes the changes of a logged transaction. The descriptions are values of the JSON field
//! `change` and must stay stable.

use super::printer::NodeValue;
use falconer_tree::PERMS_ALL;
use falconer_tree::owner::NodeOwner;
use falconer_wire::txn::{ArchivedChange, ArchivedOp};
use std::borrow::Cow;

/// One change to the tree, or another effect of a transaction.
pub(super) struct TxnEffect<'t> {
    pub what: Cow<'static, str>,
    /// Empty if no node is affected.
    pub path: &'t str,
    /// The new data or ACL, if the change sets one.
    pub data: Option<NodeValue<'t>>,
    /// True if the descendants are deleted too.
    pub is_subtree: bool,
}

impl<'t> TxnEffect<'t> {
    fn new(what: impl Into<Cow<'static, str>>, path: &'t str) -> TxnEffect<'t> {
        TxnEffect {
            what: what.into(),
            path,
            data: None,
            is_subtree: false,
        }
    }

    fn with_data(self, data: Option<&'t [u8]>) -> TxnEffect<'t> {
        TxnEffect {
            data: Some(NodeValue::of(data)),
            ..self
        }
    }
}

/// Returns the changes of `op` in order, without checks and skipped operations.
pub(super) fn steps<'t>(op: &'t ArchivedOp<'_>) -> Vec<TxnEffect<'t>> {
    match op {
        ArchivedOp::Change(change) => step(change).into_iter().collect(),
        ArchivedOp::Multi(changes) => changes.iter().filter_map(step).collect(),
        ArchivedOp::Error { code } => vec![TxnEffect::new(
            format!("refused ({})", code.to_native()),
            "",
        )],
        ArchivedOp::MultiError { .. } => vec![TxnEffect::new("transaction refused", "")],
        ArchivedOp::CreateSession { timeout_ms, .. } => vec![TxnEffect::new(
            format!("session begun, timeout {timeout_ms} ms"),
            "",
        )],
        ArchivedOp::AttachSession { .. } => vec![TxnEffect::new("session taken up again", "")],
        ArchivedOp::CloseSession => vec![TxnEffect::new("session ended", "")],
        ArchivedOp::NewEpoch { leader } => {
            vec![TxnEffect::new(format!("server {leader} leads"), "")]
        }
        ArchivedOp::Admit { server, .. } => {
            vec![TxnEffect::new(format!("server {server} counts again"), "")]
        }
        ArchivedOp::Members { text } => vec![
            TxnEffect::new("members set", "/zookeeper/config").with_data(Some(text.as_bytes())),
        ],
        ArchivedOp::MembersSettled => vec![TxnEffect::new("members settled", "")],
        ArchivedOp::Identify { address, user } => vec![TxnEffect::new(
            format!("session of {}", client_name(address, user)),
            "",
        )],
        ArchivedOp::Replace => vec![TxnEffect::new("everything replaced by a backup", "")],
    }
}

/// Formats a client as `digest:ann@10.0.0.5`, or as its address if it has no user.
pub(super) fn client_name(address: &str, user: &str) -> String {
    if user.is_empty() {
        address.into()
    } else {
        format!("{user}@{address}")
    }
}

fn step<'t>(change: &'t ArchivedChange<'_>) -> Option<TxnEffect<'t>> {
    Some(match change {
        ArchivedChange::Create {
            path, data, owner, ..
        } => {
            let what = match NodeOwner::of(owner.to_native()) {
                NodeOwner::None => "created",
                NodeOwner::Session(_) => "created, ephemeral",
                NodeOwner::Container => "created, container",
                NodeOwner::Ttl(_) => "created, TTL",
            };
            TxnEffect::new(what, path).with_data(data.as_ref().map(|data| &**data))
        }
        ArchivedChange::SetData { path, data, .. } => {
            TxnEffect::new("set", path).with_data(data.as_ref().map(|data| &**data))
        }
        ArchivedChange::SetAcl { path, acl, .. } => {
            let held = match acl.as_ref() {
                Some(acl) => NodeValue::acl(
                    acl.iter()
                        .map(|entry| (entry.perms.to_native(), &*entry.scheme, &*entry.id)),
                ),
                None => NodeValue::acl([(PERMS_ALL as u32, "world", "anyone")]),
            };
            TxnEffect {
                data: Some(held),
                ..TxnEffect::new("access control list set", path)
            }
        }
        ArchivedChange::Delete { path, .. } => TxnEffect::new("deleted", path),
        ArchivedChange::DeleteTree { path, .. } => TxnEffect {
            is_subtree: true,
            ..TxnEffect::new("deleted", path)
        },
        ArchivedChange::Check
        | ArchivedChange::CreateSkipped { .. }
        | ArchivedChange::DeleteSkipped => return None,
    })
}
