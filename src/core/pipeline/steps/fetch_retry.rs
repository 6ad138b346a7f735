//! Paces the attempts of a server that cannot store its leader's snapshot.
//!
//! Each attempt costs the leader's disk and the network up to a whole snapshot. So the pause after
//! a failed one doubles, and an attempt ends at its first chunk if the file cannot fit.

use falconer_log::snapshot::SnapshotPointer;

/// The pause grows from one election timeout to 2 to the power of this.
const DOUBLINGS_MAX: u32 = 5;

#[derive(Default)]
pub(super) struct FetchRetry {
    /// Consecutive failed attempts.
    failures: u32,
    paused_until_ms: Option<u64>,
    /// The size of the partial file, which the next attempt replaces.
    stored_bytes: u64,
    /// An attempt has been made although the file seemed too large.
    has_tried_without_room: bool,
}

impl FetchRetry {
    /// Returns the free space that `pointer` needs beyond the partial file.
    pub(super) fn missing_bytes(&self, pointer: &SnapshotPointer) -> u64 {
        pointer.bytes.saturating_sub(self.stored_bytes)
    }

    pub(super) fn on_stored(&mut self, end: u64) {
        self.stored_bytes = end;
    }

    /// Returns true once. A file system that compresses can hold more than its free space.
    pub(super) fn may_try_without_room(&mut self) -> bool {
        !std::mem::replace(&mut self.has_tried_without_room, true)
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused_until_ms.is_some()
    }

    /// Starts a pause, and returns its length.
    pub(super) fn pause(&mut self, election_timeout_ms: u64, now_ms: u64) -> u64 {
        let pause_ms = election_timeout_ms << self.failures.min(DOUBLINGS_MAX);
        self.failures = self.failures.saturating_add(1);
        self.paused_until_ms = Some(now_ms + pause_ms);
        pause_ms
    }

    /// Returns true if a pause ends now.
    pub(super) fn resume_if_due(&mut self, now_ms: u64) -> bool {
        self.paused_until_ms
            .take_if(|until_ms| *until_ms <= now_ms)
            .is_some()
    }

    /// The next snapshot starts with the shortest pause.
    pub(super) fn on_installed(&mut self) {
        *self = FetchRetry {
            paused_until_ms: self.paused_until_ms,
            ..FetchRetry::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_a_limit_until_a_snapshot_is_installed() {
        let mut retry = FetchRetry::default();
        let pauses_ms = [(); 7].map(|()| retry.pause(300, 1000));
        assert_eq!(pauses_ms, [300, 600, 1200, 2400, 4800, 9600, 9600]);
        assert!(!retry.resume_if_due(10_599));
        assert!(retry.resume_if_due(10_600));
        assert!(!retry.is_paused());
        retry.on_installed();
        assert_eq!(retry.pause(300, 20_000), 300);
    }
}
