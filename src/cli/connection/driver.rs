//! Drives a session over a non-blocking socket. The caller's thread sends requests. A reader thread
//! receives replies, sends pings, and resumes the session on another server when the connection
//! breaks.

use super::{ClientConnection, OwnedReply, SessionEvent};
use crate::error::CliError;
use crate::path;
use falconer_client::blocking::dial::{Dialer, RECONNECT_PAUSE, wait_until_ready};
use falconer_client::blocking::error::ClientError;
use falconer_client::{ClientReply, ClientStream, Incoming, SessionError, SessionMachine};
use falconer_host::clock::boot_time;
use falconer_wire::request::Request;
use rustix::event::PollFlags;
use std::io::ErrorKind;
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Identifies the call that a request belongs to, so that a late reply to an abandoned call is
/// ignored.
pub(super) type CallId = u64;

pub(super) enum ReaderMessage {
    Reply(CallId, OwnedReply),
    /// A reply of this size was beyond the limit of its call.
    Discarded(CallId, usize),
    /// The connection was lost before this call was complete.
    Failed(CallId, CliError),
    Event(SessionEvent),
}

pub(super) struct SessionDriver {
    pub dialer: Dialer,
    /// Prefix of every path; empty or starting with `/`.
    pub chroot: String,
    pub request_timeout: Duration,
    pub messages: Sender<ReaderMessage>,
    state: Mutex<DriverState>,
}

pub(super) struct DriverState {
    pub session: SessionMachine<CallId>,
    /// `None` while reconnecting.
    stream: Option<ClientStream<TcpStream>>,
    closing: bool,
    pub received_bytes: u64,
    /// A call, and how many more bytes of its replies are kept. The reader thread applies this,
    /// because it may run ahead of the caller.
    pub reply_limit: Option<(CallId, usize)>,
    /// True once the server has ended the session or the session timeout has passed.
    pub expired: bool,
    pub listener: Option<EventCallback>,
}

/// Called on the reader thread for each event.
type EventCallback = Box<dyn FnMut(&SessionEvent) + Send>;

impl DriverState {
    pub(super) fn timeout(&self) -> Duration {
        Duration::from_millis(self.session.timeout_ms().unwrap_or(0).into())
    }

    /// Prepares for the end of the connection, which is then neither reported nor followed by a
    /// reconnect.
    pub(super) fn begin_close(&mut self) {
        self.closing = true;
        self.listener = None;
    }

    /// Shuts down the connection. The reader thread then reconnects, unless the session is closing.
    pub(super) fn disconnect(&self) {
        if let Some(stream) = &self.stream {
            let _ = stream.socket().shutdown(Shutdown::Both);
        }
    }

    /// Sends pending output. Returns the socket if it is full. Ignores errors: the reader thread
    /// first receives what the server sent before it closed, and then reports the cause.
    fn flush(&mut self) -> Option<&TcpStream> {
        let stream = self.stream.as_mut()?;
        matches!(stream.send(self.session.output()), Ok(false)).then(|| stream.socket())
    }
}

/// The session's clock. It runs while this machine sleeps, because the server's does.
fn now_ns() -> u64 {
    boot_time().as_nanos() as u64
}

impl ClientConnection {
    /// Returns the earliest [`boot_time`] at which the server may expire the session.
    pub(crate) fn earliest_expiry(&self) -> Duration {
        Duration::from_nanos(self.driver.state().session.alive_until_ns())
    }
}

