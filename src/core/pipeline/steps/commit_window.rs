//! The group-commit window: keeps a small batch open for a moment, so that more writes share one
//! log write.
//!
//! Without it, blocking writers form two groups that take turns, and each write waits for two
//! fsyncs. The clients that a batch releases usually write again at once, so the next batch waits
//! for them. A single client is never delayed, because its batch is already as large as expected.
//!
//! By default the window is adaptive. It lasts one fsync, because a follower's client needs four hops
//! to return. It is skipped ever more often while the clients do not return in time.

use falconer_wire::limits::COMMIT_WINDOW_US_DEFAULT;
use falconer_wire::zxid::Zxid;

/// A batch of this many transactions is never held. Its log write costs little per transaction, and
/// waiting would idle the disk.
const TXNS_MAX: usize = 128;
/// A shorter wait is within the inaccuracy of a timer, and no client returns that soon.
const ADAPTIVE_US_MIN: u64 = 100;
/// At this penalty, one batch in 65 tries the window.
const PENALTY_MAX: u32 = 9;

/// Decides whether the open batch waits for more transactions.
#[derive(Default)]
pub(super) struct CommitWindow {
    /// 0 disables the window.
    limit_us: u64,
    /// The durations of the last three log writes.
    fsyncs_us: [u64; 3],
    /// The end of the last batch that is durable or committed.
    completed: Zxid,
    /// The number of transactions at which the batch is closed at once.
    target: usize,
    /// Set while a batch is held.
    end_us: Option<u64>,
    /// Rises with each wait that times out, and falls with each that succeeds.
    penalty: u32,
    batches_to_skip: u32,
}

impl CommitWindow {
    pub(super) fn new(limit_us: u64) -> CommitWindow {
        CommitWindow {
            limit_us,
            ..CommitWindow::default()
        }
    }

    /// An operator who sets another limit trades latency for larger batches, even on a fast disk.
    fn is_adaptive(&self) -> bool {
        self.limit_us == u64::from(COMMIT_WINDOW_US_DEFAULT)
    }

    pub(super) fn on_fsync(&mut self, took_us: u64) {
        let [_, earlier_us, last_us] = self.fsyncs_us;
        self.fsyncs_us = [earlier_us, last_us, took_us];
    }

    /// Records that the log is durable or committed up to `zxid`, while `open` transactions wait.
    ///
    /// The earlier of the two counts, because either lets the next batch start. In an ensemble the
    /// leader's disk is usually done before the acknowledgements arrive.
    pub(super) fn on_completed(&mut self, zxid: Zxid, open: usize) {
        if zxid <= self.completed {
            return;
        }
        let released = zxid.counter().saturating_sub(self.completed.counter());
        self.completed = zxid;

        // The last few clients would hold up all others.
        let writers = released as usize + open;
        self.target = (writers - writers / 16).min(TXNS_MAX);

        if self.is_adaptive() && (writers > TXNS_MAX || self.batches_to_skip > 0) {
            self.batches_to_skip = self.batches_to_skip.saturating_sub(1);
            self.target = 0;
        }
    }

    /// Returns whether a batch with `open` transactions must stay open.
    pub(super) fn holds(&mut self, open: usize, now_us: u64) -> bool {
        let is_small = (1..self.target).contains(&open);
        match self.end_us {
            None if open == 0 => return false,
            None if is_small && self.wait_us() > 0 => {
                self.end_us = Some(now_us + self.wait_us());
                return true;
            }
            None => {}
            Some(end_us) if is_small && now_us < end_us => return true,
            // Independent arrivals reach the target now and then, so a timeout weighs double.
            Some(_) if is_small => {
                self.penalty = (self.penalty + 2).min(PENALTY_MAX);
                self.batches_to_skip = (1 << self.penalty) / 8;
            }
            Some(_) => self.penalty = self.penalty.saturating_sub(1),
        }

        self.target = 0;
        self.end_us = None;
        false
    }

    fn wait_us(&self) -> u64 {
        if !self.is_adaptive() {
            return self.limit_us;
        }

        // The median disregards a single slow write.
        let mut fsyncs_us = self.fsyncs_us;
        fsyncs_us.sort_unstable();
        let wait_us = fsyncs_us[1].min(self.limit_us);
        if wait_us < ADAPTIVE_US_MIN {
            0
        } else {
            wait_us
        }
    }

