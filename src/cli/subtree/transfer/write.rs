//! Writes a subtree that `cp` or `load` has read. All conflicts are found before the first write.

use super::plan::ChangePlan;
use super::sequence::{self, CounterAdvance, CounterOptions};
use super::{NodeParts, READ_AT_ONCE, SubtreeEntry, read_nodes, reports_types, stats};
use crate::connection::{ClientConnection, WINDOW};
use crate::error::CliError;
use crate::path;
use crate::subtree::clickhouse::check_not_clickhouse;
use crate::subtree::parents::{AnonymousWriter, NewParents, ParentAcl};
use crate::terminal::progress::NodeProgress;
use clap::Args;
use falconer_runtime::logging::stderr_line;
use falconer_tree::owner::NodeOwner;
use falconer_wire::acl_text::check_unmasked;
use falconer_wire::code::Code;
use falconer_wire::record::Stat;
use falconer_wire::request::opcode;

/// The options that `cp` and `load` share.
#[derive(Args, Debug)]
pub(crate) struct WriteOptions {
    /// Replace the data of existing nodes instead of failing.
    #[arg(long)]
    overwrite: bool,
    /// Copy a tree of ClickHouse's, although its replicated tables depend on the versions and times
    /// that a copy resets.
    #[arg(long)]
    reset_versions: bool,
    #[command(flatten)]
    parent_acl: ParentAcl,
    #[command(flatten)]
    counters: CounterOptions,
}

impl WriteOptions {
    /// Writes `entries`, which are in walk order, below `root`, and creates its missing parents. An
    /// error after the first transaction reports how many nodes were written.
    pub(crate) fn write(
        &self,
        connection: &mut ClientConnection,
        root: &str,
        mut entries: Vec<SubtreeEntry>,
    ) -> Result<(), CliError> {
        for entry in &mut entries {
            if !self.reset_versions {
                check_not_clickhouse(&entry.path)?;
            }
            entry.path = path::join(root, &entry.path);
            check_unmasked(&entry.acl_list())
                .map_err(|why| CliError::Usage(format!("{}: {why}", entry.path)))?;
        }
        let (mut plan, mut counter_gaps) = self.plan(connection, entries)?;

        let top_acl = plan.create.first().and_then(|top| top.acl.as_ref());
        let full_root = connection.full_path(root);
        let parents = NewParents::of(connection, &full_root, self.parent_acl.given(), top_acl)?;
        plan.parents = parents.paths().into();
        // A new parent must not issue the name of a sequential `root` again. Larger numbers are
        // more likely timestamps.
        if let Some((parent, number)) = sequence::parent(root).zip(sequence::suffix(root))
            && !plan.parents.is_empty()
            && number < sequence::STEPS_MAX
        {
            counter_gaps.push(CounterAdvance {
                path: parent.into(),
                steps: number + 1,
                may_expire: false,
            });
        }
        plan.plan_counters(counter_gaps, &self.counters)?;

        let anonymous = if plan.names_caller() {
            AnonymousWriter::Unchanged
        } else {
            AnonymousWriter::OtherSession
        };
        let total = plan.parents.len() + plan.create.len() + plan.set.len() + plan.protect.len();
        let mut progress = NodeProgress::new("written", total as u64);
        let done = parents.create_with(connection, anonymous, |session, parent_acl| {
            plan.parent_acl = Some(parent_acl);
            let rejected = plan.execute(session, true, &mut progress)?;
            rejected.map_or(Ok(()), |rejected| Err(rejected.error()))
        });
        done.map_err(|error| progress.stopped(error))
    }

    /// Returns the creates and sets, and the sequence counters of existing nodes that are behind.
    fn plan(
        &self,
        connection: &mut ClientConnection,
        mut entries: Vec<SubtreeEntry>,
    ) -> Result<(ChangePlan, Vec<CounterAdvance>), CliError> {
        let with_types = reports_types(connection)?;
        let mut counter_gaps = Vec::new();
        let exists = find_existing(connection, &entries, with_types, |entry, stat| {
            counter_gaps.extend(CounterAdvance::toward(entry, sequence::counter(stat)));
            self.check_conflict(entry, stat, with_types)
        })?;

        // Only the smaller part is moved, so that most entries are never held twice.
        let moves_existing = 2 * exists.iter().filter(|exists| **exists).count() < exists.len();
        let mut exists = exists.into_iter();
        let moved = entries.extract_if(.., |_| exists.next() == Some(moves_existing));
        let moved: Vec<SubtreeEntry> = moved.collect();
        let (create, mut set) = if moves_existing {
            (entries, moved)
        } else {
            (moved, entries)
        };
        let mut plan = ChangePlan {
            create,
            ..ChangePlan::default()
        };
        if self.overwrite {
            check_same_acls(connection, &set)?;
            for entry in &mut set {
                // The version of the source says nothing about the target.
                entry.version = -1;
            }
            plan.set = set;
        } else if let Some(root) = set.pop() {
            plan_root(connection, root, &mut plan)?;
        }
        Ok((plan, counter_gaps))
    }

