//! Measures the latency of durable writes, made as the log makes them.

use falconer_wire::aligned::AlignedBuf;
use falconer_wire::limits::BLOCK_BYTES;
use hdrhistogram::Histogram;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

/// Size of the test file. Like a log segment, it is filled first and then overwritten in place.
const TEST_FILE_BYTES: u64 = 4 << 20;

/// Writes that fill the file also allocate space, so only those that take this long are recorded.
const PAUSE_WHILE_FILLING: Duration = Duration::from_secs(1);

/// Times durable block writes to a temporary file in `dir` for the duration `length`. Returns
/// whether `O_DIRECT` was used, and the latencies in nanoseconds.
pub fn durable_writes(dir: &Path, length: Duration) -> io::Result<(bool, Histogram<u64>)> {
    // The process id keeps the name unique, so that removing the file is safe.
    let path = dir.join(format!("falconer-doctor-{}.tmp", std::process::id()));
    let result = time_writes(&path, length);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => result.and(Err(error)),
        _ => result,
    }
}

/// Writes blocks to a new file one at a time with `O_DSYNC`. Returns whether `O_DIRECT` was used,
/// and the latencies in nanoseconds.
fn time_writes(path: &Path, length: Duration) -> io::Result<(bool, Histogram<u64>)> {
    let (file, direct) = open_test_file(path)?;
    let block = AlignedBuf::with_capacity(BLOCK_BYTES);
    let mut latencies =
        Histogram::new_with_bounds(1000, 60_000_000_000, 3).expect("constant bounds");
    for offset in (0..TEST_FILE_BYTES).step_by(BLOCK_BYTES) {
        let start = Instant::now();
        file.write_all_at(&block, offset)?;
        if start.elapsed() >= PAUSE_WHILE_FILLING {
            latencies.saturating_record(start.elapsed().as_nanos() as u64);
        }
    }

    let begin = Instant::now();
    let mut offset = 0;
    while begin.elapsed() < length {
        let start = Instant::now();
        file.write_all_at(&block, offset)?;
        latencies.saturating_record(start.elapsed().as_nanos() as u64);
        offset = (offset + BLOCK_BYTES as u64) % TEST_FILE_BYTES;
    }
    Ok((direct, latencies))
}

/// Creates the test file with `O_DSYNC`, and with `O_DIRECT` if the file system supports it.
/// Returns whether it does.
fn open_test_file(path: &Path) -> io::Result<(File, bool)> {
    let open = |flags| {
        OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .custom_flags(flags)
            .open(path)
    };
    match open(libc::O_DSYNC | libc::O_DIRECT) {
        Ok(file) => match file.write_all_at(&AlignedBuf::with_capacity(BLOCK_BYTES), 0) {
            Ok(()) => return Ok((file, true)),
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => fs::remove_file(path)?,
            Err(error) => return Err(error),
        },
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => match fs::remove_file(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        },
        Err(error) => return Err(error),
    }
    Ok((open(libc::O_DSYNC)?, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_latency_is_measured() {
        let dir = tempfile::tempdir().unwrap();
        let begin = Instant::now();
        let length = Duration::from_millis(100);
        let (_, latencies) = time_writes(&dir.path().join("trial"), length).unwrap();
        let sum = latencies.mean() * latencies.len() as f64;
        // Apart from preparing the file, nearly all the time is spent in timed writes.
        assert!(
            sum > 50e6 && sum < begin.elapsed().as_nanos() as f64 * 1.01,
            "{sum} ns in {:?}",
            begin.elapsed()
        );
    }
}
