//! The Node between its shards and the other servers: requests that wait for a leader, answers that wait for proof that we
//! still lead, who was heard from, and what replication wants done. Refuses to elect, commit or cut: `zab` does.

use super::waiting::ParkedRequest;
use super::*;
use crate::mutant;
use crate::pipeline::message::op;
use crate::wire::code::Code;
use crate::wire::extension::opcode::LEAD;
use crate::wire::raw_batch::RawBatch;
use crate::wire::request::opcode;
use crate::wire::txn::ArchivedOp;
use crate::wire::zxid::Zxid;
use crate::zab::electorate::members_in;
use crate::zab::message::{AnswerCode, BadMessage, Message};
use crate::zab::witness::Seen;
use crate::zab::{Change, Effect};
use std::collections::{BTreeSet, HashSet};

/// An answer on its way back, not before a quorum has confirmed heartbeat `round`.
pub(super) struct Pending {
    round: u64,
    origin: Origin,
    after: Zxid,
    what: Answer,
}

/// A leader's answer to a request of ours. It holds if everything up to `after` is committed: if the leader is lost before, the
/// request is as undecided as those that it followed.
pub(super) struct Promised {
    shard: u16,
    conn: u64,
    sequence: u32,
    after: Zxid,
    what: Answer,
}

/// Sessions heard from on a follower, and how far its sockets are drained.
pub(super) struct Touches {
    sessions: BTreeSet<i64>,
    /// Per shard, in our clock.
    drained_ms: Vec<u64>,
    /// The leader's heartbeat that the next report can speak for, and when it came.
    heard: Option<(u64, u64)>,
    reported: u64,
}

impl Touches {
    pub fn new(shards: usize) -> Touches {
        Touches { sessions: BTreeSet::new(), drained_ms: vec![0; shards], heard: None, reported: 0 }
    }

    pub fn heard(&mut self, session: i64) {
        self.sessions.insert(session);
    }

    pub fn drained(&mut self, shard: u16, at_ms: u64) {
        let drained = &mut self.drained_ms[usize::from(shard)];
        *drained = (*drained).max(at_ms);
    }

    /// A report for the leader, if every shard has drained its sockets since a heartbeat came.
    fn report(&mut self, round: u64, now_ms: u64) -> Option<(u64, Vec<i64>)> {
        if round != self.reported && self.heard.is_none() {
            self.heard = Some((round, now_ms));
        }
        let (round, at_ms) = self.heard?;
        if self.drained_ms.iter().any(|drained_ms| *drained_ms < at_ms) {
            return None;
        }
        self.heard = None;
        self.reported = round;
        let sessions = std::mem::take(&mut self.sessions);
        Some((round, if mutant!(FollowerReadsIgnored) { Vec::new() } else { sessions.into_iter().collect() }))
    }

    /// Another leader counts its own heartbeats. What was heard still counts.
    fn restart(&mut self) {
        self.heard = None;
        self.reported = 0;
    }
}

impl Node {
    // ---- other servers

    /// A fresh connection to `peer`, which reads up to that version.
    pub fn peer_up(&mut self, peer: u16, version: u16, now_ms: u64) {
        self.zab.peer_up(peer, version, now_ms);
        self.collect(now_ms);
    }

    pub fn peer_down(&mut self, peer: u16, now_ms: u64) {
        self.parked.forget(peer);
        self.clients.forget_server(peer);
        self.zab.peer_down(peer, now_ms);
        self.collect(now_ms);
    }

    /// One frame of `peer`, without its length, whose batch, if it brings one, was received into a buffer of its own.
    /// None: close the connection.
    pub fn peer_frame(
        &mut self,
        peer: u16,
        fields: &[u8],
        batch: Option<RawBatch>,
        state: &State,
        now_ms: u64,
        wall_ms: i64,
    ) -> Option<()> {
        let message = match batch {
            Some(batch) => Message::with_batch(fields, batch),
            None => Message::decode(fields),
        };
        self.receive(peer, message, state, now_ms, wall_ms)
    }

