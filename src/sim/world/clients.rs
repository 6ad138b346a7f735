//! Connects simulated clients to random servers and shards, and moves their bytes.

use super::*;
use crate::checker::ConnKey;
use crate::workload::RequestClass::{
    Create, Delete, Ephemeral, Get, Register, RemoveTree, Set, Sync,
};
use crate::workload::RequestMix;

/// A client and its connection.
pub(super) struct ClientSlot {
    pub client: SimClient,
    link: Option<SimClientLink>,
    generation: u64,
}

struct SimClientLink {
    server: u16,
    incarnation: u64,
    shard: usize,
    conn: ConnId,
    generation: u64,
    to_client: Vec<u8>,
    to_server: Vec<u8>,
    closing: bool,
}

impl ClientSlot {
    pub(super) fn new(id: u64, plan: &RunPlan, rng: &mut SimRng) -> ClientSlot {
        let mut client = SimClient::new(id, plan.focus, plan.linearizable_reads, rng);
        if plan.has_sustained_slowness() {
            // No request transfers leadership, so every election is the servers' own decision.
            client.swarm = RequestMix::only(&[
                Create, Ephemeral, Delete, RemoveTree, Set, Get, Sync, Register,
            ]);
            client.is_patient = id == 0;
            client.behave();
        }
        client.swarm.servers = plan.servers();
        client.must_write = plan.read_only;
        client.tests_quota = plan.quota;
        client.never_confirms = !plan.reconfigures;
        if plan.reconfigures && id == 0 {
            client.operate();
        }
        ClientSlot {
            client,
            link: None,
            generation: 0,
        }
    }

    /// Describes the client's state for a violation report.
    pub(super) fn describe(&self) -> String {
        let at = self.link.as_ref().map(|l| {
            (
                l.server,
                l.shard,
                l.closing,
                l.to_server.len(),
                l.to_client.len(),
            )
        });
        format!("{} at {at:?}", self.client.describe())
    }

    pub(super) fn server(&self) -> Option<u16> {
        self.link.as_ref().map(|link| link.server)
    }

    /// Whether the client uses this connection.
    pub(super) fn is_on(&self, server: u16, shard: usize, conn: ConnId) -> bool {
        let link = self.link.as_ref();
        link.is_some_and(|link| (link.server, link.shard, link.conn) == (server, shard, conn))
    }

    /// Whether the client is connected and has no request in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.link.is_some() && self.client.is_idle()
    }
}

impl World {
    pub(super) fn client_turn(&mut self, client: usize) {
        let busy_us = if self.plan.has_sustained_slowness() {
            200_000
        } else if self.plan.story == Some(Story::LongOutage) {
            50_000
        } else {
            1000
        };
        let next_us = if self.faults_over { 40_000 } else { busy_us } + self.rng.below(8000) as u64;
        self.after(next_us, SimEvent::ClientTurn { client });
        if self.plan.read_only {
            self.visit_read_only();
        }
        let now_ms = self.now_ms();
        let awaits_quota = self.awaits_quota();
        let only_pings = self.plan.story == Some(Story::LongOutage) && client > 2;
        let slot = &mut self.clients[client];
        if slot.client.gives_up(now_ms) {
            return if self.plan.half_open {
                self.hang_up(client)
            } else {
                self.cut_client(client)
            };
        }
        if slot.link.is_none() {
            if slot.client.wants_connection(now_ms) {
                self.dial(client);
            }
            return;
        }
        slot.client.tick(&mut self.checker, now_ms);
        if !self.faults_over && awaits_quota {
            slot.client.set_quota(&mut self.checker, now_ms);
        } else if !self.faults_over && !only_pings {
            for _ in 0..1 + self.rng.below(3) {
                slot.client.act(&mut self.rng, &mut self.checker, now_ms);
            }
        }
        self.push(client);
        // Deliver the bytes that queued while the client was not reading.
        let generation = self.clients[client].generation;
        self.client_receives(client, generation);
    }

