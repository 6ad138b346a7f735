//! The heap object of one znode: its stat, label and data.
//!
//! The label is the node's name, or its whole path. Only a path starts with a slash.
//!
//! ```text
//! block   czxid   ctime   parent | number << 32   data length | ACL << 32 | owned << 62 | changed << 63
//!         if changed: mzxid   mtime   version | aversion << 32
//!         if owned: owner
//!         label length u8 (255: a u32 follows)   label   data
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
/// Flag: the header ends with the node's owner.
const OWNED: u64 = 1 << 62;
const PLAIN_WORDS: usize = 4;
/// What the flag [`CHANGED`] adds to the header.
const CHANGE_WORDS: usize = 3;
/// Exclusive upper bound of ACL ids.
const ACLS_MAX: u32 = 1 << 30;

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
    pub(super) aversion: i32,
    /// ZooKeeper's encoding, see [`super::owner`].
    pub(super) owner: i64,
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
            aversion: 0,
            owner: 0,
            acl,
            parent,
            number: NONE,
        }
    }

    #[inline]
    fn flags(&self) -> u64 {
        let is_changed = self.mzxid != self.czxid
            || self.mtime_ms != self.ctime_ms
            || self.version != 0
            || self.aversion != 0;
        let changed = if is_changed { CHANGED } else { 0 };
        let owned = if self.owner != 0 { OWNED } else { 0 };
        changed | owned
    }

    fn relations(&self) -> u64 {
        u64::from(self.parent) | u64::from(self.number) << 32
    }

    #[inline]
    fn words(&self) -> usize {
        header_words(self.flags())
    }

    /// Writes the header and returns the rest of the block, which holds the length-prefixed label
    /// and the data.
    #[inline]
    fn write<'o>(&self, out: &'o mut [u64], data: Option<&[u8]>) -> &'o mut [u8] {
        assert!(self.acl < ACLS_MAX, "more than a billion ACLs");
        let flags = self.flags();
        let data_bytes = data.map_or(NULL, |data| data.len() as u32);
        let sizes = u64::from(data_bytes) | u64::from(self.acl) << 32 | flags;
        let (header, rest) = out.split_at_mut(header_words(flags));

        let plain = [self.czxid.0, self.ctime_ms as u64, self.relations(), sizes];
        header[..PLAIN_WORDS].copy_from_slice(&plain);
        if flags & CHANGED != 0 {
            let versions = u64::from(self.version as u32) | u64::from(self.aversion as u32) << 32;
            let changes = [self.mzxid.0, self.mtime_ms as u64, versions];
            header[PLAIN_WORDS..][..CHANGE_WORDS].copy_from_slice(&changes);
        }
        if flags & OWNED != 0 {
            header[header.len() - 1] = self.owner as u64;
        }
        bytes_mut(rest)
    }
}

/// Returns the length of a header whose fourth word has these flags.
#[inline(always)]
fn header_words(flags: u64) -> usize {
    let changed = usize::from(flags & CHANGED != 0);
    let owned = usize::from(flags & OWNED != 0);
    PLAIN_WORDS + CHANGE_WORDS * changed + owned
}

impl<'a> NodeBlock<'a> {
    #[inline]
    pub(super) fn at(mem: HeapRef<'a>, handle: HeapHandle) -> NodeBlock<'a> {
        NodeBlock {
            words: mem.words(handle),
        }
    }

    /// Returns whether both are the very same block.
    pub(super) fn is(self, other: NodeBlock<'_>) -> bool {
        std::ptr::eq(self.words, other.words)
    }

    #[inline]
    fn header_words(self) -> usize {
        header_words(self.words[3])
    }

    #[inline]
    pub(super) fn fields(self) -> NodeHeader {
        let [czxid, ctime_ms, _, sizes] =
            *self.words.first_chunk().expect("every block has a header");
        let fields = NodeHeader {
            number: self.number(),
            owner: self.owner(),
            ..NodeHeader::of(Zxid(czxid), ctime_ms as i64, self.acl(), self.parent())
        };
        if sizes & CHANGED == 0 {
            return fields;
        }
        let [mzxid, mtime_ms, versions] = *self.words[PLAIN_WORDS..]
            .first_chunk::<CHANGE_WORDS>()
            .expect("a modified node has the long header");
        NodeHeader {
            mzxid: Zxid(mzxid),
            mtime_ms: mtime_ms as i64,
            version: versions as i32,
            aversion: (versions >> 32) as i32,
            ..fields
        }
    }

    /// Whether the header, the label and the data lie within the block. Only memory corruption
    /// makes this false.
    pub(super) fn is_well_formed(self) -> bool {
        let has_header = self.words.len() > PLAIN_WORDS && self.words.len() > self.header_words();
        has_header && self.label_range().end + self.data_bytes() as usize <= self.rest().len()
    }

    pub(super) fn parent(self) -> u32 {
        self.words[2] as u32
    }

    pub(super) fn number(self) -> u32 {
        (self.words[2] >> 32) as u32
    }

    #[inline]
    pub(super) fn owner(self) -> i64 {
        if self.words[3] & OWNED == 0 {
            return 0;
        }
        self.words[self.header_words() - 1] as i64
    }

    pub(super) fn acl(self) -> u32 {
        (self.words[3] >> 32) as u32 & (ACLS_MAX - 1)
    }

    /// Returns the bytes after the header: the length-prefixed label and the data.
    #[inline]
    fn rest(self) -> &'a [u8] {
        bytes(&self.words[self.header_words()..])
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
