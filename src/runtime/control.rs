//! State shared by a server's threads: a handle to each core, connection counts, and whether
//! clients are served.
//!
//! A core is woken through the caller's I/O ring if the caller has one, otherwise through its
//! eventfd. Infrequent control messages go through its mailbox; requests and transactions use
//! dedicated rings.

use crate::audit::AuditLog;
use crate::channel::atomic::Padded;
use crate::channel::mesh::SleepFlag;
use crate::os::listener::ConnectionRegistry;
use crate::os::sys::Waker;
use crate::peer::links::{PeerConnector, PeerLink};
use crate::peer::queries::PeerQueryMessage;
use crate::peer::send_thread::SendResult;
use crate::progress::LoadProgress;
use crate::receive_window::ReceiveBudget;
use crate::resources::ResourcePlan;
use crate::ring::IoRing;
use crate::running_settings::RunningSettings;
use crate::thread_load::ThreadMonitor;
use crate::tls_layer::PortTransport;
use falconer_admin::history::LatencyTotals;
use falconer_admin::{
    ConnectionStats, PipelineStats, ReplicationStats, ServerStats, StatsListings, TreeStats,
    WatchStats,
};
use falconer_auth::gssapi;
use falconer_auth::kerberos::{KerberosExchange, KerberosStep};
use falconer_auth::tls::{CertificateTerm, TlsAcceptor};
use falconer_config::KeeperSection;
use falconer_core::conn_id::ConnId;
use falconer_core::feed::{ArchiveReply, FeedHub};
use falconer_core::handoff::lease::ServerLease;
use falconer_core::integrity::IntegrityStats;
use falconer_core::pipeline::work::TaskResult;
use falconer_core::pipeline::{BackupSource, ClockReading, CoreControl, LoadPermit};
use falconer_core::shard::rates::RateLimiter;
use falconer_core::shard::sampler::{RequestSample, SlowRequest};
use falconer_core::shard::slow_clients::SlowClients;
use falconer_core::shard::{
    CreditPool, LongReply, NodeWatcher, ShardReport, SharedBudgets, WatchPage, WatchSample,
};
use falconer_core::watch::WatchFilter;
use falconer_core::watch::WatchTableCursor;
use falconer_host::clock::boot_time;
use falconer_tree::{TreeDamage, TreeView};
use falconer_wire::members::{Member, Members};
use falconer_wire::record::AuthId;
use falconer_wire::zxid::Zxid;
use falconer_zookeeper::election::ReportedLeader;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::oneshot;

/// Control message for a core.
pub(crate) enum CoreMessage {
    /// Use these certificates for new TLS sessions.
    Certificates(TlsAcceptor),
    /// Accept clients on this listener.
    Serve(RawFd, PortTransport),
    /// A connection that another core accepted.
    Adopt(OwnedFd, PortTransport),
    /// The response to a four-letter command.
    FourLetterResponse(ConnId, String),
    LongReply(LongReply),
    Archive(ArchiveReply),
    /// The result of processing a client's Kerberos token.
    Kerberos(KerberosResult),
    /// Report the core's stats, with the details that the four-letter command `word` needs.
    Report {
        to: mpsc::Sender<CoreReport>,
        word: [u8; 4],
    },
    /// An in-process connection on behalf of the client at `peer`, already authenticated as `ids`.
    Admit {
        socket: OwnedFd,
        peer: SocketAddr,
        ids: Vec<AuthId>,
    },
    /// Execute this read for an operator authenticated as `ids`.
    Look {
        frame: Vec<u8>,
        ids: Vec<AuthId>,
        to: oneshot::Sender<Vec<u8>>,
    },
    /// List up to `most` watchers of this node, and return their total number.
    Watchers {
        path: String,
        most: usize,
        to: mpsc::Sender<(Vec<NodeWatcher>, usize)>,
    },
    /// Return one page of data watches with their sessions, and the cursor of the next page.
    DataWatches {
        from: WatchTableCursor,
        to: mpsc::Sender<WatchPage>,
    },
    /// Close this percentage of the client connections, and return how many were closed.
    Shed {
        percentage: usize,
        to: oneshot::Sender<usize>,
    },
    /// Return the current view of the tree.
    View(oneshot::Sender<Arc<TreeView>>),
    /// A control message that the pipeline broadcasts to every core.
    Order(CoreControl),
    /// Replace the client rate limits.
    Rates(Arc<RateLimiter>),
    /// A message for the pipeline.
    Pipeline(PipelineMessage),
    /// Exit the event loop.
    Exit,
}

