//! Turns the data of one server into the start of a new ensemble, after a majority is permanently
//! lost.
//!
//! The new history has the server's whole log, committed or not, and a membership of this server
//! alone. The other servers join it like new ones. It has a new cluster id (`peer::lineage`), so a
//! server that still has its old data is rejected.

use super::load::{LoadError, load_state};
use super::new_data_dir::{NewDataDir, apply, birth_epoch};
use falconer_log::disk::Disk;
use falconer_log::recovery::RecoveredLog;
use falconer_tree::TreeState;
use falconer_wire::batch::LogPosition;
use falconer_wire::members::{Member, Members};
use falconer_wire::mutant;
use falconer_wire::txn::Op;
use falconer_zab::peer::lineage::rebuilt_from;

/// ZooKeeper's conventional peer port.
const PEER_PORT: u16 = 2888;

/// The data of a surviving server.
pub struct Survivor {
    state: TreeState,
    cluster: u128,
    /// The highest epoch that the server knows of.
    epoch: u32,
}

impl Survivor {
    /// Loads the whole log: a server learns only afterwards that a write it has logged was
    /// acknowledged to the client.
    pub fn load<D: Disk>(
        disk: &D,
        found: &RecoveredLog,
        hash_seed: u64,
    ) -> Result<Survivor, LoadError> {
        let until = if mutant!(RecoversOnlyKnownCommits) {
            found.committed
        } else {
            found.tail.zxid
        };
        let state = load_state(disk, found, until, hash_seed, |_| ())?;
        Ok(Survivor {
            state,
            cluster: found.superblock.cluster,
            epoch: found.superblock.promised_epoch.max(found.tail.zxid.epoch()),
        })
    }

    /// Makes the new ensemble start above `epoch`, which another history has reached.
    pub fn start_after(&mut self, epoch: u32) {
        self.epoch = self.epoch.max(epoch);
    }

    pub fn state(&self) -> &TreeState {
        &self.state
    }

    /// Returns the old membership, or `None` for a standalone server.
    pub fn members(&self) -> Option<Members> {
        Members::parse(self.state.members()?).ok()
    }

    /// Returns the identity and the tree of an ensemble whose only voter is `server`. `cluster` and
    /// `chain` must be random.
    pub fn into_new_ensemble(
        mut self,
        server: u16,
        cluster: u128,
        chain: u128,
        time_ms: i64,
    ) -> (NewDataDir, TreeState) {
        if let Some(members) = self.members() {
            // The server may never have been added to the membership. Any address will do then,
            // since no peer connects to it.
            let own = members
                .get(server)
                .cloned()
                .unwrap_or_else(|| Member::new(server, "localhost".into(), PEER_PORT));
            let own = Member {
                observer: false,
                weight: 1,
                group: 0,
                ..own
            };
            let list = Members::new(vec![own], self.state.applied().next().0)
                .expect("one voter is enough")
                .to_string();
            apply(&mut self.state, time_ms, Op::Members { text: &list });
        }
        let cluster = if mutant!(RecoveryKeepsClusterId) {
            self.cluster
        } else {
            rebuilt_from(self.cluster, cluster)
        };
        let epoch = if mutant!(RecoveryReusesEpochs) {
            self.epoch
        } else {
            birth_epoch(self.epoch, time_ms)
        };
        let position = LogPosition {
            zxid: self.state.applied(),
            chain,
        };
        (
            NewDataDir {
                server: server.into(),
                cluster,
                position,
                epoch,
            },
            self.state,
        )
    }
}
