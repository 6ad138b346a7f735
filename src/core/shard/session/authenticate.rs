//! Client authentication by auth packet, certificate and SASL. `acl` and `falconer_auth` verify the
//! credentials.
//!
//! Responses are sent at once, ahead of pending requests (T16). Super user password attempts are
//! throttled to one per second and address.

use super::login_throttle::LoginThrottle;
use crate::acl::identities::Identities;
use crate::conn_id::ConnId;
use crate::shard::connection::conn::{
    ClientConn, ConnPhase, KerberosTokenState, SaslState, split_header,
};
use crate::shard::context::ShardContext;
use crate::shard::limits::client_limit::ClientLimit;
use crate::shard::limits::scheduler::WaitReason;
use crate::shard::{Shard, ShardAction};
use crate::{acl, cost};
use falconer_auth::kerberos::{FIRST_BYTE, KerberosStep};
use falconer_auth::sasl::DigestChallenge;
use falconer_wire::code::Code;
use falconer_wire::jute::{self, JuteReader};
use falconer_wire::limits::{KERBEROS_TOKENS_MAX, SASL_TOKEN_BYTES_MAX};
use falconer_wire::record::AuthId;
use falconer_wire::request::{Request, opcode};
use falconer_wire::response;
use falconer_wire::zxid::Zxid;

/// Retry delay when too many Kerberos tokens are being verified.
const TOKEN_RETRY_MS: u64 = 2;

#[derive(Default)]
pub(crate) struct Authenticator {
    login_throttle: LoginThrottle,
    kerberos_tokens_in_flight: usize,
}

impl Authenticator {
    pub(crate) fn tick(&mut self, now_ms: u64) {
        self.login_throttle.tidy(now_ms);
    }

    /// Handles an auth packet or a SASL token.
    pub(crate) fn on_credentials(
        &mut self,
        cx: &mut ShardContext,
        conn: &mut ClientConn,
        frame: &[u8],
    ) -> Result<(), WaitReason> {
        let Some((xid, op, body)) = split_header(frame) else {
            unreachable!("header was already parsed")
        };
        if !cx.may_serve(conn, frame) {
            return Err(WaitReason::Iteration);
        }
        if op == opcode::AUTH {
            self.on_auth_packet(cx, conn, xid, body)
        } else {
            self.on_sasl_token(cx, conn, xid, body)
        }?;
        cx.metrics.sample(conn, frame, 0);
        Ok(())
    }

    fn on_auth_packet(
        &mut self,
        cx: &mut ShardContext,
        conn: &mut ClientConn,
        xid: i32,
        body: &[u8],
    ) -> Result<(), WaitReason> {
        let Ok(Request::Auth {
            scheme,
            credentials,
        }) = Request::decode(opcode::AUTH, body)
        else {
            cx.close_at_limit(conn, ClientLimit::AuthPacket, "malformed auth packet");
            return Ok(());
        };
        if scheme == "ensemble" {
            cx.check_ensemble_name(conn, xid, credentials.unwrap_or_default());
            return Ok(());
        }
        // The TLS handshake has already added this identity.
        if scheme == "x509" && conn.ids.have("x509") {
            response::reply(&mut conn.output.frames, xid, Zxid::ZERO, Code::OK);
            return Ok(());
        }
        cx.check_memory_for_identities(conn, credentials.unwrap_or_default().len())?;

        let claims_super = scheme == "digest"
            && acl::claims_super(&cx.config.auth, credentials.unwrap_or_default());
        if claims_super {
            self.check_login_throttle(cx, conn)?;
        }
        // The `ip` scheme ignores credentials; all other schemes require them.
        let credentials = credentials.or((scheme == "ip").then_some(&[]));
        let address = conn.peer.ip().to_canonical();
        let verified = credentials.and_then(|credentials| {
            acl::authenticate(&cx.config.auth, &scheme, credentials, address)
        });
        if let Err(too_long) = verified
            .ok_or(None)
            .and_then(|ids| cx.add_identities(conn, ids).map_err(Some))
        {
            cx.audit.on_denied(conn, "addAuth");
            response::reply(&mut conn.output.frames, xid, Zxid::ZERO, Code::AUTH_FAILED);
            let limit = cx.config.bounds.identities_bytes_max;
            let detail = too_long.map_or(String::new(), |bytes| {
                format!(": identities take {bytes} bytes, limit is {limit}")
            });
            cx.close_at_limit(
                conn,
                ClientLimit::Authentication,
                format_args!("authentication failed{detail}"),
            );
            return Ok(());
        }
        if claims_super && !conn.ids.is_super() {
            self.on_failed_super_login(cx, conn);
        }
        response::reply(&mut conn.output.frames, xid, Zxid::ZERO, Code::OK);
        Ok(())
    }

    /// Checks whether the connection's address may attempt a super user login now.
    fn check_login_throttle(&self, cx: &ShardContext, conn: &ClientConn) -> Result<(), WaitReason> {
        self.login_throttle
            .wait_until_ms(conn.peer.ip(), cx.now_ms)
            .map_or(Ok(()), |until_ms| Err(WaitReason::Until(until_ms)))
    }

