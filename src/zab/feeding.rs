//! Giving other servers what they lack: the rest of the log, from memory or from its files, or a snapshot, and then every batch as it
//! comes. A leader does so for everybody; a follower for observers that take their batches from it (`relay`). A slow one never slows the rest:
//! beyond a window it is fed from the log. Refuses to decide what is committed, and to count anybody.

use super::election::Vote;
use super::message::{Message, Outgoing, Sync};
use super::pace::Pace;
use super::plan::{Plan, plan};
use super::{Effect, Role, Zab};
use crate::log::snapshot::SnapshotPointer;
use crate::mutant;
use crate::wire::batch::{Batch, Position};
use crate::wire::zxid::Zxid;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

pub(super) enum Stage {
    /// Gets everything after `cursor`.
    Live,
    /// Fetches this snapshot.
    Snapshot(SnapshotPointer),
    /// Follows this leader, and this other server gives it its batches.
    Elsewhere(u16),
}

/// A server that follows us, as we know it.
pub(super) struct Learner {
    /// Its acknowledgements count.
    pub counts: bool,
    /// Of its disk.
    pub incarnation: u128,
    /// A record that admits it was proposed.
    pub admission_proposed: bool,
    /// Its name for this try to follow.
    attempt: u64,
    pub stage: Stage,
    /// The last batch sent.
    cursor: Position,
    /// The last batch it has on its medium, of those that it has from us or that we share.
    pub acked: Zxid,
    /// Sent and not acknowledged: zxid and bytes.
    in_flight: VecDeque<(Zxid, usize)>,
    in_flight_bytes: usize,
    /// A read from the log is under way for it, by this token.
    feeding: Option<u64>,
    /// While it keeps up, losing another server costs no time.
    pace: Pace,
    /// A part of the snapshot is being read for it: it wants the next one when it has this one.
    reading: bool,
    pub round: u64,
    pub heard_ms: u64,
    /// When it confirmed something, or had nothing to confirm.
    progress_ms: u64,
    /// The commit that it was last told; of one that is fed elsewhere, our last batch when it was heard.
    told: Zxid,
    /// Its disk has no room for growth.
    pub full: bool,
}

/// What goes out with every batch, and who gets them.
pub(super) struct Feeding<'a> {
    pub epoch: u32,
    pub round: u64,
    pub learners: &'a mut BTreeMap<u16, Learner>,
}

impl Role {
    /// Of a leader, or of a follower that feeds observers.
    pub fn feeding(&mut self) -> Option<Feeding<'_>> {
        match self {
            Role::Leader(leader) => Some(Feeding { epoch: leader.epoch, round: leader.round, learners: &mut leader.learners }),
            Role::Follower(follower) => Some(Feeding { epoch: follower.epoch, round: follower.round, learners: &mut follower.behind }),
            Role::Looking(_) | Role::Candidate(_) | Role::Mending(_) => None,
        }
    }
}

impl Zab {
    fn learner(&mut self, peer: u16, epoch: u32) -> Option<&mut Learner> {
        self.role.feeding().filter(|feeding| feeding.epoch == epoch)?.learners.get_mut(&peer)
    }

    /// Who confirms nothing of what it was sent starts over. One without room would not get further by that, and one that fetches
    /// a snapshot does so at its own pace.
    pub(super) fn drop_stuck_learners(&mut self) {
        let (now_ms, join_ms, ack_ms) = (self.now_ms, self.config.join_stall_ms, self.config.ack_stall_ms);
        let Some(Feeding { epoch, learners, .. }) = self.role.feeding() else { return };
        let first = Zxid::begin(epoch);
        for (peer, learner) in learners {
            let stall_ms = if learner.acked >= first { ack_ms } else { join_ms };
            if learner.in_flight.is_empty() || learner.full || matches!(learner.stage, Stage::Snapshot(_)) {
                learner.progress_ms = now_ms;
            } else if now_ms >= learner.progress_ms + stall_ms {
                crate::mark!("a follower that confirms nothing starts over");
                learner.progress_ms = now_ms;
                self.effects.push_back(Effect::Disconnect { peer: *peer, why: "it confirms nothing of what it is sent" });
            }
        }
    }

