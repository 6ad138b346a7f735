//! Flips bits in a server's memory, and checks and carries out the repairs that servers ask for.

use super::*;
use crate::large_tree;
use crate::plan::FlipSite;
use falconer_core::integrity::Repair;
use falconer_tree::BitFlip;

impl World {
    /// Injects [`Fault::FlipBit`]. Tries again later if the server has no suitable node or is
    /// not serving.
    pub(super) fn inject_memory_fault(
        &mut self,
        fault: Fault,
        index: usize,
    ) -> Option<&'static str> {
        let Fault::FlipBit { server, site, pick } = fault else {
            return None;
        };
        if self
            .fault_target(server)
            .and_then(|server| self.flip_bit(server, site, pick))
            .is_some()
        {
            return Some("flipped bit");
        }
        self.after(20_000, SimEvent::Fault { index });
        None
    }

    fn flip_bit(&mut self, server: u16, site: FlipSite, pick: u32) -> Option<()> {
        let machine = self.machine(server);
        let pipeline = &mut machine.process.as_mut()?.pipeline;
        let path = large_tree::leaf(pipeline.tree().view(), pick)
            .filter(|_| pipeline.sequencer().serves())?;
        let flip = match site {
            FlipSite::Data => BitFlip::Data,
            FlipSite::Stat => BitFlip::Stat,
            FlipSite::Name => BitFlip::Name,
            FlipSite::Transaction => BitFlip::Transaction,
        };
        pipeline.flip_bit(&path, flip, pick).then(|| {
            machine.has_flipped_bit = true;
            machine.may_have_diverged |= site == FlipSite::Transaction;
        })
    }

    /// Restarts a server that has found its tree corrupt. Asserts that it is (B6), and that the
    /// others can do without its files (B7).
    pub(super) fn repair(&mut self, server: u16, repair: Repair, cause: &str) {
        let machine = &self.machines[&server];
        assert!(
            machine.has_flipped_bit || machine.may_have_diverged,
            "B6: server {server} is intact, but reports that {cause}"
        );
        if repair == Repair::Resync {
            let is_spared = self.invariants.is_quorum(|other| {
                other != server && self.invariants.has_all_commits_of(other, server)
            });
            assert!(
                is_spared,
                "B7: server {server} quarantines writes that no quorum of the others holds"
            );
        }
        self.crash(server, false, 1000);
        self.machine(server).has_flipped_bit = false;
        if repair == Repair::Resync {
            self.machine(server).may_have_diverged = false;
            self.put_in_empty_disk(server, true);
        }
    }
}
