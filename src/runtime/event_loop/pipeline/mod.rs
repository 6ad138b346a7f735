//! I/O driver of `pipeline::Pipeline`. Runs on exactly one core.
//!
//! Its inputs are requests from all shards, peer messages and completed log writes. Its outputs are
//! log writes, peer messages, committed batches and responses.

mod cores;
mod log_writer;
mod role;
mod write_timer;

use crate::background::BackgroundThreads;
use crate::channel::commit_ring::CommitProducer;
use crate::channel::mesh::{ByteConsumer, SlotProducer};
use crate::control::{
    CoreMessage, CoreReport, FourLetterRequest, FourLetterRequester, PipelineMessage, ServerShared,
    Uptime,
};
use crate::data_dir::FileDisk;
use crate::lifecycle::{LifecycleEvent, die, restart};
use crate::peer::driver::PeerLinkDriver;
use crate::peer::links::{DurableClusterState, PeerAddress, PeerLink, SharedClusterState};
use crate::peer::queries::{IncomingQuery, PeerQueryMessage, QueryAction};
use crate::peer::send_thread::SendThread;
use crate::repair;
use crate::ring::{IoEvent, IoRing};
use cores::ResponseLanes;
use falconer_admin::PipelineStats;
use falconer_core::handoff::committed::CommittedBatch;
use falconer_core::handoff::long_record::LongRecord;
use falconer_core::handoff::message::FromSequencer;
use falconer_core::handoff::wake::CatchUpTimer;
use falconer_core::pipeline::work::TaskResult;
use falconer_core::pipeline::{
    self, ClockReading, PeerEvent, PipelineEffect, PipelineInputs, PipelineStatus,
};
use falconer_core::timing::Log;
use falconer_log::LogWriteId;
use falconer_log::disk::Errno;
use falconer_wire::batch::Batch;
use falconer_wire::members::Members;
use falconer_wire::zxid::Zxid;
use log_writer::{LogWrite, LogWriter};
use role::RoleTracker;
use std::collections::VecDeque;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use write_timer::WriteTimer;

/// While the apply stage runs, the sequencer must keep it supplied, and leaves the submission of
/// log writes from this size to a worker.
const WORKER_WRITE_BYTES_MIN: usize = 16 << 10;

/// The pipeline's ends of the rings to and from each core, and its handles to other threads.
pub(crate) struct PipelineChannels {
    pub server: Arc<ServerShared>,
    pub commits: CommitProducer<CommittedBatch>,
    pub submits: Vec<ByteConsumer>,
    pub responses: Vec<SlotProducer<FromSequencer>>,
    pub disk: Arc<FileDisk>,
    pub background: BackgroundThreads,
    /// The state that peer handshakes advertise. The pipeline keeps it current.
    pub advertised: Arc<SharedClusterState>,
    /// Notified once when clients can first be served, and once when the log is flushed at
    /// shutdown.
    pub milestones: mpsc::Sender<LifecycleEvent>,
    /// Takes each new membership, if it is saved outside the data directory.
    pub membership_file: Option<mpsc::Sender<Members>>,
}

/// Feeds the pipeline state machine and carries out its effects.
pub(crate) struct PipelineDriver {
    server: Arc<ServerShared>,
    pipeline: pipeline::Pipeline,
    commits: CommitProducer<CommittedBatch>,
    submits: Vec<ByteConsumer>,
    lanes: ResponseLanes,
    disk: Arc<FileDisk>,
    background: BackgroundThreads,
    milestones: mpsc::Sender<LifecycleEvent>,
    server_id: u16,
    /// Batches that every core has applied but that are still referenced.
    retired: VecDeque<Arc<Batch>>,
    log_writer: LogWriter,
    /// Peer links, set once every core has its view of the tree. Links that arrive before that wait
    /// in `early_links`.
    peers: Option<PeerLinkDriver>,
    early_links: Vec<PeerLink>,
    /// The membership according to the log.
    members: Option<Members>,
    membership_file: Option<mpsc::Sender<Members>>,
    /// The latest membership, until it is sent to `membership_file`.
    unsaved_members: Option<Members>,
    /// The state that peer handshakes advertise.
    introduction: Arc<SharedClusterState>,
    is_standalone: bool,
    role_tracker: RoleTracker,
    write_timer: WriteTimer,
    snapshots_failed: u64,
    catch_up: CatchUpTimer,
    /// When the pipeline must run again, if no request or peer message arrives. 0 after any other
    /// input.
    due_ms: u64,
    /// Shutdown has been requested.
    is_stopping: bool,
    drained: bool,
}