    /// A server has promised our epoch and says what it has.
    pub(super) fn start_sync(&mut self, peer: u16, vote: &Vote) {
        let Vote { attempt, table, .. } = vote;
        if peer == self.me() {
            return;
        }
        let last = *table.last().expect("a table has an entry: decoding checks it");
        let Some(Feeding { epoch, .. }) = self.role.feeding() else { return };
        // Somebody else has fed it in this epoch, and was faster than our own leader. We get there.
        let is_ahead = last.zxid > self.appended().zxid && last.zxid.epoch() == epoch && !matches!(self.role, Role::Leader(_));
        let plan = if is_ahead && !mutant!(CutsWhoIsAhead) { Plan::Diff } else { plan(&self.positions, table) };
        let (sync, cursor) = match plan {
            Plan::Diff => (Sync::Diff, last),
            Plan::Trunc(to) => (Sync::Trunc(to), to),
            Plan::Snap => (Sync::Diff, Position::default()),
        };
        let learner = Learner::new(vote, Stage::Live, cursor, self.committed, self.now_ms);
        self.want_beat();
        let Some(feeding) = self.role.feeding() else { return };
        feeding.learners.insert(peer, learner);
        match plan {
            Plan::Diff => crate::mark!("sync by diff"),
            Plan::Trunc(_) => crate::mark!("sync by truncation"),
            Plan::Snap => return self.start_snapshot(peer),
        }
        self.send(peer, &Message::SyncStart { epoch, attempt: *attempt, sync });
        if !vote.member {
            self.send_watermarks(peer);
        }
        self.pump(peer);
    }

    pub(super) fn need_snapshot(&mut self, peer: u16, epoch: u32) {
        if self.learner(peer, epoch).is_some() {
            self.start_snapshot(peer);
        }
    }

    /// The server fetches our newest snapshot, piece by piece, at its own pace.
    fn start_snapshot(&mut self, peer: u16) {
        let Some(pointer) = self.snapshot else {
            // Our log reaches back to the beginning, so whatever differs is not ours: only its operator can tell.
            tracing::error!("server {peer} has a history that is not ours; it needs a new, empty data directory");
            self.forget_learner(peer);
            return self.hang_up(peer, "its history is not ours");
        };
        crate::mark!("sync by snapshot");
        let Some(Feeding { epoch, learners, .. }) = self.role.feeding() else { return };
        let Some(learner) = learners.get_mut(&peer) else { return };
        learner.stage = Stage::Snapshot(pointer);
        (learner.feeding, learner.reading) = (None, false);
        // The record that admits it may be one of those that it does not get any more.
        learner.admission_proposed = false;
        learner.in_flight.clear();
        learner.in_flight_bytes = 0;
        let attempt = learner.attempt;
        self.send(peer, &Message::SyncStart { epoch, attempt, sync: Sync::Snap(pointer) });
        self.send_watermarks(peer);
    }

    pub(super) fn snapshot_wanted(&mut self, peer: u16, epoch: u32, zxid: Zxid, offset: u64) {
        let Some(learner) = self.learner(peer, epoch) else { return };
        match learner.stage {
            Stage::Snapshot(pointer) if pointer.position.zxid == zxid && offset < pointer.bytes => {
                if !std::mem::replace(&mut learner.reading, true) {
                    self.effects.push_back(Effect::ReadSnapshot { peer, pointer, offset });
                }
            }
            _ => self.start_snapshot(peer),
        }
    }

    /// The part of our snapshot that [`Effect::ReadSnapshot`] asked for; None: the file is gone.
    pub fn snapshot_read(&mut self, peer: u16, pointer: SnapshotPointer, offset: u64, bytes: Option<&[u8]>) {
        let Some(Feeding { epoch, learners, .. }) = self.role.feeding() else { return };
        let fetches = |l: &&mut Learner| matches!(l.stage, Stage::Snapshot(p) if p == pointer);
        let Some(learner) = learners.get_mut(&peer).filter(fetches) else { return };
        learner.reading = false;
        match bytes {
            Some(bytes) => self.send(peer, &Message::SnapshotChunk { epoch, zxid: pointer.position.zxid, offset, bytes }),
            None if self.snapshot == Some(pointer) => self.hang_up(peer, "our snapshot cannot be read"),
            None => self.start_snapshot(peer),
        }
    }

    // ---- batches on their way

    pub(super) fn pump_all(&mut self) {
        let Some(feeding) = self.role.feeding() else { return };
        for peer in feeding.learners.keys().copied().collect::<Vec<_>>() {
            self.pump(peer);
        }
    }

