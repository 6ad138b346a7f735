//! Shortages of descriptors, memory and disk space. While one lasts, a server's writes fail partway
//! with errors that must not be fatal.

use super::*;
use falconer_log::disk::Errno;
use falconer_log::testing::disk::DiskFault;

/// ENOSPC as on a copy-on-write file system, EMFILE, ENOMEM and EAGAIN.
const ERRORS: [Errno; 4] = [Errno::ENOSPC, Errno(24), Errno(12), Errno(11)];
/// A superblock update is the job with the most operations.
const OPERATIONS_MAX: usize = 4;

impl World {
    pub(super) fn begin_shortage(&mut self, server: u16, for_ms: u64) {
        self.machine(server).short_until_us = self.now_us + for_ms * 1000;
    }

    /// Runs `work` on the server's disk. During a shortage, one of its first operations fails.
    pub(super) fn with_shortage<T>(&mut self, server: u16, work: impl FnOnce(&SimDisk) -> T) -> T {
        let machine = &self.machines[&server];
        if machine.short_until_us <= self.now_us || self.faults_over {
            return work(&machine.disk);
        }
        let failing = 1 + self.rng.below(OPERATIONS_MAX) as u64;
        let fault = DiskFault::Error(*self.rng.pick(&ERRORS));
        machine.disk.strike(machine.disk.ops() + failing, fault);
        let result = work(&machine.disk);
        // Disarms the fault, in case `work` had fewer operations.
        machine.disk.strike(0, fault);
        result
    }
}
