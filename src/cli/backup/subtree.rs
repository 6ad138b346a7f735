//! Restores a subtree of a running ensemble.
//!
//! Only nodes that differ are changed, in one transaction if it fits, and each write is conditional
//! on the version that was read. Ephemeral nodes, their ancestors and `/zookeeper` are never
//! deleted.

use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::output::{CommandOutput, counted};
use crate::path::child;
use crate::subtree::transfer::diff::{DiffOptions, SubtreeDiff};
use crate::subtree::transfer::plan::{ChangeCounts, ChangePlan, RejectedChange};
use crate::subtree::transfer::sequence::{CounterAdvance, CounterOptions, counter, parent, suffix};
use crate::subtree::transfer::{NodeParts, SubtreeEntry, read_subtree, reports_types, stats};
use crate::subtree::walk::{SYSTEM, walk_order};
use crate::terminal::ensemble_prompt::confirm_on;
use crate::terminal::progress::NodeProgress;
use clap::Args;
use falconer_runtime::logging::stderr_line;
use falconer_tree::owner::NodeOwner;
use falconer_tree::{AclId, NodeRef, TreeView};
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::code::Code;
use serde::Serialize;
use std::iter;

const NAMED_DELETIONS_MAX: usize = 5;

/// Options for restoring into a running ensemble.
#[derive(Args, Debug)]
pub(super) struct LiveRestoreOptions {
    /// Show the changes without making them.
    #[arg(long, requires = "running")]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, requires = "running")]
    pub yes: bool,
    /// Use several transactions if the changes do not fit in one. Clients see the intermediate
    /// states, and an error leaves the restore incomplete.
    #[arg(long, requires = "path")]
    in_steps: bool,
    /// Only create the nodes that are missing. Existing nodes stay as they are, and none is deleted.
    #[arg(long, requires = "path")]
    only_missing: bool,
    #[command(flatten)]
    counters: CounterOptions,
}

/// The result, for `--json`.
#[derive(Serialize)]
struct SubtreeSummary<'a> {
    path: &'a str,
    #[serde(flatten)]
    tally: ChangeCounts,
}

/// Makes the subtree at `root` equal to the one in `past`, and restores its missing ancestors.
pub(super) fn run(
    connection: &mut ClientConnection,
    out: &mut CommandOutput,
    past: &TreeView,
    root: &str,
    options: &LiveRestoreOptions,
) -> Result<(), CliError> {
    let top = past.find(&connection.full_path(root)).ok_or_else(|| {
        CliError::Failed(format!(
            "{root} does not exist in the backup at that point. To undo its deletion, use --before \
             with the zxid of the first delete that `falconer history` shows, and --only-missing \
             to keep what was written since"
        ))
    })?;
    if must_change_above_chroot(connection, past)? {
        let mut whole_tree = connection.without_chroot()?;
        let done = run(
            &mut whole_tree,
            out,
            past,
            &connection.full_path(root),
            options,
        );
        whole_tree.close();
        return done;
    }
    if !is_restorable(&top) {
        return Err(CliError::Failed(format!(
            "cannot restore {root}: it is ephemeral in the backup, or reserved for the server"
        )));
    }
    let wanted = entries_of(past, top, root);
    let (mut plan, mut counter_gaps) = compare(connection, wanted, root, options.only_missing)?;
    let ancestors = AncestorChanges::read(connection, past, root)?;
    plan.create.splice(0..0, ancestors.missing);
    counter_gaps.extend(ancestors.counter_gaps);
    plan.plan_counters(counter_gaps, &options.counters)?;
    plan.keeps_versions = true;
    let tally = plan.tally();
    let summary = format!("{root}: {tally}");
    let record = SubtreeSummary { path: root, tally };
    if plan.is_empty() {
        let outcome = if options.only_missing {
            "lacks no node of"
        } else {
            "already matches"
        };
        return out.result(&record, format_args!("{root} {outcome} the backup"));
    }
    report_deletions(&plan);
    if options.dry_run {
        return plan.show(out);
    }
    if !options.yes {
        confirm_on(connection, &summary, out)?;
    }
    let mut progress = NodeProgress::new("changed", 0);
    let failure = match plan.execute(connection, options.in_steps, &mut progress) {
        Ok(None) => None,
        Ok(Some(rejected)) => Some(explain(&rejected, progress.done())),
        Err(error) => Some(progress.stopped(error)),
    };
    drop(progress);
    failure.map_or_else(|| out.result(&record, summary), Err)
}

fn is_restorable(node: &NodeRef<'_>) -> bool {
    node.path() != SYSTEM && !NodeOwner::of(node.owner()).is_session()
}

/// Yields `top`, whose path is `root`, and its restorable descendants in walk order.
fn entries_of<'t>(
    past: &'t TreeView,
    top: NodeRef<'t>,
    root: &str,
) -> impl Iterator<Item = SubtreeEntry> + use<'t> {
    let mut entered = vec![(root.to_owned(), top.child_nodes())];
    let descendants = iter::from_fn(move || {
        loop {
            let (parent, children) = entered.last_mut()?;
            let Some(node) = children.find(is_restorable) else {
                entered.pop();
                continue;
            };
            let path = child(parent, node.name());
            entered.push((path.clone(), node.child_nodes()));
            return Some(entry_of(past, node, path));
        }
    });
    iter::once(entry_of(past, top, root.into())).chain(descendants)
}

