//! Validation, splitting and hashing of paths.
//!
//! A path is an absolute, `/`-separated UTF-8 string without a trailing slash; `/` alone is the
//! root. Only the client's frame size limits its length. Paths are never normalized: an invalid
//! path matches no node.

pub use falconer_wire::path::{ROOT, validate};

use falconer_wire::limits::REMOVE_NODES_MAX;
use falconer_wire::text;
use xxhash_rust::xxh3::xxh3_64;

/// The node that holds the ensemble's membership.
pub const CONFIG: &str = "/zookeeper/config";

/// Returns whether `path` is one of the system nodes that always exist.
pub fn is_special(path: &str) -> bool {
    matches!(path, ROOT | "/zookeeper" | "/zookeeper/quota" | CONFIG)
}

/// Returns the xxh3-64 hash of the path, for transactions and digests. It is unkeyed, so clients
/// can construct collisions: do not use it for hash tables.
pub fn hash(path: &str) -> u64 {
    xxh3_64(path.as_bytes())
}

/// A path with its precomputed hash.
#[derive(Clone, Copy)]
pub(super) struct HashedPath<'p> {
    pub(super) path: &'p str,
    pub(super) hash: u64,
}

impl<'p> HashedPath<'p> {
    pub(super) const EMPTY: HashedPath<'static> = HashedPath { path: "", hash: 0 };

    pub(super) fn of(path: &'p str) -> HashedPath<'p> {
        HashedPath {
            path,
            hash: hash(path),
        }
    }
}

/// Sets the top bit of each byte that is a slash, and clears all other bits.
#[inline]
fn slashes(word: &[u8; 8]) -> u64 {
    const LOW_BITS: u64 = u64::from_le_bytes([0x7f; 8]);
    let other = u64::from_le_bytes(*word) ^ u64::from_le_bytes([b'/'; 8]);
    !(((other & LOW_BITS) + LOW_BITS) | other | LOW_BITS)
}

/// Most names are too short to gain from wider vectors.
#[inline]
pub(crate) fn last_slash(mut path: &[u8]) -> Option<usize> {
    while let Some((before, word)) = path.split_last_chunk() {
        match slashes(word) {
            0 => path = before,
            found => return Some(before.len() + found.ilog2() as usize / 8),
        }
    }
    path.iter().rposition(|byte| *byte == b'/')
}

/// Returns the parent path (`/` for `/a`), or `None` for the root and for a string without a slash.
#[inline]
pub fn parent(path: &str) -> Option<&str> {
    last_slash(path.as_bytes())
        .filter(|_| path.len() > 1)
        .map(|at| &path[..at.max(1)])
}

/// The last component: `b` for `/a/b`, empty for the root.
pub fn name(path: &str) -> &str {
    last_slash(path.as_bytes()).map_or(path, |at| &path[at + 1..])
}

/// Returns whether `path` is `ancestor` or one of its descendants.
pub fn is_within(path: &str, ancestor: &str) -> bool {
    ancestor == ROOT
        || path
            .strip_prefix(ancestor)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the number of nodes that this path counts as against the limit on deletions per
/// transaction.
///
/// A deletion builds each full path and updates every ancestor, so the weight is 1 plus 1 per 256
/// bytes, with each level counting as 16 bytes. Sums of weights may wrap, but not for as few nodes
/// as one transaction may delete.
pub fn weight(path: &str) -> u32 {
    const WEIGHT_MAX: usize = u32::MAX as usize / REMOVE_NODES_MAX;
    (1 + (path.len() + 16 * levels(path)) / 256).min(WEIGHT_MAX) as u32
}

/// Counts the slashes.
pub fn levels(path: &str) -> usize {
    count_slashes(path.as_bytes())
}

/// Counts in sixteen lanes, which compiles to vector instructions. The last chunk may overlap the
/// previous one.
#[inline]
pub(crate) fn count_slashes(path: &[u8]) -> usize {
    const TAIL: &[u8; 32] = b"\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\
                              \x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01";
    let Some(last) = path.last_chunk::<16>().filter(|_| path.len() < 256) else {
        return memchr::memchr_iter(b'/', path).count();
    };
    let (chunks, rest) = path.as_chunks::<16>();
    let mut lanes: [u8; 16] =
        std::array::from_fn(|lane| u8::from(last[lane] == b'/') & TAIL[rest.len() + lane]);
    for chunk in chunks {
        lanes = std::array::from_fn(|lane| lanes[lane] + u8::from(chunk[lane] == b'/'));
    }
    lanes.iter().sum::<u8>().into()
}

/// Returns the suffix of a sequential node: the parent's number of child creations, formatted as
/// Java's `%010d`.
pub fn sequential_suffix(creates: i32) -> String {
    format!("{creates:010}")
}

/// Counts one more creation of a child. After 2^32 the count continues at 2^31, which gives the
/// same `cversion`. Zero would mean that the node has never had a child.
#[inline]
pub(crate) fn next_creates(creates: u32) -> u32 {
    creates.checked_add(1).unwrap_or(1 << 31)
}

/// Returns the path of a sequential node.
pub(crate) fn sequential(prefix: &str, creates: u32) -> String {
    let mut path = String::with_capacity(prefix.len() + 10);
    path.push_str(prefix);
    path.push_str(text::of(&sequence_digits(creates)).expect("digits are ASCII"));
    path
}

/// Formats a parent's number of child creations.
fn sequence_digits(mut creates: u32) -> [u8; 10] {
    let mut digits = [b'0'; 10];
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (creates % 10) as u8;
        creates /= 10;
    }
    digits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_split_at_the_last_slash() {
        assert_eq!((parent("/a/b"), name("/a/b")), (Some("/a"), "b"));
        assert_eq!((parent("/a"), name("/a")), (Some("/"), "a"));
        assert_eq!((parent("/"), name("/")), (None, ""));
        assert_eq!((parent("a"), name("a")), (None, "a"));
        assert_eq!(parent(""), None);
    }

    #[test]
    fn every_slash_is_a_level() {
        let path = "/a//.0/\u{af}\u{2f80}/////////long-name/b/ä";
        for (end, _) in path.char_indices() {
            assert_eq!(levels(&path[..end]), path[..end].matches('/').count());
            assert_eq!(last_slash(&path.as_bytes()[..end]), path[..end].rfind('/'));
        }
    }

    #[test]
    fn within_stops_at_component_borders() {
        assert!(is_within("/a/b", "/a") && is_within("/a", "/a") && is_within("/a", "/"));
        assert!(!is_within("/ab", "/a") && !is_within("/", "/a"));
    }

    #[test]
    fn suffixes_look_like_javas() {
        assert_eq!(
            [42, u32::MAX].map(|creates| sequential("/n-", creates)),
            ["/n-0000000042", "/n-4294967295"]
        );
        assert_eq!(
            [0, 42, i32::MAX, -1, i32::MIN].map(sequential_suffix),
            [
                "0000000000",
                "0000000042",
                "2147483647",
                "-000000001",
                "-2147483648"
            ]
        );
    }
}