    fn receive(&mut self, peer: u16, message: Result<Message<'_>, BadMessage>, state: &State, now_ms: u64, wall_ms: i64) -> Option<()> {
        let message = match message {
            Ok(message) => message,
            Err(bad) => return self.bad_peer(peer, &bad),
        };
        if let Some(message) = self.zab.receive(peer, message, now_ms) {
            self.peer_message(peer, &message, state, now_ms, wall_ms)?;
        }
        self.collect(now_ms);
        Some(())
    }

    fn bad_peer(&self, peer: u16, why: &dyn std::fmt::Display) -> Option<()> {
        tracing::error!("server {peer} sent something that is no message: {why}; the connection is closed");
        None
    }

    fn peer_message(&mut self, peer: u16, message: &Message<'_>, state: &State, now_ms: u64, wall_ms: i64) -> Option<()> {
        match message {
            Message::Forward { boot, shard, submit: record, .. } => {
                let Some(submit) = Submit::from_peer(record) else { return self.bad_peer(peer, &"a request") };
                if self.orders_at_once() {
                    let origin = Origin { conn: submit.conn.0, sequence: submit.sequence, boot: *boot, server: peer, shard: *shard };
                    self.submit(&origin, &submit, state, now_ms, wall_ms);
                } else if self.parked.bytes_of(peer) <= self.config.waiting.forwarded_bytes_max {
                    self.park(ParkedRequest::new(peer, *boot, *shard, record.to_vec()), state, now_ms, wall_ms);
                } else {
                    // It keeps to a window of its own, so these are requests of several tries to follow.
                    let why = "it forwards more than a leader holds for it";
                    self.effects.push_back(NodeEffect::Replication(Effect::Disconnect { peer, why }));
                }
            }
            Message::Answer { boot, shard, conn, sequence, after, code, .. } => {
                // For what was asked in another run, or never, or was answered before, nobody waits.
                if *boot != self.config.boot || !self.forwarded.has(*shard, *conn, *sequence) {
                    return Some(());
                }
                let what = match code {
                    AnswerCode::Refused(code) => Answer::Refused { code: *code },
                    AnswerCode::Drop => Answer::Drop,
                    AnswerCode::Synced => Answer::Synced,
                };
                self.promised.push_back(Promised { shard: *shard, conn: *conn, sequence: *sequence, after: *after, what });
                self.keep_promises(self.zab.committed());
                self.release_held();
            }
            Message::Touch { round, sessions, .. } => {
                let ours_ms = self.deadlines.turn(now_ms);
                sessions.iter().for_each(|session| self.deadlines.touch(*session, Holder::Server(peer), ours_ms));
                if let Some(sent_ms) = self.zab.round_sent_ms(*round) {
                    self.deadlines.report(Holder::Server(peer), sent_ms);
                }
            }
            _ => return self.bad_peer(peer, &"a message out of place"),
        }
        Some(())
    }

    /// Takes on what had to wait, if it need not wait any longer.
    pub(super) fn unpark(&mut self, state: &State, now_ms: u64, wall_ms: i64) {
        while !self.parked.is_empty() {
            let forwards = matches!(self.zab.standing(), Standing::Following { serving: true, .. });
            let orders = self.proposes() && self.has_room();
            if !self.forwards_more() || !forwards && !orders {
                return;
            }
            let Some(request) = self.parked.pop().and_then(|request| self.keep_pace(request, state)) else { continue };
            let (&ParkedRequest { server, boot, shard, .. }, submit) = (&request, request.submit());
            match (forwards, server == self.server()) {
                (true, true) => self.forward(shard, &submit, state),
                (true, false) => {}
                (false, true) => self.order_own(shard, &submit, state, now_ms, wall_ms),
                (false, false) => {
                    let origin = Origin { conn: submit.conn.0, sequence: submit.sequence, boot, server, shard };
                    self.submit(&origin, &submit, state, now_ms, wall_ms);
                }
            }
        }
        self.collect(now_ms);
    }

