//! Client authentication by certificate and SASL, and enforcement of required authentication. `sasl` and `schemes` verify the credentials.

use super::conn::{ClientConn, ConnPhase, KerberosTokenState, SaslState};
use super::notices::ClientLimit;
use super::shares::WaitReason;
use super::{Shard, ShardAction, split_header};
use crate::conn_id::ConnId;
use crate::cost;
use falconer_auth::kerberos::{FIRST_BYTE, KerberosStep};
use falconer_auth::sasl::DigestChallenge;
use falconer_wire::code::Code;
use falconer_wire::jute::{self, JuteReader};
use falconer_wire::limits::{KERBEROS_TOKENS_MAX, SASL_TOKEN_BYTES_MAX};
use falconer_wire::record::AuthId;
use falconer_wire::request::opcode;
use falconer_wire::response;
use falconer_wire::zxid::Zxid;
use std::rc::Rc;

/// Retry delay when too many Kerberos tokens are being verified.
const TOKEN_RETRY_MS: u64 = 2;

impl Shard {
    /// Handles an auth packet or a SASL token.
    pub(super) fn identify(&mut self, conn: &mut ClientConn, frame: &[u8]) -> Result<(), WaitReason> {
        let Some((xid, op, body)) = split_header(frame) else { unreachable!("header was already parsed") };
        if !self.may_serve(conn, frame) {
            return Err(WaitReason::Iteration);
        }
        if op == opcode::AUTH { self.authenticate(conn, xid, body) } else { self.sasl(conn, xid, body) }?;
        self.sample(conn, &conn.ids, frame, 0, 0, self.now_us);
        Ok(())
    }

    /// Adds the identities for a client certificate with this name. Call before the connection's first request.
    pub fn certified(&mut self, id: ConnId, name: String) {
        self.identified(id, self.config.auth.schemes.of_certificate(name));
    }

    /// Adds verified identities. Call before the connection's first request.
    pub fn identified(&mut self, id: ConnId, added: Vec<AuthId>) {
        self.with_conn(id, |replica, conn| {
            if replica.add_identities(conn, added).is_err() {
                replica.stats.auth_failures += 1;
                replica.log_limit(ClientLimit::Identities, conn.peer, || "closing connection: client identity is too long".into());
                replica.close(conn);
            }
        });
    }

    /// Adds identities to the connection. If they would exceed its limit, changes nothing and returns their total size as the error.
    pub(super) fn add_identities(&mut self, conn: &mut ClientConn, added: Vec<AuthId>) -> Result<(), usize> {
        let ids = conn.ids.with(added);
        let bytes = ids.encoded().len();
        self.charge(conn, bytes as u64 * cost::IDENTITIES_BYTE);
        if bytes > self.config.bounds.identities_bytes_max {
            return Err(bytes);
        }
        (conn.ids, conn.ids_told) = (Rc::new(ids), None);
        Ok(())
    }

    /// Returns whether the connection has the required authentication. If not, sends an error and closes it.
    pub(super) fn is_authenticated(&mut self, conn: &mut ClientConn, xid: i32) -> bool {
        let enough = self.config.auth.schemes.are_enough(&conn.ids);
        if !enough {
            if let Some(audit) = &mut self.audit {
                audit.refuses(conn, "requestWithoutAuthentication", None);
            }
            self.stats.auth_failures += 1;
            let required = self.config.auth.schemes.required.join(" or ");
            self.log_limit(ClientLimit::Identities, conn.peer, || format!("closing connection: authentication by {required} is required"));
            response::reply(&mut conn.output, xid, Zxid::ZERO, Code::SESSION_CLOSED_REQUIRE_AUTH);
            self.close(conn);
        }
        enough
    }

    /// Handles one SASL step. As for an auth packet, the response is sent at once, ahead of pending requests.
    pub(super) fn sasl(&mut self, conn: &mut ClientConn, xid: i32, body: &[u8]) -> Result<(), WaitReason> {
        let Ok(token) = JuteReader::new(body).buffer() else {
            self.close(conn);
            return Ok(());
        };
        let token = token.unwrap_or_default();
        let (has_users, kerberos) = (!self.config.auth.schemes.users.0.is_empty(), self.config.auth.schemes.kerberos);
        if !has_users && !kerberos {
            send_sasl_response(conn, xid, Code::OK, None);
            return Ok(());
        }
        let has_begun = matches!(conn.login.as_deref(), Some(SaslState::Kerberos(_)));
        if kerberos && (has_begun || token.first() == Some(&FIRST_BYTE)) {
            return self.request_kerberos_step(conn, xid, token);
        }
        if !has_users {
            self.refuse_sasl(conn, xid, "the client did not use Kerberos");
            return Ok(());
        }
        if token.is_empty() {
            let challenge = DigestChallenge::new(&nonce(conn));
            send_sasl_response(conn, xid, Code::OK, Some(&challenge.token()));
            conn.login = Some(Box::new(SaslState::Challenged(challenge)));
            return Ok(());
        }
        let claims_super = self.config.auth.schemes.claims_super(token);
        if claims_super {
            self.check_login_throttle(conn)?;
        }
        let shown = match conn.login.take().map(|login| *login) {
            Some(SaslState::Challenged(challenge)) => challenge.check(&self.config.auth.schemes.users, token),
            _ => None,
        };
        if claims_super && shown.is_none() {
            self.on_failed_super_login(conn);
        }
        let accepted = shown.filter(|(user, _)| self.add_identities(conn, self.config.auth.schemes.of_sasl(user.clone())).is_ok());
        match accepted {
            Some((_, proof)) => send_sasl_response(conn, xid, Code::OK, Some(&proof)),
            None => self.refuse_sasl(conn, xid, "wrong user name or password"),
        }
        Ok(())
    }

