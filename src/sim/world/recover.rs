//! `falconer recover --from-this-server`: after the loss of a majority, an operator starts a new
//! ensemble from one server. The other servers get empty disks, except one that may first return
//! with its old data.

use super::*;
use falconer_core::pipeline::new_data_dir::LocalOptions;
use falconer_core::pipeline::survivor::Survivor;
use falconer_log::EpochPromise;
use falconer_log::loss::describe_loss;
use falconer_wire::link_version;
use falconer_zab::peer::{PeerHandshake, PeerHello, PeerSecretKey};
use std::rc::Rc;

/// A server that runs on the data of the abandoned ensemble.
#[derive(Clone, Copy)]
pub(super) struct OldServer {
    server: u16,
    promise: EpochPromise,
}

impl World {
    /// Injects [`Fault::Recover`]. It is only a power cut if the survivor has no membership yet.
    pub(super) fn recover(
        &mut self,
        server: u16,
        old_server: Option<u16>,
        down_us: u64,
    ) -> Option<&'static str> {
        for server in 1..=self.plan.servers() {
            self.crash(server, true, down_us);
        }
        let found = self.inspect_stopped(server);
        let survivor = Survivor::load(&self.machines[&server].disk, &found, 0)
            .expect("B2: an intact disk loads");
        survivor.members()?;
        self.old_server = old_server.map(|server| OldServer {
            server,
            promise: self.inspect_stopped(server).promise(),
        });
        self.agree(server, survivor.state());
        // The new ensemble may use a zxid of the lost history for its membership.
        self.digests.clear();
        self.child_sets.clear();
        self.quota_usages.clear();

        let kept = survivor.state().applied();
        let wall_ms = self.clock(server).wall_ms;
        let [cluster, chain, disk_id] = [(); 3].map(|()| u128::from(self.rng.roll()));
        let (identity, mut state) = survivor.into_new_ensemble(server, cluster, chain, wall_ms);
        let disk = SimDisk::new(self.rng.roll());
        let local = LocalOptions {
            disk_id,
            segment_bytes: SEGMENT_BYTES,
            hash_seed: 0,
        };
        recovery::prepare(&disk, SEGMENT_BYTES).expect("an empty disk can be prepared");
        identity
            .store_state(&disk, local, &mut state)
            .expect("the snapshot can be stored")
            .seal(&disk)
            .expect("the disk works");
        disk.power_on(self.rng.roll());
        self.machine(server).disk = Rc::new(disk);

        self.invariants.recovered(server, kept, identity.position);
        self.checker.recovered(&state, server, self.now_us / 1000);
        self.beliefs.recovered(&state);
        for other in
            (1..=self.plan.servers()).filter(|other| *other != server && Some(*other) != old_server)
        {
            self.put_in_empty_disk(other, false);
        }
        Some("recovery from one server")
    }

    /// Reads the disk of a stopped server as the command does, and reports its contents to the
    /// invariant checker.
    fn inspect_stopped(&mut self, server: u16) -> recovery::RecoveredLog {
        let Ok(Ok(found)) = describe_loss(&self.machines[&server].disk) else {
            panic!("B2: the disk of server {server} is unreadable")
        };
        let snapshot = found.snapshot.map(|snapshot| snapshot.position);
        self.invariants.restarted(
            server,
            found.promise().epoch,
            found.positions(),
            snapshot,
            found.committed,
        );
        *found
    }

    pub(super) fn has_old_data(&self, server: u16) -> bool {
        self.old_server.is_some_and(|old| old.server == server)
    }

    /// Quarantines the data of the old server, if there is one, and asserts that it has not voted
    /// or followed meanwhile (R6).
    pub(super) fn quarantine_old_data(&mut self) -> Option<&'static str> {
        let OldServer { server, promise } = self.old_server.take()?;
        self.crash(server, false, 1000);
        let found = recovery::inspect(&self.machines[&server].disk)
            .expect("B2: an intact disk can be read");
        assert_eq!(
            found.promise(),
            promise,
            "R6: server {server} takes part in an epoch with the data of the abandoned ensemble"
        );
        self.put_in_empty_disk(server, true);
        Some("old data quarantined")
    }

    /// Whether the servers of a recovered ensemble are all voters again (L4).
    pub(super) fn is_recovery_complete(&self) -> bool {
        let is_planned = self
            .plan
            .faults
            .iter()
            .any(|(_, fault)| matches!(fault, Fault::Recover { .. }));
        !is_planned || self.invariants.ensemble().voters().eq(1..=self.plan.voters)
    }

    /// Whether the peer handshake succeeds between two running servers, of which `dialler` has the
    /// higher id. It can fail only while there are two clusters.
    pub(super) fn passes_handshake(&self, listener: u16, dialler: u16) -> bool {
        if self.old_server.is_none() {
            return true;
        }
        let hello = |server: u16| {
            let journal = self.machines[&server]
                .process
                .as_ref()
                .expect("the server is running")
                .pipeline
                .journal();
            let cluster = journal.superblock().cluster;
            let has_history = journal.durable().zxid() > Zxid::ZERO;
            PeerHello {
                server,
                cluster,
                has_history,
                run_id: server.into(),
                uses: self.uses(server),
                reads: link_version::CURRENT,
            }
        };
        let mut in_flight = Vec::new();
        let mut ends = [
            PeerHandshake::listen(
                hello(listener),
                vec![dialler],
                PeerSecretKey::none(),
                [1; 32],
            ),
            PeerHandshake::dial(
                hello(dialler),
                listener,
                PeerSecretKey::none(),
                [2; 32],
                &mut in_flight,
            ),
        ];
        while !in_flight.is_empty() {
            if !std::mem::take(&mut in_flight)
                .into_iter()
                .all(|byte| ends[0].receive(&[byte], &mut in_flight).is_ok())
            {
                return false;
            }
            ends.swap(0, 1);
        }
        true
    }
}
