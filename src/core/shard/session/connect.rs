//! Handles ConnectRequests: new, resumed and moved sessions, clients that are ahead of this server,
//! and read-only clients.
//!
//! In read-only mode, a server without a leader or a quorum serves its current data to clients that
//! accept read-only service. A client keeps its session, global or local, if the server knows it; a
//! new client gets a temporary one. When a leader is elected, these clients are disconnected and
//! reconnect with their original session.

use super::handshakes::Handshakes;
use super::lease::LeaseVerdict;
use crate::cost;
use crate::handoff::message::{SessionParams, op};
use crate::shard::Shard;
use crate::shard::connection::conn::{ClientConn, ConnPhase, ConnectParams};
use crate::shard::context::ShardContext;
use crate::shard::limits::client_limit::ClientLimit;
use crate::shard::limits::scheduler::WaitReason;
use falconer_auth::digest::same_secret;
use falconer_wire::record::ConnectRequest;
use falconer_wire::response;
use std::fmt::Display;

/// Returns how long a server without a quorum holds a handshake. The client needs the rest of its
/// timeout to reach another server.
fn hold_without_quorum_ms(timeout_ms: i32) -> u64 {
    (timeout_ms as u64 / 8).min(1000)
}

impl Handshakes {
    /// Handles the first frame of a connection.
    pub(crate) fn on_connect_request(
        &mut self,
        cx: &mut ShardContext,
        conn: &mut ClientConn,
        frame: &[u8],
    ) -> Result<(), WaitReason> {
        let request = ConnectRequest::decode(frame).ok();
        if let Some(is_new) = request
            .as_ref()
            .map(|request| request.session == 0)
            .filter(|is_new| !self.may_attach(*is_new))
        {
            return Err(WaitReason::Handshake { is_new });
        }

        cx.metrics.stats.counters.connection_requests += 1;
        conn.session.accepts_read_only = cx.config.read_only_mode
            && request
                .as_ref()
                .is_some_and(|request| request.read_only == Some(true));
        let min = cx.config.session_timeout_ms_min;
        let max = cx.config.session_timeout_ms_max;
        match request.map(|request| ConnectParams {
            timeout_ms: request.timeout_ms.clamp(min, max),
            ..ConnectParams::of(&request)
        }) {
            Some(request) if conn.session.accepts_read_only && !cx.is_writable() => {
                self.accept_read_only(cx, conn, request)
            }
            // Any other server would tell the client of a local session that it has expired.
            Some(request)
                if !cx.lease.covers(request.timeout_ms)
                    && !cx.is_tied_to_server(request.session) =>
            {
                cx.close(conn)
            }
            // In the pipeline, it could move the session long after the client has gone elsewhere.
            Some(request) if cx.open && cx.needs_quorum_for_handshakes() => {
                conn.phase = ConnPhase::Parked {
                    until_ms: cx.now_ms + hold_without_quorum_ms(request.timeout_ms),
                    request,
                };
                self.park(conn.id, request.last_zxid_seen);
            }
            // The client would otherwise see the tree go back in time.
            Some(request) if cx.open && request.last_zxid_seen > cx.state.applied() => {
                conn.phase = ConnPhase::Parked {
                    until_ms: cx.now_ms + (request.timeout_ms as u64 / 3).min(1000),
                    request,
                };
                self.park(conn.id, request.last_zxid_seen);
            }
            Some(request) if cx.open => self.attach(cx, conn, request),
            // Close without a response, as ZooKeeper does, so that the client tries another server.
            _ => cx.close(conn),
        }
        Ok(())
    }

