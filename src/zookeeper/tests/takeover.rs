//! Takeover tests against a model ensemble that commits, hangs and elects like ZooKeeper. New
//! servers follow it during the switch and must end up with every write that it ever committed.

use crate::{CutoverPlan, CutoverStep, TakeoverMarker, ZkFollower, ZkLeaderPacket, ZkLinkPhase};
use falconer_wire::batch::LogPosition;
use falconer_wire::jute;
use falconer_wire::random::SimRng;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

const ATTEMPT: i64 = 77;
const NEW_SERVERS: usize = 3;

/// A logged transaction.
struct ModelZkTxn {
    zxid: Zxid,
    bytes: Vec<u8>,
    /// The number of the write, or `None` for a marker.
    write: Option<u32>,
}

fn header(zxid: Zxid, session: i64, cxid: i32, kind: i32) -> Vec<u8> {
    let mut bytes = Vec::new();
    jute::write_i64(&mut bytes, session);
    jute::write_i32(&mut bytes, cxid);
    jute::write_i64(&mut bytes, zxid.into());
    jute::write_i64(&mut bytes, 0);
    jute::write_i32(&mut bytes, kind);
    bytes
}

fn path(write: u32) -> String {
    format!("/w{write}")
}

/// Builds the transaction that creates the node for a write.
fn creation(zxid: Zxid, write: u32) -> ModelZkTxn {
    let mut bytes = header(zxid, 1, 1, 1);
    jute::write_string(&mut bytes, &path(write));
    jute::write_buffer(&mut bytes, None);
    jute::write_i32(&mut bytes, -1);
    bytes.push(0);
    jute::write_i32(&mut bytes, -1);
    ModelZkTxn {
        zxid,
        bytes,
        write: Some(write),
    }
}

/// Builds the error transaction that a leader proposes for a marker request, with the request's
/// session and cxid.
fn refusal(zxid: Zxid, request: &[u8]) -> ModelZkTxn {
    let session = i64::from_be_bytes(request[16..24].try_into().unwrap());
    let cxid = i32::from_be_bytes(request[24..28].try_into().unwrap());
    let mut bytes = header(zxid, session, cxid, -1);
    jute::write_i32(&mut bytes, -112);
    ModelZkTxn {
        zxid,
        bytes,
        write: None,
    }
}

#[derive(Default)]
struct ModelZkServer {
    log: Vec<Rc<ModelZkTxn>>,
    dead: bool,
    hangs: bool,
}

/// A leader's view of one follower. `sent` and `acknowledged` are lengths of the leader's log.
struct ModelZkLearner {
    server: usize,
    sent: usize,
    acknowledged: usize,
    /// True while the server follows this leader.
    listens: bool,
}

/// A server that believes that it is the leader.
struct ModelZkLeader {
    server: usize,
    epoch: u32,
    learners: Vec<ModelZkLearner>,
    committed: usize,
}

#[derive(Default)]
struct ModelNewServer {
    follower: ZkFollower,
    /// The epoch of the connected leader.
    link: Option<u32>,
    packets: VecDeque<ZkLeaderPacket>,
    /// The writes that a server would have without waiting for the proof: those committed, or
    /// proposed on this link before the barrier.
    naive: BTreeSet<u32>,
    naive_end: bool,
}

struct TakeoverWorld {
    rng: SimRng,
    old: Vec<ModelZkServer>,
    /// Oldest first.
    leaders: Vec<ModelZkLeader>,
    epoch: u32,
    new: Vec<ModelNewServer>,
    writes: u32,
    /// Writes that may have been acknowledged to clients.
    committed: BTreeSet<u32>,
}

impl TakeoverWorld {
    fn new(seed: u64) -> TakeoverWorld {
        let mut rng = SimRng::new(seed);
        let voters = 2 + rng.below(4);
        let old = (0..voters).map(|_| ModelZkServer::default()).collect();
        let new = (0..NEW_SERVERS)
            .map(|_| ModelNewServer::default())
            .collect();
        TakeoverWorld {
            rng,
            old,
            leaders: Vec::new(),
            epoch: 0,
            new,
            writes: 0,
            committed: BTreeSet::new(),
        }
    }

    fn majority(&self) -> usize {
        self.old.len() / 2 + 1
    }

    /// Performs one random event.
    fn step(&mut self) {
        match self.rng.below(24) {
            0 => self.elect(),
            1 => self.hang_or_wake(),
            2 => self.step_down(),
            3..6 => self.write(),
            6..10 => {
                for _ in 0..4 {
                    self.deliver();
                }
            }
            10..14 => self.collect(),
            _ => {
                for _ in 0..6 {
                    self.follow();
                }
            }
        }
    }

