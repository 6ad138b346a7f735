//! Divides a sequence of writes into parts that share no node, for threads that the host provides.

use crate::id_map::IdMap;
use std::sync::Mutex;

/// Threads that share the work of their caller. The result never depends on which thread runs a task, or when.
pub trait Workers: Send + Sync {
    /// Returns how many tasks can run at once, including the caller's.
    fn count(&self) -> usize;

    /// Returns the smallest number of node changes that is worth a task.
    fn task_changes_min(&self) -> usize;

    /// Calls `task` once for each index below `count`, and returns when all calls have.
    fn run(&self, count: usize, task: &(dyn Fn(usize) + Sync));
}

impl dyn Workers + '_ {
    /// Returns the results of `task` for the items, in their order.
    pub(crate) fn map<T: Send, R: Send>(&self, items: impl Iterator<Item = T>, task: impl Fn(T) -> R + Sync) -> Vec<R> {
        let slots: Vec<_> = items.map(|item| Mutex::new((Some(item), None))).collect();
        self.run(slots.len(), &|index| {
            let (item, result) = &mut *slots[index].lock().expect("lock poisoned");
            *result = item.take().map(&task);
        });
        slots.into_iter().map(|slot| slot.into_inner().expect("lock poisoned").1.expect("every task has run")).collect()
    }
}

/// A write in a union-find forest. The root of each tree is the first write of its group.
#[derive(Clone, Copy)]
struct GroupMember {
    earlier: usize,
    /// For a root, the changes of the whole group.
    changes: usize,
}

/// Groups the writes that depend on each other, directly or through other writes.
pub(crate) struct WriteGroups {
    writes: Vec<GroupMember>,
    /// The first write that uses each node, by the keyed hash of its path. A collision only joins two groups needlessly.
    users: IdMap<u64, usize>,
    changes: usize,
}

impl WriteGroups {
    pub(crate) fn with_capacity(writes: usize, nodes: usize) -> WriteGroups {
        WriteGroups { writes: Vec::with_capacity(writes), users: IdMap::with_capacity_and_hasher(nodes, Default::default()), changes: 0 }
    }

    pub(crate) fn add_write(&mut self, changes: usize) {
        self.writes.push(GroupMember { earlier: self.writes.len(), changes });
        self.changes += changes;
    }

    /// Notes that the last write uses the node with this key.
    #[inline]
    pub(crate) fn add_node(&mut self, key: u64) {
        let last = self.writes.len() - 1;
        let first = *self.users.entry(key).or_insert(last);
        if first != last {
            let (one, other) = (self.root(first), self.root(last));
            let changes = std::mem::take(&mut self.writes[one.max(other)].changes);
            self.writes[one.min(other)].changes += changes;
            self.writes[one.max(other)].earlier = one.min(other);
        }
    }

    fn root(&mut self, mut write: usize) -> usize {
        while self.writes[write].earlier != write {
            self.writes[write].earlier = self.writes[self.writes[write].earlier].earlier;
            write = self.writes[write].earlier;
        }
        write
    }

    /// Distributes the `writes` over up to `count` parts, each in the original order. Returns `None` if one part has most of the work.
    pub(crate) fn split<T: Copy>(self, writes: &[T], count: usize) -> Option<Vec<Vec<T>>> {
        let mut parts: Vec<_> = (0..count).map(|_| Vec::with_capacity(writes.len())).collect();
        let (mut loads, mut assigned, mut filling) = (vec![0; count], Vec::with_capacity(writes.len()), 0);
        for (member, write) in self.writes.iter().zip(writes) {
            let part = assigned.get(member.earlier).copied().unwrap_or_else(|| {
                // Consecutive groups stay together, because their nodes are often neighbours in memory.
                if loads[filling] + member.changes / 2 >= self.changes / count {
                    filling = (0..count).min_by_key(|part| loads[*part]).expect("there is a part");
                }
                loads[filling] += member.changes;
                filling
            });
            assigned.push(part);
            parts[part].push(*write);
        }
        parts.retain(|part| !part.is_empty());
        loads.iter().all(|load| 3 * load <= 2 * self.changes).then_some(parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(writes: &[&'static str], count: usize) -> Option<Vec<String>> {
        let mut groups = WriteGroups::with_capacity(0, 0);
        for write in writes {
            groups.add_write(1);
            write.bytes().for_each(|node| groups.add_node(node.into()));
        }
        Some(groups.split(writes, count)?.iter().map(|part| part.join(" ")).collect())
    }

    #[test]
    fn a_later_write_joins_earlier_groups() {
        assert_eq!(split(&["a", "x", "b", "y", "cb", "z", "ca", "xx"], 2).unwrap(), ["a b cb ca", "x y z xx"]);
        assert_eq!(split(&["a", "b", "a", "b"], 4).unwrap(), ["a a", "b b"]);
    }

    #[test]
    fn one_dominant_group_is_not_worth_splitting() {
        assert_eq!(split(&["ab", "bc", "x", "cd"], 2), None);
    }
}