    /// Submits the request that creates or resumes the connection's session.
    fn attach(&mut self, cx: &mut ShardContext, conn: &mut ClientConn, request: ConnectParams) {
        let ConnectParams {
            timeout_ms,
            session,
            password,
            ..
        } = request;
        let until_ms = cx.now_ms + hold_without_quorum_ms(timeout_ms);
        self.begin_attaching(conn, session, until_ms);
        conn.session.timeout_ms = timeout_ms;
        conn.session.read_only_field = request.read_only_field;

        if session == 0 {
            let total_max = cx.config.bounds.sessions_max;
            let address_max = cx.config.bounds.sessions_per_address_max;
            if total_max > 0 && cx.state.session_count() >= total_max {
                return cx.close_at_session_limit(conn, total_max);
            }
            if !cx.has_memory_for_session(conn) {
                let reason = "memory is short, so it gets no new session";
                return cx.close_at_limit(conn, ClientLimit::Sessions, reason);
            }
            if !cx.sessions.begin_create(conn, address_max) {
                return cx.close_at_session_limit(conn, format_args!("{address_max} per address"));
            }
            let params = SessionParams {
                timeout_ms,
                password: conn.entropy,
            };
            return cx.submit(
                conn,
                0,
                op::CREATE_SESSION,
                &params.encode(),
                &[],
                cost::WRITE,
            );
        }

        // The leader may already know a session that this server does not.
        if !cx
            .state
            .session(session)
            .map_or(!cx.config.is_standalone, |known| {
                same_secret(&known.password, &password)
            })
        {
            return cx.send_session_expired(conn);
        }
        cx.submit(
            conn,
            0,
            op::ATTACH_SESSION,
            &SessionParams {
                timeout_ms,
                password,
            }
            .encode(),
            &[],
            cost::WRITE,
        );
    }

    /// Completes a handshake that the sequencer has accepted.
    pub(crate) fn on_attached(
        &mut self,
        cx: &mut ShardContext,
        conn: &mut ClientConn,
        session: i64,
        params: SessionParams,
    ) {
        self.open_session(conn, session, params);
        cx.sessions.attach(conn);
        // The client's timers start with this response, however long the transaction took. The client
        // may also have given up by now, so the leader does not conclude that it is here.
        cx.sessions.touch(conn, cx.now_ms);
    }

    fn open_session(
        &mut self,
        conn: &mut ClientConn,
        session: i64,
        SessionParams {
            timeout_ms,
            password,
        }: SessionParams,
    ) {
        self.end_attaching(conn);
        conn.phase = ConnPhase::Open;
        let read_only = conn
            .session
            .read_only_field
            .then_some(conn.session.is_read_only());
        response::connect(
            &mut conn.output.frames,
            timeout_ms,
            session,
            &password,
            read_only,
        );
        // Many sessions never write.
        conn.pending.shrink_to_fit();
        conn.session.id = session;
        conn.session.timeout_ms = timeout_ms;
    }

    fn accept_read_only(
        &mut self,
        cx: &mut ShardContext,
        conn: &mut ClientConn,
        request: ConnectParams,
    ) {
        let known = cx.state.session(request.session);
        let is_unknown = request.session != 0 && known.is_none();
        // Another server may have the zxid or know the session.
        if (request.last_zxid_seen > cx.applied && !falconer_wire::mutant!(ReadOnlyGoesBack))
            || (is_unknown && !cx.config.local_sessions)
        {
            return cx.close(conn);
        }
        conn.session.read_only_field = true;
        cx.sessions.add_read_only(conn, cx.now_ms);
        let (session, password) = match known {
            Some(known) if !same_secret(&known.password, &request.password) => {
                return cx.send_session_expired(conn);
            }
            Some(known) => (request.session, known.password),
            None if is_unknown => return self.attach(cx, conn, request),
            None => (temporary_session(cx.config.server, conn), conn.entropy),
        };
        self.open_session(
            conn,
            session,
            SessionParams {
                timeout_ms: request.timeout_ms,
                password,
            },
        );
    }
}

impl ShardContext {
    /// Returns whether the quorum is lost, and no session can be opened without it.
    fn needs_quorum_for_handshakes(&self) -> bool {
        self.quorum_lost && !self.config.local_sessions
    }

