//! A running server in the simulator: the production pipeline and shards, with queues in place of
//! rings, mailboxes and background threads. External effects are emitted as `ProcessEffect`. It
//! accesses the disk only to start and to load snapshots.

mod memory;
mod settings;
mod shard;
mod wake;

pub(crate) use settings::{ProcessSettings, waiting_config};

use crate::archive::SimArchive;
use crate::links::SimPeerLinks;
use falconer_core::conn_id::ConnId;
use falconer_core::feed::FeedHub;
use falconer_core::handoff::committed::CommittedBatch;
use falconer_core::handoff::lease::ServerLease;
use falconer_core::handoff::long_record::LongRecord;
use falconer_core::handoff::wake::{CatchUpTimer, CommitReaders};
use falconer_core::integrity::IntegrityConfig;
use falconer_core::pipeline::LoadPermit;
use falconer_core::pipeline::work::{BackgroundTask, LaneWorker, TaskLane, TaskResult};
use falconer_core::pipeline::{
    AppliedTree, ClockReading, LoadError, PeerEvent, Pipeline, PipelineEffect, PipelineInputs,
    ShardMessage, load_state,
};
use falconer_core::pipeline::{PipelineParts, read_start_state};
use falconer_core::shard::ShardShared;
use falconer_core::shard::{Shard, ShardConfig};
use falconer_log::recovery::RecoveredLog;
use falconer_log::snapshot::SnapshotPointer;
use falconer_log::testing::disk::SimDisk;
use falconer_log::{LogWriteBuffer, LogWriteId};
use falconer_tree::TreeView;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::limits::COMMIT_RING_SLOTS;
use falconer_wire::members::Members;
use falconer_wire::zxid::Zxid;
use falconer_zab::message::EncodedPeerMessage;
use falconer_zab::peer::{PeerAddress, Roster};
use memory::SmallPool;
use settings::{
    HASH_SEED, SCRUB_INTERVAL_MS, SMALL_INPUT_SLACK_BYTES, feed_config, log_config,
    pipeline_config, roster, sequencer_config, shard_config,
};
use shard::SimShard;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

/// An effect that the world performs for a process.
pub(crate) enum ProcessEffect {
    Send {
        peer: u16,
        message: EncodedPeerMessage,
    },
    Disconnect {
        peer: u16,
        why: &'static str,
    },
    /// A batch was appended to the log.
    Took(Arc<Batch>),
    /// The log was truncated.
    Truncated(LogPosition),
    Published(Arc<Batch>),
    /// This snapshot replaced the log.
    Installed(SnapshotPointer),
    /// The disk has lost acknowledged writes and must be quarantined.
    Quarantine,
    Restart,
    /// Bytes for a client. `close` closes the connection after them.
    Client {
        shard: usize,
        conn: ConnId,
        bytes: Vec<u8>,
        close: bool,
    },
    /// The process exits after a disk failure.
    Died,
}

/// A log write that is not durable yet.
pub(crate) struct PendingLogWrite {
    pub op: LogWriteId,
    pub slot: u32,
    pub offset: u64,
    pub frame: LogWriteBuffer,
}

/// A message from another thread to the pipeline.
pub(crate) enum ThreadNotice {
    Done(TaskResult),
    Evicted,
    ShardDrained,
    Swapped,
}

/// A background thread.
pub(crate) struct SimThread {
    pub tasks: VecDeque<BackgroundTask>,
    /// The first task is running.
    pub busy: bool,
    pub worker: LaneWorker<Rc<SimDisk>>,
}

