//! The buffer of a long write. It passes from the shard to the executor without being copied.

use falconer_wire::limits::LARGE_REQUEST_BYTES;
use std::ops::Deref;
use std::sync::Arc;

/// Bytes that end with the body of a request. Clones share them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LongRecord(Arc<Buffer>);

#[derive(PartialEq, Eq, Debug)]
struct Buffer(Vec<u8>);

impl LongRecord {
    pub fn new(bytes: Vec<u8>) -> LongRecord {
        LongRecord(Arc::new(Buffer(bytes)))
    }
}

impl Deref for LongRecord {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0.0
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        // The allocator would return the pages only later, and no reservation covers them once the
        // next copy of the write exists.
        if self.0.len() > LARGE_REQUEST_BYTES {
            falconer_tree::discard_bytes(&mut self.0);
        }
    }
}
