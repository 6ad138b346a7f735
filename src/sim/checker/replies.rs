//! Checks frames from a server as they arrive: handshakes, responses and watch events.

use super::watching::CheckedWatchMode;
use super::{
    AwaitedResponse, CheckedConn, CheckedConnId, ClientChecker, ConnEndReason, SubmitOutcome,
    violated,
};
use crate::linear::RegisterReply;
use crate::request::SimRequest;
use falconer_wire::code::Code;
use falconer_wire::jute::{JuteReader, write_i32, write_string};
use falconer_wire::record::{ConnectResponse, STATE_SYNC_CONNECTED, xid as xids};
use falconer_wire::request::opcode;
use falconer_wire::response::ReplyHeader;
use falconer_wire::zxid::Zxid;
use std::rc::Rc;

/// The outcome of a handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CheckedHandshake {
    /// The session, new or resumed, and its timeout.
    Open {
        session: i64,
        timeout_ms: i32,
        password: [u8; 16],
    },
    /// The session has expired.
    Expired,
}

/// A decoded and checked frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum CheckedFrame {
    Reply {
        ask: Rc<SimRequest>,
        zxid: Zxid,
        err: Code,
        /// The response body after the header.
        record: Vec<u8>,
    },
    Event {
        kind: i32,
        path: String,
        /// `None` for a catch-up event after a reconnect.
        zxid: Option<Zxid>,
    },
    Authenticated,
}

impl ClientChecker {
    /// Checks the first frame of a connection, the handshake response.
    pub(crate) fn welcome(
        &mut self,
        link: CheckedConnId,
        frame: &[u8],
        now_ms: u64,
    ) -> CheckedHandshake {
        let Ok(response) = ConnectResponse::decode(frame) else {
            violated("G5", format_args!("a handshake answered with {frame:?}"))
        };
        let conn = self.conns.get_mut(&link).expect("a live connection");
        let hello = conn.hello;
        let session = response.session;
        if response.read_only != hello.read_only_field.then_some(false) {
            violated(
                "G5",
                format_args!("the readOnly byte does not answer {hello:?}: {response:?}"),
            );
        }
        if session == 0 {
            if hello.session == 0 {
                violated("G5", format_args!("a new session was rejected"));
            }
            // The rejection of an unknown local session is committed before the session can be
            // upgraded.
            if hello.password_right
                && self.model.is_open(hello.session)
                && !self.settings.local_sessions
            {
                violated(
                    "G5",
                    format_args!(
                        "session 0x{:x} was reported expired but is open",
                        hello.session
                    ),
                );
            }
            conn.end = Some((Zxid::ZERO, ConnEndReason::Closed));
            self.refused_locally(link, now_ms);
            return CheckedHandshake::Expired;
        }
        if hello.session != 0 && hello.session != session {
            violated(
                "G5",
                format_args!("session 0x{:x} was resumed as 0x{session:x}", hello.session),
            );
        }
        let password = if let Some(password) = conn.local_password {
            password
        } else if !conn.attached && self.settings.local_sessions {
            self.on_local_session(link, &response, now_ms)
        } else {
            if !conn.attached || conn.session != session {
                violated(
                    "B6",
                    format_args!("session 0x{session:x} was granted before it was committed"),
                );
            }
            self.model
                .session(session)
                .expect("the session is attached")
                .password
        };
        if response.password != password || response.timeout_ms <= 0 {
            violated(
                "G5",
                format_args!("session 0x{session:x} has another password or timeout: {response:?}"),
            );
        }
        let conn = self.conns.get_mut(&link).expect("a live connection");
        conn.has_session = true;
        conn.watching.advance(&self.model, conn.zxid);
        CheckedHandshake::Open {
            session,
            timeout_ms: response.timeout_ms,
            password,
        }
    }

    /// Checks a frame after the handshake.
    pub(crate) fn frame(&mut self, link: CheckedConnId, frame: &[u8]) -> CheckedFrame {
        let mut reader = JuteReader::new(frame);
        let Ok(header) = ReplyHeader::decode(&mut reader) else {
            violated("E2", format_args!("a frame without a header: {frame:?}"))
        };
        let record = reader.rest();
        match header.xid {
            xids::NOTIFICATION => self.event(link, header.zxid, record),
            xids::AUTH => self.authenticated(link, &header),
            _ => self.reply(link, &header, record),
        }
    }