    /// Sends what the follower may have and its window takes.
    pub(super) fn pump(&mut self, peer: u16) {
        let (limit, committed, window_bytes) = (self.send_limit(peer), self.committed, self.config.peer_window_bytes);
        let Some(Feeding { epoch, round, learners }) = self.role.feeding() else { return };
        let Some(learner) = learners.get_mut(&peer).filter(|l| matches!(l.stage, Stage::Live)) else { return };
        while learner.cursor.zxid < limit && learner.in_flight_bytes < window_bytes && learner.feeding.is_none() {
            let next = self.recent.partition_point(|b| b.position().zxid <= learner.cursor.zxid);
            match self.recent.get(next).filter(|b| mutant!(SendsWithHole) || b.header().prev_chain == learner.cursor.chain) {
                Some(batch) if batch.position().zxid > limit => return,
                Some(batch) => {
                    let message = learner.send(epoch, committed, round, batch.clone());
                    self.effects.push_back(Effect::Send { peer, message });
                }
                None => {
                    crate::mark!("a follower is fed from the log");
                    self.next_token += 1;
                    learner.feeding = Some(self.next_token);
                    self.effects.push_back(Effect::Feed { after: learner.cursor, token: self.next_token });
                }
            }
        }
    }

    /// Observers see only what is committed, whoever feeds them.
    fn send_limit(&self, peer: u16) -> Zxid {
        let votes = self.electorate.is_voter(peer) && matches!(self.role, Role::Leader(_));
        if votes || mutant!(ObserversGetUncommitted) { self.appended().zxid } else { self.committed.min(self.appended().zxid) }
    }

    /// News of commits, for who has not heard of them with a batch, and a heartbeat, for all.
    pub(super) fn tell_learners(&mut self, beat: bool) {
        let committed = self.committed;
        let Some(Feeding { epoch, round, learners }) = self.role.feeding() else { return };
        let mut concerned = BTreeSet::new();
        for (peer, learner) in learners.iter_mut().filter(|(_, l)| !l.is_fed_elsewhere() && (beat || l.told < committed)) {
            learner.told = committed;
            concerned.insert(*peer);
        }
        if !concerned.is_empty() {
            self.broadcast(&Message::Append { epoch, committed, round, batch: None }, |peer| concerned.contains(&peer));
        }
    }

    /// Batches from the log for a peer; None: the log does not reach back so far any more.
    pub fn fed(&mut self, token: u64, batches: Option<Vec<Batch>>, now_ms: u64) {
        self.now_ms = now_ms;
        let Some(Feeding { learners, .. }) = self.role.feeding() else { return };
        let Some(peer) = learners.iter().find(|(_, l)| l.feeding == Some(token)).map(|(peer, _)| *peer) else { return };
        let limit = self.send_limit(peer);
        let committed = self.committed;
        let Some(Feeding { epoch, round, learners }) = self.role.feeding() else { return };
        let Some(learner) = learners.get_mut(&peer) else { return };
        learner.feeding = None;
        let Some(batches) = batches.filter(|b| !b.is_empty()) else { return self.start_snapshot(peer) };
        for batch in batches {
            assert_eq!(batch.header().prev_chain, learner.cursor.chain, "the log is read on from where the peer is");
            if batch.position().zxid > limit {
                break;
            }
            let message = learner.send(epoch, committed, round, Arc::new(batch));
            self.effects.push_back(Effect::Send { peer, message });
        }
        self.pump(peer);
    }

    /// What a server has on its medium, as it says.
    pub(super) fn ack(&mut self, peer: u16, epoch: u32, upto: Position, round: u64, full: bool) {
        let (now_ms, known, base, committed) = (self.now_ms, self.positions.has(upto), self.positions.base(), self.committed);
        let (appended, leads) = (self.appended().zxid, matches!(self.role, Role::Leader(_)));
        let timeout_ms = self.config.election_timeout_ms;
        let Some(feeding) = self.role.feeding().filter(|feeding| feeding.epoch == epoch) else { return };
        // Who feeds observers may have heard less than the one who did so before.
        if leads && round > feeding.round {
            return self.hang_up(peer, "it answers a heartbeat that was not sent");
        }
        let Some(learner) = feeding.learners.get_mut(&peer) else { return };
        learner.heard_ms = now_ms;
        learner.round = learner.round.max(round);
        learner.full = full;
        if upto.zxid == Zxid::ZERO {
            return self.pump(peer); // it has nothing of ours yet
        }
        match learner.stage {
            Stage::Snapshot(pointer) if pointer.position == upto => {
                learner.stage = Stage::Live;
                learner.cursor = upto;
            }
            Stage::Snapshot(_) => return,
            Stage::Live if !known && upto.zxid > base.zxid && (leads || upto.zxid <= appended) => {
                tracing::error!("server {peer} acknowledges {} of a history that is not ours", upto.zxid);
                self.forget_learner(peer);
                return self.hang_up(peer, "it acknowledges what we never sent");
            }
            Stage::Live => {}
            Stage::Elsewhere(_) if !known => return,
            Stage::Elsewhere(_) => learner.told = appended,
        }
        if upto.zxid > learner.acked {
            learner.progress_ms = now_ms;
        }
        learner.acknowledge(upto.zxid);
        learner.pace.acknowledged(upto.zxid, committed, now_ms, timeout_ms);
        self.advance_commit();
        self.pump(peer);
    }
}