    // ---- answers

    /// An answer that is no transaction, in the order of the requests.
    pub(super) fn answer(&mut self, origin: &Origin, what: Answer) {
        self.pending.push_back(Pending { round: 0, origin: *origin, after: self.last_proposed, what });
        self.release_answers(None);
    }

    /// `sync`: answered once a quorum has confirmed that we still led after it came (a read index), so that a later read
    /// shows everything that anybody was told before. ZooKeeper answers at once, even when it has been deposed.
    pub(super) fn answer_after_barrier(&mut self, origin: &Origin) {
        let round = if mutant!(SyncWithoutQuorum) { 0 } else { self.zab.barrier() };
        self.pending.push_back(Pending { round, origin: *origin, after: self.last_proposed, what: Answer::Synced });
    }

    /// Gives out answers whose barrier is passed, and all those that belong before the transaction `before`: that it is
    /// committed proves the barrier too.
    fn release_answers(&mut self, before: Option<Zxid>) {
        let confirmed = if self.pending.is_empty() { 0 } else { self.zab.confirmed() };
        while let Some(Pending { origin, after, what, .. }) =
            self.pending.pop_front_if(|p| p.round <= confirmed || before.is_some_and(|zxid| p.after < zxid))
        {
            let Origin { conn, sequence, server, shard, .. } = origin;
            if server == self.server() {
                if self.may_be_deposed() && !mutant!(AnswersUncommitted) {
                    self.promised.push_back(Promised { shard, conn, sequence, after, what });
                } else {
                    self.forwarded.done(shard, conn, sequence);
                    self.effects.push_back(NodeEffect::Down { shard, message: Down::Answer { conn: ConnId(conn), sequence, after, what } });
                }
                continue;
            }
            let code = match what {
                Answer::Refused { code } => AnswerCode::Refused(code),
                Answer::Drop => AnswerCode::Drop,
                Answer::Synced => AnswerCode::Synced,
                Answer::Attached { .. } | Answer::Closed => unreachable!("these concern sessions that no leader knows"),
            };
            if let Some(message) = self.zab.answer(&origin, after, code) {
                self.effects.push_back(NodeEffect::Replication(Effect::Send { peer: server, message }));
            }
        }
        // What is being committed says itself how far that goes.
        if before.is_none() {
            self.keep_promises(self.zab.committed());
        }
    }

    // ---- what replication wants

    /// A batch that `peer` misses was looked for.
    pub fn found(&mut self, peer: u16, missing: Missing, batch: Option<Batch>, now_ms: u64) {
        self.zab.found(peer, missing, batch.map(Arc::new));
        self.collect(now_ms);
    }

    /// The end of a turn: commits, heartbeats, acknowledgements and reports go out.
    pub fn flush(&mut self, now_ms: u64) {
        if self.zab.wants_renewal() && !self.holds_proposals() {
            self.zab.renew(now_ms);
        }
        let leads = matches!(self.zab.standing(), Standing::Leading { .. });
        if self.leaving && !self.zab.has_left() && (!leads || self.is_settled()) {
            self.zab.leave(now_ms);
        }
        if self.zab.is_yielding() && self.is_settled() {
            self.zab.yield_to_others(now_ms);
        }
        if let Standing::Following { serving: true, .. } = self.zab.standing()
            && let Some((round, sessions)) = self.touches.report(self.zab.heard_round(), now_ms)
        {
            self.zab.touch(round, sessions);
        }
        self.send_ahead(now_ms);
        self.zab.flush(now_ms);
        self.collect(now_ms);
        self.release_answers(None);
        self.collect(now_ms);
    }

    /// Keeps of the effects of replication what is ours, and passes the others on.
    pub(super) fn collect(&mut self, now_ms: u64) {
        while let Some(effect) = self.zab.next_effect() {
            match effect {
                Effect::Commit(batch) => self.commit(batch),
                Effect::Change(change) => self.change(change, now_ms),
                effect => self.effects.push_back(NodeEffect::Replication(effect)),
            }
        }
    }

