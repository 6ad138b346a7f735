//! Decodes a response into one result per operation, for single requests and multis alike.

use falconer_wire::code::Code;
use falconer_wire::jute::{JuteReader, Malformed};
use falconer_wire::request::keeper::LIST_RECURSIVE;
use falconer_wire::request::opcode;
use falconer_wire::response::Response;

/// Returns the code and the record of each of the `count` operations of a request. A failed
/// operation has no record.
///
/// Unlike [`Response::decode`], this accepts the extensions of ClickHouse Keeper within a multi.
pub(crate) fn op_results(
    op: i32,
    count: usize,
    err: Code,
    body: &[u8],
) -> Result<Vec<(Code, Response<'_>)>, Malformed> {
    let mut reader = JuteReader::new(body);
    let is_multi = matches!(op, opcode::MULTI | opcode::MULTI_READ);
    let result = |_| {
        if err != Code::OK && (!is_multi || body.is_empty()) {
            return Ok((err, Response::Done));
        }
        match if is_multi {
            (reader.i32()?, reader.bool()?, reader.i32()?)
        } else {
            (op, false, 0)
        } {
            (_, true, _) => Err(Malformed),
            (-1, ..) => Ok((Code(reader.i32()?), Response::Done)),
            // Keeper's multiRead reports an error only in the header.
            (_, _, code) if code != Code::OK.0 && op == opcode::MULTI_READ => {
                Ok((Code(code), Response::Done))
            }
            // The recursive list has the record of a list.
            (LIST_RECURSIVE, ..) => Ok((
                Code::OK,
                Response::decode(opcode::GET_CHILDREN, &mut reader)?,
            )),
            (kind, ..) => Ok((Code::OK, Response::decode(kind, &mut reader)?)),
        }
    };
    (0..count).map(result).collect()
}
