//! `mirror --verify`: proves that a migration is complete. It reports "equal" only if all of these
//! hold:
//!
//! * The target is one healthy ensemble that is not the source, and it can write the nodes
//!   (`ensembles`).
//! * Every node of either side is equal, or is printed as an exclusion (`comparison`).
//! * Neither side changed between the first read and the last (`census`).
//!
//! It has its own traversal and its own exclusions, so that it does not repeat a mistake of the
//! copier.

mod census;
mod comparison;
mod ensembles;
mod reaped;

use super::Mirror;
use super::migration::{limiter, open};
use super::report::{MirrorReport, MirrorState};
use super::wrapped_counters::{self, GivenCounter};
use crate::error::CliError;
use census::{Census, TreeReader};
use comparison::Comparison;
use reaped::ReapedNodes;
use serde_json::json;
use std::thread;

const DIFFERENCES_SHOWN: usize = 20;
/// Sessions and other applications advance the zxid too, so a shared ensemble may never stand still
/// for a whole listing.
const LISTINGS_MAX: usize = 2;

pub(super) fn run(arguments: &Mirror) -> Result<(), CliError> {
    let source = open(
        arguments,
        arguments.source_access()?,
        &arguments.source.path,
    )?;
    let target = open(
        arguments,
        arguments.target_access()?,
        &arguments.target().path,
    )?;
    let mut source = TreeReader::new(source, limiter(arguments));
    let mut target = TreeReader::new(target, limiter(arguments));
    let done = verify(arguments, &mut source, &mut target);
    source.server.connection.close();
    target.server.connection.close();
    done
}

fn verify(
    arguments: &Mirror,
    source: &mut TreeReader,
    target: &mut TreeReader,
) -> Result<(), CliError> {
    if source.server.top != target.server.top {
        let ours = &source.server.top;
        let theirs = &target.server.top;
        return Err(CliError::Usage(format!(
            "the source is {ours} and the target {theirs}, but a migration keeps all paths"
        )));
    }
    let reached = ensembles::identify(&source.server, &target.server)?;
    let (original, copy) = thread::scope(|scope| {
        let copy = scope.spawn(|| target.read());
        (
            source.read(),
            copy.join().expect("reading a tree does not panic"),
        )
    });
    let mut original = original?;
    let copy = copy?;
    let mut report = MirrorReport::new(arguments.json);
    if !original.nodes.contains_key(source.server.top.as_str()) {
        return Err(CliError::Failed(format!(
            "{} does not exist",
            source.server.name
        )));
    }
    let given = &arguments.counter;
    wrapped_counters::check_given(given, |path| original.nodes.contains_key(path))?;
    for GivenCounter { path, next } in given {
        original.set_counter(path, *next);
    }
    let reaped = ReapedNodes::of(&original, &copy, arguments.allow_reaped);
    let mut comparison = Comparison::of(&original, &copy, &reaped);
    let is_different = !comparison.differences.is_empty();
    if !is_different {
        let mut counters = original.wrapped_counters(&mut source.server, given)?;
        counters.retain(|path, _| !reaped.contains(path));
        comparison.differences =
            ensembles::unusable_nodes(&mut target.server, &original, &counters)?;
    }
    if !comparison.differences.is_empty() {
        for (path, difference) in comparison.differences.iter().take(if arguments.json {
            usize::MAX
        } else {
            DIFFERENCES_SHOWN
        }) {
            report.out.result(
                &json!({ "path": path, "difference": difference }),
                format_args!("{path}: {difference}"),
            )?;
        }
        let count = comparison.differences.len();
        if is_different && is_explained_by_containers(&original, &copy) {
            return Err(CliError::Failed(format!(
                "the trees differ in {count} of their nodes, only because the source has deleted \
                 nodes that had lost all their children. ZooKeeper does that to containers, but \
                 does not reveal which nodes are containers. If no client has deleted them, \
                 repeat this command with --allow-reaped. Otherwise do not move the clients to \
                 the target"
            )));
        }
        return Err(CliError::Failed(format!(
            "the trees differ in {count} of their nodes; do not move the clients to the target"
        )));
    }
    ensembles::check_capacity(&target.server)?;
    check_unchanged([(target, &copy), (source, &original)])?;
    reached
        .iter()
        .try_for_each(|line| report.print(MirrorState::Copying, line))?;
    for (path, reason) in &comparison.exclusions {
        report.out.result(
            &json!({ "path": path, "excluded": reason }),
            format_args!("excluded {path}: {reason}"),
        )?;
    }
    report.print_equal(comparison.equal)
}

fn is_explained_by_containers(source: &Census, target: &Census) -> bool {
    let reaped = ReapedNodes::of(source, target, true);
    Comparison::of(source, target, &reaped)
        .differences
        .is_empty()
}

/// Fails if a side has changed since it was read.
fn check_unchanged(mut sides: [(&mut TreeReader, &Census); 2]) -> Result<(), CliError> {
    for _ in 0..LISTINGS_MAX {
        let mut has_advanced = false;
        for (reader, census) in &mut sides {
            has_advanced |= reader.list_again_if_advanced(census)?;
        }
        if !has_advanced {
            return Ok(());
        }
    }
    sides
        .iter_mut()
        .try_for_each(|(reader, _)| reader.check_watch())
}
