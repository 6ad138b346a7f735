//! Opens a data directory as the server does, with a tree that is loaded while recovery scans the
//! log.

use falconer_core::pipeline::load_snapshot;
use falconer_log::ScannedBatches;
use falconer_log::recovery::{
    ConcurrentLoad, RecoveredLog, RecoveryError, named_snapshot, sync_and_inspect_beside,
};
use falconer_log::repair::accept_repairable;
use falconer_log::snapshot::SnapshotPointer;
use falconer_log::testing::disk::SimDisk;
use falconer_log::verdict::{Evidence, Peers, Verdict};
use falconer_tree::{TreeState, TreeView};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::zxid::Zxid;

/// The snapshot that the superblock names, and the scanned batches after it.
pub(crate) struct SimPreload {
    pointer: SnapshotPointer,
    scanned: ScannedBatches,
    state: TreeState,
}

impl SimPreload {
    /// Recovers the directory, and returns the server's verdict on it. There is no preload without
    /// an intact snapshot.
    pub(crate) fn inspect(
        disk: &SimDisk,
        peers: Peers,
        preload: &mut Option<SimPreload>,
    ) -> (Verdict, Result<RecoveredLog, RecoveryError>) {
        let mut inspected = sync_and_inspect_beside(disk, || {
            *preload = SimPreload::begin(disk);
            preload.as_mut()
        });
        if peers != Peers::None {
            inspected = accept_repairable(disk, inspected);
        }
        let evidence = Evidence::gather(disk, inspected.as_ref(), Vec::new(), peers);
        (evidence.verdict(), inspected)
    }

    fn begin(disk: &SimDisk) -> Option<SimPreload> {
        let (pointer, cluster) = named_snapshot(disk)?;
        let state = load_snapshot(disk, &pointer, cluster, 0, |_| ()).ok()?;
        Some(SimPreload {
            pointer,
            scanned: ScannedBatches::new(pointer.position, Zxid::MAX),
            state,
        })
    }

    /// Panics if a server would use this tree, and the rest of the log does not turn it into the
    /// one that a plain load has given.
    pub(crate) fn assert_becomes(self, loaded: &TreeView, disk: &SimDisk, found: &RecoveredLog) {
        let mut state = self.state;
        let after = state.applied();
        if !found.confirms(self.pointer, after) {
            return;
        }
        if after > self.pointer.position.zxid {
            falconer_wire::mark!("batches applied while recovery scans the log");
        }
        found
            .replay_after(
                disk,
                after,
                found.committed,
                |batch| state.replay(batch),
                |_, _| (),
            )
            .expect("the plain load has read this");
        assert_eq!(
            (state.applied(), state.digest()),
            (loaded.applied(), loaded.digest()),
            "B2: the single read gives another tree"
        );
    }
}

impl ConcurrentLoad for &mut SimPreload {
    fn on_frame(&mut self, frame: &[u8], _log_bytes: u64) {
        self.scanned.push(frame, || AlignedBuf::with_capacity(0));
        while let Some(batch) = self.scanned.pop_committed() {
            self.state.replay(&batch);
        }
    }

    fn verdict(self) -> Option<SnapshotPointer> {
        Some(self.pointer)
    }
}
