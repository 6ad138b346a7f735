//! Traces: recorded traffic without values or credentials, which `record` and `import` write and
//! `replay` reads.
//!
//! A trace is gzip-compressed JSON, one record per line: the header, the nodes of the starting tree
//! with parents first, and the requests in the order in which the server executed them. It is
//! self-contained: executed in that order on the starting tree, every request has its recorded
//! result.

mod dependencies;
mod extension;
mod file;
mod header;
mod names;
mod reader;
mod request;
mod tree;
mod writer;

pub(crate) use extension::{Extension, KeeperFeatures};
pub(crate) use header::TraceHeader;
pub(crate) use reader::{TraceFile, TraceReader};
pub(crate) use request::{Form, OpKind, TraceOp, TraceRequest};
pub(crate) use writer::{Exchange, ObservedOp, TraceWriter};

const FORMAT: &str = "falconer-trace";
/// Version 1 lacks the fields and the operations that were added since, and is otherwise the same.
const FORMAT_VERSION: u32 = 2;
const DATA_BYTES_MAX: u32 = 64 << 20;
/// The length of the number that a server appends to the name of a sequential node.
pub(crate) const SEQUENCE_DIGITS: usize = 10;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A node of the starting tree: its path and the size of its data.
pub(crate) type StartNode = (String, u32);

fn is_valid_node(path: &str, size: u32) -> bool {
    falconer_wire::path::validate(path) && size <= DATA_BYTES_MAX
}

/// Splits a name or a path that ends in what may be a sequence number.
pub(crate) fn split_sequence(name: &str) -> Option<(&str, &str)> {
    name.split_at_checked(name.len().checked_sub(SEQUENCE_DIGITS)?)
        .filter(|(_, digits)| digits.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Splits a path into its parent and its name. The root has neither.
pub(crate) fn split_path(path: &str) -> Option<(&str, &str)> {
    path.rsplit_once('/')
        .filter(|(_, name)| !name.is_empty())
        .map(|(parent, name)| (if parent.is_empty() { "/" } else { parent }, name))
}

/// Returns a path and its ancestors, ending with the root.
pub(crate) fn path_and_ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| Some(split_path(path)?.0))
}

/// Returns the slot of `key` in a table of fixed size.
fn slot_of(key: impl std::hash::Hash, slots: usize) -> usize {
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key) as usize % slots
}