    /// An observer that another server feeds hears of commits there, and gets answers from the leader: one may overtake the other. What is
    /// committed waits for the answers that belong before it.
    fn commit(&mut self, batch: Arc<Batch>) {
        if self.held.is_empty() && !self.awaits_answers(&batch) {
            return self.pass(batch);
        }
        crate::mark!("a batch waits for answers that come another way");
        self.held.push_back(batch);
    }

    /// Whether a request of ours in the batch was sent right behind one that has no answer yet. A connection is answered in its order, so that
    /// one tells for all before it.
    fn awaits_answers(&self, batch: &Batch) -> bool {
        if !self.config.zab.relays || self.leading.is_some() || self.forwarded.is_empty() || mutant!(AnswersAreOvertaken) {
            return false;
        }
        let mut here = HashSet::new();
        batch.txns().map(|txn| &txn.origin).any(|origin| {
            let is_ours = (origin.server.to_native(), origin.boot.to_native()) == (self.server(), self.config.boot);
            let (shard, conn) = (origin.shard.to_native(), origin.conn.to_native());
            let number = origin.sequence.to_native() & !Origin::BEHIND_READS;
            let before = number.checked_sub(1).unwrap_or(Origin::NUMBERS - 1);
            let is_open = |sequence| self.forwarded.has(shard, conn, sequence) && !self.is_promised(shard, conn, sequence);
            let waits = is_ours && !here.contains(&(shard, conn, before)) && (is_open(before) || is_open(before | Origin::BEHIND_READS));
            if is_ours {
                here.insert((shard, conn, number));
            }
            waits
        })
    }

    /// Whether the answer is here, and is given out with what is committed.
    fn is_promised(&self, shard: u16, conn: u64, sequence: u32) -> bool {
        self.promised.iter().any(|answer| (answer.shard, answer.conn, answer.sequence) == (shard, conn, sequence))
    }

    /// Passes on what has waited and need not any more.
    fn release_held(&mut self) {
        while self.held.front().is_some_and(|batch| !self.awaits_answers(batch))
            && let Some(batch) = self.held.pop_front()
        {
            self.pass(batch);
        }
    }

    fn pass(&mut self, batch: Arc<Batch>) {
        let zxid = batch.position().zxid;
        self.release_answers(Some(if mutant!(SyncAnsweredLate) { batch.header().first_zxid } else { zxid }));
        while let Some((_, bytes)) = self.proposed.pop_front_if(|(proposed, _)| *proposed <= zxid) {
            self.proposed_bytes -= bytes;
        }
        self.keep_promises(zxid);
        let upgraded = self.local.pass(&batch);
        if self.leading.is_none() {
            // Their clients go on before the State here knows them. A leader has known since it proposed that.
            self.moved.extend(upgraded);
        }
        self.count_answered(&batch);
        self.forget_clients(&batch);
        self.look_for_undecided(&batch);
        if let Some(members) = members_in(&batch) {
            tracing::info!("the servers of this ensemble are: {}", members.in_one_line());
            self.effects.push_back(NodeEffect::Members(members));
        }
        self.effects.push_back(NodeEffect::Publish(batch));
    }

    /// Gives out a leader's answers that stand behind nothing but what is committed.
    fn keep_promises(&mut self, committed: Zxid) {
        while let Some(Promised { shard, conn, sequence, after, what }) = self.promised.pop_front_if(|answer| answer.after <= committed) {
            if self.forwarded.done(shard, conn, sequence) {
                self.effects.push_back(NodeEffect::Down { shard, message: Down::Answer { conn: ConnId(conn), sequence, after, what } });
            }
        }
    }

    /// Who has no session any more, or another connection by now. A leader has done so when it ended the sessions.
    fn forget_clients(&mut self, batch: &Batch) {
        if self.leading.is_none() && !self.clients.is_empty() {
            let left = batch.txns().filter(|txn| matches!(txn.op, ArchivedOp::CloseSession | ArchivedOp::AttachSession { .. }));
            left.for_each(|txn| self.clients.forget(txn.session.to_native()));
        }
    }

