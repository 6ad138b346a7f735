//! Starts and stops a server: probes the kernel, locks the directory, recovers, starts one thread
//! per core, and serves clients once this run's epoch is committed.
//!
//! A startup failure is reported in one line and leaves the data unchanged. If any core fails to
//! start or dies, the process exits.

mod data_dir;
pub(crate) mod signals;
mod takeover;

use crate::admin_server;
use crate::admin_server::http;
use crate::audit::AuditLog;
use crate::background::{self, BackgroundThreads};
use crate::certificates::{self, Certificates};
use crate::channel::commit_ring::commit_ring;
use crate::channel::mesh::{byte_ring, slot_ring};
use crate::control::{CoreMessage, PipelineMessage, ServerShared};
use crate::core_config;
use crate::core_thread::{CoreThread, CoreThreadArgs, spawn};
use crate::data_dir::FileDisk;
use crate::event_loop::pipeline::PipelineChannels;
use crate::event_loop::shard::ShardChannels;
use crate::feed_archive;
use crate::fence::Fence;
use crate::kerberos;
use crate::lifecycle::{self, LifecycleEvent, StartError};
use crate::listeners::ClientListeners;
use crate::logging;
use crate::membership_file::MembershipFile;
use crate::os::memory;
use crate::os::readiness;
use crate::os::spare_cpus;
use crate::os::sys;
use crate::peer::links::{
    DurableClusterState, PeerAddress, PeerConnector, PeerConnectorConfig, SharedClusterState,
    SharedPeerCredentials,
};
use crate::preload::{PreparedData, SnapshotPreload};
use crate::probe;
use crate::progress::LoadPhase;
use crate::resources::{self, ResourcePlan, SystemLimits};
use crate::ring::IoBackend;
use crate::running_settings::RunningSettings;
use crate::zk_learners;
use falconer_config::Settings;
use falconer_config::placement::ThreadPlacement;
use falconer_core::feed::{FeedHub, newest_change_file};
use falconer_core::pipeline;
use falconer_core::shard::rates::RateLimiter;
use falconer_log::recovery::RecoveredLog;
use falconer_wire::limits::{COMMIT_RING_SLOTS, DOWN_RING_SLOTS, SHARDS_MAX, SUBMIT_RING_BYTES};
use falconer_wire::members::{Member, Members};
use falconer_wire::zxid::Zxid;
use signals::SignalHandler;
use std::io;
use std::net::ToSocketAddrs;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// Interval between attempts to resolve this server's own peer address.
const RESOLVE_EVERY: Duration = Duration::from_millis(500);
/// Maximum wait at shutdown for client responses and then for the log's durability marker. No
/// acknowledged write depends on the marker.
const STOP_WAIT: Duration = Duration::from_millis(pipeline::DRAIN_MS + 700);
/// Maximum wait at shutdown for the replacement of deleted files. With the other two waits, it stays
/// below the 10 s after which the systemd unit and container runtimes kill the server.
const REPAIR_WAIT: Duration = Duration::from_secs(5);
/// Maximum wait at shutdown for the last check of the data files.
const LAST_CHECK_WAIT: Duration = Duration::from_secs(1);

/// Size to which the descriptor table is grown at startup. Each entry costs the kernel 8 bytes.
const DESCRIPTORS_RESERVED: u64 = 1 << 18;

/// How to run a server, apart from its settings.
pub struct ServeOptions<'a> {
    /// The operator's request to bootstrap a new ensemble.
    pub is_new: bool,
    /// The name or the file of the profile that the settings include.
    pub profile: &'a str,
    /// Data that is already in memory. Without it the server reads the data directory.
    pub prepared: Option<PreparedData>,
    /// Rereads the configuration on SIGHUP, and reports its own errors.
    pub reload: &'a dyn Fn() -> Option<Settings>,
    /// Runs once clients are served.
    pub on_serving: &'a dyn Fn(Endpoints),
}

/// Where a server can be reached, with the ports that the kernel has chosen.
pub struct Endpoints {
    /// The client port, or else the TLS-only port.
    pub client: std::net::SocketAddr,
    console_url: http::ConsoleUrl,
}

impl Endpoints {
    /// Blocks until the admin port is open, or has failed to open.
    pub fn wait_for_console_url(&self) -> Option<&str> {
        self.console_url.wait().as_deref()
    }
}

