//! Optional deadlines, as the state machines report them.

/// Returns the earlier of two deadlines.
#[inline]
pub fn earliest(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}
