//! The files `superblock` and `superblock.copy`: the server's identity, its promise, the current
//! snapshot, the number of segments and the log floor.
//!
//! Each file holds four copies of one block. The files are overwritten in place, one after the
//! other with an fsync after each. One is therefore always intact, so no rename is needed and
//! either file may be lost.
//!
//! ```text
//!   0 magic u64   8 version u32  12 zero u32   16 checksum u128 over the first 512 bytes with this field zero
//!  32 parent u128 (checksum of the sequence before)   48 sequence u64   56 cluster u128   72 server u64
//!  80 disk id u128       96 promised epoch u32   100 boot u32   104 segment bytes u64   112 slots u32
//! 116 has snapshot u32   120 snapshot zxid u64   128 chain u128   144 length u64   152 digest u128
//! 168 promised to u64    176 log floor u64       184 member u32          188 after damage u32
//! 192 bootstraps u32      196 seen, 12 times: server u16, disk id u128, zxid u64
//! ```
//! All fields are in the first 512 bytes, which disks write atomically. After a torn write a copy
//! is old, new or permanently invalid, and a later torn write cannot complete an abandoned one.
//! Conflicting copies, or no intact copy at all, are errors.

use super::disk::{Disk, Errno};
use super::snapshot::SnapshotPointer;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::LogPosition;
use falconer_wire::data_format;
use falconer_wire::limits::BLOCK_BYTES;
use falconer_wire::zxid::Zxid;
use xxhash_rust::xxh3::xxh3_128;

/// The file name used in errors that concern both files.
pub const FILE_NAME: &str = FILES[0];
/// The names of both files.
pub const FILES: [&str; 2] = ["superblock", "superblock.copy"];
/// Number of copies per file.
pub const COPIES: usize = 4;
const SECTOR_BYTES: usize = 512;
const MAGIC: u64 = u64::from_le_bytes(*b"FALCONER");

/// A server's durable promise to a leader. It survives any crash once it has been reported as
/// durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EpochPromise {
    /// The server follows no leader of a lower epoch. Never decreases.
    pub epoch: u32,
    /// The server that this epoch was promised to.
    pub to: u64,
    /// The ensemble's id. It changes only while the history is empty.
    pub cluster: u128,
    /// True if this server's promises and acknowledgements count towards a quorum. False for a new
    /// disk until it is admitted.
    pub member: bool,
    /// The data format used by this or an earlier epoch. A release that cannot read it
    /// rejects the directory. Never decreases.
    pub version: u16,
}

/// An acknowledgement watermark: a disk has acknowledged everything up to `zxid`, which is
/// committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AckWatermark {
    /// The server that owns the disk.
    pub server: u16,
    pub disk_id: u128,
    pub zxid: Zxid,
}

impl AckWatermark {
    /// Returns false for an unused entry of the superblock.
    pub fn is_used(&self) -> bool {
        *self != AckWatermark::default()
    }
}

/// Maximum number of watermarks in the superblock.
pub(crate) const SEEN_MAX: usize = 12;
const SEEN_BYTES: usize = 26;
const SEEN_AT: usize = 196;
const _: () = assert!(SEEN_AT + SEEN_MAX * SEEN_BYTES <= SECTOR_BYTES);

/// The decoded contents of the superblock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Superblock {
    /// Incremented on every write. The intact copy with the highest sequence number is current.
    pub sequence: u64,
    /// Checksum of the previous superblock.
    pub parent: u128,
    pub cluster: u128,
    pub server: u64,
    /// The disk id. Formatting generates a new one, so a wiped server is not mistaken for the one
    /// that made earlier promises.
    pub disk_id: u128,
    pub promised_epoch: u32,
    /// The server that the epoch was promised to.
    pub promised_to: u64,
    /// See [`EpochPromise::member`].
    pub member: bool,
    /// See [`EpochPromise::version`].
    pub version: u16,
    /// True if the directory replaced a corrupt one. The ensemble then has a history, even if this
    /// directory is empty.
    pub after_damage: bool,
    /// True if an operator asked to bootstrap a new ensemble. Ignored once there is a history.
    pub bootstraps: bool,
    /// Segments with a lower generation are invalid, because a snapshot replaced their history.
    pub log_floor: u64,
    /// Number of startups.
    pub boot: u32,
    /// Size of every segment file.
    pub segment_bytes: u64,
    /// Number of segment files, counted from `log.0000`. Recovery uses it to detect a missing file.
    pub slots: u32,
    /// The newest snapshot that is complete, verified and not ahead of the log.
    pub snapshot: Option<SnapshotPointer>,
    /// Acknowledgement watermarks of the ensemble's disks. They may be a few seconds old.
    pub seen: [AckWatermark; SEEN_MAX],
}

