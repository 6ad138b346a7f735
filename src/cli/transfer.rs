//! Reads and writes subtrees for `cp`, `dump` and `load`. Preserves data, ACLs and node types, and batches writes into multi transactions.
//! Ephemeral nodes are skipped because they belong to a session.

use crate::connection::{ClientConnection, WINDOW};
use crate::error::CliError;
use crate::output::NodeDataJson;
use crate::parents::create_parents;
use crate::path;
use crate::progress::NodeProgress;
use crate::walk::{SubtreeWalk, WalkedNode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use falconer_core::tree::owner::NodeOwner;
use falconer_runtime::logging::tell_line;
use falconer_wire::acl_text::{self as acl, EncodedAcl};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::record::Stat;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request, opcode};
use falconer_wire::response::Response;
use serde::{Deserialize, Serialize};

/// Maximum number of nodes per transaction.
const BATCH_NODES: usize = 1000;
/// Maximum bytes of paths and data in a transaction with several nodes: half of the servers' default request size limit.
const BATCH_BYTES: usize = 512 << 10;
/// Number of nodes per pipelined read.
pub const READ_AT_ONCE: usize = 64;

/// A node being copied. Its path is relative to the root of the subtree, which is `/`.
pub struct SubtreeEntry {
    pub path: String,
    pub data: Option<Vec<u8>>,
    /// `None` for the open ACL.
    pub acl: Option<EncodedAcl>,
    pub owner: NodeOwner,
    /// Data and ACL versions when the node was read; -1 matches any version.
    pub version: i32,
    pub aversion: i32,
}

/// JSON form of a [`SubtreeEntry`].
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct EntryJson {
    path: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    data: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    data_base64: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    acl: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    container: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<i64>,
}

impl SubtreeEntry {
    pub fn to_json(&self) -> String {
        let (data, data_base64) = match NodeDataJson::of(self.data.as_deref()) {
            NodeDataJson::Text(text) => (text.map(Into::into), None),
            NodeDataJson::Binary(text) => (None, Some(text)),
        };
        let line = EntryJson {
            path: self.path.clone(),
            data,
            data_base64,
            acl: self.acl.as_ref().map(|list| acl::text(&list.list()).join(",")),
            container: self.owner == NodeOwner::Container,
            ttl_ms: if let NodeOwner::Ttl(ttl_ms) = self.owner { Some(ttl_ms) } else { None },
        };
        serde_json::to_string(&line).expect("plain values always serialize")
    }

    pub fn from_json(text: &str) -> Result<SubtreeEntry, String> {
        let line: EntryJson = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let data = match (line.data, line.data_base64) {
            (Some(_), Some(_)) => return Err("data and data_base64 cannot both be set".into()),
            (text, None) => text.map(String::into_bytes),
            (None, Some(text)) => Some(STANDARD.decode(text).map_err(|error| format!("data_base64: {error}"))?),
        };
        let owner = match (line.container, line.ttl_ms) {
            (true, Some(_)) => return Err("a container cannot have ttl_ms".into()),
            (true, None) => NodeOwner::Container,
            (false, ttl_ms) => ttl_ms.map_or(NodeOwner::None, NodeOwner::Ttl),
        };
        Ok(SubtreeEntry {
            path: path::node(&line.path)?,
            data,
            acl: line.acl.as_deref().map(acl::encoded).transpose()?,
            owner,
            version: -1,
            aversion: -1,
        })
    }
}

/// Reads a subtree entry by entry, parents first.
pub struct SubtreeReader {
    walk: SubtreeWalk,
    root: String,
    with_acl: bool,
    /// Number of ephemeral nodes skipped.
    ephemeral: u64,
}

impl SubtreeReader {
    /// If `with_acl` is false, every entry gets the open ACL.
    pub fn new(root: &str, recursive: bool, with_acl: bool) -> SubtreeReader {
        let depth = if recursive { usize::MAX } else { 0 };
        SubtreeReader { walk: SubtreeWalk::from(root).without_system().down_to(depth), root: root.into(), with_acl, ephemeral: 0 }
    }

    /// Reports the number of skipped ephemeral nodes on standard error.
    pub fn tell_what_is_missing(&self) {
        if self.ephemeral > 0 {
            tell_line!("skipped {} ephemeral nodes", self.ephemeral);
        }
    }