/// The pipeline's pending inputs.
struct PendingInputs<'a> {
    peers: Option<&'a mut PeerLinkDriver>,
    submits: &'a mut [ByteConsumer],
}

impl PipelineInputs for PendingInputs<'_> {
    fn next_peer_event(&mut self) -> Option<PeerEvent> {
        self.peers.as_mut()?.next_peer_event()
    }

    fn next_receiving(&mut self) -> Option<u16> {
        self.peers.as_mut()?.next_receiving()
    }

    fn refuse(&mut self, peer: u16, why: &'static str) {
        self.peers
            .as_mut()
            .expect("a peer event implies peer links")
            .disconnect(peer, why);
    }

    fn has_requests(&self, shard: usize) -> bool {
        self.submits[shard].has_pending()
    }

    fn requests(
        &mut self,
        shard: usize,
        max: usize,
        take: impl FnMut(&[u8], Option<&LongRecord>) -> bool,
    ) {
        self.submits[shard].drain(max, take);
    }
}

impl PipelineDriver {
    pub(crate) fn new(
        ends: PipelineChannels,
        pipeline: pipeline::Pipeline,
        server_id: u16,
        is_standalone: bool,
    ) -> PipelineDriver {
        let PipelineChannels {
            server,
            commits,
            submits,
            responses,
            disk,
            background,
            advertised: introduction,
            milestones,
            membership_file,
        } = ends;
        PipelineDriver {
            server,
            pipeline,
            commits,
            submits,
            lanes: ResponseLanes::new(responses),
            log_writer: LogWriter::new(disk.clone()),
            disk,
            background,
            milestones,
            server_id,
            retired: VecDeque::new(),
            peers: None,
            early_links: Vec::new(),
            members: None,
            membership_file,
            unsaved_members: None,
            introduction,
            is_standalone,
            role_tracker: RoleTracker::default(),
            write_timer: WriteTimer::default(),
            snapshots_failed: 0,
            catch_up: CatchUpTimer::default(),
            due_ms: 0,
            is_stopping: false,
            drained: false,
        }
    }

    // ---- the two halves of a loop iteration

    /// Handles completed log writes and publishes what they commit. Runs first in an iteration.
    pub(crate) fn complete_writes(&mut self, ring: &mut IoRing, now: Uptime) {
        while let Some((op, result)) = self.log_writer.next_completion(ring) {
            self.due_ms = 0;
            self.on_written(op, result, now.with_wall_clock());
            self.apply_effects(ring);

            // Otherwise the kernel would get the next write only at the end of the iteration.
            if self.log_writer.is_writing() {
                ring.enter(None).expect("cannot submit to the I/O ring");
            }
        }
        self.publish_to_cores(ring);
    }

    /// Orders the submitted requests and starts the next log write. Runs after this core has read
    /// its clients' requests.
    pub(crate) fn order(&mut self, ring: &mut IoRing, now: Uptime) {
        self.reclaim();
        if self.has_work(now) {
            let now = now.with_wall_clock();
            self.run_pipeline(ring, now);
            self.due_ms = self.pipeline.wake_ms(now);
        }
        self.wake_lagging(ring, now);
    }

    /// Returns false in an iteration that only serves reads or completes sends.
    fn has_work(&self, now: Uptime) -> bool {
        let has_link_work = |peers: &PeerLinkDriver| peers.is_tick_due(now.ms);
        now.ms >= self.due_ms
            || self.pipeline.has_more()
            || self.pipeline.commit_window_end_us().is_some()
            || self.has_pending()
            || self.peers.as_ref().is_some_and(has_link_work)
    }

