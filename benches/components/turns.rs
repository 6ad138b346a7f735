//! Benchmarks of whole loop iterations of a single-threaded server, from request bytes to response
//! bytes. They include metrics collection, but not the clock reads and socket I/O of the event
//! loop.

use crate::Work;
use falconer_core::sequencer::SequencerConfig;
use falconer_core::shard::ShardConfig;
use falconer_solo::{SoloClient, SoloConfig, SoloServer};
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};

const DATA: [u8; 100] = [7; 100];
const PATH: &str = "/bench";
const TURN_US: u64 = 20;
/// Requests that a busy shard handles between two stats collections, which are one second apart.
/// This determines the sampling rate during the benchmark. Debug builds measure nothing and use
/// fewer.
const ANSWERS_PER_S: usize = if cfg!(debug_assertions) { 1000 } else { 50_000 };

struct IterationBench {
    server: SoloServer,
    client: SoloClient,
    requests: Vec<u8>,
}

impl IterationBench {
    /// Sets up a client that sends `request` `count` times per iteration, after one simulated
    /// second of warm-up.
    fn of(request: &Request<'_>, count: usize) -> IterationBench {
        let config = SoloConfig::new(ShardConfig::default(), SequencerConfig::alone(1, 1));
        let mut server = SoloServer::start(config);
        let client = server.accept(0, [1; 16]);
        assert!(server.shake_hands(client, 0, &[0; 16], 5000) > 0);
        let mut turns = IterationBench {
            server,
            client,
            requests: Vec::new(),
        };
        Request::Create(CreateRequest {
            path: PATH.into(),
            data: Some(&DATA),
            acl: OPEN_ACL,
            mode: CreateMode::Persistent,
        })
        .encode_frame(1, &mut turns.requests);
        assert!(turns.turn() > 0);
        turns.requests.clear();
        for xid in 0..100 {
            request.encode_frame(xid, &mut turns.requests);
        }
        for _ in 0..ANSWERS_PER_S / 100 {
            assert!(turns.turn() > 0);
        }
        turns.take_stats();
        turns.requests.truncate(turns.requests.len() / 100 * count);
        turns
    }

    fn begin(&mut self) {
        self.server.now.us += TURN_US;
        self.server.shards[0].begin_iteration(self.server.now.us);
    }

    /// Runs one iteration in the order of `runtime`'s event loop. Returns the size of the responses
    /// in bytes.
    fn turn(&mut self) -> usize {
        self.begin();
        self.server.receive(self.client, &self.requests);
        self.server.prepare();
        if self.server.publish() {
            // A write gets its response in the next iteration.
            self.begin();
            self.server.apply(0);
        }
        self.server.act();
        if self.server.shards[0].has_responses() {
            self.server.shards[0].end_iteration(self.server.now.us + TURN_US / 2);
        }
        self.server.take_received(self.client).len()
    }

    /// Collects the stats that a shard reports for metrics.
    fn take_stats(&mut self) -> usize {
        let shard = &mut self.server.shards[0];
        let stats = shard.report();
        let times = shard.meter().times().to_vec();
        let stages = shard.meter().stages().to_vec();
        let (samples, slowest) = shard.take_samples();
        stats.sent() as usize + times.len() + stages.len() + samples.len() + slowest.len()
    }
}

fn turns(request: &Request<'_>, count: usize) -> Work {
    let mut turns = IterationBench::of(request, count);
    Box::new(move || turns.turn())
}

const READ: Request<'_> = Request::GetData {
    path: std::borrow::Cow::Borrowed(PATH),
    watch: false,
};
const WRITE: Request<'_> = Request::SetData {
    path: std::borrow::Cow::Borrowed(PATH),
    data: Some(&DATA),
    version: -1,
};

pub(crate) fn one_read() -> Work {
    turns(&READ, 1)
}

pub(crate) fn hundred_reads() -> Work {
    turns(&READ, 100)
}

pub(crate) fn one_write() -> Work {
    turns(&WRITE, 1)
}

pub(crate) fn hundred_writes() -> Work {
    turns(&WRITE, 100)
}

pub(crate) fn stats() -> Work {
    let mut turns = IterationBench::of(&READ, 1);
    Box::new(move || turns.take_stats())
}