/// Control message for the core that runs the pipeline.
pub(crate) enum PipelineMessage {
    /// Every core has its view of the tree: the log may be written.
    Begin,
    /// The threads that establish peer links have started.
    Links(PeerConnector),
    /// A new peer link. It may arrive before `Links`.
    Link(PeerLink),
    /// The thread for peer sends has finished these sends.
    LinksSent(Vec<SendResult>),
    /// A four-letter command for the peers, or the response to one of theirs.
    PeerQuery(PeerQueryMessage),
    /// End this session if it is a local one of this server, and report whether it was.
    EndLocalSession(i64, oneshot::Sender<bool>),
    /// Start a leadership transfer, and report whether it has begun.
    MoveLeadership(falconer_zab::priority::LeadershipMove, mpsc::Sender<bool>),
    /// The server list of a reloaded configuration.
    ServerList(Members),
    /// A background task has finished.
    Done(TaskResult),
    /// The scrub of the view at `zxid` has finished.
    Scrubbed {
        zxid: Zxid,
        result: Result<(), TreeDamage>,
        took_ms: u64,
    },
    /// The size that the tree may reach before the process runs out of memory.
    TreeBudget {
        bytes: u64,
        /// What it may take from clients in addition.
        client_bytes: u64,
    },
    /// A core has closed its client connections.
    Evicted,
    /// The server is shutting down.
    Stop,
    /// A core has sent its clients all outstanding responses after `CoreControl::Leave`.
    ShardDrained,
    /// A core has switched to its view of the new tree.
    Swapped,
    /// Return the source for a backup.
    BackupSource(oneshot::Sender<Option<BackupSource>>),
}

/// One core's stats, for four-letter commands and HTTP. Each part comes whole from its owner.
#[derive(Clone, Default)]
pub(crate) struct CoreReport {
    pub core: usize,
    pub shard: ShardReport,
    pub watches: WatchStats,
    pub tree: TreeStats,
    /// Only the pipeline's core sets the stats of the log.
    pub latencies: LatencyTotals,
    /// The ensemble's membership.
    pub members: Option<String>,

    // Only from the pipeline's core.
    pub pipeline: PipelineStats,
    pub integrity: IntegrityStats,
    /// `None` for a standalone server.
    pub replication: Option<ReplicationStats>,

    // Only for the commands that need them.
    pub connections: Vec<ConnectionStats>,
    pub lists: StatsListings,
    /// For expensive lists, which the recipient builds from this view.
    pub view: Option<Arc<TreeView>>,
    /// For [`TAKE`] and the status: see `Shard::largest_client`.
    pub largest_client: Option<(u64, SocketAddr)>,
    /// For [`TAKE`].
    pub samples: ShardSamples,
    /// For [`falconer_admin::fourletter::TOP`].
    pub some_watches: Vec<WatchSample>,
}

/// What a shard has sampled since the last [`TAKE`].
#[derive(Clone, Default)]
pub(crate) struct ShardSamples {
    pub requests: Vec<RequestSample>,
    pub slowest: Vec<SlowRequest>,
    pub slow_clients: SlowClients,
}

/// Internal command that collects and clears the samples. Clients cannot send it.
pub(crate) const TAKE: [u8; 4] = *b"\0tak";

/// Handle through which other threads reach one core's event loop.
pub(crate) struct CoreHandle {
    pub sleep: SleepFlag,
    pub waker: Arc<Waker>,
    /// True while every commit must wake the core.
    pub awaits_any_commit: AtomicBool,
    /// Set when the core's shard starts.
    pub watches: OnceLock<Arc<WatchFilter>>,
    /// Time of the last loop iteration; 0 before the loop runs. Padded, because the core writes it
    /// often and the pipeline reads the other fields at every commit.
    last_iteration_ms: Padded<AtomicU64>,
    ring: OnceLock<RawFd>,
    mailbox: Mutex<Vec<CoreMessage>>,
    has_messages: AtomicBool,
}

impl CoreHandle {
    pub(crate) fn new() -> io::Result<CoreHandle> {
        Ok(CoreHandle {
            sleep: SleepFlag::default(),
            waker: Arc::new(Waker::new()?),
            awaits_any_commit: AtomicBool::new(false),
            watches: OnceLock::new(),
            last_iteration_ms: Padded(AtomicU64::new(0)),
            ring: OnceLock::new(),
            mailbox: Mutex::default(),
            has_messages: AtomicBool::new(false),
        })
    }

    /// Registers the I/O ring that the core's thread has created.
    pub(crate) fn set_ring(&self, ring: RawFd) {
        self.ring.set(ring).expect("a core has one ring");
    }

    /// Records a loop iteration.
    pub(crate) fn on_iteration(&self, now_ms: u64) {
        self.last_iteration_ms.0.store(now_ms, Ordering::Relaxed);
    }

    /// Wakes the core, if it is asleep, using the caller's ring. Call this after publishing
    /// something for it.
    pub(crate) fn wake(&self, with: &mut IoRing) {
        if self.sleep.claim() {
            match self.ring.get() {
                Some(ring) => with.wake(*ring),
                None => self.waker.ring(),
            }
        }
    }

