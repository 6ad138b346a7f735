//! Sockets that are registered with the ring. A send on one saves the kernel a descriptor lookup
//! and two atomic operations.
//!
//! Registration is only an optimisation: a socket that cannot be registered is addressed by its
//! descriptor.

use crate::ring::SocketToken;
use io_uring::IoUring;
use std::os::fd::RawFd;

/// Size of the kernel's table. Sockets in higher slots are not registered.
const SLOTS: u32 = 16 << 10;

#[derive(Default)]
pub(super) struct RegisteredSockets {
    /// Whether the kernel has a table. `None` until the first registration.
    has_table: Option<bool>,
    /// By slot: the generation of the registered socket.
    generations: Vec<Option<u32>>,
}

impl RegisteredSockets {
    pub(super) fn contains(&self, token: SocketToken) -> bool {
        self.generations.get(token.slot as usize) == Some(&Some(token.generation))
    }

    pub(super) fn insert(&mut self, uring: &IoUring, socket: RawFd, token: SocketToken) {
        if token.slot >= SLOTS
            || self.contains(token)
            || !*self.has_table.get_or_insert_with(|| create_table(uring))
        {
            return;
        }
        let slot = token.slot as usize;
        if slot >= self.generations.len() {
            self.generations.resize(slot + 1, None);
        }
        let updated = uring
            .submitter()
            .register_files_update(token.slot, &[socket]);
        self.generations[slot] = matches!(updated, Ok(1)).then_some(token.generation);
    }

    pub(super) fn remove(&mut self, uring: &IoUring, token: SocketToken) {
        if self.contains(token) {
            self.generations[token.slot as usize] = None;
            // After a failure, the socket stays open until its slot is registered again. It has
            // been shut down.
            let _ = uring.submitter().register_files_update(token.slot, &[-1]);
        }
    }
}

fn create_table(uring: &IoUring) -> bool {
    // Before Linux 6.13, one blocked send keeps every socket open that is unregistered after it
    // began. This flag came with 6.15.
    uring.params().is_feature_no_iowait() && uring.submitter().register_files_sparse(SLOTS).is_ok()
}
