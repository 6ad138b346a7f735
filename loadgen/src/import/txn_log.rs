//! Reads the sessions and writes in a transaction log of ZooKeeper. The log has no reads, and no
//! paths of failed requests.
//!
//! ```text
//! header   "ZKLG"   version i32   0 i64
//! entry    Adler-32 of the payload i64   length i32   payload   'B'
//! end      zeros: the file is preallocated
//! ```

use crate::trace::{Exchange, Form, ObservedOp, OpKind, TraceOp, split_sequence};
use falconer_wire::jute::{JuteReader, Malformed};
use falconer_wire::request::opcode;
use std::io::Read;

pub(super) const MAGIC: &[u8] = b"ZKLG";
const HEADER_BYTES: usize = 16;
const ENTRY_HEADER_BYTES: usize = 12;
/// The transaction types that are not opcodes of requests.
const CREATE_SESSION: i32 = -10;
const DELETE_CONTAINER: i32 = 20;

/// Passes on the transactions after `last_zxid`, and advances it. Logs may overlap.
pub(super) fn read(
    mut input: impl Read,
    last_zxid: &mut i64,
    mut add: impl FnMut(Exchange) -> Result<(), String>,
) -> Result<(), String> {
    let mut take = |count: usize| {
        let mut bytes = Vec::new();
        input
            .by_ref()
            .take(count as u64)
            .read_to_end(&mut bytes)
            .map(|_| bytes)
            .map_err(|error| error.to_string())
    };
    let mut offset = take(HEADER_BYTES)?.len();
    loop {
        let truncated = || format!("the file is truncated at byte {offset}");
        let damaged = || format!("the entry at byte {offset} is damaged");
        let head = take(ENTRY_HEADER_BYTES)?;
        if head.iter().all(|byte| *byte == 0) {
            return if offset < HEADER_BYTES {
                Err(truncated())
            } else {
                Ok(())
            };
        }
        let mut fields = JuteReader::new(&head);
        let (Ok(checksum), Ok(length)) = (fields.i64(), fields.i32()) else {
            return Err(truncated());
        };
        let length = usize::try_from(length).map_err(|_| damaged())?;
        if length as u64 > crate::input::RECORD_BYTES_MAX {
            return Err(damaged());
        }
        let entry = take(length + 1)?;
        let exchange = match entry.split_at_checked(length) {
            Some((payload, b"B")) if i64::from(simd_adler32::adler32(&payload)) == checksum => {
                decode(payload).map_err(|_| damaged())?
            }
            // The server was still writing this entry.
            Some((_, [0])) if take(ENTRY_HEADER_BYTES)?.iter().all(|byte| *byte == 0) => {
                return Ok(());
            }
            Some((_, [_])) => return Err(damaged()),
            _ => return Err(truncated()),
        };
        offset += head.len() + entry.len();
        if exchange.zxid > *last_zxid {
            *last_zxid = exchange.zxid;
            add(exchange)?;
        }
    }
}

fn decode(payload: &[u8]) -> Result<Exchange, Malformed> {
    let mut reader = JuteReader::new(payload);
    let session = reader.i64()?;
    let _cxid = reader.i32()?;
    let zxid = reader.i64()?;
    let time_ms = reader.i64()?;
    let kind = reader.i32()?;
    let (form, mut ops) = match kind {
        CREATE_SESSION => (Form::Single, Vec::new()),
        opcode::CLOSE_SESSION => (Form::Close, Vec::new()),
        opcode::MULTI => {
            let count = reader.vector(8)?.unwrap_or(0);
            let op = |_| {
                operation(
                    reader.i32()?,
                    &mut JuteReader::new(reader.buffer()?.unwrap_or_default()),
                )
            };
            (Form::Multi, (0..count).map(op).collect::<Result<_, _>>()?)
        }
        _ => (Form::Single, vec![operation(kind, &mut reader)?]),
    };
    // In a failed multi, the operations before the failed one look successful.
    if ops.iter().any(Option::is_none) {
        ops.fill_with(|| None);
    }
    let us = u64::try_from(time_ms)
        .ok()
        .and_then(|ms| ms.checked_mul(1000))
        .ok_or(Malformed)?;
    Ok(Exchange {
        session,
        sent_us: us,
        replied_us: us,
        is_timed: false,
        zxid,
        form,
        ops,
    })
}

fn operation(kind: i32, reader: &mut JuteReader<'_>) -> Result<Option<ObservedOp>, Malformed> {
    let kind_in_trace = match kind {
        opcode::CREATE => OpKind::Create,
        opcode::CREATE2 | opcode::CREATE_CONTAINER | opcode::CREATE_TTL => OpKind::Create2,
        opcode::DELETE | DELETE_CONTAINER => OpKind::Delete,
        opcode::SET_DATA => OpKind::Set,
        opcode::SET_ACL => OpKind::SetAcl,
        opcode::CHECK => OpKind::Check,
        _ => return Ok(None),
    };
    let mut seen = ObservedOp::from(TraceOp::new(kind_in_trace, &reader.required()?));
    let op = &mut seen.op;
    if op.kind.is_create() || op.kind == OpKind::Set {
        op.size = reader.buffer()?.unwrap_or_default().len() as u32;
    }
    if op.kind.is_create() {
        for _ in 0..reader.vector(12)?.unwrap_or(0) {
            let _acl_entry = (reader.i32()?, reader.buffer()?, reader.buffer()?);
        }
        op.ephemeral = matches!(kind, opcode::CREATE | opcode::CREATE2) && reader.bool()?;
        // The log has no flag for a sequential node, but its number is the parent's count of
        // creates before it.
        let parent_creates = i64::from(reader.i32()?);
        op.sequential = split_sequence(&op.path)
            .is_some_and(|(_, digits)| digits.parse() == Ok(parent_creates - 1));
    } else if op.kind == OpKind::Check {
        op.if_version = Some(reader.i32()?);
    }
    Ok(Some(seen))
}
