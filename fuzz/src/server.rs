//! A standalone server for fuzz targets, with two shards and default limits, and checks of the
//! bounds that no client may break.

use falconer_core::acl::AuthConfig;
use falconer_core::prepare::PrepareConfig;
use falconer_core::sequencer::{ReapConfig, SequencerConfig};
use falconer_core::shard::{Shard, ShardConfig};
use falconer_solo::{SoloClient, SoloConfig, SoloServer};
use falconer_wire::limits::{OUTPUT_BYTES_MAX, PENDING_REQUESTS_MAX, SUBMITS_BYTES_MAX};

pub const SHARDS: usize = 2;
/// The timeout of every session.
const TIMEOUT_MS: i32 = 40_000;
/// Upper bound for one response. It is far larger than any fuzz input.
const REPLY_BYTES: usize = 4 << 20;

/// Starts a server whose batches carry the cluster id `cluster`.
pub fn start(cluster: u128, keeps_batches: bool) -> SoloServer {
    let auth = AuthConfig {
        digest_enabled: true,
        ..AuthConfig::default()
    };
    let sequencer_config = SequencerConfig {
        tick_ms: 10_000,
        prepare: PrepareConfig {
            auth: auth.clone(),
            extended_types_enabled: true,
            enforce_quota: true,
            ..PrepareConfig::default()
        },
        reap: ReapConfig {
            interval_ms: 1000,
            ..ReapConfig::default()
        },
        ..SequencerConfig::alone(1, SHARDS)
    };
    let shard_config = ShardConfig {
        auth,
        session_timeout_ms_min: 4000,
        session_timeout_ms_max: TIMEOUT_MS,
        word_argument: falconer_admin::fourletter::argument_bytes,
        ..ShardConfig::default()
    };
    SoloServer::start(SoloConfig {
        cluster,
        keeps_batches,
        ..SoloConfig::new(shard_config, sequencer_config)
    })
}

/// Connects and creates a session, or resumes `session` if it is not 0. Returns `None` if the
/// server rejects the handshake.
pub fn connect(
    server: &mut SoloServer,
    shard: usize,
    session: i64,
    password: [u8; 16],
    entropy: [u8; 16],
) -> Option<(SoloClient, i64)> {
    let client = server.accept(shard, entropy);
    let session = server.shake_hands(client, session, &password, TIMEOUT_MS);
    (session != 0).then_some((client, session))
}

/// Connects with a new session.
pub fn session(server: &mut SoloServer, shard: usize, entropy: [u8; 16]) -> SoloClient {
    connect(server, shard, 0, [0; 16], entropy)
        .expect("a new session is never refused")
        .0
}

/// Checks every shard's bounds and accounting. Call it after delivering client input.
pub fn check_bounds(server: &mut SoloServer) {
    server.shards.iter_mut().for_each(check_shard);
}

fn check_shard(shard: &mut Shard) {
    assert!(
        shard.submits().len() < SUBMITS_BYTES_MAX + (2 << 20),
        "the submit buffer exceeds its bound"
    );
    let mut unparsed = 0;
    let mut queued = 0;
    for conn in shard.conns() {
        unparsed += conn.unparsed() as u64;
        queued += conn.queued() as u64;
        assert!(
            conn.pending.len() <= PENDING_REQUESTS_MAX,
            "pending requests exceed their bound"
        );
        assert!(
            conn.output.frames.len() < 2 * OUTPUT_BYTES_MAX + REPLY_BYTES,
            "the output buffer exceeds its bound"
        );
    }
    let figures = shard.report();
    assert_eq!(
        (figures.unparsed_bytes, figures.queued_bytes),
        (unparsed, queued),
        "the shard's byte counts differ from its buffers"
    );
}
