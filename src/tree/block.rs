//! The heap object of one znode: its stat, label and data.
//!
//! The label is the node's name, or its whole path. Only a path starts with a slash.
//!
//! ```text
//! block   czxid   ctime   parent | number << 32   data length | ACL << 32 | changed << 63
//!         if changed: mzxid   mtime   version         label length u8 (255: a u32 follows)   label   data
//! ```

use super::heap::{Heap, HeapHandle, HeapRef, bytes, bytes_mut};
use super::path::last_slash;
use falconer_wire::text;
use falconer_wire::zxid::Zxid;

/// The number of a node that has no record.
pub(super) const NONE: u32 = u32::MAX;
/// Data length that encodes null data.
const NULL: u32 = u32::MAX;
/// Flag: the node was modified after creation, so its block has the long header.
const CHANGED: u64 = 1 << 63;
const PLAIN_WORDS: usize = 4;
const CHANGED_WORDS: usize = 7;
/// Exclusive upper bound of ACL ids.
const ACLS_MAX: u32 = 1 << 31;

/// A znode's block in the heap.
#[derive(Clone, Copy)]
pub(super) struct NodeBlock<'a> {
    words: &'a [u64],
}

/// The header fields of a node's block.
#[derive(Clone, Copy)]
pub(super) struct NodeHeader {
    pub(super) czxid: Zxid,
    pub(super) mzxid: Zxid,
    pub(super) ctime_ms: i64,
    pub(super) mtime_ms: i64,
    pub(super) version: i32,
    pub(super) acl: u32,
    /// The parent's number.
    pub(super) parent: u32,
    /// The node's own number, or [`NONE`].
    pub(super) number: u32,
}

impl NodeHeader {
    pub(super) fn of(czxid: Zxid, ctime_ms: i64, acl: u32, parent: u32) -> NodeHeader {
        NodeHeader {
            czxid,
            mzxid: czxid,
            ctime_ms,
            mtime_ms: ctime_ms,
            version: 0,
            acl,
            parent,
            number: NONE,
        }
    }

    fn is_changed(&self) -> bool {
        self.mzxid != self.czxid || self.mtime_ms != self.ctime_ms || self.version != 0
    }

    fn relations(&self) -> u64 {
        u64::from(self.parent) | u64::from(self.number) << 32
    }

    fn words(&self) -> usize {
        if self.is_changed() {
            CHANGED_WORDS
        } else {
            PLAIN_WORDS
        }
    }

    /// Writes the header and returns the rest of the block, which holds the length-prefixed label
    /// and the data.
    #[inline]
    fn write<'o>(&self, out: &'o mut [u64], data: Option<&[u8]>) -> &'o mut [u8] {
        assert!(self.acl < ACLS_MAX, "more than 2 billion ACLs");
        let sizes = u64::from(data.map_or(NULL, |d| d.len() as u32)) | u64::from(self.acl) << 32;
        let plain = [self.czxid.0, self.ctime_ms as u64, self.relations(), sizes];
        if !self.is_changed() {
            out[..PLAIN_WORDS].copy_from_slice(&plain);
            return bytes_mut(&mut out[PLAIN_WORDS..]);
        }
        let [czxid, ctime_ms, relations, sizes] = plain;
        let changes = [
            self.mzxid.0,
            self.mtime_ms as u64,
            u64::from(self.version as u32),
        ];
        out[..CHANGED_WORDS].copy_from_slice(&[
            czxid,
            ctime_ms,
            relations,
            sizes | CHANGED,
            changes[0],
            changes[1],
            changes[2],
        ]);
        bytes_mut(&mut out[CHANGED_WORDS..])
    }
}

impl<'a> NodeBlock<'a> {
    #[inline]
    pub(super) fn at(mem: HeapRef<'a>, handle: HeapHandle) -> NodeBlock<'a> {
        NodeBlock {
            words: mem.words(handle),
        }
    }

    fn is_changed(self) -> bool {
        self.words[3] & CHANGED != 0
    }

    #[inline]
    pub(super) fn fields(self) -> NodeHeader {
        let [czxid, ctime_ms, _, sizes] =
            *self.words.first_chunk().expect("every block has a header");
        let fields = NodeHeader {
            number: self.number(),
            ..NodeHeader::of(Zxid(czxid), ctime_ms as i64, self.acl(), self.parent())
        };
        if sizes & CHANGED == 0 {
            return fields;
        }
        let [.., mzxid, mtime_ms, version] = *self
            .words
            .first_chunk::<CHANGED_WORDS>()
            .expect("a modified node has the long header");
        NodeHeader {
            mzxid: Zxid(mzxid),
            mtime_ms: mtime_ms as i64,
            version: version as i32,
            ..fields
        }
    }

    /// Whether the header, the label and the data lie within the block. Only memory corruption
    /// makes this false.
    pub(super) fn is_well_formed(self) -> bool {
        let has_header = self.words.len() > PLAIN_WORDS
            && (!self.is_changed() || self.words.len() > CHANGED_WORDS);
        has_header && self.label_range().end + self.data_bytes() as usize <= self.rest().len()
    }

    pub(super) fn parent(self) -> u32 {
        self.words[2] as u32
    }

    pub(super) fn number(self) -> u32 {
        (self.words[2] >> 32) as u32
    }

    pub(super) fn acl(self) -> u32 {
        (self.words[3] >> 32) as u32 & (ACLS_MAX - 1)
    }

    /// Returns the bytes after the header: the length-prefixed label and the data.
    fn rest(self) -> &'a [u8] {
        bytes(
            &self.words[if self.is_changed() {
                CHANGED_WORDS
            } else {
                PLAIN_WORDS
            }..],
        )
    }

