//! Changes the ACLs of existing nodes, without exposing their old or their new contents.
//!
//! No transaction can set an ACL. If the data came first, the old ACL would expose the new data; if
//! the ACL came first, it would expose the old data. So the change has three steps:
//!
//! 1. The node is restricted to what both ACLs grant, plus an entry for the writer.
//! 2. Its data and children are written.
//! 3. It gets the new ACL.
//!
//! The first step is needless if the contents stay, or if the new ACL grants all that the old one
//! does. After a failure, the node gets the ACL that belongs to its data, if the server is still
//! reachable. Otherwise it stays restricted.

use super::plan::{ChangePlan, RejectedChange};
use super::sequence::parent;
use super::{NodeParts, READ_AT_ONCE, SubtreeEntry, read_nodes};
use crate::connection::{ClientConnection, WINDOW};
use crate::error::CliError;
use crate::subtree::acls::{self, for_caller};
use crate::subtree::identity;
use falconer_core::acl::perm;
use falconer_runtime::logging::stderr_line;
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::code::Code;
use falconer_wire::request::{AclList, Request, opcode};
use std::collections::{BTreeMap, HashSet};

/// What a command has done to the ACL of a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AclState {
    /// The request got no response.
    Unknown,
    Restricted,
    Changed,
}

/// The ACLs that a command has changed, for the user to see if it fails.
#[derive(Default)]
pub(crate) struct AclReport(BTreeMap<String, AclState>);

impl AclReport {
    pub(super) fn changed_count(&self) -> usize {
        self.0
            .values()
            .filter(|state| **state == AclState::Changed)
            .count()
    }

    pub(crate) fn print_all(&self) {
        for (path, state) in &self.0 {
            match state {
                AclState::Unknown => stderr_line!("the ACL of {path} may have been changed"),
                AclState::Restricted => stderr_line!(
                    "the ACL of {path} was changed to what both its old and its new ACL grant, \
                     plus an entry for this command"
                ),
                AclState::Changed => stderr_line!("the ACL of {path} was changed"),
            }
        }
    }

    /// Returns true if a node may have neither its old nor its new ACL.
    pub(crate) fn is_unfinished(&self) -> bool {
        self.changed_count() < self.0.len()
    }

    fn set(&mut self, path: &str, state: Option<AclState>) -> Option<AclState> {
        match state {
            Some(state) => self.0.insert(path.into(), state),
            None => self.0.remove(path),
        }
    }
}

/// One setACL request.
struct AclWrite<'a> {
    path: &'a str,
    acl: AclList<'a>,
    version: i32,
    /// The state of the node afterwards; `None` if it has its old ACL again.
    state: Option<AclState>,
}

impl<'a> AclWrite<'a> {
    fn of(node: &'a SubtreeEntry, version: i32, state: Option<AclState>) -> AclWrite<'a> {
        AclWrite {
            path: &node.path,
            acl: node.acl_list(),
            version,
            state,
        }
    }
}

/// A node that needs the first step.
struct GuardedNode<'p> {
    old: SubtreeEntry,
    new: &'p SubtreeEntry,
    restricted_acl: EncodedAcl,
    is_restricted: bool,
    /// True from the moment that the server may have the new data.
    has_new_data: bool,
}

/// The ACL changes of a plan, while it is executed.
pub(super) struct AclChanges<'p> {
    guarded: BTreeMap<&'p str, GuardedNode<'p>>,
}

type Outcome = Result<Option<RejectedChange>, CliError>;

