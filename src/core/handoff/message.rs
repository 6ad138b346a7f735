//! Messages between cores: requests from a shard up to the sequencer, and responses without a
//! transaction back down.
//!
//! Up messages are byte records, so that a ring can carry them without allocating. Down messages
//! are plain values. A submit is forwarded to a remote leader in the same encoding, so records from
//! peers are fully validated. Request bodies keep their original jute bytes.

use super::long_record::LongRecord;
use crate::acl::identities::Identities;
use crate::conn_id::ConnId;
use falconer_wire::code::Code;
use falconer_wire::extension;
use falconer_wire::limits::FRAME_BYTES_CEILING;
use falconer_wire::request::{Request, opcode};
use falconer_wire::zxid::Zxid;

/// Opcodes of internal requests, outside ZooKeeper's range.
pub mod op {
    /// Body: [`super::SessionParams`].
    pub const CREATE_SESSION: i32 = -10;
    /// Body: [`super::SessionParams`]. The session moves to the submitting connection.
    pub const ATTACH_SESSION: i32 = -12;
    /// An internal sync: later reads see every write acknowledged before they arrived. No body.
    pub(crate) const BARRIER: i32 = -13;
    /// Tells the leader that a local session has ended, so that it can drop the client's
    /// identities. No body and no response.
    pub(crate) const FORGET: i32 = -14;
    /// A leadership transfer request resubmitted after a leader change. The new leader reports
    /// whether it is the target and never steps down for it, so each request ends at most one
    /// leadership. Body: as for LEAD.
    pub const LEADS: i32 = -15;
}

/// The parameters for creating or resuming a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionParams {
    pub timeout_ms: i32,
    pub password: [u8; 16],
}

impl SessionParams {
    const BYTES: usize = 20;

    pub fn encode(&self) -> [u8; SessionParams::BYTES] {
        let mut bytes = [0; SessionParams::BYTES];
        bytes[..4].copy_from_slice(&self.timeout_ms.to_be_bytes());
        bytes[4..].copy_from_slice(&self.password);
        bytes
    }

    /// Returns `None` for bytes that no shard would encode. A shard clamps the timeout, so it is
    /// never negative.
    pub fn decode(bytes: &[u8]) -> Option<SessionParams> {
        let (timeout_ms, password) = bytes.split_first_chunk::<4>()?;
        let terms = SessionParams {
            timeout_ms: i32::from_be_bytes(*timeout_ms),
            password: password.try_into().ok()?,
        };
        (terms.timeout_ms >= 0).then_some(terms)
    }
}

/// The details of a local session, attached to its requests: see `sequencer::session::local`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalSessionInfo {
    /// The parameters that the session keeps when it is upgraded.
    pub terms: SessionParams,
    /// The last zxid at which the session is known to have been local.
    pub as_of: Zxid,
}

/// Returns whether the sequencer orders requests with this opcode. All others are served by the
/// shard.
pub fn is_sequenced(op: i32) -> bool {
    use opcode::*;
    let is_standard = matches!(
        op,
        CREATE
            | CREATE2
            | CREATE_CONTAINER
            | CREATE_TTL
            | DELETE
            | SET_DATA
            | SET_ACL
            | MULTI
            | RECONFIG
            | SYNC
            | CLOSE_SESSION
    );
    is_standard || extension::opcode::is_write(op) || op == extension::opcode::LEAD
}

/// A write or sync submitted to the sequencer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SubmitRequest<'a> {
    pub conn: ConnId,
    pub sequence: u32,
    /// The leader generation known to the shard. Requests of an older one are dropped, so that none
    /// overtakes an abandoned request.
    pub generation: u32,
    pub opcode: i32,
    pub session: i64,
    /// Set for a local session, by the sequencer of the request's server and never by a shard.
    pub local: Option<LocalSessionInfo>,
    /// The connection's identities as a jute vector of Id, or `None` if they were already sent in
    /// this leader generation.
    pub ids: Option<&'a [u8]>,
    /// The request record as received, without its header.
    pub body: &'a [u8],
    /// The buffer that contains `body`, if the executor may keep it instead of a copy.
    pub buffer: Option<&'a LongRecord>,
}

/// Splits off the first submitted record. Returns it without its length prefix, and the remaining
/// bytes.
pub fn next_record(submits: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = submits.split_first_chunk::<4>()?;
    Some(rest.split_at(u32::from_le_bytes(*len) as usize))
}