/// A simulated server process.
pub(crate) struct SimProcess {
    pub incarnation: u64,
    /// See [`ProcessSettings::version`].
    pub configured_format: u16,
    pub shards: Vec<SimShard>,
    pub pipeline: Pipeline,
    pub(crate) feed: Arc<FeedHub>,
    /// `None` if the run has no consumers.
    archive: Option<SimArchive>,
    published: Vec<Arc<CommittedBatch>>,
    /// See [`crate::plan::RunPlan::sleeps`].
    sleeps: bool,
    catch_up: CatchUpTimer,
    /// The shards that another thread has woken, until the world schedules their turns.
    pub woken: BTreeSet<usize>,
    /// Maximum number of batches by which a shard may lag.
    ring_slots: usize,
    /// The zxid of the last [`ProcessEffect::Published`].
    reported: Zxid,
    /// Requests queued for the sequencer, by shard.
    requests: Vec<VecDeque<Vec<u8>>>,
    pub write: Option<PendingLogWrite>,
    /// A write is in flight.
    pub writing: bool,
    pub threads: BTreeMap<TaskLane, SimThread>,
    /// The last durable batch and promised epoch reported to the invariant checker.
    pub medium: (LogPosition, u32),
    pub notices: VecDeque<ThreadNotice>,
    pub links: SimPeerLinks,
    /// The peers that this server dials and accepts, and the address on which it listens. See
    /// [`ProcessSettings::edits_list`].
    pub(crate) roster: Option<(Roster, (String, u16))>,
    /// Time of the pipeline's next loop iteration, in µs.
    pub turn_us: Option<u64>,
    /// An event, and not only a timer, has asked for that iteration.
    pub is_woken: bool,
    /// The clock of the last iteration, if the sleep after it is to be checked.
    pub slept_at: Option<ClockReading>,
    pub outs: Vec<ProcessEffect>,
    /// A graceful stop was requested.
    pub stops: bool,
    /// The view that is scrubbed before the next loop iteration.
    scrubbing: Option<Arc<TreeView>>,
    /// The connections that were just closed because the lease has ended, with their shards.
    pub(crate) lease_closes: Vec<(usize, ConnId)>,
    /// `None` if memory is endless.
    pub(crate) pool: Option<Arc<SmallPool>>,
}

/// The inputs pending for the pipeline's next loop iteration.
struct SimPipelineInputs<'a> {
    links: &'a mut SimPeerLinks,
    requests: &'a mut [VecDeque<Vec<u8>>],
    outs: &'a mut Vec<ProcessEffect>,
}

impl PipelineInputs for SimPipelineInputs<'_> {
    fn next_peer_event(&mut self) -> Option<PeerEvent> {
        self.links.next_peer_event()
    }

    fn next_receiving(&mut self) -> Option<u16> {
        self.links.next_receiving()
    }

    fn refuse(&mut self, peer: u16, why: &'static str) {
        self.links.close(peer);
        self.outs.push(ProcessEffect::Disconnect { peer, why });
    }

    fn requests(
        &mut self,
        shard: usize,
        max: usize,
        mut take: impl FnMut(&[u8], Option<&LongRecord>) -> bool,
    ) {
        for _ in 0..max {
            let Some(record) = self.requests[shard].pop_front() else {
                return;
            };
            let buffer = LongRecord::new(record);
            let is_long = buffer.len() > falconer_wire::limits::SUBMIT_COPIED_BYTES_MAX;
            if !take(&buffer, is_long.then_some(&buffer)) {
                return;
            }
        }
    }
}

impl SimProcess {
    /// Ends the process, which only a disk failure may cause.
    pub(crate) fn die(&mut self, failure: &falconer_log::DiskFailure) {
        assert!(
            failure.errno == falconer_log::disk::Errno::EIO,
            "the server exits although its disk has not failed: {failure}"
        );
        self.outs.push(ProcessEffect::Died);
    }

