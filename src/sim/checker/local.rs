//! Checks local sessions (G7), which have no transaction. Only the server process that created one
//! knows it, until it is closed or expires. It is upgraded to a global session at most once,
//! unchanged, and only for an ephemeral node. The world checks expiry after all clients have left.

use super::sessions::CheckedSessionClock;
use super::{CheckedConnId, CheckedRequest, ClientChecker, ConnEndReason, SubmitOutcome, violated};
use falconer_wire::code::Code;
use falconer_wire::record::ConnectResponse;
use falconer_wire::response::ReplyHeader;
use falconer_wire::zxid::Zxid;

/// A session that has not been upgraded.
pub(super) struct CheckedLocalSession {
    /// The server id and run that created the session.
    home: (u16, u32),
    pub(super) password: [u8; 16],
    timeout_ms: i32,
    pub(super) clock: CheckedSessionClock,
    /// A client has requested closeSession.
    pub(super) closing: bool,
    closed: bool,
}

impl ClientChecker {
    /// Ends the local sessions of a server whose state was replaced by a snapshot.
    pub(crate) fn forgets_local_sessions(&mut self, server: u16) {
        self.forgetful.insert(server);
    }

    pub(super) fn is_local(&self, session: i64) -> bool {
        self.locals.get(&session).is_some_and(|local| !local.closed)
    }

    /// Checks the handshake of a local session when the server sends `bytes`. A client may read
    /// them only after another connection has taken the session over, upgraded it or closed it.
    pub(crate) fn on_sent(&mut self, link: CheckedConnId, bytes: &[u8], now_ms: u64) {
        let frame = bytes
            .split_first_chunk()
            .and_then(|(length, rest)| rest.get(..u32::from_be_bytes(*length) as usize));
        let conn = self.conns.get_mut(&link).expect("a live connection");
        if !bytes.is_empty()
            && !std::mem::replace(&mut conn.has_output, true)
            && !conn.attached
            && self.settings.local_sessions
            && let Some(response) = frame
                .and_then(|frame| ConnectResponse::decode(frame).ok())
                .filter(|response| response.session != 0)
        {
            self.on_local_session(link, &response, now_ms);
        }
    }

    /// Checks a handshake that creates or resumes a session without a transaction.
    pub(super) fn on_local_session(
        &mut self,
        link: CheckedConnId,
        response: &ConnectResponse<'_>,
        now_ms: u64,
    ) -> [u8; 16] {
        let conn = self.conns.get_mut(&link).expect("a live connection");
        let hello = conn.hello;
        let home = conn.home;
        let session = response.session;
        match self.locals.get(&session) {
            None if hello.session == 0 && self.model.session(session).is_none() => {}
            Some(local)
                if hello.session == session
                    && !local.closed
                    && local.home == home
                    && hello.password_right =>
            {
                if response.password != local.password {
                    violated(
                        "G7",
                        format_args!("session 0x{session:x} has another password"),
                    );
                }
            }
            _ => violated(
                "G7",
                format_args!("{home:?} grants session 0x{session:x} for {hello:?}"),
            ),
        }
        let password = response.password.try_into().expect("16 bytes");
        let clock = CheckedSessionClock::new(
            link,
            response.timeout_ms,
            conn.hello_ms.unwrap_or(now_ms),
            now_ms,
        );
        self.locals.insert(
            session,
            CheckedLocalSession {
                home,
                password,
                timeout_ms: response.timeout_ms,
                clock,
                closing: false,
                closed: false,
            },
        );
        // The handshake produces no transaction.
        conn.submits.pop_front();
        conn.first_sequence = 1;
        conn.next_commit = 1;
        conn.session = session;
        conn.attached = true;
        conn.local_password = Some(password);
        password
    }

    /// Handles a handshake response that reports the session as expired.
    pub(super) fn refused_locally(&mut self, link: CheckedConnId, now_ms: u64) {
        let conn = &self.conns[&link];
        let Some(local) = self
            .locals
            .get(&conn.hello.session)
            .filter(|_| conn.hello.password_right)
        else {
            return;
        };
        if !local.closing && local.home == conn.home && !self.forgetful.contains(&local.home.0) {
            self.not_too_early(conn.hello.session, &local.clock, now_ms);
        }
    }

    /// Whether the reply to closeSession ends a local session.
    pub(super) fn closed_locally(
        &mut self,
        link: CheckedConnId,
        sequence: u32,
        header: &ReplyHeader,
        record: &[u8],
    ) -> bool {
        let conn = self.conns.get_mut(&link).expect("a live connection");
        let Some(local) = self.locals.get_mut(&conn.session) else {
            return false;
        };
        let session = conn.session;
        let outcome = &conn.forget_until(sequence).outcome;
        if *outcome != SubmitOutcome::Sent || header.err != Code::OK || !record.is_empty() {
            violated(
                "G7",
                format_args!(
                    "closeSession of 0x{session:x} got response {header:?} in state {outcome:?}"
                ),
            );
        }
        local.closed = true;
        conn.end = Some((Zxid::from(header.zxid), ConnEndReason::ClosedHere));
        true
    }

    /// Checks a transaction that upgrades a local session. Returns its clock, which keeps running.
    pub(super) fn on_session_upgraded(
        &mut self,
        session: i64,
        timeout_ms: i32,
        password: [u8; 16],
        zxid: Zxid,
    ) -> CheckedSessionClock {
        let Some(local) = self.locals.remove(&session).filter(|local| !local.closed) else {
            violated(
                "G7",
                format_args!("{zxid} upgrades session 0x{session:x}, which is no longer local"),
            )
        };
        if local.password != password || !self.model.create_session(session, timeout_ms, password) {
            violated(
                "G7",
                format_args!("{zxid} changes the parameters of session 0x{session:x}"),
            );
        }
        local.clock
    }

    /// Checks an upgrade caused by a request on the session's connection.
    pub(super) fn upgraded(
        &mut self,
        session: i64,
        timeout_ms: i32,
        password: [u8; 16],
        link: CheckedConnId,
        zxid: Zxid,
    ) {
        let before_ms = self.locals.get(&session).map(|local| local.timeout_ms);
        let clock = self.on_session_upgraded(session, timeout_ms, password, zxid);
        let needs_it = |submit: &super::CheckedSubmit| matches!(&submit.wanted, CheckedRequest::Do(request) if request.makes_ephemeral() && submit.outcome == SubmitOutcome::Sent);
        if before_ms != Some(timeout_ms)
            || clock.owner != link
            || !self.conns[&link].submits.iter().any(needs_it)
        {
            violated(
                "G7",
                format_args!(
                    "{zxid} upgrades session 0x{session:x} without cause or with a different \
                     timeout"
                ),
            );
        }
        self.clocks.insert(session, clock);
    }
}
