//! Matches the requests and responses of one connection into exchanges.

use super::frames::{Frames, Undecodable};
use super::observe::{add_result, observe_request};
use crate::results::op_results;
use crate::trace::{Exchange, Form};
use falconer_wire::jute::{JuteReader, Malformed};
use falconer_wire::record::{ConnectResponse, xid};
use falconer_wire::request::opcode;
use falconer_wire::response::ReplyHeader;
use std::collections::VecDeque;

/// A request without a response.
struct Pending {
    xid: i32,
    opcode: i32,
    exchange: Exchange,
}

#[derive(Default)]
pub(super) struct Conversation {
    frames: Frames,
    has_handshake: bool,
    /// The id and timeout, from the handshake until the session is closed.
    session: Option<(i64, u64)>,
    pending: VecDeque<Pending>,
    /// The session is closed, or the traffic could not be decoded.
    is_over: bool,
}

impl Conversation {
    /// Returns the session's id and its timeout in microseconds.
    pub(super) fn open_session(&self) -> Option<(i64, u64)> {
        self.session
    }

    pub(super) fn unanswered(&self) -> u64 {
        self.pending
            .iter()
            .map(|pending| pending.exchange.ops.len() as u64)
            .sum()
    }

    /// Fails at most once per connection, as does [`Conversation::on_server_bytes`].
    pub(super) fn on_client_bytes(&mut self, bytes: &[u8], us: u64) -> Result<(), Undecodable> {
        self.unless_over(|this| {
            for frame in this.frames.requests(bytes)? {
                this.on_request(&frame, us)?;
            }
            Ok(())
        })
    }

    pub(super) fn on_server_bytes(
        &mut self,
        bytes: &[u8],
        us: u64,
        exchanges: &mut Vec<Exchange>,
    ) -> Result<(), Undecodable> {
        self.unless_over(|this| {
            for frame in this.frames.responses(bytes)? {
                if !this.is_over {
                    exchanges.extend(this.on_response(&frame, us)?);
                }
            }
            Ok(())
        })
    }

    fn unless_over(
        &mut self,
        decode: impl FnOnce(&mut Self) -> Result<(), Undecodable>,
    ) -> Result<(), Undecodable> {
        if self.is_over {
            return Ok(());
        }
        decode(self).inspect_err(|_| self.is_over = true)
    }

    fn on_request(&mut self, frame: &[u8], us: u64) -> Result<(), Malformed> {
        if !std::mem::replace(&mut self.has_handshake, true) {
            return Ok(());
        }
        let mut reader = JuteReader::new(frame);
        let xid = reader.i32()?;
        let opcode = reader.i32()?;
        if matches!(opcode, opcode::PING | opcode::AUTH | opcode::SASL) {
            return Ok(());
        }
        let (form, ops) = observe_request(opcode, reader.rest());
        self.pending.push_back(Pending {
            xid,
            opcode,
            exchange: Exchange {
                sent_us: us,
                is_timed: true,
                form,
                ops,
                ..Exchange::default()
            },
        });
        Ok(())
    }

    fn on_response(&mut self, frame: &[u8], us: u64) -> Result<Option<Exchange>, Malformed> {
        let Some((session, _)) = self.session else {
            return self.on_handshake_response(frame, us);
        };
        let mut reader = JuteReader::new(frame);
        let ReplyHeader { xid, zxid, err } = ReplyHeader::decode(&mut reader)?;
        let at = (xid != xid::NOTIFICATION)
            .then(|| self.pending.iter().position(|pending| pending.xid == xid))
            .flatten();
        let Some(Pending {
            opcode,
            mut exchange,
            ..
        }) = at.and_then(|at| self.pending.remove(at))
        else {
            return Ok(None);
        };
        match op_results(opcode, exchange.ops.len(), err, reader.rest()) {
            Ok(results) => {
                for (seen, result) in exchange.ops.iter_mut().zip(results) {
                    if let Some(seen) = seen {
                        add_result(seen, &result);
                    }
                }
            }
            Err(Malformed) => exchange.ops.fill_with(|| None),
        }
        if exchange.form == Form::Close {
            self.session = None;
            self.is_over = true;
        }
        Ok(Some(Exchange {
            session,
            zxid,
            replied_us: us,
            ..exchange
        }))
    }

    fn on_handshake_response(
        &mut self,
        frame: &[u8],
        us: u64,
    ) -> Result<Option<Exchange>, Malformed> {
        let ConnectResponse {
            session,
            timeout_ms,
            ..
        } = ConnectResponse::decode(frame)?;
        if session == 0 || timeout_ms <= 0 {
            return Ok(None);
        }
        self.session = Some((session, timeout_ms as u64 * 1000));
        Ok(Some(Exchange {
            session,
            sent_us: us,
            replied_us: us,
            ..Exchange::default()
        }))
    }
}
