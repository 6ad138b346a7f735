//! The admin thread, which serves four-letter commands and stats for HTTP.
//!
//! It collects a report from every core and aggregates them; `admin` formats the result. Slow
//! directory scans and long connection lists therefore do not delay clients.

use super::slow_requests;
use crate::credential_check::CredentialCheck;
use crate::running_settings::SETTINGS_QUERY;
use falconer_admin::api::{NodeWatchers, WATCHERS_MAX, Watcher};
use falconer_admin::namespaces::Namespaces;
use falconer_admin::session_scope::SessionScope;
use falconer_admin::slow_log::SlowLog;
use falconer_config::fourletter::{PEER_STATUS, STATUS, Whitelist};
use falconer_host::names::{host_name, kernel_release};

use super::health::HealthMonitor;
use super::open_files::OpenFileCounter;
use super::peer_query::PeerQuery;
use crate::audit::AuditLog;
use crate::control::{
    CoreHandle, CoreMessage, CoreReport, FourLetterRequest, FourLetterRequester, PipelineMessage,
    ServerShared, TAKE,
};
use crate::data_dir::{Directory, FileDisk};
use crate::os::{memory, sys};
use crate::peer::links::SharedClusterState;
use crate::peer::queries::{PEER_STATUS_WAIT, PeerResponse};
use crate::repair::last_repair;
use crate::ring::IoBackend;
use falconer_admin::certificate::CertificateLife;
use falconer_admin::history::{self, LatencyTotals, StatsHistory};
use falconer_admin::integrity::IntegrityStatus;
use falconer_admin::refusals::RefusalWindow;
use falconer_admin::status::{AdminListener, DiskUsage, MemoryUsage, ServerStatus};
use falconer_admin::top::{LoadSample, TopTracker};
use falconer_admin::write_path::WritePathWindow;
use falconer_admin::{
    CertificateStatus, HostInfo, LastSnapshot, MemoryParts, MemoryPressure, PipelineStats,
    ResourceStats, ServerMode, ServerStats, StatsListings, Symptoms, TreeStats, WatchStats,
    fourletter, keeper, membership,
};
use falconer_config::reported::ReportedSettings;
use falconer_config::{AdminSection, Settings};
use falconer_core::conn_id::ConnId;
use falconer_core::keeper::KeeperProfile;
use falconer_core::shard::sampler::RequestSample;
use falconer_core::shard::{self, ShardReport, WatchSample};
use falconer_core::watch::WatchTableCursor;
use falconer_log::snapshot;
use falconer_tree::TreeView;
use falconer_zab::priority::LeadershipMove;
use serde::de::DeserializeOwned;
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_millis(history::TICK_MS);

/// Maximum wait for a core's counters. Those of a core that takes longer come from the last tick.
const REPORT_WAIT: Duration = Duration::from_secs(1);

/// Maximum wait for a core's part of a list, for which nothing can stand in.
const LIST_WAIT: Duration = Duration::from_secs(20);

