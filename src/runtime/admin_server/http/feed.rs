//! Serves the change feed as server-sent events.
//!
//! Each consumer is an ordinary client session with the caller's address and identities, so ACLs
//! and the limits on clients apply. It has its own thread, so rendering a large transaction does
//! not delay probes. The session gets credit only for events that the response has taken, which
//! bounds the memory of a slow consumer.

use super::guard::Call;
use super::{Outcome, link};
use axum::response::{IntoResponse, Response};
use falconer_admin::feed_events::{self, FeedEvents};
use falconer_admin::web::{self, HttpResponse};
use falconer_client::{Incoming, SessionError, SessionMachine, parse_feed_start};
use falconer_tree::path;
use falconer_wire::code::Code;
use falconer_wire::feed::{FeedFilter, FeedParams, FeedRequest, FeedSelection, FeedStart};
use hyper::body::{Body, Bytes, Frame};
use std::convert::Infallible;
use std::fmt::Display;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::thread;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

const CREDIT_BYTES: u32 = 256 << 10;
/// Tells a consumer that the server applies filters and accepts several paths.
const VERSION_HEADER: (&str, &str) = ("falconer-feed-version", "2");
const SESSION_MS: u32 = 30_000;
/// Longest time that a consumer's thread blocks. It then sends pings, and checks whether the caller
/// has disconnected.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn stream(call: Call) -> Outcome<Response> {
    if !call.state.server.plan.is_feed_enabled {
        return Err(HttpResponse::refusal(
            404,
            "The change feed is disabled on this server: feed.enabled is false.",
        ));
    }
    let query = parse_query(&call).map_err(|why| HttpResponse::refusal(400, &why))?;
    call.state.view().await?;
    let busy = |_| {
        HttpResponse::refusal(
            429,
            "This server has reached its limit of feed consumers over HTTP.",
        )
    };
    let permit = call
        .state
        .feed_consumers
        .clone()
        .try_acquire_owned()
        .map_err(busy)?;
    let mut session = SessionMachine::new(SESSION_MS, 0);
    if let Some(login) = &call.login {
        login.apply(&mut session).map_err(unavailable)?;
    }
    let socket = link::connect(&call).map_err(unavailable)?;
    let (to, mut chunks) = mpsc::channel(1);
    let relay = FeedRelay {
        socket,
        session,
        epoch: Instant::now(),
        buffer: vec![0; 64 << 10],
        events: FeedEvents::new(query.start),
        query,
        used_bytes: 0,
        to,
        runtime: Handle::current(),
    };
    let run = move || {
        let _permit = permit;
        relay.run()
    };
    let (outcome, ended) = oneshot::channel();
    thread::Builder::new()
        .name("http-feed".into())
        .spawn(move || drop(outcome.send(run())))
        .map_err(unavailable)?;
    // An error before the first event is reported with a status code.
    let Some(first) = chunks.recv().await else {
        let refusal = ended
            .await
            .ok()
            .flatten()
            .unwrap_or_else(|| unavailable("the session ended"));
        if matches!(refusal.status, 401 | 403) {
            call.audit("feed", &[], false);
        }
        return Err(refusal);
    };
    let head = HttpResponse {
        status: 200,
        content_type: "text/event-stream",
        body: String::new(),
    };
    Ok(([VERSION_HEADER], head).into_response().map(|_| {
        axum::body::Body::new(EventBody {
            first: Some(first),
            chunks,
        })
    }))
}

/// The feed that the caller has requested.
struct FeedQuery {
    /// Never empty.
    paths: Vec<String>,
    recursive: bool,
    start: FeedStart,
    filter: FeedFilter,
}

impl FeedQuery {
    fn selection(&self) -> FeedSelection<'_> {
        FeedSelection {
            params: FeedParams {
                path: &self.paths[0],
                recursive: self.recursive,
                start: self.start,
                credit_bytes: CREDIT_BYTES,
                progress_ms: 0,
            },
            more_paths: self.paths[1..].iter().map(String::as_str).collect(),
            filter: self.filter,
        }
    }
}

