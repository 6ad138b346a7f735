//! A blocking consumer of the change feed, which continues on another server when its connection
//! fails.
//!
//! It has no thread and does I/O only while it is called. A position does not depend on a session,
//! so every connection opens a new one, and an application that stays away for longer than the
//! session timeout loses nothing.

use super::access::ClientSettings;
use super::dial::{CLOSE_TIMEOUT, Dialer, RECONNECT_PAUSE, wait_until_ready};
use super::error::{ClientError, server_error_text};
use super::login::split_auth;
use crate::address::split_chroot;
use crate::path;
use crate::{
    ClientStream, FeedCursor, FeedEvent, Incoming, SaslLogin, SessionError, SessionMachine,
    TlsSettings,
};
use falconer_wire::code::Code;
use falconer_wire::feed::{FeedError, FeedParams, FeedRequest, FeedStart};
use rustix::event::PollFlags;
use std::io::ErrorKind;
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The server sends this much ahead of the application. A larger transaction or a snapshot is still
/// received whole.
const CREDIT_BYTES: u32 = 1 << 20;
/// Longest interval between checks of the connection, while the consumer is being called.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The servers, credentials and path of a feed.
#[derive(Clone, Debug)]
#[must_use]
pub struct FeedOptions {
    access: ClientSettings,
    path: String,
    recursive: bool,
    timeout: Duration,
    requires_tls: bool,
}

impl FeedOptions {
    /// Follows `path` and its descendants. `servers` is `HOST:PORT,...`, optionally followed by a
    /// chroot.
    pub fn new(servers: &str, path: &str) -> FeedOptions {
        FeedOptions::with_access(
            ClientSettings {
                server: servers.into(),
                ..ClientSettings::default()
            },
            path,
        )
    }

    #[doc(hidden)]
    pub fn with_access(access: ClientSettings, path: &str) -> FeedOptions {
        FeedOptions {
            access,
            path: path.into(),
            recursive: true,
            timeout: Duration::from_secs(10),
            requires_tls: false,
        }
    }

    /// With `false`, follows only the node itself.
    pub fn recursive(self, recursive: bool) -> FeedOptions {
        FeedOptions { recursive, ..self }
    }

    /// Sets the timeout for connecting and for requests. The session timeout is 1.5 times as long.
    /// The default is 10 s, and the range is 1 s to 1 h.
    pub fn timeout(self, timeout: Duration) -> FeedOptions {
        FeedOptions {
            timeout: timeout.clamp(Duration::from_secs(1), Duration::from_secs(3600)),
            ..self
        }
    }

    /// Adds an identity, such as the scheme `digest` with the credentials `user:password`.
    pub fn auth(mut self, scheme: &str, credentials: &str) -> FeedOptions {
        self.access.auth.push(format!("{scheme}:{credentials}"));
        self
    }

    /// Authenticates with SASL.
    pub fn sasl(mut self, login: SaslLogin) -> FeedOptions {
        self.access.sasl = Some(login);
        self
    }

    /// Connects with TLS. The settings must name a trust store.
    pub fn tls(mut self, tls: TlsSettings) -> FeedOptions {
        self.access.tls = tls;
        self.requires_tls = true;
        self
    }

    /// Returns the path on the server, which includes the chroot.
    #[doc(hidden)]
    pub fn full_path(&self) -> Result<String, ConsumerError> {
        let path = path::node_to_read(&self.path)
            .map_err(|why| ConsumerError::Invalid(format!("{}: {why}", self.path)))?;
        let (_, chroot) = split_chroot(&self.access.server);
        Ok(if chroot.is_empty() {
            path
        } else {
            path::join(chroot, &path)
        })
    }

    /// Connects to the first reachable server and requests the feed. An invalid start is reported
    /// by the consumer's first call. A feed that starts now includes every write that is sent after
    /// this returns.
    pub fn open(&self, start: FeedStart) -> Result<FeedConsumer, ConsumerError> {
        let path = self.full_path()?;
        let (servers, chroot) = split_chroot(&self.access.server);
        let dialer = Dialer::new(servers, &self.access).map_err(consumer_error)?;
        if dialer.tls.is_none() && self.requires_tls {
            return Err(ConsumerError::Invalid(
                "the TLS settings name no trust store".into(),
            ));
        }
        let mut consumer = FeedConsumer {
            options: FeedOptions {
                path,
                ..self.clone()
            },
            dialer,
            cursor: FeedCursor::new(start, chroot),
            connection: None,
            next_poll: Instant::now(),
            failures: 0,
            rejections: 0,
            error: None,
        };
        consumer.connection = Some(consumer.connect().map_err(consumer_error)?);
        // Until the first position arrives, a reconnect would move the start.
        while start == FeedStart::Now && !consumer.cursor.has_events() && consumer.error.is_none() {
            if let Err(error) = consumer.poll(POLL_INTERVAL)
                && let Some(reason) = consumer.on_failure(error)
            {
                return Err(ConsumerError::Unreachable(reason));
            }
        }
        Ok(consumer)
    }
}

