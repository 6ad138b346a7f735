//! Timing-sensitive assertions, the only kind of failure that may cause a retry.
//!
//! ```ignore
//! let mut timing = Timing::default();
//! while timing.next_attempt() {
//!     let (status, took) = start_server().terminate();
//!     timing.check(took < Duration::from_secs(1), format!("shutdown took {took:?}"));
//!     assert!(status.success());
//! }
//! ```
//!
//! A missed bound does not end the attempt, so every other assertion still runs and a panic is
//! final.

use std::io::Write;

const ATTEMPTS_MAX: u32 = 3;

/// Counts a test's attempts and collects the bounds that the current attempt missed.
#[derive(Default)]
pub(crate) struct Timing {
    attempts: u32,
    missed: Vec<String>,
}

impl Timing {
    /// Returns true if the test must run another attempt. Panics if every attempt missed a bound.
    #[track_caller]
    pub(crate) fn next_attempt(&mut self) -> bool {
        if self.attempts > 0 {
            if self.missed.is_empty() {
                return false;
            }
            let missed = std::mem::take(&mut self.missed).join("; ");
            assert!(
                self.attempts < ATTEMPTS_MAX,
                "all {ATTEMPTS_MAX} attempts missed a timing bound, the last with: {missed}"
            );
            // The test harness captures `eprintln!` and would hide the retry of a test that passes.
            let place = std::panic::Location::caller();
            writeln!(
                std::io::stderr(),
                "TIMING RETRY {place}: attempt {}: {missed}",
                self.attempts
            )
            .expect("stderr is writable");
        }
        self.attempts += 1;
        true
    }

    /// Asserts an upper bound on a latency or a duration. Never use it for a safety property.
    pub(crate) fn check(&mut self, within_bound: bool, measured: String) {
        if !within_bound {
            self.missed.push(measured);
        }
    }
}
