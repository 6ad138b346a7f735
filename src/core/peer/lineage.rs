//! Relates the cluster id of an ensemble that `falconer recover` has rebuilt to the id that it
//! replaces, so that servers of both histories can say what has happened when they meet. The upper
//! half of an id is random, and the lower half of a rebuilt one is that of the old upper.

/// The explanation for a peer whose ensemble was rebuilt from this server's.
pub const REBUILT_THERE: &str = "`falconer recover` has rebuilt its ensemble from this one, so this server has the replaced history";
/// The explanation for a peer from whose ensemble this server's was rebuilt.
pub const REPLACED_THERE: &str =
    "it has the history that `falconer recover` has replaced with this server's";

/// Returns the cluster id of an ensemble that is rebuilt from `old`.
pub(crate) fn rebuilt_from(old: u128, random: u128) -> u128 {
    random & !u128::from(u64::MAX) | old >> 64
}

/// Explains why a peer's cluster id differs from this server's.
pub(super) fn explain(ours: u128, theirs: u128) -> &'static str {
    match () {
        () if theirs == rebuilt_from(ours, theirs) => REBUILT_THERE,
        () if ours == rebuilt_from(theirs, ours) => REPLACED_THERE,
        () => "one of them has the data directory of another ensemble",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_know_which_was_rebuilt() {
        let (old, random) = (0x1111 << 64 | 0x2222, 0x3333 << 64 | 0x4444);
        let new = rebuilt_from(old, random);
        assert_eq!(
            (explain(old, new), explain(new, old)),
            (REBUILT_THERE, REPLACED_THERE)
        );
        assert!(explain(old, random).ends_with("another ensemble"));
    }
}
