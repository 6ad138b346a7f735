//! A server's change files, under limits on disk space and memory that change while it runs.
//!
//! * `K6` the change files stay within their limit, and a server without free memory loads no
//!   second tree.

use falconer_core::feed::{ArchiveRead, ArchiveReply, ChangeFileLimits, FeedArchive, FeedHub};
use falconer_core::pipeline::Pipeline;
use falconer_log::testing::disk::SimDisk;
use falconer_wire::random::SimRng;
use std::rc::Rc;
use std::sync::Arc;

pub(crate) struct SimArchive {
    archive: FeedArchive<Rc<SimDisk>>,
    hub: Arc<FeedHub>,
    /// `None` if this process has no limits.
    rng: Option<SimRng>,
    limits: ChangeFileLimits,
    free_memory_bytes: u64,
}

impl SimArchive {
    pub(crate) fn new(disk: Rc<SimDisk>, hub: Arc<FeedHub>, seed: u64) -> SimArchive {
        let mut rng = SimRng::new(seed ^ 0xa4c1);
        let is_limited = rng.chance(40);
        if is_limited {
            hub.limit_copies(*rng.pick(&[1, 100, usize::MAX]));
        }
        let archive = FeedArchive::new(disk, hub.clone());
        SimArchive {
            archive,
            hub,
            rng: is_limited.then_some(rng),
            limits: ChangeFileLimits::default(),
            free_memory_bytes: u64::MAX,
        }
    }

    /// Changes the limits and runs the writer, each at random.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        let Some(rng) = &mut self.rng else { return };
        if rng.chance(10) {
            let bytes_max = *rng.pick(&[0, 8 << 10, 64 << 10, 256 << 20]);
            self.limits = ChangeFileLimits {
                bytes_max,
                bytes_kept: bytes_max / 2,
                keep_ms: *rng.pick(&[0, 300, 60_000]),
            };
            self.free_memory_bytes = *rng.pick(&[0, 16 << 10, u64::MAX]);
            self.archive.set_limits(self.limits);
        }
        if rng.chance(30) {
            self.archive.write(now_ms);
            self.check_disk_space();
        }
    }

    pub(crate) fn read(
        &mut self,
        pipeline: &Pipeline,
        hash_seed: u64,
        read: ArchiveRead,
        now_ms: u64,
    ) -> ArchiveReply {
        let source = pipeline
            .backup_source()
            .map(|source| source.into_archive_source(hash_seed, self.free_memory_bytes));
        let writes = source.is_some();
        let rebuilds = self.hub.stats().rebuilds;
        let reply = self.archive.read(source, read, now_ms);
        assert!(
            self.free_memory_bytes > 0 || self.hub.stats().rebuilds == rebuilds,
            "K6: {read:?} loads a tree without free memory"
        );
        if writes {
            self.check_disk_space();
        }
        reply
    }

    /// Uses the archive's own count, because an injected disk error can keep it from removing a
    /// file.
    fn check_disk_space(&self) {
        let bytes = self.archive.bytes();
        assert!(
            bytes <= self.limits.bytes_max,
            "K6: the change files take {bytes} bytes under {:?}",
            self.limits
        );
    }
}
