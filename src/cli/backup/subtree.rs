//! Restores a subtree of a running ensemble.
//!
//! Only nodes that differ are changed, in one transaction if it fits, and each write is conditional on the version that was read.
//! Ephemeral nodes and `/zookeeper` are never changed.

use crate::changes::{ChangeCounts, ChangePlan, RejectedChange};
use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::output::CommandOutput;
use crate::parents::create_parents;
use crate::path::{below, child, join};
use crate::status::confirm_on;
use crate::transfer::{SubtreeEntry, SubtreeReader};
use crate::walk::SYSTEM;
use clap::Args;
use falconer_core::tree::owner::NodeOwner;
use falconer_core::tree::{AclId, NodeRef, TreeView, path};
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::code::Code;
use serde::Serialize;
use std::collections::BTreeMap;

/// Options for restoring into a running ensemble.
#[derive(Args, Debug)]
pub struct LiveRestoreOptions {
    /// Show the changes without making them.
    #[arg(long, requires = "running")]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, requires = "running")]
    pub yes: bool,
    /// Use several transactions if one is too small. Clients see the intermediate states, and an error leaves the restore incomplete.
    #[arg(long, requires = "path")]
    in_steps: bool,
}

/// The result, for `--json`.
#[derive(Serialize)]
struct SubtreeSummary<'a> {
    path: &'a str,
    #[serde(flatten)]
    tally: ChangeCounts,
}

/// Makes the subtree at `root` equal to the one in `past`.
pub fn run(
    to: &mut ClientConnection,
    out: &mut CommandOutput,
    past: &TreeView,
    root: &str,
    manner: &LiveRestoreOptions,
) -> Result<(), CliError> {
    let Some(top) = past.find(&to.full_path(root)) else {
        return Err(CliError::Failed(format!("{root} does not exist in the backup at that point")));
    };
    let changes = compare(gather(past, top, root), current(to, root)?);
    let tally = changes.tally();
    let (summary, record) = (format!("{root}: {tally}"), SubtreeSummary { path: root, tally });
    if changes.is_empty() {
        return out.result(&record, format_args!("{root} already matches the backup"));
    }
    if manner.dry_run {
        return changes.show(out);
    }
    if !manner.yes {
        confirm_on(to, &summary, out)?;
    }
    if root != path::ROOT {
        create_parents(to, &to.full_path(root))?;
    }
    if let Some(refusal) = changes.make(to, manner.in_steps, None)? {
        return Err(CliError::Failed(explain(&refusal)));
    }
    out.result(&record, summary)
}

/// Returns the non-ephemeral nodes at and below `top`, by path.
fn gather(past: &TreeView, top: NodeRef<'_>, place: &str) -> BTreeMap<String, SubtreeEntry> {
    let (mut found, mut waiting) = (BTreeMap::new(), vec![(place.to_owned(), top)]);
    while let Some((place, node)) = waiting.pop() {
        let owner = NodeOwner::of(node.owner());
        if node.path() == SYSTEM || matches!(owner, NodeOwner::Session(_)) {
            continue;
        }
        let acl = (node.acl_id() != AclId::OPEN).then(|| {
            let entries: Vec<_> = past.acl(node.acl_id()).iter().map(|acl| (acl.perms as u32, &*acl.scheme, &*acl.id)).collect();
            EncodedAcl::write(&entries)
        });
        waiting.extend(node.child_nodes().map(|node| (child(&place, node.name()), node)));
        let data = node.data().map(Into::into);
        found.insert(place.clone(), SubtreeEntry { path: place, data, acl, owner, version: -1, aversion: -1 });
    }
    found
}

/// Reads the live subtree, by path. It is empty if `root` does not exist.
fn current(to: &mut ClientConnection, root: &str) -> Result<BTreeMap<String, SubtreeEntry>, CliError> {
    let mut found = BTreeMap::new();
    let mut source = SubtreeReader::new(root, true, true);
    loop {
        let entries = match source.next(to) {
            Err(error) if error.is(Code::NO_NODE) && found.is_empty() => return Ok(found),
            entries => entries?,
        };
        if entries.is_empty() {
            return Ok(found);
        }
        for entry in entries {
            let place = join(root, &entry.path);
            found.insert(place.clone(), SubtreeEntry { path: place, ..entry });
        }
    }
}

