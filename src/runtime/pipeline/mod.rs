//! The part of a core's loop around `server::Pipeline`: requests of all shards, messages of other servers and ended writes in;
//! log writes, messages, committed batches and answers out. Runs on exactly one core.
//! Refuses to decide: this moves bytes.

mod cores;
mod standing;

use super::background::Background;
use super::commit_ring::CommitProducer;
use super::core::{CoreReport, Mail, PipelineMail, Server};
use super::files::FileDisk;
use super::links::{Identity, Link, PeerAddress, Standing};
use super::mesh::{ByteConsumer, SlotProducer};
use super::peers::Peers;
use super::ring::{Event, Ring, Target};
use super::start::Milestone;
use crate::admin::Log;
use crate::log::disk::Errno;
use crate::log::{Failure, Frame, OpId};
use crate::logging;
use crate::members::Members;
use crate::pipeline::committed::Committed;
use crate::pipeline::message::Down;
use crate::server::{self, Arrivals, Effect, Now, PeerNews};
use crate::wire::batch::Batch;
use crate::wire::zxid::Zxid;
use cores::{BEHIND_MS, Lane};
use standing::Record;
use std::collections::VecDeque;
use std::fmt::Display;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::{Arc, mpsc};

/// What did not fit into a ring is tried again after this.
const RETRY_MS: u64 = 1;
/// Exit code of a process whose disk has failed. Service managers rely on it.
pub const EXIT_DISK_FAILED: i32 = 4;

/// The pipeline's ends of the rings, one of each per core, and what it reaches others by.
pub struct Ends {
    pub server: Arc<Server>,
    pub commits: CommitProducer<Committed>,
    pub ups: Vec<ByteConsumer>,
    pub downs: Vec<SlotProducer<Down>>,
    pub disk: Arc<FileDisk>,
    pub background: Background,
    /// What handshakes with other servers say of this one: kept up to date here.
    pub introduction: Arc<Identity>,
    /// Told once when clients can be served first, and once when everything is written after a stop.
    pub milestones: mpsc::Sender<Milestone>,
    /// Takes each new membership, if it is saved outside the data directory.
    pub membership_file: Option<mpsc::Sender<Members>>,
}

/// See the module heading.
pub struct Pipeline {
    server: Arc<Server>,
    brain: server::Pipeline,
    commits: CommitProducer<Committed>,
    ups: Vec<ByteConsumer>,
    lanes: Vec<Lane>,
    disk: Arc<FileDisk>,
    background: Background,
    milestones: mpsc::Sender<Milestone>,
    /// Boot and server number, by which origins of this run are told.
    identity: (u32, u16),
    /// Batches that every core has passed and that something else still refers to.
    retired: VecDeque<Arc<Batch>>,
    /// By slot.
    segments: Vec<Option<File>>,
    /// Links with the other servers, once every core has its view of the tree; and links that came before they could be taken.
    peers: Option<Peers>,
    early: Vec<Link>,
    /// The servers of the ensemble, as its history has them.
    members: Option<Members>,
    membership_file: Option<mpsc::Sender<Members>>,
    /// The latest membership, until it is sent to `membership_file`.
    unsaved_members: Option<Members>,
    /// What handshakes say of this server.
    introduction: Arc<Identity>,
    /// This server is in no ensemble.
    alone: bool,
    record: Record,
    nudge_ms: u64,
    settled: bool,
}

/// What waits for the pipeline's turn.
struct Waiting<'a> {
    peers: Option<&'a mut Peers>,
    ups: &'a mut [ByteConsumer],
}

impl Arrivals for Waiting<'_> {
    fn next_news(&mut self) -> Option<PeerNews> {
        self.peers.as_mut()?.next_news()
    }

    fn refuse(&mut self, peer: u16, why: &'static str) {
        self.peers.as_mut().expect("only a server with peers hears from them").disconnect(peer, why);
    }

    fn peek(&self, shard: usize, max: usize, see: impl FnMut(&[u8])) {
        self.ups[shard].peek(max, see);
    }

    fn requests(&mut self, shard: usize, max: usize, take: impl FnMut(&[u8]) -> bool) {
        self.ups[shard].drain(max, take);
    }
}

