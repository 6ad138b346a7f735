//! Finds the sequence counters that are lower in a mirror's target than in its source.

use super::compare::ListedNode;
use super::endpoint::MirrorEndpoint;
use crate::error::CliError;
use crate::path::join;
use crate::subtree::transfer::SubtreeEntry;
use crate::subtree::transfer::sequence::{CounterAdvance, counter};
use falconer_tree::owner::NodeOwner;

/// Returns the advances that give the target the counters of `source_nodes`.
///
/// A server deletes an empty container once it has had a child. A mirror that keeps running would
/// recreate and advance it again and again, so such containers are included only if `is_final` is
/// true.
pub(super) fn lagging(
    target: &mut MirrorEndpoint,
    source_nodes: &[ListedNode],
    is_final: bool,
) -> Result<Vec<CounterAdvance>, CliError> {
    let used: Vec<&ListedNode> = source_nodes
        .iter()
        .filter(|(_, stat)| counter(stat) > 0)
        .collect();
    let copies = target.stats(used.iter().map(|(path, _)| path))?;
    let advances = used
        .into_iter()
        .zip(copies)
        .filter_map(|((path, source), copy)| {
            let owner = NodeOwner::of(source.ephemeral_owner);
            let copy = copy.filter(|copy| {
                is_final || owner != NodeOwner::Container || copy.num_children > 0
            })?;
            let wanted = SubtreeEntry {
                owner,
                next_sequence: Some(counter(source)),
                ..SubtreeEntry::at(join(&target.top, path))
            };
            CounterAdvance::toward(&wanted, counter(&copy))
        });
    Ok(advances.collect())
}
