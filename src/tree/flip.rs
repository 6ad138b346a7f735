//! Corrupts a node on purpose, for tests and the simulator.

use super::TreeState;
use super::block::NodeHeader;
use super::heap::bytes_mut;
use super::path::HashedPath;

/// Where a bit flips.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BitFlip {
    Data,
    Stat,
    Name,
    /// In the transaction that wrote the data, before it was applied. The digest then matches the
    /// wrong data.
    Transaction,
}

impl TreeState {
    /// Flips the bit of an existing node that `pick` selects. The node must have a name and data.
    /// Published views are not affected.
    pub fn flip_bit(&mut self, path: &str, flip: BitFlip, pick: u32) {
        let mut location = self.locate_existing(path).expect("the node exists");
        let hashed = HashedPath::of(path);
        let flip_in = |bytes: &mut [u8]| bytes[pick as usize / 8 % bytes.len()] ^= 1 << (pick % 8);
        let node = self.node(location.handle).node();
        let mut fields = node.fields();
        let mut data = node.data().expect("the node has data").to_vec();
        match flip {
            BitFlip::Data | BitFlip::Transaction => flip_in(&mut data),
            BitFlip::Stat => {
                fields = NodeHeader {
                    ctime_ms: fields.ctime_ms ^ 1 << (pick % 64),
                    ..fields
                }
            }
            BitFlip::Name => {}
        }
        if flip == BitFlip::Transaction {
            self.undigest_data(location, hashed);
        }
        let (heap, root) = self.parts();
        root.nodes
            .rewrite(heap, &mut location, &fields, Some(Some(&data)));
        if flip == BitFlip::Transaction {
            self.digest_data(location, hashed, Some(&data));
        }
        if flip == BitFlip::Name {
            let name = self.node(location.handle).node().name_bytes();
            let address = name.as_ptr().addr();
            let len = name.len();
            let block = bytes_mut(self.heap.words_mut(location.handle));
            let start = address - block.as_ptr().addr();
            flip_in(&mut block[start..start + len]);
        }
    }
}
