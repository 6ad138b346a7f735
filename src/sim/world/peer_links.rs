//! The links between simulated servers: connecting, delivering and breaking.

use super::*;
use falconer_wire::link_version;

impl World {
    pub(super) fn arrive(&mut self, from: u16, to: u16, generation: u64) {
        if self.net.generation(from, to) != Some(generation) {
            return;
        }
        self.count_message(to);
        let Some(mut process) = self.machines.get_mut(&to).and_then(|m| m.process.take()) else {
            return;
        };
        // Bytes wait in the network until the server knows of the connection.
        if process.links.know(from, generation) {
            process
                .links
                .receive(from, &self.net.arrived(from, to, self.now_us));
            self.wake_pipeline(&mut process, to, 5);
        }
        self.machines
            .get_mut(&to)
            .expect("the machine exists")
            .process = Some(process);
    }

    /// Connects two servers if both are up and not partitioned. Always schedules the next attempt.
    pub(super) fn connect(&mut self, a: u16, b: u16) {
        let again_us = 20_000 + self.rng.below(60_000) as u64;
        self.after(again_us, SimEvent::Connect { a, b });
        let runs = |server: u16| {
            self.machines[&server].process.is_some()
                && self.machines[&server].paused_until_us <= self.now_us
        };
        let open = self.net.open_us(a, b, self.now_us) == self.now_us
            && self.net.open_us(b, a, self.now_us) == self.now_us;
        if self.net.generation(a, b).is_none()
            && open
            && runs(a)
            && runs(b)
            && (self.can_dial(a, b) || self.can_dial(b, a))
            && self.passes_handshake(a, b)
        {
            let generation = self.net.connect(a, b);
            let delay_us = self.rng.below(2000) as u64;
            self.after(
                delay_us,
                SimEvent::LinkUp {
                    server: a,
                    peer: b,
                    generation,
                },
            );
            self.after(
                delay_us / 2,
                SimEvent::LinkUp {
                    server: b,
                    peer: a,
                    generation,
                },
            );
        }
    }

    /// Returns the data format that `server` moves its ensemble to as the leader.
    pub(super) fn configured_format(&self, server: u16) -> u16 {
        let machine = &self.machines[&server];
        machine
            .process
            .as_ref()
            .map_or(machine.configured_format, |process| {
                process.configured_format
            })
    }

    /// Returns the version that `server` advertises in its handshakes.
    pub(super) fn link_version(&self, server: u16) -> u16 {
        let awaits_upgrade = self.configured_format(server) < self.plan.newest_version();
        if awaits_upgrade || self.plan.oldest_links {
            link_version::OLDEST
        } else {
            link_version::CURRENT
        }
    }

    /// Returns the data format that `server` has persisted for its ensemble, or the oldest if
    /// it is down.
    pub(super) fn uses(&self, server: u16) -> u16 {
        self.machines[&server]
            .process
            .as_ref()
            .map_or(data_format::FIRST, |process| {
                process.pipeline.journal().superblock().version
            })
    }

    pub(super) fn link_up(&mut self, server: u16, peer: u16, generation: u64) {
        if self.net.generation(server, peer) != Some(generation) {
            return;
        }
        let Some(incarnation) = self.machines[&server]
            .process
            .as_ref()
            .map(|p| p.incarnation)
        else {
            return;
        };
        self.with_process(
            server,
            incarnation,
            SimEvent::LinkUp {
                server,
                peer,
                generation,
            },
            |world, process| {
                process.links.up(peer, world.link_version(peer), generation);
                // Deliver the bytes that arrived before the link was announced.
                world.at(
                    world.now_us,
                    SimEvent::Arrive {
                        from: peer,
                        to: server,
                        generation,
                    },
                );
                world.wake_pipeline(process, server, 5);
            },
        );
    }

    pub(super) fn link_down(&mut self, server: u16, peer: u16, generation: u64) {
        let Some(incarnation) = self.machines[&server]
            .process
            .as_ref()
            .map(|p| p.incarnation)
        else {
            return;
        };
        self.with_process(
            server,
            incarnation,
            SimEvent::LinkDown {
                server,
                peer,
                generation,
            },
            |world, process| {
                process.links.down(peer, generation);
                world.wake_pipeline(process, server, 5);
            },
        );
    }

    /// Breaks a connection. Each end notices when the reset reaches it, or after a timeout.
    pub(super) fn break_link(&mut self, a: u16, b: u16) {
        let Some(generation) = self.net.disconnect(a, b) else {
            return;
        };
        for (server, peer) in [(a, b), (b, a)] {
            let open_us = self
                .net
                .open_us(peer, server, self.now_us)
                .min(self.now_us + 2_000_000);
            let delay_us = self.rng.below(500) as u64;
            self.at(
                open_us + delay_us,
                SimEvent::LinkDown {
                    server,
                    peer,
                    generation,
                },
            );
        }
    }
}
