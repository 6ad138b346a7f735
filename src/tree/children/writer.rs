//! Creates and deletes the entries of child lists, and decides which parents have a log.
//!
//! A log takes as much memory as several nodes, so their number is limited in proportion to the
//! tree. Beyond that limit, a busy parent gets one only from a parent that has become idle.

use super::log::ChildLog;
use super::{ChildChange, ChildList, ChildStat};
use crate::TreeState;
use crate::heap::Heap;
use crate::nodes::{BUSY_PARENT_CHANGES, makes_parent_busy};
use crate::ordered::HeapBTree;
use crate::records::Record;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;

/// One log for this many nodes is 8 bytes for each.
pub(super) const NODES_PER_LOG: usize = 96;
/// The logs that a tree of any size may have. Unit tests must exceed the limit.
pub(super) const LOGS_MIN: usize = if cfg!(test) { 2 } else { 64 };
/// With fewer children, the names fit in a block or two, and a log would make them slower to list
/// and no faster to change.
const LOGGED_CHILDREN_MIN: u32 = 2 * BUSY_PARENT_CHANGES;
/// A parent that gets only a few more changes would not repay its log.
const LOGGED_CREATES_MIN: u32 = if cfg!(test) { 4 } else { 64 };

/// The parents that were given a log, in the order in which they are examined. Some may have lost
/// it since.
#[derive(Default)]
pub(crate) struct LoggedParents(VecDeque<LoggedParent>);

struct LoggedParent {
    number: u32,
    /// The parent is idle unless its pzxid has passed this.
    examined_at: Zxid,
}

impl TreeState {
    /// Adds a name that is absent, or removes one that is present. `record` is that of `parent`.
    #[inline(always)]
    pub(crate) fn change_child(
        &mut self,
        (parent, mut record): (u32, Record),
        name: &str,
        change: ChildChange,
        zxid: Zxid,
    ) {
        match record.children.log() {
            Some(log) if log.has_room_for(name) => {
                record
                    .children
                    .append(&mut self.heap, log, name, change, zxid);
                record.share_log_growth(self.heap.mem().records().current(parent));
            }
            _ => self.rewrite_children(parent, name, change, zxid),
        }
    }

    /// Like [`TreeState::change_child`], if there is no log with room.
    #[inline(never)]
    fn rewrite_children(&mut self, parent: u32, name: &str, change: ChildChange, zxid: Zxid) {
        let old = self.record(parent).children;
        let stat = old.stat();
        let gets_log = stat.count >= LOGGED_CHILDREN_MIN
            && ChildLog::accepts(name)
            && (old.log().is_some() || asks_for_log(stat, change) && self.grant_log(parent, zxid));

        let heap = &mut self.heap;
        if !gets_log {
            let children = old.changed(heap, name, change, zxid);
            return self.set_children(parent, children);
        }

        let names = old.merge(heap);
        let log = ChildLog::new(heap, names, stat.pzxid);
        let mut children = ChildList::new(names, stat);
        children.append(heap, log, name, change, zxid);
        self.set_children(parent, children);
    }

    /// Removes names that are present. This is fastest in name order.
    pub(crate) fn remove_children<'n>(
        &mut self,
        (parent, record): (u32, Record),
        mut names: impl ExactSizeIterator<Item = &'n str>,
        zxid: Zxid,
    ) {
        if names.len() == 1
            && let Some(name) = names.next()
        {
            return self.change_child((parent, record), name, ChildChange::Delete, zxid);
        }

        let mut stat = record.children.stat();
        stat.count -= names.len() as u32;
        stat.pzxid = zxid;

        let mut rest = HeapBTree::default();
        if stat.count == 0 {
            record.children.cleared(&mut self.heap);
        } else {
            rest = record.children.merge(&mut self.heap);
            rest.remove(&mut self.heap, names);
        }
        self.set_children(parent, ChildList::new(rest, stat));
    }

    pub(crate) fn set_children(&mut self, parent: u32, children: ChildList) {
        let (heap, root) = self.parts();
        root.nodes
            .change_record(heap, parent, |record| record.children = children);
    }

    /// Returns whether `parent`, which has no log, may have one.
    fn grant_log(&mut self, parent: u32, zxid: Zxid) -> bool {
        let logs_max = LOGS_MIN + self.node_count() / NODES_PER_LOG;
        if self.logged_parents.0.len() >= logs_max && !self.reclaim_log(zxid) {
            return false;
        }
        self.logged_parents.0.push_back(LoggedParent {
            number: parent,
            examined_at: zxid,
        });
        true
    }

    /// Examines the next parent, and takes its log if it is idle. Returns whether its place is free.
    fn reclaim_log(&mut self, zxid: Zxid) -> bool {
        let Some(next) = self.logged_parents.0.pop_front() else {
            return true;
        };
        let children = self.record(next.number).children;
        if children.log().is_none() {
            return true;
        }

        if children.stat().pzxid > next.examined_at {
            self.logged_parents.0.push_back(LoggedParent {
                examined_at: zxid,
                ..next
            });
            return false;
        }

        let names = children.merge(&mut self.heap);
        self.set_children(next.number, ChildList::new(names, children.stat()));
        true
    }
}

/// Returns whether a parent without a log is busy enough to ask for one with this change.
fn asks_for_log(stat: ChildStat, change: ChildChange) -> bool {
    let changes = match change {
        ChildChange::Create => stat.creates,
        ChildChange::Delete => stat.count,
    };
    stat.creates >= LOGGED_CREATES_MIN && makes_parent_busy(changes)
}

impl ChildList {
    /// Appends to `log`, which becomes the list's log.
    #[inline(always)]
    fn append(
        &mut self,
        heap: &mut Heap,
        mut log: ChildLog,
        name: &str,
        change: ChildChange,
        zxid: Zxid,
    ) {
        log.append(heap, name, change, zxid);
        self.object = log.handle;
        self.extent = log.extent;
        self.stat.pzxid = zxid;
    }
}