    fn authenticated(&mut self, link: CheckedConnId, header: &ReplyHeader) -> CheckedFrame {
        let conn = self.conns.get_mut(&link).expect("a live connection");
        let Some(ids) = conn.auths.pop_front() else {
            violated(
                "E2",
                format_args!("auth response without a request: {header:?}"),
            )
        };
        if header.err != Code::OK || header.zxid != 0 {
            violated(
                "E1",
                format_args!("digest credentials must always be accepted: {header:?}"),
            );
        }
        conn.watching.authenticated(ids);
        CheckedFrame::Authenticated
    }

    fn event(&mut self, link: CheckedConnId, zxid: i64, record: &[u8]) -> CheckedFrame {
        let mut reader = JuteReader::new(record);
        let (Ok(kind), Ok(STATE_SYNC_CONNECTED), Ok(path)) =
            (reader.i32(), reader.i32(), reader.required())
        else {
            violated("W4", format_args!("malformed watch event {record:?}"))
        };
        self.judged.events += 1;
        let path = path.into_owned();
        if zxid == -1 {
            self.judged.catch_ups += 1;
            self.conns
                .get_mut(&link)
                .expect("a live connection")
                .watching
                .catch_up(kind, &path);
            return CheckedFrame::Event {
                kind,
                path,
                zxid: None,
            };
        }
        let zxid = Zxid::from(zxid);
        self.view(link, zxid, true, None);
        let conn = self.conns.get_mut(&link).expect("a live connection");
        conn.watching.advance(&self.model, zxid);
        conn.watching.event(zxid, kind, &path);
        CheckedFrame::Event {
            kind,
            path,
            zxid: Some(zxid),
        }
    }

    /// Checks that the connection may see the state at `zxid`.
    fn view(&mut self, link: CheckedConnId, zxid: Zxid, event: bool, request: Option<&SimRequest>) {
        let conn = self.conns.get_mut(&link).expect("a live connection");
        if zxid > self.model.zxid() {
            violated(
                "B6",
                format_args!(
                    "a client saw {zxid}, but the last committed zxid is {}",
                    self.model.zxid()
                ),
            );
        }
        if zxid < conn.zxid {
            violated(
                "E3",
                format_args!("{link:?} went back from {} to {zxid}", conn.zxid),
            );
        }
        match conn.end {
            Some((at, ConnEndReason::Moved)) if zxid >= at => {
                violated(
                    "G6",
                    format_args!(
                        "a client saw {zxid} on a connection that lost its session at {at}"
                    ),
                );
            }
            Some((at, ConnEndReason::Closed)) if zxid >= at => violated(
                "G5",
                format_args!("a client saw {zxid} after its session closed at {at}"),
            ),
            Some((at, ConnEndReason::ClosedHere))
                if zxid > at
                    || (zxid == at
                        && !event
                        && !matches!(
                            request,
                            Some(SimRequest::CloseSession | SimRequest::Replace)
                        )) =>
            {
                violated(
                    "G5",
                    format_args!("a client saw {zxid} after its session closed at {at}"),
                );
            }
            _ => {}
        }
        conn.zxid = zxid;
        self.shown = self.shown.max(zxid);
    }

    fn reply(&mut self, link: CheckedConnId, header: &ReplyHeader, record: &[u8]) -> CheckedFrame {
        let conn = self.conns.get_mut(&link).expect("a live connection");
        // The pings of a local session may overtake its writes, and then show no zxid.
        let may_overtake = header.xid == xids::PING && conn.local_password.is_some();
        let mut requests = conn.waiting.iter();
        let index = requests.position(|waiting| !may_overtake || waiting.xid == xids::PING);
        let Some(waiting) = index.and_then(|index| conn.waiting.remove(index)) else {
            violated("E2", format_args!("response without a request: {header:?}"))
        };
        if may_overtake && (header.zxid, header.err) == (0, Code::OK) && record.is_empty() {
            return CheckedFrame::Reply {
                ask: waiting.request,
                zxid: Zxid::ZERO,
                err: header.err,
                record: Vec::new(),
            };
        }
        if waiting.xid != header.xid {
            violated(
                "E2",
                format_args!(
                    "{header:?} came before the reply to {}: {:?}",
                    waiting.xid, waiting.request
                ),
            );
        }
        let zxid = Zxid::from(header.zxid);
        self.judged.replies += 1;
        self.view(link, zxid, false, Some(&waiting.request));
        let conn = self.conns.get_mut(&link).expect("a live connection");
        conn.watching.advance(&self.model, zxid);
        if !matches!(*waiting.request, SimRequest::SetWatches(_)) {
            conn.watching.none_due("W1", zxid);
        }
        match waiting.sequence {
            Some(sequence) => self.ordered(link, sequence, &waiting, header, record),
            None => self.local(link, &waiting, header, record),
        }
        if let Some(token) = waiting.token {
            self.registers
                .complete(token, register_reply(header.err, record, &waiting.request));
        }
        CheckedFrame::Reply {
            ask: waiting.request,
            zxid,
            err: header.err,
            record: record.to_vec(),
        }
    }

