//! Compares a replayed result with the recorded one.

use crate::trace::TraceOp;
use crate::workload::Filler;
use falconer_wire::code::Code;
use falconer_wire::response::Response;

/// Describes how a result differs from the recorded one, if it does.
pub(super) fn difference(
    op: &TraceOp,
    (code, response): &(Code, Response<'_>),
    filler: &Filler,
) -> Option<String> {
    let differs = |what: &str, recorded: i64, replayed: i64| {
        (recorded != replayed).then(|| format!("{what} {replayed}, recorded {recorded}"))
    };
    if code.0 != op.code {
        return Some(format!(
            "{}, recorded {}",
            code.name(),
            Code(op.code).name()
        ));
    }
    match response {
        Response::Data(data, _)
            if data.unwrap_or_default() != filler.data(&op.path, op.size as usize) =>
        {
            differs(
                "size",
                op.size.into(),
                data.unwrap_or_default().len() as i64,
            )
            .or(Some("other data than was written".into()))
        }
        Response::Data(_, stat) | Response::Stat(stat) => {
            differs("version", op.version?.into(), stat.version.into())
                .or_else(|| differs("size", op.size.into(), stat.data_length.into()))
        }
        Response::Names(names) | Response::Children(names, _) | Response::Listing { names, .. } => {
            differs("children", op.children?.into(), names.len() as i64)
        }
        _ => None,
    }
}