/// The reason why the superblock cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SuperblockError {
    #[error("all copies of the superblock are missing or corrupt")]
    Lost,
    #[error("superblock copies with sequence number {0} conflict")]
    Fork(u64),
    #[error("written by an incompatible release (unsupported data version {0})")]
    Version(u32),
    #[error(transparent)]
    Io(#[from] Errno),
}

fn get<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("a fixed-size range")
}

fn checksum(block: &[u8]) -> u128 {
    let mut copy = [0; SECTOR_BYTES];
    copy.copy_from_slice(&block[..SECTOR_BYTES]);
    copy[16..32].fill(0);
    xxh3_128(&copy)
}

impl Superblock {
    fn encode(&self, out: &mut [u8]) {
        out.fill(0);
        out[0..8].copy_from_slice(&MAGIC.to_le_bytes());
        out[8..12].copy_from_slice(&u32::from(self.version).to_le_bytes());
        out[32..48].copy_from_slice(&self.parent.to_le_bytes());
        out[48..56].copy_from_slice(&self.sequence.to_le_bytes());
        out[56..72].copy_from_slice(&self.cluster.to_le_bytes());
        out[72..80].copy_from_slice(&self.server.to_le_bytes());
        out[80..96].copy_from_slice(&self.disk_id.to_le_bytes());
        out[96..100].copy_from_slice(&self.promised_epoch.to_le_bytes());
        out[100..104].copy_from_slice(&self.boot.to_le_bytes());
        out[104..112].copy_from_slice(&self.segment_bytes.to_le_bytes());
        out[112..116].copy_from_slice(&self.slots.to_le_bytes());
        if let Some(snapshot) = &self.snapshot {
            out[116..120].copy_from_slice(&1u32.to_le_bytes());
            out[120..128].copy_from_slice(&snapshot.position.zxid.0.to_le_bytes());
            out[128..144].copy_from_slice(&snapshot.position.chain.to_le_bytes());
            out[144..152].copy_from_slice(&snapshot.bytes.to_le_bytes());
            out[152..168].copy_from_slice(&snapshot.digest.to_le_bytes());
        }
        out[168..176].copy_from_slice(&self.promised_to.to_le_bytes());
        out[176..184].copy_from_slice(&self.log_floor.to_le_bytes());
        out[184..188].copy_from_slice(&u32::from(self.member).to_le_bytes());
        out[188..192].copy_from_slice(&u32::from(self.after_damage).to_le_bytes());
        out[192..196].copy_from_slice(&u32::from(self.bootstraps).to_le_bytes());
        for (seen, out) in self
            .seen
            .iter()
            .zip(out[SEEN_AT..].as_chunks_mut::<SEEN_BYTES>().0)
        {
            out[0..2].copy_from_slice(&seen.server.to_le_bytes());
            out[2..18].copy_from_slice(&seen.disk_id.to_le_bytes());
            out[18..26].copy_from_slice(&seen.zxid.0.to_le_bytes());
        }
        let sum = checksum(out);
        out[16..32].copy_from_slice(&sum.to_le_bytes());
    }

    fn decode(block: &[u8]) -> Result<Option<Superblock>, SuperblockError> {
        let intact = u64::from_le_bytes(get(block, 0)) == MAGIC
            && u128::from_le_bytes(get(block, 16)) == checksum(block);
        if !intact {
            return Ok(None);
        }
        let written = u32::from_le_bytes(get(block, 8));
        let known = u16::try_from(written).ok().filter(|known| {
            *known >= data_format::FIRST && data_format::usable_up_to(*known) == *known
        });
        let version = known.ok_or(SuperblockError::Version(written))?;
        let snapshot = (u32::from_le_bytes(get(block, 116)) != 0).then(|| SnapshotPointer {
            position: LogPosition {
                zxid: Zxid(u64::from_le_bytes(get(block, 120))),
                chain: u128::from_le_bytes(get(block, 128)),
            },
            bytes: u64::from_le_bytes(get(block, 144)),
            digest: u128::from_le_bytes(get(block, 152)),
        });
        let seen = |index| {
            let at = SEEN_AT + index * SEEN_BYTES;
            let disk_id = u128::from_le_bytes(get(block, at + 2));
            let zxid = Zxid(u64::from_le_bytes(get(block, at + 18)));
            AckWatermark {
                server: u16::from_le_bytes(get(block, at)),
                disk_id,
                zxid,
            }
        };
        Ok(Some(Superblock {
            sequence: u64::from_le_bytes(get(block, 48)),
            parent: u128::from_le_bytes(get(block, 32)),
            cluster: u128::from_le_bytes(get(block, 56)),
            server: u64::from_le_bytes(get(block, 72)),
            disk_id: u128::from_le_bytes(get(block, 80)),
            promised_epoch: u32::from_le_bytes(get(block, 96)),
            promised_to: u64::from_le_bytes(get(block, 168)),
            member: u32::from_le_bytes(get(block, 184)) != 0,
            version,
            after_damage: u32::from_le_bytes(get(block, 188)) != 0,
            bootstraps: u32::from_le_bytes(get(block, 192)) != 0,
            log_floor: u64::from_le_bytes(get(block, 176)),
            boot: u32::from_le_bytes(get(block, 100)),
            segment_bytes: u64::from_le_bytes(get(block, 104)),
            slots: u32::from_le_bytes(get(block, 112)),
            snapshot,
            seen: std::array::from_fn(seen),
        }))
    }