    /// Returns the range of the label within `rest`.
    #[inline]
    fn label_range(self) -> std::ops::Range<usize> {
        let rest = self.rest();
        match rest[0] {
            255 => 5..5 + u32::from_le_bytes(rest[1..5].try_into().expect("four bytes")) as usize,
            len => 1..1 + len as usize,
        }
    }

    #[inline]
    pub(super) fn label(self) -> &'a [u8] {
        &self.rest()[self.label_range()]
    }

    /// The last component of the node's path; empty for the root.
    #[inline]
    pub(super) fn name_bytes(self) -> &'a [u8] {
        let label = self.label();
        if is_path(label) {
            &label[last_slash(label).map_or(0, |at| at + 1)..]
        } else {
            label
        }
    }

    #[inline]
    pub(super) fn name(self) -> &'a str {
        text::of(self.name_bytes()).expect("names are UTF-8")
    }

    // A call would add about 1% to a get.
    #[inline(always)]
    pub(super) fn data(self) -> Option<&'a [u8]> {
        let len = self.words[3] as u32;
        let start = self.label_range().end;
        (len != NULL).then(|| &self.rest()[start..start + len as usize])
    }

    /// Returns the data length, or 0 for null data.
    pub(super) fn data_bytes(self) -> u32 {
        if self.words[3] as u32 == NULL {
            0
        } else {
            self.words[3] as u32
        }
    }

    /// Stores a node's block without linking it to a parent or adding it to the index.
    pub(super) fn store(
        heap: &mut Heap,
        fields: &NodeHeader,
        label: &str,
        data: Option<&[u8]>,
    ) -> HeapHandle {
        let data_bytes = data.map_or(0, <[u8]>::len);
        assert!(data_bytes < NULL as usize, "data is far below 4 GiB");
        let label_start = if label.len() < 255 { 1 } else { 5 };
        let label_end = label_start + label.len();
        let words = fields.words() + (label_end + data_bytes).div_ceil(8);
        let handle = heap.alloc_holding(
            words,
            8 * fields.words() + label_end,
            data.unwrap_or_default(),
        );
        let rest = fields.write(heap.words_mut(handle), data);
        rest[0] = label.len().min(255) as u8;
        if label_start > 1 {
            rest[1..label_start].copy_from_slice(&(label.len() as u32).to_le_bytes());
        }
        rest[label_start..label_end].copy_from_slice(label.as_bytes());
        handle
    }

    /// Stores a copy of the block `old` with another header, and with other data unless `data` is
    /// `None`.
    #[inline]
    pub(super) fn copy(
        heap: &mut Heap,
        old: HeapHandle,
        fields: &NodeHeader,
        data: Option<Option<&[u8]>>,
    ) -> HeapHandle {
        let now = NodeBlock::at(heap.mem(), old);
        let room = now.words.len();
        let label_end = now.label_range().end;
        let data_bytes = data.map_or(now.data_bytes() as usize, |data| {
            data.map_or(0, <[u8]>::len)
        });
        let words = fields.words() + (label_end + data_bytes).div_ceil(8);
        // Keep the block size stable under small changes of the data, so that later rewrites can
        // reuse the freed slot.
        let words = if words <= room && words > room / 2 {
            room
        } else {
            words
        };
        let handle = heap.alloc_holding(
            words,
            8 * fields.words() + label_end,
            data.flatten().unwrap_or_default(),
        );
        let (from, to) = heap.pair(old, handle);
        let from = NodeBlock { words: from };
        let kept_bytes = if data.is_some() {
            label_end
        } else {
            label_end + data_bytes
        };
        fields.write(to, data.unwrap_or_else(|| from.data()))[..kept_bytes]
            .copy_from_slice(&from.rest()[..kept_bytes]);
        handle
    }

    /// Sets the number in a block that is not published yet.
    pub(super) fn set_number(heap: &mut Heap, node: HeapHandle, number: u32) {
        heap.words_mut(node)[2] = NodeHeader {
            number,
            ..NodeBlock::at(heap.mem(), node).fields()
        }
        .relations();
    }
}

/// Returns whether a label is a whole path.
#[inline]
pub(super) fn is_path(label: &[u8]) -> bool {
    label.first() == Some(&b'/')
}
