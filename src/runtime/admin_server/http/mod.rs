//! The admin and metrics HTTP servers. They share one low-priority thread, so that HTTP requests do
//! not slow clients down.
//!
//! ```text
//! listener (connections, TLS, deadlines) ──> routes (path, right, handler) ──> guard (checks the right) ──> handler
//! ```
//! Failing to bind a port is only a warning, because the server can still serve clients.

mod application;
mod downloads;
mod edits;
mod ensemble;
mod feed;
mod guard;
mod link;
mod listener;
mod pages;
mod restore;
mod rights;
mod routes;
mod sessions;
mod tree;

use crate::certificates::HttpTls;
use crate::control::{
    CoreHandle, CoreMessage, FourLetterRequest, FourLetterRequester, ServerShared,
};
use crate::data_dir::FileDisk;
use crate::os::sys;
use application::CertificateRule;
use downloads::Downloads;
use falconer_admin::ServerStats;
use falconer_admin::web::HttpResponse;
use falconer_config::{AdminSection, Settings};
use falconer_tree::TreeView;
use listener::HttpListener;
use rights::OperatorAuth;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;
use std::{io, thread};
use tokio::sync::{Semaphore, oneshot};

/// Workers for blocking tasks are kept for as long as any server runs.
const WORKER_KEEP_ALIVE: Duration = Duration::from_secs(u32::MAX as u64);

/// The result of a handler: a response, or an error response.
type Outcome<T = HttpResponse> = Result<T, HttpResponse>;

/// State shared by all request handlers.
struct HttpState {
    server: Arc<ServerShared>,
    /// Set after recovery.
    queries: OnceLock<mpsc::Sender<FourLetterRequest>>,
    tls: Arc<HttpTls>,
    config: AdminSection,
    console_url: ConsoleUrl,
    /// This server's client address.
    client_address: SocketAddr,
    operators: OperatorAuth,
    certificates: CertificateRule,
    downloads: Downloads,
    /// Allows one full tree traversal at a time.
    traversals: Arc<Semaphore>,
    feed_consumers: Arc<Semaphore>,
    body_bytes_max: usize,
    /// Whether clients must authenticate, in which case anonymous callers see no nodes or paths.
    enforces_authentication: bool,
    /// Whether clients must use TLS, in which case nodes and paths leave this host only over HTTPS.
    enforces_encryption: bool,
}

/// Set once the admin port serves all routes, or to `None` once it is known that it will not.
pub(crate) type ConsoleUrl = Arc<OnceLock<Option<String>>>;

/// Handle to the HTTP thread, if it runs.
pub(crate) struct HttpServer(Option<Arc<HttpState>>);

impl HttpServer {
    pub(crate) fn console_url(&self) -> ConsoleUrl {
        match &self.0 {
            Some(state) if state.config.enabled => state.console_url.clone(),
            _ => Arc::new(OnceLock::from(None)),
        }
    }

    /// Serves all routes from now on. Call once the data directory is recovered and the admin
    /// thread runs.
    pub(crate) fn open(&self, disk: &FileDisk, queries: mpsc::Sender<FourLetterRequest>) {
        if let Some(state) = &self.0 {
            state.operators.issue_token(&disk.data_dir());
            state.queries.get_or_init(|| queries);
        }
    }
}

/// Starts the HTTP thread, unless all listeners are disabled. The thread runs until the process
/// exits. Until [`HttpServer::open`], it serves only the liveness probe.
pub(crate) fn start(
    server: Arc<ServerShared>,
    disk: Arc<FileDisk>,
    tls: Arc<HttpTls>,
    config: &Settings,
) -> io::Result<HttpServer> {
    let Settings { admin, metrics, .. } = config;
    let listener = |address, port, is_admin| HttpListener {
        address: SocketAddr::new(address, port),
        is_admin,
    };
    let admin = admin
        .enabled
        .then(|| listener(admin.address, admin.port, true));
    let ports = [metrics.port, server.keeper.control_port]
        .into_iter()
        .filter(|port| *port > 0);
    let metrics: Vec<_> = ports
        .map(|port| listener(metrics.address, port, false))
        .collect();
    if admin.is_none() && metrics.is_empty() {
        return Ok(HttpServer(None));
    }
    let state = Arc::new(HttpState {
        downloads: Downloads::new(server.clone(), disk),
        // Each consumer counts as a request in progress, and the other routes keep the other half
        // of those.
        feed_consumers: Arc::new(Semaphore::new(server.plan.http_connections / 4)),
        server,
        queries: OnceLock::new(),
        tls,
        config: config.admin.clone(),
        console_url: ConsoleUrl::default(),
        client_address: config
            .tls_address()
            .filter(|_| !config.client.uses_port())
            .unwrap_or(config.client_address()),
        operators: OperatorAuth::new(config),
        certificates: CertificateRule::of(config),
        traversals: Arc::new(Semaphore::new(1)),
        body_bytes_max: config.client.frame_bytes_max,
        enforces_authentication: config.requires_authentication(),
        enforces_encryption: !config.client.plaintext,
    });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_keep_alive(WORKER_KEEP_ALIVE)
        .build()?;
    // tokio panics if it has no worker for blocking tasks and cannot start one, so the first is
    // started now.
    runtime.spawn_blocking(sys::lower_priority);
    for listener in admin.into_iter().chain(metrics) {
        runtime.spawn(listener.run(state.clone(), routes::router(&state, listener.is_admin)));
    }
    thread::Builder::new().name("http".into()).spawn(move || {
        sys::lower_priority();
        runtime.block_on(std::future::pending::<()>());
    })?;
    Ok(HttpServer(Some(state)))
}

impl HttpState {
    /// Returns how long a read from or a write to a connection may stall.
    fn idle_timeout(&self) -> Duration {
        Duration::from_millis(self.config.idle_timeout_ms)
    }

    /// Returns true until the data directory is recovered and the admin thread runs.
    fn is_recovering(&self) -> bool {
        self.queries.get().is_none()
    }

    /// Executes a four-letter command on the admin thread, and returns the stats that it collects.
    async fn stats(&self, word: [u8; 4], argument: Box<[u8]>) -> ServerStats {
        let (asker, stats) = oneshot::channel();
        let admin_thread = self
            .queries
            .get()
            .expect("no handler that needs stats runs during recovery");
        // The receiving thread runs until all senders are dropped.
        let _ = admin_thread.send(FourLetterRequest {
            asker: FourLetterRequester::Http(asker),
            word,
            argument,
        });
        *stats.await.expect("every stats request gets a response")
    }

    /// Returns the last shard's core, which runs the pipeline only if there is no other shard.
    fn core(&self) -> &CoreHandle {
        &self.server.cores[self.server.shards - 1]
    }

    /// Returns the current tree. During startup and without a leader, when the shard might not
    /// respond, returns a 503 with the reason.
    async fn view(&self) -> Outcome<Arc<TreeView>> {
        if self.server.is_serving() {
            let (to, view) = oneshot::channel();
            self.core().post(CoreMessage::View(to));
            if let Ok(view) = view.await {
                return Ok(view);
            }
        }
        let why = self
            .stats(*b"srvr", Box::default())
            .await
            .not_ready_reason()
            .unwrap_or_else(|| "it has just started; try again".into());
        Err(HttpResponse::refusal(
            503,
            &format!("This server is not serving clients: {why}."),
        ))
    }
}

/// Runs CPU-heavy or blocking work on another thread, so that it does not delay probes.
async fn unblock<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Outcome<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| HttpResponse::refusal(500, &error.to_string()))
}
