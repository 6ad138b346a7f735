//! One ensemble member, with one shard and one client, whose peers send arbitrary messages chosen
//! by the input.
//!
//! The sequencer and the shard are the production code, and the log is an in-memory list. The
//! harness behaves like a correct event loop, so only the peers are faulty. A closed link reopens
//! immediately. Peers sometimes respond correctly, so that scripts reach deep states.

use falconer_core::conn_id::ConnId;
use falconer_core::handoff::message::{ToSequencer, next_record};
use falconer_core::sequencer::{PeerMessage, Sequencer, SequencerConfig, SequencerEffect};
use falconer_core::shard::ShardShared;
use falconer_core::shard::{ConnectionCounts, Shard, ShardAction, ShardConfig};
use falconer_log::EpochPromise;
use falconer_log::snapshot::SnapshotPointer;
use falconer_sim::faulty_peer::{self, ProtocolFacts};
use falconer_solo::InlineTree;
use falconer_tree::snapshot::{SnapshotEncoder, SnapshotLoader};
use falconer_tree::{TreeState, TreeView};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, BatchBuilder, LogPosition};
use falconer_wire::create_mode::CreateMode;
use falconer_wire::link_version;
use falconer_wire::raw_batch::RawBatch;
use falconer_wire::record::ConnectRequest;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};
use falconer_wire::txn::{Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use falconer_zab::message::{Decode, Encode, SyncMode, ZabMessage, frame_len};
use falconer_zab::quorum::Ensemble;
use falconer_zab::{RoleStatus, ZabCompletion, ZabConfig, ZabEffect, ZabStartState};
use std::collections::VecDeque;
use std::sync::Arc;

/// The id of the server under test. The last of its peers, `OTHERS`, is an observer.
const ME: u16 = 2;
const OTHERS: [u16; 3] = [1, 3, 4];
const CLUSTER: u128 = 7;
const WALL_MS: i64 = 1_000_000;
/// Maximum number of steps in one script.
const STEPS_MAX: usize = 600;
/// Number of recent values of each kind that the peers remember.
const REMEMBERED: usize = 16;

/// The server under test, with its simulated log, client and peers.
pub struct Member {
    state: InlineTree,
    shard: Shard,
    sequencer: Sequencer,
    client: Option<ConnId>,
    requests: u32,
    /// All appended batches. `writing` has the positions of those that are not yet durable.
    log: Vec<Arc<Batch>>,
    writing: VecDeque<LogPosition>,
    promises: VecDeque<EpochPromise>,
    snapshot: Option<SnapshotPointer>,
    published: LogPosition,
    known: ProtocolFacts,
    /// Responses that correct peers would send, each with the id of its sender.
    honest: VecDeque<(u16, Vec<u8>)>,
    now_ms: u64,
}

impl Default for Member {
    fn default() -> Member {
        let ensemble = Ensemble::majority(1..=3, [4]);
        let config = SequencerConfig {
            zab: ZabConfig::new(ME, ensemble),
            ..SequencerConfig::alone(ME, 1)
        };
        let shard_config = ShardConfig {
            server: ME,
            is_standalone: false,
            ..ShardConfig::default()
        };
        let state = InlineTree::new(TreeState::new(true), 1, ME);
        let shared = ShardShared::default();
        let lease = shared.lease.clone();
        let mut member = Member {
            shard: Shard::new(shard_config, state.view().clone(), shared),
            state,
            sequencer: Sequencer::new(config, ZabStartState::fresh(CLUSTER), lease, 0),
            client: None,
            requests: 0,
            log: Vec::new(),
            writing: VecDeque::new(),
            promises: VecDeque::new(),
            snapshot: None,
            published: LogPosition::default(),
            known: ProtocolFacts {
                cluster: CLUSTER,
                ..ProtocolFacts::default()
            },
            honest: VecDeque::new(),
            now_ms: 0,
        };
        for peer in OTHERS {
            member.sequencer.peer_up(peer, link_version::CURRENT, 0);
        }
        member
    }
}

fn remember<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
    if list.len() > REMEMBERED {
        list.remove(0);
    }
}

