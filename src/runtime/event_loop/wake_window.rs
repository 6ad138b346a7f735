//! Wake-up batching: after responding to many clients, an event loop sleeps until most of them have
//! sent their next request.
//!
//! It waits only while such requests are outstanding. At other times, any completion wakes it at
//! once.

use std::time::Duration;

/// Fewer requests than this indicate light load, such as a single client, and are not waited for.
const COMPLETIONS_MIN: usize = 4;
/// Waiting for more than this saves little, because the wake-up is already a small part of the
/// iteration.
const COMPLETIONS_MAX: usize = 64;

/// Decides how many completions an event loop sleeps for.
pub(crate) struct WakeWindow {
    /// Zero disables batching.
    limit: Duration,
    /// Sends to clients that no request has followed yet.
    expected: usize,
    /// The last sleep waited for several completions.
    has_waited: bool,
}

impl WakeWindow {
    pub(super) fn from_micros(us: u32) -> WakeWindow {
        WakeWindow {
            limit: Duration::from_micros(us.into()),
            expected: 0,
            has_waited: false,
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        !self.limit.is_zero()
    }

    /// Records the sends and receives that completed on client sockets in one iteration.
    pub(super) fn record(&mut self, sent: usize, received: usize) {
        let was_in_vain = std::mem::take(&mut self.has_waited) && sent + received < COMPLETIONS_MIN;
        self.expected = if was_in_vain {
            0
        } else {
            (self.expected + sent)
                .saturating_sub(received)
                .min(COMPLETIONS_MAX)
        };
    }

    /// Returns how many completions to wait for and for how long. `idle`: the time until the next
    /// deadline.
    pub(super) fn plan(&mut self, idle: Duration) -> (usize, Duration) {
        self.has_waited = self.is_enabled() && self.expected >= COMPLETIONS_MIN;
        // The last few clients would hold up all others.
        if self.has_waited {
            (self.expected - self.expected / 4, idle.min(self.limit))
        } else {
            (1, idle)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Duration = Duration::from_millis(5);
    const LIMIT: Duration = Duration::from_micros(200);

    #[test]
    fn the_loop_waits_until_the_clients_are_back_and_then_wakes_for_the_log() {
        let mut window = WakeWindow::from_micros(200);
        window.record(32, 0);
        assert_eq!(window.plan(IDLE), (24, LIMIT));
        window.record(0, 30);
        assert_eq!(window.plan(IDLE), (1, IDLE));
    }

    #[test]
    fn a_limit_of_zero_disables_the_window() {
        let mut window = WakeWindow::from_micros(0);
        window.record(30, 0);
        assert_eq!(window.plan(IDLE), (1, IDLE));
    }

    #[test]
    fn a_single_client_is_not_delayed() {
        let mut window = WakeWindow::from_micros(200);
        for (sent, received) in [(0, 1), (1, 0)].repeat(10) {
            window.record(sent, received);
            assert_eq!(window.plan(IDLE), (1, IDLE));
        }
    }

    #[test]
    fn clients_that_only_receive_are_waited_for_once_and_never_past_a_deadline() {
        let mut window = WakeWindow::from_micros(200);
        window.record(1000, 0);
        assert_eq!(window.plan(LIMIT / 4), (48, LIMIT / 4));
        window.record(0, 1);
        assert_eq!(window.plan(IDLE), (1, IDLE));
    }
}
