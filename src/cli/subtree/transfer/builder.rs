//! Creates subtrees whose ACLs forbid this client to add children.
//!
//! Such a parent is created with one more ACL entry, and gets its final ACL at the end. The entry
//! names a digest identity whose random password only this process knows. So no other client ever
//! has more access than the final ACL allows, even if the process is killed.

use super::SubtreeEntry;
use super::plan::{ChangePlan, RejectedChange, set_acl};
use super::sequence::{SCRATCH_NAME, parent, step};
use super::trial::WRONG_VERSION;
use crate::connection::{ClientConnection, WINDOW};
use crate::error::CliError;
use crate::path::{ROOT, child};
use crate::storage::new_data_dir::random;
use crate::terminal::progress::NodeProgress;
use falconer_auth::digest::DigestAlgorithm;
use falconer_core::acl::digest_id;
use falconer_runtime::logging::stderr_line;
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::code::Code;
use falconer_wire::request::{OPEN_ACL, Request};

/// Create and delete advance a sequence counter, and admin sets the final ACL.
const CREATE_DELETE_ADMIN: u32 = 4 | 8 | 16;

/// A session with the user's identities and the temporary one.
pub(super) struct Builder {
    session: ClientConnection,
    id: String,
}

/// A parent's position among the creates, and its final ACL.
type PendingAcl = (usize, SubtreeEntry);

impl Builder {
    /// Returns `None` if a temporary identity cannot help, or the server accepts none.
    pub(super) fn for_plan(plan: &ChangePlan, connection: &ClientConnection) -> Option<Builder> {
        // The server would expand `auth` to the temporary identity too.
        let mut acls = plan
            .create
            .iter()
            .chain(&plan.protect)
            .filter_map(|entry| entry.acl.as_ref());
        let uses_auth = acls.any(|acl| acl.list().iter().any(|entry| entry.scheme == "auth"));
        if uses_auth || protected_parents(plan).is_empty() {
            return None;
        }

        let mut session = connection.another(None).ok()?;
        match add_identity(plan, &mut session) {
            Some(id) => Some(Builder { session, id }),
            None => {
                session.close();
                None
            }
        }
    }

    pub(super) fn execute(
        mut self,
        plan: &mut ChangePlan,
        in_steps: bool,
        progress: &mut NodeProgress,
    ) -> Result<Option<RejectedChange>, CliError> {
        let mut pending = self.admit_to_parents(plan);
        let result = plan.execute_as(&mut self.session, in_steps, progress);

        if !matches!(result, Ok(None)) {
            // A node that this plan has not created may belong to another client.
            let earlier_writes = plan.parents.len() + plan.delete.len();
            pending.retain(|(index, _)| ((earlier_writes + index) as u64) < progress.done());
        }
        let sealed = self.set_final_acls(&pending);
        if sealed.is_err() || matches!(result, Err(CliError::Closed | CliError::Timeout(_))) {
            stderr_line!(
                "some parents may keep an ACL entry for digest:{}, which no client can use",
                self.id
            );
        }

        self.session.close();
        result.and_then(|rejected| sealed.map(|()| rejected))
    }

    fn admit_to_parents(&self, plan: &mut ChangePlan) -> Vec<PendingAcl> {
        let parents = protected_parents(plan);
        let admit = |index: usize| {
            let parent = &mut plan.create[index];
            let acl = parent.acl.take();
            let list = acl.as_ref().map_or(OPEN_ACL, EncodedAcl::list);
            let entries: Vec<_> = list
                .iter()
                .map(|entry| (entry.perms, entry.scheme, entry.id))
                .chain([(CREATE_DELETE_ADMIN, "digest", self.id.as_str())])
                .collect();
            parent.acl = Some(EncodedAcl::write(&entries));
            (
                index,
                SubtreeEntry {
                    acl,
                    ..SubtreeEntry::at(parent.path.clone())
                },
            )
        };
        parents.into_iter().map(admit).collect()
    }

    fn set_final_acls(&mut self, pending: &[PendingAcl]) -> Result<(), CliError> {
        let mut first_error = Ok(());
        for parents in pending.chunks(WINDOW) {
            let requests: Vec<Request<'_>> = parents
                .iter()
                .map(|(_, parent)| set_acl(parent, self.session.full_path(&parent.path), 0))
                .collect();
            for ((_, parent), reply) in parents.iter().zip(self.session.call_all(&requests)?) {
                // An empty container or TTL node may have expired.
                if reply.reply().err != Code::NO_NODE {
                    first_error = first_error.and(reply.checked(&parent.path).map(drop));
                }
            }
        }
        first_error
    }
}

/// Returns the positions of the creates that have an ACL, and get children or a sequence counter.
fn protected_parents(plan: &ChangePlan) -> Vec<usize> {
    let parents = plan.planned_parents();
    let is_parent = |path: &str| parents.has_children(path) || parents.has_advance(path);
    let creates = plan.create.iter().enumerate();
    creates
        .filter(|(_, entry)| entry.acl.is_some() && is_parent(&entry.path))
        .map(|(index, _)| index)
        .collect()
}

/// Authenticates with a new password, and returns its id in ACLs. That depends on the server's
/// digest algorithm, so each is tried in a transaction that cannot commit.
fn add_identity(plan: &ChangePlan, session: &mut ClientConnection) -> Option<String> {
    let credentials = format!("falconer-copy:{:032x}", random().ok()?);
    session
        .authenticate(&format!("digest:{credentials}"))
        .ok()?;

    let first_create = session.full_path(&plan.create.first()?.path);
    let outermost = plan.parents.first().unwrap_or(&first_create);
    let path = child(parent(outermost)?, "falconer-trial");
    let scratch = child(&path, SCRATCH_NAME);
    let mut ids =
        DigestAlgorithm::all().map(|algorithm| digest_id(algorithm, credentials.as_bytes()));
    ids.find(|id| {
        let stand_in = SubtreeEntry {
            acl: Some(EncodedAcl::write(&[(CREATE_DELETE_ADMIN, "digest", id)])),
            ..SubtreeEntry::at(path.clone())
        };
        let [create_child, _] = step(&scratch);
        let requests = [
            stand_in.create_request(path.clone()),
            create_child,
            Request::Check {
                path: ROOT.into(),
                version: WRONG_VERSION,
            },
        ];
        matches!(session.transaction(&requests), Ok(Some((2, _))))
    })
}
