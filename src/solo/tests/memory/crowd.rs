//! Runs a crowd of clients against shards that share a small pool, and checks at every step what
//! must hold for any crowd.

use super::client::{self, Behaviour, Client, NODE, VALUE_BYTES, Work};
use super::model::{HOST_RESERVES, MEMORY_BYTES, ModelMemory};
use crate::{SoloClient, SoloConfig, SoloServer};
use falconer_core::sequencer::SequencerConfig;
use falconer_core::shard::{
    MemoryMeter, SOCKET_BYTES, Shard, ShardAction, ShardConfig, SharedBudgets,
};
use std::collections::HashMap;
use std::sync::Arc;

const STEP_MS: u64 = 5;
/// What one receive or one read transfers at most.
const CHUNK_BYTES: usize = 32 << 10;
/// An eviction ends within this time after the shortage that began it.
const EVICTION_MS: u64 = 200;

pub(super) struct Crowd {
    pub clients: Vec<Client>,
    pub memory: Arc<ModelMemory>,
    budgets: Arc<SharedBudgets>,
    server: SoloServer,
    by_socket: HashMap<SoloClient, usize>,
    /// When the clients last wanted more memory than they may have.
    short_ms: Option<u64>,
}

impl Crowd {
    /// Connects the clients to the shards in turn.
    pub(super) fn new(shards: usize, behaviours: &[Behaviour]) -> Crowd {
        let frame_bytes = |behaviour: &Behaviour| match behaviour.work {
            Work::Write(bytes) | Work::Create(bytes) => bytes.max(VALUE_BYTES) + 1000,
            Work::Read | Work::Watch => VALUE_BYTES + 1000,
        };
        let mut config = ShardConfig {
            session_timeout_ms_max: 600_000,
            ..ShardConfig::default()
        };
        config.bounds.frame_bytes_max = behaviours.iter().map(frame_bytes).max().unwrap();

        let memory = Arc::new(ModelMemory::default());
        let budgets = Arc::new(SharedBudgets::with_memory(
            MEMORY_BYTES,
            MEMORY_BYTES / 16 * 15,
            config.bounds.frame_bytes_max,
            HOST_RESERVES,
            memory.clone(),
        ));
        let node = SequencerConfig::alone(config.server, shards);
        let config = SoloConfig::new(config, node);
        let mut server = SoloServer::start_with(config, |shared| shared.budgets = budgets.clone());

        let creator = server.session(0);
        server.call(creator, &client::create(NODE, &vec![0; VALUE_BYTES]));
        server.hang_up(creator);

        let connect = |(number, behaviour): (usize, &Behaviour)| {
            let socket = server.open(number % shards);
            server.shake_hands(socket, 0, &[0; 16], behaviour.timeout_ms as i32);
            Client::new(*behaviour, socket)
        };
        let clients: Vec<Client> = behaviours.iter().enumerate().map(connect).collect();
        Crowd {
            by_socket: clients.iter().map(|c| c.socket).zip(0..).collect(),
            clients,
            memory,
            budgets,
            server,
            short_ms: None,
        }
    }