    /// Starts from the recovered state, loading the tree up to the known commit zxid.
    pub(crate) fn start(
        settings: &ProcessSettings,
        disk: &Rc<SimDisk>,
        found: &RecoveredLog,
        incarnation: u64,
        now: ClockReading,
    ) -> Result<SimProcess, LoadError> {
        let boot = found.run();
        let committed = found.committed;
        let known = found
            .positions()
            .iter()
            .copied()
            .chain(found.snapshot.map(|s| s.position));
        let position = known
            .into_iter()
            .find(|p| p.zxid == committed)
            .expect("what is committed is a batch end");
        let tree = AppliedTree::new(
            load_state(disk, found, committed, HASH_SEED, |_| ())?,
            position,
        );
        let pipeline_config = pipeline_config(settings, boot);
        let feed = Arc::new(FeedHub::new(feed_config(settings)));
        let lease = Arc::<ServerLease>::default();
        let load_permit = LoadPermit::default();
        let common_config = shard_config(settings, boot);
        let pool = settings.client_room_bytes.map(SmallPool::new);
        let budgets = pool.clone().map(SmallPool::budgets);
        let build_shard = |k: usize| {
            let config = ShardConfig {
                shard: k as u16,
                watch_replay: settings.has_consumers && k + 1 == settings.shards,
                ..common_config.clone()
            };
            let shared = ShardShared {
                budgets: budgets.clone().unwrap_or_default(),
                feed: feed.clone(),
                lease: lease.clone(),
            };
            let mut shard = Shard::new(config, tree.view().clone(), shared);
            if settings.small_budgets {
                shard.set_input_slack_bytes(SMALL_INPUT_SLACK_BYTES);
            }
            shard
        };
        let shards = (0..settings.shards)
            .map(build_shard)
            .map(SimShard::new)
            .collect();
        let thread = |lane| {
            (
                lane,
                SimThread {
                    tasks: VecDeque::new(),
                    busy: false,
                    worker: LaneWorker::new(disk.clone()),
                },
            )
        };
        let known = tree
            .view()
            .members()
            .and_then(|text| Members::parse(text).ok());
        let checks = IntegrityConfig {
            scrub_interval_ms: if settings.scrubs {
                SCRUB_INTERVAL_MS
            } else {
                0
            },
            was_reloaded: false,
        };
        let parts = PipelineParts {
            config: pipeline_config,
            sequencer: sequencer_config(settings, boot, known.clone()),
            log: log_config(settings),
            integrity: checks,
            recovered: found,
            start: read_start_state(disk, found)?,
            tree,
            seed: u128::from(settings.seed) + u128::from(boot),
            feed: feed.clone(),
            lease,
            load_permit: load_permit.clone(),
        };
        let pipeline = Pipeline::new(parts, now.ms);
        let view = pipeline.replication_view();
        let loaded_line = view.line_of(settings.server, known.as_ref());
        let roster = roster(settings, loaded_line, found.tail.zxid > Zxid::ZERO);
        let journal = pipeline.journal();
        let medium = (journal.durable().0, journal.superblock().promise().epoch);
        let mut process = SimProcess {
            archive: settings
                .has_consumers
                .then(|| SimArchive::new(disk.clone(), feed.clone(), settings.seed)),
            feed,
            incarnation,
            configured_format: settings.version,
            shards,
            pipeline,
            published: Vec::new(),
            sleeps: settings.sleeps,
            catch_up: CatchUpTimer::default(),
            woken: BTreeSet::new(),
            reported: Zxid::ZERO,
            ring_slots: if settings.tight { 4 } else { COMMIT_RING_SLOTS },
            requests: vec![VecDeque::new(); settings.shards],
            write: None,
            writing: false,
            threads: TaskLane::ALL.into_iter().map(thread).collect(),
            medium,
            notices: VecDeque::new(),
            links: SimPeerLinks::default(),
            roster,
            turn_us: None,
            is_woken: false,
            slept_at: None,
            outs: Vec::new(),
            stops: false,
            scrubbing: None,
            lease_closes: Vec::new(),
            pool,
        };
        if !settings.tight {
            process
                .thread(TaskLane::Snapshots)
                .worker
                .enable_fast_loads(load_permit, |jobs| {
                    for job in jobs.into_iter().rev() {
                        job();
                    }
                });
        }
        process.pipeline.begin(now);
        process.carry_out();
        Ok(process)
    }

    /// Returns the background thread of `lane`.
    pub(crate) fn thread(&mut self, lane: TaskLane) -> &mut SimThread {
        self.threads.get_mut(&lane).expect("every lane has one")
    }

    /// Begins a graceful stop (SIGTERM): transfers leadership, sends pending responses and drains
    /// the pipeline. The caller polls for completion.
    pub(crate) fn stop(&mut self, now: ClockReading) {
        self.stops = true;
        self.pipeline.stop(now);
        self.carry_out();
    }

    /// Drops the batches that every shard has applied, so that their views pin no memory.
    pub(crate) fn release_applied(&mut self) {
        let applied = self
            .shards
            .iter()
            .map(|host| host.applied)
            .min()
            .expect("a server has a shard");
        let unshared = self
            .published
            .drain(..applied)
            .filter_map(|committed| Arc::into_inner(Arc::into_inner(committed)?.into_batch()?));
        for batch in unshared {
            self.pipeline.recycle(batch);
        }
        for host in &mut self.shards {
            host.applied -= applied;
        }
    }

    // ---- the pipeline

