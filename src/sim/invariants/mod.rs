//! Checks the replication invariants listed in docs/internals/specification.md. It tracks the
//! committed history, all proposals, each server's durable log, leaders and votes, using only the
//! servers' observable actions. The first violation panics with the invariant's id.

mod recovery;

use crate::faulty_peer::ProtocolFacts;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::data_format;
use falconer_wire::txn::ArchivedOp;
use falconer_wire::zxid::Zxid;
use falconer_zab::message::{EpochKind, ZabMessage};
use falconer_zab::quorum::Ensemble;
use falconer_zab::voters::members_in;
use std::collections::{BTreeMap, BTreeSet};

/// The replication invariant checker. Servers are indexed by id.
pub(crate) struct InvariantChecker {
    /// The membership as of the last committed batch.
    ensemble: Ensemble,
    /// Proposed but uncommitted memberships, by zxid.
    lists: BTreeMap<Zxid, Ensemble>,
    /// Positions of all membership records ever proposed.
    changes: Vec<LogPosition>,
    /// The zxid of the last membership and the membership before it, kept until servers can know
    /// that the change is committed.
    leaving: Option<(Zxid, Ensemble)>,
    memberships_committed: usize,
    /// The voters of all memberships so far.
    voters: BTreeSet<u16>,
    /// The voters in the static configuration.
    configured: Vec<u16>,
    /// The committed history. Append-only.
    committed: Vec<LogPosition>,
    /// For each of `committed`, the epoch in which it was first published.
    commit_epochs: Vec<u32>,
    /// The highest commit zxid of any voter. Publishing may lag behind it during a tree
    /// replacement.
    called: Zxid,
    /// The end position of every proposed batch, by its first zxid.
    proposed: BTreeMap<Zxid, LogPosition>,
    leaders: BTreeMap<u32, u16>,
    votes: BTreeMap<(u16, u32), u16>,
    calls: BTreeMap<(u16, u16, u32), EpochKind>,
    servers: BTreeMap<u16, ObservedServer>,
    /// Servers whose disk was replaced and not yet admitted.
    non_members: BTreeSet<u16>,
}

/// The observed state of one server.
#[derive(Default)]
struct ObservedServer {
    /// Durable batch ends. Everything up to `floor` is in the snapshot.
    durable: Vec<LogPosition>,
    /// Batches appended but not durable yet.
    taken: Vec<LogPosition>,
    floor: Zxid,
    promised: u32,
    /// Number of batches of the committed history that the server has published or recovered.
    published: usize,
    wiped: bool,
    disk_id: u128,
    /// Batches on replaced disks, which may have been acknowledged.
    lost: Vec<LogPosition>,
    lost_floor: Zxid,
}

impl ObservedServer {
    fn has(&self, position: LogPosition) -> bool {
        position.zxid <= self.floor || at(&self.durable, position.zxid) == Some(position)
    }
}

impl ObservedServer {
    /// Whether `position` was on a replaced disk.
    fn had(&self, position: LogPosition) -> bool {
        position.zxid <= self.lost_floor || self.lost.contains(&position)
    }
}

fn at(ends: &[LogPosition], zxid: Zxid) -> Option<LogPosition> {
    ends.binary_search_by_key(&zxid, |p| p.zxid)
        .ok()
        .map(|i| ends[i])
}

impl InvariantChecker {
    pub(crate) fn new(ensemble: Ensemble) -> InvariantChecker {
        let servers = ensemble
            .servers()
            .map(|server| (server, ObservedServer::default()))
            .collect();
        InvariantChecker {
            lists: BTreeMap::new(),
            changes: Vec::new(),
            leaving: None,
            memberships_committed: 0,
            voters: ensemble.voters().collect(),
            configured: ensemble.voters().collect(),
            ensemble,
            committed: Vec::new(),
            commit_epochs: Vec::new(),
            called: Zxid::ZERO,
            proposed: BTreeMap::new(),
            leaders: BTreeMap::new(),
            votes: BTreeMap::new(),
            calls: BTreeMap::new(),
            servers,
            non_members: BTreeSet::new(),
        }
    }

    /// Whether `has` holds for a quorum of every membership in effect: the committed one, proposed
    /// ones, and one being left.
    pub(crate) fn is_quorum(&self, has: impl Fn(u16) -> bool) -> bool {
        let leaving = self.leaving.iter().map(|(_, list)| list);
        std::iter::once(&self.ensemble)
            .chain(self.lists.values())
            .chain(leaving)
            .all(|list| list.is_quorum(&has))
    }

