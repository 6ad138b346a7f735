//! Finds the epochs that earlier histories have used, so that a new one starts above them.
//!
//! A lower epoch would make fencing tokens go back, and would lock out the running clients.

use falconer_core::pipeline::new_data_dir::{REQUESTED_EPOCH_MAX, birth_epoch};
use falconer_log::superblock::Superblock;
use falconer_runtime::data_dir::ReadOnlyDisk;
use falconer_wire::zxid::Zxid;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// Reaches a quarantine directory that has itself been moved aside.
const SEARCH_DEPTH: u32 = 2;

/// Servers print zxids in hex, and client libraries in decimal.
pub(crate) fn parse_zxid(text: &str) -> Result<Zxid, &'static str> {
    text.strip_prefix("0x")
        .map_or_else(|| text.parse().map(Zxid), Zxid::from_hex)
        .map_err(|_| "expected a zxid such as 0x100000005 or 4294967301")
}

pub(crate) fn wall_ms() -> i64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64
}

/// Parses the value of `--after`.
pub(crate) fn parse_after(text: &str) -> Result<Zxid, &'static str> {
    let zxid = parse_zxid(text)?;
    if zxid.epoch() > REQUESTED_EPOCH_MAX {
        return Err("this would leave too few zxids; restart the clients that claim it instead");
    }
    Ok(zxid)
}

/// Returns the epoch of a history that starts now in `data_dir`, and must lie above `known`.
pub(crate) fn of_new_history(data_dir: &Path, known: Zxid) -> u32 {
    birth_epoch(known.epoch().max(highest_around(data_dir)), wall_ms())
}

/// Returns the highest epoch in the current and the set-aside files of a data directory. `dir` is
/// that directory, or one inside it.
pub(crate) fn highest_around(dir: &Path) -> u32 {
    let outer = dir.parent().filter(|parent| promised_in(parent).is_some());
    highest_below(outer.unwrap_or(dir), SEARCH_DEPTH)
}

fn highest_below(dir: &Path, depth: u32) -> u32 {
    let own = promised_in(dir).unwrap_or(0);
    if depth == 0 {
        return own;
    }
    // An unreadable directory, such as `lost+found`, must not hold up a recovery.
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| highest_below(&entry.path(), depth - 1))
        .fold(own, u32::max)
}

fn promised_in(dir: &Path) -> Option<u32> {
    let (superblock, _) = Superblock::read(&ReadOnlyDisk::new(dir, dir)).ok()??;
    Some(superblock.promised_epoch)
}