/// Makes the settings that are cheap only before the process has threads and a large heap.
pub fn prepare_process() {
    sys::reserve_descriptors(falconer_host::process::raise_open_files().min(DESCRIPTORS_RESERVED));
    sys::use_small_pages();
    sys::survive_file_size_limit();
}

/// Runs a server until SIGTERM or SIGINT, and returns `Ok` after a clean shutdown. Call
/// [`prepare_process`] first.
pub fn serve(mut config: Settings, options: ServeOptions<'_>) -> Result<(), StartError> {
    let ServeOptions {
        is_new,
        profile,
        prepared,
        reload,
        on_serving,
    } = options;
    let placements = ThreadPlacement::plan(&config.machine(), &config);
    placements.check(false).map_err(StartError::Thread)?;
    let settings = RunningSettings::new(&config, profile);
    place_main_thread(&placements);
    let events = MainThreadEvents::start()?;
    memory::release_regularly(resources::configured_memory_bytes(&config))?;
    memory::start_prefaulting()?;
    if placements.shards > SHARDS_MAX {
        return Err(StartError::Shards(placements.shards));
    }
    let host = probe::choose(config.threads.runtime, placements.cores().len())?;
    let (disk, prepared) = match prepared {
        Some(PreparedData {
            disk,
            recovered,
            state,
        }) => (disk, Some((recovered, state))),
        None => (
            FileDisk::open(&config.data.dir, &config.data.log_dir)?,
            None,
        ),
    };
    let disk = Arc::new(disk.preallocating(config.data.preallocate));
    takeover::leave_unsealed(&disk, &config, is_new)?;
    let listeners = ClientListeners::bind(&config)?;
    let learners = zk_learners::ZkLearnerListeners::bind(&config.learners)?;
    let mut plan = ResourcePlan::divide(SystemLimits::detect(&config), &config, &placements)?;
    if config.tuning.huge_pages {
        memory::keep_using_huge_pages(plan.memory_bytes, placements.shards);
    }
    plan.has_executors = plan.has_executors
        && host == IoBackend::Uring
        && probe::can_start_executors(placements.cores());
    let mut server = ServerShared::new(
        placements.shards,
        placements.dedicated(),
        learners.is_some(),
        audit_log(&config)?,
        plan,
        settings,
    )?;
    server.feed = Arc::new(FeedHub::new(core_config::feed_config(
        &config,
        &server.plan,
    )));
    server.keeper = config.keeper.clone();
    let server = Arc::new(server);
    // Recovery can take minutes, during which liveness probes must be answered.
    let certificates = certificates::start(&server, &Arc::new(config.clone()))?;
    let http = http::start(
        server.clone(),
        disk.clone(),
        certificates.http.clone(),
        &config,
    )?;
    server.progress.report_regularly()?;
    crate::systemd::start(server.clone())?;
    disk.wait_for_earlier_writes(|| server.progress.begin(LoadPhase::WaitingForDisk))?;
    server.progress.begin(LoadPhase::CheckingLog);
    let mut preload = None;
    let recovered = if let Some((recovered, state)) = prepared {
        preload = Some(SnapshotPreload::Loaded(Box::new(state)));
        recovered.next_run(false)
    } else {
        data_dir::recover(&disk, &config, is_new, || {
            let may_record = core_config::feed_config(&config, &server.plan).always_buffer
                || server.plan.change_files.keep_ms > 0;
            let until = newest_change_file(&*disk).unwrap_or(if may_record {
                Zxid::ZERO
            } else {
                Zxid::MAX
            });
            let (begun, feed) =
                SnapshotPreload::begin(disk.clone(), until, server.progress.clone())?;
            preload = Some(begun);
            Some(feed)
        })?
    };
    let recovered = recovered.salted(random()? as u64);
    let membership_file = MembershipFile::of(&config);
    if let Some(file) = membership_file
        .as_ref()
        .filter(|_| recovered.is_empty() && !recovered.superblock.bootstraps)
        && let Some(saved) = file.load()?
    {
        config.ensemble = Some(saved);
    }
    tracing::info!("{placements}");
    log_plan(&server.plan);
    server.progress.set_sizes(
        recovered.snapshot.map_or(0, |snapshot| snapshot.bytes),
        recovered.bytes_to_load(),
    );
    let data = RecoveredData {
        disk,
        recovered,
        preload,
        membership_file,
    };
    let may_fall_back = config.threads.runtime == falconer_config::IoRuntime::Auto;
    let mut running = RunningServer::start(
        server,
        config,
        host,
        &placements,
        data,
        ServerPorts {
            listeners,
            learners,
            http,
            certificates,
        },
        events,
    )?;
    match running.run(reload, on_serving) {
        // Another process has taken the memory since the probe, which will now choose epoll.
        Err(StartError::LockedMemory) if may_fall_back && lifecycle::restarts_in_a_row() == 0 => {
            lifecycle::restart("io_uring is out of locked memory")
        }
        ended => ended?,
    }
    running.stop();
    Ok(())
}