/// Starts the admin thread.
pub(crate) fn start(
    server: Arc<ServerShared>,
    disk: Arc<FileDisk>,
    identity: Arc<SharedClusterState>,
    config: &Settings,
    io_backend: IoBackend,
) -> std::io::Result<mpsc::Sender<FourLetterRequest>> {
    let (sender, queries) = mpsc::channel::<FourLetterRequest>();
    server.admin_thread.get_or_init(|| sender.clone());
    let peer_status = config
        .ensemble
        .is_some()
        .then(|| start_peer_status(server.clone()))
        .transpose()?;
    let read_only_mode = config.replication.read_only_mode;
    let AdminSection {
        enabled,
        https,
        https_only,
        ..
    } = config.admin;
    // Mandatory TLS certificates need no such care, because they apply to four-letter commands too.
    let enforces_authentication = !config.auth.required.is_empty();
    let whitelist = config.admin.four_letter_words;
    let whitelist = if enforces_authentication {
        whitelist.with_enforced_authentication()
    } else {
        whitelist
    };
    let now = server.now();
    let mut handler = AdminHandler {
        started_unix_s: (now.wall_ms as u64).saturating_sub(now.ms) / 1000,
        io_backend,
        write_path: WritePathWindow::default(),
        enforces_authentication,
        identity,
        instance_id: getrandom::u64().map_err(|error| std::io::Error::other(error.to_string()))?,
        admin: AdminListener {
            enabled,
            address: None,
            https: https || https_only,
            https_only,
        },
        keeper: config.keeper_profile(),
        settings: config.admin_settings(),
        server,
        disk,
        // Read-only clients use `isro` to find a server that has a leader.
        allowed: if read_only_mode {
            whitelist.with(*b"isro")
        } else {
            whitelist
        },
        reads_without_leader: read_only_mode && config.ensemble.is_some(),
        host: host(),
        trace_mask: fourletter::TRACE_MASK,
        history: StatsHistory::default(),
        heaviest: TopTracker::default(),
        namespaces: Namespaces::new(&config.metrics.paths),
        slow_log: SlowLog::default(),
        credentials: CredentialCheck::of(config),
        refusals: RefusalWindow::default(),
        health: HealthMonitor::default(),
        open_files: OpenFileCounter::default(),
        last_reports: Vec::new(),
        shared_status: None,
    };
    thread::Builder::new().name("admin".into()).spawn(move || {
        sys::lower_priority();
        let mut next_tick = Instant::now() + TICK;
        let mut waiting = VecDeque::new();
        loop {
            if Instant::now() >= next_tick {
                handler.tick();
                next_tick = Instant::now() + TICK;
            }
            if waiting.is_empty() {
                match queries.recv_timeout(next_tick.saturating_duration_since(Instant::now())) {
                    Ok(query) => waiting.extend(std::iter::once(query).chain(queries.try_iter())),
                    Err(mpsc::RecvTimeoutError::Timeout) => continue,
                    Err(mpsc::RecvTimeoutError::Disconnected) => return,
                }
                handler.shared_status = None;
            }
            let query = waiting.pop_front().expect("a query is waiting");
            let FourLetterRequest {
                asker,
                word,
                argument,
            } = query;
            match asker {
                FourLetterRequester::Client { core, conn, .. }
                    if word == PEER_STATUS
                        && peer_status
                            .as_ref()
                            .is_some_and(|thread| thread.send((core, conn)).is_ok()) => {}
                // No client connection carries this request, so none is left out of the count.
                FourLetterRequester::Peer(respond) if word == STATUS => {
                    respond(handler.status(false));
                }
                FourLetterRequester::Peer(respond) if word == SETTINGS_QUERY => {
                    respond(serde_json::json!(handler.server.settings.shared()).to_string());
                }
                FourLetterRequester::Client {
                    core,
                    conn,
                    address,
                } => {
                    tracing::debug!(
                        command = %String::from_utf8_lossy(&word),
                        ?address,
                        "four-letter command received"
                    );
                    let text = handler.text(word, &argument, handler.allowed);
                    handler.server.cores[core].post(CoreMessage::FourLetterResponse(conn, text));
                }
                FourLetterRequester::Peer(respond) => {
                    let is_own = fourletter::OWN.contains(&word);
                    respond(handler.text(
                        word,
                        &argument,
                        if is_own {
                            handler.allowed.with(word)
                        } else {
                            handler.allowed
                        },
                    ));
                }
                // The requester may be gone.
                FourLetterRequester::Http(asker) => {
                    drop(asker.send(Box::new(handler.collect_stats(word, &argument))))
                }
            }
        }
    })?;
    Ok(sender)
}

/// Starts the thread that answers [`PEER_STATUS`]. The admin thread cannot wait for
/// peers, whose admin threads may be waiting for it. Clients that ask at the same time share one
/// query.
fn start_peer_status(server: Arc<ServerShared>) -> std::io::Result<mpsc::Sender<(usize, ConnId)>> {
    let (sender, clients) = mpsc::channel::<(usize, ConnId)>();
    thread::Builder::new()
        .name("peer-status".into())
        .spawn(move || {
            for first in &clients {
                let waiting: Vec<_> = std::iter::once(first).chain(clients.try_iter()).collect();
                let text = format!(
                    "{}\n",
                    serde_json::json!(query_peers::<serde_json::Value>(
                        &server,
                        &STATUS,
                        PEER_STATUS_WAIT
                    ))
                );
                for (core, conn) in waiting {
                    server.cores[core].post(CoreMessage::FourLetterResponse(conn, text.clone()))
                }
            }
        })?;
    Ok(sender)
}

