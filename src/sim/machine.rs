//! A simulated machine: its disk, clocks, server process and active faults.

use crate::process::SimProcess;
use crate::server_list::SimServerList;
use falconer_core::pipeline::ClockReading;
use falconer_log::recovery::RecoveredLog;
use falconer_log::testing::disk::SimDisk;
use falconer_wire::data_format;
use falconer_wire::random::SimRng;
use std::rc::Rc;

const WALL_MS: i64 = 1_700_000_000_000;

/// The clocks of a machine, with a random offset and drift. Only the wall clock can jump.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MachineClock {
    started_ms: u64,
    /// Clock drift, in ppm.
    ppm: i64,
    wall_ms: i64,
}

impl MachineClock {
    fn roll(drift_ppm: u32, rng: &mut SimRng) -> MachineClock {
        let ppm = rng.below(2 * drift_ppm as usize + 1) as i64 - i64::from(drift_ppm);
        let wrong_ms = if drift_ppm > 0 {
            rng.below(4000) as i64 - 2000
        } else {
            0
        };
        MachineClock {
            started_ms: rng.below(100_000) as u64,
            ppm,
            wall_ms: WALL_MS + wrong_ms,
        }
    }

    /// Returns the monotonic clock's value at simulated time `now_us`.
    pub(crate) fn now_ms(&self, now_us: u64) -> u64 {
        let ran_us = now_us as i64 + now_us as i64 * self.ppm / 1_000_000;
        self.started_ms + ran_us as u64 / 1000
    }

    pub(crate) fn read(&self, now_us: u64) -> ClockReading {
        let ms = self.now_ms(now_us);
        ClockReading {
            ms,
            us: ms * 1000,
            wall_ms: self.wall_ms + ms as i64,
        }
    }

    pub(crate) fn step(&mut self, by_ms: i64) {
        self.wall_ms += by_ms;
    }
}

/// The state of one machine, which outlives its server process.
pub(crate) struct SimMachine {
    pub disk: Rc<SimDisk>,
    pub clock: MachineClock,
    pub process: Option<SimProcess>,
    /// The data format that the installed release asks for. The running process may be older.
    pub configured_format: u16,
    pub paused_until_us: u64,
    /// The shard of [`crate::plan::Fault::PauseThread`], and the end of the pause.
    pub(crate) paused_thread: (Option<usize>, u64),
    pub slow_factor: u64,
    pub slow_until_us: u64,
    pub full_until_us: u64,
    pub(crate) short_until_us: u64,
    pub(crate) uses_reserve_until_us: u64,
    pub fail_next_write: bool,
    pub fail_next_job: bool,
    /// Index of the read that fails during the next start.
    pub fail_read: Option<u64>,
    /// The disk has been corrupted, so the next start may reject it.
    pub damaged: bool,
    /// A bit has flipped in the running process.
    pub(crate) has_flipped_bit: bool,
    /// A flipped bit has changed the digest, and may be in a snapshot.
    pub(crate) may_have_diverged: bool,
    /// A saved copy of the disk.
    pub copy: Option<SimDisk>,
    pub put_back: bool,
    /// The server list in its configuration file; `None` for a standalone server.
    pub(crate) list: Option<SimServerList>,
    /// The server has not been set up yet, or has been decommissioned.
    pub(crate) is_off: bool,
    /// Its configuration lists no other server.
    pub has_stale_config: bool,
    /// See [`falconer_log::recovery::RecoveredLog::salted`]. It changes only where nothing
    /// else tells two runs apart.
    pub salt: u64,
    pub next_incarnation: u64,
    /// The id of the current server run in request origins.
    pub run: u32,
    pub formats: u64,
}

impl SimMachine {
    pub(crate) fn new(disk: SimDisk, drift_ppm: u32, rng: &mut SimRng) -> SimMachine {
        SimMachine {
            disk: Rc::new(disk),
            clock: MachineClock::roll(drift_ppm, rng),
            process: None,
            configured_format: data_format::DEFAULT,
            paused_until_us: 0,
            paused_thread: (None, 0),
            slow_factor: 1,
            slow_until_us: 0,
            full_until_us: 0,
            short_until_us: 0,
            uses_reserve_until_us: 0,
            fail_next_write: false,
            fail_next_job: false,
            fail_read: None,
            damaged: false,
            has_flipped_bit: false,
            may_have_diverged: false,
            copy: None,
            put_back: false,
            list: None,
            is_off: false,
            has_stale_config: false,
            salt: 0,
            next_incarnation: 1,
            run: 0,
            formats: 0,
        }
    }

    /// Salts the id of the next run. `is_similar`: see [`crate::plan::RunPlan::similar_run_ids`].
    pub(crate) fn name_run(&self, found: RecoveredLog, is_similar: bool) -> RecoveredLog {
        let mut salt = self.salt;
        let mut found = found.salted(salt);
        let is_like_last = |run: u32| run != self.run && run as u16 == self.run as u16;
        while is_similar && !is_like_last(found.run()) {
            salt += 1;
            found = found.salted(salt);
        }
        found
    }
}
