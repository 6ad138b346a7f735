//! Counts the process's file descriptors in a time that does not grow with its connections.

use std::fs;

const DESCRIPTORS: &str = "/proc/self/fd";
/// Listing this many descriptors takes about 0.3 ms.
const LISTED_CONNECTIONS_MAX: u64 = 256;
/// With more connections, a listing stands for this long.
const LISTING_VALID_MS: u64 = 10_000;

#[derive(Default)]
pub(super) struct OpenFileCounter {
    /// The time of the last listing, and its descriptors that were not client connections.
    last_listing: Option<(u64, u64)>,
}

impl OpenFileCounter {
    /// `connections` is the current number of client connections.
    pub(super) fn count(&mut self, connections: u64, now_ms: u64) -> u64 {
        // Since Linux 6.2, the size of the directory is the number of its entries.
        match fs::metadata(DESCRIPTORS).map_or(0, |directory| directory.len()) {
            0 => self.estimate(connections, now_ms, list),
            count => count,
        }
    }

    /// Between two listings, assumes that only client connections open and close.
    fn estimate(&mut self, connections: u64, now_ms: u64, list: impl FnOnce() -> u64) -> u64 {
        if let Some((listed_ms, others)) = self.last_listing
            && connections > LISTED_CONNECTIONS_MAX
            && now_ms < listed_ms + LISTING_VALID_MS
        {
            return others + connections;
        }
        let count = list();
        self.last_listing = Some((now_ms, count.saturating_sub(connections)));
        count
    }
}

fn list() -> u64 {
    fs::read_dir(DESCRIPTORS).map_or(0, |entries| entries.count() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_kernel_lists_many_connections_rarely_and_follows_their_number() {
        let mut counter = OpenFileCounter::default();
        assert_eq!(counter.estimate(10, 0, || 40), 40);
        assert_eq!(counter.estimate(10, 1, || 41), 41);
        assert_eq!(counter.estimate(9000, 2, || unreachable!()), 9031);
        assert_eq!(counter.estimate(9000, 1 + LISTING_VALID_MS, || 9050), 9050);
        assert_eq!(
            counter.estimate(500, 2 + LISTING_VALID_MS, || unreachable!()),
            550
        );
    }
}