struct AdminHandler {
    identity: Arc<SharedClusterState>,
    instance_id: u64,
    started_unix_s: u64,
    io_backend: IoBackend,
    admin: AdminListener,
    server: Arc<ServerShared>,
    disk: Arc<FileDisk>,
    allowed: Whitelist,
    enforces_authentication: bool,
    /// True if read-only clients are served while there is no leader.
    reads_without_leader: bool,
    settings: ReportedSettings,
    keeper: KeeperProfile,
    host: HostInfo,
    /// Stored and reported for ZooKeeper compatibility; it has no effect.
    trace_mask: i64,
    history: StatsHistory,
    heaviest: TopTracker,
    namespaces: Namespaces,
    slow_log: SlowLog,
    credentials: CredentialCheck,
    refusals: RefusalWindow,
    write_path: WritePathWindow,
    health: HealthMonitor,
    open_files: OpenFileCounter,
    /// The reports of the last tick, without their samples.
    last_reports: Vec<CoreReport>,
    /// Answers all status queries that were waiting when it was collected. Clients repeat a query
    /// that is slow, which would otherwise make a busy server slower still.
    shared_status: Option<ServerStats>,
}

impl AdminHandler {
    fn text(&mut self, word: [u8; 4], argument: &[u8], allowed: Whitelist) -> String {
        match word {
            STATUS => return self.status(true) + "\n",
            fourletter::REQUEST_LEADERSHIP if allowed.allows(word) => {
                return keeper::requested(self.move_leadership(LeadershipMove::Here));
            }
            fourletter::YIELD_LEADERSHIP if allowed.allows(word) => {
                return keeper::yielded(self.move_leadership(LeadershipMove::Away));
            }
            _ => {}
        }
        let mut stats = match &word {
            b"ruok" => ServerStats::default(),
            // A command that is not allowed must have no side effects.
            _ if !allowed.allows(word) => ServerStats::default(),
            // Health checks send these often, and their text shows none of the details.
            b"srvr" | b"stat" | b"isro" => self.summarize(word, &self.reports(word)),
            _ => self.collect_stats(word, argument),
        };
        if self.enforces_authentication {
            stats.hide_namespaces();
        }
        let text = fourletter::answer(word, allowed, &stats, &self.keeper);
        if self.server.keeper.enabled {
            keeper::adapt(word, text, &stats)
        } else {
            text
        }
    }

    fn status(&mut self, asked_by_client: bool) -> String {
        let stats = match self.shared_status.take() {
            Some(stats) => stats,
            None => self.collect_stats(STATUS, &[]),
        };
        let status = ServerStatus::of(self.shared_status.insert(stats), asked_by_client);
        serde_json::to_string(&status).expect("serializable value")
    }

    /// Returns whether the transfer has begun.
    fn move_leadership(&self, place: LeadershipMove) -> bool {
        let (to, has_begun) = mpsc::channel();
        self.server.is_ready() && {
            self.server
                .post_pipeline(PipelineMessage::MoveLeadership(place, to));
            has_begun.recv_timeout(LIST_WAIT).unwrap_or(false)
        }
    }

    /// Executes the command and returns the stats for its response.
    fn collect_stats(&mut self, word: [u8; 4], argument: &[u8]) -> ServerStats {
        if let (b"stmk", Some(mask)) = (&word, argument.first_chunk()) {
            self.trace_mask = i64::from_be_bytes(*mask);
        }
        // A status decides whether a server may stop, so it must show a file that was just deleted.
        if word == STATUS {
            self.disk.wait_for_file_check();
        }
        let reports = self.reports(word);
        let mut stats = self.aggregate(word, &reports);
        if word == STATUS {
            stats.symptoms.unusable_credentials = self.credentials.problem(stats.now_ms / 1000);
        }
        if word == fourletter::WATCHERS {
            stats.watchers = self.watchers(fourletter::path_of(argument));
        }
        if word == fourletter::SESSIONS {
            stats.session_scope = SessionScope::of_argument(argument);
        }
        if matches!(&word, b"wchc" | b"wchp") {
            stats.lists.watches = self.server.cores[..self.server.shards]
                .iter()
                .flat_map(|core| self.data_watches(core))
                .collect();
        }
        stats.lists.session_expiries.sort_unstable();
        stats
    }