    fn run_until(&mut self, steps: usize, done: impl Fn(&TakeoverWorld) -> bool) -> bool {
        (0..steps).any(|_| {
            self.step();
            done(self)
        })
    }

    // ---- the old ensemble

    fn works(&self, server: usize) -> bool {
        !self.old[server].dead && !self.old[server].hangs
    }

    /// Elects a new leader among the working servers if the newest leader is unresponsive.
    fn elect(&mut self) {
        if self
            .leaders
            .last()
            .is_some_and(|leader| self.works(leader.server))
        {
            return;
        }
        let taking_part: Vec<usize> = (0..self.old.len())
            .filter(|server| self.works(*server))
            .collect();
        if taking_part.len() < self.majority() {
            return;
        }
        let last = |server: &usize| {
            self.old[*server]
                .log
                .last()
                .map_or(Zxid::ZERO, |entry| entry.zxid)
        };
        let server = *taking_part
            .iter()
            .max_by_key(|server| last(server))
            .unwrap();
        let log = self.old[server].log.clone();
        for leader in &mut self.leaders {
            for learner in leader
                .learners
                .iter_mut()
                .filter(|learner| taking_part.contains(&learner.server))
            {
                learner.listens = false;
            }
        }
        self.leaders
            .retain(|leader| !taking_part.contains(&leader.server));
        let learner = |server| ModelZkLearner {
            server,
            sent: log.len(),
            acknowledged: log.len(),
            listens: true,
        };
        let learners = taking_part
            .iter()
            .filter(|other| **other != server)
            .map(|other| learner(*other))
            .collect();
        for server in &taking_part {
            self.old[*server].log = log.clone();
        }
        self.committed
            .extend(log.iter().filter_map(|entry| entry.write));
        self.epoch += 1;
        self.leaders.push(ModelZkLeader {
            server,
            epoch: self.epoch,
            learners,
            committed: log.len(),
        });
    }

    fn hang_or_wake(&mut self) {
        let server = self.rng.below(self.old.len());
        self.old[server].hangs ^= self.old[server].hangs || self.rng.chance(30);
    }

    /// Lets a leader notice that it has lost its quorum and step down. It then follows a newer
    /// leader if there is one, never an older one.
    fn step_down(&mut self) {
        if !self.rng.chance(15) {
            return;
        }
        let place = self.rng.below(self.leaders.len().max(1));
        let Some(leader) = self
            .leaders
            .get(place)
            .filter(|leader| self.works(leader.server))
        else {
            return;
        };
        if leader
            .learners
            .iter()
            .filter(|learner| learner.listens && !self.old[learner.server].dead)
            .count()
            + 1
            >= self.majority()
        {
            return;
        }
        let ModelZkLeader { server, epoch, .. } = self.leaders.remove(place);
        let old = &self.old;
        let is_newer = |newest: &&mut ModelZkLeader| {
            newest.epoch > epoch && !old[newest.server].dead && !old[newest.server].hangs
        };
        let Some(newest) = self.leaders.last_mut().filter(is_newer) else {
            return;
        };
        let log = self.old[newest.server].log.clone();
        newest.learners.retain(|learner| learner.server != server);
        newest.learners.push(ModelZkLearner {
            server,
            sent: log.len(),
            acknowledged: log.len(),
            listens: true,
        });
        self.old[server].log = log;
    }

    fn write(&mut self) {
        if self.leaders.is_empty() {
            return;
        }
        let place = self.rng.below(self.leaders.len());
        self.writes += 1;
        let write = self.writes;
        self.propose(place, |zxid| creation(zxid, write));
    }

    fn propose(&mut self, place: usize, make: impl FnOnce(Zxid) -> ModelZkTxn) {
        let ModelZkLeader { server, epoch, .. } = self.leaders[place];
        if !self.works(server) {
            return;
        }
        let log = &mut self.old[server].log;
        let begin = Zxid::begin(epoch);
        let entry = Rc::new(make(
            log.last().map_or(begin, |last| last.zxid.max(begin)).next(),
        ));
        log.push(entry.clone());
        self.send_to_new_servers(
            epoch,
            &ZkLeaderPacket::Proposal {
                entry: entry.bytes.clone(),
            },
        );
    }