    fn dial(&mut self, client: usize) {
        let server = 1 + self.rng.below(usize::from(self.plan.servers())) as u16;
        let shard = self.rng.below(self.plan.shards);
        let mut entropy = [0; 16];
        entropy[..8].copy_from_slice(&self.rng.roll().to_be_bytes());
        let now_ms = self.now_ms();
        let machine = self.machines.get_mut(&server).expect("a machine");
        if machine.paused_until_us > self.now_us {
            return;
        }
        let run = machine.run;
        let is_standalone = machine.list.is_none();
        let Some(process) = &mut machine.process else {
            return;
        };
        // A standalone server listens only once it serves.
        if is_standalone && !process.pipeline.sequencer().serves() {
            return;
        }
        let peer = "127.0.0.1:1000".parse().expect("an address");
        let Some(conn) =
            process.shards[shard]
                .shard
                .accept(peer, ConnectionCounts::default(), entropy)
        else {
            return;
        };
        let slot = &mut self.clients[client];
        slot.generation += 1;
        slot.link = Some(SimClientLink {
            server,
            incarnation: process.incarnation,
            shard,
            conn,
            generation: slot.generation,
            to_client: Vec::new(),
            to_server: Vec::new(),
            closing: false,
        });
        let name = slot.client.connect(&mut self.checker, now_ms);
        self.beliefs.observe(&slot.client);
        self.checker.accepted(
            name,
            ConnKey {
                server,
                boot: run,
                shard: shard as u16,
                conn: conn.0,
            },
        );
        self.push(client);
    }

    /// Sends the client's pending bytes.
    fn push(&mut self, client: usize) {
        let slot = &mut self.clients[client];
        let Some(link) = &mut slot.link else { return };
        if !slot.client.outgoing.is_empty() {
            link.to_server.append(&mut slot.client.outgoing);
            let generation = link.generation;
            let delay_us = 30 + self.rng.below(300) as u64;
            self.after(delay_us, SimEvent::ToServer { client, generation });
        }
    }

    pub(super) fn server_receives(&mut self, client: usize, generation: u64) {
        let cut = self.rng.chance(5);
        let now_ms = self.now_ms();
        let quiet = self.quiet;
        let slot = &mut self.clients[client];
        let Some(link) = slot.link.as_mut().filter(|l| l.generation == generation) else {
            return;
        };
        let len = if cut {
            self.rng.below(link.to_server.len() + 1)
        } else {
            link.to_server.len()
        };
        let bytes: Vec<u8> = link.to_server.drain(..len).collect();
        let server = link.server;
        let incarnation = link.incarnation;
        let shard = link.shard;
        let conn = link.conn;
        let more = !link.to_server.is_empty();
        let name = slot.client.link().expect("the client is connected");
        if more {
            self.after(100, SimEvent::ToServer { client, generation });
        }
        let machine = self.machines.get_mut(&server).expect("a machine");
        let Some(mut process) = machine.process.take_if(|p| p.incarnation == incarnation) else {
            return;
        };
        if !bytes.is_empty() {
            // During faults it is unknown whether this server can reach a leader.
            self.checker.delivered(name, bytes.len(), now_ms, quiet);
            process.shards[shard].inbox.push_back((conn, bytes));
            self.wake_shard(&mut process, server, shard, 5);
        }
        self.machines.get_mut(&server).expect("a machine").process = Some(process);
    }

