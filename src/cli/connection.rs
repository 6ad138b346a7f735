//! Blocking client session for the command line, with optional pipelining. A reader thread receives replies, sends pings while the session
//! is idle, and resumes the session on another server when the connection breaks.
//!
//! The caller's requests are never retried: a lost reply is returned as an error and the caller decides what to do.

use crate::access::ClientSettings;
use crate::error::CliError;
use crate::login::log_in;
use crate::secured::{self, TlsOptions};
use clap::Args;
use falconer_client::{ClientReply, ClientSession, PendingRequest, SessionTicket};
use falconer_runtime::config::SaslLogin;
use falconer_runtime::survey::{Survey, SurveyOptions, survey};
use falconer_wire::code::Code;
use falconer_wire::extension::{ChildrenPageRequest, ExtensionRequest};
use falconer_wire::request::{MultiOps, Request};
use falconer_wire::response::Response;
use rustls::ClientConfig;
use signal_hook::iterator::Signals;
use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Maximum number of requests in flight. Servers throttle a connection above a thousand.
pub const WINDOW: usize = 256;
/// Delay between passes over the server list.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// Timeout for the reply to closeSession.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Connection and authentication options.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Server")]
pub struct ConnectOptions {
    /// Servers to try, in order. A trailing path is used as a chroot. Default: 127.0.0.1:2181.
    #[arg(long, value_name = "HOST:PORT,...", env = "FALCONER_SERVER", hide_env_values = true)]
    server: Option<String>,
    /// Request timeout in seconds. The requested session timeout is 1.5 times this value.
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    timeout: u32,
    /// Credentials to authenticate with, such as digest:user:password. Can be repeated.
    #[arg(long, value_name = "SCHEME:CREDENTIALS", env = "FALCONER_AUTH", hide_env_values = true)]
    auth: Vec<String>,
    /// Authenticate with SASL, using a password or a Kerberos ticket from kinit.
    #[arg(long, value_name = "USER:PASSWORD|kerberos", env = "FALCONER_SASL", hide_env_values = true)]
    sasl: Option<SaslLogin>,
    #[command(flatten)]
    tls: TlsOptions,
}

impl ConnectOptions {
    /// Returns the connection settings. Options override the user's client configuration file.
    pub fn access(&self) -> Result<ClientSettings, CliError> {
        let mut access = self.tls.access()?;
        access.server = self.server.clone().unwrap_or(access.server);
        access.sasl = self.sasl.clone().or(access.sasl);
        if !self.auth.is_empty() {
            access.auth = self.auth.clone();
        }
        Ok(access)
    }

    /// Returns the request timeout in seconds.
    pub fn timeout_s(&self) -> u32 {
        self.timeout
    }

    /// Returns the value of `--server` or `FALCONER_SERVER`.
    pub(crate) fn server(&self) -> Option<&str> {
        self.server.as_deref()
    }

    /// Opens a session with the first reachable server.
    pub fn open(&self) -> Result<ClientConnection, CliError> {
        ClientConnection::open(&self.access()?, self.timeout)
    }
}

/// An asynchronous session event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SessionEvent {
    /// A watch fired; `kind` is a constant from `wire::record::event`.
    Watch { kind: i32, path: String },
    /// The connection was lost. The reader thread tries to resume the session until it times out.
    Broken,
    /// The session was resumed on a new connection. Watches and pending replies are lost.
    Resumed,
    /// The session has ended and its ephemeral nodes are deleted.
    Expired,
    /// The process received a signal registered with [`ClientConnection::take_signals`].
    Signal(i32),
}

/// A reply that owns its body.
pub struct OwnedReply {
    to: PendingRequest,
    err: Code,
    body: Vec<u8>,
}

impl OwnedReply {
    /// Borrows the reply for decoding.
    pub fn reply(&self) -> ClientReply<'_> {
        ClientReply { to: self.to, zxid: 0, err: self.err, body: &self.body }
    }

    /// Decodes the response record.
    pub fn response(&self) -> Result<Response<'_>, CliError> {
        Ok(Response::decode(self.to.opcode, &mut falconer_wire::jute::JuteReader::new(&self.body))?)
    }

    /// Converts an error code into an error that names `path`.
    pub fn checked(self, path: &str) -> Result<OwnedReply, CliError> {
        match self.err {
            Code::OK => Ok(self),
            code => Err(CliError::refused(self.to.opcode, code, path)),
        }
    }
}