    fn run_pipeline(&mut self, ring: &mut IoRing, now: ClockReading) {
        self.pipeline
            .set_reserve_in_use(self.disk.is_reserve_in_use());
        self.pipeline.set_disk_room(self.disk.room());
        if let Some(files) = self.disk.take_missing_files() {
            self.pipeline.on_missing_files(&files, now);
        }
        self.pipeline.run_iteration(
            &mut PendingInputs {
                peers: self.peers.as_mut(),
                submits: &mut self.submits,
            },
            now,
        );
        self.apply_effects(ring);
        self.publish_to_cores(ring);
        if !self.pipeline.is_busy() {
            self.update_role(now);
            self.save_members();
        }
        self.drive_links(ring, now);
        if let Some(view) = self.pipeline.next_scrub(now) {
            self.background.scrub(view);
        }
        if let Some((corruption, allowed)) = self.pipeline.repair().filter(|_| !self.is_stopping) {
            repair::restart_corrupt_server(&self.disk, corruption, allowed, now.wall_ms);
        }
    }

    // ---- effects

    fn apply_effects(&mut self, ring: &mut IoRing) {
        while let Some(effect) = self.pipeline.next_effect() {
            match effect {
                PipelineEffect::Write {
                    op,
                    slot,
                    offset,
                    frame,
                } => self.write(
                    ring,
                    LogWrite {
                        op,
                        slot,
                        offset,
                        frame,
                    },
                ),
                PipelineEffect::Members(members) => self.on_membership_change(members),
                PipelineEffect::Send { peer, message } => self.peers().send(peer, message),
                PipelineEffect::Disconnect { peer, why } => self.peers().disconnect(peer, why),
                PipelineEffect::Work(task) => self.background.send(task),
                PipelineEffect::Broadcast(order) => {
                    self.server.post_all(|| CoreMessage::Order(order.clone()))
                }
                PipelineEffect::Quarantine => repair::restart_in_quarantine(&self.disk),
                PipelineEffect::Restart if self.pipeline.is_installing() => {
                    restart("the leader's snapshot does not fit in memory next to the old tree")
                }
                PipelineEffect::Restart => restart("the log has been repaired"),
                PipelineEffect::Fatal(failure) => die(&failure),
            }
        }
    }

    fn write(&mut self, ring: &mut IoRing, write: LogWrite) {
        let op = write.op;
        self.write_timer.on_started(op, self.server.uptime().ms);
        self.disk.set_deferrable(self.pipeline.deferrable_writes());

        let is_worth_a_worker = self.pipeline.is_using_apply_stage()
            && write.frame.byte_count() >= WORKER_WRITE_BYTES_MIN;
        let superblock = self.pipeline.superblock();
        if let Err(errno) = self
            .log_writer
            .start(ring, write, superblock, is_worth_a_worker)
        {
            self.on_written(op, Err(errno), self.server.now());
        }
    }

    fn on_task_done(&mut self, result: TaskResult, now: ClockReading) {
        self.snapshots_failed += u64::from(matches!(result, TaskResult::SnapshotWritten(Err(_))));
        let may_change_files = matches!(result, TaskResult::Job(_));
        self.pipeline.on_task_done(result, now);
        self.disk.set_deferrable(self.pipeline.deferrable_writes());
        if may_change_files {
            self.disk.expect_files(self.pipeline.superblock());
        }
    }

    fn on_written(&mut self, op: LogWriteId, result: Result<(), Errno>, now: ClockReading) {
        self.write_timer.on_completed(op, now.ms);
        if let Err(errno) = result {
            self.disk.on_log_write_error(errno);
        }
        self.pipeline.on_log_written(op, result, now);
        self.disk.on_durable(self.pipeline.durable().zxid());
    }

    // ---- links

    fn peers(&mut self) -> &mut PeerLinkDriver {
        self.peers
            .as_mut()
            .expect("only an ensemble member talks to peers")
    }

    fn start_send_thread(&self, peers: &mut PeerLinkDriver) {
        let server = self.server.clone();
        match SendThread::start(move |sent| server.post_pipeline(PipelineMessage::LinksSent(sent)))
        {
            Ok(thread) => peers.set_send_thread(thread),
            Err(error) => {
                tracing::warn!(%error, "cannot start the thread for peer sends; the sequencer does its work")
            }
        }
    }

