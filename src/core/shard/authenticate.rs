//! Auth packet handling. Super user password attempts are throttled to one per second and address. `auth` verifies the credentials.

use super::Shard;
use super::conn::ClientConn;
use super::notices::ClientLimit;
use super::shares::WaitReason;
use crate::acl;
use falconer_wire::code::Code;
use falconer_wire::request::{Request, opcode};
use falconer_wire::response;
use falconer_wire::zxid::Zxid;

impl Shard {
    /// Handles an auth packet. The response is sent at once, ahead of pending requests (T16).
    pub(super) fn authenticate(&mut self, conn: &mut ClientConn, xid: i32, body: &[u8]) -> Result<(), WaitReason> {
        let Ok(Request::Auth { scheme, credentials }) = Request::decode(opcode::AUTH, body) else {
            self.log_limit(ClientLimit::Identities, conn.peer, || "closing connection: malformed auth packet".into());
            self.close(conn);
            return Ok(());
        };
        // This scheme checks the ensemble's name and adds no identity. An error is fatal to the client, so a mismatch closes the connection
        // without a response and the client tries another server.
        if scheme == "ensemble" && !self.config.auth.schemes.ensembles.is_empty() {
            let (name, counts) = (credentials.unwrap_or_default(), &mut self.stats.ensemble_auth);
            if self.config.auth.schemes.is_ensemble(name) {
                if name.is_empty() {
                    counts.skip += 1;
                } else {
                    counts.success += 1;
                }
                response::reply(&mut conn.output, xid, Zxid::ZERO, Code::OK);
            } else {
                counts.fail += 1;
                if let Some(audit) = &mut self.audit {
                    audit.refuses(conn, "addAuth", None);
                }
                self.log_limit(ClientLimit::Identities, conn.peer, || "closing connection: ensemble name does not match".into());
                self.close(conn);
            }
            return Ok(());
        }
        let claims_super = scheme == "digest" && acl::claims_super(&self.config.auth, credentials.unwrap_or_default());
        if claims_super {
            self.check_login_throttle(conn)?;
        }
        // The `ip` scheme ignores credentials; all other schemes require them.
        let credentials = credentials.or((scheme == "ip").then_some(&[]));
        let address = conn.peer.ip().to_canonical();
        let shown = credentials.and_then(|credentials| acl::authenticate(&self.config.auth, &scheme, credentials, address));
        let added = shown.ok_or(None).and_then(|shown| self.add_identities(conn, shown).map_err(Some));
        if let Err(too_long) = added {
            self.stats.auth_failures += 1;
            if let Some(audit) = &mut self.audit {
                audit.refuses(conn, "addAuth", None);
            }
            let most = self.config.bounds.identities_bytes_max;
            let why = too_long.map_or(String::new(), |bytes| format!(": identities take {bytes} bytes, limit is {most}"));
            self.log_limit(ClientLimit::Identities, conn.peer, || format!("closing connection: authentication failed{why}"));
            response::reply(&mut conn.output, xid, Zxid::ZERO, Code::AUTH_FAILED);
            self.close(conn);
            return Ok(());
        }
        if claims_super && !conn.ids.is_super() {
            self.on_failed_super_login(conn);
        }
        response::reply(&mut conn.output, xid, Zxid::ZERO, Code::OK);
        Ok(())
    }

    /// Checks whether the connection's address may attempt a super user login now.
    pub(super) fn check_login_throttle(&self, conn: &ClientConn) -> Result<(), WaitReason> {
        self.login_throttle.wait_until_ms(conn.peer.ip(), self.now_ms).map_or(Ok(()), |until_ms| Err(WaitReason::Until(until_ms)))
    }

    /// Records a failed super user login.
    pub(super) fn on_failed_super_login(&mut self, conn: &ClientConn) {
        self.stats.auth_failures += 1;
        self.login_throttle.wrong(conn.peer.ip(), self.now_ms);
        self.log_limit(ClientLimit::LoginFailures, conn.peer, || "wrong password for the super user".into());
    }
}
