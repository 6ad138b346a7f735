//! Injects disk corruption: bit flips, misdirected writes and lost files. The location is derived
//! from a number in the plan.

use falconer_log::disk::Disk;
use falconer_log::newest;
use falconer_log::recovery::inspect;
use falconer_log::segment::LocalHeader;
use falconer_log::snapshot::zxid_of;
use falconer_log::testing::disk::SimDisk;
use falconer_wire::limits::BLOCK_BYTES;
use falconer_wire::random::SimRng;

/// Returns the file and offset of each non-empty block.
fn used_blocks(disk: &SimDisk) -> Vec<(String, u64)> {
    let mut names = disk.list().unwrap_or_default();
    // A corrupt record is ignored, like a missing one.
    names.retain(|name| name != newest::FILE_NAME);
    let blocks = |name: &String| {
        let bytes = disk.contents(name);
        let used = |(_, block): &(usize, &[u8])| block.iter().any(|byte| *byte != 0);
        let at = |(index, _)| (name.clone(), (index * BLOCK_BYTES) as u64);
        bytes
            .chunks(BLOCK_BYTES)
            .enumerate()
            .filter(used)
            .map(at)
            .collect::<Vec<_>>()
    };
    names.iter().flat_map(blocks).collect()
}

/// Deletes a log file. Returns false if there is none.
pub(crate) fn lose_log(disk: &SimDisk, pick: u32) -> bool {
    let names: Vec<String> = disk
        .list()
        .unwrap_or_default()
        .into_iter()
        .filter(|name| name.starts_with("log."))
        .collect();
    names
        .get(pick as usize % names.len().max(1))
        .is_some_and(|name| disk.remove(name).is_ok())
}

/// Flips a few bits of one block. Returns false if the disk is empty.
pub(crate) fn rot(disk: &SimDisk, pick: u32) -> bool {
    rot_one_of(disk, &used_blocks(disk), pick)
}

/// Like [`rot`], in the newest snapshot. Returns false if there is none.
pub(crate) fn rot_snapshot(disk: &SimDisk, pick: u32) -> bool {
    let snapshots: Vec<_> = used_blocks(disk)
        .into_iter()
        .filter(|(name, _)| zxid_of(name).is_some())
        .collect();
    let newest = snapshots.last().map(|(name, _)| name.clone());
    let blocks: Vec<_> = snapshots
        .into_iter()
        .filter(|(name, _)| Some(name) == newest.as_ref())
        .collect();
    rot_one_of(disk, &blocks, pick)
}

fn rot_one_of(disk: &SimDisk, blocks: &[(String, u64)], pick: u32) -> bool {
    let mut rng = SimRng::new(u64::from(pick));
    if blocks.is_empty() {
        return false;
    }
    let (name, offset) = rng.pick(blocks);
    let len = (disk.contents(name).len() as u64 - offset).min(BLOCK_BYTES as u64) as usize;
    // Much of a block is often padding, where a flipped bit must be harmless too.
    let most = *rng.clone().pick(&[len, len, 600.min(len), 100.min(len)]);
    for _ in 0..1 + rng.below(3) {
        disk.flip(name, offset + rng.below(most) as u64, 1 << rng.below(8));
    }
    true
}

/// Overwrites one block with another. The source keeps its data or reads as zeros; zeros only if it
/// was written after the target, because a later write to the target would have overwritten it. A
/// block without a header does not say where it belongs, so it is not taken from the last batch:
/// that would look like a torn write.
pub(crate) fn misdirect(disk: &SimDisk, pick: u32) -> bool {
    let mut rng = SimRng::new(u64::from(pick));
    let blocks: Vec<_> = used_blocks(disk)
        .into_iter()
        .filter(|(name, _)| name.starts_with("log."))
        .collect();
    if blocks.len() < 2 {
        return false;
    }
    let (from, from_at) = rng.pick(&blocks).clone();
    let (to, to_at) = rng.pick(&blocks).clone();
    let block = disk.contents(&from)[from_at as usize..from_at as usize + BLOCK_BYTES].to_vec();
    let is_traceable = from_at == 0
        || LocalHeader::decode(&block).is_some()
        || !looks_torn_without(disk, &from, from_at);
    disk.overwrite(&to, to_at, &block);
    if rng.chance(50) && is_traceable && disk.written(&from, from_at) > disk.written(&to, to_at) {
        disk.zero(&from, from_at, BLOCK_BYTES as u64);
    }
    true
}

fn looks_torn_without(disk: &SimDisk, name: &str, offset: u64) -> bool {
    let copy = disk.fork();
    copy.zero(name, offset, BLOCK_BYTES as u64);
    matches!((inspect(disk), inspect(&copy)), (Ok(before), Ok(after)) if after.tail != before.tail)
}
