//! Finds the parents of entries that are in walk order, without an index of all their paths.

use super::SubtreeEntry;
use super::sequence::parent;
use crate::path::below;

/// Yields for each entry the position of its parent, if that is among the entries.
pub(super) fn parent_positions(entries: &[SubtreeEntry]) -> impl Iterator<Item = Option<usize>> {
    let mut ancestors: Vec<usize> = Vec::new();
    entries.iter().enumerate().map(move |(at, entry)| {
        let is_left = |above: &mut usize| below(&entries[*above].path, &entry.path).is_none();
        while ancestors.pop_if(is_left).is_some() {}
        let nearest = ancestors.last().copied();
        ancestors.push(at);
        nearest.filter(|above| parent(&entry.path) == Some(&entries[*above].path))
    })
}

/// Returns for each entry the number of its children among the entries.
pub(super) fn child_counts(entries: &[SubtreeEntry]) -> Vec<u32> {
    let mut counts = vec![0; entries.len()];
    for parent in parent_positions(entries).flatten() {
        counts[parent] += 1;
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_direct_children_are_counted() {
        let paths = ["/", "/a", "/a/b", "/a/c/orphan", "/a/d", "/a-b", "/a-b/c"];
        let entries = paths.map(|path| SubtreeEntry::at(path.into()));
        assert_eq!(child_counts(&entries), [2, 2, 0, 0, 0, 1, 0]);
        assert_eq!(child_counts(&entries[1..]), [2, 0, 0, 0, 1, 0]);
    }
}