    /// Proposes that servers with new disks count again, as soon as they have everything.
    pub(super) fn admit_servers(&mut self, wall_ms: i64) {
        while let Some((server, incarnation)) = self.zab.next_admission() {
            tracing::info!("server {server} has a new disk and has caught up: it may count from now on");
            let zxid = self.next_zxid();
            let op = Op::Admit { server, incarnation: incarnation.to_le_bytes() };
            self.propose(zxid, wall_ms, 0, &Origin::default(), op);
        }
    }

    /// Hands replication the admissions that were replayed into `state` at startup.
    pub(crate) fn restore_admissions(&mut self, state: &State) {
        self.zab.restore_admissions(state.admissions().map(|(server, incarnation, zxid)| Seen { server, incarnation, zxid }));
    }

    /// Requests of ours that the leader made transactions of are with it no more.
    fn count_answered(&mut self, batch: &Batch) {
        if self.forwarded.is_empty() {
            return;
        }
        for origin in batch.txns().map(|txn| &txn.origin) {
            if (origin.server.to_native(), origin.boot.to_native()) == (self.server(), self.config.boot) {
                self.forwarded.done(origin.shard.to_native(), origin.conn.to_native(), origin.sequence.to_native());
            }
        }
    }

    fn change(&mut self, change: Change, now_ms: u64) {
        match change {
            Change::Lead { epoch } => {
                self.begin_epoch(epoch);
                self.found_leader();
            }
            Change::Follow { leader, .. } => {
                self.touches.restart();
                self.found_leader();
                self.resume(leader);
            }
            Change::Lost => self.lost(now_ms),
        }
    }

    /// Nobody leads here any more. Connections stay: what becomes of the requests that were with a leader, this server or another
    /// one, the next one's history says.
    fn lost(&mut self, now_ms: u64) {
        let me = self.server();
        if self.leading.take().is_some() {
            if !self.forwarded.is_empty() {
                crate::mark!("clients of a deposed leader wait for the next one");
            }
            self.drop_proposals();
            self.drop_ahead();
            self.clients.keep_only(me);
            self.upgraded.clear();
            self.clocks_run = false;
        }
        (self.changing, self.replacing, self.making_way) = (None, None, None);
        self.clients.meet_another_leader();
        self.pending.clear();
        self.promised.clear();
        self.parked.keep_only(me);
        self.undecided.add(&mut self.forwarded);
        self.release_held();
        self.leaderless_since_ms = Some(now_ms);
        if mutant!(ForgetsRequestsUnderWay) {
            self.undecided.clear();
        }
    }

    /// Nobody can say what became of the requests under way: their connections close.
    fn give_up(&mut self) {
        crate::mark!("clients are sent away, since nobody knows what became of their requests");
        self.undecided.clear();
        self.parked.keep_only(self.server());
        self.parked.forget(self.server());
        self.route = self.route.wrapping_add(1);
        self.tell_route();
    }

    /// The history of `leader` is here: requests that are not in it never happened, and are made again, before any others. Another
    /// server that had them before may still have them, somewhere behind.
    pub(super) fn resume(&mut self, leader: u16) {
        if !self.undecided.is_empty() {
            if self.followed == leader && leader != self.server() && !mutant!(AskedAgainTooSoon) {
                crate::mark!("requests under way are given up, since the same server leads again");
                self.give_up();
            } else {
                crate::mark!("requests under way go to the next leader");
                let requests = self.undecided.take(self.server(), self.config.boot, self.zab.version());
                self.parked.push_front(requests);
            }
        }
        self.followed = leader;
    }

