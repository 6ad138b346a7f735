//! Writes a subtree that `cp` or `load` has read. All conflicts are found before the first write.

use super::plan::ChangePlan;
use super::sequence::{self, CounterAdvance, CounterOptions};
use super::{NodeParts, READ_AT_ONCE, SubtreeEntry, read_nodes, reports_types, stats};
use crate::connection::{ClientConnection, WINDOW};
use crate::error::CliError;
use crate::path;
use crate::subtree::parents::{AnonymousWriter, NewParents, ParentAcl};
use crate::terminal::progress::NodeProgress;
use clap::Args;
use falconer_core::tree::owner::NodeOwner;
use falconer_runtime::logging::stderr_line;
use falconer_wire::code::Code;
use falconer_wire::record::Stat;
use falconer_wire::request::opcode;
use std::collections::HashMap;

/// The options that `cp` and `load` share.
#[derive(Args, Debug)]
pub(crate) struct WriteOptions {
    /// Replace the data of existing nodes instead of failing.
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    parent_acl: ParentAcl,
    #[command(flatten)]
    counters: CounterOptions,
}

impl WriteOptions {
    /// Writes `entries` below `root`, and creates its missing parents. An error after the first
    /// transaction reports how many nodes were written.
    pub(crate) fn write(
        &self,
        connection: &mut ClientConnection,
        root: &str,
        mut entries: Vec<SubtreeEntry>,
    ) -> Result<(), CliError> {
        sort_distinct(&mut entries)?;
        for entry in &mut entries {
            entry.path = path::join(root, &entry.path);
        }
        let (mut plan, mut counter_gaps) = self.plan(connection, entries)?;
        check_same_acls(connection, &plan.set)?;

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
        let total = plan.parents.len() + plan.create.len() + plan.set.len();
        let mut progress = NodeProgress::new("written", total as u64);
        let done = parents.create_with(connection, anonymous, |session, parent_acl| {
            plan.parent_acl = Some(parent_acl);
            let rejected = plan.execute(session, true, &mut progress)?;
            rejected.map_or(Ok(()), |rejected| Err(rejected.error()))
        });
        done.map_err(|error| progress.stopped(error))
    }

    /// Returns the creates and sets, and the sequence counters that are behind.
    fn plan(
        &self,
        connection: &mut ClientConnection,
        mut entries: Vec<SubtreeEntry>,
    ) -> Result<(ChangePlan, Vec<CounterAdvance>), CliError> {
        let with_types = reports_types(connection)?;
        let existing = existing_nodes(connection, &entries, with_types)?;
        let counter_gaps = entries.iter().filter_map(|entry| {
            let current = existing.get(&entry.path).map_or(0, sequence::counter);
            CounterAdvance::toward(entry, current)
        });
        let counter_gaps = counter_gaps.collect();

        let mut plan = ChangePlan::default();
        for entry in entries.extract_if(.., |entry| existing.contains_key(&entry.path)) {
            if self.overwrite {
                let owner = NodeOwner::of(existing[&entry.path].ephemeral_owner);
                check_same_type(&entry, owner, with_types)?;
                // The version of the source says nothing about the target.
                plan.set.push(SubtreeEntry {
                    version: -1,
                    ..entry
                });
            } else if entry.path != path::ROOT {
                return Err(CliError::refused(
                    opcode::CREATE,
                    Code::NODE_EXISTS,
                    &entry.path,
                ));
            } else if entry.acl.is_some() || entry.data.is_some_and(|data| !data.is_empty()) {
                // The root node always exists, so it is not a conflict.
                stderr_line!("the data and the ACL of / are not copied, because it already exists");
            }
        }
        plan.create = entries;
        Ok((plan, counter_gaps))
    }
}

/// Sorts the entries in walk order, and fails if two have the same path.
pub(super) fn sort_distinct(entries: &mut [SubtreeEntry]) -> Result<(), CliError> {
    entries.sort_unstable_by(|a, b| a.path.split('/').cmp(b.path.split('/')));
    match entries.windows(2).find(|pair| pair[0].path == pair[1].path) {
        Some(twice) => Err(CliError::Failed(format!(
            "the input contains {} twice",
            twice[0].path
        ))),
        None => Ok(()),
    }
}

/// Returns the `Stat` of each entry that the server already has. The entries are in walk order.
fn existing_nodes(
    connection: &mut ClientConnection,
    mut entries: &[SubtreeEntry],
    with_types: bool,
) -> Result<HashMap<String, Stat>, CliError> {
    let mut existing = HashMap::new();
    while !entries.is_empty() {
        let (batch, rest) = entries.split_at(entries.len().min(WINDOW));
        let full_paths: Vec<String> = batch
            .iter()
            .map(|entry| connection.full_path(&entry.path))
            .collect();
        entries = rest;
        for (entry, stat) in batch
            .iter()
            .zip(stats(connection, &full_paths, with_types)?)
        {
            match stat {
                Some(stat) => drop(existing.insert(entry.path.clone(), stat)),
                // A missing node has no descendants to ask about.
                None => {
                    let is_below =
                        |later: &&SubtreeEntry| path::below(&entry.path, &later.path).is_some();
                    entries = &entries[entries.iter().take_while(is_below).count()..];
                }
            }
        }
    }
    Ok(existing)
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
