//! Applies a set of node changes to a running ensemble, in as few transactions as the default
//! request size limit allows.
//!
//! Each write is conditional on the version that was read, so a concurrent change is never
//! overwritten.

use super::acl_changes::{AclChanges, AclReport};
use super::builder;
use super::plan::{
    ChangePlan, RejectedChange, TXN_BYTES_MAX, encoded_bytes, transactions, with_chroot,
};
use super::versions::VersionSteps;
use super::{SubtreeEntry, quota_room, sequence, trial};
use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::terminal::progress::NodeProgress;
use falconer_runtime::logging::stderr_line;
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};
use std::collections::VecDeque;

/// Number of counter steps from which the user is told why the command takes long.
const SLOW_COUNTER_STEPS: u64 = 1_000_000;

/// A write, with the path to show if it is rejected.
type NamedRequest<'p> = (&'p str, Request<'p>);

/// A part of the creates, deletes and sets. Most plans have none after their counters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WritePhase {
    BeforeCounters,
    AfterCounters,
}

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
        self.late_creates = quota_room::late_creates(self, connection)?;
        let rejected = self.execute_as(connection, in_steps, progress)?;

        // The ACL of a new parent may be what denies the permission.
        let is_denied = rejected
            .as_ref()
            .is_some_and(RejectedChange::is_denied_by_parent);
        if is_denied && progress.done() == 0 {
            let retried = builder::execute(self, connection, in_steps, progress)?;
            return Ok(retried.unwrap_or(rejected));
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
        let chroot = connection.chroot().to_owned();
        let phases = [WritePhase::BeforeCounters, WritePhase::AfterCounters];
        let write_bytes = phases
            .into_iter()
            .flat_map(|phase| self.write_bytes(&chroot, phase));
        let counter_bytes = self.advance.iter().map(|advance| {
            advance.steps as usize * sequence::step_bytes(&advance.scratch(connection))
        });
        let bytes: usize = write_bytes.chain(counter_bytes).sum();
        let mut versions = VersionSteps::of(self, &chroot);
        if self.protect.is_empty() && bytes <= TXN_BYTES_MAX {
            versions.limit_to(TXN_BYTES_MAX - bytes);
            return self.commit_at_once(connection, versions);
        }

        let count = |phase| transactions(self.write_bytes(&chroot, phase)).len();
        let steps: usize = phases.into_iter().map(count).sum();
        if steps > 1 && !in_steps {
            let why = if self.late_creates.is_empty() {
                "the changes exceed the request size limit"
            } else {
                "the changes exceed the request size limit or fill a quota,"
            };
            return Err(CliError::Usage(format!(
                "{why} and need {steps} transactions; allow that with --in-steps"
            )));
        }
        if let Some(rejected) = trial::check(self, connection)? {
            return Ok(Some(rejected));
        }

        let mut report = AclReport::default();
        let result = AclChanges::around(self, connection, &mut report, |connection, changes| {
            for phase in phases {
                let on_commit = |nodes| progress.add(nodes);
                let mut rejected =
                    self.commit_in_steps(connection, phase, None, changes, on_commit)?;
                if rejected.is_none() && phase == WritePhase::BeforeCounters {
                    rejected = self.advance_counters(connection, progress)?;
                }
                if rejected.is_some() {
                    return Ok(rejected);
                }
            }
            versions.commit(connection, progress)?;
            versions.report();
            Ok(None)
        });
        progress.count(report.changed_count());
        if !matches!(result, Ok(None)) {
            report.print_all();
        }
        result
    }

    /// Applies the plan, except for counters, in as many transactions as it takes. `note` is added
    /// to each of them.
    pub(crate) fn execute_with_note(
        &self,
        connection: &mut ClientConnection,
        note: &Request<'_>,
        report: &mut AclReport,
    ) -> Result<Option<RejectedChange>, CliError> {
        AclChanges::around(self, connection, report, |connection, changes| {
            self.commit_in_steps(
                connection,
                WritePhase::BeforeCounters,
                Some(note),
                changes,
                |_| Ok(()),
            )
        })
    }

    /// Applies the writes, the counters and the versions in one transaction. A version that the
    /// server rejects is left out.
    fn commit_at_once(
        &self,
        connection: &mut ClientConnection,
        mut versions: VersionSteps<'_>,
    ) -> Result<Option<RejectedChange>, CliError> {
        let scratches: Vec<String> = self
            .advance
            .iter()
            .map(|advance| advance.scratch(connection))
            .collect();
        let chroot = connection.chroot().to_owned();
        let mut named: Vec<_> = self.writes(&chroot, WritePhase::BeforeCounters).collect();
        let first_counter = named.len();
        for (advance, scratch) in self.advance.iter().zip(&scratches) {
            let steps = (0..advance.steps).flat_map(|_| sequence::step(scratch));
            named.extend(steps.map(|step| (&*advance.path, step)));
        }
        let counters = first_counter..named.len();
        named.extend(self.writes(&chroot, WritePhase::AfterCounters));
        let (paths, writes): (Vec<&str>, Vec<Request<'_>>) = named.into_iter().unzip();

        loop {
            let (versioned, steps): (Vec<_>, Vec<_>) = versions.steps().unzip();
            let (failed, code) = match connection.transaction(&[&writes[..], &steps].concat()) {
                Ok(Some(failure)) => failure,
                Ok(None) => break,
                // This server's limit is below the default.
                Err(CliError::TooLarge { .. }) if !versions.is_empty() => {
                    versions.limit_to(0);
                    continue;
                }
                Err(error) => return Err(error),
            };
            match paths.get(failed) {
                None => versions.on_rejected(versioned[failed - paths.len()], code),
                Some(&path) if counters.contains(&failed) => {
                    return Ok(Some(RejectedChange::of_counter(code, path.into())));
                }
                Some(path) => return Ok(Some(RejectedChange::of(&writes[failed], code, path))),
            }
        }
        versions.report();
        Ok(None)
    }

    /// Commits the writes in order. Calls `on_commit` with the number of nodes in each transaction.
    fn commit_in_steps(
        &self,
        connection: &mut ClientConnection,
        phase: WritePhase,
        note: Option<&Request<'_>>,
        acl_changes: &mut AclChanges<'_>,
        mut on_commit: impl FnMut(usize) -> Result<(), CliError>,
    ) -> Result<Option<RejectedChange>, CliError> {
        let chroot = connection.chroot().to_owned();
        let mut writes = self.writes(&chroot, phase);
        for step in transactions(self.write_bytes(&chroot, phase)) {
            let (paths, requests): (Vec<&str>, Vec<Request<'_>>) =
                writes.by_ref().take(step.len()).unzip();
            acl_changes.on_send(&paths);
            let Some((failed, code)) = commit(connection, &requests, note)? else {
                on_commit(step.len())?;
                continue;
            };
            // A request that was sent on its own stays applied if only the note fails.
            if failed < requests.len() || !is_sent_alone(&requests) {
                acl_changes.on_rejected(&paths);
            }
            return Ok(Some(match (requests.get(failed), note) {
                (None, Some(note)) => {
                    RejectedChange::of(note, code, note.path().unwrap_or_default())
                }
                _ => RejectedChange::of(&requests[failed], code, paths[failed]),
            }));
        }
        Ok(None)
    }

    fn write_bytes(&self, chroot: &str, phase: WritePhase) -> impl Iterator<Item = usize> {
        self.writes(chroot, phase)
            .map(|(_, request)| encoded_bytes(&request))
    }

    /// Builds the requests one by one, because a plan may have millions.
    pub(super) fn writes<'p>(
        &'p self,
        chroot: &str,
        phase: WritePhase,
    ) -> impl Iterator<Item = NamedRequest<'p>> {
        let is_early = phase == WritePhase::BeforeCounters;
        let full = move |entry: &SubtreeEntry| with_chroot(chroot, &entry.path);
        let parents = self.parents.iter().map(|path| {
            (
                path.as_str(),
                Request::Create(CreateRequest {
                    path: path.into(),
                    data: None,
                    acl: self.parent_acl.as_ref().map_or(OPEN_ACL, EncodedAcl::list),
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
            .enumerate()
            .filter(move |(index, _)| self.late_creates.contains(index) != is_early)
            .map(move |(_, entry)| (&*entry.path, entry.create_request(full(entry))));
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
        let first = parents.chain(delete).take_while(move |_| is_early);
        first.chain(create).chain(set.take_while(move |_| is_early))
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
}

fn is_sent_alone(requests: &[Request<'_>]) -> bool {
    matches!(requests, [request] if encoded_bytes(request) > TXN_BYTES_MAX)
}

/// Sends `requests` and `note` as one transaction. A request too large for that is sent alone,
/// followed by the note.
pub(super) fn commit(
    connection: &mut ClientConnection,
    requests: &[Request<'_>],
    note: Option<&Request<'_>>,
) -> Result<Option<(usize, Code)>, CliError> {
    if !is_sent_alone(requests) {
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