enum ReaderMessage {
    /// A reply, with the number of the connection that it arrived on.
    Answer(u64, OwnedReply),
    /// The number of a lost connection, and the cause.
    Broken(u64, CliError),
    Event(SessionEvent),
}

/// A client session, which may span several TCP connections.
pub struct ClientConnection {
    link: Arc<SharedSession>,
    incoming: Receiver<ReaderMessage>,
    sender: Sender<ReaderMessage>,
    /// Events that arrived during a wait for a reply.
    events: VecDeque<SessionEvent>,
    has_pages: Option<bool>,
}

/// Server addresses and the TLS and SASL settings for connecting to them.
struct ConnectTargets {
    list: Vec<String>,
    /// `None` for plaintext.
    tls: Option<Arc<ClientConfig>>,
    sasl: Option<SaslLogin>,
}

/// State shared with the reader thread.
struct SharedSession {
    access: ClientSettings,
    servers: ConnectTargets,
    /// Prefix of every path; empty or starting with `/`.
    chroot: String,
    /// Requested session timeout.
    timeout_ms: u32,
    request_timeout: Duration,
    state: Mutex<SharedSessionState>,
}

struct SharedSessionState {
    session: ClientSession,
    /// `None` while reconnecting.
    stream: Option<TcpStream>,
    /// Number of the current connection; increases with each reconnect.
    number: u64,
    /// Send times of the pending requests.
    sent: VecDeque<Instant>,
    last_sent: Instant,
    /// Send time of the last request that got a reply. The server's session timer started no earlier than this.
    confirmed: Instant,
    /// Schemes and credentials, sent again after each reconnect.
    identities: Vec<(String, String)>,
    closing: bool,
    /// True once the server has ended the session or the session timeout has passed.
    expired: bool,
    /// Called on the reader thread for each event.
    listener: Option<EventCallback>,
}

type EventCallback = Box<dyn FnMut(&SessionEvent) + Send>;

impl ClientConnection {
    /// Connects to the first reachable server in `HOST:PORT,...[/CHROOT]`. Ports are optional.
    pub fn open(access: &ClientSettings, timeout_s: u32) -> Result<ClientConnection, CliError> {
        let (list, chroot) = match access.server.find('/') {
            Some(at) => (&access.server[..at], access.server[at..].trim_end_matches('/')),
            None => (access.server.as_str(), ""),
        };
        let servers: Vec<String> = list.split(',').map(str::trim).filter(|server| !server.is_empty()).map(Into::into).collect();
        if servers.is_empty() {
            return Err(CliError::Usage("--server: HOST:PORT is missing".into()));
        }
        let servers = ConnectTargets { list: servers, tls: access.tls_config()?, sasl: access.sasl.clone() };
        let patience = Duration::from_secs(timeout_s.into());
        let timeout_ms = timeout_s * 1500;
        let (stream, session) = connect_to_any(&servers, SessionTicket::default(), timeout_ms, patience)?;
        let now = Instant::now();
        let state = SharedSessionState {
            session,
            stream: Some(stream.try_clone()?),
            number: 1,
            sent: VecDeque::new(),
            last_sent: now,
            confirmed: now,
            identities: Vec::new(),
            closing: false,
            expired: false,
            listener: None,
        };
        let link = Arc::new(SharedSession {
            access: access.clone(),
            servers,
            chroot: chroot.into(),
            timeout_ms,
            request_timeout: patience,
            state: Mutex::new(state),
        });
        let (sender, incoming) = mpsc::channel();
        let (reader, answers) = (link.clone(), sender.clone());
        std::thread::Builder::new().name("session".into()).spawn(move || reader.run_reader(stream, &answers))?;
        let mut connection = ClientConnection { link, incoming, sender, events: VecDeque::new(), has_pages: None };
        access.auth.iter().try_for_each(|auth| connection.authenticate(auth))?;
        Ok(connection)
    }

    /// Prepends the chroot to `path`.
    pub fn full_path(&self, path: &str) -> String {
        match path {
            "/" if !self.link.chroot.is_empty() => self.link.chroot.clone(),
            _ => format!("{}{path}", self.link.chroot),
        }
    }

