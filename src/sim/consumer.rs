//! Simulated readers of past changes: consumers of the change feed, and a stock client with a
//! persistent watch that relies on replay.
//!
//! Both reconnect to any server, lose whatever they have not read, and report each frame to the
//! checker.

use crate::checker::ClientChecker;
use crate::checker::feed::{FeedProgress, Interest, WatchProgress};
use crate::model::access::SUPER;
use falconer_wire::code::Code;
use falconer_wire::feed::{
    self, FeedError, FeedMessage, FeedParams, FeedPosition, FeedRequest, FeedStart,
};
use falconer_wire::jute::{self, JuteReader};
use falconer_wire::random::SimRng;
use falconer_wire::record::{ConnectRequest, ConnectResponse, xid};
use falconer_wire::request::{Request, opcode};
use falconer_wire::response::ReplyHeader;
use falconer_wire::zxid::Zxid;

const TIMEOUT_MS: u64 = 1000;
/// The xids of a feed's start, of credit, and of the request that first sets a watch.
const START: i32 = 1;
const CREDIT: i32 = 2;
const ADD_WATCH: i32 = 3;

/// What the world knows when a consumer receives a frame.
#[derive(Clone, Copy)]
pub(crate) struct ConsumerContext {
    pub now_ms: u64,
    /// The last zxid that the sending shard has applied.
    pub applied: Zxid,
    /// The number of failed replays on the consumer's server since it connected.
    pub replays_failed: u64,
}

enum Role {
    Feed(FeedState),
    /// `None` until the watch is set.
    Watcher(Option<WatchProgress>),
}

struct FeedState {
    position: Option<FeedPosition>,
    /// `None` while no feed is running.
    progress: Option<FeedProgress>,
    /// The progress of a feed that has been requested.
    requested: Option<FeedProgress>,
    /// Bytes consumed since credit was last granted, or `None` for a consumer with unlimited
    /// credit.
    consumed: Option<u32>,
}

pub(crate) struct SimConsumer {
    interest: Interest,
    credentials: &'static [u8],
    role: Role,
    rng: SimRng,
    session: (i64, [u8; 16]),
    has_session: bool,
    heard_ms: u64,
    pinged_ms: u64,
    /// The consumer grants no credit before this time.
    busy_until_ms: u64,
    /// The consumer has dropped its connection.
    pub is_gone: bool,
    /// The consumer no longer drops connections, lags or sends forged positions.
    pub behaves: bool,
    pub outgoing: Vec<u8>,
    /// The number of changes and events received.
    pub received: u64,
}

impl SimConsumer {
    pub(crate) fn new(is_watcher: bool, checker: &ClientChecker, mut rng: SimRng) -> SimConsumer {
        let credentials = *rng.pick(&[&b"bob:secret"[..], b"eve:x", SUPER]);
        // A watcher's live events would include a staged backup, which a replay omits.
        let path = *rng.pick(if is_watcher {
            &["/a", "/b", "/e"][..]
        } else {
            &["/", "/", "/", "/a", "/b"]
        });
        let interest = Interest {
            path,
            is_recursive: rng.chance(85),
            ids: checker.identities(credentials),
            now: Zxid::ZERO,
        };
        let feed = FeedState {
            position: None,
            progress: None,
            requested: None,
            consumed: None,
        };
        SimConsumer {
            interest,
            credentials,
            role: if is_watcher {
                Role::Watcher(None)
            } else {
                Role::Feed(feed)
            },
            rng,
            session: (0, [0; 16]),
            has_session: false,
            heard_ms: 0,
            pinged_ms: 0,
            busy_until_ms: 0,
            is_gone: false,
            behaves: false,
            outgoing: Vec::new(),
            received: 0,
        }
    }

    pub(crate) fn is_watcher(&self) -> bool {
        matches!(self.role, Role::Watcher(_))
    }

    /// Starts the handshake on a new connection.
    pub(crate) fn connect(&mut self, now_ms: u64) {
        self.has_session = false;
        self.is_gone = false;
        self.heard_ms = now_ms;
        let last_zxid_seen = match &mut self.role {
            Role::Feed(feed) => {
                feed.progress = None;
                feed.requested = None;
                Zxid::ZERO
            }
            Role::Watcher(progress) => {
                *progress = progress.map(|progress| WatchProgress {
                    next: None,
                    ..progress
                });
                progress.map_or(Zxid::ZERO, |progress| progress.since)
            }
        };
        let (session, password) = self.session;
        let timeout_ms = TIMEOUT_MS as i32;
        self.outgoing.clear();
        let last_zxid_seen = last_zxid_seen.into();
        ConnectRequest {
            protocol_version: 0,
            last_zxid_seen,
            timeout_ms,
            session,
            password: &password,
            read_only: None,
        }
        .encode(&mut self.outgoing);
    }

