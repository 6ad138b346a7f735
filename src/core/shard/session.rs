//! Session handshakes on a shard: new, resumed and moved sessions, clients that are ahead of this server, and periodic activity reports.
//! The sequencer decides when sessions expire.

use super::Shard;
use super::conn::{ClientConn, ConnPhase, ConnectParams};
use super::notices::ClientLimit;
use crate::conn_id::ConnId;
use crate::cost;
use crate::handoff::message::{SessionParams, ToSequencer, op};
use crate::id_map::IdMap;
use falconer_auth::digest::same_secret;
use falconer_wire::response;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Live sessions that attached through this shard, by client address. Entries outlive their connections, so that a client cannot evade the
/// limit by disconnecting.
#[derive(Default)]
pub(super) struct SessionsPerAddress {
    addresses: IdMap<i64, IpAddr>,
    counts: BTreeMap<IpAddr, usize>,
}

impl SessionsPerAddress {
    fn sessions_of(&self, address: IpAddr) -> usize {
        self.counts.get(&address.to_canonical()).copied().unwrap_or(0)
    }

    fn add(&mut self, session: i64, address: IpAddr) {
        self.remove(session);
        let address = address.to_canonical();
        self.addresses.insert(session, address);
        *self.counts.entry(address).or_default() += 1;
    }

    /// Removes a session that has ended.
    pub fn remove(&mut self, session: i64) {
        let Some(address) = self.addresses.remove(&session) else { return };
        let count = self.counts.get_mut(&address).expect("every session is counted");
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&address);
        }
    }
}

/// Maximum handshakes per shard in the pipeline. Established sessions queue behind these and those of all other shards and servers.
const ATTACHING_MAX: usize = 64;
/// New sessions wait while more than this many are being resumed, because the timeouts of those are running.
const RESUMING_MANY: usize = 32;

impl Shard {
    /// Returns whether a handshake may be submitted now.
    pub(super) fn may_attach(&self, is_new: bool) -> bool {
        self.attaching < ATTACHING_MAX && !(is_new && self.resuming > RESUMING_MANY)
    }

    fn begin_attaching(&mut self, conn: &mut ClientConn, session: i64) {
        (conn.phase, conn.session) = (ConnPhase::Attaching, session);
        self.attaching += 1;
        self.resuming += usize::from(session != 0);
    }

    /// Updates the counts when a handshake ends, successfully or not.
    pub(super) fn end_attaching(&mut self, conn: &ClientConn) {
        if conn.phase == ConnPhase::Attaching {
            self.attaching -= 1;
            self.resuming -= usize::from(conn.session != 0);
        }
    }

    pub(super) fn connect(&mut self, conn: &mut ClientConn, mut request: ConnectParams) {
        let (min, max) = (self.config.session_timeout_ms_min, self.config.session_timeout_ms_max);
        request.timeout_ms = request.timeout_ms.clamp(min, max);
        if request.last_zxid_seen > self.state.applied() {
            let wait_ms = (request.timeout_ms as u64 / 3).min(1000);
            conn.phase = ConnPhase::Parked { until_ms: self.now_ms + wait_ms, request };
            return self.parked.push((request.last_zxid_seen, conn.id));
        }
        self.attach(conn, request);
    }

    pub(super) fn attach(&mut self, conn: &mut ClientConn, request: ConnectParams) {
        self.begin_attaching(conn, request.session);
        conn.timeout_ms = request.timeout_ms;
        conn.read_only_field = request.read_only_field;
        let timeout_ms = request.timeout_ms;
        if request.session == 0 {
            let (all, own) = (self.config.bounds.sessions_max, self.config.bounds.sessions_per_address_max);
            let from_address = self.sessions_per_address.sessions_of(conn.peer.ip());
            if own > 0 && from_address >= own {
                return self.refuse_another_session(conn, &format!("{own} per address"));
            }
            if all > 0 && self.state.session_count() >= all {
                return self.refuse_another_session(conn, &all.to_string());
            }
            let terms = SessionParams { timeout_ms, password: conn.entropy };
            return self.submit(conn, 0, op::CREATE_SESSION, &terms.encode(), &[], cost::WRITE);
        }
        // The leader may already know a session that this server does not.
        let known = self.state.session(request.session).map(|s| same_secret(&s.password, &request.password));
        if !known.unwrap_or(!self.config.alone) {
            return self.refuse_session(conn);
        }
        let terms = SessionParams { timeout_ms, password: request.password };
        self.submit(conn, 0, op::ATTACH_SESSION, &terms.encode(), &[], cost::WRITE);
    }