    /// Checks the response to a write or a sync.
    fn ordered(
        &mut self,
        link: CheckedConnId,
        sequence: u32,
        waiting: &AwaitedResponse,
        header: &ReplyHeader,
        record: &[u8],
    ) {
        let zxid = Zxid::from(header.zxid);
        let refusals = self.settings.refusals;
        if matches!(*waiting.request, SimRequest::CloseSession)
            && self.closed_locally(link, sequence, header, record)
        {
            return;
        }
        let conn = self.conns.get_mut(&link).expect("a live connection");
        let submit = conn.forget_until(sequence);
        if let SimRequest::Sync { path } = &*waiting.request {
            self.judged.syncs += 1;
            let mut echo = Vec::new();
            write_string(&mut echo, path);
            if header.err != Code::OK || record != echo {
                violated("E5", format_args!("sync of {path}: {header:?} {record:?}"));
            }
            if zxid < waiting.after {
                violated(
                    "E5",
                    format_args!(
                        "sync completed at {zxid}, but a client saw {} before it was sent",
                        waiting.after
                    ),
                );
            }
            return;
        }
        if let SimRequest::Lead { server } = *waiting.request {
            let leader = self.leaders.get(&zxid.epoch()).copied();
            let refused = matches!(
                header.err,
                Code::NO_AUTH | Code::NEW_CONFIG_NO_QUORUM | Code::RECONFIG_IN_PROGRESS
            );
            if !record.is_empty() || (!refused && (header.err, leader) != (Code::OK, Some(server)))
            {
                violated(
                    "C3",
                    format_args!(
                        "leadership transfer to server {server} succeeded, but the leader is \
                         {leader:?}: {header:?} {record:?}"
                    ),
                );
            }
            return;
        }
        match &submit.outcome {
            SubmitOutcome::Committed {
                zxid: at,
                err,
                record: expected,
            } => {
                if *at != zxid {
                    violated(
                        "E1",
                        format_args!(
                            "{:?} was committed at {at}, answered at {zxid}",
                            waiting.request
                        ),
                    );
                }
                if *err != header.err {
                    violated(
                        "E1",
                        format_args!(
                            "{:?} at {zxid} answered {}, not {err}",
                            waiting.request, header.err
                        ),
                    );
                }
                if expected != record {
                    violated(
                        "E9",
                        format_args!(
                            "{:?} at {zxid} answered {record:?}, not {expected:?}",
                            waiting.request
                        ),
                    );
                }
            }
            // A full disk rejects only writes that grow the tree.
            SubmitOutcome::Sent
                if refusals
                    && waiting.request.may_grow()
                    && header.err == Code::SYSTEM_ERROR
                    && record.is_empty() =>
            {
                submit.outcome = SubmitOutcome::Refused;
                self.judged.refused += 1;
                return;
            }
            outcome => violated(
                "E8",
                format_args!(
                    "{:?} was answered {header:?}, it is {outcome:?}",
                    waiting.request
                ),
            ),
        }
        self.judged.writes += 1;
        self.acknowledged = self.acknowledged.max(zxid);
    }