/// Sets the affinity and the memory policy that all other threads inherit, including those that
/// load the tree.
fn place_main_thread(placements: &ThreadPlacement) {
    if placements.background_cpus() != sys::allowed_cpus()
        && let Err(error) = sys::confine_background_threads(placements.background_cpus())
    {
        tracing::warn!(
            %error,
            "cannot keep background threads off the cores of the sequencer and the apply stage"
        );
    }
    logging::confine_writer(&sys::background_cpus());
    spare_cpus::set(placements.spare_cpus());
    let Some(node) = placements.tree_node() else {
        return;
    };
    match sys::prefer_node(node) {
        Ok(true) => falconer_tree::set_numa_node(node),
        Ok(false) => tracing::warn!(
            node,
            "the process was started with a NUMA memory policy, which decides where the tree is \
             allocated"
        ),
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            tracing::warn!(
                node,
                %error,
                "cannot prefer the sequencer's NUMA node for the tree; check that cpuset.mems \
                 includes it"
            )
        }
        Err(error) => {
            tracing::warn!(
                node,
                %error,
                "cannot prefer the sequencer's NUMA node for the tree; allow the set_mempolicy \
                 system call"
            )
        }
    }
}

fn log_plan(plan: &ResourcePlan) {
    tracing::info!(
        connections_max = plan.connections,
        sessions_max = plan.sessions,
        "memory: {plan}"
    );
    if plan.is_overcommitted() {
        tracing::warn!(
            "the memory limits add up to more than is available: lower threads.shards or \
             limits.tree_bytes_max, or add memory"
        );
    }
}

fn random() -> Result<u128, StartError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(u128::from_le_bytes(bytes))
}

/// The recovered data directory.
struct RecoveredData {
    disk: Arc<FileDisk>,
    recovered: RecoveredLog,
    preload: Option<SnapshotPreload>,
    membership_file: Option<MembershipFile>,
}

/// The bound listeners and the certificates for them.
struct ServerPorts {
    listeners: ClientListeners,
    learners: Option<zk_learners::ZkLearnerListeners>,
    http: http::HttpServer,
    certificates: Certificates,
}

/// The channel on which the main thread waits, and the signals that feed it.
struct MainThreadEvents {
    sender: mpsc::Sender<LifecycleEvent>,
    milestones: mpsc::Receiver<LifecycleEvent>,
    signals: Arc<SignalHandler>,
}

impl MainThreadEvents {
    fn start() -> io::Result<MainThreadEvents> {
        let (sender, milestones) = mpsc::channel();
        Ok(MainThreadEvents {
            signals: SignalHandler::start(sender.clone())?,
            sender,
            milestones,
        })
    }
}

/// The main thread's handle to a running server.
struct RunningServer {
    server: Arc<ServerShared>,
    disk: Arc<FileDisk>,
    /// What recovery has found, until the run's first write.
    unwritten: Option<Arc<RecoveredLog>>,
    /// True for a standalone server.
    standalone: bool,
    /// Configuration and credentials of the peer links, until those are started.
    links: Option<(Arc<Settings>, Arc<SharedPeerCredentials>)>,
    /// A reloaded server list that waits for the peer links to start.
    edited_list: Option<Members>,
    /// True once the failure to resolve this server's own address has been logged.
    resolve_failure_logged: bool,
    advertised: Arc<SharedClusterState>,
    fence: Arc<Fence>,
    listeners: ClientListeners,
    console_url: http::ConsoleUrl,
    backlog: u32,
    cores: Vec<CoreThread>,
    signals: Arc<SignalHandler>,
    milestones: mpsc::Receiver<LifecycleEvent>,
}