    /// Strips the chroot from `path`.
    pub fn shown_path<'p>(&self, path: &'p str) -> &'p str {
        self.link.shown_path(path)
    }

    /// Returns the chroot given in `--server`.
    pub fn chroot(&self) -> &str {
        &self.link.chroot
    }

    /// Queries the status of the servers in `--server` and of the other members that they list.
    pub fn survey(&self, patience: Duration) -> Survey {
        let ConnectTargets { list, tls, .. } = &self.link.servers;
        survey(list, &SurveyOptions { patience, tls: tls.clone() })
    }

    pub(crate) fn access(&self) -> &ClientSettings {
        &self.link.access
    }

    pub fn session_id(&self) -> i64 {
        self.link.state().session.ticket().session
    }

    /// Returns the highest zxid seen in this session.
    pub fn last_zxid(&self) -> i64 {
        self.link.state().session.ticket().last_zxid
    }

    /// Returns true if the session has ended.
    pub fn is_over(&self) -> bool {
        self.link.state().expired
    }

    /// Registers a callback for events, so that the shell can print them while it waits for input.
    pub fn listen(&self, listener: impl FnMut(&SessionEvent) + Send + 'static) {
        self.link.state().listener = Some(Box::new(listener));
    }

    /// Returns the earliest time at which the server may expire the session.
    pub fn alive_until(&self) -> Instant {
        let state = self.link.state();
        state.confirmed + state.timeout()
    }

    /// Returns the negotiated session timeout.
    pub fn session_timeout(&self) -> Duration {
        self.link.state().timeout()
    }

    /// Adds an identity, `scheme:credentials`.
    pub fn authenticate(&mut self, auth: &str) -> Result<(), CliError> {
        let (scheme, credentials) =
            auth.split_once(':').ok_or_else(|| CliError::Usage(format!("--auth: expected SCHEME:CREDENTIALS, got {auth:?}")))?;
        let request = Request::Auth { scheme: scheme.into(), credentials: Some(credentials.as_bytes()) };
        self.call(&request, scheme)?;
        self.link.state().identities.push((scheme.into(), credentials.into()));
        Ok(())
    }

    /// Sends one request and waits for its reply. `path` is used in error messages.
    pub fn call(&mut self, request: &Request<'_>, path: &str) -> Result<OwnedReply, CliError> {
        let mut answers = self.call_all(std::slice::from_ref(request))?;
        answers.pop().expect("one reply per request").checked(path)
    }

    /// Runs `ops` as one multi. If it fails, returns the index and error code of the failing operation.
    pub fn transaction(&mut self, ops: &[Request<'_>]) -> Result<Option<(usize, Code)>, CliError> {
        let encoded = MultiOps::encode_ops(ops);
        let answer = self.call(&Request::Multi(MultiOps::from_encoded(&encoded)?), "the transaction")?;
        let Response::Multi(results) = answer.response()? else { unreachable!("the reply to multi") };
        // Operations before the failing one report 0; those after it report RuntimeInconsistency.
        let refused = |code: Code| !matches!(code, Code::OK | Code::RUNTIME_INCONSISTENCY);
        Ok(results
            .iter()
            .enumerate()
            .find_map(|(at, result)| result.result.as_ref().err().filter(|code| refused(**code)).map(|code| (at, *code))))
    }

    /// Pipelines the requests and waits for all replies. The caller must send at most [`WINDOW`] requests, and must not combine large
    /// requests with large replies.
    pub fn call_all(&mut self, requests: &[Request<'_>]) -> Result<Vec<OwnedReply>, CliError> {
        let (number, xids) = self.link.send(requests)?;
        let mut answers = Vec::with_capacity(xids.len());
        while answers.len() < xids.len() {
            match self.incoming.recv_timeout(self.link.request_timeout) {
                Ok(ReaderMessage::Answer(over, answer)) if over == number && answer.to.xid == xids[answers.len()] => answers.push(answer),
                // A late reply to an abandoned request.
                Ok(ReaderMessage::Answer(..)) => {}
                Ok(ReaderMessage::Broken(broken, why)) => {
                    self.events.push_back(SessionEvent::Broken);
                    if broken == number {
                        return Err(why);
                    }
                }
                Ok(ReaderMessage::Event(event)) => self.events.push_back(event),
                Err(RecvTimeoutError::Timeout) => {
                    self.link.disconnect();
                    return Err(CliError::Timeout(self.link.request_timeout.as_secs()));
                }
                Err(RecvTimeoutError::Disconnected) => unreachable!("this struct has a sender"),
            }
        }
        Ok(answers)
    }

    /// Returns the next event, or `None` if `deadline` passes first.
    pub fn next_event(&mut self, deadline: Option<Instant>) -> Option<SessionEvent> {
        if let Some(event) = self.events.pop_front() {
            return Some(event);
        }
        loop {
            let wait = deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()));
            match self.incoming.recv_timeout(wait) {
                Ok(ReaderMessage::Event(event)) => return Some(event),
                Ok(ReaderMessage::Broken(..)) => return Some(SessionEvent::Broken),
                Ok(ReaderMessage::Answer(..)) => {}
                Err(_) => return None,
            }
        }
    }

    /// Delivers these signals as [`SessionEvent::Signal`] instead of running their default action.
    pub fn take_signals(&self, signals: &[i32]) -> Result<(), CliError> {
        let mut signals = Signals::new(signals)?;
        let sender = self.sender.clone();
        std::thread::Builder::new().name("signals".into()).spawn(move || {
            for signal in signals.forever() {
                // The receiver may have been dropped.
                let _ = sender.send(ReaderMessage::Event(SessionEvent::Signal(signal)));
            }
        })?;
        Ok(())
    }

    /// Opens a second session with the same settings, on `server` if given.
    pub fn another(&self, server: Option<&str>) -> Result<ClientConnection, CliError> {
        let mut access = self.link.access.clone();
        if let Some(server) = server {
            access.server = server.into();
        }
        ClientConnection::open(&access, self.link.request_timeout.as_secs() as u32)
    }

    /// Returns true if the server supports paginated listing of children. The result is cached.
    pub fn has_pages(&mut self) -> bool {
        if self.has_pages.is_none() {
            let page = ChildrenPageRequest { path: "/".into(), after: "".into(), names_max: 1, bytes_max: 0, watch: false };
            self.has_pages = Some(self.knows(&Request::Extension(ExtensionRequest::ChildrenPage(page))).unwrap_or(false));
        }
        self.has_pages == Some(true)
    }

    /// Returns true if the server implements `request`. Probes on a separate connection, because a server closes the connection after an
    /// unknown request.
    pub fn knows(&self, request: &Request<'_>) -> Result<bool, CliError> {
        let mut probe = self.another(None)?;
        let answer = probe.call_all(std::slice::from_ref(request))?;
        probe.close();
        Ok(answer[0].err != Code::UNIMPLEMENTED)
    }

    /// Closes the session, so that the server does not have to wait for it to expire.
    pub fn close(self) {
        self.link.state().closing = true;
        // The command has already finished, so a failure to close does not affect its result.
        if self.link.send(&[Request::CloseSession]).is_ok() {
            let deadline = Instant::now() + CLOSE_TIMEOUT;
            while let Ok(incoming) = self.incoming.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                match incoming {
                    ReaderMessage::Broken(..) | ReaderMessage::Event(SessionEvent::Expired) => break,
                    ReaderMessage::Answer(_, answer) if answer.to.opcode == Request::CloseSession.opcode() => break,
                    _ => {}
                }
            }
        }
    }
}

