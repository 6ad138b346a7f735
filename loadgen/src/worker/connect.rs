//! A worker's connection management: opening in small groups, resuming on the next server, dropping
//! all at once, and replacing closed sessions.
//!
//! Every connection loss is either counted or ends the run.

use super::{Worker, WorkerSettings};
use crate::clock::now_ns;
use crate::connection::WorkerConnection;
use crate::failure::{DisconnectCause, WorkerError};
use crate::operation::Session;
use crate::workload::Workload;
use falconer_client::{Password, SessionError};
use mio::Token;

/// Maximum concurrent handshakes at startup, because servers have short accept queues.
const OPENING_MAX: usize = 32;

impl WorkerSettings {
    fn new_session<T>(&self, now_ns: u64) -> Session<T> {
        let mut session = self.security.new_session(self.timeout_ms, now_ns);
        session.verify_zxids();
        if let Some(Password(credentials)) = &self.auth {
            session.add_credentials("digest", credentials);
        }
        session
    }
}

impl<W: Workload> Worker<W> {
    /// Starts more connections, up to `OPENING_MAX` at a time, and retries lost ones.
    pub(super) fn open_more(&mut self) -> Result<(), WorkerError> {
        while self.links.len() < self.settings.connections
            && self.links.len() - self.open < OPENING_MAX
        {
            let index = self.links.len();
            let server = (self.number(index) / self.settings.connections_per_server) as usize
                % self.settings.servers.len();
            let session = self.settings.new_session(now_ns());
            self.links
                .push(WorkerConnection::new(server, session, now_ns()));
            self.connect(index)?;
        }
        if self.open < self.links.len() && self.settings.reconnect {
            let now_ns = now_ns();
            for index in 0..self.links.len() {
                if self.links[index].retry_ns <= now_ns {
                    self.connect(index)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn connect(&mut self, index: usize) -> Result<(), WorkerError> {
        let number = self.number(index);
        let link = &mut self.links[index];
        let server = &self.settings.servers[link.server];
        let security = &self.settings.security;
        match link.connect(server, security, number, self.poll.registry(), Token(index)) {
            Ok(()) => Ok(()),
            Err(cause) => self.on_disconnect(index, cause),
        }
    }

    /// Handles a lost connection: schedules a reconnect to the next server, or fails the worker.
    pub(super) fn on_disconnect(
        &mut self,
        index: usize,
        cause: DisconnectCause,
    ) -> Result<(), WorkerError> {
        if !self.settings.reconnect || !cause.is_lost_connection() {
            return Err(self.error(index, cause));
        }
        let link = &mut self.links[index];
        for (context, _) in link.session.take_unanswered() {
            self.workload.lost(index, context);
            self.meter.tally.unanswered += 1;
        }
        // A failed attempt to reconnect is not another loss.
        if link.session.is_open() {
            self.open -= 1;
            self.meter.tally.disconnects += 1;
        }
        let expired = matches!(cause, DisconnectCause::Session(SessionError::Expired));
        if expired {
            self.meter.tally.expiries += 1;
            self.workload.expired(index);
        }
        let session = if expired {
            self.settings.new_session(now_ns())
        } else {
            link.session.successor(now_ns())
        };
        link.schedule_reconnect(session, self.settings.servers.len(), now_ns());
        Ok(())
    }

    /// Drops every connection at once and resumes the sessions, as after a proxy restart.
    pub(super) fn drop_all(&mut self) -> Result<(), WorkerError> {
        for index in 0..self.links.len() {
            if self.links[index].session.is_open() {
                let unanswered = self.links[index].session.outstanding();
                self.on_disconnect(index, SessionError::ClosedByServer { unanswered }.into())?;
                self.links[index].retry_ns = 0;
            }
        }
        Ok(())
    }

    /// Replaces a closed session with a new one, for a storm or a replay.
    pub(super) fn reopen(&mut self, index: usize, now_ns: u64) -> Result<(), WorkerError> {
        self.open -= 1;
        let session = self.settings.new_session(now_ns);
        self.links[index].reopen(session, self.settings.schedule.is_some(), now_ns);
        self.connect(index)
    }
}
