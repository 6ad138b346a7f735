//! Read-only mode: without a leader, the server serves its current data to clients that accept read-only service.
//!
//! A client keeps its session, global or local, if the server knows it; a new client gets a temporary one. When a leader is elected, these
//! clients are disconnected and reconnect with their original session. Writes are rejected, as are clients that have seen a later zxid than
//! this server.

use super::Shard;
use super::conn::{ClientConn, ConnPhase, ConnectParams};
use falconer_auth::digest::same_secret;
use falconer_wire::code::Code;
use falconer_wire::request::opcode;
use falconer_wire::response;

impl Shard {
    pub(super) fn accept_read_only(&mut self, conn: &mut ClientConn, request: &ConnectParams) {
        let known = self.state.session(request.session);
        let is_stranger = request.session != 0 && known.is_none();
        // Another server may know the session.
        if request.last_zxid_seen > self.applied || is_stranger && !self.config.local_sessions {
            return self.close(conn);
        }
        let timeout_ms = request.timeout_ms.clamp(self.config.session_timeout_ms_min, self.config.session_timeout_ms_max);
        (conn.read_only_field, conn.timeout_ms) = (true, timeout_ms);
        conn.reader_heard_ms = Some(self.now_ms);
        self.read_only_conns.push(conn.id);
        if is_stranger {
            return self.attach(conn, ConnectParams { timeout_ms, ..*request });
        }
        let password = match known {
            Some(known) if !same_secret(&known.password, &request.password) => return self.refuse_session(conn),
            Some(known) => known.password,
            None => conn.entropy,
        };
        conn.session = if known.is_some() { request.session } else { self.reader_session(conn) };
        response::connect(&mut conn.output, conn.timeout_ms, conn.session, &password, Some(true));
        conn.phase = ConnPhase::Open;
    }

    /// Returns a temporary session id, which no transaction generates before epoch 0xff0000.
    fn reader_session(&self, conn: &ClientConn) -> i64 {
        let random = u64::from_le_bytes(conn.entropy[..8].try_into().expect("eight bytes"));
        i64::from(self.config.server & 0x7f) << 56 | 0xff << 48 | (random >> 16) as i64
    }

    pub(super) fn refuse_write(&mut self, conn: &mut ClientConn, xid: i32, op: i32) {
        let closes = op == opcode::CLOSE_SESSION;
        response::reply(&mut conn.output, xid, self.applied, if closes { Code::OK } else { Code::NOT_READ_ONLY });
        if closes {
            self.close(conn);
        }
    }

    /// Closes read-only connections that have been idle for their timeout. No leader tracks their sessions.
    pub(super) fn expire_readers(&mut self) {
        let now_ms = self.now_ms;
        for id in std::mem::take(&mut self.read_only_conns) {
            self.with_conn(id, |replica, conn| {
                let Some(heard_ms) = conn.reader_heard_ms.filter(|_| conn.phase != ConnPhase::Closing) else { return };
                match now_ms > heard_ms + conn.timeout_ms as u64 {
                    true => replica.close(conn),
                    false => replica.read_only_conns.push(conn.id),
                }
            });
        }
    }
}
