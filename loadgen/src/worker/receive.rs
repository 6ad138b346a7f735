//! A worker's socket I/O: passes input to the sessions and the workload, and flushes output. The
//! workload verifies the responses.

use super::Worker;
use crate::clock::now_ns;
use crate::failure::WorkerError;
use crate::meter::RunPhase;
use crate::operation::Reply;
use crate::stats::Op;
use crate::workload::{ConnectionHandle, Workload};
use falconer_client::{Incoming, SessionError};
use std::io::ErrorKind;

/// Maximum bytes per read.
pub(super) const READ_BYTES: usize = 256 << 10;

impl<W: Workload> Worker<W> {
    /// Handles a readiness event: reads input, starts new operations and flushes output.
    pub(super) fn on_ready(
        &mut self,
        index: usize,
        readable: bool,
        read_closed: bool,
    ) -> Result<(), WorkerError> {
        if readable {
            // Stop if the socket is replaced; the new one gets its own events.
            let socket = self.links[index].sockets;
            while self.read_once(index)? == READ_BYTES
                || (read_closed && self.links[index].expects_more())
            {
                if self.links[index].sockets != socket {
                    break;
                }
            }
        }
        self.flush(index)
    }

    /// Performs one read and processes its input. Returns the number of bytes read, or 0 if none
    /// were available.
    pub(super) fn read_once(&mut self, index: usize) -> Result<usize, WorkerError> {
        let link = &mut self.links[index];
        let Some(stream) = &mut link.stream else {
            return Ok(0);
        };
        let count = match stream.read_available(&mut self.scratch) {
            Ok(0) => {
                let was_closed = link.session.is_closed();
                if let Err(broken) = link.session.on_end_of_input() {
                    return self.on_disconnect(index, broken.into()).map(|()| 0);
                }
                if !was_closed {
                    self.on_session_closed(index, now_ns())?;
                }
                return Ok(0);
            }
            Ok(count) => count,
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                return Ok(0);
            }
            Err(_) if link.session.is_closed() => return Ok(0),
            Err(error) => return self.on_disconnect(index, error.into()).map(|()| 0),
        };
        let now_ns = now_ns();
        match self.on_input(index, count, now_ns) {
            Ok(()) => {}
            Err(broken) => return self.on_disconnect(index, broken.into()).map(|()| 0),
        }
        self.finished |= self.meter.is_full();
        let is_closed = std::mem::take(&mut self.links[index].just_closed);
        if is_closed && self.on_session_closed(index, now_ns)? {
            return Ok(0);
        }
        self.after_replies(index, now_ns);
        Ok(count)
    }

    /// Returns whether the link has been reopened with a new session.
    fn on_session_closed(&mut self, index: usize, now_ns: u64) -> Result<bool, WorkerError> {
        let reopens = self.settings.storm && self.run_phase != RunPhase::Drain && !self.finished;
        if reopens {
            self.reopen(index, now_ns)?;
        } else {
            self.closed += 1;
        }
        Ok(reopens)
    }

    /// Passes the input to the session, and its messages to the workload.
    pub(super) fn on_input(
        &mut self,
        index: usize,
        count: usize,
        now_ns: u64,
    ) -> Result<(), SessionError> {
        let link = &mut self.links[index];
        let was_closed = link.session.is_closed();
        let workload = &mut self.workload;
        let meter = &mut self.meter;
        let running = &mut link.running;
        let server = link.server;
        let opening = link.opening;
        let was_open = &mut link.was_open;
        let mut opened = 0;
        let result = link
            .session
            .receive(&self.scratch[..count], |session, incoming| {
                let mut handle = ConnectionHandle {
                    index,
                    server,
                    now_ns,
                    session,
                    meter: &mut *meter,
                    running: &mut *running,
                };
                match incoming {
                    Incoming::Opened { .. } => {
                        opened += 1;
                        let op = if std::mem::replace(was_open, true) {
                            Op::Reattach
                        } else {
                            Op::Connect
                        };
                        handle.meter.done(op, server, opening, now_ns);
                        workload.opened(&mut handle);
                    }
                    Incoming::Reply(reply, (context, timing)) => workload.reply(
                        &mut handle,
                        &Reply {
                            context,
                            timing,
                            err: reply.err,
                            body: reply.body,
                        },
                    ),
                    Incoming::Watch { event, zxid } => {
                        handle.meter.tally.events += 1;
                        workload.event(&mut handle, &event, zxid);
                    }
                    Incoming::Feed { message, .. } => workload.feed(&mut handle, &message),
                }
            });
        self.open += opened;
        link.just_closed = !was_closed && link.session.is_closed();
        result
    }

    pub(super) fn after_replies(&mut self, index: usize, now_ns: u64) {
        match self.run_phase {
            RunPhase::Open => {}
            RunPhase::WarmUp | RunPhase::Measure => self.refill(index, now_ns),
            RunPhase::Drain => self.close_if_idle(index, now_ns),
        }
    }

    pub(super) fn flush_dirty(&mut self) -> Result<(), WorkerError> {
        while let Some(index) = self.dirty.pop() {
            self.flush(index)?;
        }
        Ok(())
    }

    /// Writes as much output as the socket accepts.
    pub(super) fn flush(&mut self, index: usize) -> Result<(), WorkerError> {
        match self.links[index].flush() {
            Ok(()) => Ok(()),
            Err(error) => self.on_disconnect(index, error.into()),
        }
    }
}