    pub(super) fn run_for(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.step();
        }
    }

    /// Runs until `is_over`, which must happen within `ms`.
    pub(super) fn run_until(&mut self, ms: u64, is_over: impl Fn(&[Client]) -> bool) {
        let end_ms = self.server.now.ms + ms;
        while !is_over(&self.clients) {
            assert!(self.server.now.ms < end_ms, "not over after {ms} ms");
            self.step();
        }
    }

    pub(super) fn hang_up(&mut self, number: usize) {
        let client = &mut self.clients[number];
        client.close(&mut self.server.shards[client.socket.shard]);
    }

    /// Makes the server close a connection, which stays until its client has read its output.
    pub(super) fn send_garbage(&mut self, number: usize) {
        let client = &mut self.clients[number];
        client.has_sent_garbage = true;
        self.server.shards[client.socket.shard].receive(client.socket.conn, &[0xff; 16]);
    }

    pub(super) fn reclaimable_bytes(&self) -> u64 {
        self.budgets.reclaimable_bytes(self.server.now.ms)
    }

    /// Disconnects all clients, and checks that nothing of theirs remains.
    pub(super) fn disperse(mut self) {
        for number in 0..self.clients.len() {
            self.hang_up(number);
        }
        self.run_for(4000);
        assert_eq!(self.reclaimable_bytes(), 0);
    }

    /// Runs one iteration of every event loop.
    fn step(&mut self) {
        self.server.pass(STEP_MS);
        for shard in 0..self.server.shards.len() {
            self.perform_actions(shard);
        }
        for number in 0..self.clients.len() {
            self.transfer(number);
        }

        // A real pipeline runs many iterations within one step.
        for _ in 0..8 {
            self.server.prepare();
            self.server.commit();
        }
        for shard in 0..self.server.shards.len() {
            self.perform_actions(shard);
            self.server.shards[shard].resume();
        }
        Shard::check_shared_accounts(&self.server.shards);

        for shard in 0..self.server.shards.len() {
            self.perform_actions(shard);
            self.server.shards[shard].end_iteration(self.server.now.us);
            self.server.shards[shard].check_accounts();
        }
        self.measure();
    }

    fn transfer(&mut self, number: usize) {
        let now_ms = self.server.now.ms;
        let client = &mut self.clients[number];
        let index = client.socket.shard;
        if client.is_done() {
            // Stands for the pings of an idle client.
            return self.server.shards[index].on_client_progress(client.socket.conn);
        }
        client.issue(now_ms);

        let mut bytes_left = client.behaviour.bytes_per_s * STEP_MS as usize / 1000;
        while bytes_left > 0 {
            let client = &mut self.clients[number];
            let shard = &mut self.server.shards[index];
            let bytes = bytes_left.min(CHUNK_BYTES);
            let moved_bytes = client
                .send(shard, bytes)
                .max(client.read(shard, bytes, now_ms));
            if moved_bytes == 0 {
                break;
            }

            bytes_left -= moved_bytes;
            self.perform_actions(index);
        }
    }

    fn perform_actions(&mut self, index: usize) {
        let now_ms = self.server.now.ms;
        let shard = &mut self.server.shards[index];
        let client_of = |conn| self.by_socket[&SoloClient { shard: index, conn }];

        while let Some(action) = shard.next_action() {
            match action {
                ShardAction::Flush(conn) => self.clients[client_of(conn)].flush(shard),
                ShardAction::Pause(conn) => self.clients[client_of(conn)].is_paused = true,
                ShardAction::Resume(conn) => self.clients[client_of(conn)].is_paused = false,
                ShardAction::Close(conn)
                    if self.clients[client_of(conn)].has_sent_garbage
                        && !shard.is_aborted(conn) => {}
                ShardAction::Close(conn) => {
                    let is_short = self.short_ms.is_some_and(|ms| now_ms <= ms + EVICTION_MS);
                    assert!(is_short, "a connection was closed while memory was free");
                    self.clients[client_of(conn)].close(shard);
                }
                // Every shard runs in every step.
                ShardAction::WakeShard(_) => {}
                action => panic!("no client asks for {action:?}"),
            }
        }
    }

    fn measure(&mut self) {
        self.memory.record(&self.server);
        let open = || self.clients.iter().filter(|client| !client.is_closed);
        let used_bytes = self.memory.used_bytes() + open().count() as u64 * SOCKET_BYTES;
        let ceiling_bytes = self.memory.ceiling_bytes();
        assert!(used_bytes <= ceiling_bytes, "out of memory: {used_bytes}");

        let arriving_bytes: usize = open().map(Client::unsent_bytes).sum();
        if used_bytes + arriving_bytes as u64 >= ceiling_bytes / 5 * 4 {
            self.short_ms = Some(self.server.now.ms);
        }
    }
}