impl SessionDriver {
    /// Opens a session and starts its reader thread. The requested session timeout is 1.5 times
    /// `request_timeout`.
    pub(super) fn start(
        dialer: Dialer,
        chroot: &str,
        request_timeout: Duration,
        messages: Sender<ReaderMessage>,
    ) -> Result<Arc<Self>, CliError> {
        let timeout_ms = request_timeout.as_millis() as u32 * 3 / 2;
        let (stream, session) = dialer.connect(
            || SessionMachine::new(timeout_ms, now_ns()),
            request_timeout,
        )?;
        let state = Mutex::new(DriverState {
            session,
            stream: Some(stream),
            closing: false,
            received_bytes: 0,
            reply_limit: None,
            expired: false,
            listener: None,
        });
        let driver = Arc::new(SessionDriver {
            dialer,
            chroot: chroot.into(),
            request_timeout,
            messages,
            state,
        });
        let reader = driver.clone();
        std::thread::Builder::new()
            .name("session".into())
            .spawn(move || reader.run_reader())?;
        Ok(driver)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, DriverState> {
        self.state.lock().expect("the session lock is not poisoned")
    }

    /// Strips the chroot from `full_path`.
    pub(super) fn shown_path<'p>(&self, full_path: &'p str) -> &'p str {
        path::below(&self.chroot, full_path).unwrap_or(full_path)
    }

    /// Sends the requests, and returns the size of each.
    pub(super) fn send(
        &self,
        requests: &[Request<'_>],
        call: CallId,
    ) -> Result<Vec<usize>, CliError> {
        let mut state = self.state();
        if state.stream.is_none() {
            return Err(CliError::NoServer(
                "the connection was lost, reconnecting".into(),
            ));
        }
        let queue = |request| {
            let start = state.session.output().len();
            state.session.send(request, call, now_ns());
            state.session.output().len() - start - size_of::<i32>()
        };
        let sizes = requests.iter().map(queue).collect();
        while let Some(socket) = state.flush().map(TcpStream::try_clone).transpose()? {
            // The server may not read more until its replies have been read.
            drop(state);
            if !wait_until_ready(&socket, PollFlags::OUT, self.request_timeout) {
                return Err(self.time_out());
            }
            state = self.state();
        }
        Ok(sizes)
    }

    /// Abandons an unresponsive connection, and returns the error for the call that waited.
    pub(super) fn time_out(&self) -> CliError {
        self.state().disconnect();
        CliError::Timeout(self.request_timeout.as_secs())
    }

    fn run_reader(&self) {
        loop {
            let Err(cause) = self.read();
            let mut state = self.state();
            state.stream = None;
            let last_call = state.session.take_unanswered().last();
            self.notify(&mut state.listener, SessionEvent::Broken);
            drop(state);
            if let Some(call) = last_call {
                let _ = self.messages.send(ReaderMessage::Failed(call, cause));
            }
            let resumed = self.resume();
            let mut state = self.state();
            let Some((stream, session)) = resumed.filter(|_| !state.closing) else {
                state.expired = true;
                return self.notify(&mut state.listener, SessionEvent::Expired);
            };
            state.stream = Some(stream);
            state.session = session;
            state.flush();
            self.notify(&mut state.listener, SessionEvent::Resumed);
        }
    }

    fn notify(&self, listener: &mut Option<EventCallback>, event: SessionEvent) {
        if let Some(listener) = listener {
            listener(&event);
        }
        // The receiver may have been dropped.
        let _ = self.messages.send(ReaderMessage::Event(event));
    }

    /// Reads until the connection fails.
    fn read(&self) -> Result<std::convert::Infallible, CliError> {
        let socket = self
            .state()
            .stream
            .as_ref()
            .ok_or(CliError::Closed)?
            .socket()
            .try_clone()?;
        let timeout = self.state().timeout();
        let mut buffer = vec![0; 64 << 10];
        let mut last_received = Instant::now();
        loop {
            let mut state = self.state();
            let count = match state
                .stream
                .as_mut()
                .ok_or(CliError::Closed)?
                .read_available(&mut buffer)
            {
                Ok(count @ 1..) => count,
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
                {
                    0
                }
                _ => return Err(CliError::Closed),
            };
            self.on_bytes(&mut state, &buffer[..count])?;
            state.received_bytes += count as u64;
            if count > 0 {
                last_received = Instant::now();
            } else if last_received.elapsed() >= timeout * 2 / 3 {
                // Leaves a third of the timeout for resuming the session on another server.
                return Err(CliError::Timeout(last_received.elapsed().as_secs()));
            }
            // Each call has its own timeout.
            state.session.tick(now_ns(), u64::MAX)?;
            state.flush();
            drop(state);
            if count < buffer.len() {
                // Wakes up often enough to send pings and detect a silent server in time.
                wait_until_ready(&socket, PollFlags::IN, timeout / 12);
            }
        }
    }

    fn on_bytes(&self, state: &mut DriverState, bytes: &[u8]) -> Result<(), CliError> {
        let DriverState {
            session,
            listener,
            reply_limit,
            ..
        } = state;
        Ok(session.receive(bytes, |_, incoming| match incoming {
            Incoming::Reply(ClientReply { to, err, body, .. }, call) => {
                let limit = reply_limit.as_mut().filter(|(limited, _)| *limited == call);
                let message = if let Some((_, 0)) = limit {
                    ReaderMessage::Discarded(call, body.len())
                } else {
                    if let Some((_, bytes_left)) = limit {
                        *bytes_left = bytes_left.saturating_sub(body.len());
                    }
                    let body = body.to_vec();
                    ReaderMessage::Reply(call, OwnedReply { to, err, body })
                };
                let _ = self.messages.send(message);
            }
            Incoming::Watch { event, .. } => self.notify(
                listener,
                SessionEvent::Watch {
                    kind: event.kind,
                    path: self.shown_path(&event.path).into(),
                },
            ),
            Incoming::Opened { .. } | Incoming::Feed { .. } => {}
        })?)
    }

    /// Resumes the session on a new connection. Returns `None` if the session has expired or is
    /// being closed.
    fn resume(&self) -> Option<(ClientStream<TcpStream>, SessionMachine<CallId>)> {
        let deadline = Instant::now() + self.state().timeout();
        while Instant::now() < deadline && !self.state().closing {
            // A socket timeout must not be zero.
            let remaining = deadline
                .saturating_duration_since(Instant::now())
                .max(RECONNECT_PAUSE);
            match self.dialer.connect(
                || self.state().session.successor(now_ns()),
                self.request_timeout.min(remaining),
            ) {
                Ok(resumed) => return Some(resumed),
                Err(ClientError::Session(SessionError::Expired)) => return None,
                Err(_) => std::thread::sleep(RECONNECT_PAUSE),
            }
        }
        None
    }
}