    /// Fails if the node that exists in the place of `entry` stops the copy.
    fn check_conflict(
        &self,
        entry: &SubtreeEntry,
        existing: &Stat,
        with_types: bool,
    ) -> Result<(), CliError> {
        if self.overwrite {
            return check_same_type(entry, NodeOwner::of(existing.ephemeral_owner), with_types);
        }
        // The root node always exists, so it is not a conflict.
        if entry.path != path::ROOT {
            return Err(CliError::refused(
                opcode::CREATE,
                Code::NODE_EXISTS,
                &entry.path,
            ));
        }
        Ok(())
    }
}

/// Plans the data and the ACL of `/`, which exists. It takes them if it is the blank node of a
/// chroot.
fn plan_root(
    connection: &mut ClientConnection,
    wanted: SubtreeEntry,
    plan: &mut ChangePlan,
) -> Result<(), CliError> {
    let has_data = |entry: &SubtreeEntry| entry.data.as_ref().is_some_and(|data| !data.is_empty());
    if wanted.acl.is_none() && !has_data(&wanted) {
        return Ok(());
    }
    // The ACL of the real root appoints the operators.
    if connection.chroot().is_empty() {
        stderr_line!("the data and the ACL of / are not copied, because it already exists");
        return Ok(());
    }
    let live = read_nodes(connection, &[path::ROOT], NodeParts::ACL)?.remove(0);
    let missing = || CliError::refused(opcode::GET_DATA, Code::NO_NODE, path::ROOT);
    let (live, stat) = live.ok_or_else(missing)?;
    let needs_data = has_data(&wanted) && wanted.data != live.data;
    let needs_acl = wanted.acl.is_some() && wanted.acl != live.acl;
    // Another ACL could lock out the clients of the existing children.
    let is_in_use = live.acl.is_some() || has_data(&live) || stat.num_children > 0;
    if (needs_data && has_data(&live)) || (needs_acl && is_in_use) {
        return Err(CliError::Failed(format!(
            "the chroot {} is in use, and has other data or another ACL than the source's top node: \
             make them equal, or copy to a new path. Nothing was changed",
            connection.chroot()
        )));
    }
    if needs_data {
        plan.set.push(SubtreeEntry {
            data: wanted.data,
            version: live.version,
            ..SubtreeEntry::at(path::ROOT.into())
        });
    }
    if needs_acl {
        plan.protect.push(SubtreeEntry {
            acl: wanted.acl,
            aversion: live.aversion,
            ..SubtreeEntry::at(path::ROOT.into())
        });
    }
    Ok(())
}

/// Returns for each entry whether the server already has it, and calls `on_existing` for those.
fn find_existing(
    connection: &mut ClientConnection,
    entries: &[SubtreeEntry],
    with_types: bool,
    mut on_existing: impl FnMut(&SubtreeEntry, &Stat) -> Result<(), CliError>,
) -> Result<Vec<bool>, CliError> {
    let mut exists = vec![false; entries.len()];
    let mut next = 0;
    while next < entries.len() {
        let batch = next..entries.len().min(next + WINDOW);
        next = batch.end;
        let full_paths: Vec<String> = entries[batch.clone()]
            .iter()
            .map(|entry| connection.full_path(&entry.path))
            .collect();
        for (at, stat) in batch.zip(stats(connection, &full_paths, with_types)?) {
            if let Some(stat) = stat {
                exists[at] = true;
                on_existing(&entries[at], &stat)?;
                continue;
            }
            // A missing node has no descendants to ask about.
            let is_below =
                |later: &&SubtreeEntry| path::below(&entries[at].path, &later.path).is_some();
            next += entries[next..].iter().take_while(is_below).count();
        }
    }
    Ok(exists)
}

/// Fails if `entry` would overwrite a node with another lifetime. Without `is_known`, containers
/// and TTL nodes look persistent.
fn check_same_type(
    entry: &SubtreeEntry,
    existing: NodeOwner,
    is_known: bool,
) -> Result<(), CliError> {
    let why = match existing {
        NodeOwner::Session(_) => "it is ephemeral",
        _ if is_known && existing != entry.owner => {
            "its type or TTL differs from the source's; delete it first"
        }
        _ => return Ok(()),
    };
    Err(CliError::Failed(format!(
        "cannot overwrite {}: {why}. Nothing was changed",
        entry.path
    )))
}

/// Fails if protected data would overwrite a node that has another ACL. Setting the ACL afterwards
/// would expose the data in between.
fn check_same_acls(
    connection: &mut ClientConnection,
    entries: &[SubtreeEntry],
) -> Result<(), CliError> {
    let protected: Vec<&SubtreeEntry> =
        entries.iter().filter(|entry| entry.acl.is_some()).collect();
    for entries in protected.chunks(READ_AT_ONCE) {
        let paths: Vec<&str> = entries.iter().map(|entry| entry.path.as_str()).collect();
        for (entry, existing) in entries
            .iter()
            .zip(read_nodes(connection, &paths, NodeParts::ACL)?)
        {
            if existing.is_some_and(|(existing, _)| existing.acl != entry.acl) {
                let remedy = "set its ACL first, or copy with --no-acl. Nothing was changed";
                return Err(CliError::Failed(format!(
                    "cannot overwrite {}: its ACL differs from the source's; {remedy}",
                    entry.path
                )));
            }
        }
    }
    Ok(())
}
