//! The identifier of a client connection.

/// Identifies a connection within its shard: the slot in the low 32 bits and a generation above,
/// which distinguishes successive users of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct ConnId(pub u64);

/// The runtime passes only 28 bits of a generation through the kernel.
const GENERATIONS: u32 = 1 << 28;

impl ConnId {
    pub fn new(slot: u32, generation: u32) -> ConnId {
        ConnId(u64::from(generation) << 32 | u64::from(slot))
    }

    pub fn slot(self) -> usize {
        self.0 as u32 as usize
    }

    /// Returns the id of the next connection in this slot.
    pub(crate) fn successor(self) -> ConnId {
        let generation = (self.0 >> 32) as u32;
        ConnId::new(self.slot() as u32, (generation + 1) % GENERATIONS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_generation_wraps_before_it_outgrows_a_socket_token() {
        let last = ConnId::new(7, 0x0fff_fffe).successor();
        assert_eq!(last, ConnId::new(7, 0x0fff_ffff));
        assert_eq!(last.successor(), ConnId::new(7, 0));
    }
}
