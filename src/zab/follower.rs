//! Following: promise the epoch, say what is on the medium, cut or fetch what the leader says, then take its batches in
//! order and acknowledge what the disk has confirmed. An observer may take them from another server in the leader's place (`relay`).
//! Refuses to acknowledge anything else, and to cut what is committed.

use super::feeding::Learner;
use super::message::{Message, Sync, Term};
use super::relay::Relay;
use super::{Change, Effect, Role, Zab, electorate};
use crate::limits::SNAPSHOT_CHUNK_BYTES;
use crate::log::snapshot::SnapshotPointer;
use crate::mutant;
use crate::wire::batch::{Batch, Position};
use crate::wire::raw_batch::RawBatch;
use crate::wire::zxid::Zxid;
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// The promise, or what the log was given before, is on its way to the medium.
    Promising,
    /// Whoever feeds us knows what we have.
    Joined,
    /// Fetching a snapshot.
    Snapshot(SnapshotPointer),
    /// Takes batches.
    Active,
}

pub(super) struct Follower {
    pub epoch: u32,
    pub leader: u16,
    /// Who gives us our batches: the leader, or for an observer another server perhaps; 0: that is not settled yet.
    pub source: u16,
    /// Names this try to follow: what was said for an earlier one rests on an older log.
    pub attempt: u64,
    pub stage: Stage,
    /// What the leader says is committed; may be ahead of our log.
    pub told: Zxid,
    pub round: u64,
    /// The last word of the source.
    pub heard_ms: u64,
    /// When catching up got further.
    pub progress_ms: u64,
    pub ack_due: bool,
    /// Its (e,0) is committed here.
    pub serving: bool,
    /// Observers that take their batches from us.
    pub behind: BTreeMap<u16, Learner>,
    pub relay: Relay,
}

impl Zab {
    /// Turns to `leader`. A leader that only renews its epoch is no loss for clients. Who asks for a vote gets it, whoever feeds us later: it may
    /// know a list in which we have one.
    pub(super) fn follow(&mut self, leader: u16, epoch: u32, term: Term) {
        if !self.follows(leader) && !matches!(self.role, Role::Looking(_)) {
            self.look(true);
        }
        self.queue.clear();
        let heard_ms = self.now_ms + self.config.election_timeout_ms;
        let attempt = self.roll(u64::MAX);
        let source = if term == Term::Established && self.is_fed_by_others() { 0 } else { leader };
        self.role = Role::Follower(Follower {
            epoch,
            leader,
            source,
            attempt,
            stage: Stage::Promising,
            told: Zxid::ZERO,
            round: 0,
            heard_ms,
            progress_ms: heard_ms,
            ack_due: false,
            serving: false,
            behind: BTreeMap::new(),
            relay: Relay::new(heard_ms),
        });
    }

    /// Tells the leader, or whoever feeds us, what we have, once that and the promise are on the medium.
    pub(super) fn ack_epoch(&mut self) {
        let settled = (self.settled() || mutant!(AcksEpochWhileWriting)) && (self.promising.is_none() || mutant!(ActsOnUnwrittenPromise));
        let promised = self.promise.epoch;
        let Role::Follower(follower) = &mut self.role else { return };
        let settled = settled && follower.source > 0;
        if follower.stage != Stage::Promising || !settled || promised != follower.epoch && !mutant!(ActsOnUnwrittenPromise) {
            return;
        }
        follower.stage = Stage::Joined;
        follower.progress_ms = self.now_ms;
        let (leader, source, epoch, attempt) = (follower.leader, follower.source, follower.epoch, follower.attempt);
        let (member, incarnation) = (self.promise.member || mutant!(ReplacedDiskVotes), self.incarnation);
        let table = self.positions.epochs();
        self.send(source, &Message::AckEpoch { epoch, attempt, granted: true, member, incarnation, promised, table });
        if source != leader {
            self.send(leader, &Message::FedBy { epoch, source, member, incarnation });
        }
    }

    /// The leader that knows what we have is told that we count from now on.
    pub(super) fn say_that_we_count(&mut self) {
        let Role::Follower(Follower { stage, leader, epoch, .. }) = self.role else { return };
        if stage != Stage::Promising {
            self.send(leader, &Message::Counts { epoch });
        }
    }

    pub(super) fn follower_tick(&mut self) {
        let silent_ms = self.config.election_timeout_ms;
        match &self.role {
            Role::Follower(f) if self.now_ms < f.heard_ms + silent_ms => {}
            Role::Follower(f) if f.source != f.leader => self.shun_source(),
            _ => {
                crate::mark!("a follower gives its leader up for silence");
                return self.look(true);
            }
        }
        self.reconsider_source();
        self.start_over_if_stuck();
    }

