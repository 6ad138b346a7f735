//! The order in which one shard's requests get memory while it is short: by arrival, and among
//! overdue requests by the time at which their clients time out.

/// A request that has not been retried for this long no longer waits.
const RETRY_MS_MAX: u64 = 50;

#[derive(Clone, Copy)]
struct OverdueRequest {
    client_deadline_ms: u64,
    retried_ms: u64,
}

/// What is known of the requests that wait. The scheduler holds them and retries them in order.
#[derive(Default)]
pub(crate) struct MemoryWaiters {
    /// Requests wait in the loop iterations before this one.
    contended_until: u64,
    most_urgent: Option<OverdueRequest>,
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

    /// Returns whether an overdue request may proceed: there is memory, and none is more urgent.
    pub(crate) fn admit_overdue(
        &mut self,
        has_memory: bool,
        client_deadline_ms: u64,
        now_ms: u64,
    ) -> bool {
        if let Some(other) = self.most_urgent(now_ms)
            && other.client_deadline_ms < client_deadline_ms
        {
            return false;
        }

        self.most_urgent = (!has_memory).then_some(OverdueRequest {
            client_deadline_ms,
            retried_ms: now_ms,
        });
        has_memory
    }

    #[inline]
    pub(crate) fn has_overdue(&self, now_ms: u64) -> bool {
        self.most_urgent(now_ms).is_some()
    }

    #[inline]
    fn most_urgent(&self, now_ms: u64) -> Option<OverdueRequest> {
        self.most_urgent
            .filter(|request| now_ms < request.retried_ms + RETRY_MS_MAX)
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
