//! The history of one node, extracted from committed transactions.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use falconer_tree::path;
use falconer_wire::acl_text;
use falconer_wire::request::OPEN_ACL;
use falconer_wire::txn::{ArchivedAclRef, ArchivedChange, ArchivedOp, ArchivedTxn};
use serde::Serialize;
use std::collections::{HashMap, VecDeque};

const CHANGES_MAX: usize = 100;
/// Longer data is reported by its length only.
const DATA_BYTES_MAX: usize = 64 << 10;

/// The latest changes of a node.
#[derive(Default, Serialize)]
pub struct NodeHistory {
    path: String,
    /// Time of the first transaction scanned. Earlier changes are unknown.
    since_ms: Option<i64>,
    total: u64,
    /// Newest first.
    changes: VecDeque<NodeChange>,
    /// The address and user of each open session.
    #[serde(skip)]
    clients: HashMap<i64, (String, String)>,
    /// The node's owner field, if its creation was scanned and it still exists.
    #[serde(skip)]
    owner: Option<i64>,
    /// The node was created in ZooKeeper, whose log does not say how a session ended.
    #[serde(skip)]
    is_imported: bool,
    /// Whether the node exists. `None` until the log shows it.
    #[serde(skip)]
    exists: Option<bool>,
}

#[derive(Default, Serialize)]
struct NodeChange {
    change: &'static str,
    /// How the session ended, for `session_ended`.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'static str>,
    /// For `delete_ancestor`: the log does not show whether the node existed then.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_uncertain: bool,
    zxid: String,
    time_ms: i64,
    session: String,
    address: Option<String>,
    user: Option<String>,
    /// Base64. `None` for null data and for data longer than `DATA_BYTES_MAX`.
    data: Option<String>,
    data_length: Option<usize>,
    acl: Option<Vec<String>>,
}

impl NodeChange {
    fn new(change: &'static str, data: Option<&[u8]>) -> NodeChange {
        let encoded = data
            .filter(|data| data.len() <= DATA_BYTES_MAX)
            .map(|data| BASE64_STANDARD.encode(data));
        NodeChange {
            change,
            data: encoded,
            data_length: data.map(<[u8]>::len),
            ..NodeChange::default()
        }
    }
}

impl NodeHistory {
    pub fn new(path: String) -> NodeHistory {
        NodeHistory {
            path,
            ..NodeHistory::default()
        }
    }

    /// Processes the next transaction of the log.
    pub fn scan(&mut self, txn: &ArchivedTxn<'_>) {
        let session = txn.session.to_native();
        // The first transaction of an epoch has no time.
        self.since_ms = self.since_ms.or(txn.known_time_ms());
        match &txn.op {
            ArchivedOp::Change(change) => self.scan_change(txn, change),
            ArchivedOp::Multi(changes) => {
                for change in changes.iter() {
                    self.scan_change(txn, change);
                }
            }
            ArchivedOp::Identify { address, user } => drop(
                self.clients
                    .insert(session, (address.to_string(), user.to_string())),
            ),
            ArchivedOp::CloseSession => {
                if self.owner == Some(session) {
                    self.record_deletion(txn, "session_ended");
                    let cause = if txn.has_client() {
                        "closed"
                    } else {
                        "expired"
                    };
                    self.changes[0].cause = (!self.is_imported).then_some(cause);
                }
                self.clients.remove(&session);
            }
            ArchivedOp::Replace => {
                self.exists = None;
                self.record(txn, NodeChange::new("restore", None));
            }
            ArchivedOp::Members { text } if self.path == path::CONFIG => {
                self.record(txn, NodeChange::new("set_data", Some(text.as_bytes())));
            }
            _ => {}
        }
    }

    fn scan_change(&mut self, txn: &ArchivedTxn<'_>, change: &ArchivedChange<'_>) {
        match change {
            ArchivedChange::Create {
                path,
                data,
                acl,
                owner,
                ..
            } if **path == *self.path => {
                self.owner = Some(owner.to_native());
                self.is_imported = !txn.has_client();
                let change = NodeChange {
                    acl: Some(acl_entries(acl.as_deref())),
                    ..NodeChange::new("create", data.as_deref())
                };
                self.record_write(txn, change);
            }
            ArchivedChange::SetData { path, data, .. } if **path == *self.path => {
                self.record_write(txn, NodeChange::new("set_data", data.as_deref()));
            }
            ArchivedChange::SetAcl { path, acl, .. } if **path == *self.path => {
                let change = NodeChange {
                    acl: Some(acl_entries(acl.as_deref())),
                    ..NodeChange::new("set_acl", None)
                };
                self.record_write(txn, change);
            }
            ArchivedChange::Delete { path, .. } | ArchivedChange::DeleteTree { path, .. }
                if **path == *self.path =>
            {
                self.record_deletion(txn, "delete");
            }
            ArchivedChange::DeleteTree { path: ancestor, .. }
                if self.exists != Some(false) && path::is_within(&self.path, ancestor) =>
            {
                let is_uncertain = self.exists.is_none();
                self.record_deletion(txn, "delete_ancestor");
                self.changes[0].is_uncertain = is_uncertain;
            }
            // A node has no descendants when it is created, or deleted on its own.
            ArchivedChange::Create { path: ancestor, .. }
            | ArchivedChange::Delete { path: ancestor, .. }
                if path::is_within(&self.path, ancestor) =>
            {
                self.exists = Some(false);
            }
            _ => {}
        }
    }

    fn record_write(&mut self, txn: &ArchivedTxn<'_>, change: NodeChange) {
        self.exists = Some(true);
        self.record(txn, change);
    }

    fn record_deletion(&mut self, txn: &ArchivedTxn<'_>, change: &'static str) {
        self.owner = None;
        self.exists = Some(false);
        self.record(txn, NodeChange::new(change, None));
    }

    fn record(&mut self, txn: &ArchivedTxn<'_>, change: NodeChange) {
        let zxid = txn.zxid.to_native().to_string();
        let time_ms = txn.time_ms.to_native();
        let session = txn.session.to_native();
        let (address, user) = self.clients.get(&session).cloned().unzip();
        self.total += 1;
        self.changes.push_front(NodeChange {
            zxid,
            time_ms,
            session: format!("0x{session:x}"),
            address,
            user,
            ..change
        });
        self.changes.truncate(CHANGES_MAX);
    }
}

/// Formats the ACL of a transaction, in which `None` stands for the open ACL.
fn acl_entries(acl: Option<&[ArchivedAclRef<'_>]>) -> Vec<String> {
    let Some(acl) = acl else {
        return acl_text::text(&OPEN_ACL);
    };
    acl.iter()
        .map(|entry| acl_text::entry_text(entry.perms.to_native(), &entry.scheme, &entry.id))
        .collect()
}