/// A record from a shard to the sequencer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ToSequencer<'a> {
    Submit(SubmitRequest<'a>),
    /// The session was active since this shard's last report.
    Touch {
        session: i64,
    },
    /// The shard had drained its sockets at this time, so untouched sessions really were idle until
    /// then.
    Report {
        at_ms: u64,
    },
    /// A request is arriving whose copies will hold up the event loops of all servers.
    LargeRequest,
}

const SUBMIT: u32 = 1;
const TOUCH: u32 = 2;
const REPORT: u32 = 3;
const LARGE_REQUEST: u32 = 5;
/// Like [`SUBMIT`], with a [`LocalSessionInfo`] after the fixed part.
const LOCAL_SUBMIT: u32 = 4;
const LOCAL_BYTES: usize = SessionParams::BYTES + 8;

/// The identities length that means "no identities in this record".
const NO_IDENTITIES: u32 = u32::MAX;

/// Size of the fixed part of an encoded `SubmitRequest`.
const SUBMIT_HEADER: usize = 40;

impl<'a> SubmitRequest<'a> {
    /// Parses a record, given its kind and the bytes after it.
    fn parse(kind: u32, fields: &'a [u8]) -> Option<SubmitRequest<'a>> {
        let (head, rest) = fields.split_at_checked(SUBMIT_HEADER - 4)?;
        let (local, rest) = match kind {
            SUBMIT => (None, rest),
            LOCAL_SUBMIT => {
                let (local, rest) = rest.split_at_checked(LOCAL_BYTES)?;
                let (terms, as_of) = local.split_last_chunk::<8>()?;
                (
                    Some(LocalSessionInfo {
                        terms: SessionParams::decode(terms)?,
                        as_of: Zxid(u64::from_le_bytes(*as_of)),
                    }),
                    rest,
                )
            }
            _ => return None,
        };
        let u32_at =
            |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("four bytes"));
        let u64_at =
            |at: usize| u64::from_le_bytes(head[at..at + 8].try_into().expect("eight bytes"));
        let ids_len = u32_at(28);
        let body_len = u32_at(32) as usize;
        let (ids, body) = match ids_len {
            NO_IDENTITIES => (None, rest),
            len => rest
                .split_at_checked(len as usize)
                .map(|(ids, body)| (Some(ids), body))?,
        };
        (body.len() == body_len).then(|| SubmitRequest {
            conn: ConnId(u64_at(0)),
            sequence: u32_at(8),
            generation: u32_at(12),
            opcode: u32_at(16) as i32,
            session: u64_at(20) as i64,
            local,
            ids,
            body,
            buffer: None,
        })
    }

    /// Encodes the record as it is sent between servers, without a length prefix.
    pub fn record(&self) -> Vec<u8> {
        let mut record = Vec::new();
        self.encode_from(4, &mut record);
        record
    }

    /// Appends the record with its length prefix, leaving out the first `skip` bytes.
    #[inline]
    pub(crate) fn encode_from(&self, skip: usize, out: &mut Vec<u8>) {
        out.reserve(SubmitRequest::prefix_bytes(self.ids.unwrap_or_default()) + self.body.len());
        self.encode_prefix(skip, out);
        out.extend_from_slice(self.body);
    }

    /// Returns the size of everything before the body, for a record of a global session with these
    /// identities.
    pub(crate) fn prefix_bytes(ids: &[u8]) -> usize {
        4 + SUBMIT_HEADER + ids.len()
    }

    /// Like `encode_from`, but stops before the body.
    #[inline(always)]
    pub(crate) fn encode_prefix(&self, skip: usize, out: &mut Vec<u8>) {
        let ids = self.ids.unwrap_or_default();
        let (kind, local_bytes) = if self.local.is_some() {
            (LOCAL_SUBMIT, LOCAL_BYTES)
        } else {
            (SUBMIT, 0)
        };
        let len = SUBMIT_HEADER + local_bytes + ids.len() + self.body.len();
        let mut head = [0; 4 + SUBMIT_HEADER];
        head[0..4].copy_from_slice(&(len as u32).to_le_bytes());
        head[4..8].copy_from_slice(&kind.to_le_bytes());
        head[8..16].copy_from_slice(&self.conn.0.to_le_bytes());
        head[16..20].copy_from_slice(&self.sequence.to_le_bytes());
        head[20..24].copy_from_slice(&self.generation.to_le_bytes());
        head[24..28].copy_from_slice(&self.opcode.to_le_bytes());
        head[28..36].copy_from_slice(&self.session.to_le_bytes());
        head[36..40].copy_from_slice(
            &self
                .ids
                .map_or(NO_IDENTITIES, |ids| ids.len() as u32)
                .to_le_bytes(),
        );
        head[40..44].copy_from_slice(&(self.body.len() as u32).to_le_bytes());
        out.extend_from_slice(&head[skip..]);
        if let Some(LocalSessionInfo { terms, as_of }) = self.local {
            out.extend_from_slice(&terms.encode());
            out.extend_from_slice(&as_of.0.to_le_bytes());
        }
        if let Some(ids) = self.ids {
            out.extend_from_slice(ids);
        }
    }

