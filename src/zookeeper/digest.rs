//! ZooKeeper's digest of the tree: the sum of a CRC-32 of each node outside `/zookeeper/`.
//!
//! ZooKeeper encodes each path in its JVM's default charset, which up to Java 17 follows the
//! locale. The servers of one ensemble may differ, so the sum is kept for each common charset.

use falconer_tree::path;

/// The sums with paths in UTF-8, US-ASCII and ISO-8859-1.
#[derive(Clone, Copy, Default)]
pub(super) struct TreeDigest([u64; 3]);

impl TreeDigest {
    /// Returns one node's contribution.
    pub(super) fn of_node(path: &str, data: &[u8], stat: &[u8]) -> TreeDigest {
        if path.starts_with("/zookeeper/") {
            return TreeDigest::default();
        }
        let sum = |path: &[u8]| {
            let mut sum = crc32fast::Hasher::new();
            sum.update(path);
            sum.update(data);
            sum.update(stat);
            u64::from(sum.finalize())
        };
        // ZooKeeper's digest uses the empty string as the root's path.
        let path = if path == path::ROOT { "" } else { path };
        let utf8 = sum(path.as_bytes());
        if path.is_ascii() {
            return TreeDigest([utf8; 3]);
        }
        let ascii = sum(&single_bytes(path, 0x7f));
        let latin1 = sum(&single_bytes(path, 0xff));
        TreeDigest([utf8, ascii, latin1])
    }

    pub(super) fn add(&mut self, node: TreeDigest) {
        for (sum, part) in self.0.iter_mut().zip(node.0) {
            *sum = sum.wrapping_add(part);
        }
    }

    pub(super) fn remove(&mut self, node: TreeDigest) {
        self.add(TreeDigest(node.0.map(u64::wrapping_neg)));
    }

    pub(super) fn utf8(self) -> u64 {
        self.0[0]
    }

    pub(super) fn matches(self, digest: u64) -> bool {
        self.0.contains(&digest)
    }
}

/// Encodes like Java, which writes `?` for a character that the charset lacks.
fn single_bytes(text: &str, highest: u8) -> Vec<u8> {
    let encode = |c: char| u8::try_from(c).ok().filter(|byte| *byte <= highest);
    text.chars().map(|c| encode(c).unwrap_or(b'?')).collect()
}