    /// Returns the membership as of the last committed batch.
    pub(crate) fn ensemble(&self) -> &Ensemble {
        &self.ensemble
    }

    fn seen(&mut self, server: u16) -> &mut ObservedServer {
        self.servers
            .get_mut(&server)
            .expect("a server of the ensemble")
    }

    /// Returns the last committed zxid.
    pub(crate) fn last_committed(&self) -> Zxid {
        self.committed.last().map_or(Zxid::ZERO, |p| p.zxid)
    }

    pub(crate) fn batches_committed(&self) -> usize {
        self.committed.len()
    }

    pub(crate) fn memberships_committed(&self) -> usize {
        self.memberships_committed
    }

    /// Returns a server whose durable log holds the last batch that any server has logged, and with
    /// it every commit.
    pub(crate) fn holder_of_all_commits(&self) -> Option<u16> {
        let last = *self.proposed.last_key_value()?.1;
        self.servers
            .iter()
            .find(|(_, seen)| seen.has(last) && self.called <= last.zxid)
            .map(|(server, _)| *server)
    }

    /// Whether `other` is admitted, and has every committed batch that the disk of `server` holds.
    pub(crate) fn has_all_commits_of(&self, other: u16, server: u16) -> bool {
        let last = self
            .committed
            .iter()
            .rfind(|position| self.servers[&server].has(**position));
        !self.non_members.contains(&other)
            && last.is_none_or(|last| self.servers[&other].has(*last))
    }

    /// Asserts that a disconnect between correct servers has a benign cause (A9).
    pub(crate) fn complains(&mut self, server: u16, of: u16, why: &str) {
        let excused = [
            "peer's snapshot is older than the local commit zxid",
            "cannot store the peer's snapshot",
            "sync with the peer stalled",
            "peer stopped acknowledging batches",
            // Requests from an earlier sync attempt may still be queued behind a slow disk.
            "too many forwarded requests are queued",
        ];
        // After a faulty peer has raised the epoch this far, a server with a new disk has to wait
        // until it is plausible.
        let is_delayed = why == "peer claims an implausibly high epoch"
            && self.servers.values().any(|seen| seen.promised > 1 << 20);
        assert!(
            excused.contains(&why) || is_delayed,
            "A9: server {server} disconnects server {of}: {why}"
        );
    }

    /// Returns recent protocol state, from which plausible faulty messages are built.
    pub(crate) fn known(&self) -> ProtocolFacts {
        let last = |positions: &mut dyn DoubleEndedIterator<Item = LogPosition>| {
            positions.rev().take(8).collect::<Vec<_>>()
        };
        let positions = [
            last(&mut self.committed.iter().copied()),
            last(&mut self.proposed.values().copied()),
        ]
        .concat();
        let epoch = self.leaders.last_key_value().map_or(0, |(epoch, _)| *epoch);
        ProtocolFacts {
            epoch,
            positions,
            ..ProtocolFacts::default()
        }
    }

    // ---- logs and disks

    /// Records a server's commit zxid.
    pub(crate) fn commits(&mut self, server: u16, zxid: Zxid) {
        if self.voters.contains(&server) {
            self.called = self.called.max(zxid);
        }
    }