impl Drop for ClientConnection {
    /// Stops the reader thread. Unless it was closed, the session stays open on the server until it expires.
    fn drop(&mut self) {
        let mut state = self.link.state();
        state.closing = true;
        if let Some(stream) = state.stream.take() {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

impl SharedSessionState {
    fn timeout(&self) -> Duration {
        Duration::from_millis(self.session.timeout_ms().unwrap_or(0).into())
    }

    /// Queues a request and returns its xid.
    fn push(&mut self, request: &Request<'_>) -> i32 {
        self.last_sent = Instant::now();
        self.sent.push_back(self.last_sent);
        self.session.send(request)
    }

    fn notify_listener(&mut self, event: &SessionEvent) {
        if let Some(listener) = self.listener.as_mut().filter(|_| !self.closing) {
            listener(event);
        }
    }

    fn flush(&mut self) -> Result<(), CliError> {
        let written = self.stream.as_mut().map_or(Err(ErrorKind::NotConnected.into()), |stream| stream.write_all(self.session.output()));
        self.session.output().clear();
        // The reader thread detects the cause.
        written.map_err(|_| CliError::Closed)
    }
}

impl SharedSession {
    fn state(&self) -> MutexGuard<'_, SharedSessionState> {
        self.state.lock().expect("the session lock is not poisoned")
    }

    fn shown_path<'p>(&self, path: &'p str) -> &'p str {
        match path.strip_prefix(&self.chroot) {
            Some("") if !self.chroot.is_empty() => "/",
            Some(rest) if rest.starts_with('/') => rest,
            _ => path,
        }
    }