    fn checksum(&self) -> u128 {
        let mut block = [0; BLOCK_BYTES];
        self.encode(&mut block);
        u128::from_le_bytes(get(&block, 16))
    }

    /// Returns a copy with the next sequence number and this superblock as its parent, for the
    /// caller to modify.
    pub fn successor(&self) -> Superblock {
        Superblock {
            sequence: self.sequence + 1,
            parent: self.checksum(),
            ..*self
        }
    }

    /// Returns the zxid of the snapshot, or zero if there is none.
    pub(super) fn snapshot_zxid(&self) -> Zxid {
        self.snapshot
            .map_or(Zxid::ZERO, |pointer| pointer.position.zxid)
    }

    /// Returns the recorded promise.
    pub fn promise(&self) -> EpochPromise {
        let Superblock {
            promised_epoch: epoch,
            promised_to: to,
            cluster,
            member,
            version,
            ..
        } = *self;
        EpochPromise {
            epoch,
            to,
            cluster,
            member,
            version,
        }
    }

    /// Returns whether the watermarks name another disk, which means that this server is or was
    /// part of an ensemble.
    pub fn has_seen_peers(&self) -> bool {
        self.seen
            .iter()
            .any(|seen| seen.is_used() && seen.disk_id != self.disk_id)
    }

    /// Returns the id that the directory is bound to, if any. [`Superblock::server`] is 0 both for
    /// member 0 and for a server that began standalone without an id. Once such a server has peers,
    /// its own watermark tells its id.
    pub fn bound_id(&self) -> Option<u64> {
        let own = self
            .seen
            .iter()
            .find(|seen| seen.is_used() && seen.disk_id == self.disk_id && self.has_seen_peers());
        if self.server > 0 {
            Some(self.server)
        } else {
            own.map(|seen| seen.server.into())
        }
    }

    /// Returns a copy with a different promise.
    pub(crate) fn promising(self, promise: EpochPromise) -> Superblock {
        let EpochPromise {
            epoch,
            to,
            cluster,
            member,
            version,
        } = promise;
        Superblock {
            promised_epoch: epoch,
            promised_to: to,
            cluster,
            member,
            version,
            ..self
        }
    }

    /// Reads both files. Returns the current superblock and the index in [`FILES`] of the first
    /// file that holds it, or `None` if neither file exists.
    pub fn read<D: Disk>(disk: &D) -> Result<Option<(Superblock, usize)>, SuperblockError> {
        let mut copies = Vec::with_capacity(FILES.len() * COPIES);
        let mut there = false;
        for (index, name) in FILES.iter().enumerate() {
            let Some(file) = disk.open(name)? else {
                continue;
            };
            there = true;
            let mut all = AlignedBuf::with_capacity(COPIES * BLOCK_BYTES);
            if disk.len(&file)? < all.len() as u64 {
                continue;
            }
            disk.read_at(&file, 0, &mut all)?;
            for block in all.as_chunks::<BLOCK_BYTES>().0 {
                copies.extend(Superblock::decode(block)?.map(|found| (found, index)));
            }
        }
        if !there {
            return Ok(None);
        }
        let best = copies.iter().copied().reduce(|best, next| {
            if next.0.sequence > best.0.sequence {
                next
            } else {
                best
            }
        });
        let (best, index) = best.ok_or(SuperblockError::Lost)?;
        for (copy, _) in &copies {
            let forked = copy.sequence == best.sequence && *copy != best;
            let orphaned = copy.sequence.checked_add(1) == Some(best.sequence)
                && copy.checksum() != best.parent;
            if forked || orphaned {
                return Err(SuperblockError::Fork(copy.sequence));
            }
        }
        Ok(Some((best, index)))
    }