    /// The leader is there, but catching up with it gets nowhere. What our own disk takes is not its fault.
    fn start_over_if_stuck(&mut self) {
        let (now_ms, stall_ms, storing) = (self.now_ms, self.config.join_stall_ms, self.storing);
        let Role::Follower(follower) = &mut self.role else { return };
        let caught_up = follower.serving && follower.stage == Stage::Active;
        if caught_up || storing || follower.stage == Stage::Promising {
            follower.progress_ms = now_ms;
        } else if now_ms >= follower.progress_ms + stall_ms {
            crate::mark!("a follower that gets nowhere starts over");
            follower.progress_ms = now_ms;
            self.effects.push_back(Effect::Disconnect { peer: follower.source, why: "catching up with it gets nowhere" });
        }
    }

    /// The follower that is fed by this server in this epoch, in a stage where it listens.
    fn following(&mut self, peer: u16, epoch: u32) -> Option<&mut Follower> {
        let Role::Follower(follower) = &mut self.role else { return None };
        (follower.source == peer && follower.epoch == epoch && follower.stage != Stage::Promising).then_some(follower)
    }

    pub(super) fn sync_start(&mut self, peer: u16, epoch: u32, attempt: u64, sync: Sync) {
        let now_ms = self.now_ms;
        let Some(follower) = self.following(peer, epoch) else { return };
        follower.heard_ms = now_ms;
        if follower.attempt != attempt && !mutant!(TakesWordForEarlierTry) {
            return;
        }
        follower.progress_ms = now_ms;
        match (sync, follower.stage) {
            (Sync::Diff, Stage::Joined) => follower.stage = Stage::Active,
            (Sync::Trunc(to), Stage::Joined) => self.cut(peer, epoch, to),
            (Sync::Snap(pointer), _) if pointer.position.zxid.epoch() <= epoch => self.fetch(peer, epoch, pointer),
            _ => self.hang_up(peer, "what it says of our log makes no sense now"),
        }
    }

    fn cut(&mut self, peer: u16, epoch: u32, to: Position) {
        if mutant!(KeepsDivergedTail) {
            self.following(peer, epoch).expect("it was just asked").stage = Stage::Active;
            return;
        }
        if !self.positions.has(to) {
            return self.send(peer, &Message::NeedSnapshot { epoch });
        }
        if to.zxid < self.committed {
            tracing::error!("server {peer} leads without {}, which is committed: one of the two disks has lost data", self.committed);
            return self.hang_up(peer, "it wants committed transactions to be cut");
        }
        assert!(self.settled(), "nothing is appended before the logs agree");
        self.forget_after(to);
        self.durable = to;
        self.effects.push_back(Effect::Truncate(to));
        if let Some(follower) = self.following(peer, epoch) {
            follower.stage = Stage::Active;
        }
    }

    fn fetch(&mut self, peer: u16, epoch: u32, pointer: SnapshotPointer) {
        if pointer.position.zxid < self.committed {
            // The leader's next snapshot will be newer; until then it has nothing for us.
            return self.hang_up(peer, "its snapshot is older than what is committed here");
        }
        if !mutant!(AppendsToReplacedLog) {
            // What came for the log it was to continue: there will be another one.
            self.queue.clear();
        }
        let offset = match self.incoming {
            Some((known, offset)) if known == pointer && offset < pointer.bytes => offset,
            _ => 0,
        };
        self.incoming = Some((pointer, offset));
        let Some(follower) = self.following(peer, epoch) else { return };
        follower.stage = Stage::Snapshot(pointer);
        self.send(peer, &Message::SnapshotWanted { epoch, zxid: pointer.position.zxid, offset });
    }

    pub(super) fn snapshot_chunk(&mut self, peer: u16, epoch: u32, zxid: Zxid, offset: u64, bytes: &[u8]) {
        let now_ms = self.now_ms;
        let (incoming, storing) = (self.incoming, self.storing);
        let Some(follower) = self.following(peer, epoch) else { return };
        follower.heard_ms = now_ms;
        let Stage::Snapshot(pointer) = follower.stage else { return };
        if pointer.position.zxid != zxid || incoming != Some((pointer, offset)) || storing || bytes.len() > SNAPSHOT_CHUNK_BYTES {
            return;
        }
        let end = offset + bytes.len() as u64;
        if end > pointer.bytes {
            return self.hang_up(peer, "a snapshot longer than announced");
        }
        self.storing = true;
        self.effects.push_back(Effect::WriteSnapshot { pointer, offset, bytes: bytes.to_vec(), last: end == pointer.bytes });
    }

    /// A part of the incoming snapshot is in its file; `end` is where the next one begins.
    pub fn snapshot_wrote(&mut self, pointer: SnapshotPointer, end: u64) {
        self.storing = false;
        self.ack_epoch();
        if self.incoming.is_none_or(|(known, _)| known != pointer) {
            return;
        }
        self.incoming = Some((pointer, end));
        if end < pointer.bytes
            && let Role::Follower(follower) = &self.role
            && follower.stage == Stage::Snapshot(pointer)
        {
            let (source, epoch) = (follower.source, follower.epoch);
            self.send(source, &Message::SnapshotWanted { epoch, zxid: pointer.position.zxid, offset: end });
        }
    }

