//! Reads ZooKeeper's `snapshot.<zxid in hex>` files. The format is big-endian and shared by all
//! versions since 3.4:
//!
//! ```text
//! header      magic i32   version i32 = 2   -1 i64
//! sessions    count i32   count x (id i64   timeout ms i32)
//! ACLs        count i32   count x (number i64   count i32   count x (perms i32   scheme   id))
//! nodes       path   data   ACL number i64 (-1: open)   60 bytes of Stat;   parents first, the root's path is empty
//! end         the path "/"
//! checksum    Adler-32 of everything before it i64   the text "/"
//! from 3.6    zxid i64   version i32   digest of the tree i64   checksum
//! from 3.9    zxid i64   checksum
//! ```
//! A snapshot is fuzzy: nodes may be newer than the zxid in its name (see `tree`). The digest dates
//! from when the last node was written, so the log must be replayed up to the digest's zxid.

use super::input::ZkInput;
use super::tree::{ZkAclId, ZkNode, ZkPersistedStat, ZkTree};
use super::txn::DIGEST_VERSION;
use super::{FILE_VERSION, ZkReadError};
use falconer_tree::path;
use falconer_wire::jute;
use falconer_wire::zxid::Zxid;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::io::Read;

pub(super) const MAGIC: i32 = i32::from_be_bytes(*b"ZKSN");
/// The string "/" that follows each checksum.
const CHECKSUM_END: [u8; 5] = [0, 0, 0, 1, b'/'];
/// The string that ends a tree streamed by a leader.
pub(super) const STREAM_END: &str = "BenWasHere";
const CHECKSUM_BYTES: usize = 8 + CHECKSUM_END.len();
const DIGEST_BYTES: usize = 20;
const LAST_BYTES: usize = 8;

/// Maps the file's ACL numbers to interned ids.
type AclIds = HashMap<i64, ZkAclId, BuildHasherDefault<DefaultHasher>>;

/// The contents of a ZooKeeper snapshot.
pub struct ZkSnapshot {
    pub tree: ZkTree,
    /// The zxid up to which the log must be replayed, and the tree digest at that zxid. `None`
    /// before 3.6 or if digests are disabled.
    pub digest: Option<(Zxid, u64)>,
}

/// Reads a whole uncompressed snapshot.
pub fn read(source: impl Read) -> Result<ZkSnapshot, ZkReadError> {
    let mut input = ZkInput::new(source);
    if input.i32()? != MAGIC {
        return Err(input.damage("not a ZooKeeper snapshot: invalid magic number"));
    }
    if input.i32()? != FILE_VERSION {
        return Err(input.damage("unsupported snapshot version"));
    }
    input.i64()?;
    let tree = read_contents(&mut input)?;
    verify_checksum(&mut input)?;
    let digest = read_digest(&mut input)?;
    Ok(ZkSnapshot { tree, digest })
}

/// Reads a tree that a leader streams to a lagging server. It has no header, checksum or digest.
pub fn read_streamed<R: Read>(input: &mut ZkInput<R>) -> Result<ZkTree, ZkReadError> {
    let tree = read_contents(input)?;
    let end = input.text(&mut Vec::new())?;
    if end == STREAM_END {
        Ok(tree)
    } else {
        Err(input.damage("the snapshot's end marker is missing"))
    }
}

/// Reads the sessions, ACLs and nodes: everything between the header and the checksum.
fn read_contents<R: Read>(input: &mut ZkInput<R>) -> Result<ZkTree, ZkReadError> {
    let mut tree = ZkTree::default();
    for _ in 0..input.count()? {
        let id = input.i64()?;
        let timeout_ms = input.i32()?;
        tree.add_session(id, timeout_ms);
    }
    let acls = read_acls(input, &mut tree)?;
    read_nodes(input, &mut tree, &acls)?;
    Ok(tree)
}

fn read_acls<R: Read>(input: &mut ZkInput<R>, tree: &mut ZkTree) -> Result<AclIds, ZkReadError> {
    let mut ids = AclIds::default();
    let mut text = Vec::new();
    for _ in 0..input.count()? {
        let number = input.i64()?;
        let mut list = Vec::new();
        for _ in 0..input.count()? {
            let perms = input.i32()?;
            list.push(falconer_wire::record::Acl {
                perms,
                scheme: input.text(&mut text)?,
                id: input.text(&mut text)?,
            });
        }
        ids.insert(number, tree.intern(&list));
    }
    Ok(ids)
}

fn read_nodes<R: Read>(
    input: &mut ZkInput<R>,
    tree: &mut ZkTree,
    acls: &AclIds,
) -> Result<(), ZkReadError> {
    let mut bytes = Vec::new();
    loop {
        let path = input.text(&mut bytes)?;
        let path = match path.as_str() {
            path::ROOT => return Ok(()),
            "" => path::ROOT,
            path => path,
        };
        let data = input.buffer(&mut bytes)?.then(|| bytes.as_slice().into());
        let acl = match input.i64()? {
            -1 => ZkAclId::OPEN,
            number => acls.get(&number).copied().unwrap_or(ZkAclId::MISSING),
        };
        let stat = ZkPersistedStat::decode(&input.array()?);
        if path::parent(path).is_some_and(|parent| tree.node(parent).is_none())
            || !path.starts_with('/')
        {
            return Err(input.damage("node has no parent"));
        }
        if !tree.insert(path, ZkNode { data, acl, stat }) {
            return Err(input.damage("duplicate node"));
        }
    }
}

fn verify_checksum<R: Read>(input: &mut ZkInput<R>) -> Result<(), ZkReadError> {
    let sum = input.sum();
    if input.i64()? != sum || input.array()? != CHECKSUM_END {
        return Err(input.damage("snapshot checksum mismatch"));
    }
    Ok(())
}

/// Reads the sections that newer versions add after the first checksum. Only their total length
/// tells which are present.
fn read_digest<R: Read>(input: &mut ZkInput<R>) -> Result<Option<(Zxid, u64)>, ZkReadError> {
    const DIGEST: usize = DIGEST_BYTES + CHECKSUM_BYTES;
    const LAST: usize = LAST_BYTES + CHECKSUM_BYTES;
    let rest = input.rest(DIGEST + LAST)?;
    let (digest, last) = match rest.len() {
        0 | LAST => rest.split_at(0),
        DIGEST => rest.split_at(DIGEST),
        both if both == DIGEST + LAST => rest.split_at(DIGEST),
        _ => return Err(input.damage("snapshot trailer is truncated")),
    };
    for sealed in [digest, last].into_iter().filter(|part| !part.is_empty()) {
        let (part, seal) = sealed.split_at(sealed.len() - CHECKSUM_BYTES);
        input.pass(part);
        if seal[..8] != input.sum().to_be_bytes() || seal[8..] != CHECKSUM_END {
            return Err(input.damage("snapshot checksum mismatch"));
        }
        input.pass(seal);
    }
    let mut reader = jute::JuteReader::new(digest);
    let mut read = || {
        Ok::<_, jute::Malformed>((
            Zxid::from(reader.i64()?),
            reader.i32()?,
            reader.i64()? as u64,
        ))
    };
    // A server that has applied nothing since it started has no digest and writes zeros.
    Ok(read()
        .ok()
        .filter(|found| found.0 != Zxid::ZERO && found.1 == DIGEST_VERSION)
        .map(|(zxid, _, digest)| (zxid, digest)))
}
