//! The shards' only knowledge of real memory. The host measures it, and a test models it.

/// Any shard may call this at any time.
pub trait MemoryMeter: Send + Sync {
    /// Returns the memory for which the kernel would kill the process.
    fn used_bytes(&self) -> u64;

    /// Returns the value of `used_bytes` at which the host would have no memory left, given what
    /// other programs use. It must not block.
    fn ceiling_bytes(&self) -> u64;
}

/// The meter of a server that never runs short.
pub(super) struct EndlessMemory;

impl MemoryMeter for EndlessMemory {
    fn used_bytes(&self) -> u64 {
        0
    }

    fn ceiling_bytes(&self) -> u64 {
        u64::MAX
    }
}