impl RunningServer {
    fn start(
        server: Arc<ServerShared>,
        config: Settings,
        host: IoBackend,
        placements: &ThreadPlacement,
        data: RecoveredData,
        ports: ServerPorts,
        events: MainThreadEvents,
    ) -> Result<RunningServer, StartError> {
        let RecoveredData {
            disk,
            recovered,
            mut preload,
            membership_file,
        } = data;
        let ServerPorts {
            listeners,
            mut learners,
            http,
            certificates:
                Certificates {
                    watcher,
                    links: credentials,
                    ..
                },
        } = ports;
        let archive = feed_archive::start(server.clone(), disk.clone())?;
        let MainThreadEvents {
            sender,
            milestones,
            signals,
        } = events;
        let count = server.cores.len();
        let background = BackgroundThreads::start(&disk, &server, placements.apply())?;
        let has_history = recovered.tail.zxid > Zxid::ZERO;
        let promise = recovered.promise();
        let state = DurableClusterState {
            cluster: promise.cluster,
            has_history,
            version: promise.version,
        };
        let introduction = Arc::new(SharedClusterState::new(state));
        let fence = Arc::new(Fence::new(disk.clone()));
        let queries = admin_server::handler::start(
            server.clone(),
            disk.clone(),
            introduction.clone(),
            &config,
            host,
        )?;
        let (commits, readers) = commit_ring(COMMIT_RING_SLOTS, count);
        let (waiting, first_views): (Vec<_>, Vec<_>) = (0..count).map(|_| mpsc::channel()).unzip();
        let (submit_ends, submits): (Vec<_>, Vec<_>) =
            (0..count).map(|_| byte_ring(SUBMIT_RING_BYTES)).unzip();
        let (responses, response_ends): (Vec<_>, Vec<_>) =
            (0..count).map(|_| slot_ring(DOWN_RING_SLOTS)).unzip();
        let milestone = sender.clone();
        let mut ends = Some((
            PipelineChannels {
                server: server.clone(),
                commits,
                submits,
                responses,
                disk: disk.clone(),
                background,
                advertised: introduction.clone(),
                milestones: milestone,
                membership_file: membership_file.map(MembershipFile::start).transpose()?,
            },
            waiting,
        ));
        let config = Arc::new(config);
        let recovered = Arc::new(recovered);
        http.open(&disk, queries.clone());
        let kerberos = kerberos::start(&server, &config.sasl)?;
        if let Some(thread) = watcher {
            signals.wake_on_reload(thread);
        }
        if let Some(files) = server.keeper.files.clone() {
            let milestones = sender.clone();
            files.watch(move || milestones.send(LifecycleEvent::Reload).is_ok())?;
        }
        let mut cores = Vec::new();
        for (core, (((commits, submits), responses), first_view)) in readers
            .into_iter()
            .zip(submit_ends)
            .zip(response_ends)
            .zip(first_views)
            .enumerate()
        {
            let queries = queries.clone();
            let kerberos = kerberos.clone();
            let long_reads = background::long_reads(server.clone(), core)?;
            let archive = archive.clone();
            let links = ShardChannels {
                server: server.clone(),
                core,
                commits,
                responses,
                submits,
                queries,
                long_reads,
                archive,
                kerberos,
            };
            if core == placements.cores().len() {
                let listeners = learners
                    .take()
                    .expect("the extra core exists only for learners");
                let config = config.clone();
                let milestones = sender.clone();
                let args = zk_learners::ZkLearnerThreadArgs {
                    ends: links,
                    listeners,
                    first_view,
                    boot: recovered.run(),
                    config,
                    milestones,
                };
                cores.push(CoreThread::Plain(zk_learners::spawn(args)?));
                continue;
            }
            let args = CoreThreadArgs {
                host,
                links,
                ends: if core == server.pipeline {
                    ends.take()
                } else {
                    None
                },
                first_view,
                preload: if core == server.pipeline {
                    preload.take()
                } else {
                    None
                },
                disk: disk.clone(),
                recovered: recovered.clone(),
                config: config.clone(),
                milestones: sender.clone(),
                has_apply_stage: placements.apply().is_some(),
                log_worker_cpus: if core == server.pipeline {
                    placements.log_worker_cpus()
                } else {
                    Vec::new()
                },
            };
            cores.push(spawn(args, placements.cores()[core])?);
        }
        server.set_rates(RateLimiter::new(config.limits.rates.clone()));
        let backlog = config.client.backlog;
        let alone = config.ensemble.is_none();
        let links = config
            .ensemble
            .is_some()
            .then(|| (config.clone(), credentials));
        Ok(RunningServer {
            server,
            disk,
            unwritten: Some(recovered),
            standalone: alone,
            links,
            edited_list: None,
            resolve_failure_logged: false,
            advertised: introduction,
            fence,
            listeners,
            console_url: http.console_url(),
            backlog,
            cores,
            signals,
            milestones,
        })
    }