    /// Sends whatever is due, or drops the connection.
    pub(crate) fn act(&mut self, checker: &ClientChecker, now_ms: u64) {
        let drops_in = if self.is_watcher() { 400 } else { 60 };
        self.is_gone |= now_ms > self.heard_ms + TIMEOUT_MS * 2 / 3
            || (!self.behaves && self.rng.below(drops_in) == 0);
        if self.is_gone || !self.has_session {
            return;
        }
        if now_ms >= self.pinged_ms + TIMEOUT_MS / 5 {
            self.pinged_ms = now_ms;
            Request::Ping.encode_frame(xid::PING, &mut self.outgoing);
        }
        let Role::Feed(feed) = &mut self.role else {
            return;
        };
        if feed.progress.is_none() && feed.requested.is_none() {
            return self.start_feed(checker);
        }
        if !self.behaves && self.rng.chance(2) {
            self.busy_until_ms = now_ms + self.rng.below(600) as u64;
        }
        if let Some(consumed) = feed
            .consumed
            .as_mut()
            .filter(|consumed| **consumed > 0 && (self.behaves || now_ms >= self.busy_until_ms))
        {
            let bytes = std::mem::take(consumed) + if self.behaves { 1 << 20 } else { 0 };
            FeedRequest::Credit { bytes }.encode_frame(CREDIT, &mut self.outgoing);
        }
    }

    fn start_feed(&mut self, checker: &ClientChecker) {
        let Role::Feed(feed) = &mut self.role else {
            return;
        };
        let at_least = checker.acknowledged();
        let (start, progress) = match (
            feed.position,
            self.rng.below(if self.behaves { 60 } else { 100 }),
        ) {
            (None, 0..40) => (
                FeedStart::Snapshot,
                FeedProgress::Snapshot { at_least, nodes: 0 },
            ),
            (None, 40..70) => (FeedStart::Now, FeedProgress::Now { at_least }),
            (None, _) => (FeedStart::Zxid(Zxid::ZERO), FeedProgress::After(Zxid::ZERO)),
            (Some(position), 0..10) => (
                FeedStart::Zxid(position.zxid),
                FeedProgress::After(position.zxid),
            ),
            (Some(position), 90..93) => (
                FeedStart::Position(FeedPosition {
                    chain: !position.chain,
                    ..position
                }),
                FeedProgress::Forged,
            ),
            (Some(position), 93..95) => (
                FeedStart::Position(FeedPosition {
                    cluster: !position.cluster,
                    ..position
                }),
                FeedProgress::Forged,
            ),
            (Some(_), 95..) => (
                FeedStart::Snapshot,
                FeedProgress::Snapshot { at_least, nodes: 0 },
            ),
            (Some(position), _) => (
                FeedStart::Position(position),
                FeedProgress::After(position.zxid),
            ),
        };
        let credit_bytes = *self.rng.pick(&[0, 1, 300, 5000]);
        feed.requested = Some(progress);
        feed.consumed = (credit_bytes > 0).then_some(0);
        let Interest {
            path,
            is_recursive: recursive,
            ..
        } = self.interest;
        FeedRequest::Start(FeedParams {
            path,
            recursive,
            start,
            credit_bytes,
            progress_ms: 100,
        })
        .encode_frame(START, &mut self.outgoing);
    }