    /// Queues a message, and wakes the core if it is asleep.
    pub(crate) fn post(&self, message: CoreMessage) {
        self.mailbox.lock().expect("lock poisoned").push(message);
        self.has_messages.store(true, Ordering::Release);
        if self.sleep.claim() {
            self.waker.ring();
        }
    }

    /// Returns whether messages may be queued. The core must check this before it sleeps.
    pub(crate) fn has_messages(&self) -> bool {
        self.has_messages.load(Ordering::Acquire)
    }

    /// Takes all queued messages, in order.
    pub(crate) fn take_messages(&self) -> Vec<CoreMessage> {
        // A message that arrives after this sets the flag again.
        self.has_messages.swap(false, Ordering::AcqRel);
        std::mem::take(&mut *self.mailbox.lock().expect("lock poisoned"))
    }
}

/// A reading of the monotonic clock alone. Only writes and reports need the wall clock too.
#[derive(Clone, Copy)]
pub(crate) struct Uptime {
    pub ms: u64,
    pub us: u64,
}

impl Uptime {
    pub(crate) fn with_wall_clock(self) -> ClockReading {
        // A wall clock before 1970 is not set, so 0 will do.
        let wall = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        ClockReading {
            ms: self.ms,
            us: self.us,
            wall_ms: wall.as_millis() as i64,
        }
    }
}

/// State shared by all threads of one server.
pub(crate) struct ServerShared {
    pub cores: Vec<CoreHandle>,
    /// Index of the core that runs the pipeline: 0, or the one after the shards if it is dedicated.
    pub pipeline: usize,
    /// Number of cores that serve clients. They come first in `cores`.
    pub shards: usize,
    pub plan: ResourcePlan,
    pub keeper: KeeperSection,
    pub admission: ConnectionRegistry,
    pub threads: ThreadMonitor,
    pub certificates: CertificateState,
    /// `None` if audit logging is disabled.
    pub audit: Option<AuditLog>,
    /// True while clients are served: there is a leader, and its epoch is committed on this server.
    pub serving: AtomicBool,
    /// True while clients are served and this server counts for the quorum.
    pub(crate) ready: AtomicBool,
    /// True if the last core serves ZooKeeper learners.
    pub expects_learners: bool,
    /// The leader, once its epoch is established on this server. Maintained only if
    /// `expects_learners`.
    leader: Mutex<Option<ReportedLeader>>,
    /// Requests in flight on all shards. Maintained only if they are limited.
    pub outstanding: AtomicU64,
    pub credit_pool: Arc<CreditPool>,
    pub budgets: Arc<SharedBudgets>,
    /// `None` if the kernel sizes the receive buffers.
    pub(crate) receive_budget: Option<Arc<ReceiveBudget>>,
    pub(crate) feed: Arc<FeedHub>,
    pub(crate) progress: Arc<LoadProgress>,
    pub(crate) load_permit: LoadPermit,
    pub(crate) lease: Arc<ServerLease>,
    rates: Mutex<Arc<RateLimiter>>,
    /// On the clock of [`boot_time`], so that a lease also ends during a suspension.
    started: Duration,
    /// This server's line in the membership that it has loaded, if it has one.
    pub(crate) loaded_line: OnceLock<Member>,
    pub(crate) settings: RunningSettings,
    /// Set when the admin port is open.
    pub(crate) admin_address: OnceLock<SocketAddr>,
    /// Set when the admin thread runs.
    pub(crate) admin_thread: OnceLock<mpsc::Sender<FourLetterRequest>>,
}

impl ServerShared {
    /// Creates `shards` cores for clients, then one for the pipeline if `dedicated`, then one for
    /// ZooKeeper learners if `learners`.
    pub(crate) fn new(
        shards: usize,
        dedicated: bool,
        learners: bool,
        audit: Option<AuditLog>,
        plan: ResourcePlan,
        settings: RunningSettings,
    ) -> io::Result<ServerShared> {
        let count = shards + usize::from(dedicated) + usize::from(learners);
        Ok(ServerShared {
            cores: (0..count)
                .map(|_| CoreHandle::new())
                .collect::<io::Result<_>>()?,
            pipeline: if dedicated { shards } else { 0 },
            shards,
            budgets: Arc::new(plan.budgets()),
            receive_budget: ReceiveBudget::of(&plan),
            plan,
            keeper: KeeperSection::default(),
            admission: ConnectionRegistry::new(shards),
            threads: ThreadMonitor::default(),
            certificates: CertificateState::default(),
            audit,
            serving: AtomicBool::new(false),
            ready: AtomicBool::new(false),
            expects_learners: learners,
            leader: Mutex::default(),
            outstanding: AtomicU64::new(0),
            credit_pool: Arc::default(),
            feed: Arc::default(),
            progress: Arc::new(LoadProgress::new(count)),
            load_permit: LoadPermit::default(),
            lease: Arc::default(),
            rates: Mutex::default(),
            started: boot_time(),
            loaded_line: OnceLock::new(),
            settings,
            admin_address: OnceLock::new(),
            admin_thread: OnceLock::new(),
        })
    }