    /// Lists one core's data watches in pages, so that the core can serve clients in between.
    fn data_watches(&self, core: &CoreHandle) -> impl Iterator<Item = (i64, String)> {
        let page = move |from| {
            self.query_cores(std::slice::from_ref(core), LIST_WAIT, |to| {
                CoreMessage::DataWatches { from, to }
            })
            .pop()
        };
        std::iter::successors(page(WatchTableCursor::default()), move |last| {
            page(last.next?)
        })
        .flat_map(|page| page.watches)
    }

    /// Collects the cores' stats and samples since the last tick.
    fn tick(&mut self) {
        let mut reports = self.reports(TAKE);
        let stats = self.aggregate(TAKE, &reports);
        self.history.record(&stats);
        self.refusals
            .record(stats.uptime_ms, &stats.shards.counters);
        let slow_syncs =
            self.write_path
                .record(stats.uptime_ms, &stats.totals, stats.resources.threads());
        if let Some(slow) = slow_syncs {
            let (p99_ms, beside_snapshot) = (slow.p99_ms, slow.is_beside_snapshot);
            tracing::info!(p99_ms, beside_snapshot, "slow log writes");
        }
        self.health.tick(&self.server, &stats);
        self.server.threads.tick(stats.uptime_ms);
        self.server
            .admission
            .set_loads(|shard| stats.resources.shard_percent(shard));
        if stats.serving {
            // Read first: memory that is returned in between must not be missing from both figures.
            let client_bytes = self.server.budgets.reclaimable_bytes(stats.uptime_ms);
            let bytes = self
                .server
                .plan
                .tree_budget(stats.memory_parts.tree, memory::anonymous_bytes());
            self.server.post_pipeline(PipelineMessage::TreeBudget {
                bytes,
                client_bytes,
            });
        }
        self.record_samples(&mut reports, &stats);
        self.last_reports = reports;
    }

    /// Takes the samples out of `reports`.
    fn record_samples(&mut self, reports: &mut [CoreReport], stats: &ServerStats) {
        let to_wall = stats.now_ms - stats.uptime_ms as i64;
        let described = |request| slow_requests::described(&request, to_wall);
        let mut loads = Vec::new();
        let mut slowest = Vec::new();
        for report in reports {
            let samples = std::mem::take(&mut report.samples);
            loads.extend(samples.requests.into_iter().map(sample_usage));
            slowest.extend(samples.slowest.into_iter().map(described));
            self.slow_log.add(samples.slow_clients);
        }
        self.namespaces.tick(&loads);
        self.heaviest
            .tick(stats.uptime_ms, loads.into_iter(), slowest);
        slow_requests::log(self.slow_log.take_lines(stats.uptime_ms));
    }

    /// Returns the complete stats: the summary, the latency histograms, and what the kernel knows.
    fn aggregate(&mut self, word: [u8; 4], reports: &[CoreReport]) -> ServerStats {
        let summary = self.summarize(word, reports);
        let now_ms = summary.uptime_ms;
        let log = self.main_report(reports).latencies.log.clone();
        let mut totals = LatencyTotals::with_log(log);
        for report in reports {
            totals.add_shard(&report.latencies);
        }
        let dirs = self.disk.directories();
        let used_bytes: Vec<u64> = dirs.iter().map(|dir| dir.used_bytes()).collect();
        ServerStats {
            windows: self.history.windows(now_ms, &totals),
            totals,
            disks: disk_usage(&dirs, &used_bytes),
            memory: MemoryUsage {
                used_bytes: memory::used_bytes(),
                total_bytes: self.server.plan.memory_bytes,
            },
            resources: self.resources(&summary.pipeline, now_ms),
            open_files: self.open_files.count(summary.shards.connections, now_ms),
            open_files_max: sys::open_files().soft,
            data_dir_bytes: used_bytes[0],
            log_dir_bytes: used_bytes[dirs.len() - 1],
            last_snapshot: last_snapshot(&dirs[0]),
            ..summary
        }
    }