    pub(super) fn refuse_another_session(&mut self, conn: &mut ClientConn, limit: &str) {
        self.stats.sessions_refused += 1;
        self.log_limit(ClientLimit::Sessions, conn.peer, || format!("closing connection: session limit of {limit} reached"));
        self.close(conn);
    }

    /// Tells the client that its session has expired, and closes the connection.
    pub(super) fn refuse_session(&mut self, conn: &mut ClientConn) {
        let read_only = conn.read_only_field.then_some(false);
        response::connect(&mut conn.output, 0, 0, &[0; 16], read_only);
        self.close(conn);
    }

    pub(super) fn attached(&mut self, conn: &mut ClientConn, session: i64, terms: SessionParams) {
        let SessionParams { timeout_ms, password } = terms;
        self.end_attaching(conn);
        let read_only = conn.read_only_field.then_some(conn.reader_heard_ms.is_some());
        response::connect(&mut conn.output, timeout_ms, session, &password, read_only);
        // Many sessions never write.
        conn.pending.shrink_to_fit();
        conn.session = session;
        conn.timeout_ms = timeout_ms;
        conn.phase = ConnPhase::Open;
        self.sessions.insert(session, conn.id);
        self.sessions_per_address.add(session, conn.peer.ip());
    }

    /// Periodic work: enforces timeouts and reports session activity to the sequencer.
    pub fn tick(&mut self) {
        let now_ms = self.now_ms;
        while let Some((_, id)) = self.handshaking.pop_front_if(|(deadline_ms, _)| *deadline_ms <= now_ms) {
            self.with_conn(id, |replica, conn| {
                if conn.phase != ConnPhase::Open {
                    replica.stats.sessionless_expired += 1;
                    replica.log_limit(ClientLimit::Handshake, conn.peer, || "closing connection: handshake timed out".into());
                    replica.close(conn);
                }
            });
        }
        self.unpark();
        self.expire_readers();
        self.login_throttle.tidy(now_ms);
        self.bound_queued();
        self.touch_waiting();
        for id in std::mem::take(&mut self.touched) {
            let Some(conn) = self.conn_mut(id) else { continue };
            conn.touched = false;
            let session = conn.session;
            ToSequencer::Touch { session }.encode(&mut self.submits);
        }
        ToSequencer::Report { at_ms: now_ms }.encode(&mut self.submits);
    }

    /// Resumes handshakes whose zxid has been applied. Closes those that timed out without a response, so that the client tries another
    /// server.
    pub(super) fn unpark(&mut self) {
        for (zxid, id) in std::mem::take(&mut self.parked) {
            self.with_conn(id, |replica, conn| {
                let ConnPhase::Parked { until_ms, request } = conn.phase else { return };
                if request.last_zxid_seen <= replica.state.applied() {
                    replica.attach(conn, request);
                } else if until_ms <= replica.now_ms {
                    tracing::info!(address = %conn.peer, zxid = %request.last_zxid_seen, "closing connection: client saw a newer zxid");
                    replica.close(conn);
                } else {
                    replica.parked.push((zxid, conn.id));
                }
            });
        }
    }

    /// Returns the client's IP address.
    pub fn address_of(&mut self, id: ConnId) -> Option<IpAddr> {
        self.conn_mut(id).map(|conn| conn.peer.ip().to_canonical())
    }

    /// Sends the output of a four-letter command and closes the connection.
    pub fn four_letter_answer(&mut self, id: ConnId, text: String) {
        self.with_conn(id, |replica, conn| {
            conn.append(Some(text.into_bytes()));
            replica.stats.sent_besides += 1;
            replica.close(conn);
        });
    }
}
