//! Accepts HTTP connections and bounds their resources, so that no caller can block the probes.
//!
//! A listener always accepts. At the connection limit it closes the connection that has been idle
//! longest. Only a request that has passed the guard protects its connection, and fewer of those
//! run at once than there are connections. Every read and write has a deadline.

use super::HttpState;
use crate::os::bind_tcp;
use crate::tls_layer::HANDSHAKE_RECORD;
use axum::Router;
use falconer_admin::web::HttpResponse;
use falconer_auth::tls::{Certificate, TlsAcceptor, reverify_client};
use hyper::Request;
use hyper::body::Incoming;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustls::pki_types::CertificateDer;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_io_timeout::TimeoutStream;
use tokio_rustls::LazyConfigAcceptor;

/// Interval at which a listener checks whether recovery has finished.
const RECOVERY_POLL: Duration = Duration::from_millis(5);
/// How long to retry a port that is in use. A server that has just stopped may still hold it.
const BIND_TIMEOUT: Duration = Duration::from_secs(2);
const BIND_PAUSE: Duration = Duration::from_millis(50);
/// Delay after a failed accept, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The admin port or the metrics port.
#[derive(Clone, Copy)]
pub(super) struct HttpListener {
    pub address: SocketAddr,
    pub is_admin: bool,
}

/// An open connection. Each of its requests carries it as an extension.
pub(super) struct Connection {
    pub peer: SocketAddr,
    pub listener: HttpListener,
    /// Set by a TLS handshake, which has verified it. Empty if the caller has no certificate.
    chain: OnceLock<Vec<CertificateDer<'static>>>,
    requests: Arc<Semaphore>,
    /// `None` while a request is in progress.
    idle_since: Mutex<Option<Instant>>,
}

/// Counts a request against the listener's limit, and keeps its connection from being evicted.
pub(super) struct RequestPermit {
    connection: Arc<Connection>,
    _permit: OwnedSemaphorePermit,
}

impl Connection {
    /// Whether the connection's bytes cross a network unencrypted.
    pub(super) fn is_exposed(&self) -> bool {
        self.chain.get().is_none() && !self.peer.ip().is_loopback()
    }

    /// Whether the caller has presented a certificate, which the handshake has verified.
    pub(super) fn has_certificate(&self) -> bool {
        self.chain.get().is_some_and(|chain| !chain.is_empty())
    }

    /// Returns the subject of the caller's certificate.
    pub(super) fn certified_name(&self) -> Option<String> {
        Certificate::read(self.chain.get()?.first()?)?.subject_text()
    }

    pub(super) async fn begin_request(self: Arc<Self>) -> RequestPermit {
        let permit = self
            .requests
            .clone()
            .acquire_owned()
            .await
            .expect("the semaphore is never closed");
        *self.idle_since() = None;
        RequestPermit {
            connection: self,
            _permit: permit,
        }
    }

    fn idle_since(&self) -> std::sync::MutexGuard<'_, Option<Instant>> {
        self.idle_since.lock().expect("the lock is not poisoned")
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        *self.connection.idle_since() = Some(Instant::now());
    }
}

impl HttpListener {
    /// Logs the URL once all routes are served.
    async fn announce(self, state: Arc<HttpState>, address: SocketAddr, https_only: bool) {
        while state.is_recovering() {
            sleep(RECOVERY_POLL).await;
        }
        if self.is_admin {
            let url = format!("{}://{address}/", if https_only { "https" } else { "http" });
            tracing::info!(%url, "admin server listening");
            state.console_url.get_or_init(|| Some(url));
        } else {
            tracing::info!(
                url = %format_args!("http://{address}/metrics"),
                "metrics server listening"
            );
        }
    }