    /// Returns the report of the pipeline's core, or a stand-in.
    fn main_report<'r>(&self, reports: &'r [CoreReport]) -> Cow<'r, CoreReport> {
        let own = reports.iter().find(|r| r.core == self.server.pipeline);
        own.or(reports.first())
            .map_or_else(Cow::default, Cow::Borrowed)
    }

    /// Returns the stats without those that [`AdminHandler::aggregate`] adds. Reads no file.
    fn summarize(&self, word: [u8; 4], reports: &[CoreReport]) -> ServerStats {
        let main = self.main_report(reports);
        let mut shards = ShardReport::default();
        let mut watches = WatchStats::default();
        for report in reports {
            shards.merge(&report.shard);
            watches.merge(&report.watches);
        }
        let now = self.server.now();
        let (loading, loading_text) = self.server.progress.report().unzip();
        let reads_only =
            self.reads_without_leader && !self.server.is_serving() && loading.is_none();
        let mode = match &main.replication {
            _ if reads_only => ServerMode::ReadOnly,
            Some(replication) => replication.mode,
            None => ServerMode::Standalone,
        };
        let changes = self.disk.file_changes();
        let has_started = self.server.ready.load(Ordering::Acquire);
        let serving = self.server.is_ready() || reads_only;
        let certificates = self.certificate_lives(now.wall_ms);
        ServerStats {
            serving,
            started_unix_s: self.started_unix_s,
            io_backend: self.io_backend.name(),
            loading,
            loading_text,
            loaded_in_ms: self.server.progress.took_ms(),
            mode,
            replication: main.replication.clone(),
            certificate: self.certificate(&certificates),
            audit_lost: self.server.audit.as_ref().map(AuditLog::lost),
            feed: self.server.feed.stats(),
            shards,
            watches,
            tree: main.tree,
            pipeline: main.pipeline.clone(),
            integrity: IntegrityStatus::of(&main.integrity, last_repair(&self.disk)),
            connections: reports
                .iter()
                .flat_map(|r| r.connections.iter().cloned())
                .collect(),
            symptoms: Symptoms {
                memory_pressure: self.memory_pressure(reports, &main.tree),
                recent_refusals: self.refusals.recent(&shards.counters),
                certificate_life: CertificateLife::most_urgent(certificates.into_iter()),
                lacks_lease: has_started
                    && main.replication.is_some()
                    && !serving
                    && !self.server.lease.is_current(now.ms),
                leader_failures: self.health.failures().leader_failures(),
                peer_restarts: self.health.failures().peer_restarts(),
                write_path: self.write_path.recent(),
                log_wait_ms: main.pipeline.log_wait_ms,
                loop_wait_ms: self.server.silent_ms(),
                missing_files: changes.missing,
                replaced_files: changes.replaced,
                displaced_paths: changes.displaced.into_iter().map(Into::into).collect(),
                future_zxid: shards.future_zxid,
                settings_differ_from: self.health.settings_differ_from(),
                unusable_credentials: None,
            },
            problems: self.health.problems(),
            rate_waits: self
                .server
                .rates()
                .waits()
                .map(|(_, waits)| waits)
                .collect(),
            trace_mask: self.trace_mask,
            lists: self.lists(reports, &main),
            uptime_ms: now.ms,
            now_ms: now.wall_ms,
            namespaces: self.namespaces.clone(),
            watchers: NodeWatchers::default(),
            points: if word == fourletter::HISTORY {
                self.history.points().iter().cloned().collect()
            } else {
                Vec::new()
            },
            top: (word == fourletter::TOP).then(|| {
                self.heaviest.top(
                    reports
                        .iter()
                        .flat_map(|r| &r.some_watches)
                        .map(watch_usage),
                )
            }),
            memory_parts: MemoryParts::of(&shards, &watches, &main.pipeline),
            settings: self.settings(main.members.as_deref()),
            host: self.host.clone(),
            instance_id: self.instance_id,
            cluster_id: self.identity.get().cluster,
            admin: AdminListener {
                address: self.server.admin_address.get().copied(),
                ..self.admin
            },
            ..ServerStats::default()
        }
    }

    fn memory_pressure(&self, reports: &[CoreReport], tree: &TreeStats) -> MemoryPressure {
        let largest = reports.iter().filter_map(|r| r.largest_client).max();
        let (bytes, address) = largest.unzip();
        MemoryPressure {
            client_percent: self.server.budgets.client_percent(),
            old_version_bytes: tree.pinned_bytes,
            // The status needs no authentication.
            largest_client: address.filter(|_| !self.enforces_authentication),
            largest_client_bytes: bytes.unwrap_or(0),
        }
    }

    fn resources(&self, pipeline: &PipelineStats, now_ms: u64) -> ResourceStats {
        let plan = &self.server.plan;
        let threads = self.server.threads.stats(self.settings.server_id, now_ms);
        let mut resources = ResourceStats::with_threads(threads);
        resources.tree_bytes_max = plan.tree_bytes;
        resources.client_bytes_max = plan.client_bytes();
        resources.connections_max = plan.connections;
        resources.sessions_max = plan.sessions;
        resources.is_disk_reserve_in_use = self.disk.is_reserve_in_use();
        resources.is_disk_full = pipeline.is_log_full || resources.is_disk_reserve_in_use;
        resources.io_shortages = self.disk.shortage_count();
        resources
    }

    /// Returns the settings with the current membership, which may differ from the configured one.
    fn settings(&self, members: Option<&str>) -> ReportedSettings {
        let mut settings = self.settings.clone();
        if let (Some(ensemble), Some(text)) = (&mut settings.ensemble, members) {
            let listed = membership::servers(text);
            ensemble.voters = listed.iter().filter(|server| !server.is_observer).count() as u64;
            ensemble.is_observer = !listed
                .iter()
                .any(|server| server.id == settings.server_id && !server.is_observer);
            ensemble.membership = text.to_owned();
        }
        settings
    }

    fn certificate_lives(&self, wall_ms: i64) -> Vec<CertificateLife> {
        let terms = self.server.certificates.terms().into_iter();
        terms
            .map(|term| CertificateLife {
                left_s: (term.expires_unix_s - wall_ms / 1000).max(0) as u64,
                lifetime_s: term.lifetime_s,
            })
            .collect()
    }

    fn certificate(&self, lives: &[CertificateLife]) -> Option<CertificateStatus> {
        Some(CertificateStatus {
            days_left: lives.iter().map(|life| life.left_s).min()? / 86_400,
            is_stale: self.server.certificates.is_stale.load(Ordering::Relaxed),
        })
    }

    fn lists(&self, reports: &[CoreReport], main: &CoreReport) -> StatsListings {
        let mut lists = StatsListings {
            session_expiries: main.lists.session_expiries.clone(),
            ephemerals: main.view.as_deref().map(ephemerals).unwrap_or_default(),
            digest: main.lists.digest,
            expiry_step_ms: i64::from(self.settings.tick_time_ms),
            ..StatsListings::default()
        };
        for report in reports {
            lists.add_shard(&report.lists);
        }
        lists
    }

    /// Returns the cores' reports, sorted by core.
    fn reports(&self, word: [u8; 4]) -> Vec<CoreReport> {
        let wait = if matches!(&word, b"cons" | b"dump") || word == fourletter::SESSIONS {
            LIST_WAIT
        } else {
            REPORT_WAIT
        };
        let mut found = self.query_cores(&self.server.cores, wait, |to| CoreMessage::Report {
            to,
            word,
        });
        // Leaving a stalled core out would make counters go backwards, and an ensemble member look
        // standalone.
        for last in &self.last_reports {
            if found.iter().all(|report| report.core != last.core) {
                found.push(last.clone());
            }
        }
        found.sort_by_key(|report| report.core);
        found
    }

    /// Returns this server's clients that watch `path`.
    fn watchers(&self, path: &str) -> NodeWatchers {
        let message = |to| CoreMessage::Watchers {
            path: path.to_owned(),
            most: WATCHERS_MAX,
            to,
        };
        let mut all = NodeWatchers::default();
        for (clients, total) in
            self.query_cores(&self.server.cores[..self.server.shards], LIST_WAIT, message)
        {
            all.merge(NodeWatchers {
                total,
                clients: clients.into_iter().map(watcher).collect(),
            });
        }
        all
    }

    /// Sends a request to each core and returns the responses that arrive in time.
    fn query_cores<T>(
        &self,
        cores: &[CoreHandle],
        wait: Duration,
        message: impl Fn(mpsc::Sender<T>) -> CoreMessage,
    ) -> Vec<T> {
        if self.server.progress.is_loading() {
            // The event loops are not running yet.
            return Vec::new();
        }
        let (to, answers) = mpsc::channel();
        for core in cores {
            core.post(message(to.clone()));
        }
        drop(to);
        let responses: Vec<T> = cores
            .iter()
            .map_while(|_| answers.recv_timeout(wait).ok())
            .collect();
        if responses.len() < cores.len() && wait == LIST_WAIT {
            tracing::warn!(
                missing = cores.len() - responses.len(),
                "a list is incomplete because some cores did not respond"
            );
        }
        responses
    }
}