    /// Sends a packet to the new servers that follow the leader of `epoch`.
    fn send_to_new_servers(&mut self, epoch: u32, packet: &ZkLeaderPacket) {
        for new in self.new.iter_mut().filter(|new| new.link == Some(epoch)) {
            new.packets.push_back(packet.clone());
        }
    }

    /// Delivers the next proposal to a working follower. Delivery continues while the leader hangs,
    /// because it has already sent them.
    fn deliver(&mut self) {
        let Some(leader) = self.leaders.last_mut() else {
            return;
        };
        let Some(place) =
            (!leader.learners.is_empty()).then(|| self.rng.below(leader.learners.len()))
        else {
            return;
        };
        let learner = &mut leader.learners[place];
        let ModelZkServer { dead, hangs, .. } = self.old[learner.server];
        if let Some(entry) = self.old[leader.server].log.get(learner.sent).cloned()
            && learner.listens
            && !dead
            && !hangs
        {
            self.old[learner.server].log.push(entry);
            learner.sent += 1;
        }
    }

    /// Lets a leader read acknowledgements, including those of servers that have since died or
    /// left, and commit what a quorum has.
    fn collect(&mut self) {
        let Some(place) = (!self.leaders.is_empty()).then(|| self.rng.below(self.leaders.len()))
        else {
            return;
        };
        if !self.works(self.leaders[place].server) {
            return;
        }
        let majority = self.majority();
        let leader = &mut self.leaders[place];
        for learner in &mut leader.learners {
            learner.acknowledged = learner.sent;
        }
        let epoch = leader.epoch;
        let mut commits = Vec::new();
        while leader
            .learners
            .iter()
            .filter(|learner| learner.acknowledged > leader.committed)
            .count()
            + 1
            >= majority
            && let Some(entry) = self.old[leader.server].log.get(leader.committed)
        {
            leader.committed += 1;
            self.committed.extend(entry.write);
            commits.push(ZkLeaderPacket::Commit { zxid: entry.zxid });
        }
        for commit in &commits {
            self.send_to_new_servers(epoch, commit);
        }
    }

    // ---- the new servers

    /// Lets one new server handle its next packet or look for a leader.
    fn follow(&mut self) {
        let place = self.rng.below(NEW_SERVERS);
        let new = &mut self.new[place];
        if new.follower.barrier().is_some() {
            return;
        }
        match new.packets.pop_front() {
            Some(packet) => {
                new.look(&packet);
                if new.follower.take(packet).is_err() {
                    new.link = None;
                }
            }
            None => {
                let leads = |leader: &&ModelZkLeader| {
                    Some(leader.epoch) == new.link && !self.old[leader.server].dead
                };
                if !self.leaders.iter().any(|leader| leads(&leader)) {
                    new.link = None;
                }
            }
        }
        if new.link.is_none() {
            self.dial(place);
        }
    }

    fn dial(&mut self, place: usize) {
        let new = &mut self.new[place];
        let leaders = &self.leaders;
        new.packets.clear();
        new.follower.dial(1000);
        new.naive = (1..=self.writes)
            .filter(|write| new.follower.tree().node(&path(*write)).is_some())
            .collect();
        let Some(leader) = (!leaders.is_empty()).then(|| self.rng.pick(leaders)) else {
            return;
        };
        if self.old[leader.server].dead || self.old[leader.server].hangs {
            return;
        }
        new.link = Some(leader.epoch);
        new.packets.extend([
            ZkLeaderPacket::LeaderInfo {
                epoch: leader.epoch,
            },
            ZkLeaderPacket::Diff,
        ]);
        let log = &self.old[leader.server].log;
        let missing = |entry: &&Rc<ModelZkTxn>| entry.zxid > new.follower.committed();
        for entry in log[..leader.committed].iter().filter(missing) {
            new.packets.extend([
                ZkLeaderPacket::Proposal {
                    entry: entry.bytes.clone(),
                },
                ZkLeaderPacket::Commit { zxid: entry.zxid },
            ]);
        }
        new.packets.extend([
            ZkLeaderPacket::NewLeader {
                zxid: Zxid::begin(leader.epoch),
                members: Vec::new(),
            },
            ZkLeaderPacket::UpToDate,
        ]);
        new.packets
            .extend(log[leader.committed..].iter().filter(missing).map(|entry| {
                ZkLeaderPacket::Proposal {
                    entry: entry.bytes.clone(),
                }
            }));
    }

    fn request(&mut self, mark: TakeoverMarker) {
        let Some(epoch) = self.new[0].link else {
            return;
        };
        if let Some(place) = self.leaders.iter().position(|leader| leader.epoch == epoch) {
            self.propose(place, |zxid| refusal(zxid, &mark.request(ATTEMPT)));
        }
    }