    /// Handles the completion of an operation on a peer link.
    pub(crate) fn link_event(&mut self, event: IoEvent) {
        self.peers().handle(event);
    }

    /// Updates the peer set after a membership change. A removed server keeps its link and follows
    /// until it stops.
    fn on_membership_change(&mut self, members: Members) {
        let own = self.server_id;
        if let Some(peers) = &mut self.peers {
            let others = members
                .servers()
                .iter()
                .filter(|server| server.id != own)
                .map(PeerAddress::from)
                .collect();
            if let Err(error) = peers.keep(others) {
                tracing::error!(%error, "cannot start a thread for peer links; restart this server");
            }
        }
        self.unsaved_members = self.membership_file.is_some().then(|| members.clone());
        self.members = Some(members);
    }

    fn save_members(&mut self) {
        if let Some(file) = &self.membership_file
            && let Some(members) = self
                .unsaved_members
                .take_if(|_| self.pipeline.service().has_caught_up)
        {
            file.send(members)
                .expect("the thread runs until its sender is dropped");
        }
    }

    /// Sends queued peer messages and updates the state that handshakes advertise. Runs last in an
    /// iteration.
    fn drive_links(&mut self, ring: &mut IoRing, now: ClockReading) {
        let Some(peers) = &mut self.peers else { return };
        let promise = self.pipeline.superblock().promise();
        let has_history = self.pipeline.durable().zxid() > Zxid::ZERO;
        self.introduction.set(DurableClusterState {
            cluster: promise.cluster,
            has_history,
            version: promise.version,
        });
        peers.enforce_admission(&self.pipeline.replication_view());
        // Links time out only when the time advances.
        if peers.last_tick_ms() < now.ms {
            peers.set_link_timeout(self.pipeline.link_timeout_ms());
        }
        peers.set_under_load(self.pipeline.is_using_apply_stage());
        peers.tick(ring, now.ms);
        for query in peers.take_queries() {
            self.serve_query(query);
        }
    }

    /// Passes a peer's four-letter command to the admin thread, which posts the response back.
    fn serve_query(
        &self,
        IncomingQuery {
            peer,
            id,
            word,
            argument,
        }: IncomingQuery,
    ) {
        let server = self.server.clone();
        let respond = move |text| {
            server.post_pipeline(PipelineMessage::PeerQuery(PeerQueryMessage(
                QueryAction::Respond { peer, id, text },
            )));
        };
        let request = FourLetterRequest {
            asker: FourLetterRequester::Peer(Box::new(respond)),
            word,
            argument,
        };
        self.server
            .admin_thread
            .get()
            .and_then(|thread| thread.send(request).ok())
            .expect("the admin thread outlives the cores");
    }

    // ---- control messages and sleeping

    /// Returns each session's id and expiry time in wall-clock ms.
    pub(crate) fn session_expiries(&self, now: ClockReading) -> Vec<(i64, i64)> {
        let wall = |at_ms: u64| now.wall_ms + at_ms as i64 - now.ms as i64;
        self.pipeline
            .session_expiries()
            .map(|(session, at_ms)| (session, wall(at_ms)))
            .collect()
    }

    /// Adds the stats that only the pipeline has to `report`.
    pub(crate) fn add_to_report(&self, report: &mut CoreReport, now: ClockReading) {
        let PipelineStatus {
            sequencer,
            is_disk_full,
        } = self.pipeline.status();
        report.replication = self.replication(&sequencer, now);
        report.integrity = self.pipeline.integrity_stats();
        report.latencies.log = Log {
            sessions_expired: sequencer.sessions_expired,
            ..self.pipeline.timeline().log().clone()
        };
        report.pipeline = PipelineStats {
            tree_bytes: self.pipeline.tree().memory().total_bytes as u64,
            is_tree_full: sequencer.is_tree_full,
            is_log_full: is_disk_full,
            queues: Some(sequencer.queues),
            log_wait_ms: self.write_timer.longest_wait_ms(self.server.now().ms),
            snapshots_failed: self.snapshots_failed,
            local_sessions: sequencer.local_sessions as u64,
            failed_leader: sequencer.zab.failed_leader,
            quota_refusals: sequencer.quota_refusals,
        };
    }

