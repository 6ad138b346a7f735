//! One shard with one client, whose sequencer the test plays.

use super::*;
use crate::handoff::lease::LeaseStart;
use crate::handoff::message::{
    FromSequencer, SequencerResponse, SessionParams, ToSequencer, next_record,
};
use crate::shard::{ConnectionCounts, ShardAction, ShardConfig};
use falconer_tree::TreeState;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::record::ConnectRequest;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};
use falconer_wire::zxid::Zxid;

/// The lease lasts 6 s, and the connection at most 9 s longer.
const TIMEOUT_MS: i32 = 18_000;

struct TestShard {
    shard: Shard,
    lease: Arc<ServerLease>,
    conn: ConnId,
    now_ms: u64,
    last_output_ms: u64,
    closed_ms: Option<u64>,
}

impl TestShard {
    fn new(local_sessions: bool) -> TestShard {
        let config = ShardConfig {
            is_standalone: false,
            local_sessions,
            ..ShardConfig::default()
        };
        let shared = crate::shard::ShardShared::default();
        let lease = shared.lease.clone();
        let mut shard = Shard::new(config, TreeState::new(false).publish(), shared);
        shard.on_leader_generation(0, true);

        let conn = connect(&mut shard, 0);
        attach(&mut shard, conn);

        TestShard {
            shard,
            lease,
            conn,
            now_ms: 0,
            last_output_ms: 0,
            closed_ms: None,
        }
    }

    fn send(&mut self, request: &Request<'_>) {
        let mut frame = Vec::new();
        request.encode_frame(1, &mut frame);
        self.shard.receive(self.conn, &frame);
    }

    /// Every 100 ms, `sequencer` runs and the client pings.
    fn run_until(&mut self, end_ms: u64, sequencer: impl Fn(&ServerLease, u64)) {
        while self.now_ms < end_ms && self.closed_ms.is_none() {
            self.now_ms += 100;
            sequencer(&self.lease, self.now_ms);
            self.shard.begin_iteration(self.now_ms * 1000);
            self.send(&Request::Ping);

            while let Some(action) = self.shard.next_action() {
                if action == ShardAction::Close(self.conn) {
                    self.closed_ms = Some(self.now_ms);
                }
                let output = self.shard.take_output(self.conn);
                if !output.is_empty() {
                    self.last_output_ms = self.now_ms;
                }
                self.shard.sent(self.conn, output);
            }
            self.shard.check_accounts();
        }
    }

    fn outcome(&self) -> (u64, Option<u64>) {
        (self.last_output_ms, self.closed_ms)
    }
}

fn connect(shard: &mut Shard, session: i64) -> ConnId {
    let peer = "127.0.0.1:9".parse().unwrap();
    let conn = shard
        .accept(peer, ConnectionCounts::default(), [1; 16])
        .unwrap();

    let mut frame = Vec::new();
    ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: 0,
        timeout_ms: TIMEOUT_MS,
        session,
        password: &[0; 16],
        read_only: None,
    }
    .encode(&mut frame);
    shard.receive(conn, &frame);
    conn
}

/// The sequencer completes the handshake.
fn attach(shard: &mut Shard, conn: ConnId) {
    let terms = SessionParams {
        timeout_ms: TIMEOUT_MS,
        password: [1; 16],
    };
    shard.on_sequencer_message(FromSequencer::Response {
        conn,
        sequence: 0,
        after: Zxid::ZERO,
        what: SequencerResponse::Attached { session: 7, terms },
    });
}

fn hangs(_: &ServerLease, _: u64) {}

fn is_cut_off(lease: &ServerLease, now_ms: u64) {
    lease.on_sequencer_ran(now_ms);
}

fn elects(lease: &ServerLease, now_ms: u64) {
    lease.on_sequencer_ran(now_ms);
    lease.on_election(now_ms);
}

fn renews(lease: &ServerLease, now_ms: u64) {
    lease.renew(LeaseStart(now_ms));
}

#[test]
fn a_client_moves_as_soon_as_its_server_is_cut_off_or_hangs() {
    for sequencer in [is_cut_off, hangs] {
        let mut test = TestShard::new(false);
        test.run_until(30_000, sequencer);
        assert_eq!(test.outcome(), (5900, Some(6000)));
    }
}

#[test]
fn a_client_waits_in_silence_for_the_end_of_an_election() {
    let mut test = TestShard::new(false);
    test.run_until(14_000, elects);
    assert_eq!(test.outcome(), (5900, None));
    assert_eq!(test.shard.wake_ms(), Some(14_100));

    test.run_until(14_100, renews);
    assert_eq!(test.outcome(), (14_100, None));
    assert_eq!(test.shard.wake_ms(), None);
}

