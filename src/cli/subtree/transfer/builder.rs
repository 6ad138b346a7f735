//! Creates subtrees whose ACLs forbid this client to add children.
//!
//! Such a parent is created with one more ACL entry, for the writer's own identity, and gets its
//! final ACL at the end. So no other client ever has more access than the final ACL allows, even if
//! the process is killed.

use super::SubtreeEntry;
use super::order::child_counts;
use super::plan::{ChangePlan, RejectedChange};
use crate::connection::{ClientConnection, WINDOW};
use crate::error::CliError;
use crate::subtree::acls::{self, AclEntry, AclPool, for_caller};
use crate::subtree::identity;
use crate::terminal::progress::NodeProgress;
use falconer_core::acl::perm;
use falconer_runtime::logging::stderr_line;
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::code::Code;
use falconer_wire::request::Request;

/// Create and delete advance a sequence counter, and admin sets the final ACL.
const WRITER: AclEntry<'static> = for_caller(perm::CREATE | perm::DELETE | perm::ADMIN);

/// A parent's position among the creates, and its final ACL.
type PendingAcl = (usize, EncodedAcl);

/// Executes the plan with a temporary entry in the ACLs of its protected parents. Returns `None`,
/// and changes nothing, if such an entry cannot help.
pub(super) fn execute(
    plan: &mut ChangePlan,
    connection: &mut ClientConnection,
    in_steps: bool,
    progress: &mut NodeProgress,
) -> Result<Option<Option<RejectedChange>>, CliError> {
    let parents = protected_parents(plan);
    if parents.is_empty() {
        return Ok(None);
    }
    let first_create = connection.full_path(&plan.create[0].path);
    if identity::has_identity(connection, plan.parents.first().unwrap_or(&first_create))? {
        return build(plan, &parents, connection, in_steps, progress).map(Some);
    }
    // `auth` must not come to stand for an identity that ends with this process.
    if plan.names_caller() {
        return Ok(None);
    }
    let Some(mut session) = identity::temporary_session(connection)? else {
        return Ok(None);
    };
    let result = build(plan, &parents, &mut session, in_steps, progress);
    session.close();
    result.map(Some)
}

fn build(
    plan: &mut ChangePlan,
    parents: &[usize],
    session: &mut ClientConnection,
    in_steps: bool,
    progress: &mut NodeProgress,
) -> Result<Option<RejectedChange>, CliError> {
    let mut pool = AclPool::default();
    let admit = |&index: &usize| (index, admit_writer(&mut plan.create[index], &mut pool));
    let mut pending: Vec<PendingAcl> = parents.iter().map(admit).collect();
    let result = plan.execute_as(session, in_steps, progress);

    if !matches!(result, Ok(None)) {
        // A node that this plan has not created may belong to another client.
        let created = plan.created_by(progress.done() as usize);
        pending.retain(|(index, _)| created.contains(index));
    }
    let sealed = set_final_acls(session, &plan.create, &pending);
    if sealed.is_err() || result.as_ref().is_err_and(CliError::is_interruption) {
        for &index in parents {
            let path = &plan.create[index].path;
            stderr_line!("the ACL of {path} may keep an entry for this command");
        }
    }
    result.and_then(|rejected| sealed.map(|()| rejected))
}

/// Adds the temporary entry, and returns the final ACL.
fn admit_writer(parent: &mut SubtreeEntry, pool: &mut AclPool) -> EncodedAcl {
    let final_acl = parent.acl.take().expect("the parent is protected");
    parent.acl = Some(acls::extended(&final_acl.list(), &[WRITER]));
    pool.share(&mut parent.acl);
    final_acl
}

fn set_final_acls(
    session: &mut ClientConnection,
    creates: &[SubtreeEntry],
    pending: &[PendingAcl],
) -> Result<(), CliError> {
    let mut first_error = Ok(());
    for parents in pending.chunks(WINDOW) {
        let requests: Vec<Request<'_>> = parents
            .iter()
            .map(|(index, acl)| Request::SetAcl {
                path: session.full_path(&creates[*index].path).into(),
                acl: acl.list(),
                version: 0,
            })
            .collect();
        for ((index, _), reply) in parents.iter().zip(session.call_all(&requests)?) {
            // An empty container or TTL node may have expired.
            if reply.reply().err != Code::NO_NODE {
                first_error = first_error.and(reply.checked(&creates[*index].path).map(drop));
            }
        }
    }
    first_error
}

/// Returns the positions of the creates that have an ACL, and get children or a sequence counter.
fn protected_parents(plan: &ChangePlan) -> Vec<usize> {
    let advanced = plan.advanced_paths();
    let children = child_counts(&plan.create);
    let creates = plan.create.iter().enumerate();
    creates
        .filter(|(_, entry)| entry.acl.is_some())
        .filter(|(index, entry)| children[*index] > 0 || advanced.contains(&*entry.path))
        .map(|(index, _)| index)
        .collect()
}