impl Pipeline {
    /// `identity`: (boot, server) as in the Node's configuration. `alone`: this server is in no ensemble.
    pub fn new(ends: Ends, brain: server::Pipeline, identity: (u32, u16), alone: bool) -> Pipeline {
        let Ends { server, commits, ups, downs, disk, background, introduction, milestones, membership_file } = ends;
        Pipeline {
            server,
            brain,
            commits,
            ups,
            lanes: downs.into_iter().map(Lane::new).collect(),
            disk,
            background,
            milestones,
            identity,
            retired: VecDeque::new(),
            segments: Vec::new(),
            peers: None,
            early: Vec::new(),
            members: None,
            membership_file,
            unsaved_members: None,
            introduction,
            alone,
            record: Record::default(),
            nudge_ms: 0,
            settled: false,
        }
    }

    // ---- the two halves of a turn

    /// First in a turn: log writes that have ended, and what they commit.
    pub fn complete_writes(&mut self, ring: &mut Ring, now: Now) {
        while let Some(written) = ring.next_written() {
            let result = if written.errno == 0 { Ok(()) } else { Err(Errno(written.errno)) };
            self.brain.written(OpId(written.op), result, now);
            self.carry_out(ring);
        }
        self.hand_out(ring);
    }

    /// After this core's requests were read: orders what has come up and starts the next write.
    pub fn order(&mut self, ring: &mut Ring, now: Now) {
        self.reclaim();
        self.brain.turn(&mut Waiting { peers: self.peers.as_mut(), ups: &mut self.ups }, now);
        self.carry_out(ring);
        self.hand_out(ring);
        if !self.brain.is_busy() {
            self.keep_standing(now);
            self.save_members();
        }
        self.nudge(ring, now);
        self.keep_links(ring, now);
    }

    // ---- effects

    fn carry_out(&mut self, ring: &mut Ring) {
        while let Some(effect) = self.brain.next_effect() {
            match effect {
                Effect::Write { op, slot, offset, frame } => self.write(ring, op, slot, offset, frame),
                Effect::Members(members) => self.keep_links_with(members),
                Effect::Send { peer, message } => self.peers().send(peer, message),
                Effect::Disconnect { peer, why } => self.peers().disconnect(peer, why),
                Effect::Work(task) => self.background.send(task),
                Effect::TellAll(order) => self.server.post_all(|| Mail::Order(order.clone())),
                Effect::SetAside => {
                    self.disk.condemn().unwrap_or_else(|error| die(&error));
                    start_again("the data files are set aside, and everything comes from the other servers");
                }
                Effect::StartAgain => start_again("the log is whole again"),
                Effect::Fatal(failure) => die(&failure),
            }
        }
    }

    fn write(&mut self, ring: &mut Ring, op: OpId, slot: u32, offset: u64, frame: Frame) {
        let index = slot as usize;
        if index >= self.segments.len() {
            self.segments.resize_with(index + 1, || None);
        }
        if self.segments[index].is_none() {
            let opened = self.disk.segment(slot);
            let failure = |errno| Failure { file: crate::log::segment::file_name(slot), offset, errno };
            self.segments[index] = Some(opened.unwrap_or_else(|errno| die(&failure(errno))));
        }
        let file = self.segments[index].as_ref().expect("opened above").as_raw_fd();
        ring.write(op.0, Target { file, offset, dsync: true }, frame);
    }

    // ---- links

    fn peers(&mut self) -> &mut Peers {
        self.peers.as_mut().expect("only a server with peers talks to them")
    }

    /// The end of an operation on a link.
    pub fn link_event(&mut self, event: Event) {
        self.peers().handle(event);
    }

    /// The list of servers is another one now. Who left keeps its link, and follows for as long as it runs.
    fn keep_links_with(&mut self, members: Members) {
        let own = self.identity.1;
        if let Some(peers) = &mut self.peers {
            let others = members.servers().iter().filter(|server| server.id != own).map(PeerAddress::from).collect();
            if let Err(error) = peers.keep(others) {
                tracing::error!("a thread for links between servers cannot be started: {error}; start this server again");
            }
        }
        self.unsaved_members = self.membership_file.is_some().then(|| members.clone());
        self.members = Some(members);
    }

    fn save_members(&mut self) {
        if let Some(file) = &self.membership_file
            && let Some(members) = self.unsaved_members.take_if(|_| self.brain.node().has_caught_up())
        {
            file.send(members).expect("the thread runs until its sender is dropped");
        }
    }

