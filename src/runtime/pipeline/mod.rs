//! I/O driver of `pipeline::Pipeline`. Runs on exactly one core.
//!
//! Its inputs are requests from all shards, peer messages and completed log writes. Its outputs are log writes, peer messages, committed
//! batches and responses.

mod cores;
mod standing;

use crate::background::Background;
use crate::commit_ring::CommitProducer;
use crate::control::{CoreReport, Mail, PipelineMail, Server};
use crate::lifecycle::{Milestone, die};
use crate::links::{Identity, Link, PeerAddress, Standing};
use crate::logging;
use crate::mesh::{ByteConsumer, SlotProducer};
use crate::os::files::FileDisk;
use crate::peers::Peers;
use crate::ring::{Event, Ring, Target};
use cores::{BEHIND_MS, Lane};
use falconer_core::handoff::committed::Committed;
use falconer_core::handoff::message::Down;
use falconer_core::log::disk::Errno;
use falconer_core::log::{Failure, Frame, OpId};
use falconer_core::pipeline::{self, Arrivals, Effect, Now, PeerNews};
use falconer_core::timing::Log;
use falconer_wire::batch::Batch;
use falconer_wire::members::Members;
use falconer_wire::zxid::Zxid;
use standing::Record;
use std::collections::VecDeque;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::{Arc, mpsc};

/// Retry interval while a ring is full.
const RETRY_MS: u64 = 1;
/// The pipeline's ends of the rings to and from each core, and its handles to other threads.
pub struct Ends {
    pub server: Arc<Server>,
    pub commits: CommitProducer<Committed>,
    pub ups: Vec<ByteConsumer>,
    pub downs: Vec<SlotProducer<Down>>,
    pub disk: Arc<FileDisk>,
    pub background: Background,
    /// The state that peer handshakes advertise. The pipeline keeps it current.
    pub introduction: Arc<Identity>,
    /// Notified once when clients can first be served, and once when the log is flushed at shutdown.
    pub milestones: mpsc::Sender<Milestone>,
    /// Takes each new membership, if it is saved outside the data directory.
    pub membership_file: Option<mpsc::Sender<Members>>,
}

/// Feeds the pipeline state machine and carries out its effects.
pub struct Pipeline {
    server: Arc<Server>,
    brain: pipeline::Pipeline,
    commits: CommitProducer<Committed>,
    ups: Vec<ByteConsumer>,
    lanes: Vec<Lane>,
    disk: Arc<FileDisk>,
    background: Background,
    milestones: mpsc::Sender<Milestone>,
    /// Boot number and server id, which identify transactions that originated in this process.
    identity: (u32, u16),
    /// Batches that every core has applied but that are still referenced.
    retired: VecDeque<Arc<Batch>>,
    /// Open segment files, indexed by slot.
    segments: Vec<Option<File>>,
    /// Peer links, set once every core has its view of the tree. Links that arrive before that wait in `early`.
    peers: Option<Peers>,
    early: Vec<Link>,
    /// The membership according to the log.
    members: Option<Members>,
    membership_file: Option<mpsc::Sender<Members>>,
    /// The latest membership, until it is sent to `membership_file`.
    unsaved_members: Option<Members>,
    /// The state that peer handshakes advertise.
    introduction: Arc<Identity>,
    /// True for a standalone server.
    alone: bool,
    record: Record,
    nudge_ms: u64,
    settled: bool,
}

/// The pipeline's pending inputs.
struct Waiting<'a> {
    peers: Option<&'a mut Peers>,
    ups: &'a mut [ByteConsumer],
}

impl Arrivals for Waiting<'_> {
    fn next_news(&mut self) -> Option<PeerNews> {
        self.peers.as_mut()?.next_news()
    }

    fn refuse(&mut self, peer: u16, why: &'static str) {
        self.peers.as_mut().expect("a peer event implies peer links").disconnect(peer, why);
    }

    fn peek(&self, shard: usize, max: usize, see: impl FnMut(&[u8])) {
        self.ups[shard].peek(max, see);
    }

    fn requests(&mut self, shard: usize, max: usize, take: impl FnMut(&[u8]) -> bool) {
        self.ups[shard].drain(max, take);
    }
}