    /// Passes the token to the host, because verifying it can block on file I/O.
    fn request_kerberos_step(&mut self, conn: &mut ClientConn, xid: i32, token: &[u8]) -> Result<(), WaitReason> {
        if token.len() > SASL_TOKEN_BYTES_MAX {
            self.refuse_sasl(conn, xid, "token is too long");
            return Ok(());
        }
        if self.tokens_in_flight >= KERBEROS_TOKENS_MAX {
            return Err(WaitReason::Until(self.now_ms + TOKEN_RETRY_MS));
        }
        self.tokens_in_flight += 1;
        conn.login = Some(Box::new(SaslState::Kerberos(KerberosTokenState::Asked { xid, bytes: Some(token.to_vec()) })));
        self.actions.push_back(ShardAction::Kerberos(conn.id));
        Ok(())
    }

    /// Takes the token to verify. Call once for every [`ShardAction::Kerberos`], even if the connection has since closed.
    pub fn kerberos_token(&mut self, id: ConnId) -> Vec<u8> {
        match self.conn_mut(id).and_then(|conn| conn.login.as_deref_mut()) {
            Some(SaslState::Kerberos(KerberosTokenState::Asked { bytes, .. })) => bytes.take().unwrap_or_default(),
            _ => Vec::new(),
        }
    }

    /// Handles the result of verifying a token. Returns whether the exchange continues.
    pub fn kerberos_step(&mut self, id: ConnId, step: KerberosStep) -> bool {
        self.tokens_in_flight -= 1;
        let mut goes_on = false;
        self.with_conn(id, |replica, conn| {
            let Some(SaslState::Kerberos(KerberosTokenState::Asked { xid, .. })) = conn.login.take().map(|login| *login) else { return };
            if conn.phase == ConnPhase::Closing {
                return;
            }
            match step {
                KerberosStep::Say(token) => {
                    send_sasl_response(conn, xid, Code::OK, Some(&token));
                    conn.login = Some(Box::new(SaslState::Kerberos(KerberosTokenState::Expected)));
                    goes_on = true;
                }
                KerberosStep::Known(user) => match replica.add_identities(conn, replica.config.auth.schemes.of_sasl(user)) {
                    Ok(()) => send_sasl_response(conn, xid, Code::OK, None),
                    Err(_) => replica.refuse_sasl(conn, xid, "principal name is too long"),
                },
                KerberosStep::Refused(why) => replica.refuse_sasl(conn, xid, &why),
            }
            replica.run(conn);
        });
        goes_on
    }

    fn refuse_sasl(&mut self, conn: &mut ClientConn, xid: i32, why: &str) {
        let schemes = &self.config.auth.schemes;
        let (required, keep) = (schemes.requires_sasl(), schemes.keep_failed);
        self.stats.auth_failures += 1;
        if let Some(audit) = &mut self.audit {
            audit.refuses(conn, "sasl", None);
        }
        self.log_limit(ClientLimit::Identities, conn.peer, || format!("SASL authentication failed: {why}"));
        if keep && !required {
            return send_sasl_response(conn, xid, Code::OK, None);
        }
        send_sasl_response(conn, xid, if required { Code::SESSION_CLOSED_REQUIRE_AUTH } else { Code::AUTH_FAILED }, None);
        self.close(conn);
    }
}

/// Returns an unpredictable nonce that is unique to this request and connection.
fn nonce(conn: &ClientConn) -> [u8; 24] {
    let material = [conn.entropy.as_slice(), &conn.figures.received.to_le_bytes()].concat();
    let derived = blake3::derive_key("falconer 2026-12 nonce of SASL", &material);
    *derived.first_chunk().expect("a 32-byte key has a 24-byte prefix")
}

fn send_sasl_response(conn: &mut ClientConn, xid: i32, err: Code, token: Option<&[u8]>) {
    let mark = response::begin_reply(&mut conn.output, xid, Zxid::ZERO, err);
    jute::write_buffer(&mut conn.output, token);
    response::end_frame(&mut conn.output, mark);
}