/// The reason why a feed cannot start or continue.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConsumerError {
    /// The options are invalid.
    #[error("{0}")]
    Invalid(String),
    /// No server accepted the first connection. Later connections are retried without a limit.
    #[error("cannot connect to any server: {0}")]
    Unreachable(String),
    /// The servers rejected the credentials or the request, or do not have a change feed.
    #[error("{0}")]
    Rejected(String),
    /// The changes after the position are not available. Only a snapshot can bring the application
    /// up to date.
    #[error("{0}")]
    PositionLost(FeedError),
}

fn consumer_error(error: ClientError) -> ConsumerError {
    match error {
        ClientError::Invalid(why) => ConsumerError::Invalid(why),
        ClientError::NoServer(reasons) => ConsumerError::Unreachable(reasons),
        ClientError::Session(error) => session_failure(error),
    }
}

fn session_failure(error: SessionError) -> ConsumerError {
    if let Some((code, option)) = error.rejected_login() {
        return ConsumerError::Rejected(server_error_text(code, option));
    }
    match error {
        SessionError::Protocol(error) => {
            ConsumerError::Rejected(format!("the server is not ZooKeeper-compatible: {error}"))
        }
        error if error.is_lost_connection() => closed_by_server(),
        error => ConsumerError::Unreachable(error.to_string()),
    }
}

fn closed_by_server() -> ConsumerError {
    ConsumerError::Unreachable("the server closed the connection".into())
}

/// Delivers every change below a path once and in order, across connection losses, session expiry
/// and leader elections.
pub struct FeedConsumer {
    /// The path includes the chroot.
    options: FeedOptions,
    dialer: Dialer,
    cursor: FeedCursor,
    connection: Option<FeedConnection>,
    next_poll: Instant,
    /// Connections that have failed since the last message, and how many of them a server rejected.
    failures: usize,
    rejections: usize,
    /// Ends the feed after the queued events.
    error: Option<ConsumerError>,
}

impl FeedConsumer {
    /// Waits for the next event. After an error, every call returns that error.
    pub fn recv(&mut self) -> Result<FeedEvent, ConsumerError> {
        loop {
            if let Some(event) = self.recv_timeout(POLL_INTERVAL)? {
                return Ok(event);
            }
        }
    }

    /// Like [`FeedConsumer::recv`], but returns `None` after `timeout`. An attempt to reconnect may
    /// extend the wait.
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<FeedEvent>, ConsumerError> {
        let start = Instant::now();
        loop {
            let wait = if self.cursor.has_events() {
                Duration::ZERO
            } else {
                timeout.saturating_sub(start.elapsed()).min(POLL_INTERVAL)
            };
            // The session needs pings even while the application works through queued events.
            let is_due = !self.cursor.has_events()
                || (self.connection.is_some() && Instant::now() >= self.next_poll);
            if is_due
                && self.error.is_none()
                && let Err(error) = self.poll(wait)
                && let Some(reason) = self.on_failure(error)
            {
                return Ok(Some(FeedEvent::Disconnected { reason }));
            }
            match (self.cursor.next_event(), &self.error) {
                (None, Some(error)) => return Err(error.clone()),
                (None, None) if start.elapsed() < timeout => {}
                (event, _) => return Ok(event),
            }
        }
    }

    /// Reconnects if necessary, and waits up to `wait` for messages.
    fn poll(&mut self, wait: Duration) -> Result<(), ConsumerError> {
        let Some(connection) = &mut self.connection else {
            std::thread::sleep(
                self.next_poll
                    .saturating_duration_since(Instant::now())
                    .min(wait),
            );
            if Instant::now() >= self.next_poll {
                self.connection = Some(self.connect().map_err(consumer_error)?);
            }
            return Ok(());
        };
        let result = connection.poll(&mut self.cursor, &self.options, wait);
        if connection.has_messages {
            self.failures = 0;
            self.rejections = 0;
        }
        self.next_poll = Instant::now() + POLL_INTERVAL;
        result
    }

    /// Moves on to the next server. Returns a reason if the application should now be told that it
    /// is disconnected.
    fn on_failure(&mut self, error: ConsumerError) -> Option<String> {
        self.connection = None;
        self.dialer.servers.rotate_left(1);
        self.failures += 1;
        self.next_poll = Instant::now()
            + if self.failures == 1 {
                Duration::ZERO
            } else {
                RECONNECT_PAUSE
            };
        if let ConsumerError::Unreachable(reason) = error {
            // One failure is normal after a server restart or a pause of the application.
            return (self.failures - self.rejections == 2).then_some(reason);
        }
        // Another server may retain more history, or run a newer release.
        self.rejections += 1;
        self.error = (self.rejections >= self.dialer.servers.len()).then_some(error);
        None
    }