    fn most(&self, are: impl Fn(&ModelNewServer) -> bool) -> bool {
        self.new.iter().filter(|new| are(new)).count() > NEW_SERVERS / 2
    }

    /// Runs the switch and returns the committed writes that were lost, or `None` if it was
    /// aborted. `proves` enables the proof step.
    fn switch(&mut self, proves: bool) -> Option<Vec<u32>> {
        let epoch = self.new[0]
            .link
            .filter(|_| self.new[0].follower.phase() == ZkLinkPhase::Following)?;
        let leader = self
            .leaders
            .iter()
            .find(|leader| leader.epoch == epoch)?
            .server;
        let followers: Vec<u16> = (0..self.old.len())
            .filter(|server| *server != leader)
            .map(|server| server as u16)
            .collect();
        for step in CutoverPlan::new(leader as u16, &followers, &[]) {
            let pause = self.rng.below(30);
            self.run_until(pause, |_| false);
            match step {
                CutoverStep::Stop(server) => self.old[usize::from(server)].dead = true,
                CutoverStep::Prove => {
                    self.request(TakeoverMarker::Proof);
                    if !self.run_until(400, |world| {
                        world.most(|new| new.follower.proof() == Some(ATTEMPT))
                    }) && proves
                    {
                        return None;
                    }
                }
                CutoverStep::Barrier => {
                    self.request(TakeoverMarker::Barrier);
                    let ends = |new: &ModelNewServer| {
                        if proves {
                            new.follower.barrier().is_some()
                        } else {
                            new.naive_end
                        }
                    };
                    if !self.run_until(400, |world| world.most(ends)) {
                        return None;
                    }
                }
                CutoverStep::Write => return Some(self.lost(proves)),
                CutoverStep::Seal | CutoverStep::Open => {}
            }
        }
        None
    }

    fn lost(&mut self, proves: bool) -> Vec<u32> {
        let mut lost = BTreeSet::new();
        for new in std::mem::take(&mut self.new) {
            if proves && new.follower.barrier().is_some() {
                let history = new
                    .follower
                    .take_over()
                    .expect("the follower has the barrier");
                lost.extend(
                    self.committed
                        .iter()
                        .filter(|write| history.tree.node(&path(**write)).is_none()),
                );
            }
            if !proves && new.naive_end {
                lost.extend(self.committed.difference(&new.naive));
            }
        }
        lost.into_iter().collect()
    }
}

impl ModelNewServer {
    /// Tracks how a server that skips the proof would handle a packet.
    fn look(&mut self, packet: &ZkLeaderPacket) {
        let ZkLeaderPacket::Proposal { entry } = packet else {
            return;
        };
        let barrier = refusal(Zxid::ZERO, &TakeoverMarker::Barrier.request(ATTEMPT));
        if entry[..12] == barrier.bytes[..12] {
            self.naive_end = true;
        }
        if !self.naive_end && entry.get(28..32) == Some(&[0, 0, 0, 1]) {
            let name = jute::JuteReader::new(&entry[32..])
                .required()
                .unwrap()
                .into_owned();
            self.naive.insert(name[2..].parse().unwrap());
        }
    }
}

/// Runs one scenario and returns the committed writes that were lost, or `None` if the switch was
/// aborted.
fn switch(seed: u64, proves: bool) -> Option<Vec<u32>> {
    let mut world = TakeoverWorld::new(seed);
    world.run_until(600, |_| false);
    world.switch(proves)
}

#[test]
fn no_committed_write_is_lost() {
    let mut done = 0;
    let mut undone = 0;
    for seed in 0..3000 {
        match switch(seed, true) {
            None => undone += 1,
            Some(lost) => {
                assert!(
                    lost.is_empty(),
                    "seed {seed}: the writes {lost:?} were committed and are lost"
                );
                done += 1;
            }
        }
    }
    assert!(
        done > 500 && undone > 100,
        "{done} switches, {undone} aborted"
    );
}

/// Without waiting for a commit, the new servers can take over from a leader that has lost its
/// quorum.
#[test]
fn skipping_the_proof_step_loses_writes() {
    assert!((0..3000).any(|seed| switch(seed, false).is_some_and(|lost| !lost.is_empty())));
}