    /// Returns the next entries, or an empty vector at the end.
    pub fn next(&mut self, from: &mut ClientConnection) -> Result<Vec<SubtreeEntry>, CliError> {
        loop {
            let found = self.walk.next_nodes(from, READ_AT_ONCE)?;
            if found.is_empty() {
                return Ok(Vec::new());
            }
            let total = found.len();
            let lasting: Vec<WalkedNode> =
                found.into_iter().filter(|node| !matches!(NodeOwner::of(node.stat.ephemeral_owner), NodeOwner::Session(_))).collect();
            self.ephemeral += (total - lasting.len()) as u64;
            let entries = self.read(from, &lasting)?;
            if !entries.is_empty() {
                return Ok(entries);
            }
        }
    }

    fn read(&self, from: &mut ClientConnection, nodes: &[WalkedNode]) -> Result<Vec<SubtreeEntry>, CliError> {
        let paths: Vec<&str> = nodes.iter().map(|node| node.path.as_str()).collect();
        let mut entries = Vec::with_capacity(nodes.len());
        for (node, read) in nodes.iter().zip(read_nodes(from, &paths, self.with_acl)?) {
            match read {
                Some((entry, _)) => {
                    let path = path::below(&self.root, &node.path).expect("a walk stays below its root").into();
                    entries.push(SubtreeEntry { path, ..entry });
                }
                None if node.depth > 0 => {}
                None => return Err(CliError::refused(opcode::GET_DATA, Code::NO_NODE, &node.path)),
            }
        }
        Ok(entries)
    }
}

/// Reads each node's data, type and optionally ACL. Paths exclude the chroot. Yields `None` for a node that does not exist.
pub fn read_nodes(from: &mut ClientConnection, paths: &[&str], with_acl: bool) -> Result<Vec<Option<(SubtreeEntry, Stat)>>, CliError> {
    let mut requests: Vec<Request<'_>> =
        paths.iter().map(|path| Request::GetData { path: from.full_path(path).into(), watch: false }).collect();
    if with_acl {
        requests.extend(paths.iter().map(|path| Request::GetAcl { path: from.full_path(path).into() }));
    }
    let mut answers = from.call_all(&requests)?;
    let mut lists = answers.split_off(paths.len()).into_iter();
    let mut nodes = Vec::with_capacity(paths.len());
    for (&path, answer) in paths.iter().zip(answers) {
        let list = lists.next();
        let read = answer.checked(path).and_then(|data| Ok((data, list.map(|list| list.checked(path)).transpose()?)));
        let (data, list) = match read {
            Err(error) if error.is(Code::NO_NODE) => {
                nodes.push(None);
                continue;
            }
            read => read?,
        };
        let (data, stat) = data.reply().data_and_stat().map(|(data, stat)| (data.map(Into::into), stat))?;
        let acl = list.map(|list| parse_acl(&list.response()?, path)).transpose()?.flatten();
        let owner = NodeOwner::of(stat.ephemeral_owner);
        nodes.push(Some((SubtreeEntry { path: path.into(), data, acl, owner, version: stat.version, aversion: stat.aversion }, stat)));
    }
    Ok(nodes)
}

/// Extracts the ACL from a getACL response. Returns `None` for the open ACL.
fn parse_acl(response: &Response<'_>, path: &str) -> Result<Option<EncodedAcl>, CliError> {
    let Response::Acl(list, _) = response else { unreachable!("the reply to getACL") };
    // The server replaces password hashes with `x` for clients that lack the admin permission.
    if list.iter().any(|entry| entry.scheme == "digest" && entry.id.ends_with(":x")) {
        let what = format!("cannot read the full ACL of {path}: authenticate with the admin permission, or use --no-acl");
        return Err(CliError::Failed(what));
    }
    Ok((!list.is_open()).then(|| EncodedAcl::of(list)))
}

/// Writes entries below a root path.
pub struct SubtreeWriter {
    root: String,
    /// If true, existing nodes get the new data; otherwise they cause an error.
    overwrite: bool,
    waiting: Vec<SubtreeEntry>,
    bytes: usize,
    progress: NodeProgress,
}

impl SubtreeWriter {
    /// Creates any missing parents of `root` and writes the entries that `fill` adds. An error reports how many nodes were written.
    pub fn write(
        to: &mut ClientConnection,
        root: &str,
        overwrite: bool,
        fill: impl FnOnce(&mut SubtreeWriter, &mut ClientConnection) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        create_parents(to, &to.full_path(root))?;
        let progress = NodeProgress::new("written", 0);
        let mut target = SubtreeWriter { root: root.into(), overwrite, waiting: Vec::new(), bytes: 0, progress };
        let done = fill(&mut target, to).and_then(|()| target.flush(to));
        done.map_err(|error| target.progress.stopped(error))
    }