    /// Checks the response to a request that the shard serves locally.
    fn local(
        &mut self,
        link: CheckedConnId,
        waiting: &AwaitedResponse,
        header: &ReplyHeader,
        record: &[u8],
    ) {
        let zxid = Zxid::from(header.zxid);
        if self.settings.linearizable_reads
            && zxid < waiting.after
            && !matches!(*waiting.request, SimRequest::Ping)
        {
            let request = &waiting.request;
            let after = waiting.after;
            violated(
                "E5",
                format_args!(
                    "{request:?} was served at {zxid}, but a client saw {after} before it was sent"
                ),
            );
        }
        let conn = self.conns.get_mut(&link).expect("a live connection");
        let mut ok = Vec::new();
        let expected = match &*waiting.request {
            SimRequest::Ping => Ok(ok),
            SimRequest::SetWatches(lists) => {
                let notified = conn.watching.set(&self.model, lists, &waiting.ids);
                conn.watching.none_due("W1", zxid);
                debug_assert!(notified as u64 <= self.judged.catch_ups);
                Ok(ok)
            }
            SimRequest::AddWatch { path, mode } => match mode {
                0 | 1 => {
                    let mode = if *mode == 0 {
                        CheckedWatchMode::Persistent
                    } else {
                        CheckedWatchMode::Recursive
                    };
                    conn.watching.register(&self.model, path, mode);
                    write_i32(&mut ok, 0);
                    Ok(ok)
                }
                _ => Err(Code::MARSHALLING_ERROR),
            },
            SimRequest::CheckWatches { kind, .. } | SimRequest::RemoveWatches { kind, .. }
                if !(1..=5).contains(kind) =>
            {
                Err(Code::MARSHALLING_ERROR)
            }
            SimRequest::CheckWatches { path, kind } => conn
                .watching
                .has(path, *kind)
                .then_some(ok)
                .ok_or(Code::NO_WATCHER),
            SimRequest::RemoveWatches { path, kind } => conn
                .watching
                .remove(path, *kind)
                .then_some(ok)
                .ok_or(Code::NO_WATCHER),
            read => {
                self.judged.reads += 1;
                self.model.read(
                    zxid,
                    ClientChecker::requester(conn.session, &waiting.ids),
                    read,
                )
            }
        };
        let got = if header.err == Code::OK {
            Ok(record)
        } else {
            Err(header.err)
        };
        if got != expected.as_deref().map_err(|err| *err)
            || (header.err != Code::OK && !record.is_empty())
        {
            let id = if matches!(
                *waiting.request,
                SimRequest::CheckWatches { .. } | SimRequest::RemoveWatches { .. }
            ) {
                "W2"
            } else {
                "E4"
            };
            violated(
                id,
                format_args!(
                    "{:?} at {zxid} answered {got:?}, the model has {expected:?}",
                    waiting.request
                ),
            );
        }
        watch(conn, &self.model, &waiting.request, header.err);
    }
}

/// Registers the watch that a read sets, as of the zxid of its response.
fn watch(conn: &mut CheckedConn, model: &crate::model::Model, request: &SimRequest, err: Code) {
    match request {
        SimRequest::GetData { path, watch: true } if err == Code::OK => {
            conn.watching.register(model, path, CheckedWatchMode::Data)
        }
        SimRequest::Exists { path, watch: true } if err == Code::OK || err == Code::NO_NODE => {
            conn.watching.register(model, path, CheckedWatchMode::Data)
        }
        SimRequest::GetChildren { path, watch: true }
        | SimRequest::GetChildren2 { path, watch: true }
            if err == Code::OK =>
        {
            conn.watching.register(model, path, CheckedWatchMode::Child);
        }
        _ => {}
    }
}

/// Converts a response to a register result; `None` if the request had no effect.
fn register_reply(err: Code, record: &[u8], request: &SimRequest) -> Option<RegisterReply> {
    let value = || {
        let data = JuteReader::new(record).buffer().ok().flatten()?;
        data.try_into().ok().map(u64::from_be_bytes)
    };
    match (err, request.opcode()) {
        (Code::OK, opcode::GET_DATA) => Some(RegisterReply::Value(value())),
        (Code::NO_NODE, opcode::GET_DATA) => Some(RegisterReply::Value(None)),
        (Code::OK, _) => Some(RegisterReply::Done),
        (Code::NO_NODE | Code::NODE_EXISTS, _) => Some(RegisterReply::Failed),
        _ => None,
    }
}

impl CheckedConn {
    /// Returns the submit with this sequence number and drops the earlier ones, which are complete.
    pub(super) fn forget_until(&mut self, sequence: u32) -> &mut super::CheckedSubmit {
        while self.first_sequence < sequence {
            self.submits.pop_front();
            self.first_sequence += 1;
        }
        self.submits
            .front_mut()
            .expect("a pending request was submitted")
    }
}