    /// Runs one loop iteration of the pipeline.
    pub(crate) fn pipeline_turn(&mut self, now: ClockReading, applied: impl FnMut(&TreeView)) {
        self.hear(0, now.ms, applied);
        while let Some(notice) = self.notices.pop_front() {
            match notice {
                ThreadNotice::Done(done) => self.pipeline.on_task_done(done, now),
                ThreadNotice::Evicted => self.pipeline.evicted(),
                ThreadNotice::ShardDrained => self.pipeline.on_shard_drained(now),
                ThreadNotice::Swapped => self.pipeline.swapped(now),
            }
            self.carry_out();
        }
        self.act(0);
        if let Some(view) = self.scrubbing.take() {
            self.pipeline.scrubbed(view.applied(), view.scrub(), 0, now);
        }
        self.run_pipeline(now);
        self.scrubbing = self.pipeline.next_scrub(now);
        if let Some((roster, _)) = &mut self.roster {
            roster.update(&self.pipeline.replication_view());
        }
    }

    fn run_pipeline(&mut self, now: ClockReading) {
        let SimProcess {
            pipeline,
            links,
            requests,
            outs,
            ..
        } = self;
        pipeline.run_iteration(
            &mut SimPipelineInputs {
                links,
                requests,
                outs,
            },
            now,
        );
        self.carry_out();
        self.wake_lagging(now.ms);
        self.links.end_turn();
    }

    /// Performs the pipeline's effects that stay within the process.
    pub(crate) fn carry_out(&mut self) {
        while let Some(effect) = self.pipeline.next_effect() {
            match effect {
                PipelineEffect::Write {
                    op,
                    slot,
                    offset,
                    frame,
                } => {
                    self.outs
                        .extend(frame.batches().iter().cloned().map(ProcessEffect::Took));
                    self.write = Some(PendingLogWrite {
                        op,
                        slot,
                        offset,
                        frame,
                    });
                }
                PipelineEffect::Members(members) => {
                    if let Some((roster, _)) = &mut self.roster {
                        roster
                            .set_members(members.servers().iter().map(PeerAddress::from).collect());
                    }
                }
                PipelineEffect::Send { peer, message } => {
                    self.outs.push(ProcessEffect::Send { peer, message })
                }
                PipelineEffect::Disconnect { peer, why } => {
                    self.links.close(peer);
                    self.outs.push(ProcessEffect::Disconnect { peer, why });
                }
                PipelineEffect::Work(task) => {
                    if let BackgroundTask::Load { pointer, .. } = &task {
                        self.outs.push(ProcessEffect::Installed(*pointer));
                    }
                    self.threads
                        .get_mut(&task.lane())
                        .expect("every lane has a thread")
                        .tasks
                        .push_back(task);
                }
                PipelineEffect::Broadcast(order) => {
                    for host in &mut self.shards {
                        host.orders.push_back(order.clone());
                    }
                    self.woken.extend(0..self.shards.len());
                }
                PipelineEffect::Quarantine => self.outs.push(ProcessEffect::Quarantine),
                PipelineEffect::Restart => {
                    let snapshot = self.pipeline.journal().superblock().snapshot;
                    if let Some(pointer) = snapshot.filter(|_| self.pipeline.is_installing()) {
                        falconer_wire::mark!("server restarts to load a peer snapshot");
                        self.outs.push(ProcessEffect::Installed(pointer));
                    } else {
                        falconer_wire::mark!("corrupt log repaired");
                    }
                    self.outs.push(ProcessEffect::Restart);
                }
                PipelineEffect::Fatal(failure) => self.die(&failure),
            }
        }
        // The log may record a batch as committed before it is applied.
        for batch in self.pipeline.untold() {
            if batch.position().zxid > self.reported {
                self.reported = batch.position().zxid;
                self.outs.push(ProcessEffect::Published(batch.clone()));
            }
        }
        while let Some(message) = self.pipeline.next_shard_message() {
            match message {
                ShardMessage::Sequencer { shard, message } => {
                    let shard = usize::from(*shard);
                    self.shards[shard].responses.push_back(*message);
                    self.woken.insert(shard);
                }
                ShardMessage::Batch(_) if self.unapplied_max() >= self.ring_slots() => return,
                ShardMessage::Batch(committed) => self.publish(committed.clone()),
            }
            self.pipeline.pop_shard_message();
        }
    }
}