    /// Sends the requests. Returns the connection number and their xids.
    fn send(&self, requests: &[Request<'_>]) -> Result<(u64, Vec<i32>), CliError> {
        let mut state = self.state();
        if state.stream.is_none() {
            return Err(CliError::NoServer("the connection was lost, reconnecting".into()));
        }
        let numbers = requests.iter().map(|request| state.push(request)).collect();
        state.flush()?;
        Ok((state.number, numbers))
    }

    /// Shuts down an unresponsive connection, which makes the reader thread reconnect.
    fn disconnect(&self) {
        if let Some(stream) = &self.state().stream {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Runs the reader thread: receives, pings and reconnects until the session ends.
    fn run_reader(&self, mut stream: TcpStream, to: &Sender<ReaderMessage>) {
        loop {
            let why = self.read(&mut stream, to);
            let number = {
                let mut state = self.state();
                state.stream = None;
                state.number
            };
            self.state().notify_listener(&SessionEvent::Broken);
            let _ = to.send(ReaderMessage::Broken(number, why));
            let next = self.resume();
            let event = if next.is_some() { SessionEvent::Resumed } else { SessionEvent::Expired };
            let mut state = self.state();
            state.expired = next.is_none();
            state.notify_listener(&event);
            let _ = to.send(ReaderMessage::Event(event));
            match next {
                Some(next) => stream = next,
                None => return,
            }
        }
    }

    /// Reads until the connection fails, and returns the cause.
    fn read(&self, stream: &mut TcpStream, to: &Sender<ReaderMessage>) -> CliError {
        let timeout = self.state().timeout();
        // Wake up often enough to send pings and detect a silent server in time.
        if let Err(error) = stream.set_read_timeout(Some(timeout / 12)) {
            return error.into();
        }
        let (mut buffer, mut heard) = (vec![0; 64 << 10], Instant::now());
        loop {
            let done = match stream.read(&mut buffer) {
                Ok(0) => Err(CliError::Closed),
                Ok(count) => {
                    heard = Instant::now();
                    self.on_bytes(&buffer[..count], to)
                }
                Err(error) => match error.kind() {
                    ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted => Ok(()),
                    ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => Err(CliError::Closed),
                    _ => Err(error.into()),
                },
            };
            if let Err(why) = done.and_then(|()| self.keep_alive(timeout)) {
                return why;
            }
            // Leave a third of the timeout for resuming the session on another server.
            if heard.elapsed() >= timeout * 2 / 3 {
                return CliError::Timeout(heard.elapsed().as_secs());
            }
        }
    }

    fn keep_alive(&self, timeout: Duration) -> Result<(), CliError> {
        let mut state = self.state();
        if state.last_sent.elapsed() < timeout / 3 {
            return Ok(());
        }
        state.push(&Request::Ping);
        state.flush()
    }

    fn on_bytes(&self, bytes: &[u8], to: &Sender<ReaderMessage>) -> Result<(), CliError> {
        let mut guard = self.state();
        let state = &mut *guard;
        state.session.receive(bytes);
        while let Some(event) = state.session.next_event()? {
            let incoming = match event {
                falconer_client::ClientEvent::Reply(reply) => {
                    if let Some(sent) = state.sent.pop_front() {
                        state.confirmed = sent;
                    }
                    if reply.to.opcode == Request::Ping.opcode() {
                        continue;
                    }
                    ReaderMessage::Answer(state.number, OwnedReply { to: reply.to, err: reply.err, body: reply.body.to_vec() })
                }
                falconer_client::ClientEvent::Watch { kind, path, .. } => {
                    let event = SessionEvent::Watch { kind, path: self.shown_path(path).into() };
                    if let Some(listener) = &mut state.listener {
                        listener(&event);
                    }
                    ReaderMessage::Event(event)
                }
                falconer_client::ClientEvent::Connected { .. } | falconer_client::ClientEvent::Expired => continue,
            };
            // The receiver may have been dropped.
            let _ = to.send(incoming);
        }
        Ok(())
    }

    /// Resumes the session on a new connection. Returns `None` if the session has expired or is being closed.
    fn resume(&self) -> Option<TcpStream> {
        let (ticket, until) = {
            let state = self.state();
            (state.session.ticket(), Instant::now() + state.timeout())
        };
        while Instant::now() < until && !self.state().closing {
            // A socket timeout must not be zero.
            let now = Instant::now();
            let left = until.saturating_duration_since(now).max(RECONNECT_PAUSE);
            match connect_to_any(&self.servers, ticket, self.timeout_ms, self.request_timeout.min(left)) {
                Ok((stream, session)) => return self.install(stream, session, now),
                Err(CliError::Expired) => return None,
                Err(_) => std::thread::sleep(RECONNECT_PAUSE),
            }
        }
        None
    }

    fn install(&self, stream: TcpStream, session: ClientSession, asked: Instant) -> Option<TcpStream> {
        let mut state = self.state();
        state.stream = Some(stream.try_clone().ok()?);
        state.session = session;
        state.number += 1;
        state.sent.clear();
        state.confirmed = asked;
        for (scheme, credentials) in state.identities.clone() {
            state.push(&Request::Auth { scheme: scheme.into(), credentials: Some(credentials.as_bytes()) });
        }
        // The reader thread detects a failed write.
        let _ = state.flush();
        Some(stream)
    }
}

/// Connects to the first server that accepts the session.
fn connect_to_any(
    servers: &ConnectTargets,
    ticket: SessionTicket,
    timeout_ms: u32,
    patience: Duration,
) -> Result<(TcpStream, ClientSession), CliError> {
    let mut reasons = Vec::new();
    for server in &servers.list {
        let stream = dial(server, patience).and_then(|stream| match &servers.tls {
            Some(config) => secured::tunnel(stream, server, config.clone(), patience),
            None => Ok(stream),
        });
        match stream {
            Ok(stream) => {
                match handshake(stream, ticket, timeout_ms, patience).and_then(|found| authenticate_sasl(found, &servers.sasl, server)) {
                    Err(CliError::Closed) => {
                        reasons.push(format!("{server}: connection closed by the server (run `falconer status` for the cause)"))
                    }
                    Err(CliError::Timeout(_)) => reasons.push(format!("{server}: connected, but the handshake timed out")),
                    done => return done,
                }
            }
            Err(error) => reasons.push(format!("{server}: {error}")),
        }
    }
    Err(CliError::NoServer(reasons.join("; ")))
}

/// Creates or resumes the session.
fn handshake(
    mut stream: TcpStream,
    ticket: SessionTicket,
    timeout_ms: u32,
    patience: Duration,
) -> Result<(TcpStream, ClientSession), CliError> {
    stream.set_nodelay(true)?;
    stream.set_write_timeout(Some(patience))?;
    stream.set_read_timeout(Some(patience))?;
    let mut session = ClientSession::new(ticket, timeout_ms);
    let mut buffer = [0; 256];
    let done = stream.write_all(session.output()).and_then(|()| {
        session.output().clear();
        stream.read(&mut buffer)
    });
    let mut count = done.or_else(map_handshake_error)?;
    loop {
        if count == 0 {
            return Err(CliError::Closed);
        }
        session.receive(&buffer[..count]);
        match session.next_event()? {
            Some(falconer_client::ClientEvent::Connected { .. }) => return Ok((stream, session)),
            Some(_) => return Err(CliError::Expired),
            None => count = stream.read(&mut buffer).or_else(map_handshake_error)?,
        }
    }
}

/// Performs the SASL exchange, if configured. No other request is in flight, so it reads the replies directly.
fn authenticate_sasl(
    mut found: (TcpStream, ClientSession),
    login: &Option<SaslLogin>,
    server: &str,
) -> Result<(TcpStream, ClientSession), CliError> {
    login.as_ref().map_or(Ok(()), |login| log_in(login, &mut found.0, server))?;
    Ok(found)
}

/// Converts a handshake I/O error. A connection reset counts as end of file.
fn map_handshake_error(error: std::io::Error) -> Result<usize, CliError> {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => Err(CliError::Timeout(0)),
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => Ok(0),
        _ => Err(error.into()),
    }
}

/// Tries every address that the host name resolves to. The default port is 2181.
fn dial(server: &str, patience: Duration) -> std::io::Result<TcpStream> {
    let has_port =
        server.rsplit_once(':').is_some_and(|(host, port)| port.parse::<u16>().is_ok() && (!host.contains(':') || host.ends_with(']')));
    let bare = server.trim_start_matches('[').trim_end_matches(']');
    let addresses = if has_port { server.to_socket_addrs()? } else { (bare, 2181).to_socket_addrs()? };
    let mut last = std::io::Error::new(ErrorKind::NotFound, "the host name resolves to no address");
    for address in addresses {
        match TcpStream::connect_timeout(&address, patience) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}