/// Builds the request from the parameters. `Last-Event-ID` overrides `from`, because a browser
/// reconnects to the original URL.
fn parse_query(call: &Call) -> Result<FeedQuery, String> {
    let paths: Vec<String> = call
        .query()
        .split('&')
        .filter(|pair| pair.starts_with("path="))
        .map(|pair| web::parameter(pair, "path"))
        .collect();
    if paths.is_empty() || !paths.iter().all(|path| path::validate(path)) {
        return Err("The parameter path must be a valid path, such as path=/app.".into());
    }
    let switch = |name: &str, default: bool| match call.parameter(name).as_str() {
        "" => Ok(default),
        text => text
            .parse()
            .map_err(|_| format!("Invalid {name}={text}: expected true or false.")),
    };
    let mut filter = FeedFilter {
        kinds: 0,
        omits_data: !switch("data", true)?,
        with_previous: switch("previous", false)?,
        // Otherwise an invented password would give a stranger every world-readable node.
        only_own: call.is_stranger
            && call
                .login
                .as_ref()
                .is_some_and(|login| !login.is_verified()),
    };
    for name in call.parameter("kinds").split_terminator(',') {
        let expected = || {
            format!(
                "Invalid kind {name}: expected created, deleted, data_changed, acl_changed or revoked."
            )
        };
        filter.kinds |= FeedFilter::kind_bit(name).ok_or_else(expected)?;
    }
    let last_id = call
        .head
        .headers
        .get("last-event-id")
        .map(|id| String::from_utf8_lossy(id.as_bytes()))
        .filter(|id| !id.is_empty());
    let start = match (last_id, call.parameter("from")) {
        (Some(id), _) => FeedStart::Position(
            id.parse()
                .map_err(|why| format!("Invalid Last-Event-ID: {why}."))?,
        ),
        (None, from) if from.is_empty() => FeedStart::Now,
        (None, from) => {
            parse_feed_start(&from).map_err(|why| format!("Invalid from={from}: {why}."))?
        }
    };
    Ok(FeedQuery {
        paths,
        recursive: switch("recursive", true)?,
        start,
        filter,
    })
}

fn unavailable(why: impl Display) -> HttpResponse {
    HttpResponse::refusal(
        503,
        &format!("This server cannot provide the feed at the moment: {why}."),
    )
}

fn session_failure(error: SessionError) -> HttpResponse {
    match error {
        SessionError::AuthRefused(_) | SessionError::SaslRefused(_) | SessionError::Sasl(_) => {
            HttpResponse::refusal(
                401,
                "The credentials are wrong, or this server does not accept their scheme.",
            )
        }
        error => unavailable(error),
    }
}

fn rejection(code: Code) -> HttpResponse {
    match code {
        Code::SESSION_CLOSED_REQUIRE_AUTH => HttpResponse::refusal(
            401,
            "The caller has no identity of a scheme in auth.required.",
        ),
        Code::NO_AUTH => HttpResponse::refusal(403, "The node's ACL denies read access."),
        Code::BAD_ARGUMENTS => HttpResponse::refusal(
            400,
            "The path is too long, or there are too many: the limits are 64 paths and 4096 bytes in total.",
        ),
        Code::SYSTEM_ERROR => {
            HttpResponse::refusal(429, "This server has reached its limit on watches.")
        }
        code => unavailable(code.name()),
    }
}

struct EventBody {
    first: Option<Bytes>,
    chunks: mpsc::Receiver<Bytes>,
}

impl Body for EventBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let chunk = match self.first.take() {
            None => self.chunks.poll_recv(context),
            first => Poll::Ready(first),
        };
        chunk.map(|chunk| chunk.map(|chunk| Ok(Frame::data(chunk))))
    }
}

/// Moves one consumer's events from its session to its response.
struct FeedRelay {
    socket: UnixStream,
    session: SessionMachine<()>,
    /// Time 0 of the session's clock.
    epoch: Instant,
    buffer: Vec<u8>,
    events: FeedEvents,
    query: FeedQuery,
    /// Credit that the shard has used and that has not been granted again.
    used_bytes: usize,
    to: mpsc::Sender<Bytes>,
    runtime: Handle,
}

