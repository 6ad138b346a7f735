//! Measures the load of the threads that requests wait for: the shards, the pipeline and the apply
//! stage.
//!
//! The kernel counts each thread's time on a CPU and in the run queue, so a thread does no
//! accounting of its own, except for the time in which it polls for work. Without `schedstat` in
//! procfs there are no figures.

use falconer_admin::threads::{ThreadLoads, ThreadStats};
use procfs::FromRead;
use procfs::process::Schedstat;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Utilization covers at least this long, once the server has run for that long.
const WINDOW_MS: u64 = 4000;

/// A thread's count of the time in which it had a CPU but no work.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct PollTime(AtomicU64);

impl PollTime {
    pub(crate) fn add(&self, time: Duration) {
        self.0.fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
    }
}

/// Nanoseconds since the thread started.
#[derive(Clone, Copy, Default)]
struct ThreadTimes {
    run: u64,
    wait: u64,
    poll: u64,
}

/// The totals of one thread, and their recent history.
#[derive(Default)]
struct LoadHistory {
    last: ThreadTimes,
    busy_ns: u64,
    /// Uptime, `busy_ns` and waiting time at each tick, oldest first.
    ticks: VecDeque<(u64, u64, u64)>,
}

impl LoadHistory {
    fn update(&mut self, times: ThreadTimes) {
        // Polling is timed by the wall clock, so it exceeds the run time if the thread was
        // preempted.
        self.busy_ns += (times.run - self.last.run).saturating_sub(times.poll - self.last.poll);
        self.last = times;
    }

    fn tick(&mut self, now_ms: u64) {
        self.ticks.push_back((now_ms, self.busy_ns, self.last.wait));
        while self
            .ticks
            .get(1)
            .is_some_and(|(at_ms, ..)| at_ms + WINDOW_MS <= now_ms)
        {
            self.ticks.pop_front();
        }
    }

    fn stats(&self, server: u16, name: &str, now_ms: u64) -> ThreadStats {
        let (at_ms, busy_ns, wait_ns) = self
            .ticks
            .front()
            .copied()
            .filter(|(at_ms, ..)| at_ms + WINDOW_MS <= now_ms)
            .unwrap_or_default();
        let percent = |ns: u64| (ns as f64 / 1e4 / (now_ms - at_ms).max(1) as f64).min(100.0);
        ThreadStats {
            server,
            name: name.into(),
            busy_percent: percent(self.busy_ns - busy_ns),
            waiting_percent: percent(self.last.wait - wait_ns),
            busy_us: self.busy_ns / 1000,
            waiting_us: self.last.wait / 1000,
        }
    }
}

struct MonitoredThread {
    name: String,
    schedstat: PathBuf,
    poll_time: Arc<PollTime>,
    history: LoadHistory,
}

impl MonitoredThread {
    fn read(&self) -> Option<ThreadTimes> {
        let times = Schedstat::from_file(&self.schedstat).ok()?;
        Some(ThreadTimes {
            run: times.sum_exec_runtime,
            wait: times.run_delay,
            poll: self.poll_time.0.load(Ordering::Relaxed),
        })
    }
}

/// The monitored threads of one server.
#[derive(Default)]
pub(crate) struct ThreadMonitor(Mutex<Vec<MonitoredThread>>);

impl ThreadMonitor {
    fn threads(&self) -> MutexGuard<'_, Vec<MonitoredThread>> {
        self.0.lock().expect("lock poisoned")
    }

    /// Starts monitoring the calling thread.
    pub(crate) fn register(&self, name: &str) -> Arc<PollTime> {
        let poll_time = Arc::<PollTime>::default();
        if let Ok(task) = std::fs::read_link("/proc/thread-self") {
            let schedstat = Path::new("/proc").join(task).join("schedstat");
            let mut threads = self.threads();
            threads.push(MonitoredThread {
                name: name.into(),
                schedstat,
                poll_time: poll_time.clone(),
                history: LoadHistory::default(),
            });
        }
        poll_time
    }

    /// Returns the current figures, labelled with the id of this `server`.
    pub(crate) fn stats(&self, server: u16, now_ms: u64) -> ThreadLoads {
        let stats = |thread: &mut MonitoredThread| {
            let times = thread.read()?;
            thread.history.update(times);
            Some(thread.history.stats(server, &thread.name, now_ms))
        };
        self.threads().iter_mut().filter_map(stats).collect()
    }

    /// Advances the window of the utilization to the last call of [`ThreadMonitor::stats`], which
    /// was made at `now_ms`.
    pub(crate) fn tick(&self, now_ms: u64) {
        for thread in self.threads().iter_mut() {
            thread.history.tick(now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utilization_is_recent_and_excludes_polling() {
        let mut history = LoadHistory::default();
        let mut times = ThreadTimes::default();
        let mut run_for_20_s = |start_s: u64, [run_ms, wait_ms, poll_ms]: [u64; 3]| {
            for second in start_s + 1..=start_s + 20 {
                times.run += run_ms * 1_000_000;
                times.wait += wait_ms * 1_000_000;
                times.poll += poll_ms * 1_000_000;
                history.update(times);
                history.tick(second * 1000);
            }
            let stats = history.stats(1, "shard-0", (start_s + 20) * 1000);
            (stats.busy_percent, stats.waiting_percent, stats.busy_us)
        };
        assert_eq!(run_for_20_s(0, [900, 100, 0]), (90.0, 10.0, 18_000_000));
        assert_eq!(run_for_20_s(20, [1000, 0, 750]), (25.0, 0.0, 23_000_000));
        assert_eq!(run_for_20_s(40, [500, 0, 900]), (0.0, 0.0, 23_000_000));
    }
}