    fn on_failed_super_login(&mut self, cx: &mut ShardContext, conn: &ClientConn) {
        self.login_throttle.wrong(conn.peer.ip(), cx.now_ms);
        cx.metrics
            .on_limit(ClientLimit::LoginFailures, conn.peer, || {
                "wrong password for the super user".into()
            });
    }

    fn on_sasl_token(
        &mut self,
        cx: &mut ShardContext,
        conn: &mut ClientConn,
        xid: i32,
        body: &[u8],
    ) -> Result<(), WaitReason> {
        let Ok(token) = JuteReader::new(body).buffer() else {
            cx.close(conn);
            return Ok(());
        };
        let token = token.unwrap_or_default();
        let has_users = !cx.config.auth.schemes.users.0.is_empty();
        let kerberos = cx.config.auth.schemes.kerberos;
        if !has_users && !kerberos {
            send_sasl_response(conn, xid, Code::OK, None);
            return Ok(());
        }
        let has_begun = matches!(conn.login.as_deref(), Some(SaslState::Kerberos(_)));
        if kerberos && (has_begun || token.first() == Some(&FIRST_BYTE)) {
            return self.request_kerberos_step(cx, conn, xid, token);
        }
        if !has_users {
            cx.reject_sasl(conn, xid, "the client did not use Kerberos");
            return Ok(());
        }
        if token.is_empty() {
            let challenge = DigestChallenge::new(&nonce(conn));
            send_sasl_response(conn, xid, Code::OK, Some(&challenge.token()));
            conn.login = Some(Box::new(SaslState::Challenged(challenge)));
            return Ok(());
        }
        let claims_super = cx.config.auth.schemes.claims_super(token);
        if claims_super {
            self.check_login_throttle(cx, conn)?;
        }
        let verified = match conn.login.take().map(|login| *login) {
            Some(SaslState::Challenged(challenge)) => {
                challenge.check(&cx.config.auth.schemes.users, token)
            }
            _ => None,
        };
        if claims_super && verified.is_none() {
            self.on_failed_super_login(cx, conn);
        }
        let accepted = verified.filter(|(user, _)| {
            cx.add_identities(conn, cx.config.auth.schemes.of_sasl(user.clone()))
                .is_ok()
        });
        match accepted {
            Some((_, proof)) => send_sasl_response(conn, xid, Code::OK, Some(&proof)),
            None => cx.reject_sasl(conn, xid, "wrong user name or password"),
        }
        Ok(())
    }

    /// Passes the token to the host, because verifying it can block on file I/O.
    fn request_kerberos_step(
        &mut self,
        cx: &mut ShardContext,
        conn: &mut ClientConn,
        xid: i32,
        token: &[u8],
    ) -> Result<(), WaitReason> {
        if token.len() > SASL_TOKEN_BYTES_MAX {
            cx.reject_sasl(conn, xid, "token is too long");
            return Ok(());
        }
        if self.kerberos_tokens_in_flight >= KERBEROS_TOKENS_MAX {
            return Err(WaitReason::Until(cx.now_ms + TOKEN_RETRY_MS));
        }
        self.kerberos_tokens_in_flight += 1;
        conn.login = Some(Box::new(SaslState::Kerberos(KerberosTokenState::Asked {
            xid,
            bytes: Some(token.to_vec()),
        })));
        cx.actions.push(ShardAction::Kerberos(conn.id));
        Ok(())
    }
}

impl ShardContext {
    /// Adds identities to the connection. If they would exceed its limit, changes nothing and
    /// returns their total size as the error.
    fn add_identities(&mut self, conn: &mut ClientConn, added: Vec<AuthId>) -> Result<(), usize> {
        let ids = conn.ids.with(added);
        let bytes = ids.encoded().len();
        self.scheduler
            .charge(conn, bytes as u64 * cost::IDENTITIES_BYTE);
        if bytes > self.config.bounds.identities_bytes_max {
            return Err(bytes);
        }
        conn.set_identities(ids);
        conn.ids_generation = None;
        self.sessions.count_identities(conn);
        Ok(())
    }

    /// Rejects a request of a connection that lacks the required authentication.
    pub(crate) fn reject_unauthenticated(&mut self, conn: &mut ClientConn, xid: i32) {
        self.audit.on_denied(conn, "requestWithoutAuthentication");
        response::reply(
            &mut conn.output.frames,
            xid,
            Zxid::ZERO,
            Code::SESSION_CLOSED_REQUIRE_AUTH,
        );
        let required = self.config.auth.schemes.required.join(" or ");
        self.close_at_limit(
            conn,
            ClientLimit::Authentication,
            format_args!("authentication by {required} is required"),
        );
    }

