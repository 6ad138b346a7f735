//! The file `coverage.json` of a continuous backup: the periods during which the backup is known to
//! be complete.
//!
//! Transactions alone do not show whether the ensemble was idle after the last one, or the backup
//! was not running. The file is not fsynced: without it, the times between a transaction and a gap
//! cannot be named in a restore, but their zxids can.

use super::file_error;
use super::moment::unix_ms;
use crate::error::CliError;
use crate::storage::private_files;
use falconer_runtime::logging::stderr_line;
use falconer_wire::zxid::Zxid;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::{BufReader, ErrorKind, Write};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};
use xxhash_rust::xxh3::xxh3_64;

const FILE: &str = "coverage.json";
const NEXT_FILE: &str = "coverage.json.new";

/// The state after `zxid` was the current one at `time_ms`, by a server's clock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Observation {
    pub zxid: Zxid,
    pub time_ms: i64,
}

/// A new range ends before it starts, and so covers no time until it is extended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CoveredRange {
    pub first: Observation,
    pub last: Observation,
}

/// One range for each run of transactions without a gap, oldest first.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    ranges: Vec<CoveredRange>,
    /// Why the file could not be used.
    pub fault: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct CoverageFile {
    ranges: Vec<CoveredRange>,
    /// Release 0.2.0 does not write it.
    checksum: Option<u32>,
}

fn checksum(ranges: &[CoveredRange]) -> u32 {
    xxh3_64(&serde_json::to_vec(ranges).expect("plain values always serialize")) as u32
}

impl Coverage {
    /// Release 0.1.0 does not write the file, and a crash can leave it empty. Both give no ranges,
    /// as does a corrupt file.
    pub(super) fn read(dir: &Path) -> Coverage {
        let problem = match fs::read(dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Coverage::default(),
            Err(error) => error.to_string(),
            Ok(json) if json.is_empty() => return Coverage::default(),
            Ok(json) => match serde_json::from_slice::<CoverageFile>(&json) {
                Ok(CoverageFile {
                    ranges,
                    checksum: stored,
                }) if stored.is_none_or(|stored| stored == checksum(&ranges)) => {
                    return Coverage {
                        ranges,
                        fault: None,
                    };
                }
                _ => "corrupt".into(),
            },
        };
        // A running backup reaches its directory by a link under /proc.
        let file = fs::read_link(dir).unwrap_or_else(|_| dir.into()).join(FILE);
        stderr_line!(
            "{}: {problem} and ignored; each range now ends at its last transaction",
            file.display()
        );
        Coverage {
            ranges: Vec::new(),
            fault: Some(format!(
                "{}: {problem}, so lost transactions would go unnoticed",
                file.display()
            )),
        }
    }

    /// Returns the server's time in the file less the modification time of the file.
    pub(super) fn clock_offset_ms(dir: &Path) -> Option<i64> {
        // Both come from one open file, because the backup replaces it every second.
        let file = fs::File::open(dir.join(FILE)).ok()?;
        let written_ms = unix_ms(file.metadata().ok()?.modified().ok()?);
        let stored: CoverageFile = serde_json::from_reader(BufReader::new(file)).ok()?;
        Some(stored.ranges.last()?.last.time_ms - written_ms)
    }

    /// `observed_ms` is this machine's time at the last observation. It becomes the modification
    /// time, so that a long download does not pass for a difference between the clocks.
    pub(super) fn write(&self, dir: &Path, observed_ms: i64) -> Result<(), CliError> {
        let file = CoverageFile {
            ranges: self.ranges.clone(),
            checksum: Some(checksum(&self.ranges)),
        };
        let next = dir.join(NEXT_FILE);
        let json = serde_json::to_vec(&file).expect("plain values always serialize");
        let written = private_files::options()
            .create(true)
            .truncate(true)
            .open(&next)
            .and_then(|mut file| {
                file.write_all(&json)?;
                // Some network file systems refuse this, and the backup must go on there.
                let _ = file.set_modified(UNIX_EPOCH + Duration::from_millis(observed_ms as u64));
                Ok(())
            });
        written
            .and_then(|()| fs::rename(&next, dir.join(FILE)))
            .map_err(file_error(&next))
    }

    pub(super) fn start_range(&mut self, range: CoveredRange) {
        self.ranges.push(range);
    }

    pub(super) fn extend_to(&mut self, last: Observation) {
        match self.ranges.last_mut() {
            Some(range) => range.last = last,
            None => self.start_range(CoveredRange { first: last, last }),
        }
    }

    pub(super) fn forget_before(&mut self, zxid: Zxid) {
        self.ranges.retain(|range| range.last.zxid >= zxid);
    }

    pub(super) fn latest(&self) -> Option<Observation> {
        self.ranges.last().map(|range| range.last)
    }

    /// Returns the last zxid that the backup had saved without a gap after `zxid`, if that is a
    /// later one.
    pub(super) fn continued_after(&self, zxid: Zxid) -> Option<Zxid> {
        self.ranges
            .iter()
            .find(|range| (range.first.zxid..range.last.zxid).contains(&zxid))
            .map(|range| range.last.zxid)
    }

    /// Returns the start of the range that starts at `zxid`.
    pub(super) fn start_ms(&self, zxid: Zxid) -> Option<i64> {
        self.ranges
            .iter()
            .find(|range| range.first.zxid == zxid)
            .map(|range| range.first.time_ms)
    }

    /// Returns the end of the range that ends at `zxid`.
    pub(super) fn end_ms(&self, zxid: Zxid) -> Option<i64> {
        self.ranges
            .iter()
            .rfind(|range| range.last.zxid == zxid)
            .map(|range| range.last.time_ms)
    }
}