/// Returns the responses to `message` of a correct peer that has no history or has just become
/// leader.
fn honest_answers(message: ZabMessage<'_>) -> Vec<Vec<u8>> {
    let last = LogPosition::default();
    let member = true;
    let granted = true;
    let answers = match message {
        ZabMessage::PreVote { round, .. } => {
            vec![ZabMessage::PreVoteReply {
                round,
                granted,
                member,
                bootstraps: false,
                cluster: CLUSTER,
                promised: 0,
                last,
            }]
        }
        ZabMessage::NewEpoch { epoch, .. } => {
            vec![ZabMessage::AckEpoch {
                epoch,
                attempt: 1,
                granted,
                member,
                disk_id: 1,
                promised: epoch,
                table: vec![last],
            }]
        }
        ZabMessage::AckEpoch {
            epoch,
            attempt,
            granted: true,
            table,
            ..
        } => {
            let first = Zxid::begin(epoch);
            let mut builder = BatchBuilder::default();
            let op = Op::NewEpoch { leader: 1 };
            builder
                .push(&Txn {
                    zxid: first,
                    time_ms: 0,
                    session: 0,
                    origin: Origin::default(),
                    op,
                })
                .expect("the record fits");
            let after = table.last().expect("the epoch table is not empty").chain;
            let batch = builder.close(CLUSTER, Zxid::ZERO, after, AlignedBuf::with_capacity(0));
            let batch = Some(RawBatch::copy_of(batch.bytes()));
            vec![
                ZabMessage::SyncStart {
                    epoch,
                    attempt,
                    sync: SyncMode::Diff,
                },
                ZabMessage::Append {
                    epoch,
                    committed: first,
                    round: 1,
                    batch,
                },
            ]
        }
        ZabMessage::Append {
            epoch,
            round,
            batch,
            ..
        } => {
            let upto = batch
                .and_then(|batch| batch.check().ok())
                .map_or(last, |batch| batch.position());
            vec![ZabMessage::Ack {
                epoch,
                upto,
                round,
                full: false,
            }]
        }
        _ => Vec::new(),
    };
    let encoded = |message: ZabMessage<'_>| {
        let mut frame = Vec::new();
        message.encode(&mut frame);
        frame
    };
    answers.into_iter().map(encoded).collect()
}

fn copy(batch: &Batch) -> Batch {
    RawBatch::copy_of(batch.bytes())
        .check()
        .expect("a copy of a valid batch is valid")
}

impl Member {
    /// Runs a script. `choose(n)` returns the next choice, which is less than `n`, or `None` at the
    /// end of the script.
    pub fn live(&mut self, mut choose: impl FnMut(usize) -> Option<usize>) {
        for _ in 0..STEPS_MAX {
            let Some(step) = choose(18) else { return };
            match step {
                0 => self.advance_time(choose(256).unwrap_or(0) as u64 * 2),
                1 => self.advance_time(20),
                2..=4 => self.complete_disk_writes(),
                5 => self.reset_link(OTHERS[choose(OTHERS.len()).unwrap_or(0)]),
                6 => self.send_client_request(),
                7 => self.cut_snapshot(),
                8..=11 => {
                    if let Some((peer, answer)) = self.honest.pop_front() {
                        self.on_peer_bytes(peer, &answer);
                    }
                }
                16.. => {
                    if let (RoleStatus::Following { leader, .. }, Some(last)) =
                        (self.sequencer.zab().role_status(), self.log.last())
                    {
                        let frame =
                            faulty_peer::invent_history(&self.known, last.position(), &mut |n| {
                                choose(n).unwrap_or(0)
                            });
                        self.on_peer_bytes(leader, &frame);
                    }
                }
                _ => {
                    let peer = OTHERS[choose(OTHERS.len()).unwrap_or(0)];
                    let frame = faulty_peer::invent(&self.known, &mut |n| choose(n).unwrap_or(0));
                    self.on_peer_bytes(peer, &frame);
                }
            }
        }
    }

    /// Returns the server's role and whether it has applied anything. Shows how far a script has
    /// progressed.
    pub fn role_status(&self) -> (RoleStatus, bool) {
        (
            self.sequencer.zab().role_status(),
            self.published.zxid > Zxid::ZERO,
        )
    }

    /// Returns the tree, after checking that it passes a scrub and that a snapshot of it loads with
    /// the same digest.
    pub fn checked_tree(&mut self) -> Arc<TreeView> {
        let view = self.state.view().clone();
        let mut records = Vec::new();
        let mut loader = SnapshotLoader::new(true);
        assert_eq!(view.scrub(), Ok(()));
        SnapshotEncoder::new(view.clone()).write(usize::MAX, &mut records);
        loader.push(&records);
        assert_eq!(
            loader.finish().expect("a written snapshot loads").digest(),
            view.digest()
        );
        view
    }

    fn wall_ms(&self) -> i64 {
        WALL_MS + self.now_ms as i64
    }

    /// Delivers bytes from a peer, and closes the link if they are malformed.
    fn on_peer_bytes(&mut self, peer: u16, bytes: &[u8]) {
        if self.deliver_frames(peer, bytes).is_none() {
            self.reset_link(peer);
        }
        self.turn();
    }

