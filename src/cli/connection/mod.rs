//! Blocking client session for the command line, with optional pipelining. It is kept alive, and
//! resumed on another server when the connection breaks.
//!
//! The caller's requests are never retried: a lost reply is returned as an error and the caller
//! decides what to do.

mod driver;
mod options;

pub(crate) use options::ConnectOptions;

use crate::access::ClientSettings;
use crate::error::CliError;
use crate::path::TRAILING_SLASH;
use driver::{CallId, ReaderMessage, SessionDriver};
use falconer_admin::report::EnsembleReport;
use falconer_client::address::{has_trailing_slash, split_chroot};
use falconer_client::blocking::dial::{CLOSE_TIMEOUT, Dialer};
use falconer_client::blocking::login::split_auth;
use falconer_client::blocking::saved_passwords::PasswordsWithheld;
use falconer_client::{ClientReply, PendingRequest};
use falconer_runtime::logging::stderr_line;
use falconer_runtime::survey::{SurveyOptions, survey, survey_patiently};
use falconer_wire::code::Code;
use falconer_wire::extension::{ChildrenPageRequest, ExtensionRequest};
use falconer_wire::limits::FRAME_BYTES_MAX;
use falconer_wire::operation::Operation;
use falconer_wire::request::{MultiOps, Request};
use falconer_wire::response::Response;
use signal_hook::iterator::Signals;
use std::collections::VecDeque;
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Receiving this much shows that a response is arriving, because pings take far less.
const PROGRESS_BYTES: u64 = 4096;
/// Maximum number of requests in flight. Servers throttle a connection above a thousand.
pub(crate) const WINDOW: usize = 256;
/// The lowest request size limit that a server can have.
const FRAME_BYTES_MIN: usize = 1024;

/// An asynchronous session event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum SessionEvent {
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
pub(crate) struct OwnedReply {
    to: PendingRequest,
    err: Code,
    body: Vec<u8>,
}

impl OwnedReply {
    /// Borrows the reply for decoding.
    pub(crate) fn reply(&self) -> ClientReply<'_> {
        ClientReply {
            to: self.to,
            zxid: 0,
            err: self.err,
            body: &self.body,
        }
    }

    /// Decodes the response record.
    pub(crate) fn response(&self) -> Result<Response<'_>, CliError> {
        Ok(Response::decode(
            self.to.opcode,
            &mut falconer_wire::jute::JuteReader::new(&self.body),
        )?)
    }

    /// For the reply to a multi, returns the index and error code of the operation that failed.
    pub(crate) fn failed_operation(&self) -> Result<Option<(usize, Code)>, CliError> {
        let Response::Multi(results) = self.response()? else {
            unreachable!("the reply to multi")
        };
        // Operations before the failing one report 0; those after it report RuntimeInconsistency.
        let is_cause = |code: Code| !matches!(code, Code::OK | Code::RUNTIME_INCONSISTENCY);
        let codes = results.iter().enumerate();
        let mut errors =
            codes.filter_map(|(at, result)| Some((at, *result.result.as_ref().err()?)));
        // A multi without a cause has failed too.
        let unexplained = errors
            .clone()
            .next()
            .map(|(at, _)| (at, Code::RUNTIME_INCONSISTENCY));
        Ok(errors.find(|(_, code)| is_cause(*code)).or(unexplained))
    }

    /// Converts an error code into an error that names `path`.
    pub(crate) fn checked(self, path: &str) -> Result<OwnedReply, CliError> {
        match self.err {
            Code::OK => Ok(self),
            code => Err(CliError::refused(self.to.opcode, code, path)),
        }
    }
}

/// Returns the settings for connecting to `servers`, and tells the user if they lack saved
/// passwords.
pub(crate) fn access_to(servers: &str, access: &ClientSettings) -> ClientSettings {
    // A command may open many sessions.
    static REPORTED: Mutex<Vec<PasswordsWithheld>> = Mutex::new(Vec::new());

    let (permitted, withheld) = access.for_servers(servers);
    let mut reported = REPORTED.lock().expect("lock poisoned");
    if let Some(withheld) = withheld.filter(|withheld| !reported.contains(withheld)) {
        stderr_line!("{withheld}");
        reported.push(withheld);
    }
    permitted
}

/// A client session, which may span several TCP connections.
pub(crate) struct ClientConnection {
    /// Includes the saved passwords that this session's servers do not get.
    access: ClientSettings,
    driver: Arc<SessionDriver>,
    incoming: Receiver<ReaderMessage>,
    last_call: CallId,
    /// Events that arrived during a wait for a reply.
    events: VecDeque<SessionEvent>,
    has_pages: Option<bool>,
}

