//! Which versions may still be read, and what has to stay because of them. Whoever reads a version holds its `Arc`; what a version
//! is the last to reach is doomed as soon as nobody holds that version or an older one that reaches it too.
//! Readers share nothing with the writer but the count of that `Arc`, and touch it only when they take a version up or drop it.
//! Refuses to free anything, and to know what is given up.

#[cfg(feature = "loom")]
use loom::sync::Arc;
use std::collections::VecDeque;
#[cfg(not(feature = "loom"))]
use std::sync::Arc;

/// Versions in use that are passed over in the search for such as are not. Few are held for long.
const HELD_LOOKED_AT: usize = 8;
/// Versions that are taken apart at most when one is published: after a reader that was far behind there are many.
const GONE_PER_VERSION: usize = 4;

/// What a reader holds: `V` stays as long.
pub(super) type Held<V> = Arc<V>;

struct Published<V, T> {
    number: u64,
    version: Held<V>,
    /// What it reaches and the version after it does not.
    given_up: Pile<T>,
}

/// A stack in blocks. A version that is held while a snapshot is written gathers millions, and growing must not copy them.
struct Pile<T> {
    full: Vec<Vec<T>>,
    top: Vec<T>,
}

impl<T> Pile<T> {
    const BLOCK: usize = 4096;

    fn len(&self) -> usize {
        self.full.len() * Self::BLOCK + self.top.len()
    }

    fn push(&mut self, what: T) {
        if self.top.len() == Self::BLOCK {
            self.full.push(std::mem::replace(&mut self.top, Vec::with_capacity(Self::BLOCK)));
        }
        self.top.push(what);
    }

    /// Up to `most` of the topmost block.
    fn take(&mut self, most: usize) -> std::vec::Drain<'_, T> {
        if self.top.is_empty() {
            self.top = self.full.pop().unwrap_or_default();
        }
        self.top.drain(self.top.len().saturating_sub(most)..)
    }
}

/// See the module heading.
pub(super) struct Versions<V, T> {
    published: VecDeque<Published<V, T>>,
}

impl<V, T> Versions<V, T> {
    pub(super) fn new() -> Versions<V, T> {
        Versions { published: VecDeque::new() }
    }

    /// Numbers ascend. Returns what readers hold.
    pub(super) fn publish(&mut self, number: u64, version: V) -> Held<V> {
        debug_assert!(self.published.back().is_none_or(|last| last.number < number), "versions are published in order");
        let version = Arc::new(version);
        self.published.push_back(Published { number, version: version.clone(), given_up: Pile { full: Vec::new(), top: Vec::new() } });
        version
    }

    /// The newest version is the last to reach this.
    pub(super) fn give_up(&mut self, what: T) {
        self.published.back_mut().expect("what is older is part of a version").given_up.push(what);
    }

    /// How much the newest version is the last to reach.
    pub(super) fn given_up(&self) -> usize {
        self.published.back().map_or(0, |last| last.given_up.len())
    }

    /// Finds versions that nobody reads any more. What they alone reached is doomed; the rest is up to the version before.
    /// `born`: the version that was the first to reach something. Looks at `most` things; the next call goes on.
    pub(super) fn reclaim(&mut self, mut most: usize, born: impl Fn(&T) -> u64, doomed: &mut Vec<T>) {
        let (mut at, mut gone_count) = (0, 0);
        while most > 0 && at + 1 < self.published.len() && at < HELD_LOOKED_AT && gone_count < GONE_PER_VERSION {
            // Ordered after everything that the last of its readers did.
            if Arc::get_mut(&mut self.published[at].version).is_none() {
                at += 1;
                continue;
            }
            let mut older = self.published.range_mut(..=at).rev();
            let (gone, before) = (older.next().expect("just seen"), older.next());
            let part = gone.given_up.take(most);
            most -= part.len();
            match before {
                None => doomed.extend(part),
                Some(before) => {
                    part.for_each(|what| if born(&what) <= before.number { before.given_up.push(what) } else { doomed.push(what) });
                }
            }
            if gone.given_up.len() == 0 {
                self.published.remove(at);
                gone_count += 1;
            }
        }
    }
}

#[cfg(all(test, not(feature = "loom")))]
mod tests {
    use super::*;

    #[test]
    fn things_go_with_the_last_version_that_reaches_them() {
        let (mut versions, mut doomed) = (Versions::<(), (u64, char)>::new(), Vec::new());
        let first = versions.publish(1, ());
        versions.give_up((1, 'a'));
        let second = versions.publish(2, ());
        versions.give_up((1, 'b'));
        versions.give_up((2, 'c'));
        let _third = versions.publish(3, ());
        drop(second);
        versions.reclaim(9, |what| what.0, &mut doomed);
        assert_eq!(doomed, [(2, 'c')], "the first version still reaches b");
        drop(first);
        versions.reclaim(9, |what| what.0, &mut doomed);
        assert_eq!(doomed, [(2, 'c'), (1, 'a'), (1, 'b')]);
    }

    #[test]
    fn what_a_version_has_gathered_goes_a_part_at_a_time() {
        let (mut versions, mut doomed) = (Versions::<(), u64>::new(), Vec::new());
        versions.publish(1, ());
        (0..9000).for_each(|what| versions.give_up(what));
        versions.publish(2, ());
        for count in [5000, 9000] {
            versions.reclaim(5000, |_| 1, &mut doomed);
            assert_eq!(doomed.len(), count);
        }
        doomed.sort_unstable();
        assert!(doomed.into_iter().eq(0..9000) && versions.published.len() == 1);
    }
}