    /// Passes each frame to the sequencer. Returns `None` at the first malformed one.
    fn deliver_frames(&mut self, peer: u16, mut bytes: &[u8]) -> Option<()> {
        let wall_ms = self.wall_ms();
        while !bytes.is_empty() {
            let (frame, rest) = bytes.split_at(frame_len(bytes).ok()??);
            self.sequencer.peer_frame(
                peer,
                &frame[4..],
                None,
                self.state.view(),
                self.now_ms,
                wall_ms,
            )?;
            bytes = rest;
        }
        Some(())
    }

    /// Closes the link to `peer` and reopens it immediately. A peer that cannot read the ensemble's
    /// version would fail the handshake.
    fn reset_link(&mut self, peer: u16) {
        self.sequencer.peer_down(peer, self.now_ms);
        self.sequencer
            .peer_up(peer, link_version::CURRENT, self.now_ms);
    }

    fn advance_time(&mut self, ms: u64) {
        self.now_ms += ms;
        self.shard.begin_iteration(self.now_ms);
        self.shard.tick();
        let wall_ms = self.wall_ms();
        self.state.tick(&mut self.sequencer, self.now_ms, wall_ms);
        self.turn();
    }

    /// Completes all pending disk writes.
    fn complete_disk_writes(&mut self) {
        while let Some(promise) = self.promises.pop_front() {
            self.sequencer
                .complete(ZabCompletion::Promised(promise), self.now_ms);
            self.turn();
        }
        while let Some(position) = self.writing.pop_front() {
            self.sequencer.on_durable(position, self.now_ms);
            self.turn();
        }
    }

    /// Reports a snapshot at the applied position.
    fn cut_snapshot(&mut self) {
        if self.published.zxid > Zxid::ZERO && self.writing.is_empty() {
            self.snapshot = Some(SnapshotPointer {
                position: self.published,
                bytes: 900,
                digest: 1,
            });
            self.sequencer
                .on_log_retained(LogPosition::default(), self.snapshot);
        }
    }

    /// Connects the client, or sends a write if it is already connected.
    fn send_client_request(&mut self) {
        let mut frame = Vec::new();
        let client = match self.client {
            Some(client) => {
                let path = format!("/{}", self.requests);
                let create = CreateRequest {
                    path: path.into(),
                    data: None,
                    acl: OPEN_ACL,
                    mode: CreateMode::Persistent,
                };
                Request::Create(create).encode_frame(self.requests as i32, &mut frame);
                client
            }
            None => {
                let request = ConnectRequest {
                    protocol_version: 0,
                    last_zxid_seen: 0,
                    timeout_ms: 4000,
                    session: 0,
                    password: &[0; 16],
                    read_only: None,
                };
                request.encode(&mut frame);
                let peer = "127.0.0.1:5000".parse().expect("an address");
                self.shard
                    .accept(peer, ConnectionCounts::default(), [1; 16])
                    .expect("no limit is set")
            }
        };
        self.client = Some(client);
        self.requests += 1;
        self.shard.receive(client, &frame);
        self.turn();
    }

    fn turn(&mut self) {
        for _ in 0..4 {
            self.serve_client();
            let now_ms = self.now_ms;
            let wall_ms = self.wall_ms();
            self.state.report_to(&mut self.sequencer, now_ms, wall_ms);
            self.take_submits();
            self.effects();
            self.state
                .execute(&mut self.sequencer, self.writing.is_empty());
            while self.writing.is_empty()
                && let Some(batch) = self.sequencer.next_batch()
            {
                let batch = Arc::new(batch);
                self.log.push(batch.clone());
                self.writing.push_back(batch.position());
                self.sequencer.on_appended(batch, now_ms);
                self.effects();
            }
            self.sequencer.flush(now_ms);
            self.effects();
        }
    }

    fn take_submits(&mut self) {
        let submits = std::mem::take(self.shard.submits());
        let mut rest = &submits[..];
        while let Some((record, behind)) = next_record(rest) {
            let up = ToSequencer::decode(record);
            if let ToSequencer::Submit(submit) = up {
                let origin = Origin {
                    conn: submit.conn.0,
                    sequence: submit.sequence,
                    boot: 1,
                    server: ME,
                    shard: 0,
                };
                remember(&mut self.known.origins, origin);
            }
            let wall_ms = self.wall_ms();
            self.sequencer
                .on_shard_message(0, &up, self.state.view(), self.now_ms, wall_ms);
            rest = behind;
        }
    }

    fn serve_client(&mut self) {
        while let Some(action) = self.shard.next_action() {
            let (ShardAction::Flush(conn) | ShardAction::Close(conn)) = action else {
                continue;
            };
            let bytes = self.shard.take_output(conn);
            self.shard.sent(conn, bytes);
            if matches!(action, ShardAction::Close(_)) {
                self.shard.closed(conn);
                self.client = None;
            }
        }
    }