    /// The incoming snapshot is not what was announced, or the disk has no room: from the start, on a new connection.
    pub fn snapshot_failed(&mut self) {
        self.incoming = None;
        self.storing = false;
        self.ack_epoch();
        if let Role::Follower(follower) = &self.role {
            self.effects.push_back(Effect::Disconnect { peer: follower.source, why: "its snapshot could not be stored" });
        }
    }

    /// The snapshot is this server's history now, durably; whatever the log held is gone.
    pub fn installed(&mut self, pointer: SnapshotPointer, now_ms: u64) {
        self.now_ms = now_ms;
        crate::mark!("a snapshot from the leader was installed");
        assert!(self.queue.is_empty() && self.storing, "nothing was taken for the log while it was replaced");
        self.incoming = None;
        self.storing = false;
        self.snapshot = Some(pointer);
        self.positions.restart(pointer.position);
        self.electorate.forget_after(Zxid::ZERO);
        self.witness.on_truncate(Zxid::ZERO);
        self.durable = pointer.position;
        self.committed = self.committed.max(pointer.position.zxid);
        self.published = self.committed;
        self.recent.clear();
        self.unconfirmed.clear();
        self.unconfirmed_bytes = 0;
        if let Role::Follower(follower) = &mut self.role
            && follower.stage == Stage::Snapshot(pointer)
        {
            follower.stage = Stage::Active;
            follower.ack_due = true;
        }
        self.advance_follower();
        self.ack_epoch();
        self.count_if_admitted();
    }

    /// A batch, a commit or a heartbeat.
    pub(super) fn append(&mut self, peer: u16, epoch: u32, committed: Zxid, round: u64, batch: Option<RawBatch>) {
        let now_ms = self.now_ms;
        let Some(follower) = self.following(peer, epoch) else { return };
        follower.heard_ms = now_ms;
        follower.told = follower.told.max(committed);
        if follower.round != round {
            follower.round = round;
            follower.ack_due = true;
        }
        let active = follower.stage == Stage::Active;
        if let Some(batch) = batch {
            // Before the logs agree a batch belongs to an earlier try to follow.
            if active {
                follower.progress_ms = now_ms;
                if let Err(why) = self.take(batch) {
                    return self.hang_up(peer, why);
                }
            }
        }
        self.advance_follower();
    }

    /// Queues a batch that continues the log.
    fn take(&mut self, batch: RawBatch) -> Result<(), &'static str> {
        let batch = batch.check().map_err(|_| "a batch that is none")?;
        let last = self.queue.back().map_or(self.appended(), Batch::position);
        let header = batch.header();
        let follows = header.first_zxid == last.zxid.next() || (header.first_zxid.counter() == 0 && header.first_zxid > last.zxid);
        let known = header.epoch <= self.promise.epoch && header.cluster == self.promise.cluster;
        if header.prev_chain != last.chain || !follows || !known {
            return Err("a batch that does not continue our log");
        }
        if batch.mixes_what_stands_alone() {
            return Err("a transaction among others that must be alone in its batch");
        }
        if electorate::is_bad(&batch) {
            return Err("a list of servers by which nobody could vote");
        }
        if self.queue.is_empty() {
            self.queued_since_ms = self.now_ms;
        }
        self.queue.push_back(batch);
        Ok(())
    }

    /// What the leader says is committed and our log has may be applied.
    pub(super) fn advance_follower(&mut self) {
        let appended = self.appended().zxid;
        let Role::Follower(follower) = &mut self.role else { return };
        if follower.stage != Stage::Active && !mutant!(TakesCommitForDivergedLog) {
            return;
        }
        let told = if mutant!(AppliesUncommitted) { appended } else { follower.told };
        self.committed = self.committed.max(told.min(appended));
        self.electorate.settle(self.committed);
        let (epoch, leader) = (follower.epoch, follower.leader);
        let begins_serving = !follower.serving && self.committed.epoch() == epoch;
        follower.serving |= begins_serving;
        self.publish();
        self.pump_all();
        self.drop_settled();
        if begins_serving {
            self.effects.push_back(Effect::Change(Change::Follow { epoch, leader }));
        }
    }

    pub(super) fn flush_follower(&mut self) {
        self.pass_on();
        let (durable, appended) = (self.durable, self.appended());
        let Role::Follower(follower) = &mut self.role else { return };
        if !std::mem::take(&mut follower.ack_due) || follower.stage == Stage::Promising {
            return;
        }
        let durable = if mutant!(AcksUnconfirmed) { appended } else { durable };
        let upto = if follower.stage == Stage::Active { durable } else { Position::default() };
        let (source, epoch, round) = (follower.source, follower.epoch, follower.round);
        self.send(source, &Message::Ack { epoch, upto, round, full: self.full });
    }

    /// The last heartbeat of the leader we follow that it is to hear of; 0 for none.
    pub fn heard_round(&self) -> u64 {
        match &self.role {
            Role::Follower(follower) if follower.source == follower.leader => follower.round,
            Role::Follower(follower) => follower.relay.reported_round,
            _ => 0,
        }
    }
}