/// Returns the ephemeral nodes, grouped by session.
fn ephemerals(view: &TreeView) -> Vec<(i64, Vec<String>)> {
    let owners = view
        .sessions()
        .filter(|(_, session)| session.ephemeral_count() > 0);
    owners.map(|(id, _)| (id, view.ephemerals(id))).collect()
}

fn watcher(client: shard::NodeWatcher) -> Watcher {
    let shard::NodeWatcher {
        session,
        address,
        from_above,
    } = client;
    Watcher {
        session: format!("0x{session:x}"),
        address: address.to_string(),
        from_above,
    }
}

fn sample_usage(sample: RequestSample) -> LoadSample {
    let RequestSample {
        weight,
        address,
        session,
        identity,
        operation,
        path,
        bytes,
        work,
    } = sample;
    LoadSample {
        address: address.to_canonical().to_string(),
        session,
        identity,
        operation: operation.name(),
        is_write: operation.is_write(),
        path,
        requests: weight,
        bytes: weight * bytes as f64,
        cpu_ns: weight * work as f64,
        watches: 0,
    }
}

fn watch_usage(watch: &WatchSample) -> LoadSample {
    let WatchSample {
        stands_for,
        address,
        session,
        identity,
        path,
    } = watch.clone();
    let address = address.to_canonical().to_string();
    let watches = stands_for as u64;
    LoadSample {
        address,
        session,
        identity,
        path,
        watches,
        ..LoadSample::default()
    }
}