    pub(crate) fn close_at_session_limit(&mut self, conn: &mut ClientConn, limit: impl Display) {
        self.close_at_limit(
            conn,
            ClientLimit::Sessions,
            format_args!("session limit of {limit} reached"),
        );
    }

    /// Tells the client that its session has expired, and closes the connection.
    pub(crate) fn send_session_expired(&mut self, conn: &mut ClientConn) {
        response::connect(
            &mut conn.output.frames,
            0,
            0,
            &[0; 16],
            conn.session.read_only_field.then_some(false),
        );
        self.close(conn);
    }
}

impl Shard {
    /// Resumes handshakes whose zxid has been applied, if there is a quorum. Closes those that timed
    /// out without a response, so that the client tries another server.
    pub(crate) fn unpark_handshakes(&mut self) {
        for (zxid, id) in self.handshakes.take_parked() {
            self.with_conn(id, |shard, conn| {
                let ConnPhase::Parked { until_ms, request } = conn.phase else {
                    return;
                };
                let is_ahead = zxid > shard.cx.state.applied();
                if !is_ahead && !shard.cx.needs_quorum_for_handshakes() {
                    return shard.handshakes.attach(&mut shard.cx, conn, request);
                }
                if shard.cx.now_ms < until_ms {
                    return shard.handshakes.park(id, zxid);
                }

                // The other servers may well have moved on without one that is cut off.
                if !shard.cx.quorum_lost {
                    tracing::info!(address = %conn.peer, %zxid, "closing connection: client saw a newer zxid");
                    shard.cx.metrics.on_future_client(zxid, shard.cx.now_ms);
                }
                shard.cx.close(conn);
            });
        }
    }

    /// Closes the connections whose handshake waits in the pipeline for a quorum or a lease that is
    /// lost.
    pub(crate) fn close_overdue_handshakes(&mut self) {
        for id in self.handshakes.overdue(self.cx.now_ms) {
            self.with_conn(id, |shard, conn| {
                // An unknown session may be a global one, which another server can serve.
                if shard.cx.quorum_lost || conn.lease == LeaseVerdict::Withhold {
                    shard.cx.close(conn);
                }
            });
        }
    }

    /// Returns whether the server has a leader with a quorum, as far as this shard knows.
    pub fn is_writable(&self) -> bool {
        self.cx.is_writable()
    }

    /// Without a quorum, no session in the pipeline can be created, so clients that accept a
    /// read-only one get it instead. A session that is created after all has no connection and
    /// expires.
    pub(crate) fn on_quorum_change(&mut self, is_lost: bool) {
        self.cx.quorum_lost = is_lost;
        if self.cx.is_writable() {
            self.close_where(|conn| conn.session.is_read_only());
            self.unpark_handshakes();
        }
        let is_stuck = |conn: &&ClientConn| {
            is_lost
                && conn.session.accepts_read_only
                && conn.phase == ConnPhase::Attaching
                && conn.session.id() == 0
        };
        for id in self
            .cx
            .conns
            .iter()
            .filter(is_stuck)
            .map(|conn| conn.id)
            .collect::<Vec<_>>()
        {
            self.with_conn(id, |shard, conn| {
                conn.pending.clear();
                shard.cx.scheduler.orphan_writes(conn, shard.cx.now_ms);
                shard.cx.sessions.add_read_only(conn, shard.cx.now_ms);
                let params = SessionParams {
                    timeout_ms: conn.session.timeout_ms(),
                    password: conn.entropy,
                };
                let session = temporary_session(shard.cx.config.server, conn);
                shard.handshakes.open_session(conn, session, params);
                shard.run(conn);
            });
        }
    }
}

/// Returns the id of a read-only session. No transaction generates it before epoch 0xff0000.
fn temporary_session(server: u16, conn: &ClientConn) -> i64 {
    let random = u64::from_le_bytes(conn.entropy[..8].try_into().expect("eight bytes"));
    i64::from(server & 0x7f) << 56 | 0xff << 48 | (random >> 16) as i64
}
