//! HTTP client for the admin port: downloads, and the upload of a snapshot.
//!
//! If client ports were named, each request is preceded by a check that the admin port belongs to
//! their ensemble; credentials are sent only after it. A truncated response is an error, never a
//! short file.

use super::discovery::{ClientPorts, are_peers, is_same_process};
use super::endpoint::AdminEndpoint;
use super::token::{self, LocalToken};
use crate::error::CliError;
use falconer_admin::status::ServerStatus;
use falconer_client::Password;
use falconer_client::blocking::http::{HttpTarget, ResponseBody};
use falconer_host::escape::Escaped;
use falconer_tree::TreeView;
use falconer_tree::snapshot::SnapshotEncoder;
use hyper::body::{Body, Bytes, Frame};
use hyper::header::AUTHORIZATION;
use hyper::{Method, Request, Response, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// Default timeout for the header and for each chunk of a download.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for uploading a snapshot and installing it.
const POST_TIMEOUT: Duration = Duration::from_secs(3600);
/// The prefix of the AdminServer commands, unless the server reports another.
const DEFAULT_COMMAND_URL: &str = "/commands";
const CHUNK_BYTES: usize = 256 << 10;

/// Request body that encodes a snapshot while it is sent.
struct SnapshotBody(Option<SnapshotEncoder>);

impl Body for SnapshotBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let mut chunk = Vec::new();
        if let Some(walk) = &mut self.0
            && !walk.write(CHUNK_BYTES, &mut chunk)
        {
            self.0 = None;
        }
        Poll::Ready((!chunk.is_empty()).then(|| Ok(Frame::data(chunk.into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}

/// One way to reach an admin port.
pub(super) enum AdminRoute {
    /// Named by the user. It is an error if it belongs to another ensemble than the client ports.
    Named(AdminEndpoint),
    /// Reported by the server at this client address.
    Discovered(String),
    /// Skipped if it belongs to another ensemble than the client ports.
    Fallback(AdminEndpoint),
}

/// Source of the `Authorization` header. Tokens are read for each request, because a server writes
/// a new one at every start.
pub(super) enum AdminCredentials {
    Given(Password),
    TokenFile(PathBuf),
    /// The token of a server on this host, if there is one.
    Local(LocalToken),
}

/// Client of one ensemble. All members hold the same history, so a download can continue on any of
/// them.
pub(crate) struct HttpClient {
    routes: Vec<AdminRoute>,
    /// Index of the route that responded last.
    current: Cell<usize>,
    /// Identify the ensemble. `None` if only admin ports were named.
    client_ports: Option<ClientPorts>,
    /// Status of the last server that was found to belong to `client_ports`.
    verified: RefCell<Option<ServerStatus>>,
    credentials: AdminCredentials,
    /// For connecting and for status requests.
    timeout: Duration,
    stall_timeout: Cell<Duration>,
}

/// One server of the ensemble, for requests that belong together.
pub(super) struct AdminServer<'h> {
    http: &'h HttpClient,
    port: ResolvedEndpoint,
}

/// An admin port with its name resolved, so that consecutive requests reach the same server.
struct ResolvedEndpoint {
    endpoint: AdminEndpoint,
    socket: SocketAddr,
}

/// The one server that a destructive request goes to.
pub(super) struct PinnedServer {
    port: ResolvedEndpoint,
    /// For the user: the client ports, if any were named, and the admin port.
    pub address: String,
    pub status: ServerStatus,
}

impl HttpClient {
    pub(super) fn new(
        routes: Vec<AdminRoute>,
        client_ports: Option<ClientPorts>,
        credentials: AdminCredentials,
        timeout: Duration,
    ) -> HttpClient {
        HttpClient {
            routes,
            current: Cell::new(0),
            client_ports,
            verified: RefCell::default(),
            credentials,
            timeout,
            stall_timeout: Cell::new(STALL_TIMEOUT),
        }
    }

    /// Returns the chroot of `--server`, or an empty string. The admin port ignores it.
    pub(super) fn chroot(&self) -> &str {
        self.client_ports.as_ref().map_or("", ClientPorts::chroot)
    }

    pub(super) fn set_stall_timeout(&self, timeout: Duration) {
        self.stall_timeout.set(timeout);
    }

    /// Runs `requests` on each server in turn, until one is reachable and has the data.
    pub(super) fn on_any_server<T>(
        &self,
        mut requests: impl FnMut(&AdminServer<'_>) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let first = self.current.get();
        let mut failure = None;
        for index in (first..self.routes.len()).chain(0..first) {
            let route = &self.routes[index];
            let error = match self.resolve(route) {
                Ok(port) => match requests(&AdminServer { http: self, port }) {
                    // The log of another server may reach further back.
                    Err(error @ (CliError::NoServer(_) | CliError::Gone(_))) => error,
                    response => {
                        self.current.set(index);
                        return response;
                    }
                },
                Err(error @ CliError::Usage(_)) => return Err(error),
                Err(error) => error,
            };
            failure = Some(most_useful(failure, error));
        }
        Err(failure.expect("there is at least one route"))
    }

    /// Fetches a JSON document from the first server that has it.
    pub(crate) fn get_json<T: DeserializeOwned>(&self, path: &str) -> Result<T, CliError> {
        self.on_any_server(|server| {
            serde_json::from_reader(io::BufReader::new(server.get(path)?)).map_err(|error| {
                CliError::Failed(format!("{}{path}: invalid response: {error}", server.url()))
            })
        })
    }

    /// Returns the progress that a starting server gives as the reason why it is not ready.
    pub(super) fn startup_progress(&self) -> Option<String> {
        let port = self.resolve(self.routes.first()?).ok()?;
        let response = self.target(&port, self.timeout).get("/readyz").ok()?;
        let text = response.into_body().into_text().ok()?;
        text.lines()
            .next()
            .filter(|line| line.starts_with("loading data"))
            .map(Into::into)
    }

    /// Sends a DELETE to one server, and never repeats it.
    pub(crate) fn delete(&self, path: &str) -> Result<(), CliError> {
        self.authorized(&self.pin()?.port, Method::DELETE, path, None)
            .map(drop)
    }

    /// Sends a POST to each server that the user named, and yields the URL of its admin port.
    pub(crate) fn post_to_each(
        &self,
        path: &str,
    ) -> impl Iterator<Item = Result<String, CliError>> {
        let routes = self.routes.iter();
        // A fallback can be any member of the ensemble.
        let named = routes.filter(|route| !matches!(route, AdminRoute::Fallback(_)));
        named.map(move |route| {
            let port = self.resolve(route)?;
            self.authorized(&port, Method::POST, path, None)?;
            Ok(port.endpoint.url)
        })
    }

    /// Selects the first server that serves clients. Fails if the routes lead to more than one
    /// ensemble.
    pub(super) fn pin(&self) -> Result<PinnedServer, CliError> {
        let mut pinned = None::<PinnedServer>;
        let mut failure = None;
        for route in &self.routes {
            match (self.describe(route), &pinned) {
                (Ok(next), None) => pinned = Some(next),
                (Ok(next), Some(first))
                    if next.is_same_server(first) || are_peers(&first.status, &next.status) => {}
                (Ok(next), Some(first)) => {
                    return Err(conflict(&first.port.endpoint.url, &next.port.endpoint.url));
                }
                (Err(error @ CliError::Usage(_)), _) => return Err(error),
                (Err(error), _) => failure = Some(most_useful(failure, error)),
            }
        }
        let pinned = pinned.ok_or_else(|| failure.expect("there is at least one route"))?;
        // Also covers the servers whose own admin port is closed.
        let servers = self.client_ports.iter().flat_map(|ports| {
            ports
                .addresses()
                .iter()
                .flat_map(move |address| ports.status(address))
        });
        match servers
            .filter(|server| server.status.serving)
            .find(|server| !server.is_same_ensemble(&pinned.status))
        {
            Some(other) => Err(conflict(&other.address, &pinned.port.endpoint.url)),
            None => Ok(pinned),
        }
    }

    /// Uploads `view` to `server`, and to no other, to replace its tree. Returns the response body.
    pub(super) fn restore(
        &self,
        server: &PinnedServer,
        view: Arc<TreeView>,
    ) -> Result<ResponseBody, CliError> {
        // Another process may have taken the port while the user read the prompt.
        if !is_same_process(&server.status, &self.status(&server.port)?) {
            return Err(CliError::Failed(format!(
                "the server at {} has restarted; nothing was changed",
                server.address
            )));
        }
        // Checks the credentials before the upload starts.
        self.authorized(&server.port, Method::GET, "/api/identity", None)?;
        self.authorized(
            &server.port,
            Method::POST,
            &self.command_path(&server.port, "restore")?,
            Some(view),
        )
    }

    /// Returns the path of an AdminServer command, which depends on the server's
    /// `admin.commandURL`.
    fn command_path(&self, port: &ResolvedEndpoint, command: &str) -> Result<String, CliError> {
        let status = self.document(port, "/statusz")?.unwrap_or_default();
        Ok(format!(
            "{}/{command}",
            status["command_url"]
                .as_str()
                .unwrap_or(DEFAULT_COMMAND_URL)
                .trim_end_matches('/')
        ))
    }

    fn describe(&self, route: &AdminRoute) -> Result<PinnedServer, CliError> {
        let port = self.resolve(route)?;
        let status = self.status(&port)?;
        let url = &port.endpoint.url;
        if !status.serving {
            return Err(CliError::NoServer(format!(
                "{url}: the server is not serving clients"
            )));
        }
        let address = match &self.client_ports {
            Some(ports) => format!("{} (admin port {url})", ports.addresses().join(",")),
            None => url.clone(),
        };
        Ok(PinnedServer {
            port,
            address,
            status,
        })
    }

    /// Returns the admin port that `route` leads to, provided it belongs to the ensemble of the
    /// client ports.
    fn resolve(&self, route: &AdminRoute) -> Result<ResolvedEndpoint, CliError> {
        let endpoint = match route {
            AdminRoute::Named(endpoint) | AdminRoute::Fallback(endpoint) => endpoint,
            AdminRoute::Discovered(address) => return self.discover(address),
        };
        let port = self.locate(endpoint)?;
        let Some(client_ports) = &self.client_ports else {
            return Ok(port);
        };
        let admin = self.status(&port)?;
        let verified = self.verified.borrow().clone();
        if verified
            .as_ref()
            .is_some_and(|verified| is_same_process(verified, &admin))
        {
            return Ok(port);
        }
        let mut other = None;
        let mut failure = None;
        for address in client_ports.addresses() {
            match client_ports.status(address) {
                Ok(server) if server.is_same_ensemble(&admin) => {
                    self.verified.replace(Some(admin));
                    return Ok(port);
                }
                Ok(server) if server.status.serving && admin.serving => other = Some(address),
                Ok(_) => {
                    failure = Some(CliError::NoServer(format!(
                        "{address} or {} is not serving clients",
                        endpoint.url
                    )))
                }
                Err(error) => failure = Some(most_useful(failure, error)),
            }
        }
        match (other, route) {
            // After a success, a mismatch can be an election or a reconfiguration, which
            // `backup --follow` must outlast.
            (Some(address), AdminRoute::Named(_)) if verified.is_none() => {
                Err(conflict(address, &endpoint.url))
            }
            (Some(address), _) => Err(CliError::NoServer(format!(
                "{} is not in the ensemble of {address}",
                endpoint.url
            ))),
            (None, _) => Err(failure.expect("there is at least one client port")),
        }
    }

    fn discover(&self, address: &str) -> Result<ResolvedEndpoint, CliError> {
        let client_ports = self
            .client_ports
            .as_ref()
            .expect("a discovered route starts at a client port");
        let server = client_ports.status(address)?;
        let endpoint = client_ports.admin_port(&server)?;
        let reached = self
            .locate(&endpoint)
            .and_then(|port| Ok((self.status(&port)?, port)));
        let reason = match reached {
            // A name with several addresses can lead to another member.
            Ok((admin, port)) if server.is_same_ensemble(&admin) => return Ok(port),
            Ok(_) => format!("{} belongs to another server", endpoint.url),
            Err(CliError::NoServer(reason)) => reason,
            Err(error) => error.to_string(),
        };
        Err(CliError::NoServer(format!(
            "cannot reach the admin port of {address}: {reason}; name it with --http"
        )))
    }

    fn locate(&self, endpoint: &AdminEndpoint) -> Result<ResolvedEndpoint, CliError> {
        let socket = endpoint
            .connect(self.timeout)?
            .peer_addr()
            .map_err(|error| endpoint.unreachable(&error))?;
        Ok(ResolvedEndpoint {
            endpoint: endpoint.clone(),
            socket,
        })
    }

    fn status(&self, port: &ResolvedEndpoint) -> Result<ServerStatus, CliError> {
        self.document(port, "/statusz")?
            .and_then(|status| serde_json::from_value(status).ok())
            .ok_or_else(|| {
                CliError::Failed(format!(
                    "{} is not the admin port of a Falconer server",
                    port.endpoint.url
                ))
            })
    }

    /// Fetches JSON without credentials. Returns `None` if the route does not exist or is not JSON.
    fn document(&self, port: &ResolvedEndpoint, path: &str) -> Result<Option<Value>, CliError> {
        let response = self
            .target(port, self.timeout)
            .get(path)
            .map_err(|error| port.endpoint.unreachable(&error))?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        Ok(serde_json::from_str(&read_text(successful_body(port, response, false)?, port)?).ok())
    }

    fn authorized(
        &self,
        port: &ResolvedEndpoint,
        method: Method,
        path: &str,
        view: Option<Arc<TreeView>>,
    ) -> Result<ResponseBody, CliError> {
        let bearer = |token: String| format!("Bearer {token}");
        let authorization = match &self.credentials {
            AdminCredentials::Given(value) => Some(value.0.clone()),
            AdminCredentials::TokenFile(file) => {
                Some(bearer(token::read(file).map_err(|error| {
                    CliError::Usage(format!("cannot read {}: {error}", file.display()))
                })?))
            }
            AdminCredentials::Local(local) => self.local_token(port, local)?.map(bearer),
        };
        let timeout = if view.is_some() {
            POST_TIMEOUT
        } else {
            self.stall_timeout.get()
        };
        let mut head = Request::builder().method(method).uri(path);
        if let Some(value) = &authorization {
            head = head.header(AUTHORIZATION, value);
        }
        let request = head
            .body(SnapshotBody(view.map(SnapshotEncoder::new)))
            .map_err(|error| CliError::Usage(error.to_string()))?;
        let response = self
            .target(port, timeout)
            .send(request)
            .map_err(|error| port.endpoint.unreachable(&error))?;
        successful_body(port, response, authorization.is_some())
    }

    /// A user who can read the data directory needs no other credentials. With `None`, the server's
    /// response says what is missing.
    fn local_token(
        &self,
        port: &ResolvedEndpoint,
        local: &LocalToken,
    ) -> Result<Option<String>, CliError> {
        if !port.socket.ip().to_canonical().is_loopback() {
            return Ok(None);
        }
        let settings = match self
            .command_path(port, "configuration")
            .and_then(|path| self.document(port, &path))
        {
            Err(unreachable @ CliError::NoServer(_)) => return Err(unreachable),
            settings => settings.ok().flatten().unwrap_or_default(),
        };
        Ok(settings["data_dir"]
            .as_str()
            .and_then(|dir| local.find(port.socket, Path::new(dir))))
    }

    fn target<'p>(&self, port: &'p ResolvedEndpoint, response_timeout: Duration) -> HttpTarget<'p> {
        HttpTarget {
            socket: port.socket,
            host: &port.endpoint.address,
            tls: port.endpoint.tls.as_ref(),
            connect_timeout: self.timeout,
            response_timeout,
            stall_timeout: self.stall_timeout.get(),
        }
    }
}

impl AdminServer<'_> {
    pub(super) fn url(&self) -> &str {
        &self.port.endpoint.url
    }

    pub(super) fn status(&self) -> Result<ServerStatus, CliError> {
        self.http.status(&self.port)
    }

    pub(super) fn get(&self, path: &str) -> Result<ResponseBody, CliError> {
        self.http.authorized(&self.port, Method::GET, path, None)
    }
}

impl PinnedServer {
    fn is_same_server(&self, other: &PinnedServer) -> bool {
        self.port.socket == other.port.socket || is_same_process(&self.status, &other.status)
    }
}

fn conflict(one: &str, other: &str) -> CliError {
    CliError::Usage(format!(
        "conflicting targets: {one} and {other} are not in the same ensemble; nothing was \
         changed. Name one ensemble with --server or --http, and check FALCONER_SERVER, \
         FALCONER_HTTP and the client configuration file"
    ))
}

/// Keeps the first error, except that a purged log matters more than an unreachable server.
fn most_useful(first: Option<CliError>, next: CliError) -> CliError {
    first
        .filter(|_| !matches!(next, CliError::Gone(_)))
        .unwrap_or(next)
}

/// Returns the body of a successful response, and turns any other into an error.
fn successful_body(
    port: &ResolvedEndpoint,
    response: Response<ResponseBody>,
    sent_credentials: bool,
) -> Result<ResponseBody, CliError> {
    let status = response.status();
    let body = response.into_body();
    if status == StatusCode::OK {
        return Ok(body);
    }
    let text = read_text(body, port)?;
    let json: Option<Value> = serde_json::from_str(&text).ok();
    let error = json.as_ref().and_then(|fields| fields["error"].as_str());
    let why = format!(
        "{}: {}",
        port.endpoint.url,
        Escaped(error.unwrap_or(text.trim()))
    );
    Err(match status {
        StatusCode::UNAUTHORIZED if !sent_credentials => {
            CliError::Failed(format!("{why} Authenticate with --auth or --token-file"))
        }
        StatusCode::GONE => CliError::Gone(why),
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => CliError::NoServer(why),
        _ => CliError::Failed(why),
    })
}

fn read_text(body: ResponseBody, port: &ResolvedEndpoint) -> Result<String, CliError> {
    body.into_text()
        .map_err(|error| port.endpoint.unreachable(&error))
}

/// Writes `body` to `file`, which errors call `name`. `progress` receives the size of each chunk.
pub(super) fn save_body(
    mut body: ResponseBody,
    file: &mut File,
    name: &Path,
    mut progress: impl FnMut(u64),
) -> Result<(), CliError> {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match body
            .read(&mut chunk)
            .map_err(|error| CliError::NoServer(error.to_string()))?
        {
            0 => return Ok(()),
            len => file
                .write_all(&chunk[..len])
                .map(|()| progress(len as u64))
                .map_err(super::file_error(name))?,
        }
    }
}