    /// Asserts that a batch that a server logs is in the data format that it has persisted (V1).
    pub(crate) fn reads(&self, server: u16, version: u16, batch: &Batch) {
        let needs = |op: &ArchivedOp<'_>| match op {
            ArchivedOp::Change(change) if change.starts_counting_sets() => {
                data_format::KEEPER_CVERSION
            }
            ArchivedOp::Identify { .. } | ArchivedOp::Replace => data_format::IDENTITIES_AND_TREES,
            _ => data_format::FIRST,
        };
        let reads = batch.txns().all(|txn| needs(&txn.op) <= version);
        assert!(
            reads,
            "V1: server {server} is to log {}, which needs a newer format than {version}",
            batch.position().zxid
        );
    }

    /// Checks a batch that a server appends to its log (A6, A7, R2).
    pub(crate) fn took(&mut self, server: u16, batch: &Batch) {
        let first = batch.header().first_zxid;
        let position = batch.position();
        self.spreads(server, batch);
        let voter = self.voters.contains(&server);
        assert!(
            voter || position.zxid <= self.called,
            "R2: observer {server} logs {first}, which is not committed"
        );
        let known = *self.proposed.entry(first).or_insert(position);
        assert_eq!(
            known, position,
            "A6: server {server} logs a batch at {first} that differs from the proposed one"
        );
        let overlaps = self
            .proposed
            .range(first.next()..position.zxid.next())
            .next();
        assert!(
            overlaps.is_none(),
            "A6: server {server} logs {first} to {} over {overlaps:x?}",
            position.zxid
        );
        assert!(
            first.counter() != 0 || batch.header().count == 1,
            "A7: {first} is not alone in its batch"
        );
        self.seen(server).taken.push(position);
    }

    /// Records a batch that a server sends or logs; the first to do so is its proposer. If it is a
    /// membership record, its voters may receive uncommitted batches from then on.
    pub(crate) fn spreads(&mut self, server: u16, batch: &Batch) {
        let position = batch.position();
        if let Some(members) = members_in(batch).filter(|_| !self.changes.contains(&position)) {
            self.changes.push(position);
            self.on_membership_proposed(server, position, Ensemble::from(&members));
        }
    }

    /// Checks a membership proposal: one at a time (C1), and only if a quorum of the new voters has
    /// caught up (C2). Proposals of later leaders are ignored, since this one cannot know them.
    fn on_membership_proposed(&mut self, server: u16, position: LogPosition, list: Ensemble) {
        let first = Zxid::begin(position.zxid.epoch());
        let before = self
            .lists
            .range(first..position.zxid)
            .next_back()
            .filter(|(zxid, _)| **zxid > self.called);
        assert!(
            before.is_none(),
            "C1: server {server} proposes a membership at {} while {before:?} is in flight",
            position.zxid
        );
        let begins = self
            .proposed
            .get(&first)
            .copied()
            .expect("a leader begins its epoch first");
        let caught_up = list.is_quorum(|voter| {
            self.servers[&voter].has(begins) || self.servers[&voter].had(begins)
        });
        assert!(
            caught_up,
            "C2: server {server} proposes {list:?}, of which too few have caught up"
        );
        self.voters.extend(list.voters());
        self.lists.insert(position.zxid, list);
    }

    /// Records that a server's log is durable up to `position`.
    pub(crate) fn durable(&mut self, server: u16, position: LogPosition) {
        let seen = self.seen(server);
        assert!(
            seen.durable
                .last()
                .is_none_or(|last| last.zxid < position.zxid),
            "A7: the durable zxid of server {server} decreases"
        );
        let written = seen
            .taken
            .iter()
            .position(|taken| *taken == position)
            .expect("D1: a durable batch must have been appended");
        seen.durable.extend(seen.taken.drain(..=written));
    }

    /// Checks a log truncation (B3). A server that has not promised the epoch of a commit is not in
    /// its quorum, and may still follow an earlier leader that lacks the batch.
    pub(crate) fn truncated(&mut self, server: u16, to: LogPosition) {
        let last = self.last_committed();
        let promised = self.seen(server).promised;
        let is_protected = |p: &LogPosition| {
            let index = self
                .committed
                .partition_point(|committed| committed.zxid < p.zxid);
            self.committed.get(index) == Some(p)
                && self.commit_epochs[index] <= promised.max(p.zxid.epoch())
        };
        let lost = self.servers[&server]
            .durable
            .iter()
            .rev()
            .take_while(|p| p.zxid > to.zxid)
            .find(|p| is_protected(p));
        assert!(
            lost.is_none(),
            "B3: server {server} truncates {lost:x?}, committed up to {last}"
        );
        let seen = self.seen(server);
        let keep = seen.durable.partition_point(|p| p.zxid <= to.zxid);
        seen.durable.truncate(keep);
        seen.taken.clear();
    }

    /// Checks a snapshot installation (B3, B5).
    pub(crate) fn installed(&mut self, server: u16, position: LogPosition) {
        assert_eq!(
            at(&self.committed, position.zxid),
            Some(position),
            "B5: server {server} installs a snapshot that was never committed"
        );
        let seen = self.seen(server);
        assert!(
            seen.floor <= position.zxid,
            "B3: server {server} goes back to an older snapshot"
        );
        seen.durable.clear();
        seen.taken.clear();
        seen.durable.push(position);
        seen.floor = position.zxid;
    }

    /// Checks a durable promise (A1).
    pub(crate) fn promised(&mut self, server: u16, epoch: u32) {
        let seen = self.seen(server);
        assert!(
            epoch >= seen.promised,
            "A1: server {server} promised {} and now {epoch}",
            seen.promised
        );
        seen.promised = epoch;
    }

    /// Checks a server's recovered state: no durable batch is lost (B2), and its commit zxid is
    /// really committed (D5).
    pub(crate) fn restarted(
        &mut self,
        server: u16,
        promised: u32,
        ends: &[LogPosition],
        snapshot: Option<LogPosition>,
        committed: Zxid,
    ) {
        let known = self.committed.partition_point(|p| p.zxid <= committed);
        let exact = committed == Zxid::ZERO || at(&self.committed, committed).is_some();
        assert!(
            exact,
            "D5: server {server} recovers commit zxid {committed}, which was never committed"
        );
        let seen = self.seen(server);
        let floor = snapshot.map_or(Zxid::ZERO, |p| p.zxid);
        let lost = seen
            .durable
            .iter()
            .find(|p| p.zxid > floor && at(ends, p.zxid) != Some(**p));
        assert!(
            lost.is_none() || seen.wiped,
            "B2: server {server} lost {lost:x?}, which was durable"
        );
        assert!(
            promised >= seen.promised || seen.wiped,
            "A1: server {server} forgot its promise of {}",
            seen.promised
        );
        seen.durable = ends
            .iter()
            .copied()
            .filter(|p| p.zxid > Zxid::ZERO)
            .collect();
        seen.taken.clear();
        seen.floor = floor;
        seen.promised = promised;
        seen.published = known;
        seen.wiped = false;
    }

    /// Records that a server's disk was replaced by an empty one.
    pub(crate) fn wiped(&mut self, server: u16) {
        let ObservedServer {
            durable,
            floor,
            mut lost,
            lost_floor,
            ..
        } = std::mem::take(self.seen(server));
        lost.extend(durable);
        *self.seen(server) = ObservedServer {
            wiped: true,
            lost,
            lost_floor: lost_floor.max(floor),
            ..ObservedServer::default()
        };
        self.votes.retain(|(voter, _), _| *voter != server);
        if !self.committed.is_empty() {
            self.non_members.insert(server);
        }
    }

    /// Records that a disk was rolled back to an old copy. The server votes as usual, but its vote
    /// must not count.
    pub(crate) fn put_back(&mut self, server: u16) {
        self.wiped(server);
        self.non_members.remove(&server);
    }

    /// Records a server's current disk id.
    pub(crate) fn has_disk(&mut self, server: u16, disk_id: u128) {
        self.seen(server).disk_id = disk_id;
    }

    /// Whether another current voter and another statically configured voter hold any history. If
    /// not, wiping `server` could lead to the bootstrap of a new ensemble.
    pub(crate) fn others_have_history(&self, server: u16) -> bool {
        let holds = |other: u16| {
            other != server
                && !(self.servers[&other].durable.is_empty()
                    && self.servers[&other].floor == Zxid::ZERO)
        };
        self.ensemble.voters().any(holds) && self.configured.iter().copied().any(holds)
    }

    /// Checks that an admission was committed without the admitted server (R3), unless its disk was
    /// already a member.
    fn admitted(&mut self, server: u16, disk_id: u128, position: LogPosition) {
        let others = self.ensemble.is_quorum(|voter| {
            voter != server
                && (self.servers[&voter].has(position) || self.servers[&voter].had(position))
        });
        assert!(
            others || !self.non_members.contains(&server),
            "R3: server {server} is admitted by {position:x?}, which too few others have"
        );
        if self.servers[&server].disk_id == disk_id {
            self.non_members.remove(&server);
        }
    }

    // ---- server actions

    /// Checks that epoch `of` has one leader (A2), and that a new leader has all batches committed
    /// in earlier epochs (A5). `has` tests whether its log contains a position.
    pub(crate) fn leads(&mut self, server: u16, of: u32, has: impl Fn(LogPosition) -> bool) {
        if let Some(known) = self.leaders.insert(of, server) {
            return assert_eq!(known, server, "A2: two servers lead epoch {of}");
        }
        let before = self.committed.partition_point(|p| p.zxid.epoch() < of);
        if let Some(last) = before.checked_sub(1).map(|i| self.committed[i]) {
            assert!(
                has(last) || last.zxid <= self.seen(server).floor,
                "A5: the leader of {of}, server {server}, lacks {last:x?}"
            );
        }
    }

    /// Checks that a serving follower has taken no other server for the leader of epoch `of` (A2).
    pub(crate) fn follows(&self, server: u16, leader: u16, of: u32) {
        assert_eq!(
            self.leaders.get(&of),
            Some(&leader),
            "A2: server {server} takes server {leader} for the leader of epoch {of}"
        );
    }

    /// Checks a message that a server sends (A3, A4, D1, D2, D3).
    pub(crate) fn sends(&mut self, server: u16, to: u16, message: &ZabMessage<'_>) {
        match message {
            ZabMessage::NewEpoch { epoch, kind, .. } => {
                self.calls.insert((server, to, *epoch), *kind);
                let promised = self.seen(server).promised;
                assert!(
                    promised >= *epoch,
                    "D2: server {server} announces epoch {epoch}, but has promised only {promised}"
                );
            }
            // A candidate that has lost the epoch now offers to relay it.
            ZabMessage::RelayOffer { epoch, on: true } => {
                _ = self.calls.remove(&(server, to, *epoch))
            }
            ZabMessage::AckEpoch {
                epoch,
                granted: true,
                member,
                table,
                ..
            } => {
                assert!(
                    !member || !self.non_members.contains(&server),
                    "A4: server {server} votes with a disk that is not admitted"
                );
                self.votes(server, to, *epoch, table);
            }
            ZabMessage::Ack { upto, .. } if upto.zxid > Zxid::ZERO => {
                assert!(
                    self.seen(server).has(*upto),
                    "D1: server {server} acknowledges {upto:x?}, which it could lose"
                );
            }
            ZabMessage::PreVote { last, .. } | ZabMessage::PreVoteReply { last, .. }
                if last.zxid > Zxid::ZERO =>
            {
                assert!(
                    self.seen(server).has(*last),
                    "D3: server {server} claims {last:x?}, which it could lose"
                );
            }
            _ => {}
        }
    }

    fn votes(&mut self, server: u16, to: u16, of: u32, table: &[LogPosition]) {
        let seen = self.seen(server);
        assert!(
            seen.promised >= of,
            "D2: server {server} acknowledges epoch {of} with {} promised",
            seen.promised
        );
        let last = table.last().copied().unwrap_or_default();
        assert!(
            last.zxid == Zxid::ZERO || seen.has(last),
            "D3: server {server} claims {last:x?}, which it could lose"
        );
        // An observer sends the same message to its relay, which has not requested a vote.
        if self
            .calls
            .get(&(to, server, of))
            .is_some_and(|kind| *kind != EpochKind::Established)
        {
            let known = *self.votes.entry((server, of)).or_insert(to);
            assert_eq!(known, to, "A3: server {server} votes twice in epoch {of}");
        }
    }

    /// Checks a published batch (B1, B4). Returns true if no server had published it before.
    pub(crate) fn published(&mut self, server: u16, batch: &Batch) -> bool {
        let position = batch.position();
        let index = self.seen(server).published;
        let first = index == self.committed.len();
        if first {
            let last = self.committed.last().copied().unwrap_or_default();
            assert_eq!(
                batch.header().prev_chain,
                last.chain,
                "B4: server {server} publishes {position:x?} after {last:x?}"
            );
            let servers = &self.servers;
            let ensemble = &self.ensemble;
            let list = self.lists.get(&position.zxid);
            let has = |voter: u16| servers[&voter].has(position) || servers[&voter].had(position);
            let safe = ensemble.is_quorum(has) && list.is_none_or(|list| list.is_quorum(has));
            assert!(
                safe,
                "B1: server {server} commits {position:x?}, which a quorum could lose"
            );
            self.committed.push(position);
            self.commit_epochs.push(self.servers[&server].promised);
            if let Some(list) = self.lists.remove(&position.zxid) {
                self.memberships_committed += 1;
                self.leaving = Some((position.zxid, std::mem::replace(&mut self.ensemble, list)));
            }
            self.leaving
                .take_if(|(zxid, _)| *zxid <= batch.header().committed);
            self.lists.retain(|zxid, _| *zxid > position.zxid);
            for txn in batch.txns() {
                if let ArchivedOp::Admit { server, disk_id } = &txn.op {
                    self.admitted(server.to_native(), u128::from_le_bytes(*disk_id), position);
                }
            }
        } else {
            assert_eq!(
                self.committed[index], position,
                "B4: server {server} publishes a different batch than other servers"
            );
        }
        self.seen(server).published += 1;
        first
    }

    /// Records that a snapshot replaced a server's state, so publishing continues after `zxid`.
    pub(crate) fn published_upto(&mut self, server: u16, zxid: Zxid) {
        let known = self.committed.partition_point(|p| p.zxid <= zxid);
        self.seen(server).published = known;
    }
}
