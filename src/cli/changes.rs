//! Applies a set of node changes to a running ensemble, in as few transactions as the default request size limit allows.
//!
//! Each write is conditional on the version that was read, so a concurrent change is never overwritten.

use crate::connection::{ClientConnection, WINDOW};
use crate::error::CliError;
use crate::output::CommandOutput;
use crate::transfer::{SubtreeEntry, request};
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::code::Code;
use falconer_wire::limits::{FRAME_BYTES_MAX, MULTI_OPS_MAX};
use falconer_wire::request::{AclList, MultiOps, OPEN_ACL, Request};
use serde::Serialize;
use serde_json::json;
use std::fmt::{self, Display};
use std::ops::{AddAssign, Range};

/// Space reserved in a request for its header and the `note` operation, with a margin.
const FRAME_SLACK_BYTES: usize = 4096;

/// Planned changes. Paths are relative to the chroot.
#[derive(Default)]
pub struct ChangePlan {
    /// Children first.
    pub delete: Vec<SubtreeEntry>,
    /// Parents first.
    pub create: Vec<SubtreeEntry>,
    pub set: Vec<SubtreeEntry>,
    /// ACL changes, which cannot be part of a transaction.
    pub protect: Vec<SubtreeEntry>,
}

/// The operation that the server rejected.
pub struct RejectedChange {
    opcode: i32,
    pub code: Code,
    pub path: String,
    /// Number of transactions committed before it.
    pub transactions: usize,
}

impl RejectedChange {
    /// Returns true if another client changed the node after the changes were planned.
    pub fn is_overtaken(&self) -> bool {
        matches!(self.code, Code::BAD_VERSION | Code::NO_NODE | Code::NODE_EXISTS | Code::NOT_EMPTY)
    }

    pub fn error(&self) -> CliError {
        CliError::refused(self.opcode, self.code, &self.path)
    }
}

impl ChangePlan {
    pub fn is_empty(&self) -> bool {
        self.tally() == ChangeCounts::default()
    }

    pub fn tally(&self) -> ChangeCounts {
        let ChangePlan { delete, create, set, protect } = self;
        ChangeCounts { created: create.len(), set: set.len(), deleted: delete.len(), acl_set: protect.len() }
    }

    pub fn show(&self, out: &mut CommandOutput) -> Result<(), CliError> {
        let parts =
            [("-", "delete", &self.delete), ("+", "create", &self.create), ("~", "set", &self.set), ("a", "set_acl", &self.protect)];
        for (mark, change, part) in parts {
            part.iter().try_for_each(|SubtreeEntry { path, .. }| {
                out.result(&json!({ "change": change, "path": path }), format_args!("{mark} {path}"))
            })?;
        }
        Ok(())
    }