/// A server that follows this leader, or takes its batches from this follower, for operators.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LearnerFigures {
    pub server: u16,
    /// Of the ensemble's voters; and whether its acknowledgements count if it is one: not those of one that has lost its disk.
    pub is_voter: bool,
    pub counts: bool,
    /// It has our (e,0) on its medium, and has caught up.
    pub synced: bool,
    /// Transactions it has not confirmed, as far as they are of this epoch.
    pub behind_txns: u64,
    /// Bytes sent to it and not confirmed.
    pub in_flight_bytes: u64,
    /// Who gives it its batches, if that is another server; 0: this one does.
    pub fed_by: u16,
}

impl Zab {
    /// Who follows this leader; of another server, the observers that it feeds.
    pub fn learners(&self) -> Vec<LearnerFigures> {
        let (epoch, learners) = match &self.role {
            Role::Leader(leader) => (leader.epoch, &leader.learners),
            Role::Follower(follower) => (follower.epoch, &follower.behind),
            Role::Looking(_) | Role::Candidate(_) | Role::Mending(_) => return Vec::new(),
        };
        let (first, last) = (Zxid::begin(epoch), self.appended().zxid);
        let figures = |(server, learner): (&u16, &Learner)| {
            let (last, fed_by) = if let Stage::Elsewhere(fed_by) = learner.stage { (learner.told, fed_by) } else { (last, 0) };
            LearnerFigures {
                server: *server,
                is_voter: self.electorate.is_voter(*server),
                counts: learner.counts,
                synced: learner.is_in_step()
                    && learner.acked >= first
                    && learner.pace.keeps_up(self.now_ms, self.config.election_timeout_ms),
                behind_txns: last.since(learner.acked.max(first)).unwrap_or(0),
                in_flight_bytes: learner.in_flight_bytes as u64,
                fed_by,
            }
        };
        learners.iter().map(figures).collect()
    }
}

impl Learner {
    fn new(vote: &Vote, stage: Stage, cursor: Position, committed: Zxid, now_ms: u64) -> Learner {
        Learner {
            counts: vote.member,
            incarnation: vote.incarnation,
            admission_proposed: false,
            attempt: vote.attempt,
            stage,
            cursor,
            acked: Zxid::ZERO,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            feeding: None,
            pace: Pace::new(committed, now_ms),
            reading: false,
            round: 0,
            heard_ms: now_ms,
            progress_ms: now_ms,
            told: Zxid::ZERO,
            full: false,
        }
    }

    /// One that another server feeds.
    pub fn fed_elsewhere(vote: &Vote, by: u16, committed: Zxid, now_ms: u64) -> Learner {
        Learner::new(vote, Stage::Elsewhere(by), Position::default(), committed, now_ms)
    }

    pub fn is_fed_elsewhere(&self) -> bool {
        matches!(self.stage, Stage::Elsewhere(_))
    }

    /// Whether it gets batches as they come, and no snapshot.
    pub fn is_in_step(&self) -> bool {
        !matches!(self.stage, Stage::Snapshot(_))
    }

    /// Whether it has taken on the leader's history, counts, and has room for growth.
    pub fn could_lead(&self) -> bool {
        self.counts && !self.full && matches!(self.stage, Stage::Live)
    }

    /// The message with the next batch for this peer.
    fn send(&mut self, epoch: u32, committed: Zxid, round: u64, batch: Arc<Batch>) -> Outgoing {
        self.cursor = batch.position();
        self.told = committed;
        let message = Outgoing::append(epoch, committed, round, batch);
        self.in_flight.push_back((self.cursor.zxid, message.bytes()));
        self.in_flight_bytes += message.bytes();
        message
    }

    fn acknowledge(&mut self, zxid: Zxid) {
        self.acked = self.acked.max(zxid);
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(sent, _)| *sent <= zxid) {
            self.in_flight_bytes -= bytes;
        }
    }
}