impl Pipeline {
    /// `identity` is (boot, server id), as in the sequencer's configuration. `alone` is true for a standalone server.
    pub fn new(ends: Ends, brain: pipeline::Pipeline, identity: (u32, u16), alone: bool) -> Pipeline {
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

    // ---- the two halves of a loop iteration

    /// Handles completed log writes and publishes what they commit. Runs first in an iteration.
    pub fn complete_writes(&mut self, ring: &mut Ring, now: Now) {
        while let Some(written) = ring.next_written() {
            let result = if written.errno == 0 { Ok(()) } else { Err(Errno(written.errno)) };
            self.brain.written(OpId(written.op), result, now);
            self.carry_out(ring);
        }
        self.hand_out(ring);
    }

    /// Orders the submitted requests and starts the next log write. Runs after this core has read its clients' requests.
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
                    start_again("the data files will be quarantined and the data fetched from the other servers");
                }
                Effect::StartAgain => start_again("the log has been repaired"),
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
            let failure = |errno| Failure { file: falconer_core::log::segment::file_name(slot), offset, errno };
            self.segments[index] = Some(opened.unwrap_or_else(|errno| die(&failure(errno))));
        }
        let file = self.segments[index].as_ref().expect("opened above").as_raw_fd();
        ring.write(op.0, Target { file, offset, dsync: true }, frame);
    }

    // ---- links

    fn peers(&mut self) -> &mut Peers {
        self.peers.as_mut().expect("only an ensemble member talks to peers")
    }

    /// Handles the completion of an operation on a peer link.
    pub fn link_event(&mut self, event: Event) {
        self.peers().handle(event);
    }

    /// Updates the peer set after a membership change. A removed server keeps its link and follows until it stops.
    fn keep_links_with(&mut self, members: Members) {
        let own = self.identity.1;
        if let Some(peers) = &mut self.peers {
            let others = members.servers().iter().filter(|server| server.id != own).map(PeerAddress::from).collect();
            if let Err(error) = peers.keep(others) {
                tracing::error!(%error, "cannot start a thread for peer links; restart this server");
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

    /// Sends queued peer messages and updates the state that handshakes advertise. Runs last in an iteration.
    fn keep_links(&mut self, ring: &mut Ring, now: Now) {
        let Some(peers) = &mut self.peers else { return };
        let journal = self.brain.journal();
        let (promise, has_history) = (journal.superblock().promise(), journal.durable().zxid > Zxid::ZERO);
        self.introduction.set(Standing { cluster: promise.cluster, has_history, version: promise.version });
        let node = self.brain.node();
        peers.enforce_admission(&crate::links::ReplicationView {
            membership: node.logged_members().or(self.members.as_ref()),
            requested: node.requested_members(),
            leader: if let falconer_core::zab::Standing::Following { leader, .. } = node.standing() { Some(leader) } else { None },
            has_history,
            serving: node.serves(),
        });
        peers.tick(ring, now.ms);
    }

    // ---- control messages and sleeping

    /// Returns each session's id and expiry time in wall-clock ms.
    pub fn session_expiries(&self, now: Now) -> Vec<(i64, i64)> {
        let wall = |at_ms: u64| now.wall_ms + at_ms as i64 - now.ms as i64;
        self.brain.node().session_expiries().map(|(session, at_ms)| (session, wall(at_ms))).collect()
    }

    /// Adds the stats that only the pipeline has to `report`: log and quorum latencies, memory use, queue sizes and peers.
    pub fn report_times(&self, report: &mut CoreReport) {
        report.log = Log { sessions_expired: self.brain.node().sessions_expired(), ..self.brain.timeline().log().clone() };
        report.tree_bytes = self.brain.tree().memory_bytes() as u64;
        report.local_sessions = self.brain.node().local_sessions() as u64;
        report.waits = Some(self.brain.node().waits());
        report.quota_refusals = self.brain.node().quota_refusals().clone();
        report.linked = self.peers.as_ref().map(Peers::addresses).unwrap_or_default();
    }

    /// Handles a control message.
    pub fn mail(&mut self, ring: &mut Ring, mail: PipelineMail, now: Now) {
        match mail {
            PipelineMail::Begin => self.brain.begin(now),
            PipelineMail::Done(done) => self.brain.done(done, now),
            PipelineMail::Evicted => self.brain.evicted(),
            PipelineMail::Stop => self.brain.stop(now),
            PipelineMail::Answered => self.brain.answered(now),
            PipelineMail::Swapped => self.brain.swapped(now),
            // The requester may be gone.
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

    /// Returns true if there are requests or peer events that the pipeline can process now.
    pub fn has_news(&self) -> bool {
        let has_requests = || self.brain.admits() && self.ups.iter().any(ByteConsumer::has_news);
        !self.brain.is_busy() && (self.peers.as_ref().is_some_and(Peers::has_news) || has_requests())
    }

    /// Returns how long this core may sleep, in ms.
    pub fn idle_ms(&self, now: Now) -> u64 {
        if self.brain.tiding().is_some() || self.brain.node().has_more() {
            return RETRY_MS;
        }
        let links_ms = self.peers.as_ref().map(|peers| peers.deadline_ms().max(now.ms + 1));
        let nudge_ms = (self.commits.held() > 0).then_some(self.nudge_ms);
        let first_ms = [links_ms, nudge_ms].into_iter().flatten().fold(self.brain.deadline_ms(now, BEHIND_MS), u64::min);
        first_ms.saturating_sub(now.ms)
    }

    /// During shutdown, notifies the main thread once all work has drained.
    pub fn settle(&mut self) {
        if !self.settled && self.brain.is_settled() {
            self.settled = true;
            // The main thread may have timed out.
            let _ = self.milestones.send(Milestone::Settled);
        }
    }
}

/// Re-executes this program in the same process.
fn start_again(why: &str) -> ! {
    logging::say(format_args!("restarting: {why}"));
    let error = std::env::current_exe().map(|program| Command::new(program).args(std::env::args_os().skip(1)).exec());
    die(&error.unwrap_or_else(|error| error))
}
