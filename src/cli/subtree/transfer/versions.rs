//! Gives the nodes that a restore creates their earlier data versions, which applications such as
//! ClickHouse rely on.
//!
//! No request sets a version. A new node is set to its own data once for each version, so no client
//! ever sees other data.

use super::SubtreeEntry;
use super::plan::{ChangePlan, TXN_BYTES_MAX, encoded_bytes, with_chroot};
use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::terminal::progress::NodeProgress;
use falconer_host::escape::Escaped;
use falconer_runtime::logging::stderr_line;
use falconer_wire::code::Code;
use falconer_wire::request::Request;
use std::collections::VecDeque;

/// A node with a higher version starts at 0.
const VERSION_MAX: i32 = 1000;

/// The new nodes that had a version.
pub(super) struct VersionSteps<'p> {
    chroot: String,
    /// The nodes that get their version, lowest first.
    raised: Vec<&'p SubtreeEntry>,
    /// The nodes that do not.
    left: Vec<&'p SubtreeEntry>,
}

impl<'p> VersionSteps<'p> {
    pub(super) fn of(plan: &'p ChangePlan, chroot: &str) -> VersionSteps<'p> {
        let versioned = plan.create.iter();
        let versioned = versioned.filter(|entry| plan.keeps_versions && entry.version != 0);
        let (mut raised, left): (Vec<_>, _) =
            versioned.partition(|entry| (1..=VERSION_MAX).contains(&entry.version));
        raised.sort_by_key(|entry| entry.version);
        VersionSteps {
            chroot: chroot.into(),
            raised,
            left,
        }
    }

    fn step(&self, entry: &'p SubtreeEntry, version: i32) -> Request<'p> {
        Request::SetData {
            path: with_chroot(&self.chroot, &entry.path).into(),
            data: entry.data.as_deref(),
            version,
        }
    }

    /// Leaves the nodes whose steps do not fit in `bytes`.
    pub(super) fn limit_to(&mut self, mut bytes: usize) {
        for entry in std::mem::take(&mut self.raised) {
            let needed = encoded_bytes(&self.step(entry, 0)) * entry.version as usize;
            if needed <= bytes {
                bytes -= needed;
                self.raised.push(entry);
            } else {
                self.left.push(entry);
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.raised.is_empty()
    }

    /// Yields each step with its node.
    pub(super) fn steps(&self) -> impl Iterator<Item = (&'p SubtreeEntry, Request<'p>)> {
        self.raised.iter().flat_map(move |&entry| {
            (0..entry.version).map(move |version| (entry, self.step(entry, version)))
        })
    }

    /// Leaves a node whose step the server has rejected. A missing permission leaves all nodes with
    /// the same ACL.
    pub(super) fn on_rejected(&mut self, rejected: &SubtreeEntry, code: Code) {
        let is_affected = |entry: &mut &SubtreeEntry| {
            entry.path == rejected.path || (code == Code::NO_AUTH && entry.acl == rejected.acl)
        };
        self.left.extend(self.raised.extract_if(.., is_affected));
    }

    /// Commits the steps of nodes that already exist, in as many transactions as it takes.
    pub(super) fn commit(
        &mut self,
        connection: &mut ClientConnection,
        progress: &mut NodeProgress,
    ) -> Result<(), CliError> {
        // Each node with the version that it has reached.
        let mut pending: VecDeque<_> = self.raised.drain(..).map(|entry| (entry, 0)).collect();
        while !pending.is_empty() {
            let batch = self.next_batch(&pending);
            let requests: Vec<Request<'_>> = batch.iter().map(|(_, step)| step.clone()).collect();
            match super::execute::commit(connection, &requests, None)? {
                None => {
                    for (index, _) in batch {
                        pending[index].1 += 1;
                    }
                    while pending
                        .pop_front_if(|(entry, at)| entry.version == *at)
                        .is_some()
                    {}
                }
                Some((failed, Code::NO_AUTH)) => {
                    let acl = &pending[batch[failed].0].0.acl;
                    let denied = pending.iter().filter(|(entry, _)| entry.acl == *acl);
                    self.left.extend(denied.map(|(entry, _)| *entry));
                    pending.retain(|(entry, _)| entry.acl != *acl);
                }
                // Another client has written or deleted the node.
                Some((failed, _)) => {
                    let overtaken = pending.remove(batch[failed].0);
                    self.left.extend(overtaken.map(|(entry, _)| entry));
                }
            }
            progress.add(0)?;
        }
        Ok(())
    }

    /// Returns the next steps that fit in a transaction, each with the position of its node.
    fn next_batch(&self, pending: &VecDeque<(&'p SubtreeEntry, i32)>) -> Vec<(usize, Request<'p>)> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (index, &(entry, reached)) in pending.iter().enumerate() {
            let step_bytes = encoded_bytes(&self.step(entry, reached));
            for version in reached..entry.version {
                bytes += step_bytes;
                if bytes > TXN_BYTES_MAX && !batch.is_empty() {
                    return batch;
                }
                batch.push((index, self.step(entry, version)));
            }
        }
        batch
    }

    /// Names the nodes that do not get their versions.
    pub(super) fn report(&self) {
        for SubtreeEntry { path, version, .. } in &self.left {
            stderr_line!("{} starts at version 0 instead of {version}", Escaped(path));
        }
    }
}
