//! The order in which one shard's requests get memory while it is short: by arrival, and among
//! overdue requests by the time at which their clients time out.

/// A request that has not been retried for this long no longer waits.
const RETRY_MS_MAX: u64 = 50;

/// The first request of a queue that is ordered by a time.
#[derive(Clone, Copy)]
struct FirstWaiter {
    time_ms: u64,
    retried_ms: u64,
}

impl FirstWaiter {
    /// Returns its time, if it still waits.
    #[inline]
    fn time_ms(self, now_ms: u64) -> Option<u64> {
        (now_ms < self.retried_ms + RETRY_MS_MAX).then_some(self.time_ms)
    }
}

/// What is known of the requests that wait. The scheduler holds them and retries them in order.
#[derive(Default)]
pub(crate) struct MemoryWaiters {
    /// Requests wait in the loop iterations before this one.
    contended_until: u64,
    /// Of the long frames, by when they began to wait.
    oldest_frame: Option<FirstWaiter>,
    /// Of the overdue requests, by when their clients time out.
    most_urgent: Option<FirstWaiter>,
}

impl MemoryWaiters {
    /// Notes that a request finds no memory. It is retried in the next loop iteration.
    pub(crate) fn on_shortage(&mut self, iteration: u64) {
        self.contended_until = iteration + 2;
    }

    #[inline]
    pub(crate) fn is_contended(&self, iteration: u64) -> bool {
        iteration < self.contended_until
    }

    /// Notes that a long frame finds no memory, and has waited from `since_ms`.
    pub(crate) fn on_frame_waits(&mut self, since_ms: u64, now_ms: u64) {
        let oldest_ms = self.oldest_frame_ms(now_ms);
        if oldest_ms.is_none_or(|oldest_ms| since_ms <= oldest_ms) {
            self.oldest_frame = Some(FirstWaiter {
                time_ms: since_ms,
                retried_ms: now_ms,
            });
        }
    }

    #[inline]
    pub(crate) fn oldest_frame_ms(&self, now_ms: u64) -> Option<u64> {
        self.oldest_frame?.time_ms(now_ms)
    }

    /// Returns whether an overdue request may proceed: there is memory, and none is more urgent.
    pub(crate) fn admit_overdue(
        &mut self,
        has_memory: bool,
        client_deadline_ms: u64,
        now_ms: u64,
    ) -> bool {
        if let Some(earliest_ms) = self.earliest_deadline_ms(now_ms)
            && earliest_ms < client_deadline_ms
        {
            return false;
        }

        self.most_urgent = (!has_memory).then_some(FirstWaiter {
            time_ms: client_deadline_ms,
            retried_ms: now_ms,
        });
        has_memory
    }

    #[inline]
    pub(crate) fn has_overdue(&self, now_ms: u64) -> bool {
        self.earliest_deadline_ms(now_ms).is_some()
    }

    #[inline]
    fn earliest_deadline_ms(&self, now_ms: u64) -> Option<u64> {
        self.most_urgent?.time_ms(now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_that_times_out_first_is_served_first() {
        let mut waiters = MemoryWaiters::default();
        assert!(!waiters.admit_overdue(false, 3000, 0));
        assert!(!waiters.admit_overdue(false, 1000, 0));

        assert!(!waiters.admit_overdue(true, 3000, 1));
        assert!(waiters.admit_overdue(true, 1000, 1));
        assert!(waiters.admit_overdue(true, 3000, 2));
        assert!(!waiters.has_overdue(2));
    }

    #[test]
    fn the_request_of_a_closed_connection_is_forgotten() {
        let mut waiters = MemoryWaiters::default();
        waiters.admit_overdue(false, 1000, 0);

        assert!(waiters.has_overdue(RETRY_MS_MAX - 1));
        assert!(waiters.admit_overdue(true, 3000, RETRY_MS_MAX));
    }
}
