//! Traces: recorded traffic without values or credentials, which `record` and `import` write and
//! `replay` reads.
//!
//! A trace is gzip-compressed JSON, one record per line: the header, the nodes of the starting tree
//! with parents first, and the requests in the order in which the server executed them. It is
//! self-contained: executed in that order on the starting tree, every request has its recorded
//! result.

mod dependencies;
mod names;
mod reader;
mod tree;
mod writer;

pub(crate) use reader::{TraceFile, TraceReader};
pub(crate) use writer::{Exchange, ObservedOp, TraceWriter};

use falconer_wire::code::Code;
use serde::{Deserialize, Serialize};

const FORMAT: &str = "falconer-trace";
const FORMAT_VERSION: u32 = 1;
const DATA_BYTES_MAX: u32 = 64 << 20;
/// The length of the number that a server appends to the name of a sequential node.
pub(crate) const SEQUENCE_DIGITS: usize = 10;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TraceHeader {
    format: String,
    version: u32,
    /// The most sessions that were open at once. A lane carries one session after another.
    pub lanes: u32,
    pub sessions: u64,
    pub nodes: u64,
    pub requests: u64,
    /// Requests that were added for changes that the source shows but does not contain.
    pub inferred: u64,
    /// Requests and operations of the source that cannot be replayed.
    pub left_out: u64,
    pub duration_us: u64,
    pub anonymised: bool,
    /// The recorder could not keep up, so the trace lacks the rest of the traffic.
    pub fell_behind: bool,
}

impl std::fmt::Display for TraceHeader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let TraceHeader {
            requests,
            sessions,
            nodes,
            inferred,
            left_out,
            ..
        } = self;
        let seconds = self.duration_us as f64 / 1e6;
        write!(
            f,
            "{requests} requests in {seconds:.1} s (sessions {sessions}, starting nodes {nodes}, inferred {inferred}, left out {left_out})"
        )?;
        f.write_str(if self.fell_behind {
            ", INCOMPLETE: the recorder fell behind"
        } else {
            ""
        })
    }
}

/// A node of the starting tree: its path and the size of its data.
pub(crate) type StartNode = (String, u32);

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
    pub ops: Vec<TraceOp>,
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
    /// Replayed with the open ACL.
    SetAcl,
    Sync,
    AddWatch,
    CheckWatches,
    RemoveWatches,
}

impl OpKind {
    pub(crate) fn is_create(self) -> bool {
        matches!(self, OpKind::Create | OpKind::Create2)
    }

    pub(crate) fn is_allowed_in(self, form: Form) -> bool {
        match form {
            Form::Single => self != OpKind::Check,
            Form::Multi => {
                self.is_create() || matches!(self, OpKind::Delete | OpKind::Set | OpKind::Check)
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

    fn is_well_formed(&self, form: Form) -> bool {
        let has_number = !self.sequential || split_sequence(&self.path).is_some();
        self.kind.is_allowed_in(form) && has_number && is_valid_node(&self.path, self.size)
    }
}

fn is_valid_node(path: &str, size: u32) -> bool {
    falconer_wire::path::validate(path) && size <= DATA_BYTES_MAX
}

/// Splits a name or a path that ends in what may be a sequence number.
pub(crate) fn split_sequence(name: &str) -> Option<(&str, &str)> {
    name.split_at_checked(name.len().checked_sub(SEQUENCE_DIGITS)?)
        .filter(|(_, digits)| digits.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Splits a path into its parent and its name. The root has neither.
fn split_path(path: &str) -> Option<(&str, &str)> {
    path.rsplit_once('/')
        .filter(|(_, name)| !name.is_empty())
        .map(|(parent, name)| (if parent.is_empty() { "/" } else { parent }, name))
}

/// Returns the slot of `key` in a table of fixed size.
fn slot_of(key: impl std::hash::Hash, slots: usize) -> usize {
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key) as usize % slots
}
