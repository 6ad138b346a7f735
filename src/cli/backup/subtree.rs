//! Restores a subtree of a running ensemble.
//!
//! Only nodes that differ are changed, in one transaction if it fits, and each write is conditional
//! on the version that was read. Ephemeral nodes, their ancestors and `/zookeeper` are never
//! deleted.

use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::output::{CommandOutput, counted};
use crate::path::{child, join};
use crate::subtree::transfer::plan::{ChangeCounts, ChangePlan, RejectedChange};
use crate::subtree::transfer::sequence::{CounterAdvance, CounterOptions, counter, parent, suffix};
use crate::subtree::transfer::{NodeParts, Subtree, SubtreeEntry, reports_types, stats};
use crate::subtree::walk::SYSTEM;
use crate::terminal::ensemble_prompt::confirm_on;
use crate::terminal::progress::NodeProgress;
use clap::Args;
use falconer_core::tree::owner::NodeOwner;
use falconer_core::tree::{AclId, NodeRef, TreeView};
use falconer_runtime::logging::stderr_line;
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::code::Code;
use serde::Serialize;
use std::collections::{BTreeMap, HashMap, HashSet};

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

/// The subtree on the server.
struct LiveSubtree {
    nodes: BTreeMap<String, SubtreeEntry>,
    /// Each ephemeral node and each of its ancestors, with the path of that ephemeral node.
    pinned: HashMap<String, String>,
    /// False if the server does not report node types.
    has_types: bool,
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
             with the first zxid that `falconer history` shows for it, and --only-missing to keep \
             what was written since"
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
    let wanted = gather(past, top, root);
    if wanted.is_empty() {
        return Err(CliError::Failed(format!(
            "cannot restore {root}: it is ephemeral in the backup, or reserved for the server"
        )));
    }
    let live = LiveSubtree::read(connection, root)?;
    let (mut plan, mut counter_gaps) = if options.only_missing {
        find_missing(wanted, &live)
    } else {
        compare(wanted, live)?
    };
    let ancestors = AncestorChanges::read(connection, past, root)?;
    plan.create.splice(0..0, ancestors.missing);
    counter_gaps.extend(ancestors.counter_gaps);
    plan.plan_counters(counter_gaps, &options.counters)?;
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

/// Returns the non-ephemeral nodes at and below `top`, by path.
fn gather(past: &TreeView, top: NodeRef<'_>, root: &str) -> BTreeMap<String, SubtreeEntry> {
    let mut found = BTreeMap::new();
    let mut waiting = vec![(root.to_owned(), top)];
    while let Some((path, node)) = waiting.pop() {
        if node.path() == SYSTEM || NodeOwner::of(node.owner()).is_session() {
            continue;
        }
        waiting.extend(
            node.child_nodes()
                .map(|node| (child(&path, node.name()), node)),
        );
        found.insert(path.clone(), entry_of(past, node, path));
    }
    found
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
                None => {
                    changes
                        .counter_gaps
                        .extend(CounterAdvance::toward(&entry, 0));
                    changes.missing.insert(0, entry);
                }
            }
            below = path;
        }
        Ok(changes)
    }
}

impl LiveSubtree {
    /// The result is empty if `root` does not exist.
    fn read(connection: &mut ClientConnection, root: &str) -> Result<LiveSubtree, CliError> {
        let mut subtree = Subtree::default();
        let has_types = reports_types(connection)?;
        match subtree.read(
            connection,
            root,
            true,
            NodeParts {
                acl: true,
                is_acl_optional: false,
                types: has_types,
            },
        ) {
            Err(error) if error.is(Code::NO_NODE) && subtree.entries.is_empty() => {}
            read => read?,
        }
        let entries = subtree.entries.into_iter().map(|entry| SubtreeEntry {
            path: join(root, &entry.path),
            ..entry
        });
        let ephemerals = subtree.ephemerals.iter().map(|path| join(root, path));
        Ok(LiveSubtree::new(entries, ephemerals, has_types))
    }

    fn new(
        entries: impl Iterator<Item = SubtreeEntry>,
        ephemerals: impl Iterator<Item = String>,
        has_types: bool,
    ) -> LiveSubtree {
        let mut pinned = HashMap::new();
        for ephemeral in ephemerals {
            let ancestors = std::iter::successors(Some(ephemeral.as_str()), |path| parent(path));
            pinned.extend(ancestors.map(|path| (path.to_owned(), ephemeral.clone())));
        }
        LiveSubtree {
            nodes: entries.map(|entry| (entry.path.clone(), entry)).collect(),
            pinned,
            has_types,
        }
    }
}