    /// Handles the `ensemble` scheme, which adds no identity. An error is fatal to the client, so a
    /// mismatch closes the connection without a response and the client tries another server.
    fn check_ensemble_name(&mut self, conn: &mut ClientConn, xid: i32, name: &[u8]) {
        let schemes = &self.config.auth.schemes;
        let counters = &mut self.metrics.stats.counters;
        if name.is_empty() || schemes.ensembles.is_empty() {
            counters.ensemble_auth_skip += 1;
        } else if schemes.is_ensemble(name) {
            counters.ensemble_auth_success += 1;
        } else {
            counters.ensemble_auth_fail += 1;
            self.audit.on_denied(conn, "addAuth");
            return self.close_at_limit(
                conn,
                ClientLimit::AuthPacket,
                "ensemble name does not match",
            );
        }
        response::reply(&mut conn.output.frames, xid, Zxid::ZERO, Code::OK);
    }

    fn reject_sasl(&mut self, conn: &mut ClientConn, xid: i32, reason: &str) {
        let schemes = &self.config.auth.schemes;
        let required = schemes.requires_sasl();
        let keep = schemes.keep_failed;
        self.audit.on_denied(conn, "sasl");
        self.metrics
            .on_limit(ClientLimit::Authentication, conn.peer, || {
                format!("SASL authentication failed: {reason}")
            });
        if keep && !required {
            return send_sasl_response(conn, xid, Code::OK, None);
        }
        send_sasl_response(
            conn,
            xid,
            if required {
                Code::SESSION_CLOSED_REQUIRE_AUTH
            } else {
                Code::AUTH_FAILED
            },
            None,
        );
        self.close(conn);
    }
}

impl Shard {
    /// Adds the identities for a client certificate with this name. Call before the connection's
    /// first request.
    pub fn certified(&mut self, id: ConnId, name: String) {
        self.identified(id, self.cx.config.auth.schemes.of_certificate(name));
    }

    /// Adds verified identities. Call before the connection's first request.
    pub fn identified(&mut self, id: ConnId, added: Vec<AuthId>) {
        self.with_conn(id, |shard, conn| {
            if shard.cx.add_identities(conn, added).is_err() {
                shard.cx.close_at_limit(
                    conn,
                    ClientLimit::Authentication,
                    "client identity is too long",
                );
            }
        });
    }

    /// Removes the `ip` identity. An anonymous HTTP caller may be behind a proxy, so it reads only
    /// what everyone may read.
    pub fn anonymize(&mut self, id: ConnId) {
        self.with_conn(id, |_, conn| {
            conn.set_identities(Identities::new(Vec::new()))
        });
    }

    /// Takes the token to verify. Call once for every [`ShardAction::Kerberos`], even if the
    /// connection has since closed.
    pub fn kerberos_token(&mut self, id: ConnId) -> Vec<u8> {
        match self
            .cx
            .conns
            .get_mut(id)
            .and_then(|conn| conn.login.as_deref_mut())
        {
            Some(SaslState::Kerberos(KerberosTokenState::Asked { bytes, .. })) => {
                bytes.take().unwrap_or_default()
            }
            _ => Vec::new(),
        }
    }

    /// Handles the result of verifying a token. Returns whether the exchange continues.
    pub fn kerberos_step(&mut self, id: ConnId, step: KerberosStep) -> bool {
        self.authenticator.kerberos_tokens_in_flight -= 1;
        let mut continues = false;
        self.with_conn(id, |shard, conn| {
            let Some(SaslState::Kerberos(KerberosTokenState::Asked { xid, .. })) =
                conn.login.take().map(|login| *login)
            else {
                return;
            };
            if conn.phase == ConnPhase::Closing {
                return;
            }
            match step {
                KerberosStep::Say(token) => {
                    send_sasl_response(conn, xid, Code::OK, Some(&token));
                    conn.login = Some(Box::new(SaslState::Kerberos(KerberosTokenState::Expected)));
                    continues = true;
                }
                KerberosStep::Known(user) => match shard
                    .cx
                    .add_identities(conn, shard.cx.config.auth.schemes.of_sasl(user))
                {
                    Ok(()) => send_sasl_response(conn, xid, Code::OK, None),
                    Err(_) => shard
                        .cx
                        .reject_sasl(conn, xid, "principal name is too long"),
                },
                KerberosStep::Refused(reason) => shard.cx.reject_sasl(conn, xid, &reason),
            }
            shard.run(conn);
        });
        continues
    }
}

/// Returns an unpredictable nonce that is unique to this request and connection.
fn nonce(conn: &ClientConn) -> [u8; 24] {
    let material = [conn.entropy.as_slice(), &conn.stats.received.to_le_bytes()].concat();
    let derived = blake3::derive_key("falconer 2026-12 nonce of SASL", &material);
    *derived
        .first_chunk()
        .expect("a 32-byte key has a 24-byte prefix")
}

fn send_sasl_response(conn: &mut ClientConn, xid: i32, err: Code, token: Option<&[u8]>) {
    let mark = response::begin_reply(&mut conn.output.frames, xid, Zxid::ZERO, err);
    jute::write_buffer(&mut conn.output.frames, token);
    response::end_frame(&mut conn.output.frames, mark);
}