    /// Applies the changes. Several transactions are allowed only with `in_steps`. `note` is added to each transaction.
    pub fn make(&self, to: &mut ClientConnection, in_steps: bool, note: Option<&Request<'_>>) -> Result<Option<RejectedChange>, CliError> {
        let full = |entry: &SubtreeEntry| to.full_path(&entry.path);
        let delete = self.delete.iter().map(|entry| (entry, Request::Delete { path: full(entry).into(), version: entry.version }));
        let create = self.create.iter().map(|entry| (entry, request(entry, full(entry), false)));
        let set = self
            .set
            .iter()
            .map(|entry| (entry, Request::SetData { path: full(entry).into(), data: entry.data.as_deref(), version: entry.version }));
        let (entries, requests): (Vec<&SubtreeEntry>, Vec<Request<'_>>) = delete.chain(create).chain(set).unzip();
        let steps = steps(&requests);
        if steps.len() > 1 && !in_steps {
            let why = format!(
                "the changes exceed the request size limit and need {} transactions; allow that with --in-steps; nothing was changed",
                steps.len()
            );
            return Err(CliError::Usage(why));
        }
        for (number, step) in steps.iter().enumerate() {
            if let Some((at, code)) = make_together(to, &requests[step.clone()], note)? {
                let (refused, path) = match entries[step.clone()].get(at) {
                    Some(entry) => (&requests[step.start + at], entry.path.as_str()),
                    None => note.map(|note| (note, note.path().unwrap_or_default())).expect("only the note follows the entries"),
                };
                return Ok(Some(RejectedChange { opcode: refused.opcode(), code, path: path.into(), transactions: number }));
            }
        }
        self.set_acls(to, steps.len())
    }

    fn set_acls(&self, to: &mut ClientConnection, transactions: usize) -> Result<Option<RejectedChange>, CliError> {
        for entries in self.protect.chunks(WINDOW) {
            let requests: Vec<Request<'_>> = entries.iter().map(|entry| protect(entry, to.full_path(&entry.path))).collect();
            for ((entry, request), answer) in entries.iter().zip(&requests).zip(to.call_all(&requests)?) {
                let code = answer.reply().err;
                if code != Code::OK {
                    return Ok(Some(RejectedChange { opcode: request.opcode(), code, path: entry.path.clone(), transactions }));
                }
            }
        }
        Ok(None)
    }
}

/// Sends `requests` and `note` as one transaction. A request too large for that is sent alone, followed by the note.
fn make_together(
    to: &mut ClientConnection,
    requests: &[Request<'_>],
    note: Option<&Request<'_>>,
) -> Result<Option<(usize, Code)>, CliError> {
    if requests.len() > 1 || MultiOps::encode_ops(requests).len() <= FRAME_BYTES_MAX - FRAME_SLACK_BYTES {
        return to.transaction(&requests.iter().chain(note).cloned().collect::<Vec<_>>());
    }
    for (at, request) in requests.iter().chain(note).enumerate() {
        let answer = to.call_all(std::slice::from_ref(request))?.remove(0);
        if !answer.reply().is_ok() {
            return Ok(Some((at, answer.reply().err)));
        }
    }
    Ok(None)
}

fn protect(entry: &SubtreeEntry, path: String) -> Request<'_> {
    let acl: AclList<'_> = entry.acl.as_ref().map_or(OPEN_ACL, EncodedAcl::list);
    Request::SetAcl { path: path.into(), acl, version: entry.aversion }
}

/// Splits the requests into transactions that fit a server's default limits.
fn steps(requests: &[Request<'_>]) -> Vec<Range<usize>> {
    let (mut steps, mut start, mut bytes) = (Vec::new(), 0, 0);
    for (at, request) in requests.iter().enumerate() {
        let own = MultiOps::encode_ops(std::slice::from_ref(request)).len();
        if at > start && (bytes + own > FRAME_BYTES_MAX - FRAME_SLACK_BYTES || at - start == MULTI_OPS_MAX - 1) {
            steps.push(start..at);
            (start, bytes) = (at, 0);
        }
        bytes += own;
    }
    if start < requests.len() {
        steps.push(start..requests.len());
    }
    steps
}

/// Number of changed nodes, by kind of change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct ChangeCounts {
    pub created: usize,
    pub set: usize,
    pub deleted: usize,
    pub acl_set: usize,
}

impl AddAssign for ChangeCounts {
    fn add_assign(&mut self, more: ChangeCounts) {
        self.created += more.created;
        self.set += more.set;
        self.deleted += more.deleted;
        self.acl_set += more.acl_set;
    }
}

impl Display for ChangeCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ChangeCounts { created, set, deleted, acl_set } = self;
        let counts = [(created, "created"), (set, "set"), (deleted, "deleted"), (acl_set, "with a changed ACL")];
        let parts: Vec<_> = counts.iter().filter(|(count, _)| **count > 0).map(|(count, what)| format!("{count} {what}")).collect();
        if parts.is_empty() { f.write_str("nothing changed") } else { f.write_str(&parts.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_no_larger_than_servers_take() {
        let set = |data| Request::SetData { path: "/a".into(), data: Some(data), version: -1 };
        let (small, large) = (vec![0; 400_000], vec![0; FRAME_BYTES_MAX]);
        let requests = [set(&small), set(&small), set(&small), set(&large), set(&small)];
        assert_eq!(steps(&requests), [0..2, 2..3, 3..4, 4..5]);
        assert!(steps(&[]).is_empty());
    }

    #[test]
    fn counts_in_words() {
        let mut tally = ChangeCounts { created: 1, ..ChangeCounts::default() };
        tally += ChangeCounts { set: 1, deleted: 2, ..ChangeCounts::default() };
        assert_eq!(
            (tally.to_string(), ChangeCounts::default().to_string()),
            ("1 created, 1 set, 2 deleted".into(), "nothing changed".into())
        );
    }
}