/// Returns a follower that is up to date with an empty ensemble in epoch 1.
fn following() -> ZkFollower {
    let mut follower = ZkFollower::default();
    follower.dial(1 << 32);
    let new_leader = ZkLeaderPacket::NewLeader {
        zxid: Zxid::begin(1),
        members: Vec::new(),
    };
    for packet in [
        ZkLeaderPacket::LeaderInfo { epoch: 1 },
        ZkLeaderPacket::Diff,
        new_leader,
        ZkLeaderPacket::UpToDate,
    ] {
        follower.take(packet).unwrap();
    }
    follower
}

fn commit(follower: &mut ZkFollower, txn: ModelZkTxn) {
    follower
        .take(ZkLeaderPacket::Proposal { entry: txn.bytes })
        .unwrap();
    follower
        .take(ZkLeaderPacket::Commit { zxid: txn.zxid })
        .unwrap();
}

#[test]
fn the_log_holds_everything_between_the_first_checkpoint_marker_and_the_barrier() {
    let mut follower = following();
    let zxid = |counter| Zxid::new(1, counter);
    follower.expect_checkpoint(ATTEMPT).unwrap();
    commit(&mut follower, creation(zxid(1), 1));
    assert!(follower.checkpoint_tree(ATTEMPT).unwrap().is_none());
    for counter in 2..4 {
        commit(
            &mut follower,
            refusal(zxid(counter), &ZkFollower::checkpoint_request(ATTEMPT)),
        )
    }
    commit(&mut follower, creation(zxid(4), 2));
    let lease = follower.checkpoint_tree(ATTEMPT).unwrap().unwrap();
    assert_eq!(
        (
            lease.zxid(),
            follower.committed(),
            lease.tree().node(&path(2))
        ),
        (zxid(2), zxid(4), None)
    );
    drop(lease);
    follower
        .start_log(
            ATTEMPT,
            7,
            LogPosition {
                zxid: zxid(2),
                chain: 1,
            },
        )
        .unwrap();
    commit(
        &mut follower,
        refusal(zxid(5), &TakeoverMarker::Proof.request(ATTEMPT)),
    );
    for txn in [
        creation(zxid(6), 3),
        refusal(zxid(7), &TakeoverMarker::Barrier.request(ATTEMPT)),
        creation(zxid(8), 4),
    ] {
        follower
            .take(ZkLeaderPacket::Proposal { entry: txn.bytes })
            .unwrap();
    }
    let batches = follower.finish_log(ATTEMPT).unwrap();
    let ranges: Vec<_> = batches
        .iter()
        .map(|batch| batch.header())
        .map(|it| (it.first_zxid, it.last_zxid, it.committed))
        .collect();
    assert_eq!(
        ranges,
        [(zxid(3), zxid(6), zxid(2)), (zxid(7), zxid(7), zxid(6))]
    );
}

#[test]
fn a_checkpoint_ends_with_its_link_and_loses_no_transaction() {
    let mut follower = following();
    follower.expect_checkpoint(ATTEMPT).unwrap();
    commit(
        &mut follower,
        refusal(Zxid::new(1, 1), &ZkFollower::checkpoint_request(ATTEMPT)),
    );
    commit(&mut follower, creation(Zxid::new(1, 2), 1));
    follower.dial(1 << 32);
    assert!(
        follower.checkpoint_tree(ATTEMPT).is_err() && follower.expect_checkpoint(ATTEMPT).is_err()
    );
    follower
        .take(ZkLeaderPacket::LeaderInfo { epoch: 2 })
        .unwrap();
    assert!(follower.tree().node(&path(1)).is_some());
}

#[test]
fn a_commit_of_the_barrier_fails_the_attempt() {
    let mut follower = following();
    let proof = refusal(Zxid::new(1, 1), &TakeoverMarker::Proof.request(ATTEMPT));
    commit(&mut follower, proof);
    let write = creation(Zxid::new(1, 2), 1);
    let barrier = refusal(Zxid::new(1, 3), &TakeoverMarker::Barrier.request(ATTEMPT));
    for entry in [write.bytes, barrier.bytes] {
        follower.take(ZkLeaderPacket::Proposal { entry }).unwrap();
    }

    // The stopped follower may have acknowledged an earlier proposal.
    let late_commit = ZkLeaderPacket::Commit { zxid: write.zxid };
    assert_eq!(follower.take(late_commit), Ok(None));
    assert!(follower.barrier().is_some());

    assert_eq!(
        follower.take(ZkLeaderPacket::Commit { zxid: barrier.zxid }),
        Err(crate::ZkLinkError::StillCommitting)
    );
    assert_eq!(follower.barrier(), None);
    assert!(follower.check_log(ATTEMPT).unwrap_err().contains("quorum"));
}