    /// Decodes a record from another server, without its length prefix. Returns `None` if no shard
    /// could have sent it.
    pub fn from_peer(record: &'a [u8]) -> Option<SubmitRequest<'a>> {
        SubmitRequest::unvalidated(record).filter(SubmitRequest::is_valid)
    }

    /// Like [`SubmitRequest::from_peer`], but accepts any identities and body.
    pub(crate) fn unvalidated(record: &'a [u8]) -> Option<SubmitRequest<'a>> {
        let (kind, fields) = record.split_first_chunk::<4>()?;
        SubmitRequest::parse(u32::from_le_bytes(*kind), fields)
    }

    /// Returns whether the identities and the body are valid for the opcode.
    fn is_valid(&self) -> bool {
        let is_body_valid = match self.opcode {
            op::CREATE_SESSION | op::ATTACH_SESSION => SessionParams::decode(self.body).is_some(),
            _ if self.body.len() > FRAME_BYTES_CEILING => false,
            op::BARRIER | op::FORGET => self.body.is_empty(),
            op::LEADS => Request::decode(extension::opcode::LEAD, self.body).is_ok(),
            opcode::CLOSE_SESSION | opcode::SYNC => true,
            _ => is_sequenced(self.opcode) && Request::decode(self.opcode, self.body).is_ok(),
        };
        is_body_valid && self.ids.is_none_or(|ids| Identities::decode(ids).is_ok())
    }
}

impl<'a> ToSequencer<'a> {
    /// Appends the record to `out`, preceded by its length (u32, little endian, of what follows).
    pub fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            ToSequencer::Submit(submit) => submit.encode_from(0, out),
            ToSequencer::Touch { session } => {
                out.extend_from_slice(&12u32.to_le_bytes());
                out.extend_from_slice(&TOUCH.to_le_bytes());
                out.extend_from_slice(&session.to_le_bytes());
            }
            ToSequencer::Report { at_ms } => {
                out.extend_from_slice(&12u32.to_le_bytes());
                out.extend_from_slice(&REPORT.to_le_bytes());
                out.extend_from_slice(&at_ms.to_le_bytes());
            }
            ToSequencer::LargeRequest => {
                out.extend_from_slice(&4u32.to_le_bytes());
                out.extend_from_slice(&LARGE_REQUEST.to_le_bytes());
            }
        }
    }