    pub fn add(&mut self, to: &mut ClientConnection, entry: SubtreeEntry) -> Result<(), CliError> {
        // The root node always exists, so it is not a conflict.
        if !self.overwrite && path::join(&self.root, &entry.path) == path::ROOT {
            return Ok(());
        }
        let bytes = entry.data.as_ref().map_or(0, Vec::len) + entry.path.len();
        if !self.waiting.is_empty() && (self.waiting.len() == BATCH_NODES || self.bytes + bytes > BATCH_BYTES) {
            self.flush(to)?;
        }
        self.bytes += bytes;
        self.waiting.push(entry);
        Ok(())
    }

    fn flush(&mut self, to: &mut ClientConnection) -> Result<(), CliError> {
        let entries = std::mem::take(&mut self.waiting);
        self.bytes = 0;
        if entries.is_empty() {
            return Ok(());
        }
        self.write_all(to, &entries)?;
        self.progress.add(entries.len())
    }

    fn write_all(&self, to: &mut ClientConnection, entries: &[SubtreeEntry]) -> Result<(), CliError> {
        let paths: Vec<String> = entries.iter().map(|entry| path::join(&self.root, &entry.path)).collect();
        let there = if self.overwrite { exist(to, &paths)? } else { vec![false; paths.len()] };
        let requests: Vec<Request<'_>> =
            entries.iter().zip(&paths).zip(there).map(|((entry, path), there)| request(entry, to.full_path(path), there)).collect();
        // Send a single node without a multi wrapper, so that it can use the full request size limit.
        if let [request] = requests.as_slice() {
            return to.call(request, &paths[0]).map(drop);
        }
        match to.transaction(&requests)? {
            Some((at, code)) => Err(CliError::refused(requests[at].opcode(), code, &paths[at])),
            None => Ok(()),
        }
    }
}

fn exist(to: &mut ClientConnection, paths: &[String]) -> Result<Vec<bool>, CliError> {
    let mut there = Vec::with_capacity(paths.len());
    for paths in paths.chunks(WINDOW) {
        let requests: Vec<_> = paths.iter().map(|path| Request::Exists { path: to.full_path(path).into(), watch: false }).collect();
        there.extend(to.call_all(&requests)?.iter().map(|answer| answer.reply().is_ok()));
    }
    Ok(there)
}

/// Builds the request that creates the node, or that sets its data if `there` is true.
pub fn request(entry: &SubtreeEntry, path: String, there: bool) -> Request<'_> {
    let data = entry.data.as_deref();
    if there {
        return Request::SetData { path: path.into(), data, version: -1 };
    }
    let mode = match entry.owner {
        NodeOwner::Container => CreateMode::Container,
        NodeOwner::Ttl(_) => CreateMode::Ttl,
        _ => CreateMode::Persistent,
    };
    let create = CreateRequest { path: path.into(), data, acl: entry.acl.as_ref().map_or(OPEN_ACL, EncodedAcl::list), mode };
    match entry.owner {
        NodeOwner::Container => Request::CreateContainer(create),
        NodeOwner::Ttl(ttl_ms) => Request::CreateTtl(create, ttl_ms),
        _ => Request::Create(create),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_read_back() {
        for line in [
            r#"{"path":"/"}"#,
            r#"{"path":"/a","data":""}"#,
            r#"{"path":"/a","data":"x\n","acl":"digest:ann:aGFzaA==:r,world:anyone:c","container":true}"#,
            r#"{"path":"/a/b","data_base64":"/wA=","ttl_ms":60000}"#,
        ] {
            assert_eq!(SubtreeEntry::from_json(line).unwrap().to_json(), line);
        }
        for bad in [
            "",
            "{}",
            r#"{"path":"a"}"#,
            r#"{"path":"/a","date":""}"#,
            r#"{"path":"/a","data":"","data_base64":""}"#,
            r#"{"path":"/a","data_base64":"?"}"#,
            r#"{"path":"/a","container":true,"ttl_ms":1}"#,
        ] {
            assert!(SubtreeEntry::from_json(bad).is_err(), "{bad}");
        }
    }
}
