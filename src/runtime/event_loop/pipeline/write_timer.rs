//! Times the log writes in flight, so that a disk that stalls shows in the status and in the log.

use falconer_log::LogWriteId;

/// ZooKeeper's default for the same warning. It also bounds the rate of lines, because few writes
/// are in flight at a time.
const SLOW_MS: u64 = 1000;

/// The writes in flight with their start times, oldest first.
#[derive(Default)]
pub(super) struct WriteTimer(Vec<(LogWriteId, u64)>);

impl WriteTimer {
    pub(super) fn on_started(&mut self, write: LogWriteId, now_ms: u64) {
        self.0.push((write, now_ms));
    }

    pub(super) fn on_completed(&mut self, write: LogWriteId, now_ms: u64) {
        for (_, started_ms) in self.0.extract_if(.., |(id, _)| *id == write) {
            let took_ms = now_ms.saturating_sub(started_ms);
            if took_ms >= SLOW_MS {
                tracing::warn!(took_ms, "slow fsync of the log; check the disk");
            }
        }
    }

    pub(super) fn longest_wait_ms(&self, now_ms: u64) -> u64 {
        self.0
            .first()
            .map_or(0, |(_, started_ms)| now_ms.saturating_sub(*started_ms))
    }
}