    fn effects(&mut self) {
        while let Some(effect) = self.sequencer.next_effect() {
            self.effect(effect);
        }
    }

    fn effect(&mut self, effect: SequencerEffect) {
        match effect {
            SequencerEffect::Publish(batch) => {
                self.published = batch.position();
                self.shard.apply(&Arc::new(self.state.commit(batch)));
            }
            SequencerEffect::ToShard { message, .. } => self.shard.on_sequencer_message(message),
            SequencerEffect::Members(_) => {}
            SequencerEffect::Replication(effect) => self.replicate(effect),
        }
    }

    fn replicate(&mut self, effect: ZabEffect) {
        let now_ms = self.now_ms;
        match effect {
            ZabEffect::Send { peer, message } => {
                let frame = message.to_frame();
                let decoded = PeerMessage::decode(&frame[4..], None);
                let PeerMessage::Zab(message) = decoded.expect("the server sends valid frames")
                else {
                    return;
                };
                self.record_outgoing(&frame);
                let answers = honest_answers(message);
                self.honest
                    .extend(answers.into_iter().map(|answer| (peer, answer)));
                self.honest
                    .drain(..self.honest.len().saturating_sub(REMEMBERED));
            }
            ZabEffect::Disconnect { peer, .. } => self.reset_link(peer),
            ZabEffect::Promise(promise) => self.promises.push_back(promise),
            ZabEffect::Truncate(to) => {
                assert!(
                    to == LogPosition::default()
                        || self.log.iter().any(|batch| batch.position() == to),
                    "truncation inside a batch"
                );
                assert!(
                    to.zxid >= self.published.zxid,
                    "truncation of an applied batch"
                );
                self.log.retain(|batch| batch.position().zxid <= to.zxid);
                self.writing.clear();
            }
            ZabEffect::ReadBatches { after, token } => {
                let batches = self
                    .log
                    .iter()
                    .filter(|batch| batch.position().zxid > after.zxid)
                    .map(|batch| copy(batch));
                self.sequencer.complete(
                    ZabCompletion::BatchesRead {
                        token,
                        batches: Some(batches.collect()),
                    },
                    now_ms,
                );
            }
            ZabEffect::ReadSnapshot {
                peer,
                pointer,
                offset,
            } => {
                let bytes = vec![1; 300.min(pointer.bytes - offset) as usize];
                self.sequencer.complete(
                    ZabCompletion::SnapshotRead {
                        peer,
                        pointer,
                        offset,
                        bytes: Some(bytes),
                    },
                    now_ms,
                );
            }
            // A completed snapshot always fails verification.
            ZabEffect::WriteSnapshot {
                pointer,
                offset,
                bytes,
                last,
            } => {
                let end = (!last).then_some(offset + bytes.len() as u64);
                let completion = match end {
                    Some(end) => ZabCompletion::SnapshotWritten { pointer, end },
                    None => ZabCompletion::SnapshotFailed,
                };
                self.sequencer.complete(completion, now_ms);
            }
            // A real server would restart with an empty directory after `Quarantine`.
            ZabEffect::Quarantine | ZabEffect::StoreWatermarks(_) => {}
            ZabEffect::FindRepairBatch { peer, missing } => self.sequencer.complete(
                ZabCompletion::RepairBatchFound {
                    peer,
                    missing,
                    batch: None,
                },
                now_ms,
            ),
            ZabEffect::WriteRepairBatches { .. } => unreachable!("the log is never corrupt"),
        }
    }

    /// Records values from an outgoing message, so that the peers can use them in plausible
    /// messages.
    fn record_outgoing(&mut self, frame: &[u8]) {
        let known = &mut self.known;
        match ZabMessage::decode(&frame[4..]).expect("the server sends valid messages") {
            ZabMessage::PreVote { round, last, .. } => {
                remember(&mut known.numbers, round);
                remember(&mut known.positions, last);
            }
            ZabMessage::NewEpoch { epoch, last, .. } => {
                known.epoch = epoch;
                remember(&mut known.positions, last);
            }
            ZabMessage::AckEpoch {
                attempt,
                promised,
                table,
                ..
            } => {
                known.epoch = promised;
                remember(&mut known.numbers, attempt);
                for position in table {
                    remember(&mut known.positions, position);
                }
            }
            ZabMessage::Append { round, batch, .. } => {
                remember(&mut known.numbers, round);
                if let Some(b) = batch.and_then(|batch| batch.check().ok()) {
                    remember(&mut known.positions, b.position());
                }
            }
            ZabMessage::Ack { upto, round, .. } => {
                remember(&mut known.numbers, round);
                remember(&mut known.positions, upto);
            }
            _ => {}
        }
    }
}