    fn connect(&mut self) -> Result<FeedConnection, ClientError> {
        let FeedOptions {
            access,
            path,
            recursive,
            timeout,
            ..
        } = &self.options;
        let credentials = access
            .auth
            .iter()
            .map(|auth| split_auth(auth))
            .collect::<Result<Vec<_>, _>>()?;
        let new_session = || {
            let mut session = SessionMachine::new(timeout.as_millis() as u32 * 3 / 2, 0);
            for (scheme, secret) in &credentials {
                session.add_credentials(scheme, secret);
            }
            session
        };
        let (mut stream, mut session) = self.dialer.connect(new_session, *timeout)?;
        let params = FeedParams {
            path,
            recursive: *recursive,
            start: self.cursor.restart(),
            credit_bytes: CREDIT_BYTES,
            progress_ms: 0,
        };
        session.send_feed(&FeedRequest::Start(params), Some(()), 0);
        // The read reports why a write failed.
        let _ = stream.send(session.output());
        Ok(FeedConnection {
            stream,
            session,
            epoch: Instant::now(),
            buffer: vec![0; 64 << 10],
            used_bytes: 0,
            has_messages: false,
        })
    }
}

impl Drop for FeedConsumer {
    /// Closes the session, so that the server does not have to wait for it to expire.
    fn drop(&mut self) {
        let Some(mut connection) = self.connection.take() else {
            return;
        };
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        connection.session.close(connection.now_ns());
        while !connection.session.is_closed()
            && Instant::now() < deadline
            && connection
                .poll(&mut self.cursor, &self.options, POLL_INTERVAL)
                .is_ok()
        {}
    }
}

struct FeedConnection {
    stream: ClientStream<TcpStream>,
    session: SessionMachine<()>,
    /// Time 0 of the session's clock.
    epoch: Instant,
    buffer: Vec<u8>,
    /// Credit that the server has used and that has not been granted again.
    used_bytes: usize,
    has_messages: bool,
}

impl FeedConnection {
    fn now_ns(&self) -> u64 {
        self.epoch.elapsed().as_nanos() as u64
    }

    /// Grants credit, passes the messages that arrive within `wait` to `cursor`, and pings the
    /// server.
    fn poll(
        &mut self,
        cursor: &mut FeedCursor,
        options: &FeedOptions,
        wait: Duration,
    ) -> Result<(), ConsumerError> {
        if self.session.is_open()
            && !cursor.has_events()
            && self.used_bytes >= CREDIT_BYTES as usize / 2
        {
            let bytes = std::mem::take(&mut self.used_bytes) as u32;
            self.session
                .send_feed(&FeedRequest::Credit { bytes }, None, self.now_ns());
        }
        // The read reports why a write failed.
        let _ = self.stream.send(self.session.output());
        // TLS may have buffered input that the socket does not signal, so the first read precedes
        // the wait.
        let has_input = self.read(cursor, &options.path)?
            || (wait_until_ready(self.stream.socket(), PollFlags::IN, wait)
                && self.read(cursor, &options.path)?);
        // A response may be queued behind input that is still arriving.
        let timeout_ms = if has_input {
            u64::MAX
        } else {
            options.timeout.as_millis() as u64
        };
        self.session
            .tick(self.now_ns(), timeout_ms)
            .map_err(|error| ConsumerError::Unreachable(error.to_string()))?;
        let _ = self.stream.send(self.session.output());
        Ok(())
    }

    /// Processes all available input. Returns false if there was none.
    fn read(&mut self, cursor: &mut FeedCursor, path: &str) -> Result<bool, ConsumerError> {
        let FeedConnection {
            stream,
            session,
            buffer,
            used_bytes,
            has_messages,
            ..
        } = self;
        let mut has_input = false;
        loop {
            let count = match stream.read_available(buffer) {
                Ok(count @ 1..) => count,
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
                {
                    return Ok(has_input);
                }
                _ => return Err(closed_by_server()),
            };
            has_input = true;
            let mut failure = None;
            let received = session.receive(&buffer[..count], |_, incoming| match incoming {
                Incoming::Reply(reply, ()) if !reply.is_ok() => {
                    failure = Some(rejection(reply.err, path))
                }
                Incoming::Feed { message, bytes } => match cursor.on_message(message) {
                    Ok(()) => {
                        *used_bytes += bytes;
                        *has_messages = true;
                    }
                    Err(error @ (FeedError::Unavailable | FeedError::SnapshotStalled)) => {
                        failure = Some(ConsumerError::Unreachable(error.to_string()));
                    }
                    Err(error) => failure = Some(ConsumerError::PositionLost(error)),
                },
                _ => {}
            });
            received.map_err(session_failure)?;
            failure.map_or(Ok(()), Err)?;
            if count < buffer.len() {
                return Ok(true);
            }
        }
    }
}

fn rejection(code: Code, path: &str) -> ConsumerError {
    ConsumerError::Rejected(match code {
        Code::UNIMPLEMENTED => {
            "the server has no change feed: it is ZooKeeper, or Falconer 0.1.0".into()
        }
        Code::SYSTEM_ERROR => "the server has reached its limit on watches".into(),
        code => server_error_text(code, path),
    })
}