    pub(crate) fn now(&self) -> ClockReading {
        self.uptime().with_wall_clock()
    }

    #[inline]
    pub(crate) fn uptime(&self) -> Uptime {
        let us = (boot_time() - self.started).as_micros() as u64;
        Uptime { ms: us / 1000, us }
    }

    /// Returns the core that runs the pipeline.
    pub(crate) fn pipeline_core(&self) -> &CoreHandle {
        &self.cores[self.pipeline]
    }

    /// Returns the longest time since any core's last loop iteration. Cores that are still loading
    /// are ignored.
    pub(crate) fn silent_ms(&self) -> u64 {
        let now_ms = self.now().ms;
        let turned = self
            .cores
            .iter()
            .map(|core| core.last_iteration_ms.0.load(Ordering::Relaxed))
            .filter(|ms| *ms > 0);
        turned
            .map(|ms| now_ms.saturating_sub(ms))
            .max()
            .unwrap_or(0)
    }

    pub(crate) fn is_ready(&self) -> bool {
        // A sequencer that hangs cannot clear the flag.
        self.ready.load(Ordering::Acquire) && self.lease.is_current(self.now().ms)
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.serving.load(Ordering::Acquire)
    }

    /// Returns the leader, if any. Everything committed before it was set has been published.
    pub(crate) fn leader(&self) -> Option<ReportedLeader> {
        *self.leader.lock().expect("lock poisoned")
    }

    pub(crate) fn set_leader(&self, leader: Option<ReportedLeader>) {
        *self.leader.lock().expect("lock poisoned") = leader;
    }

    /// Posts to the core that runs the pipeline.
    pub(crate) fn post_pipeline(&self, message: PipelineMessage) {
        self.cores[self.pipeline].post(CoreMessage::Pipeline(message));
    }

    /// Returns the client rate limits.
    pub(crate) fn rates(&self) -> Arc<RateLimiter> {
        self.rates.lock().expect("lock poisoned").clone()
    }

    /// Replaces the rate limits, which all shards share.
    pub(crate) fn set_rates(&self, rates: RateLimiter) {
        let rates = Arc::new(rates);
        *self.rates.lock().expect("lock poisoned") = rates.clone();
        self.post_all(|| CoreMessage::Rates(rates.clone()));
    }

    /// Posts to every core.
    pub(crate) fn post_all(&self, message: impl Fn() -> CoreMessage) {
        for core in &self.cores {
            core.post(message());
        }
    }
}

/// Certificate status for monitoring.
#[derive(Default)]
pub(crate) struct CertificateState {
    /// The chains of the certificates for clients, for peers and for HTTPS.
    chains: Mutex<[Vec<CertificateTerm>; 3]>,
    /// True if files have changed and are unusable.
    pub is_stale: AtomicBool,
}

#[derive(Clone, Copy)]
pub(crate) enum CertificateUse {
    Clients,
    Peers,
    Https,
}

impl CertificateState {
    pub(crate) fn set(&self, used_for: CertificateUse, chain: &[CertificateTerm]) {
        self.chains.lock().expect("lock poisoned")[used_for as usize] = chain.into();
    }

    /// Returns the terms of all certificates and issuers.
    pub(crate) fn terms(&self) -> Vec<CertificateTerm> {
        self.chains.lock().expect("lock poisoned").concat()
    }
}

/// The result of processing a token.
pub(crate) struct KerberosResult {
    pub conn: ConnId,
    pub step: KerberosStep,
    pub exchange: Box<KerberosExchange<gssapi::GssAcceptor>>,
}

/// The origin of an admin request.
pub(crate) enum FourLetterRequester {
    /// A connection that sent a four-letter command. It receives text.
    Client {
        core: usize,
        conn: ConnId,
        address: Option<IpAddr>,
    },
    /// Another member, over an authenticated peer link. It needs no whitelist for
    /// `fourletter::OWN`. The callback receives the text.
    Peer(Box<dyn FnOnce(String) + Send>),
    /// An HTTP handler. It receives the stats.
    Http(oneshot::Sender<Box<ServerStats>>),
}

/// A four-letter command, which selects the action and the stats to collect.
pub(crate) struct FourLetterRequest {
    pub asker: FourLetterRequester,
    pub word: [u8; 4],
    /// The bytes after the command.
    pub argument: Box<[u8]>,
}