    /// Returns when the batch that is being held must be closed.
    pub(super) fn end_us(&self) -> Option<u64> {
        self.end_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::random::SimRng;

    const ADAPTIVE: u64 = COMMIT_WINDOW_US_DEFAULT as u64;
    const STEP_US: u64 = 10;

    /// Servers with equal disks, and writers that are spread over them. The first server leads.
    #[derive(Clone, Copy, Debug)]
    struct Scene {
        servers: usize,
        /// Each fsync takes up to a quarter more or less.
        fsync_us: u64,
        /// One way between two servers.
        hop_us: u64,
        /// The round trip of a client's network.
        client_us: u64,
        writers: usize,
        /// After a response, each writer pauses for up to this long.
        pause_us: usize,
    }

    const RACK: Scene = Scene {
        servers: 3,
        fsync_us: 1000,
        hop_us: 50,
        client_us: 100,
        writers: 48,
        pause_us: 600,
    };
    const FAST_DISK: Scene = Scene {
        servers: 1,
        fsync_us: 150,
        hop_us: 0,
        client_us: 30,
        writers: 8,
        pause_us: 60,
    };

    /// One write at a time, which takes all batches that have arrived.
    #[derive(Clone, Default)]
    struct Log {
        start_us: u64,
        end_us: u64,
    }

    impl Log {
        /// Returns when a batch that arrives at `at_us` is durable.
        fn append(&mut self, at_us: u64, fsync_us: u64) -> u64 {
            if at_us > self.start_us {
                self.start_us = at_us.max(self.end_us);
                self.end_us = self.start_us + fsync_us;
            }
            self.end_us
        }
    }

    impl Scene {
        fn leader_distance_us(&self, server: usize) -> u64 {
            u64::from(server != 0) * self.hop_us
        }

        /// Returns the mean latency of a write, in fsyncs.
        fn latency(&self, limit_us: u64) -> f64 {
            let mut window = CommitWindow::new(limit_us);
            let mut rng = SimRng::new(1);
            let mut logs = vec![Log::default(); self.servers];
            // When each writer's request reaches the leader.
            let mut arrivals: Vec<u64> = (0..self.writers)
                .map(|_| rng.below(self.pause_us) as u64)
                .collect();
            let mut completed_us = None;
            let mut writes = 0;
            let mut total_us = 0;

            for now_us in (STEP_US..2000 * self.fsync_us).step_by(STEP_US as usize) {
                let open = arrivals.iter().filter(|at_us| **at_us <= now_us).count();
                if completed_us.take_if(|at_us| *at_us <= now_us).is_some() {
                    window.on_fsync(logs[0].end_us - logs[0].start_us);
                    window.on_completed(Zxid::new(1, writes), open);
                }
                if window.holds(open, now_us) || completed_us.is_some() || open == 0 {
                    continue;
                }

                let mut acks_us = Vec::new();
                for (server, log) in logs.iter_mut().enumerate() {
                    let hop_us = self.leader_distance_us(server);
                    let fsync_us = self.fsync_us * (75 + rng.below(51) as u64) / 100;
                    acks_us.push(log.append(now_us + hop_us, fsync_us) + hop_us);
                }
                acks_us.sort_unstable();
                let committed_us = acks_us[self.servers / 2];
                completed_us = Some(committed_us.min(logs[0].end_us));

                for (writer, at_us) in arrivals.iter_mut().enumerate() {
                    if *at_us <= now_us {
                        let network_us =
                            self.client_us + 2 * self.leader_distance_us(writer % self.servers);
                        writes += 1;
                        total_us += committed_us - *at_us + network_us;
                        *at_us = committed_us + network_us + rng.below(self.pause_us) as u64;
                    }
                }
            }
            total_us as f64 / f64::from(writes) / self.fsync_us as f64
        }

        /// Returns the latency with the default window, relative to that without one.
        fn ratio(&self) -> f64 {
            self.latency(ADAPTIVE) / self.latency(0)
        }
    }

    #[test]
    fn blocking_writers_in_a_rack_share_one_fsync() {
        for writers in [3, 15, 48] {
            let scene = Scene {
                writers,
                pause_us: 10 * writers,
                ..RACK
            };
            let fsyncs = [scene.latency(0), scene.latency(ADAPTIVE)];
            assert!(fsyncs[0] > 1.8 && fsyncs[1] < 1.6, "{scene:?}: {fsyncs:?}");
        }
    }

    #[test]
    fn blocking_writers_on_one_server_share_one_fsync() {
        for writers in [2, 3, 15, 48] {
            let scene = Scene {
                servers: 1,
                writers,
                pause_us: 200,
                ..RACK
            };
            assert!(scene.latency(0) > 1.7, "{writers}: {}", scene.latency(0));
            assert!(scene.latency(ADAPTIVE) < 1.3, "{writers}");
        }
    }

    #[test]
    fn blocking_writers_on_a_fast_disk_share_one_fsync() {
        assert!(FAST_DISK.ratio() < 0.85, "{}", FAST_DISK.ratio());
    }

    #[test]
    fn the_window_steps_aside_where_it_does_not_help() {
        // The number of writers, and their longest pause in fsyncs.
        let lone = (1, 1);
        let pausing = (4, 5);
        let independent = [(60, 200), (100, 50)];
        for base in [RACK, Scene { servers: 1, ..RACK }, FAST_DISK] {
            for (writers, pause) in [lone, pausing].into_iter().chain(independent) {
                let scene = Scene {
                    writers,
                    pause_us: pause * base.fsync_us as usize,
                    ..base
                };
                assert!(scene.ratio() < 1.03, "{scene:?}: {}", scene.ratio());
            }
        }

        // These writers need longer than an fsync to return.
        for (client_us, pause_us) in [(1000, 60), (0, 300)] {
            let scene = Scene {
                client_us,
                pause_us,
                writers: 15,
                ..FAST_DISK
            };
            assert!(scene.ratio() < 1.03, "{scene:?}: {}", scene.ratio());
        }
    }

    #[test]
    fn a_batch_is_closed_when_most_clients_are_back() {
        let mut window = CommitWindow::new(500);
        window.on_completed(Zxid::new(1, 40), 24);
        assert!(window.holds(24, 1000) && window.holds(59, 1200));
        assert_eq!(window.end_us(), Some(1500));
        assert!(!window.holds(60, 1300));
        assert_eq!(window.end_us(), None);
    }

    #[test]
    fn the_limit_bounds_the_wait() {
        let mut window = CommitWindow::new(500);
        window.on_completed(Zxid::new(1, 64), 0);
        assert!(
            !window.holds(0, 0),
            "the wait starts with the first transaction"
        );
        assert!(window.holds(1, 1000) && window.holds(2, 1499));
        assert!(!window.holds(2, 1500) && !window.holds(3, 1501));
    }
}