    /// Handles a control message.
    pub(crate) fn on_message(
        &mut self,
        ring: &mut IoRing,
        message: PipelineMessage,
        now: ClockReading,
    ) {
        self.due_ms = 0;
        match message {
            PipelineMessage::Begin => self.pipeline.begin(now),
            PipelineMessage::Done(done) => self.on_task_done(done, now),
            PipelineMessage::TreeBudget {
                bytes,
                client_bytes,
            } => self
                .pipeline
                .cap_tree_bytes(bytes as usize, client_bytes as usize, now),
            PipelineMessage::Evicted => self.pipeline.evicted(),
            PipelineMessage::Scrubbed {
                zxid,
                result,
                took_ms,
            } => self.pipeline.scrubbed(zxid, result, took_ms, now),
            PipelineMessage::Stop => {
                self.is_stopping = true;
                self.pipeline.stop(now);
            }
            PipelineMessage::ShardDrained => self.pipeline.on_shard_drained(now),
            PipelineMessage::Swapped => self.pipeline.swapped(now),
            // The requester may be gone.
            PipelineMessage::BackupSource(to) => drop(to.send(self.pipeline.backup_source())),
            PipelineMessage::EndLocalSession(session, to) => {
                let _ = to.send(self.pipeline.end_local_session(session, now));
            }
            PipelineMessage::MoveLeadership(place, to) => {
                _ = to.send(self.pipeline.move_leadership(place, now))
            }
            PipelineMessage::PeerQuery(PeerQueryMessage(action)) => {
                self.peers.as_mut().map_or((), |peers| peers.query(action))
            }
            PipelineMessage::ServerList(list) => {
                self.peers().connector().set_server_list(&list);
                self.pipeline.set_server_list(list);
            }
            PipelineMessage::Links(links) => {
                links.set_start_epoch(self.pipeline.superblock().promised_epoch);
                let mut peers = PeerLinkDriver::new(links);
                if self.pipeline.has_apply_stage() {
                    self.start_send_thread(&mut peers);
                }
                for link in self.early_links.drain(..) {
                    peers.add(link);
                }
                self.peers = Some(peers);
                if let Some(members) = self.members.take() {
                    self.on_membership_change(members);
                }
            }
            PipelineMessage::LinksSent(results) => {
                for result in results {
                    self.peers().on_thread_sent(ring, result);
                }
            }
            PipelineMessage::Link(link) => match &mut self.peers {
                Some(peers) => peers.add(link),
                None => self.early_links.push(link),
            },
        }
        self.apply_effects(ring);
    }

    /// Returns true if there are requests or peer events that the pipeline can process now.
    pub(crate) fn has_pending(&self) -> bool {
        let has_requests =
            || self.pipeline.admits() && self.submits.iter().any(ByteConsumer::has_pending);
        !self.pipeline.is_busy()
            && (self.peers.as_ref().is_some_and(PeerLinkDriver::has_pending) || has_requests())
    }

    /// Returns how long this core may sleep, in ms.
    pub(crate) fn idle_ms(&self, now: Uptime) -> u64 {
        let links_ms = self
            .peers
            .as_ref()
            .map_or(u64::MAX, |peers| peers.deadline_ms().max(now.ms + 1));
        let catch_up_ms = self.catch_up.deadline_ms().unwrap_or(u64::MAX);
        let first_ms = self.due_ms.min(links_ms).min(catch_up_ms);
        first_ms.saturating_sub(now.ms)
    }

    /// Returns the time until the batch that waits for more writes is due.
    pub(crate) fn commit_window_left(&self, now: Uptime) -> Option<Duration> {
        self.pipeline
            .commit_window_end_us()
            .map(|end_us| Duration::from_micros(end_us.saturating_sub(now.us)))
    }

    /// During shutdown, notifies the main thread once all work has drained.
    pub(crate) fn settle(&mut self) {
        if self.is_stopping && !self.drained && self.pipeline.is_settled() {
            self.drained = true;
            // The main thread may have timed out.
            let _ = self.milestones.send(LifecycleEvent::Settled);
        }
    }
}
