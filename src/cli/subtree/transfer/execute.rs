//! Applies a set of node changes to a running ensemble, in as few transactions as the default
//! request size limit allows.
//!
//! Each write is conditional on the version that was read, so a concurrent change is never
//! overwritten.

use super::builder::Builder;
use super::plan::{ChangePlan, RejectedChange, TXN_BYTES_MAX, encoded_bytes, set_acl};
use super::sequence;
use super::{SubtreeEntry, trial};
use crate::connection::{ClientConnection, WINDOW};
use crate::error::CliError;
use crate::terminal::progress::NodeProgress;
use falconer_runtime::logging::stderr_line;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::limits::MULTI_OPS_MAX;
use falconer_wire::request::{CreateRequest, MultiOps, OPEN_ACL, Request};
use std::collections::VecDeque;
use std::ops::Range;

/// Number of counter steps from which the user is told why the command takes long.
const SLOW_COUNTER_STEPS: u64 = 1_000_000;

/// A write, with the path to show if it is rejected.
type NamedRequest<'p> = (&'p str, Request<'p>);

impl ChangePlan {
    /// Applies the whole plan. Its creates, deletes and sets may take several transactions only
    /// with `in_steps`. A plan that takes several requests is tried first, so that a missing
    /// permission stops it before it changes anything.
    pub(crate) fn execute(
        &mut self,
        connection: &mut ClientConnection,
        in_steps: bool,
        progress: &mut NodeProgress,
    ) -> Result<Option<RejectedChange>, CliError> {
        let rejected = self.execute_as(connection, in_steps, progress)?;

        // The ACL of a new parent may be what denies the permission.
        let is_denied = rejected
            .as_ref()
            .is_some_and(|change| change.code == Code::NO_AUTH);
        if is_denied
            && progress.done() == 0
            && let Some(builder) = Builder::for_plan(self, connection)
        {
            return builder.execute(self, in_steps, progress);
        }
        Ok(rejected)
    }

    /// Like [`Self::execute`], with only the identities of `connection`.
    pub(super) fn execute_as(
        &self,
        connection: &mut ClientConnection,
        in_steps: bool,
        progress: &mut NodeProgress,
    ) -> Result<Option<RejectedChange>, CliError> {
        let (paths, mut requests): (Vec<&str>, Vec<Request<'_>>) = self.writes(connection).unzip();
        let steps = steps(&requests);
        if steps.len() > 1 && !in_steps {
            let why = "the changes exceed the request size limit";
            return Err(CliError::Usage(format!(
                "{why} and need {} transactions; allow that with --in-steps",
                steps.len()
            )));
        }
        let scratches: Vec<String> = self
            .advance
            .iter()
            .map(|advance| advance.scratch(connection))
            .collect();
        let counters = || self.advance.iter().zip(&scratches);
        let counter_bytes: usize = counters()
            .map(|(advance, scratch)| advance.steps as usize * sequence::step_bytes(scratch))
            .sum();
        if self.protect.is_empty()
            && requests.iter().map(encoded_bytes).sum::<usize>() + counter_bytes <= TXN_BYTES_MAX
        {
            let mut advanced = Vec::new();
            for (advance, scratch) in counters() {
                requests.extend((0..advance.steps).flat_map(|_| sequence::step(scratch)));
                advanced.resize(requests.len() - paths.len(), &advance.path);
            }
            return Ok(connection.transaction(&requests)?.map(|(failed, code)| {
                match paths.get(failed) {
                    Some(path) => RejectedChange::of(&requests[failed], code, path),
                    None => {
                        RejectedChange::of_counter(code, advanced[failed - paths.len()].clone())
                    }
                }
            }));
        }
        if let Some(rejected) = trial::check(self, connection)? {
            return Ok(Some(rejected));
        }
        for step in steps {
            if let Some((failed, code)) = commit(connection, &requests[step.clone()], None)? {
                return Ok(Some(RejectedChange::of(
                    &requests[step.start + failed],
                    code,
                    paths[step.start + failed],
                )));
            }
            progress.add(step.len())?;
        }
        match self.advance_counters(connection, progress)? {
            None => self.set_acls(connection, |nodes| progress.add(nodes)),
            rejected => Ok(rejected),
        }
    }

    /// Applies the plan, except for counters, in as many transactions as it takes. `note` is added
    /// to each of them.
    pub(crate) fn execute_with_note(
        &self,
        connection: &mut ClientConnection,
        note: &Request<'_>,
    ) -> Result<Option<RejectedChange>, CliError> {
        let (paths, requests): (Vec<&str>, Vec<Request<'_>>) = self.writes(connection).unzip();
        for step in steps(&requests) {
            if let Some((failed, code)) = commit(connection, &requests[step.clone()], Some(note))? {
                return Ok(Some(match step.clone().nth(failed) {
                    Some(index) => RejectedChange::of(&requests[index], code, paths[index]),
                    None => RejectedChange::of(note, code, note.path().unwrap_or_default()),
                }));
            }
        }
        self.set_acls(connection, |_| Ok(()))
    }

    fn writes<'p>(
        &'p self,
        connection: &ClientConnection,
    ) -> impl Iterator<Item = NamedRequest<'p>> {
        let full = |entry: &SubtreeEntry| connection.full_path(&entry.path);
        let parents = self.parents.iter().map(|path| {
            (
                path.as_str(),
                Request::Create(CreateRequest {
                    path: path.into(),
                    data: None,
                    acl: OPEN_ACL,
                    mode: CreateMode::Persistent,
                }),
            )
        });
        let delete = self.delete.iter().map(move |entry| {
            (
                &*entry.path,
                Request::Delete {
                    path: full(entry).into(),
                    version: entry.version,
                },
            )
        });
        let create = self
            .create
            .iter()
            .map(move |entry| (&*entry.path, entry.create_request(full(entry))));
        let set = self.set.iter().map(move |entry| {
            (
                &*entry.path,
                Request::SetData {
                    path: full(entry).into(),
                    data: entry.data.as_deref(),
                    version: entry.version,
                },
            )
        });
        parents.chain(delete).chain(create).chain(set)
    }

