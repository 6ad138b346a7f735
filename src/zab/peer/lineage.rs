//! Relates the cluster id of an ensemble that `falconer recover` has rebuilt to the id that it
//! replaces, so that servers of both histories can say what has happened when they meet. The upper
//! half of an id is random, and the lower half of a rebuilt one is that of the old upper.
//!
//! If the operator has said that the new ensemble supersedes the old one, the top 32 bits of its id
//! are a mark that is derived from the old id. The intent thus reaches every new server with the
//! id.
//!
//! A second rebuild moves that mark to the lower half. A server of the first ensemble can then
//! reconstruct the id in between, and check both marks. A third rebuild leaves no trace of it.

use xxhash_rust::xxh3::xxh3_64;

const MARK_SHIFT: u32 = 96;

/// The explanation for a peer whose ensemble was rebuilt from this server's.
pub(crate) const REBUILT_THERE: &str = "`falconer recover` has rebuilt its ensemble from this one, so \
    this server has the replaced history";
/// The explanation for a peer from whose ensemble this server's was rebuilt.
pub(crate) const REPLACED_THERE: &str =
    "it has the history that `falconer recover` has replaced with this server's";
/// The explanation for a peer whose ensemble was rebuilt from the same one as this server's.
pub(crate) const REBUILT_BOTH: &str = "`falconer recover` has rebuilt both from the same ensemble";

/// Returns the cluster id of an ensemble that is rebuilt from `old`.
pub fn rebuilt_from(old: u128, random: u128) -> u128 {
    let new = random & !u128::from(u64::MAX) | old >> 64;
    // Chance must not fence an ensemble.
    new ^ u128::from(supersedes_directly(old, new)) << MARK_SHIFT
}

/// Adds the mark to the id `rebuilt` of an ensemble that is rebuilt from `old`.
pub fn superseding(old: u128, rebuilt: u128) -> u128 {
    u128::from(mark(old)) << MARK_SHIFT | rebuilt & ((1 << MARK_SHIFT) - 1)
}

pub fn is_rebuilt_from(old: u128, new: u128) -> bool {
    is_rebuilt_directly(old, new) || supersedes_twice(old, new)
}

fn is_rebuilt_directly(old: u128, new: u128) -> bool {
    new != old && new as u64 == (old >> 64) as u64
}

/// Whether the servers of `old` must stop when they meet one of `new`.
pub(super) fn supersedes(old: u128, new: u128) -> bool {
    supersedes_directly(old, new) || supersedes_twice(old, new)
}

fn supersedes_directly(old: u128, new: u128) -> bool {
    is_rebuilt_directly(old, new) && (new >> MARK_SHIFT) as u32 == mark(old)
}

/// Whether `new` supersedes an ensemble that has superseded `old`.
fn supersedes_twice(old: u128, new: u128) -> bool {
    let between = new << 64 | old >> 64;
    supersedes_directly(old, between) && supersedes_directly(between, new)
}

fn mark(old: u128) -> u32 {
    xxh3_64(&old.to_le_bytes()) as u32
}

/// Explains why a peer's cluster id differs from this server's.
pub(super) fn explain(ours: u128, theirs: u128) -> &'static str {
    if is_rebuilt_from(ours, theirs) {
        REBUILT_THERE
    } else if is_rebuilt_from(theirs, ours) {
        REPLACED_THERE
    } else if ours as u64 == theirs as u64 {
        REBUILT_BOTH
    } else {
        "one of them has the data directory of another ensemble"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_know_which_was_rebuilt() {
        let old = 0x1111 << 64 | 0x2222;
        let random = 0x3333 << 64 | 0x4444;
        let new = rebuilt_from(old, random);
        assert_eq!(
            (explain(old, new), explain(new, old)),
            (REBUILT_THERE, REPLACED_THERE)
        );
        assert!(explain(old, random).ends_with("another ensemble"));
    }

    #[test]
    fn only_a_marked_id_supersedes() {
        let old = 0x1111 << 64 | 0x2222;
        let marked = superseding(old, rebuilt_from(old, 0x3333 << 64));
        assert!(supersedes(old, marked) && is_rebuilt_from(old, marked));
        assert!(!supersedes(marked, old));
        let unlucky = rebuilt_from(old, marked);
        assert!(!supersedes(old, unlucky) && is_rebuilt_from(old, unlucky));
    }

    #[test]
    fn a_second_rebuild_supersedes_the_first_ensemble_only_if_both_have_the_mark() {
        let old = 0x1111 << 64 | 0x2222;
        let plain = rebuilt_from(old, 0x3333 << 64);
        let marked = superseding(old, plain);
        let again = |id| superseding(id, rebuilt_from(id, 0x4444 << 64));
        assert!(supersedes(old, again(marked)) && !supersedes(again(marked), old));
        assert_eq!(explain(old, again(marked)), REBUILT_THERE);
        assert!(!supersedes(old, again(plain)));
        assert!(!supersedes(old, rebuilt_from(marked, 0x4444 << 64)));
        assert_eq!(explain(plain, marked), REBUILT_BOTH);
    }
}
