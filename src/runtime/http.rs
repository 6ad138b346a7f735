//! The admin and metrics HTTP servers. They share one low-priority thread, so that HTTP requests do not slow clients down.
//!
//! `admin::web` defines the pages, and their statistics come from the thread that handles four-letter commands. Failing to bind a
//! port is only a warning, because the server can still serve clients.

mod downloads;
mod edits;
mod link;
mod restore;
mod rights;
mod tree;

use crate::admin::ServerStats;
use crate::admin::api::{EnsembleHistory, MergedResponse, ServerResponses};
use crate::admin::changes::TreeWrite;
use crate::admin::commands::{self, AdminCommand, RequiredBody};
use crate::admin::findings::SurveyedServer;
use crate::admin::fourletter::{HISTORY, SESSIONS, TOP};
use crate::admin::sessions::SessionList;
use crate::admin::status::ServerStatus;
use crate::admin::top::Top;
use crate::admin::web::{self, AdminDownload, HttpResponse, Page};
use crate::certificates::HttpTls;
use crate::config::{AdminConfig, Config};
use crate::control::{CoreMessage, ServerShared};
use crate::logging;
use crate::os::files::FileDisk;
use crate::os::sys;
use crate::questions::{FourLetterRequest, FourLetterRequester};
use crate::shields::HANDSHAKE_RECORD;
use crate::survey::{self, SurveyOptions};
use downloads::{Downloads, ResponseBody};
use http_body_util::{BodyExt, Either, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{ALLOW, AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, ORIGIN, X_FRAME_OPTIONS};
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use rights::OperatorAuth;
use serde::de::DeserializeOwned;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;

/// Maximum number of open connections. Further ones wait in the accept queue.
const CONNECTIONS_MAX: usize = 64;
/// How long to retry a port that is in use. A server that has just stopped may still hold it.
const BIND_TIMEOUT: Duration = Duration::from_secs(2);
const BIND_PAUSE: Duration = Duration::from_millis(50);
/// Timeout for status requests to other servers.
const SURVEY_TIMEOUT: Duration = Duration::from_millis(700);
/// Delay after a failed accept, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Settings of one HTTP listener.
#[derive(Clone, Copy)]
struct HttpListener {
    address: SocketAddr,
    only_metrics: bool,
    /// Whether plain HTTP requests are rejected.
    https_only: bool,
}

/// State shared by all request handlers.
struct HttpState {
    server: Arc<ServerShared>,
    questions: mpsc::Sender<FourLetterRequest>,
    tls: Arc<HttpTls>,
    /// URL path of ZooKeeper's AdminServer commands.
    commands: String,
    /// This server's client address.
    client_address: SocketAddr,
    idle: Duration,
    connection_permits: Arc<Semaphore>,
    rights: OperatorAuth,
    downloads: Downloads,
    /// Allows one full tree traversal at a time.
    walks: Semaphore,
    body_bytes_max: usize,
    /// Whether clients must authenticate, in which case reading the tree over HTTP needs authentication too.
    requires_authentication: bool,
}

/// Starts the HTTP thread, unless both listeners are disabled. The thread runs until the process exits.
pub fn start(
    server: Arc<ServerShared>,
    disk: Arc<FileDisk>,
    questions: mpsc::Sender<FourLetterRequest>,
    tls: Arc<HttpTls>,
    config: &Config,
) -> io::Result<()> {
    let AdminConfig { enabled, address, port, command_path, idle_timeout_ms, https_only, .. } = &config.admin;
    let admin = enabled.then_some(HttpListener { address: SocketAddr::new(*address, *port), only_metrics: false, https_only: *https_only });
    let metrics = &config.metrics;
    let metrics = (metrics.port > 0).then_some(HttpListener {
        address: SocketAddr::new(metrics.address, metrics.port),
        only_metrics: true,
        https_only: false,
    });
    let doors: Vec<HttpListener> = admin.into_iter().chain(metrics).collect();
    if doors.is_empty() {
        return Ok(());
    }
    let desk = Arc::new(HttpState {
        downloads: Downloads::new(server.clone(), disk),
        server,
        questions,
        tls,
        commands: command_path.clone(),
        client_address: config.tls_address().filter(|_| !config.client.uses_port()).unwrap_or(config.client_address()),
        idle: Duration::from_millis(*idle_timeout_ms),
        connection_permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        rights: OperatorAuth::new(config),
        walks: Semaphore::new(1),
        body_bytes_max: config.client.frame_bytes_max,
        requires_authentication: config.admits_nobody_unknown(),
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    thread::Builder::new().name("http".into()).spawn(move || {
        sys::give_way();
        let open = doors.into_iter().map(|door| runtime.spawn(accept_loop(door, desk.clone()))).collect::<Vec<_>>();
        runtime.block_on(async {
            for door in open {
                // A listener that failed to bind has already logged the error.
                let _ = door.await;
            }
        });
    })?;
    Ok(())
}

async fn accept_loop(door: HttpListener, desk: Arc<HttpState>) {
    let listener = match bind(door.address).await {
        Ok(listener) => listener,
        Err(error) => return tracing::warn!(address = %door.address, %error, "cannot bind HTTP port; serving clients without it"),
    };
    if let Ok(address) = listener.local_addr() {
        let scheme = if door.https_only { "https" } else { "http" };
        if door.only_metrics {
            tracing::info!(url = %format_args!("{scheme}://{address}/metrics"), "metrics server listening");
        } else {
            desk.server.admin_address.get_or_init(|| address);
            tracing::info!(url = %format_args!("{scheme}://{address}/"), "admin server listening");
        }
    }
    loop {
        let place = desk.connection_permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        match listener.accept().await {
            Ok((socket, peer)) => {
                let desk = desk.clone();
                tokio::spawn(async move {
                    serve(socket, peer, door, desk).await;
                    drop(place);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept HTTP connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let start = Instant::now();
    loop {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && start.elapsed() < BIND_TIMEOUT => sleep(BIND_PAUSE).await,
            outcome => return outcome,
        }
    }
}

/// Serves one connection, detecting TLS from its first byte. The connection is closed if that byte does not arrive in time.
async fn serve(socket: TcpStream, peer: SocketAddr, door: HttpListener, desk: Arc<HttpState>) {
    let Some(acceptor) = desk.tls.https() else { return serve_http(socket, peer, door, &desk).await };
    let mut first = [0];
    match timeout(desk.idle, socket.peek(&mut first)).await {
        Ok(Ok(1)) if first == [HANDSHAKE_RECORD] => {
            // A failed handshake is reported to the client with a TLS alert.
            if let Ok(Ok(stream)) = timeout(desk.idle, TlsAcceptor::from(acceptor.config()).accept(socket)).await {
                serve_http(stream, peer, HttpListener { https_only: false, ..door }, &desk).await;
            }
        }
        Ok(Ok(1)) => serve_http(socket, peer, door, &desk).await,
        _ => {}
    }
}

async fn serve_http(stream: impl AsyncRead + AsyncWrite + Unpin, peer: SocketAddr, door: HttpListener, desk: &HttpState) {
    let answer = service_fn(|request: Request<Incoming>| async move {
        let is_change = match *request.method() {
            Method::GET | Method::HEAD => false,
            _ => request.uri().path().starts_with("/api/") || desk.expected_body(&request).is_some(),
        };
        Ok::<_, Infallible>(if is_change {
            desk.change(request, peer, door).await.map(Either::Left)
        } else {
            desk.send(&request, peer, door).await
        })
    });
    let mut http = hyper::server::conn::http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(desk.idle);
    // A client that disconnects or sends invalid HTTP is not worth logging.
    let _ = http.serve_connection(TokioIo::new(stream), answer).await;
}

impl HttpState {
    async fn send(&self, request: &Request<Incoming>, peer: SocketAddr, door: HttpListener) -> Response<ResponseBody> {
        let what = match self.answer(request, peer, door).await {
            Ok(page) => return page.map(Either::Left),
            Err(what) => what,
        };
        let made = match self.authenticate_operator(request.headers(), peer).await {
            Ok(_) => self.downloads.make(what).await,
            Err(refusal) => Err(refusal),
        };
        match made {
            Ok(download) => download.map(Either::Right),
            Err(refusal) => response(refusal).map(Either::Left),
        }
    }

    /// Returns the response, or as `Err` the requested download, which the caller must authorize.
    async fn answer(
        &self,
        request: &Request<Incoming>,
        peer: SocketAddr,
        door: HttpListener,
    ) -> Result<Response<Full<Bytes>>, AdminDownload> {
        if !matches!(*request.method(), Method::GET | Method::HEAD | Method::POST) {
            let mut refusal = response(HttpResponse::text(405, "method not allowed\n"));
            refusal.headers_mut().insert(ALLOW, "GET, HEAD, POST".parse().expect("valid header value"));
            return Ok(refusal);
        }
        if let Some(refusal) = door.refusal() {
            return Ok(response(refusal));
        }
        let uri = request.uri();
        let page = Page::of(uri.path(), uri.query().unwrap_or(""), &self.commands);
        let Some(page) = page.filter(|page| !door.only_metrics || matches!(page, Page::Metrics | Page::Ready | Page::Live)) else {
            return Ok(response(HttpResponse::text(404, "not found\n")));
        };
        if page.is_private() && !door.may_be_private(request) {
            return Ok(response(HttpResponse::text(403, "host name not allowed: use localhost or 127.0.0.1 in the URL\n")));
        }
        if page.changes_figures() && is_cross_origin(request) {
            return Ok(response(HttpResponse::text(403, CROSS_ORIGIN)));
        }
        if let Page::Download(what) = page {
            return Err(what);
        }
        let stats = match page.question() {
            Some((word, argument)) => self.request_stats(word, argument).await,
            None => ServerStats::default(),
        };
        Ok(response(match page {
            Page::Ensemble => self.survey(&stats).await,
            Page::History { after_ms } => {
                let told = self.query_all_servers(&stats, &HISTORY, stats.points.clone()).await;
                let charts = told.into_iter().map(|(id, points)| (id, points.map(|points| EnsembleHistory::of(id, points, after_ms))));
                MergedResponse::of(charts.collect(), EnsembleHistory::merge).page()
            }
            Page::Sessions => {
                MergedResponse::of(self.query_all_servers(&stats, &SESSIONS, SessionList::of(&stats)).await, SessionList::merge).page()
            }
            Page::Top => {
                MergedResponse::of(self.query_all_servers(&stats, &TOP, stats.top.clone().unwrap_or_default()).await, Top::merge).page()
            }
            Page::Log { levels } => change_log(request, peer, &levels),
            page @ (Page::Tree(_) | Page::Search { .. } | Page::Size { .. } | Page::Identity) => {
                self.read_tree(page, request.headers(), peer).await
            }
            page => page.answer(&stats, self.server.silent_ms(), &self.commands),
        }))
    }

    /// Collects the status of all servers. This server's own status comes from `stats`, not over the network.
    async fn survey(&self, stats: &ServerStats) -> HttpResponse {
        let (id, port) = (stats.settings.server_id, self.client_address.port());
        let listed = stats.settings.ensemble.as_ref().and_then(|ensemble| survey::listed_address(&ensemble.membership, id, port));
        let address = match self.client_address.ip().is_unspecified() {
            true => format!("{}:{port}", stats.host.name),
            false => self.client_address.to_string(),
        };
        let own = SurveyedServer { id, address: listed.unwrap_or(address), status: Some(ServerStatus::of(stats, false)), error: None };
        let manner = SurveyOptions { patience: SURVEY_TIMEOUT, tls: self.tls.asks() };
        let found = tokio::task::spawn_blocking(move || survey::complete(vec![own], &manner)).await;
        found.map_or_else(|error| HttpResponse::text(500, format!("{error}\n")), |found| web::ensemble(&found.servers, &found.listed))
    }

    /// Sends the four-letter command `question` to all other servers, and returns their responses after this server's, `own`.
    async fn query_all_servers<T: DeserializeOwned + Send + 'static>(
        &self,
        stats: &ServerStats,
        question: &[u8],
        own: T,
    ) -> ServerResponses<T> {
        let (id, port) = (stats.settings.server_id, self.client_address.port());
        let mut told = vec![(id, Ok(own))];
        if let Some(ensemble) = &stats.settings.ensemble {
            let (membership, manner) = (ensemble.membership.clone(), SurveyOptions { patience: SURVEY_TIMEOUT, tls: self.tls.asks() });
            let question = question.to_vec();
            let asked = tokio::task::spawn_blocking(move || survey::ask_others(&membership, id, port, &question, &manner));
            told.extend(asked.await.expect("querying other servers does not panic"));
        }
        told
    }

    /// Returns the kind of request body that the addressed admin command takes, if it takes one.
    fn expected_body(&self, request: &Request<Incoming>) -> Option<RequiredBody> {
        AdminCommand::find(request.uri().path().strip_prefix(&self.commands)?.strip_prefix('/')?)?.wants()
    }

    /// Closes a percentage of the client connections, so that those clients move to other servers.
    async fn shed(&self, body: &[u8], peer: SocketAddr) -> HttpResponse {
        let Some(percentage) = commands::percentage(body) else {
            let why = "the body must give the percentage of connections to close, such as {\"percentage\": 25}";
            return HttpResponse { status: 400, ..HttpResponse::json(commands::failed("shed_connections", why)) };
        };
        tracing::info!(percentage, address = %peer.ip(), "shedding client connections");
        let mut closed = 0;
        for core in &self.server.cores[..self.server.shards] {
            let (to, count) = oneshot::channel();
            core.post(CoreMessage::Shed { percentage, to });
            closed += count.await.unwrap_or(0);
        }
        HttpResponse::json(commands::shed(percentage, closed))
    }

    /// Handles a request that changes state. It requires operator rights.
    async fn change(&self, request: Request<Incoming>, peer: SocketAddr, door: HttpListener) -> Response<Full<Bytes>> {
        if door.only_metrics {
            return response(HttpResponse::text(404, "not found\n"));
        }
        if let Some(refusal) = door.refusal() {
            return response(refusal);
        }
        if !door.may_be_private(&request) || is_cross_origin(&request) {
            return response(HttpResponse::refusal(403, CROSS_ORIGIN.trim_end()));
        }
        let ids = match self.authenticate_operator(request.headers(), peer).await {
            Ok(ids) => ids,
            Err(refusal) => {
                if !request.headers().contains_key(AUTHORIZATION) {
                    self.audit_refusal(peer);
                }
                tokio::spawn(restore::discard(request.into_body()));
                return response(refusal);
            }
        };
        let wanted = self.expected_body(&request);
        if wanted == Some(RequiredBody::Snapshot) {
            return response(restore::restore(&self.server, request.into_body(), peer, ids).await);
        }
        let (head, body) = request.into_parts();
        let Ok(body) = Limited::new(body, self.body_bytes_max).collect().await else {
            return response(HttpResponse::refusal(413, "The request body exceeds client.frame_bytes_max."));
        };
        let body = body.to_bytes();
        if wanted == Some(RequiredBody::Percentage) {
            return response(self.shed(&body, peer).await);
        }
        let change = TreeWrite::of(head.method.as_str(), head.uri.path(), head.uri.query().unwrap_or(""), &body);
        response(match change {
            None => HttpResponse::refusal(405, "This method is not allowed for this path."),
            Some(Err(why)) => HttpResponse::refusal(400, &why),
            Some(Ok(change)) => edits::make(&self.server, &change, peer, ids).await,
        })
    }

    async fn request_stats(&self, word: [u8; 4], argument: Box<[u8]>) -> ServerStats {
        let (asker, stats) = oneshot::channel();
        // The receiving thread runs until all senders are dropped.
        let _ = self.questions.send(FourLetterRequest { asker: FourLetterRequester::Http(asker), word, argument });
        *stats.await.expect("every stats request gets a response")
    }
}

impl HttpListener {
    fn refusal(&self) -> Option<HttpResponse> {
        self.https_only.then(|| HttpResponse::text(403, "this port requires HTTPS: use an https:// URL\n"))
    }

    /// Whether private pages may be served. On a loopback listener, the request must pass [`names_loopback`].
    fn may_be_private(&self, request: &Request<Incoming>) -> bool {
        !self.address.ip().is_loopback() || names_loopback(request)
    }
}

/// Changes the log filter. Only loopback clients may do so, and browsers are excluded by their `Origin` header.
fn change_log(request: &Request<Incoming>, peer: SocketAddr, levels: &str) -> HttpResponse {
    if request.method() != Method::POST {
        return HttpResponse::text(405, "use POST to change the log level, for example POST /log?level=debug,falconer::zab=trace\n");
    }
    if !peer.ip().to_canonical().is_loopback() || request.headers().contains_key(ORIGIN) {
        return HttpResponse::text(403, "the log level can be changed only from the server's own host, and not from a browser\n");
    }
    match logging::change(levels) {
        Ok(()) => HttpResponse::text(200, "ok\n"),
        Err(error) => HttpResponse::text(400, error + "\n"),
    }
}

/// Whether the `Host` header is absent, an IP address or `localhost`. This prevents DNS rebinding: a foreign site can resolve its name
/// to this machine and read the responses, but its requests carry that name.
fn names_loopback(request: &Request<Incoming>) -> bool {
    let Some(host) = request.headers().get(HOST).and_then(|host| host.to_str().ok()) else { return true };
    let name = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(host, |(name, _)| name);
    name.eq_ignore_ascii_case("localhost") || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

const CROSS_ORIGIN: &str = "cross-origin requests are not allowed\n";

/// Whether this is a cross-origin request from a browser.
fn is_cross_origin(request: &Request<Incoming>) -> bool {
    let header = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
    let is_foreign = |origin: &str| origin.split_once("://").map(|(_, host)| host) != header("host");
    header("sec-fetch-site").is_some_and(|site| !matches!(site, "same-origin" | "none")) || header("origin").is_some_and(is_foreign)
}

const POLICY: &str = "default-src 'self'; style-src 'self' 'unsafe-inline'; frame-ancestors 'none'; base-uri 'none'";

fn response(answer: HttpResponse) -> Response<Full<Bytes>> {
    let HttpResponse { status, content_type, body } = answer;
    let response = Response::builder().status(status).header(CONTENT_TYPE, content_type).header(CACHE_CONTROL, "no-cache");
    // Prevent clickjacking, and keep the console from loading resources from other origins.
    let response = response.header(X_FRAME_OPTIONS, "DENY").header(CONTENT_SECURITY_POLICY, POLICY);
    response.body(Full::new(body.into())).expect("valid status and headers")
}