impl<'p> AclChanges<'p> {
    /// Changes the ACLs of `plan`, and calls `write` for its other changes in between.
    pub(super) fn around(
        plan: &'p ChangePlan,
        connection: &mut ClientConnection,
        report: &mut AclReport,
        write: impl FnOnce(&mut ClientConnection, &mut AclChanges<'p>) -> Outcome,
    ) -> Outcome {
        let mut changes = AclChanges {
            guarded: BTreeMap::new(),
        };
        if let Some(rejected) = changes.read_old_acls(plan, connection)? {
            return Ok(Some(rejected));
        }
        let outcome = match changes.restrict(connection, report) {
            Ok(None) => write(connection, &mut changes),
            failed => failed,
        };
        match &outcome {
            Ok(None) => return changes.finish(plan, connection, report),
            // The server may or may not have applied the last write, so neither ACL is safe.
            Err(error) if !matches!(error, CliError::Signal(_)) => {}
            // If this fails too, the report names the nodes that stay restricted.
            _ => drop(changes.lift_restrictions(connection, report)),
        }
        outcome
    }

    /// Call before the writes to these nodes are sent.
    pub(super) fn on_send(&mut self, paths: &[&str]) {
        self.note_data(paths, true);
    }

    pub(super) fn on_rejected(&mut self, paths: &[&str]) {
        self.note_data(paths, false);
    }

    fn note_data(&mut self, paths: &[&str], is_new: bool) {
        for path in paths {
            if let Some(node) = self.guarded.get_mut(*path) {
                node.has_new_data = is_new;
            }
        }
    }

    /// Finds the nodes that need the first step.
    fn read_old_acls(
        &mut self,
        plan: &'p ChangePlan,
        connection: &mut ClientConnection,
    ) -> Outcome {
        if plan.protect.is_empty() {
            return Ok(None);
        }
        let mut unwritten: HashSet<&str> = plan.protect.iter().map(|node| &*node.path).collect();
        let parents = plan.create.iter().filter_map(|node| parent(&node.path));
        for path in parents.chain(plan.set.iter().map(|node| &*node.path)) {
            unwritten.remove(path);
        }
        let rewritten: Vec<&SubtreeEntry> = plan
            .protect
            .iter()
            .filter(|node| !unwritten.contains(&*node.path))
            .collect();
        for nodes in rewritten.chunks(READ_AT_ONCE) {
            let paths: Vec<&str> = nodes.iter().map(|node| node.path.as_str()).collect();
            for (&new, old) in nodes
                .iter()
                .zip(read_nodes(connection, &paths, NodeParts::ACL)?)
            {
                let Some((old, _)) = old.filter(|(old, _)| old.aversion == new.aversion) else {
                    return Ok(Some(rejection(Code::BAD_VERSION, &new.path)));
                };
                if acls::includes(&new.acl_list(), &old.acl_list()) {
                    continue;
                }
                let common = acls::intersection(&old.acl_list(), &new.acl_list());
                let node = GuardedNode {
                    restricted_acl: acls::extended(&common.list(), &[for_caller(perm::ALL)]),
                    old: SubtreeEntry { data: None, ..old },
                    new,
                    is_restricted: false,
                    has_new_data: false,
                };
                self.guarded.insert(&new.path, node);
            }
        }
        Ok(None)
    }

    fn restrict(&mut self, connection: &mut ClientConnection, report: &mut AclReport) -> Outcome {
        let rejected = self.try_restrict(connection, report)?;
        let is_invalid = |change: &&RejectedChange| change.code == Code::INVALID_ACL;
        let Some(invalid) = rejected.as_ref().filter(is_invalid) else {
            return Ok(rejected);
        };
        // The entry for the writer is invalid if the session has no identity.
        let is_anonymous = !self.guarded.values().any(|node| node.is_restricted);
        if !is_anonymous || identity::is_temporary(connection) {
            return Ok(rejected);
        }
        if !identity::adopt_temporary(connection)? {
            return Err(CliError::Failed(format!(
                "cannot change both the ACL and the contents of {} without an identity: use --sasl \
                 or --tls-cert, or set its ACL first",
                invalid.path
            )));
        }
        self.try_restrict(connection, report)
    }

    fn try_restrict(
        &mut self,
        connection: &mut ClientConnection,
        report: &mut AclReport,
    ) -> Outcome {
        let writes = self.guarded.values().map(|node| AclWrite {
            path: &node.new.path,
            acl: node.restricted_acl.list(),
            version: node.old.aversion,
            state: Some(AclState::Restricted),
        });
        let writes: Vec<AclWrite<'_>> = writes.collect();
        let codes = set_acls(connection, &writes, report)?;
        let rejected = first_rejection(&writes, &codes);
        for (node, code) in self.guarded.values_mut().zip(codes) {
            node.is_restricted = code == Code::OK;
        }
        Ok(rejected)
    }

    /// Gives every node its new ACL.
    fn finish(
        &self,
        plan: &ChangePlan,
        connection: &mut ClientConnection,
        report: &mut AclReport,
    ) -> Outcome {
        let mut writes = Vec::new();
        for node in &plan.protect {
            let earlier_writes = i32::from(self.guarded.contains_key(node.path.as_str()));
            let version = node.aversion.wrapping_add(earlier_writes);
            writes.push(AclWrite::of(node, version, Some(AclState::Changed)));
        }
        let codes = set_acls(connection, &writes, report)?;
        Ok(first_rejection(&writes, &codes))
    }

    /// Gives each restricted node the ACL that belongs to its data.
    fn lift_restrictions(
        &self,
        connection: &mut ClientConnection,
        report: &mut AclReport,
    ) -> Result<(), CliError> {
        let mut writes = Vec::new();
        for node in self.guarded.values().filter(|node| node.is_restricted) {
            let version = node.old.aversion.wrapping_add(1);
            writes.push(if node.has_new_data {
                AclWrite::of(node.new, version, Some(AclState::Changed))
            } else {
                AclWrite::of(&node.old, version, None)
            });
        }
        set_acls(connection, &writes, report).map(drop)
    }
}

/// Sends all writes, even after one has been rejected, and returns their result codes.
fn set_acls(
    connection: &mut ClientConnection,
    writes: &[AclWrite<'_>],
    report: &mut AclReport,
) -> Result<Vec<Code>, CliError> {
    let mut codes = Vec::with_capacity(writes.len());
    for writes in writes.chunks(WINDOW) {
        let mut requests = Vec::new();
        let mut states_before = Vec::new();
        for write in writes {
            requests.push(Request::SetAcl {
                path: connection.full_path(write.path).into(),
                acl: write.acl,
                version: write.version,
            });
            states_before.push(report.set(write.path, Some(AclState::Unknown)));
        }
        let replies = connection.call_all(&requests)?;
        for ((write, before), reply) in writes.iter().zip(states_before).zip(replies) {
            let code = reply.reply().err;
            report.set(
                write.path,
                if code == Code::OK {
                    write.state
                } else {
                    before
                },
            );
            codes.push(code);
        }
    }
    Ok(codes)
}

fn first_rejection(writes: &[AclWrite<'_>], codes: &[Code]) -> Option<RejectedChange> {
    let (write, code) = writes
        .iter()
        .zip(codes)
        .find(|(_, code)| **code != Code::OK)?;
    Some(rejection(*code, write.path))
}

fn rejection(code: Code, path: &str) -> RejectedChange {
    RejectedChange::of_opcode(opcode::SET_ACL, code, path)
}
