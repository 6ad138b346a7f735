//! The identifier of a client connection.

/// Identifies a connection within its shard: the slot in the low 32 bits and a generation above,
/// which distinguishes successive users of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct ConnId(pub u64);

impl ConnId {
    pub fn new(slot: u32, generation: u32) -> ConnId {
        ConnId(u64::from(generation) << 32 | u64::from(slot))
    }

    pub fn slot(self) -> usize {
        self.0 as u32 as usize
    }
}