impl FeedRelay {
    /// Runs until the feed ends or the caller disconnects. Returns the error response if the feed
    /// ended before its first event.
    fn run(mut self) -> Option<HttpResponse> {
        let mut last_sent = None;
        let refusal = self.relay(&mut last_sent).err();
        let has_begun = last_sent.is_some() || !self.events.is_empty();
        // After any other error the stream simply ends, and the consumer resumes it.
        if let Some(refusal) = refusal.as_ref().filter(|refusal| refusal.status == 410) {
            self.events.end(refusal);
        }
        let last = self.events.take();
        self.close_session();
        if !has_begun {
            return refusal;
        }
        // Fails if the caller has disconnected, or has stalled until the write deadline.
        let _ = self.to.blocking_send(last.into());
        None
    }

    fn relay(&mut self, last_sent: &mut Option<Instant>) -> Outcome<()> {
        self.socket
            .set_read_timeout(Some(POLL_INTERVAL))
            .map_err(unavailable)?;
        self.socket
            .set_write_timeout(Some(Duration::from_millis(SESSION_MS.into())))
            .map_err(unavailable)?;
        while !self.to.is_closed() {
            self.session
                .tick(self.now_ns(), SESSION_MS.into())
                .map_err(unavailable)?;
            self.exchange()?;
            if self.events.is_empty()
                && last_sent.is_some_and(|sent| sent.elapsed() >= KEEP_ALIVE_INTERVAL)
            {
                self.events.keep_alive();
            }
            if !self.events.is_empty()
                && let Ok(Ok(permit)) = self
                    .runtime
                    .block_on(async { timeout(POLL_INTERVAL, self.to.reserve()).await })
            {
                permit.send(self.events.take().into());
                *last_sent = Some(Instant::now());
            }
            if self.events.is_empty() && self.used_bytes >= CREDIT_BYTES as usize / 2 {
                let bytes = std::mem::take(&mut self.used_bytes) as u32;
                self.session
                    .send_feed(&FeedRequest::Credit { bytes }, None, self.now_ns());
            }
        }
        Ok(())
    }

    fn now_ns(&self) -> u64 {
        self.epoch.elapsed().as_nanos() as u64
    }

    /// Sends the queued requests, and processes one read from the shard.
    fn exchange(&mut self) -> Outcome<()> {
        let now_ns = self.now_ns();
        let FeedRelay {
            query,
            socket,
            session,
            buffer,
            events,
            used_bytes,
            ..
        } = self;
        socket
            .write_all(&std::mem::take(session.output()))
            .map_err(unavailable)?;
        let count = match socket.read(buffer) {
            Ok(count @ 1..) => count,
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                return Ok(());
            }
            _ => {
                return Err(unavailable(
                    "it closed the session's connection; see the server log",
                ));
            }
        };
        let mut outcome = Ok(());
        let received = session.receive(&buffer[..count], |session, incoming| match incoming {
            // Not earlier, because the credentials must precede the request.
            Incoming::Opened { .. } => {
                session.send_feed_selection(&query.selection(), Some(()), now_ns)
            }
            Incoming::Reply(reply, ()) if !reply.is_ok() => outcome = Err(rejection(reply.err)),
            Incoming::Feed { message, bytes } => {
                *used_bytes += bytes;
                if let Err(error) = events.add(message) {
                    outcome = Err(feed_events::refusal(error));
                }
            }
            _ => {}
        });
        outcome.and(received.map_err(session_failure))
    }

    /// If the session cannot be closed within a few poll intervals, it expires.
    fn close_session(&mut self) {
        let deadline = Instant::now() + POLL_INTERVAL * 5;
        if self.session.is_open() {
            self.session.close(self.now_ns());
            while !self.session.is_closed() && Instant::now() < deadline && self.exchange().is_ok()
            {
            }
        }
    }
}
