//! The records of a trace that describe requests and their results.

use super::extension::Extension;
use super::{is_default, is_valid_node, split_sequence};
use falconer_wire::code::Code;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Form {
    #[default]
    Single,
    Multi,
    MultiRead,
    /// Ends the lane's session. The operations name its ephemeral nodes, and are not sent.
    Close,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct TraceRequest {
    /// The time at which the client sent it.
    pub us: u64,
    pub lane: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub form: Form,
    /// Lanes, each with the number of its requests that must have completed first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub after: Vec<(u32, u64)>,
    /// The number of its lane's earlier requests whose responses the client had not received. It
    /// is taken to have waited for all others.
    #[serde(default, skip_serializing_if = "is_default")]
    pub in_flight: u32,
    /// The recorded latency, if the source has it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub took_us: Option<u64>,
    pub ops: Vec<TraceOp>,
}

impl TraceRequest {
    /// Returns whether no operation failed. A failed one undoes the writes of the others.
    pub(crate) fn is_applied(&self) -> bool {
        self.ops.iter().all(TraceOp::is_ok)
    }

    pub(crate) fn changes_tree(&self) -> bool {
        self.is_applied() && self.ops.iter().any(|op| op.kind.is_write())
    }

    /// Returns the deletes after which a node's name is free. A node that the same multi creates
    /// again keeps the name that it was sent with.
    pub(crate) fn final_deletes(&self) -> impl Iterator<Item = &TraceOp> {
        let is_applied = self.is_applied();
        let creates: Vec<&TraceOp> = self.ops.iter().filter(|op| op.kind.is_create()).collect();
        self.ops
            .iter()
            .filter(move |op| is_applied && op.kind == OpKind::Delete)
            .filter(move |op| creates.iter().all(|create| create.path != op.path))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum OpKind {
    Create,
    /// A create that returns the node's Stat.
    Create2,
    Delete,
    Set,
    Check,
    #[default]
    Exists,
    Get,
    List,
    /// A list that returns the node's Stat.
    List2,
    GetAcl,
    /// Replayed with the default ACL.
    SetAcl,
    Sync,
    AddWatch,
    CheckWatches,
    RemoveWatches,
    GetEphemerals,
    CountDescendants,
    WhoAmI,
    /// An [`Extension`] that changed nothing, such as the removal of a missing node.
    NoEffect,
}

impl OpKind {
    pub(crate) fn is_create(self) -> bool {
        matches!(self, OpKind::Create | OpKind::Create2)
    }

    pub(crate) fn is_write(self) -> bool {
        self.is_create() || matches!(self, OpKind::Delete | OpKind::Set | OpKind::SetAcl)
    }

    pub(crate) fn is_allowed_in(self, form: Form) -> bool {
        match form {
            Form::Single => self != OpKind::Check,
            Form::Multi => {
                self.is_create()
                    || matches!(
                        self,
                        OpKind::Delete | OpKind::Set | OpKind::Check | OpKind::NoEffect
                    )
            }
            Form::MultiRead => matches!(self, OpKind::Get | OpKind::List),
            Form::Close => self == OpKind::Delete,
        }
    }
}

/// One operation and its result. Versions count from the starting tree, whose nodes have version 0.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct TraceOp {
    #[serde(rename = "do")]
    pub kind: OpKind,
    /// For a sequential create, this includes the recorded number.
    pub path: String,
    /// Bytes written, or returned by a get or an exists.
    #[serde(default, skip_serializing_if = "is_default")]
    pub size: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub watch: bool,
    /// The mode of addWatch, or the type of checkWatches and removeWatches.
    #[serde(default, skip_serializing_if = "is_default")]
    pub watch_type: i32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub ephemeral: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub sequential: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub if_version: Option<i32>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub code: i32,
    /// The version that a get, an exists or a set returned.
    #[serde(default, skip_serializing_if = "is_default")]
    pub version: Option<i32>,
    /// The number of names that a list returned.
    #[serde(default, skip_serializing_if = "is_default")]
    pub children: Option<u32>,
    /// The request of ClickHouse Keeper that the client sent. `kind` has the same effect.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sent_as: Option<Extension>,
    /// Varies the data that a task writes.
    #[serde(skip)]
    pub label: u32,
}

impl std::fmt::Display for TraceOp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} {}",
            format!("{:?}", self.kind).to_lowercase(),
            self.path
        )
    }
}

impl TraceOp {
    pub(crate) fn new(kind: OpKind, path: &str) -> TraceOp {
        TraceOp {
            kind,
            path: path.into(),
            ..TraceOp::default()
        }
    }

    pub(crate) fn is_ok(&self) -> bool {
        self.code == Code::OK.0
    }

    pub(super) fn is_well_formed(&self, form: Form) -> bool {
        let has_number = !self.sequential || split_sequence(&self.path).is_some();
        let has_valid_extension = self.sent_as.is_none_or(|sent| sent.is_allowed_in(form));
        self.kind.is_allowed_in(form)
            && has_valid_extension
            && has_number
            && is_valid_node(&self.path, self.size)
    }
}