    /// Handles lifecycle events until shutdown is requested.
    fn run(
        &mut self,
        reload: &dyn Fn() -> Option<Settings>,
        on_serving: &dyn Fn(Endpoints),
    ) -> Result<(), StartError> {
        let mut loading = self.server.cores.len();
        loop {
            let patience = if loading == 0 && self.links.is_some() {
                RESOLVE_EVERY
            } else {
                Duration::MAX
            };
            match self.milestones.recv_timeout(patience) {
                Ok(LifecycleEvent::Loaded) => {
                    loading -= 1;
                    if loading == 0 {
                        self.begin()?;
                    }
                }
                Ok(LifecycleEvent::Serving) => {
                    self.on_serving()?;
                    on_serving(Endpoints {
                        client: self.listeners.first_address(),
                        console_url: self.console_url.clone(),
                    });
                }
                Ok(LifecycleEvent::Failed(error)) => return Err(error),
                Ok(LifecycleEvent::Stopping) => return Ok(()),
                Ok(LifecycleEvent::Reload) => {
                    if let Some(config) = reload() {
                        self.on_reloaded(config);
                    }
                }
                Ok(LifecycleEvent::Settled) => unreachable!("shutdown has not been requested"),
                Err(mpsc::RecvTimeoutError::Timeout) => self.join()?,
                Err(mpsc::RecvTimeoutError::Disconnected) => {
                    unreachable!("this thread's own sender is alive")
                }
            }
        }
    }

    /// Applies the rate limits of a reloaded configuration and, as Keeper does, the server list of
    /// one in its format.
    fn on_reloaded(&mut self, config: Settings) {
        self.server.settings.on_reloaded(&config);
        let count = config.limits.rates.len();
        self.server.set_rates(RateLimiter::new(config.limits.rates));
        let follows_files = self.server.keeper.files.is_some() && !config.features.reconfig;
        match config
            .ensemble
            .filter(|_| follows_files)
            .map(|ensemble| ensemble.members())
        {
            None => tracing::info!(
                count,
                "reloaded the client rate limits; other settings need a restart"
            ),
            Some(_) if self.standalone => tracing::warn!(
                "this server started standalone; restart it to apply the server list"
            ),
            Some(list) => {
                tracing::info!(
                    list = list.in_one_line(),
                    "reloaded the server list and the client rate limits"
                );
                self.edited_list = Some(list);
                self.post_edited_list();
            }
        }
    }

    fn post_edited_list(&mut self) {
        if let Some(list) = self.edited_list.take_if(|_| self.links.is_none()) {
            self.server.post_pipeline(PipelineMessage::ServerList(list));
        }
    }

    /// Starts the pipeline once every core has its view of the tree. In an ensemble that also waits
    /// until peers can connect.
    fn begin(&mut self) -> Result<(), StartError> {
        let recovered = self.unwritten.take().expect("the cores load only once");
        self.signals.on_loaded();
        memory::stop_using_huge_pages();
        crate::affinity::start()?;
        if self.server.pipeline < self.server.shards {
            // A small machine has no idle core for that thread, and it would delay a shard's
            // clients.
            memory::stop_prefaulting();
        }
        // A standalone server has no peer that could know of a later write.
        if !self.standalone {
            self.disk.settle_suspicion(&recovered);
        }
        data_dir::begin_run(&self.disk, &recovered)?;
        self.disk
            .begin_serving(self.server.plan.disk_reserve_bytes)?;
        if self.standalone {
            self.server.post_pipeline(PipelineMessage::Begin);
        }
        self.join()
    }