impl ClientConnection {
    /// Connects to the first reachable server in `HOST:PORT,...[/CHROOT]`. Ports are optional.
    pub(crate) fn open(
        access: &ClientSettings,
        timeout_s: u32,
    ) -> Result<ClientConnection, CliError> {
        let (servers, chroot) = split_chroot(&access.server);
        let (sender, incoming) = mpsc::channel();
        let timeout = Duration::from_secs(timeout_s.into());
        let permitted = access_to(servers, access);
        let driver =
            SessionDriver::start(Dialer::new(servers, &permitted)?, chroot, timeout, sender)?;
        let mut connection = ClientConnection {
            access: access.clone(),
            driver,
            incoming,
            last_call: 0,
            events: VecDeque::new(),
            has_pages: None,
        };
        for auth in &permitted.auth {
            connection.send_credentials(auth)?;
        }
        Ok(connection)
    }

    /// Prepends the chroot to `path`.
    pub(crate) fn full_path(&self, path: &str) -> String {
        match path {
            "/" if !self.driver.chroot.is_empty() => self.driver.chroot.clone(),
            _ => format!("{}{path}", self.driver.chroot),
        }
    }

    /// Strips the chroot from `path`.
    pub(crate) fn shown_path<'p>(&self, path: &'p str) -> &'p str {
        self.driver.shown_path(path)
    }

    /// Returns the chroot given in `--server`.
    pub(crate) fn chroot(&self) -> &str {
        &self.driver.chroot
    }

    /// Queries the status of the servers in `--server` and of the other members that they list.
    pub(crate) fn survey(&self, timeout: Duration) -> EnsembleReport {
        survey(&self.driver.dialer.servers, &self.survey_options(timeout))
    }

    /// Like [`Self::survey`], but waits longer for a server that may only be busy.
    pub(crate) fn survey_patiently(&self, timeout: Duration) -> EnsembleReport {
        survey_patiently(&self.driver.dialer.servers, &self.survey_options(timeout))
    }

    fn survey_options(&self, patience: Duration) -> SurveyOptions {
        SurveyOptions {
            patience,
            tls: self.driver.dialer.tls.clone(),
        }
    }

    pub(crate) fn access(&self) -> &ClientSettings {
        &self.access
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        self.driver.request_timeout
    }

    pub(crate) fn session_id(&self) -> i64 {
        self.driver.state().session.ticket().session
    }

    /// Returns the highest zxid seen in this session.
    pub(crate) fn last_zxid(&self) -> i64 {
        self.driver.state().session.ticket().last_zxid
    }

    /// Returns true if the session has ended.
    pub(crate) fn is_over(&self) -> bool {
        self.driver.state().expired
    }

    /// Registers a callback for events, so that the shell can print them while it waits for input.
    pub(crate) fn listen(&self, listener: impl FnMut(&SessionEvent) + Send + 'static) {
        self.driver.state().listener = Some(Box::new(listener));
    }

    /// Returns the negotiated session timeout.
    pub(crate) fn session_timeout(&self) -> Duration {
        self.driver.state().timeout()
    }

    /// Adds an identity, `scheme:credentials`.
    pub(crate) fn authenticate(&mut self, auth: &str) -> Result<(), CliError> {
        self.send_credentials(auth)?;
        // For further sessions and for the admin port.
        self.access.add_auth(auth);
        Ok(())
    }

    fn send_credentials(&mut self, auth: &str) -> Result<(), CliError> {
        let (scheme, credentials) = split_auth(auth)?;
        let request = Request::Auth {
            scheme: scheme.into(),
            credentials: Some(credentials.as_bytes()),
        };
        self.call(&request, scheme)?;
        self.driver
            .state()
            .session
            .add_credentials(scheme, credentials);
        Ok(())
    }

    /// Sends one request and waits for its reply. `path` is used in error messages.
    pub(crate) fn call(
        &mut self,
        request: &Request<'_>,
        path: &str,
    ) -> Result<OwnedReply, CliError> {
        let mut replies = self.call_all(std::slice::from_ref(request))?;
        replies.pop().expect("one reply per request").checked(path)
    }

    /// Runs `ops` as one multi. If it fails, returns the index and error code of the failing
    /// operation.
    pub(crate) fn transaction(
        &mut self,
        ops: &[Request<'_>],
    ) -> Result<Option<(usize, Code)>, CliError> {
        let may_be_too_large = |failure| matches!(failure, Some((_, Code::BAD_ARGUMENTS)));
        let encoded = MultiOps::encode_ops(ops);
        let failure = self.multi(&encoded)?;
        // Falconer checks the sizes before any operation. So a leading check that always fails shows
        // whether they were the cause.
        if may_be_too_large(failure) && encoded.len() > FRAME_BYTES_MIN {
            let check = Request::Check {
                path: "/".into(),
                version: i32::MIN,
            };
            let probe: Vec<Request<'_>> =
                std::iter::once(check).chain(ops.iter().cloned()).collect();
            if may_be_too_large(self.multi(&MultiOps::encode_ops(&probe))?) {
                return Err(CliError::TooLarge {
                    what: "the transaction".into(),
                    bytes: encoded.len(),
                });
            }
        }
        Ok(failure)
    }

    fn multi(&mut self, encoded: &[u8]) -> Result<Option<(usize, Code)>, CliError> {
        let reply = self.call(
            &Request::Multi(MultiOps::from_encoded(encoded)?),
            "the transaction",
        )?;
        reply.failed_operation()
    }

    /// Pipelines the requests and waits for all replies. The caller must send at most [`WINDOW`]
    /// requests.
    pub(crate) fn call_all(
        &mut self,
        requests: &[Request<'_>],
    ) -> Result<Vec<OwnedReply>, CliError> {
        let sizes = self.send(requests)?;
        let mut replies = Vec::with_capacity(requests.len());
        let received = self.receive(&mut replies, requests.len(), self.driver.request_timeout);
        let name = |connection: &Self, at: usize| {
            requests[at]
                .path()
                .map_or("the transaction", |path| connection.shown_path(path))
                .to_owned()
        };
        // Falconer rejects a request above its size limit with BadArguments and then closes the
        // connection. ZooKeeper only closes it.
        if let Some(at) = replies
            .iter()
            .rposition(|reply| reply.err == Code::BAD_ARGUMENTS)
            && (sizes[at] > FRAME_BYTES_MAX
                || (sizes[at] > FRAME_BYTES_MIN
                    && at + 1 == replies.len()
                    && (received.is_err() || self.was_disconnected())))
        {
            return Err(CliError::TooLarge {
                what: name(self, at),
                bytes: sizes[at],
            });
        }
        match (
            received,
            (replies.len()..sizes.len()).find(|at| sizes[*at] > FRAME_BYTES_MAX),
        ) {
            (Err(CliError::Closed), Some(at)) => Err(CliError::ClosedOnLarge {
                what: name(self, at),
                bytes: sizes[at],
            }),
            (received, _) => received.map(|_| replies),
        }
    }

    /// Pipelines small requests, and keeps their replies only until these have `bytes_max`. Returns
    /// them, and the sizes of the others.
    pub(crate) fn call_within(
        &mut self,
        requests: &[Request<'_>],
        bytes_max: usize,
    ) -> Result<(Vec<OwnedReply>, Vec<usize>), CliError> {
        self.driver.state().reply_limit = Some((self.last_call + 1, bytes_max));
        self.send(requests)?;
        let mut replies = Vec::new();
        let discarded = self.receive(&mut replies, requests.len(), self.driver.request_timeout)?;
        Ok((replies, discarded))
    }

    /// Starts a call, and returns the size of each request.
    fn send(&mut self, requests: &[Request<'_>]) -> Result<Vec<usize>, CliError> {
        self.check_chroot(requests)?;
        self.last_call += 1;
        self.driver.send(requests, self.last_call)
    }

    /// The chroot is the start of every path, so a write rejects a trailing slash there too.
    fn check_chroot(&self, requests: &[Request<'_>]) -> Result<(), CliError> {
        let changes_nodes = |request: &Request<'_>| {
            use Operation::{Create, Delete, Multi, SetAcl, SetData};
            matches!(
                Operation::of(request.opcode()),
                Create | Delete | SetData | SetAcl | Multi
            )
        };
        let server = &self.access.server;
        if has_trailing_slash(server) && requests.iter().any(changes_nodes) {
            return Err(CliError::Usage(format!("{server}: {TRAILING_SLASH}")));
        }
        Ok(())
    }

    /// Collects `count` replies to the last call. `timeout` applies to each, and starts again while
    /// a long one is arriving. Returns the sizes of the discarded ones.
    fn receive(
        &mut self,
        replies: &mut Vec<OwnedReply>,
        count: usize,
        timeout: Duration,
    ) -> Result<Vec<usize>, CliError> {
        let mut discarded = Vec::new();
        while replies.len() + discarded.len() < count {
            let received_before = self.driver.state().received_bytes;
            let Ok(message) = self.incoming.recv_timeout(timeout) else {
                if self.driver.state().received_bytes < received_before + PROGRESS_BYTES {
                    return Err(self.driver.time_out());
                }
                continue;
            };
            match message {
                ReaderMessage::Reply(call, reply) if call == self.last_call => replies.push(reply),
                ReaderMessage::Discarded(call, bytes) if call == self.last_call => {
                    discarded.push(bytes)
                }
                ReaderMessage::Failed(call, error) if call == self.last_call => return Err(error),
                ReaderMessage::Reply(..)
                | ReaderMessage::Discarded(..)
                | ReaderMessage::Failed(..) => {}
                ReaderMessage::Event(event) => self.events.push_back(event),
            }
        }
        Ok(discarded)
    }

    /// Returns true if the server closed the connection after its last reply.
    fn was_disconnected(&mut self) -> bool {
        let seen = self.events.len();
        self.call_all(&[Request::Exists {
            path: "/".into(),
            watch: false,
        }])
        .is_err()
            || self
                .events
                .range(seen..)
                .any(|event| *event == SessionEvent::Broken)
    }

    /// Returns the next event, or `None` if `deadline` passes first.
    pub(crate) fn next_event(&mut self, deadline: Option<Instant>) -> Option<SessionEvent> {
        if let Some(event) = self.events.pop_front() {
            return Some(event);
        }
        loop {
            let wait = deadline.map_or(Duration::MAX, |deadline| {
                deadline.saturating_duration_since(Instant::now())
            });
            match self.incoming.recv_timeout(wait) {
                Ok(ReaderMessage::Event(event)) => return Some(event),
                Ok(
                    ReaderMessage::Reply(..)
                    | ReaderMessage::Discarded(..)
                    | ReaderMessage::Failed(..),
                ) => {}
                Err(_) => return None,
            }
        }
    }

    /// Delivers these signals as [`SessionEvent::Signal`] instead of running their default action.
    pub(crate) fn take_signals(&self, signals: &[i32]) -> Result<(), CliError> {
        let mut signals = Signals::new(signals)?;
        let sender = self.driver.messages.clone();
        std::thread::Builder::new()
            .name("signals".into())
            .spawn(move || {
                for signal in signals.forever() {
                    // The receiver may have been dropped.
                    let _ = sender.send(ReaderMessage::Event(SessionEvent::Signal(signal)));
                }
            })?;
        Ok(())
    }

    /// Opens a second session with the same settings, whose paths start at the root of the tree.
    pub(crate) fn without_chroot(&self) -> Result<ClientConnection, CliError> {
        self.another(Some(split_chroot(&self.access.server).0))
    }

    /// Opens a second session with the same settings, on `server` if given.
    pub(crate) fn another(&self, server: Option<&str>) -> Result<ClientConnection, CliError> {
        let mut access = self.access.clone();
        if let Some(server) = server {
            access.server = server.into();
        }
        ClientConnection::open(&access, self.driver.request_timeout.as_secs() as u32)
    }

    /// Returns true if the server supports paginated listing of children. The result is cached.
    pub(crate) fn has_pages(&mut self) -> bool {
        if self.has_pages.is_none() {
            let page = ChildrenPageRequest {
                path: "/".into(),
                after: "".into(),
                names_max: 1,
                bytes_max: 0,
                watch: false,
            };
            self.has_pages = Some(
                self.knows(&Request::Extension(ExtensionRequest::ChildrenPage(page)))
                    .unwrap_or(false),
            );
        }
        self.has_pages == Some(true)
    }

    /// Returns true if the server implements `request`. Probes on a separate connection, because a
    /// server closes the connection after an unknown request.
    pub(crate) fn knows(&self, request: &Request<'_>) -> Result<bool, CliError> {
        let mut probe = self.another(None)?;
        let reply = probe.call_all(std::slice::from_ref(request))?;
        probe.close();
        Ok(reply[0].err != Code::UNIMPLEMENTED)
    }

    /// Closes the session, so that the server does not have to wait for it to expire.
    pub(crate) fn close(mut self) {
        self.driver.state().begin_close();
        // The command has already finished, so a failure to close does not affect its result.
        let _ = self
            .send(&[Request::CloseSession])
            .and_then(|_| self.receive(&mut Vec::new(), 1, CLOSE_TIMEOUT));
    }
}

impl Drop for ClientConnection {
    /// Stops the reader thread. Unless it was closed, the session stays open on the server until it
    /// expires.
    fn drop(&mut self) {
        let mut state = self.driver.state();
        state.begin_close();
        state.disconnect();
    }
}
