//! Wake-up batching: a busy event loop sleeps until several completions have arrived, instead of waking for each one.

use std::time::Duration;

/// An iteration with fewer completions indicates light load, such as a single client, and is followed by an ordinary sleep.
const COMPLETIONS_MIN: usize = 4;
/// Waiting for more than this saves little, because the wake-up is already a small part of the iteration.
const COMPLETIONS_MAX: usize = 64;

/// How long an event loop may leave completions unhandled.
#[derive(Clone, Copy)]
pub(crate) struct WakeWindow(Duration);

impl WakeWindow {
    /// 0 disables batching.
    pub fn from_micros(us: u32) -> WakeWindow {
        WakeWindow(Duration::from_micros(us.into()))
    }

    /// Returns how many completions to wait for and for how long, given the completions of the last iteration and the next deadline.
    pub fn plan(self, handled: usize, idle: Duration) -> (usize, Duration) {
        if self.0.is_zero() || handled < COMPLETIONS_MIN { (1, idle) } else { (handled.min(COMPLETIONS_MAX), idle.min(self.0)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_loop_waits_for_several_completions_and_never_past_a_deadline() {
        let (window, us) = (WakeWindow::from_micros(200), Duration::from_micros);
        assert_eq!(window.plan(3, us(5000)), (1, us(5000)));
        assert_eq!(window.plan(30, us(5000)), (30, us(200)));
        assert_eq!(window.plan(500, us(50)), (COMPLETIONS_MAX, us(50)));
        assert_eq!(WakeWindow::from_micros(0).plan(30, us(5000)), (1, us(5000)));
    }
}