    /// Listens for peers and clients once this server's own address resolves. The client port opens
    /// without waiting for a leader, which may take long, so that clients and operators can learn
    /// the server's state.
    fn join(&mut self) -> Result<(), StartError> {
        let Some((config, credentials)) = &self.links else {
            return Ok(());
        };
        let config = match links_config(config, credentials.clone(), self.server.loaded_line.get())
        {
            Err(error @ StartError::Resolve { .. }) => {
                if !std::mem::replace(&mut self.resolve_failure_logged, true) {
                    tracing::warn!(
                        %error,
                        "waiting for this server's address to resolve before joining the ensemble"
                    );
                }
                return Ok(());
            }
            config => config?,
        };
        self.links = None;
        let server = self.server.clone();
        let fence = self.fence.clone();
        let links = PeerConnector::start(
            config,
            self.advertised.clone(),
            move |link| server.post_pipeline(PipelineMessage::Link(link)),
            move |cluster, peer| fence.close(cluster, peer),
        )?;
        self.server.post_pipeline(PipelineMessage::Begin);
        self.server.post_pipeline(PipelineMessage::Links(links));
        self.post_edited_list();
        self.accept_clients()
    }

    /// Announces that clients are served. Runs once.
    fn on_serving(&self) -> Result<(), StartError> {
        audit_event(&self.server, "serverStart", "success");
        if self.standalone {
            self.accept_clients()?;
        } else {
            self.disk.lift_suspicion();
        }
        tracing::info!(elapsed_ms = self.server.now().ms, "server started");
        logging::announce(format_args!("serving clients on {}", self.listeners));
        readiness::notify("READY=1");
        Ok(())
    }

    fn accept_clients(&self) -> Result<(), StartError> {
        self.listeners
            .open(self.backlog, &self.server.cores[..self.server.shards])?;
        Ok(())
    }

    /// Shuts down: stops accepting clients, transfers leadership, sends outstanding responses,
    /// closes connections, marks the log as complete and joins the threads.
    fn stop(self) {
        self.disk.begin_stopping(REPAIR_WAIT);
        readiness::notify("STOPPING=1");
        self.listeners.shut();
        self.server.post_pipeline(PipelineMessage::Stop);
        let deadline = Instant::now() + STOP_WAIT;
        while let Ok(milestone) = self
            .milestones
            .recv_timeout(deadline.saturating_duration_since(Instant::now()))
        {
            if matches!(milestone, LifecycleEvent::Settled) {
                break;
            }
        }
        self.server.post_all(|| CoreMessage::Exit);
        for core in self.cores {
            core.join();
        }
        self.disk.stop_watching(LAST_CHECK_WAIT);
        audit_event(&self.server, "serverStop", "invoked");
    }
}

/// Records a server start or stop in the audit log, if it is enabled.
fn audit_event(server: &ServerShared, operation: &str, result: &str) {
    if let Some(audit) = &server.audit {
        audit.note(operation, result, server.now().wall_ms);
    }
}

/// Starts the audit log if it is enabled.
fn audit_log(config: &Settings) -> Result<Option<AuditLog>, StartError> {
    let falconer_config::AuditSection { enabled, file } = &config.audit;
    let started = enabled
        .then(|| AuditLog::start(file.as_deref()))
        .transpose();
    started.map_err(|error| StartError::Audit {
        file: file.clone().unwrap_or_default().display().to_string(),
        error,
    })
}

/// A peer link is closed after this many election timeouts without input.
const SILENT_TIMEOUTS: u64 = 5;

/// Builds the configuration of the peer links.
fn links_config(
    config: &Settings,
    credentials: Arc<SharedPeerCredentials>,
    loaded_line: Option<&Member>,
) -> Result<PeerConnectorConfig, StartError> {
    let ensemble = config
        .ensemble
        .as_ref()
        .expect("only a server of an ensemble has links");
    let resolve = |place: (&str, u16)| {
        let found = place
            .to_socket_addrs()
            .and_then(|mut found| found.next().ok_or_else(|| io::ErrorKind::NotFound.into()));
        found.map_err(|error| StartError::Resolve {
            host: place.0.to_string(),
            error,
        })
    };
    let mut listen: Vec<_> = ensemble
        .listen_places()
        .into_iter()
        .map(resolve)
        .collect::<Result<_, _>>()?;
    let former = loaded_line
        .into_iter()
        .flat_map(|line| ensemble.former_places(line))
        .flat_map(resolve);
    // The address may no longer be this host's. The server then still dials its peers.
    listen.extend(former.filter(|address| std::net::TcpListener::bind(address).is_ok()));
    let peers = ensemble.peers().map(PeerAddress::from);
    Ok(PeerConnectorConfig {
        server: config.server.id,
        run_id: random()?,
        listen,
        peers: peers.collect(),
        credentials,
        takes_new: config.features.reconfig,
        silence_ms: config.replication.election_timeout_ms * SILENT_TIMEOUTS,
    })
}