/// Returns the changes that turn `live` into `wanted`, and the sequence counters that are behind.
/// Reports what it has to leave as it is.
fn compare(
    wanted: BTreeMap<String, SubtreeEntry>,
    mut live: LiveSubtree,
) -> Result<(ChangePlan, Vec<CounterAdvance>), CliError> {
    let mut plan = ChangePlan::default();
    let mut counter_gaps = Vec::new();
    let mut replaced = HashSet::new();
    let mut unknown_types = 0;
    for (path, entry) in wanted {
        let current = live.nodes.remove(&path);
        // The type of a node is immutable, so the node and its descendants are recreated.
        let is_replaced = |current: &SubtreeEntry| {
            (live.has_types && current.owner != entry.owner)
                || parent(&path).is_some_and(|parent| replaced.contains(parent))
        };
        match current {
            Some(current) if !is_replaced(&current) => {
                unknown_types += usize::from(!live.has_types && entry.owner != NodeOwner::None);
                counter_gaps.extend(CounterAdvance::toward(
                    &entry,
                    current.next_sequence.unwrap_or(0),
                ));
                if current.data != entry.data {
                    plan.set.push(SubtreeEntry {
                        data: entry.data,
                        version: current.version,
                        ..SubtreeEntry::at(path.clone())
                    });
                }
                if current.acl != entry.acl {
                    plan.protect.push(SubtreeEntry {
                        acl: entry.acl,
                        aversion: current.aversion,
                        ..SubtreeEntry::at(path)
                    });
                }
            }
            current => {
                if let Some(ephemeral) = live.pinned.get(&path) {
                    let why = format!(
                        "its type differs from that in the backup, and recreating it would delete \
                         the ephemeral node {ephemeral}"
                    );
                    return Err(CliError::Failed(format!(
                        "cannot restore {path}: {why}; nothing was changed"
                    )));
                }
                counter_gaps.extend(CounterAdvance::toward(&entry, 0));
                replaced.extend(current.is_some().then_some(path));
                plan.delete.extend(current);
                plan.create.push(entry);
            }
        }
    }
    for (path, entry) in live.nodes {
        match live.pinned.get(&path) {
            Some(ephemeral) => stderr_line!(
                "keeping {path}, which is not in the backup, because of the ephemeral node \
                 {ephemeral}"
            ),
            None => plan.delete.push(entry),
        }
    }
    if unknown_types > 0 {
        stderr_line!(
            "the server does not report node types: {unknown_types} existing nodes are assumed to \
             still be containers or TTL nodes"
        );
    }
    plan.delete.sort_by(|a, b| b.path.cmp(&a.path));
    Ok((plan, counter_gaps))
}

/// Returns the creates of the nodes that `live` lacks, and the sequence counters that are behind.
fn find_missing(
    wanted: BTreeMap<String, SubtreeEntry>,
    live: &LiveSubtree,
) -> (ChangePlan, Vec<CounterAdvance>) {
    let mut plan = ChangePlan::default();
    let mut counter_gaps = Vec::new();
    let mut occupied = HashSet::new();
    for (path, entry) in wanted {
        if let Some(current) = live.nodes.get(&path) {
            // A counter that is behind would issue the name of a restored child again.
            let counter = current.next_sequence.unwrap_or(0);
            counter_gaps.extend(CounterAdvance::toward(&entry, counter));
        } else if live.pinned.contains_key(&path) {
            stderr_line!("skipping {path} and its descendants: it is now an ephemeral node");
            occupied.insert(path);
        } else if parent(&path).is_some_and(|parent| occupied.contains(parent)) {
            occupied.insert(path);
        } else {
            counter_gaps.extend(CounterAdvance::toward(&entry, 0));
            plan.create.push(entry);
        }
    }
    (plan, counter_gaps)
}

/// Names the nodes that the plan deletes for good, which the backup cannot bring back.
fn report_deletions(plan: &ChangePlan) {
    let recreated: HashSet<&str> = plan.create.iter().map(|entry| &*entry.path).collect();
    let deleted = plan.delete.iter().rev().map(|entry| &*entry.path);
    let lost: Vec<&str> = deleted.filter(|path| !recreated.contains(path)).collect();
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Each node is a path and its data. The data "container" also makes it a container.
    fn entries(nodes: &[(&str, &str)]) -> impl Iterator<Item = SubtreeEntry> {
        nodes.iter().map(|&(path, data)| {
            let owner = if data == "container" {
                NodeOwner::Container
            } else {
                NodeOwner::None
            };
            SubtreeEntry {
                data: Some(data.into()),
                owner,
                version: 3,
                ..SubtreeEntry::at(path.into())
            }
        })
    }

    /// Returns the deleted, created and set paths.
    fn plan(
        wanted: &[(&str, &str)],
        live: &[(&str, &str)],
        ephemerals: &[&str],
    ) -> Result<[String; 3], CliError> {
        let live = LiveSubtree::new(
            entries(live),
            ephemerals.iter().map(|path| path.to_string()),
            true,
        );
        let (plan, _) = compare(
            entries(wanted)
                .map(|entry| (entry.path.clone(), entry))
                .collect(),
            live,
        )?;
        assert!(
            plan.set
                .iter()
                .chain(&plan.delete)
                .all(|entry| entry.version == 3)
        );
        Ok([plan.delete, plan.create, plan.set].map(|part| {
            part.into_iter()
                .map(|entry| entry.path)
                .collect::<Vec<_>>()
                .join(" ")
        }))
    }

    #[test]
    fn only_what_differs_is_changed() {
        let wanted = [
            ("/a", "container"),
            ("/a/new", ""),
            ("/a/other", "x"),
            ("/a/same", "x"),
        ];
        let live = [
            ("/a", "container"),
            ("/a/old", ""),
            ("/a/old/x", ""),
            ("/a/other", "y"),
            ("/a/same", "x"),
        ];
        assert_eq!(
            plan(&wanted, &live, &[]).unwrap(),
            ["/a/old/x /a/old", "/a/new", "/a/other"]
        );
        assert_eq!(
            plan(&wanted, &live, &["/a/old/lock"]).unwrap(),
            ["/a/old/x", "/a/new", "/a/other"]
        );
        assert!(plan(&wanted, &live, &["/a/new"]).is_err());
    }

    #[test]
    fn a_node_of_another_type_is_recreated_with_its_descendants() {
        let wanted = [("/a", "container"), ("/a-b", ""), ("/a/b", "")];
        let live = [("/a", ""), ("/a-b", ""), ("/a/b", "")];
        assert_eq!(
            plan(&wanted, &live, &[]).unwrap(),
            ["/a/b /a", "/a /a/b", ""]
        );
        assert!(plan(&wanted, &live, &["/a/b/lock"]).is_err());
    }
}