/// Any client may read the status, so it does not reveal the directories.
fn disk_usage(dirs: &[Arc<Directory>], used_bytes: &[u64]) -> Vec<DiskUsage> {
    let usage = |(dir, used_bytes): (&Arc<Directory>, &u64)| {
        let (free_bytes, total_bytes) = dir.room().ok()?;
        Some(DiskUsage {
            used_bytes: *used_bytes,
            free_bytes,
            total_bytes,
        })
    };
    dirs.iter().zip(used_bytes).filter_map(usage).collect()
}

/// Finds the newest snapshot. Any file with a snapshot's name is complete.
fn last_snapshot(dir: &Directory) -> Option<LastSnapshot> {
    let snapshots = dir.files().filter_map(|(name, file)| {
        Some(LastSnapshot {
            zxid: snapshot::zxid_of(&name)?,
            at_ms: file.modified_ms,
        })
    });
    snapshots.max_by_key(|snapshot| snapshot.zxid)
}

fn host() -> HostInfo {
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    HostInfo {
        name: host_name(),
        os_version: kernel_release(),
        user: variable("USER"),
        home: variable("HOME"),
        working_dir: std::env::current_dir()
            .map(|dir| dir.display().to_string())
            .unwrap_or_default(),
    }
}

/// Sends `command` to every connected peer, and waits up to `timeout` for their JSON responses.
pub(crate) fn query_peers<T: DeserializeOwned>(
    server: &ServerShared,
    command: &[u8],
    timeout: Duration,
) -> BTreeMap<u16, PeerResponse<T>> {
    PeerQuery::send(server, command).collect(timeout)
}