    fn advance_counters(
        &self,
        connection: &mut ClientConnection,
        progress: &mut NodeProgress,
    ) -> Result<Option<RejectedChange>, CliError> {
        let steps: u64 = self
            .advance
            .iter()
            .map(|advance| u64::from(advance.steps))
            .sum();
        if steps >= SLOW_COUNTER_STEPS {
            stderr_line!(
                "advancing sequence counters by {steps} steps; do not create sequential nodes in \
                 the copy until this has finished"
            );
        }
        let mut pending = VecDeque::from(self.advance.clone());
        while !pending.is_empty() {
            if let Err(rejected) = sequence::advance_some(connection, &mut pending)? {
                return Ok(Some(rejected));
            }
            progress.add(0)?;
        }
        Ok(None)
    }

    /// Calls `on_set` with the number of ACLs that each round trip has set.
    fn set_acls(
        &self,
        connection: &mut ClientConnection,
        mut on_set: impl FnMut(usize) -> Result<(), CliError>,
    ) -> Result<Option<RejectedChange>, CliError> {
        for entries in self.protect.chunks(WINDOW) {
            let requests: Vec<Request<'_>> = entries
                .iter()
                .map(|entry| set_acl(entry, connection.full_path(&entry.path), entry.aversion))
                .collect();
            let codes: Vec<Code> = connection
                .call_all(&requests)?
                .iter()
                .map(|reply| reply.reply().err)
                .collect();
            on_set(codes.iter().filter(|code| **code == Code::OK).count())?;
            if let Some(failed) = codes.iter().position(|code| *code != Code::OK) {
                return Ok(Some(RejectedChange::of(
                    &requests[failed],
                    codes[failed],
                    &entries[failed].path,
                )));
            }
        }
        Ok(None)
    }
}

/// Sends `requests` and `note` as one transaction. A request too large for that is sent alone,
/// followed by the note.
fn commit(
    connection: &mut ClientConnection,
    requests: &[Request<'_>],
    note: Option<&Request<'_>>,
) -> Result<Option<(usize, Code)>, CliError> {
    if requests.len() > 1 || MultiOps::encode_ops(requests).len() <= TXN_BYTES_MAX {
        return connection.transaction(&requests.iter().chain(note).cloned().collect::<Vec<_>>());
    }
    for (at, request) in requests.iter().chain(note).enumerate() {
        let reply = connection
            .call_all(std::slice::from_ref(request))?
            .remove(0);
        if !reply.reply().is_ok() {
            return Ok(Some((at, reply.reply().err)));
        }
    }
    Ok(None)
}

/// Splits the requests into transactions that fit a server's default limits.
fn steps(requests: &[Request<'_>]) -> Vec<Range<usize>> {
    let mut steps = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    for (at, request) in requests.iter().enumerate() {
        let own = encoded_bytes(request);
        if at > start && (bytes + own > TXN_BYTES_MAX || at - start == MULTI_OPS_MAX - 1) {
            steps.push(start..at);
            start = at;
            bytes = 0;
        }
        bytes += own;
    }
    if start < requests.len() {
        steps.push(start..requests.len());
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::limits::FRAME_BYTES_MAX;

    #[test]
    fn transactions_fit_the_default_request_limit() {
        let set = |data| Request::SetData {
            path: "/a".into(),
            data: Some(data),
            version: -1,
        };
        let small = vec![0; 400_000];
        let large = vec![0; FRAME_BYTES_MAX];
        let requests = [
            set(&small),
            set(&small),
            set(&small),
            set(&large),
            set(&small),
        ];
        assert_eq!(steps(&requests), [0..2, 2..3, 3..4, 4..5]);
        assert!(steps(&[]).is_empty());
    }
}