    /// Handles one frame, without its length prefix.
    pub(crate) fn receive(
        &mut self,
        frame: &[u8],
        checker: &ClientChecker,
        context: ConsumerContext,
    ) {
        self.is_gone |= !self.behaves && self.rng.below(300) == 0;
        if self.is_gone {
            return;
        }
        self.heard_ms = context.now_ms;
        self.interest.now = context.applied;
        if !self.has_session {
            return self
                .on_handshake(&ConnectResponse::decode(frame).expect("a handshake response"));
        }
        let mut reader = JuteReader::new(frame);
        let header = ReplyHeader::decode(&mut reader).expect("a response header");
        match (&mut self.role, header.xid) {
            // The node is unreadable, so the consumer follows its parent.
            (Role::Feed(feed), START) if header.err == Code::NO_AUTH => {
                feed.requested = None;
                feed.position = None;
                self.interest.path = "/";
                return;
            }
            (Role::Feed(feed), START) => feed.progress = feed.requested.take(),
            (Role::Feed(feed), feed::XID) => {
                let message =
                    FeedMessage::decode(&mut reader).expect("K1: a feed message is malformed");
                let progress = feed
                    .progress
                    .as_mut()
                    .expect("K3: a message arrives outside a feed");
                checker.feed_message(&self.interest, progress, &message);
                feed.consumed = feed.consumed.map(|consumed| consumed + frame.len() as u32);
                self.received +=
                    feed.on_message(&message, &mut self.rng, (self.behaves, &mut self.is_gone));
            }
            (Role::Watcher(progress), ADD_WATCH) => {
                *progress = Some(WatchProgress {
                    since: header.zxid.into(),
                    received: 0,
                    next: Some(0),
                    connected_at: Zxid::ZERO,
                })
            }
            (Role::Watcher(Some(progress)), xid::SET_WATCHES) => {
                assert_eq!(
                    header.zxid,
                    i64::from(progress.since),
                    "K5: the response to setWatches2 advances the client's zxid"
                );
                if context.replays_failed > 0 {
                    self.lose_session();
                }
            }
            // The watch is set when its replay fails, so its events can precede a response that
            // waits for a barrier.
            (Role::Watcher(_), xid::NOTIFICATION) if context.replays_failed > 0 => {
                self.lose_session()
            }
            (Role::Watcher(progress), xid::NOTIFICATION) => {
                let kind = reader.i32();
                let _state = reader.i32();
                let path = reader.utf8();
                let event = (
                    header.zxid.into(),
                    kind.expect("an event has a type"),
                    path.expect("an event has a path"),
                );
                checker.watcher_event(
                    &self.interest,
                    progress
                        .as_mut()
                        .expect("K5: an event arrives without a watch"),
                    event,
                );
                self.received += 1;
            }
            _ => {}
        }
        assert_eq!(
            header.err,
            Code::OK,
            "K3: a consumer's request {} fails",
            header.xid
        );
    }

    fn lose_session(&mut self) {
        self.session = (0, [0; 16]);
        self.is_gone = true;
        if let Role::Watcher(progress) = &mut self.role {
            *progress = None;
        }
    }

    fn on_handshake(&mut self, response: &ConnectResponse<'_>) {
        if response.session == 0 {
            return self.lose_session();
        }
        self.session = (
            response.session,
            response.password.try_into().expect("16 bytes"),
        );
        self.has_session = true;
        Request::Auth {
            scheme: "digest".into(),
            credentials: Some(self.credentials),
        }
        .encode_frame(xid::AUTH, &mut self.outgoing);
        let Interest {
            path,
            is_recursive,
            now,
            ..
        } = self.interest;
        match &mut self.role {
            Role::Feed(_) => {}
            Role::Watcher(None) => Request::AddWatch {
                path: path.into(),
                mode: is_recursive.into(),
            }
            .encode_frame(ADD_WATCH, &mut self.outgoing),
            Role::Watcher(Some(progress)) => {
                progress.connected_at = now;
                let mut body = Vec::new();
                jute::write_i64(&mut body, progress.since.into());
                for is_listed in [false, false, false, !is_recursive, is_recursive] {
                    jute::write_i32(&mut body, is_listed.into());
                    if is_listed {
                        jute::write_string(&mut body, path);
                    }
                }
                Request::decode(opcode::SET_WATCHES2, &body)
                    .expect("a valid record")
                    .encode_frame(xid::SET_WATCHES, &mut self.outgoing);
            }
        }
    }

    /// Asserts that the consumer has everything up to `zxid`.
    pub(crate) fn assert_caught_up(&self, checker: &ClientChecker, zxid: Zxid) {
        match &self.role {
            Role::Feed(feed) => checker.consumer_caught_up(
                &self.interest,
                feed.position.map(|position| position.zxid),
                zxid,
            ),
            Role::Watcher(progress) => {
                if let Some(progress) = progress {
                    checker.watcher_caught_up(&self.interest, progress, zxid);
                }
            }
        }
    }
}

impl FeedState {
    /// Stores the position after a message, or fails after one of its groups. Returns the number of
    /// changes.
    fn on_message(
        &mut self,
        message: &FeedMessage<'_>,
        rng: &mut SimRng,
        (behaves, is_gone): (bool, &mut bool),
    ) -> u64 {
        match message {
            FeedMessage::Snapshot { nodes, .. } => {
                self.position = None;
                nodes.len() as u64
            }
            FeedMessage::Changes { position, groups } => {
                *is_gone = !behaves && groups.len() > 1 && rng.chance(10);
                self.position = Some(if *is_gone {
                    rng.pick(groups).position
                } else {
                    *position
                });
                groups.iter().map(|group| group.changes.len() as u64).sum()
            }
            FeedMessage::Error(error) => {
                // Another server may still have the history, so a consumer sometimes tries again.
                let retries =
                    !behaves && matches!(error, FeedError::TooOld { .. }) && rng.chance(50);
                if self.progress.take() != Some(FeedProgress::Forged) && !retries {
                    self.position = None;
                }
                *is_gone = retries;
                0
            }
        }
    }
}