    /// Requests that were with the last leader and are in the history of this one. Answers that belong before them were lost.
    fn look_for_undecided(&mut self, batch: &Batch) {
        if self.undecided.is_empty() || mutant!(RequestsHappenTwice) {
            return;
        }
        for txn in batch.txns() {
            let origin = &txn.origin;
            if (origin.server.to_native(), origin.boot.to_native()) != (self.server(), self.config.boot) {
                continue;
            }
            let (shard, conn, after) = (origin.shard.to_native(), origin.conn.to_native(), txn.zxid.to_native().previous());
            for (sequence, record) in self.undecided.found(shard, conn, origin.sequence.to_native()) {
                let Up::Submit(submit) = Up::decode(&record) else { unreachable!("only submits are forwarded") };
                let what = match submit.opcode {
                    // The transaction behind it proves that its leader still led.
                    opcode::SYNC | op::BARRIER => Answer::Synced,
                    LEAD | op::LEADS => Answer::Refused { code: Code::RECONFIG_IN_PROGRESS },
                    // A write without one was refused.
                    _ => Answer::Refused { code: Code::SYSTEM_ERROR },
                };
                self.effects.push_back(NodeEffect::Down { shard, message: Down::Answer { conn: ConnId(conn), sequence, after, what } });
            }
        }
    }

    fn found_leader(&mut self) {
        self.leaderless_since_ms = None;
        if std::mem::take(&mut self.shut) {
            self.tell_route();
        }
    }

    fn tell_route(&mut self) {
        let message = Down::Route { number: self.route, open: !self.shut };
        for shard in 0..self.config.shards {
            self.effects.push_back(NodeEffect::Down { shard: shard as u16, message });
        }
    }

    /// Clients of a server that has had no leader for long, or whose log has taken nothing from its leader for as long, are
    /// better off elsewhere: what they write would not be answered here.
    pub(super) fn shut_if_useless(&mut self, now_ms: u64) {
        let leaderless_ms = self.leaderless_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
        let stalls_ms = self.zab.log_stalls_ms();
        if self.leaderless_since_ms.is_none() && stalls_ms == 0 {
            return self.found_leader();
        }
        if leaderless_ms.max(stalls_ms) >= self.config.leaderless_ms && !self.shut {
            if self.leaderless_since_ms.is_none() {
                crate::mark!("a follower whose log stands still sends its clients away");
                tracing::warn!("the log has taken nothing for {stalls_ms} ms: clients are sent to other servers");
            }
            self.shut = true;
            self.route = self.route.wrapping_add(1);
            self.parked.clear();
            self.undecided.clear();
            self.tell_route();
        }
    }

    // ---- completions of background work

    /// See [`Effect::Feed`]; None: the log does not reach back so far any more.
    pub fn fed(&mut self, token: u64, batches: Option<Vec<Batch>>, now_ms: u64) {
        self.zab.fed(token, batches, now_ms);
        self.collect(now_ms);
    }

    /// See [`Effect::ReadSnapshot`]; None: the file is gone.
    pub fn snapshot_read(&mut self, peer: u16, pointer: SnapshotPointer, offset: u64, bytes: Option<&[u8]>, now_ms: u64) {
        self.zab.snapshot_read(peer, pointer, offset, bytes);
        self.collect(now_ms);
    }

    /// See [`Effect::WriteSnapshot`]. `end`: where the next part begins; None: it could not be stored.
    pub fn snapshot_wrote(&mut self, pointer: SnapshotPointer, end: Option<u64>, now_ms: u64) {
        match end {
            Some(end) => self.zab.snapshot_wrote(pointer, end),
            None => self.zab.snapshot_failed(),
        }
        self.collect(now_ms);
    }

    /// The snapshot is our history now, and every shard has its State.
    pub fn installed(&mut self, pointer: SnapshotPointer, now_ms: u64) {
        self.forwarded.clear();
        self.held.clear();
        // Clients were sent away: what they asked for last must not happen without what they asked for before.
        self.give_up();
        // What lies between may have made any of them everybody's, and ended it.
        self.end_local_sessions();
        self.zab.installed(pointer, now_ms);
        self.has_new_state = true;
        self.collect(now_ms);
    }
}