    /// The end of a turn: what was said to other servers goes out, and the next handshake says what is so now.
    fn keep_links(&mut self, ring: &mut Ring, now: Now) {
        let Some(peers) = &mut self.peers else { return };
        let journal = self.brain.journal();
        let (promise, has_history) = (journal.superblock().promise(), journal.durable().zxid > Zxid::ZERO);
        self.introduction.set(Standing { cluster: promise.cluster, has_history, version: promise.version });
        let node = self.brain.node();
        peers.enforce_admission(&super::links::ReplicationView {
            membership: node.logged_members().or(self.members.as_ref()),
            requested: node.requested_members(),
            leader: if let crate::zab::Standing::Following { leader, .. } = node.standing() { Some(leader) } else { None },
            has_history,
            serving: node.serves(),
        });
        peers.tick(ring, now.ms);
    }

    // ---- messages and the wait

    /// When each session expires, wall time.
    pub fn session_expiries(&self, now: Now) -> Vec<(i64, i64)> {
        let wall = |at_ms: u64| now.wall_ms + at_ms as i64 - now.ms as i64;
        self.brain.node().session_expiries().map(|(session, at_ms)| (session, wall(at_ms))).collect()
    }

    /// How long the log and the other servers took, and what this server has for all.
    pub fn report_times(&self, report: &mut CoreReport) {
        report.log = Log { sessions_expired: self.brain.node().sessions_expired(), ..self.brain.timeline().log().clone() };
        report.tree_bytes = self.brain.tree().memory_bytes() as u64;
        report.local_sessions = self.brain.node().local_sessions() as u64;
        report.waits = Some(self.brain.node().waits());
        report.quota_refusals = self.brain.node().quota_refusals().clone();
        report.linked = self.peers.as_ref().map(Peers::addresses).unwrap_or_default();
    }

    /// A message for the pipeline.
    pub fn mail(&mut self, ring: &mut Ring, mail: PipelineMail, now: Now) {
        match mail {
            PipelineMail::Begin => self.brain.begin(now),
            PipelineMail::Done(done) => self.brain.done(done, now),
            PipelineMail::Evicted => self.brain.evicted(),
            PipelineMail::Stop => self.brain.stop(now),
            PipelineMail::Answered => self.brain.answered(now),
            PipelineMail::Swapped => self.brain.swapped(now),
            // Who has gone away meanwhile needs none.
            PipelineMail::BackupSource(to) => drop(to.send(self.brain.backup_source())),
            PipelineMail::Links(links) => {
                let mut peers = Peers::new(links);
                self.early.drain(..).for_each(|link| peers.add(link));
                self.peers = Some(peers);
                if let Some(members) = self.members.take() {
                    self.keep_links_with(members);
                }
            }
            PipelineMail::Link(link) => match &mut self.peers {
                Some(peers) => peers.add(link),
                None => self.early.push(link),
            },
        }
        self.carry_out(ring);
    }

    /// Whether requests wait in the rings, or news of peers.
    pub fn has_news(&self) -> bool {
        let has_requests = || self.brain.admits() && self.ups.iter().any(ByteConsumer::has_news);
        !self.brain.is_busy() && (self.peers.as_ref().is_some_and(Peers::has_news) || has_requests())
    }

    /// How long this core can sleep if nothing happens, in ms.
    pub fn idle_ms(&self, now: Now) -> u64 {
        if self.brain.tiding().is_some() || self.brain.node().has_more() {
            return RETRY_MS;
        }
        let links_ms = self.peers.as_ref().map(|peers| peers.deadline_ms().max(now.ms + 1));
        let nudge_ms = (self.commits.held() > 0).then_some(self.nudge_ms);
        let first_ms = [links_ms, nudge_ms].into_iter().flatten().fold(self.brain.deadline_ms(now, BEHIND_MS), u64::min);
        first_ms.saturating_sub(now.ms)
    }

    /// While stopping: says so once when nothing is left to do.
    pub fn settle(&mut self) {
        if !self.settled && self.brain.is_settled() {
            self.settled = true;
            // The stopping thread may have given up.
            let _ = self.milestones.send(Milestone::Settled);
        }
    }
}

/// Starts this program again, in the same process.
fn start_again(why: &str) -> ! {
    logging::say(format_args!("{why}: this server starts again"));
    let error = std::env::current_exe().map(|program| Command::new(program).args(std::env::args_os().skip(1)).exec());
    die(&error.unwrap_or_else(|error| error))
}

/// A failed disk: nothing that depends on it may be said any more, not even a farewell to clients.
pub fn die(failure: &dyn Display) -> ! {
    logging::say_why(format_args!("{failure}. The process ends; nothing acknowledged is lost if the disk keeps what it has confirmed"));
    std::process::exit(EXIT_DISK_FAILED)
}