    pub(super) async fn run(self, state: Arc<HttpState>, router: Router) {
        let listener = match bind(self.address).await {
            Ok(listener) => listener,
            Err(error) => {
                tracing::warn!(
                    address = %self.address,
                    %error,
                    "cannot bind HTTP port; serving clients without it"
                );
                if self.is_admin {
                    state.console_url.get_or_init(|| None);
                }
                return;
            }
        };
        let https_only = self.is_admin && state.config.https_only;
        let address = SocketAddr::new(
            self.address.ip(),
            listener.local_addr().unwrap_or(self.address).port(),
        );
        if self.is_admin {
            state.server.admin_address.get_or_init(|| address);
        }
        tokio::spawn(self.announce(state.clone(), address, https_only));
        let use_https =
            || async { HttpResponse::text(403, "this port requires HTTPS: use an https:// URL\n") };
        let plaintext = if https_only {
            Router::new().fallback(use_https)
        } else {
            router.clone()
        };
        let connections_max = state.server.plan.http_connections;
        // Requests in progress, not counting probes. Further ones wait.
        let requests = Arc::new(Semaphore::new(connections_max / 2));
        let mut open: Vec<(Arc<Connection>, JoinHandle<()>)> = Vec::new();
        loop {
            let accepted = listener.accept().await;
            open.retain(|(_, task)| !task.is_finished());
            if open.len() >= connections_max {
                let idle = open
                    .iter()
                    .enumerate()
                    .filter_map(|(index, (connection, _))| {
                        Some(((*connection.idle_since())?, index))
                    });
                let (_, oldest) = idle
                    .min()
                    .expect("there are more connections than requests in progress");
                open.swap_remove(oldest).1.abort();
            }
            match accepted {
                Ok((socket, peer)) => {
                    let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                    let idle_since = Mutex::new(Some(Instant::now()));
                    let connection = Arc::new(Connection {
                        peer,
                        listener: self,
                        chain: OnceLock::new(),
                        requests: requests.clone(),
                        idle_since,
                    });
                    let task = tokio::spawn(serve(
                        socket,
                        connection.clone(),
                        state.clone(),
                        router.clone(),
                        plaintext.clone(),
                    ));
                    open.push((connection, task));
                    // Let the connection read its request before a burst of later ones can evict
                    // it.
                    tokio::task::yield_now().await;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept HTTP connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let start = Instant::now();
    loop {
        match bind_tcp(address) {
            Err(error)
                if error.kind() == io::ErrorKind::AddrInUse && start.elapsed() < BIND_TIMEOUT =>
            {
                sleep(BIND_PAUSE).await
            }
            outcome => {
                return outcome.and_then(|listener| {
                    listener
                        .set_nonblocking(true)
                        .and_then(|()| TcpListener::from_std(listener))
                });
            }
        }
    }
}

/// Serves one connection, detecting TLS from its first byte.
async fn serve(
    socket: TcpStream,
    connection: Arc<Connection>,
    state: Arc<HttpState>,
    router: Router,
    plaintext: Router,
) {
    let mut first = [0];
    let idle = state.idle_timeout();
    let Ok(Ok(1)) = timeout(idle, socket.peek(&mut first)).await else {
        return;
    };
    // Events of the change feed must not wait for the acknowledgement of earlier ones.
    let _ = socket.set_nodelay(true);
    let mut socket = TimeoutStream::new(socket);
    socket.set_write_timeout(Some(idle));
    let socket = Box::pin(socket);

    // Subscribing first ensures that a reload during the handshake is noticed.
    let reloads = state.tls.https();
    let acceptor = reloads.borrow().clone();
    let Some(acceptor) = acceptor.filter(|_| first == [HANDSHAKE_RECORD]) else {
        return serve_http(socket, connection, plaintext, idle).await;
    };

    let handshake = async {
        let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), socket).await?;
        let config = acceptor.config_for(&start.client_hello());
        start.into_stream(config).await
    };
    // A failed handshake is reported to the client with a TLS alert.
    let Ok(Ok(stream)) = timeout(idle, handshake).await else {
        return;
    };
    let presented = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let chain = connection.chain.get_or_init(|| presented.to_vec());

    // A feed never ends by itself, so a revocation must close its connection.
    let mut distrusted = pin!(wait_until_distrusted(reloads, chain, connection.peer));
    let mut served = pin!(serve_http(stream, connection.clone(), router, idle));
    poll_fn(|context| match distrusted.as_mut().poll(context) {
        Poll::Pending => served.as_mut().poll(context),
        ready => ready,
    })
    .await
}

/// Returns once a new trust store or revocation list rejects `chain`.
async fn wait_until_distrusted(
    mut reloads: watch::Receiver<Option<TlsAcceptor>>,
    chain: &[CertificateDer<'static>],
    peer: SocketAddr,
) {
    while reloads.changed().await.is_ok() {
        if let Some(acceptor) = &*reloads.borrow_and_update()
            && let Err(error) = reverify_client(acceptor, chain)
        {
            return tracing::warn!(
                address = %peer,
                %error,
                "closing an HTTPS connection whose certificate is no longer trusted"
            );
        }
    }
}

async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    connection: Arc<Connection>,
    router: Router,
    idle: Duration,
) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(|mut request: Request<Incoming>| {
        request.extensions_mut().insert(connection.clone());
        router.call(request)
    });
    let mut http = hyper::server::conn::http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(idle);
    // A client that disconnects or sends invalid HTTP is not worth logging.
    let _ = http.serve_connection(TokioIo::new(stream), service).await;
}
