//! Reads a subtree from Falconer as of one zxid.

use super::{NodeParts, SubtreeEntry, copyable_acl, implements};
use crate::connection::ClientConnection;
use crate::error::CliError;
use falconer_runtime::logging::stderr_line;
use falconer_tree::owner::is_session;
use falconer_wire::code::Code;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::request::{Request, opcode};
use falconer_wire::subtree_page::{PageContents, SubtreePage};
use falconer_wire::zxid::Zxid;

/// Pages per round trip. Each has about 256 KiB at most, or one large node.
const PAGES_AT_ONCE: usize = 16;

/// Returns true if the server has subtree pages. ZooKeeper and release 0.8.0 do not.
pub(super) fn are_supported(server: &ClientConnection) -> Result<bool, CliError> {
    implements(server, &request("/", false))
}

fn request(full_path: &str, is_first: bool) -> Request<'_> {
    Request::Extension(ExtensionRequest::SubtreePage {
        path: full_path.into(),
        is_first,
    })
}

/// Calls `take` for `root` and its descendants in walk order, and returns their zxid. Unreadable
/// nodes are reported on standard error, and the read then ends with an error.
pub(super) fn read(
    from: &mut ClientConnection,
    root: &str,
    parts: NodeParts,
    mut take: impl FnMut(SubtreeEntry),
) -> Result<Zxid, CliError> {
    let full_root = from.full_path(root);
    let mut requests = vec![request(&full_root, false); PAGES_AT_ONCE];
    requests[0] = request(&full_root, true);
    let mut unreadable = 0;
    loop {
        for reply in from.call_all(&requests)? {
            if reply.reply().err == Code::BAD_ARGUMENTS {
                return Err(CliError::Failed(format!(
                    "cannot read {root}: the server has released the version that was being read, \
                     because the reading was too slow or its memory is short. Try again"
                )));
            }
            let reply = reply.checked(root)?;
            let page = SubtreePage::decode(reply.reply().body)?;
            for node in page.nodes {
                let path = from.shown_path(&node.path);
                match node.contents {
                    Some(contents) => take(entry_of(path, &contents, parts)?),
                    None => {
                        let denial = CliError::refused(opcode::GET_CHILDREN2, Code::NO_AUTH, path);
                        stderr_line!("{denial}");
                        unreadable += 1;
                    }
                }
            }
            match (page.is_last, unreadable) {
                (false, _) => {}
                (true, 0) => return Ok(page.zxid.into()),
                (true, _) => return Err(CliError::Unreadable(unreadable)),
            }
        }
        requests[0] = request(&full_root, false);
    }
}

fn entry_of(
    path: &str,
    contents: &PageContents<'_>,
    parts: NodeParts,
) -> Result<SubtreeEntry, CliError> {
    let mut entry = SubtreeEntry::at(path.into());
    entry.set_stats(&contents.stat, &contents.stat);
    // No copy has ephemeral nodes, so their ACLs need not be visible.
    if is_session(contents.stat.ephemeral_owner) {
        return Ok(entry);
    }
    entry.data = contents.data.map(Into::into);
    if parts.acl {
        entry.acl = copyable_acl(path, &contents.acl, parts)?;
    }
    Ok(entry)
}