    /// Writes and syncs one file, then the other, recreating a missing file. `spare` is the index
    /// of the file written last, which keeps the copy that was read until its replacement is
    /// durable.
    pub fn write<D: Disk>(&self, disk: &D, spare: usize) -> Result<(), Errno> {
        let mut all = AlignedBuf::with_capacity(COPIES * BLOCK_BYTES);
        for block in all.as_chunks_mut::<BLOCK_BYTES>().0 {
            self.encode(block);
        }
        for name in [FILES[1 - spare], FILES[spare]] {
            let found = disk.open(name)?;
            let is_new = found.is_none();
            let file = found.map_or_else(|| disk.create(name), Ok)?;
            if disk.len(&file)? < all.len() as u64 {
                disk.allocate(&file, all.len() as u64)?;
            }
            disk.write_at(&file, 0, &all)?;
            disk.sync(&file)?;
            if is_new {
                disk.sync_names()?;
            }
        }
        Ok(())
    }

    /// Removes both files, which erases the server's identity and promise.
    pub fn remove<D: Disk>(disk: &D) -> Result<(), Errno> {
        for name in FILES {
            if disk.open(name)?.is_some() {
                disk.remove(name)?;
            }
        }
        disk.sync_names()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::disk::{DiskFault, SimDisk};

    fn first() -> Superblock {
        Superblock {
            sequence: 1,
            parent: 0,
            cluster: 11,
            server: 2,
            disk_id: 3,
            promised_epoch: 4,
            promised_to: 12,
            member: true,
            version: 2,
            after_damage: true,
            bootstraps: true,
            log_floor: 13,
            boot: 5,
            segment_bytes: 6,
            slots: 7,
            snapshot: Some(SnapshotPointer {
                position: LogPosition {
                    zxid: Zxid(8),
                    chain: 9,
                },
                bytes: 10,
                digest: 11,
            }),
            seen: std::array::from_fn(|n| AckWatermark {
                server: 14 * u16::from(n == 0),
                disk_id: 15 * u128::from(n == 0),
                zxid: Zxid::ZERO,
            }),
        }
    }

    /// Checks the layout documented in `docs/internals/data-files.md`.
    #[test]
    fn fields_are_at_their_documented_offsets() {
        let mut block = [0xff; BLOCK_BYTES];
        first().encode(&mut block);
        let mut expected = [0; BLOCK_BYTES];
        let fields: [(usize, u64); 17] = [
            (0, MAGIC),
            (8, 2),
            (48, 1),
            (56, 11),
            (72, 2),
            (80, 3),
            (96, 4 | 5 << 32),
            (104, 6),
            (112, 7 | 1 << 32),
            (120, 8),
            (128, 9),
            (144, 10),
            (152, 11),
            (168, 12),
            (176, 13),
            (184, 1 | 1 << 32),
            (192, 1 | 14 << 32 | 15 << 48),
        ];
        for (at, value) in &fields {
            expected[*at..at + 8].copy_from_slice(&value.to_le_bytes());
        }
        let sum = xxh3_128(&expected[..SECTOR_BYTES]).to_le_bytes();
        expected[16..32].copy_from_slice(&sum);
        assert_eq!(block, expected);
        assert_eq!(Superblock::decode(&block), Ok(Some(first())));
        let promise = EpochPromise {
            epoch: 5,
            to: 6,
            cluster: 7,
            member: false,
            version: 1,
        };
        assert_eq!(first().promising(promise).promise(), promise);
    }

    #[test]
    fn a_newer_format_is_rejected() {
        let disk = SimDisk::new(1);
        Superblock {
            version: data_format::DEFAULT + 1,
            ..first()
        }
        .write(&disk, 1)
        .unwrap();
        assert_eq!(
            Superblock::read(&disk),
            Err(SuperblockError::Version(
                u32::from(data_format::DEFAULT) + 1
            ))
        );
        Superblock {
            version: data_format::FIRST,
            ..first()
        }
        .write(&disk, 1)
        .unwrap();
        assert!(Superblock::read(&disk).is_ok());
    }

    fn flip(disk: &SimDisk, copy: usize, byte: usize) {
        disk.flip(
            FILES[copy / COPIES],
            (copy % COPIES * BLOCK_BYTES + byte) as u64,
            1,
        );
    }

    #[test]
    fn the_newest_intact_copy_is_used() {
        let disk = SimDisk::new(1);
        assert_eq!(Superblock::read(&disk), Ok(None));
        first().write(&disk, 1).unwrap();
        assert_eq!(Superblock::read(&disk), Ok(Some((first(), 0))));
        let second = Superblock {
            boot: 6,
            ..first().successor()
        };
        second.write(&disk, 0).unwrap();
        assert_eq!(Superblock::read(&disk), Ok(Some((second, 0))));
        for copy in 0..8 {
            flip(&disk, copy, SECTOR_BYTES);
        }
        assert_eq!(
            Superblock::read(&disk),
            Ok(Some((second, 0))),
            "only the first sector is significant"
        );
        for copy in 0..7 {
            flip(&disk, copy, 100);
        }
        assert_eq!(Superblock::read(&disk), Ok(Some((second, 1))));
        flip(&disk, 7, 500);
        assert_eq!(Superblock::read(&disk), Err(SuperblockError::Lost));
    }

    #[test]
    fn a_missing_or_short_file_is_recreated() {
        for name in FILES {
            let disk = SimDisk::new(1);
            first().write(&disk, 1).unwrap();
            let second = first().successor();
            for (next, is_gone) in [(second, true), (second.successor(), false)] {
                if is_gone {
                    disk.remove(name).unwrap()
                } else {
                    disk.cut(name, 9)
                }
                let (_, spare) = Superblock::read(&disk)
                    .unwrap()
                    .expect("the other file is intact");
                next.write(&disk, spare).unwrap();
                disk.power_on_worst();
                for lost in FILES {
                    let half = disk.fork();
                    half.remove(lost).unwrap();
                    assert_eq!(
                        Superblock::read(&half).unwrap().unwrap().0,
                        next,
                        "{name} was corrupt, {lost} is missing"
                    );
                }
            }
        }
    }

    #[test]
    fn a_power_cut_leaves_the_old_state_or_the_new_one() {
        for at in 1..=4 {
            let disk = SimDisk::new(1);
            first().write(&disk, 1).unwrap();
            let second = Superblock {
                boot: 6,
                ..first().successor()
            };
            disk.strike(disk.ops() + at, DiskFault::PowerCut);
            assert!(second.write(&disk, 0).is_err());
            disk.power_on_worst();
            let (found, _) = Superblock::read(&disk).unwrap().unwrap();
            assert_eq!(
                found,
                if at <= 2 { first() } else { second },
                "operation {at}"
            );
        }
    }

    #[test]
    fn the_last_good_copy_is_not_overwritten_first() {
        for good in 0..8 {
            let disk = SimDisk::new(1);
            first().write(&disk, 1).unwrap();
            for copy in (0..8).filter(|copy| *copy != good) {
                flip(&disk, copy, 100);
            }
            let (found, spare) = Superblock::read(&disk).unwrap().unwrap();
            disk.strike(disk.ops() + 2, DiskFault::PowerCut);
            assert!(found.successor().write(&disk, spare).is_err());
            disk.power_on_worst();
            assert_eq!(Superblock::read(&disk).unwrap().unwrap().0, first());
        }
    }

    #[test]
    fn copies_that_contradict_each_other_are_refused() {
        let disk = SimDisk::new(1);
        first().write(&disk, 1).unwrap();
        let file = disk.open(FILE_NAME).unwrap().unwrap();
        let mut block = AlignedBuf::with_capacity(BLOCK_BYTES);
        Superblock {
            server: 99,
            ..first()
        }
        .encode(&mut block);
        disk.write_at(&file, 0, &block).unwrap();
        assert_eq!(Superblock::read(&disk), Err(SuperblockError::Fork(1)));
        Superblock {
            parent: 99,
            ..first().successor()
        }
        .encode(&mut block);
        disk.write_at(&file, 0, &block).unwrap();
        assert_eq!(Superblock::read(&disk), Err(SuperblockError::Fork(1)));
    }

    #[test]
    fn the_maximum_sequence_number_wins_over_a_lower_one() {
        let disk = SimDisk::new(1);
        let before = Superblock {
            sequence: u64::MAX - 1,
            ..first()
        };
        before.write(&disk, 1).unwrap();
        let last = before.successor();
        let file = disk.open(FILE_NAME).unwrap().unwrap();
        let mut block = AlignedBuf::with_capacity(BLOCK_BYTES);
        last.encode(&mut block);
        disk.write_at(&file, 0, &block).unwrap();
        disk.write_at(&file, BLOCK_BYTES as u64, &block).unwrap();
        assert_eq!(Superblock::read(&disk), Ok(Some((last, 0))));
    }
}