    /// Lets a request keep the buffer that its record was decoded from.
    #[inline]
    pub(crate) fn in_buffer(self, buffer: Option<&'a LongRecord>) -> ToSequencer<'a> {
        match self {
            ToSequencer::Submit(submit) => ToSequencer::Submit(SubmitRequest { buffer, ..submit }),
            other => other,
        }
    }

    /// Decodes a record without its length prefix. Panics if it is malformed, since only the local
    /// encoder produces these.
    #[inline]
    pub fn decode(record: &'a [u8]) -> ToSequencer<'a> {
        let u32_at =
            |at: usize| u32::from_le_bytes(record[at..at + 4].try_into().expect("four bytes"));
        let u64_at =
            |at: usize| u64::from_le_bytes(record[at..at + 8].try_into().expect("eight bytes"));
        match u32_at(0) {
            kind @ (SUBMIT | LOCAL_SUBMIT) => ToSequencer::Submit(
                SubmitRequest::parse(kind, &record[4..])
                    .expect("a submit record matches its declared length"),
            ),
            TOUCH => ToSequencer::Touch {
                session: u64_at(4) as i64,
            },
            REPORT => ToSequencer::Report { at_ms: u64_at(4) },
            LARGE_REQUEST => ToSequencer::LargeRequest,
            kind => panic!("unknown kind {kind} of record for the sequencer"),
        }
    }
}

/// A message from the sequencer to a shard, other than a committed batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FromSequencer {
    /// A response without a transaction. The shard delivers it once it has applied everything up to
    /// `after`.
    Response {
        conn: ConnId,
        sequence: u32,
        after: Zxid,
        what: SequencerResponse,
    },
    /// The current leader generation. If it changed, connections with requests in flight close at
    /// once, because their outcome is unknown. If `open` is false, the server has been unable to
    /// serve for too long: all connections close and no handshake is accepted.
    LeaderGeneration { number: u32, open: bool },
    /// The server has lost or regained contact with a quorum. While it is lost, a client that
    /// accepts read-only service gets it at once, even if the server is still open.
    Quorum { is_lost: bool },
    /// The ensemble uses `data_format::LARGE_TRANSACTIONS`, so the configured request size applies in
    /// full.
    LargeRequests,
    /// A local session has ended or moved. Its connection closes, unless that is `asker`.
    Left {
        session: i64,
        ended: bool,
        asker: Option<ConnId>,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SequencerResponse {
    /// Rejected without a transaction, for example because the disk is full.
    Refused { code: Code },
    /// The connection is unusable, for example because its session moved or is unknown. Close it
    /// without a response.
    Drop,
    /// A sync has completed.
    Synced,
    /// The connection now owns this local session.
    Attached { session: i64, terms: SessionParams },
    /// The local session was closed as requested.
    Closed,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_read_back() {
        let conn = ConnId::new(7, 3);
        let ids = Some(&b"who"[..]);
        let submit = SubmitRequest {
            conn,
            sequence: 9,
            generation: 2,
            opcode: 5,
            session: -8,
            local: None,
            ids,
            body: b"what is wanted",
            buffer: None,
        };
        let as_before = SubmitRequest {
            ids: None,
            ..submit
        };
        let local = LocalSessionInfo {
            terms: SessionParams {
                timeout_ms: 7000,
                password: [3; 16],
            },
            as_of: Zxid::new(2, 9),
        };
        let of_local = SubmitRequest {
            local: Some(local),
            ..submit
        };
        for message in [
            ToSequencer::Submit(submit),
            ToSequencer::Submit(as_before),
            ToSequencer::Submit(of_local),
            ToSequencer::Touch { session: -1 },
            ToSequencer::Report { at_ms: 1 << 40 },
            ToSequencer::LargeRequest,
        ] {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            assert_eq!(
                u32::from_le_bytes(bytes[..4].try_into().unwrap()) as usize,
                bytes.len() - 4
            );
            assert_eq!(ToSequencer::decode(&bytes[4..]), message);
        }
    }

    #[test]
    fn a_forwarded_request_is_validated() {
        let record = |submit: SubmitRequest<'_>| {
            let mut bytes = Vec::new();
            ToSequencer::Submit(submit).encode(&mut bytes);
            bytes.split_off(4)
        };
        let valid = SubmitRequest {
            conn: ConnId::new(7, 3),
            sequence: 9,
            generation: 2,
            opcode: op::CREATE_SESSION,
            session: 0,
            local: Some(LocalSessionInfo {
                terms: SessionParams {
                    timeout_ms: 1,
                    password: [0; 16],
                },
                as_of: Zxid::ZERO,
            }),
            ids: Some(&[0, 0, 0, 0]),
            body: &[1; 20],
            buffer: None,
        };
        let bytes = record(valid);
        assert_eq!(SubmitRequest::from_peer(&bytes), Some(valid));
        for len in 0..bytes.len() {
            assert_eq!(
                SubmitRequest::from_peer(&bytes[..len]),
                None,
                "truncated to {len} bytes"
            );
        }
        let bad = [
            SubmitRequest {
                body: &[1; 19],
                ..valid
            },
            SubmitRequest {
                ids: Some(&[0, 0, 0, 9]),
                ..valid
            },
            SubmitRequest {
                opcode: opcode::SET_DATA,
                ..valid
            },
            SubmitRequest {
                opcode: opcode::GET_DATA,
                body: &[0, 0, 0, 1, b'/', 0],
                ..valid
            },
        ];
        assert!(
            bad.into_iter()
                .all(|submit| SubmitRequest::from_peer(&record(submit)).is_none())
        );
        let mut touch = Vec::new();
        ToSequencer::Touch { session: 1 }.encode(&mut touch);
        assert_eq!(SubmitRequest::from_peer(&touch[4..]), None);
    }
}