/// Returns the changes that turn the live subtree into `wanted`, and the sequence counters of
/// existing nodes that are behind.
fn compare(
    connection: &mut ClientConnection,
    wanted: impl Iterator<Item = SubtreeEntry>,
    root: &str,
    only_missing: bool,
) -> Result<(ChangePlan, Vec<CounterAdvance>), CliError> {
    let has_types = reports_types(connection)?;
    let options = DiffOptions {
        only_missing,
        has_types,
    };
    let parts = NodeParts {
        acl: true,
        is_acl_optional: false,
        types: has_types,
    };
    let mut diff = SubtreeDiff::new(wanted, options);
    let read = read_subtree(connection, root, parts, |live| diff.on_live_node(live));
    match read {
        // Only a missing root is an error of a walk.
        Err(error) if error.is(Code::NO_NODE) => {}
        read => read?,
    }
    diff.finish()
}

fn entry_of(past: &TreeView, node: NodeRef<'_>, path: String) -> SubtreeEntry {
    let acl = (node.acl_id() != AclId::OPEN).then(|| {
        let entries: Vec<_> = past
            .acl(node.acl_id())
            .iter()
            .map(|acl| (acl.perms as u32, &*acl.scheme, &*acl.id))
            .collect();
        EncodedAcl::write(&entries)
    });
    let data = node.data().map(Into::into);
    let owner = NodeOwner::of(node.owner());
    let next_sequence = Some(node.creates());
    SubtreeEntry {
        data,
        acl,
        owner,
        next_sequence,
        version: node.version(),
        ..SubtreeEntry::at(path)
    }
}

/// Returns whether the parent of the chroot is missing, or would issue the chroot's name again.
fn must_change_above_chroot(
    connection: &mut ClientConnection,
    past: &TreeView,
) -> Result<bool, CliError> {
    let chroot = connection.chroot().to_owned();
    let Some((path, node)) = parent(&chroot).and_then(|path| Some((path, past.find(path)?))) else {
        return Ok(false);
    };
    Ok(live_counter(connection, path, node.creates())?
        .is_none_or(|live| would_reissue(&chroot, live, node.creates())))
}

/// Returns the counter of an ancestor, or `None` if it is missing. A user needs no permission on
/// the ancestors of a subtree, so one that cannot be read is taken to have `past_counter`.
fn live_counter(
    connection: &mut ClientConnection,
    full_path: &str,
    past_counter: u32,
) -> Result<Option<u32>, CliError> {
    let with_types = reports_types(connection)?;
    match stats(connection, &[full_path.into()], with_types) {
        Err(error) if error.is(Code::NO_AUTH) => Ok(Some(past_counter)),
        stats => Ok(stats?[0].as_ref().map(counter)),
    }
}

/// Returns whether `path` got its name from its parent's counter, and the live counter has yet to
/// reach that name.
fn would_reissue(path: &str, live_counter: u32, past_counter: u32) -> bool {
    suffix(path).is_some_and(|number| (live_counter..past_counter).contains(&number))
}

/// What a restore changes above its subtree. Existing ancestors keep their data and ACL.
#[derive(Default)]
struct AncestorChanges {
    /// Outermost first.
    missing: Vec<SubtreeEntry>,
    counter_gaps: Vec<CounterAdvance>,
}

impl AncestorChanges {
    fn read(
        connection: &mut ClientConnection,
        past: &TreeView,
        root: &str,
    ) -> Result<AncestorChanges, CliError> {
        let mut changes = AncestorChanges::default();
        let mut below = root;
        while let Some(path) = parent(below) {
            let full_path = connection.full_path(path);
            let entry = entry_of(
                past,
                past.find(&full_path)
                    .expect("the backup has the subtree's root"),
                path.into(),
            );
            let past_counter = entry.next_sequence.unwrap_or(0);
            match live_counter(connection, &full_path, past_counter)? {
                Some(live) if would_reissue(below, live, past_counter) => {
                    changes
                        .counter_gaps
                        .extend(CounterAdvance::toward(&entry, live));
                }
                Some(_) => {}
                None => changes.missing.insert(0, entry),
            }
            below = path;
        }
        Ok(changes)
    }
}

/// Names the nodes that the plan deletes for good, which the backup cannot bring back.
fn report_deletions(plan: &ChangePlan) {
    let is_recreated = |path: &str| {
        let order = |entry: &SubtreeEntry| walk_order(&entry.path, path);
        plan.create.binary_search_by(order).is_ok()
    };
    let deleted = plan.delete.iter().rev().map(|entry| &*entry.path);
    let lost: Vec<&str> = deleted.filter(|path| !is_recreated(path)).collect();
    if lost.is_empty() {
        return;
    }
    let mut named = lost[..lost.len().min(NAMED_DELETIONS_MAX)].join(", ");
    if lost.len() > NAMED_DELETIONS_MAX {
        named += ", ...";
    }
    stderr_line!(
        "this restore deletes {} that the backup lacks: {named}. --only-missing deletes nothing",
        counted(lost.len() as u64, "node")
    );
}

fn explain(rejected: &RejectedChange, changed: u64) -> CliError {
    let outcome = if changed == 0 {
        "nothing was changed".to_owned()
    } else {
        format!("{changed} nodes were already changed")
    };
    CliError::Failed(if rejected.is_overtaken() {
        format!(
            "another client changed {} during the restore; {outcome}. Run the command again",
            rejected.path
        )
    } else {
        format!("{}; {outcome}", rejected.error())
    })
}
