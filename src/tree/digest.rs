//! Incremental digest of the whole state: the wrapping sum of one hash per item.
//!
//! The items are each node's stat with its ACL, each node's data (except quota usage), and each
//! session. Internal node numbers and ACL ids are excluded, so servers with different memory
//! layouts agree. The digest detects bugs and memory corruption. It is not cryptographic.

use super::block::NodeHeader;
use super::children::ChildStat;
use super::path::HashedPath;
use super::quota;
use super::session::SessionRecord;
use twox_hash::XxHash3_128;
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The hash of data at least this long is cached, so that a small request that deletes gigabytes
/// does not have to read them.
pub(super) const LONG_DATA_BYTES: usize = 4096;

const STAT: u8 = 1;
const DATA_NULL: u8 = 2;
const DATA: u8 = 3;
const SESSION: u8 = 4;

/// A buffer of fixed-size little-endian fields to hash.
struct DigestFields<const N: usize> {
    bytes: [u8; N],
    len: usize,
}

impl<const N: usize> DigestFields<N> {
    fn new(tag: u8) -> DigestFields<N> {
        let mut fields = DigestFields {
            bytes: [0; N],
            len: 0,
        };
        fields.put(&[tag]);
        fields
    }

    fn put(&mut self, field: &[u8]) {
        self.bytes[self.len..self.len + field.len()].copy_from_slice(field);
        self.len += field.len();
    }

    fn finish(self) -> [u8; N] {
        debug_assert_eq!(self.len, N);
        self.bytes
    }
}

/// The item for a node's stat, owner and ACL, before it is hashed.
pub(super) struct StatItem {
    fields: [u8; 73],
    path_hash: u64,
}

impl StatItem {
    /// `acl` is the ACL's content hash.
    #[inline]
    pub(super) fn new(
        path_hash: u64,
        node: &NodeHeader,
        children: ChildStat,
        acl: u64,
    ) -> StatItem {
        let ChildStat {
            pzxid,
            creates,
            count,
        } = children;
        let mut fields = DigestFields::new(STAT);
        for field in [node.czxid.0, node.mzxid.0, pzxid.0, acl] {
            fields.put(&field.to_le_bytes());
        }
        for field in [node.ctime_ms, node.mtime_ms, node.owner] {
            fields.put(&field.to_le_bytes());
        }
        for field in [node.version as u32, node.aversion as u32, creates, count] {
            fields.put(&field.to_le_bytes());
        }
        StatItem {
            fields: fields.finish(),
            path_hash,
        }
    }

    #[inline]
    pub(super) fn hash(&self) -> u128 {
        xxh3_128_with_seed(&self.fields, self.path_hash)
    }
}

/// Stat items that wait to enter or leave the digest.
///
/// The hash reads across the boundaries of the fields. Right after they are written, such a read
/// stalls until all earlier stores have reached the cache, including those to cold heap slots.
/// Hashing many items together pays for that once.
#[derive(Default)]
pub(super) struct PendingStats {
    pub added: Vec<StatItem>,
    pub removed: Vec<StatItem>,
}

impl PendingStats {
    /// Whether more items would no longer stay in the first-level cache.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.added.len() + self.removed.len() >= 64
    }

    /// Removes all items, and returns their net contribution to the digest.
    #[inline]
    pub(super) fn take_sum(&mut self) -> u128 {
        let sum = |items: &mut Vec<StatItem>| {
            let sum = items
                .iter()
                .fold(0u128, |sum, item| sum.wrapping_add(item.hash()));
            items.clear();
            sum
        };
        sum(&mut self.added).wrapping_sub(sum(&mut self.removed))
    }
}

/// The item is 0 for quota stats nodes, which the server updates in place.
#[inline(always)]
pub(super) fn data_item(path: HashedPath<'_>, data: Option<&[u8]>) -> u128 {
    if quota::is_stats(path.path) {
        return 0;
    }
    let tag = if data.is_some() { DATA } else { DATA_NULL };
    XxHash3_128::oneshot_with_seed(path.hash ^ u64::from(tag) << 56, data.unwrap_or_default())
}

pub(super) fn session_item(id: i64, session: &SessionRecord) -> u128 {
    let owner = session.owner;
    let mut fields = DigestFields::<49>::new(SESSION);
    fields.put(&id.to_le_bytes());
    fields.put(&session.timeout_ms.to_le_bytes());
    fields.put(&session.password);
    fields.put(&owner.conn.to_le_bytes());
    fields.put(&owner.sequence.to_le_bytes());
    fields.put(&owner.boot.to_le_bytes());
    fields.put(&owner.server.to_le_bytes());
    fields.put(&owner.shard.to_le_bytes());
    xxh3_128_with_seed(&fields.finish(), 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Snapshots store the digest and peers compare it, so it must not depend on the processor.
    #[test]
    fn the_data_item_is_xxh3_at_every_length() {
        let path = HashedPath::of("/node");
        let seed = path.hash ^ u64::from(DATA) << 56;
        let data: Vec<u8> = (0..=u16::MAX).map(|n| (n % 251) as u8).collect();

        for length in (0..=2100).chain([data.len()]) {
            let data = &data[..length];
            assert_eq!(
                data_item(path, Some(data)),
                xxh3_128_with_seed(data, seed),
                "{length} bytes"
            );
        }
    }
}
