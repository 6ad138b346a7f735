//! Checks that the end of a lease disconnects no client that is better off waiting (G10).

use super::*;
use crate::checker::violated;

/// A server that has just resumed needs at least this long to find out whether it can renew.
const WAKING_US: u64 = 1_000_000;
/// A shorter pause does not explain the end of a lease.
const LONG_PAUSE_MS: u64 = 2000;

impl World {
    /// Call before the clients see the effects of `process`.
    pub(super) fn check_lease_closes(&self, server: u16, process: &mut SimProcess) {
        let closes = std::mem::take(&mut process.lease_closes);
        // A local session that writes is disconnected however recently it got a response.
        if closes.is_empty() || self.plan.local_sessions || !self.plan.read_timeouts {
            return;
        }

        let reason = if self.has_just_resumed(server) {
            "it has had no chance to renew"
        } else if self.is_starting_epoch(server, process) {
            "it is about to lead, and no other server can serve"
        } else {
            return;
        };

        let now_ms = self.now_ms();
        for (shard, conn) in closes {
            let mut slots = self.clients.iter();
            if let Some(slot) =
                slots.find(|slot| slot.is_on(server, shard, conn) && slot.client.can_wait(now_ms))
            {
                violated(
                    "G10",
                    format_args!(
                        "server {server} disconnects a client at {now_ms} ms, although {reason}: {}",
                        slot.describe()
                    ),
                );
            }
        }
    }

    fn has_just_resumed(&self, server: u16) -> bool {
        let resumed_us = self.machines[&server].paused_until_us;
        let is_that_pause = |(at_ms, fault): &(u64, Fault)| {
            matches!(*fault, Fault::Pause { for_ms, .. }
                if for_ms >= LONG_PAUSE_MS && (at_ms + for_ms) * 1000 == resumed_us)
        };
        self.now_us < resumed_us + WAKING_US && self.plan.faults.iter().any(is_that_pause)
    }

    fn is_starting_epoch(&self, server: u16, process: &SimProcess) -> bool {
        let (_, hung_until_us) = self.machines[&server].paused_thread;
        let role = process.pipeline.sequencer().zab().role_status();
        self.now_us >= hung_until_us
            && matches!(
                role,
                RoleStatus::Leading {
                    established: false,
                    ..
                }
            )
    }
}