#[test]
fn a_client_is_disconnected_half_a_timeout_before_its_session_can_expire() {
    let mut test = TestShard::new(false);
    test.run_until(30_000, elects);
    assert_eq!(test.outcome(), (5900, Some(15_000)));
}

#[test]
fn a_paused_server_gets_time_to_renew() {
    let after_pause = |pause_ms, sequencer: fn(&ServerLease, u64)| {
        let mut test = TestShard::new(false);
        test.run_until(100, hangs);
        test.now_ms = pause_ms;
        test.run_until(pause_ms + 500, hangs);
        test.run_until(30_000, sequencer);
        test.outcome()
    };
    assert_eq!(after_pause(7000, renews), (30_000, None));
    assert_eq!(after_pause(7000, hangs), (100, Some(12_100)));
    assert_eq!(after_pause(15_000, renews), (100, Some(15_100)));
}

#[test]
fn a_silent_shard_refuses_new_connections() {
    let mut test = TestShard::new(false);
    test.run_until(7000, elects);
    let conn = connect(&mut test.shard, 0);
    assert_eq!(test.shard.next_action(), Some(ShardAction::Close(conn)));
}

#[test]
fn closing_a_silent_connection_sends_nothing() {
    let mut test = TestShard::new(false);
    test.run_until(7000, elects);
    test.shard.evict();
    assert!(!test.shard.has_output(test.conn));
    assert!(test.shard.take_last_output(test.conn).is_empty());
}

#[test]
fn a_local_session_needs_no_lease_while_the_sequencer_runs() {
    let mut test = TestShard::new(true);
    test.run_until(30_000, is_cut_off);
    assert_eq!(test.outcome(), (30_000, None));

    test.run_until(60_000, hangs);
    assert_eq!(test.closed_ms, Some(35_000));
}

#[test]
fn pings_keep_a_local_session_connected_while_its_request_waits_for_a_quorum() {
    let mut test = TestShard::new(true);
    test.run_until(1000, is_cut_off);
    test.send(&Request::Sync { path: "/".into() });
    test.run_until(3000, is_cut_off);
    assert_eq!(test.outcome(), (1000, None), "a short wait keeps the order");

    test.run_until(30_000, is_cut_off);
    assert_eq!(test.outcome(), (30_000, None));
}

#[test]
fn a_local_session_with_an_upgrade_in_flight_waits_as_long_as_it_may() {
    let mut test = TestShard::new(true);
    test.run_until(1000, is_cut_off);
    test.send(&Request::Create(CreateRequest {
        path: "/e".into(),
        data: None,
        acl: OPEN_ACL,
        mode: CreateMode::Ephemeral,
    }));
    test.run_until(30_000, is_cut_off);
    assert_eq!(test.outcome(), (1000, Some(15_000)));
}

#[test]
fn a_local_session_is_resumed_without_a_lease() {
    let mut test = TestShard::new(true);
    test.run_until(20_000, is_cut_off);
    test.shard.closed(test.conn);
    let new = connect(&mut test.shard, 0);
    assert_eq!(test.shard.next_action(), Some(ShardAction::Close(new)));
    test.shard.closed(new);

    test.conn = connect(&mut test.shard, 7);
    test.run_until(20_500, is_cut_off);
    assert_eq!(test.outcome(), (20_000, None));

    attach(&mut test.shard, test.conn);
    test.run_until(21_000, is_cut_off);
    assert_eq!(test.outcome(), (21_000, None));
}

/// The server may still have links to a quorum, and the session may be a global one.
#[test]
fn a_handshake_is_held_only_briefly_without_a_lease() {
    let mut test = TestShard::new(true);
    test.run_until(5000, is_cut_off);
    test.shard.closed(test.conn);
    test.conn = connect(&mut test.shard, 8);

    for now_ms in (5100..=9000).step_by(100) {
        test.run_until(now_ms, is_cut_off);
        test.shard.tick();
    }
    assert_eq!(test.outcome(), (5000, Some(6100)));
}

/// The leader takes a second report as proof that the client has used the connection.
#[test]
fn an_abandoned_handshake_is_reported_once() {
    let mut test = TestShard::new(false);
    test.shard.evict();
    test.shard.tick();
    test.shard.closed(test.conn);

    let mut records = &test.shard.submits()[..];
    let mut touches = 0;
    while let Some((record, rest)) = next_record(records) {
        touches += usize::from(ToSequencer::decode(record) == ToSequencer::Touch { session: 7 });
        records = rest;
    }
    assert_eq!(touches, 1);
}