    /// Queues a shard's output for delivery to its client.
    pub(super) fn shard_sends(
        &mut self,
        server: u16,
        incarnation: u64,
        shard: usize,
        conn: ConnId,
        bytes: &[u8],
        close: bool,
    ) {
        let owns = |l: &SimClientLink| {
            l.server == server && l.incarnation == incarnation && l.shard == shard && l.conn == conn
        };
        let Some(client) = self
            .clients
            .iter()
            .position(|c| c.link.as_ref().is_some_and(owns))
        else {
            return;
        };
        if let Some(name) = self.clients[client].client.link() {
            self.checker.on_sent(name, bytes, self.now_ms());
        }
        let Some(link) = &mut self.clients[client].link else {
            return;
        };
        link.to_client.extend_from_slice(bytes);
        link.closing |= close;
        let generation = link.generation;
        let delay_us = 30 + self.rng.below(300) as u64;
        self.after(delay_us, SimEvent::ToClient { client, generation });
    }

    pub(super) fn client_receives(&mut self, client: usize, generation: u64) {
        let now_ms = self.now_ms();
        let slot = &mut self.clients[client];
        let Some(link) = slot
            .link
            .as_mut()
            .filter(|l| l.generation == generation && slot.client.reads(now_ms))
        else {
            return;
        };
        let bytes = std::mem::take(&mut link.to_client);
        let closing = link.closing;
        let server = link.server;
        for byte in &bytes {
            self.report.trace = self
                .report
                .trace
                .rotate_left(5)
                .wrapping_mul(0x100_0000_01b3)
                ^ u64::from(*byte);
        }
        // Even an empty read restarts the client's timer.
        if !bytes.is_empty() || !self.plan.read_timeouts {
            slot.client.receive(&bytes, &mut self.checker, now_ms);
        }
        self.beliefs.observe(&slot.client);
        if closing {
            let leaves = self.machines[&server]
                .process
                .as_ref()
                .is_some_and(|process| process.stops);
            let name = self.clients[client].client.link().filter(|_| leaves);
            if let Some(name) = name {
                self.checker.left_behind(name);
            }
            self.hang_up(client);
        }
    }

    /// Closes the client's end of the connection.
    fn hang_up(&mut self, client: usize) {
        let now_ms = self.now_ms();
        let slot = &mut self.clients[client];
        if slot.link.take().is_some() {
            slot.client.disconnected(&mut self.checker, now_ms);
        }
    }

    /// Breaks the connection at both ends.
    pub(super) fn cut_client(&mut self, client: usize) {
        let Some(link) = &self.clients[client].link else {
            return;
        };
        let server = link.server;
        let incarnation = link.incarnation;
        let shard = link.shard;
        let conn = link.conn;
        if let Some(process) = self
            .machines
            .get_mut(&server)
            .and_then(|m| m.process.as_mut())
            .filter(|p| p.incarnation == incarnation)
        {
            process.shards[shard].close(conn);
            self.on_socket_event(server, shard);
        }
        self.hang_up(client);
    }

    /// Disconnects all clients of a server that has stopped.
    pub(super) fn hang_up_all(&mut self, server: u16) {
        for client in 0..self.clients.len() {
            let Some(link) = self.clients[client]
                .link
                .as_ref()
                .filter(|link| link.server == server)
            else {
                continue;
            };
            // A client whose connection was closing may not have read its responses yet.
            if let Some(name) = self.clients[client].client.link().filter(|_| !link.closing) {
                self.checker.left_behind(name);
            }
            self.hang_up(client);
        }
    }

    /// Asserts at the end that every caught-up client has received all its watch events (W3).
    pub(super) fn check_clients(&mut self) {
        for client in 0..self.clients.len() {
            let slot = &self.clients[client];
            let Some(link) = slot
                .link
                .as_ref()
                .filter(|l| l.to_client.is_empty() && slot.client.is_idle())
            else {
                continue;
            };
            let Some(process) = self.machines[&link.server]
                .process
                .as_ref()
                .filter(|p| p.incarnation == link.incarnation)
            else {
                continue;
            };
            // The run may end while the shard is still matching the changes of a large transaction.
            let shard = &process.shards[link.shard].shard;
            if let Some(name) = slot.client.link().filter(|_| !shard.has_more()) {
                self.checker.caught_up(name, shard.applied());
            }
        }
    }
}