/// Returns the changes that turn `there` into `wanted`.
fn compare(wanted: BTreeMap<String, SubtreeEntry>, mut there: BTreeMap<String, SubtreeEntry>) -> ChangePlan {
    let (mut changes, mut replaced) = (ChangePlan::default(), Vec::<String>::new());
    for (place, entry) in wanted {
        let is_below = |above: &String| below(above, &place).is_some();
        match there.remove(&place) {
            None => changes.create.push(entry),
            // The kind of a node is immutable, so the node and its descendants are recreated.
            Some(now) if place != path::ROOT && now.owner != entry.owner || replaced.iter().any(is_below) => {
                replaced.push(place);
                changes.delete.push(now);
                changes.create.push(entry);
            }
            Some(now) => {
                if now.data != entry.data {
                    changes.set.push(SubtreeEntry { version: now.version, path: place.clone(), data: entry.data, acl: None, ..now });
                }
                if now.acl != entry.acl {
                    changes.protect.push(SubtreeEntry { path: place, data: None, acl: entry.acl, ..now });
                }
            }
        }
    }
    changes.delete.extend(there.into_values());
    changes.delete.sort_by(|a, b| b.path.cmp(&a.path));
    changes
}

fn explain(refusal: &RejectedChange) -> String {
    let RejectedChange { code, path, transactions, .. } = refusal;
    let outcome =
        if *transactions == 0 { "nothing was changed".to_owned() } else { format!("{transactions} transactions were already committed") };
    match *code {
        Code::NOT_EMPTY => format!("{path} has ephemeral descendants, or another client has just created a child; {outcome}"),
        _ if refusal.is_overtaken() => format!("another client changed {path} during the restore; {outcome}. Run the command again"),
        _ => format!("{}; {outcome}", refusal.error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(path: &str, data: &str, owner: NodeOwner) -> (String, SubtreeEntry) {
        (path.into(), SubtreeEntry { path: path.into(), data: Some(data.into()), acl: None, owner, version: 3, aversion: 0 })
    }

    #[test]
    fn only_what_differs_is_changed() {
        let none = NodeOwner::None;
        let wanted = [entry("/a", "", none), entry("/a/new", "", none), entry("/a/other", "x", none), entry("/a/same", "x", none)];
        let there = [
            entry("/a", "", none),
            entry("/a/old", "", none),
            entry("/a/old/x", "", none),
            entry("/a/other", "y", none),
            entry("/a/same", "x", none),
        ];
        let plan = compare(wanted.into(), there.into());
        let paths = |part: &[SubtreeEntry]| part.iter().map(|entry| entry.path.clone()).collect::<Vec<_>>().join(" ");
        assert_eq!(
            (paths(&plan.delete), paths(&plan.create), paths(&plan.set)),
            ("/a/old/x /a/old".into(), "/a/new".into(), "/a/other".into())
        );
        assert_eq!(plan.set[0].version, 3);
        assert_eq!(plan.tally().to_string(), "1 created, 1 set, 2 deleted");
    }

    #[test]
    fn a_container_that_was_none_comes_again_with_everything_below() {
        let wanted = [entry("/a", "", NodeOwner::Container), entry("/a-b", "", NodeOwner::None), entry("/a/b", "", NodeOwner::None)];
        let there = [entry("/a", "", NodeOwner::None), entry("/a-b", "", NodeOwner::None), entry("/a/b", "", NodeOwner::None)];
        let plan = compare(wanted.into(), there.into());
        let paths = |part: &[SubtreeEntry]| part.iter().map(|entry| entry.path.clone()).collect::<Vec<_>>().join(" ");
        assert_eq!((paths(&plan.delete), paths(&plan.create)), ("/a/b /a".into(), "/a /a/b".into()));
    }
}
