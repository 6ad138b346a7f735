//! A simulated disk that guarantees only what was fsynced. Files and the directory each have a
//! durable state and volatile operations on top. A power cut keeps any subset of the volatile
//! operations, torn at 512 bytes, with garbage in sectors that were being written. Faults hit the
//! n-th operation. Deterministic for a given seed.

use crate::disk::{Disk, Errno};
use falconer_wire::limits::BLOCK_BYTES;
use falconer_wire::random::SimRng;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// The unit that a power cut can tear.
const SECTOR: usize = 512;

/// A fault injected into one disk operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskFault {
    /// Power is lost during the operation, which may take effect in part. All operations fail until
    /// [`SimDisk::power_on`].
    PowerCut,
    /// The process dies during the operation, which takes effect. All operations fail until
    /// [`SimDisk::restart`]. The next process sees unsynced writes, but a later power cut may still
    /// lose them.
    Kill,
    /// The operation fails with this error, after a partial write. As on Linux, a failed fsync
    /// discards the file's unsynced writes, and later fsyncs report no error.
    Error(Errno),
    /// The operation and all later ones that allocate space fail with ENOSPC, until
    /// `SimDisk::free_space`.
    Full,
}

/// The error of every operation while the power is off or the process is dead.
pub(crate) const POWER_OFF: Errno = Errno(5);

#[derive(Clone)]
enum VolatileOp {
    Write { offset: u64, bytes: Vec<u8> },
    Length(u64),
}

#[derive(Clone, Default)]
struct Inode {
    durable: Vec<u8>,
    /// The contents visible to reads.
    current: Vec<u8>,
    volatile: Vec<VolatileOp>,
    /// For each block, the number of the operation that last wrote it.
    written: Vec<u64>,
    /// The bytes at the end that take no disk space.
    released_bytes: u64,
}

/// Like `Vec::resize` with zeros, which in a debug build writes one byte at a time.
fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    bytes.append(&mut vec![0; len - bytes.len()]);
}

impl Inode {
    fn apply(bytes: &mut Vec<u8>, op: &VolatileOp) {
        match op {
            VolatileOp::Length(len) => resize(bytes, *len as usize),
            VolatileOp::Write { offset, bytes: new } => {
                let start = *offset as usize;
                let end = *offset as usize + new.len();
                if bytes.len() < end {
                    resize(bytes, end);
                }
                bytes[start..end].copy_from_slice(new);
            }
        }
    }

    fn stamp(&mut self, offset: u64, len: usize, op: u64) {
        let blocks = offset as usize / BLOCK_BYTES..(offset as usize + len).div_ceil(BLOCK_BYTES);
        self.written.resize(self.written.len().max(blocks.end), 0);
        self.written[blocks].fill(op);
    }

    fn allocated_bytes(&self) -> u64 {
        (self.current.len() as u64).saturating_sub(self.released_bytes)
    }

    fn push(&mut self, op: VolatileOp) {
        Inode::apply(&mut self.current, &op);
        self.volatile.push(op);
    }
}

#[derive(Clone)]
enum NameOp {
    Link(String, usize),
    Unlink(String),
}

#[derive(Clone)]
struct SimDiskState {
    inodes: Vec<Inode>,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    volatile_names: Vec<NameOp>,
    ops: u64,
    fault: Option<(u64, DiskFault)>,
    off: bool,
    full: bool,
    capacity_bytes: Option<u64>,
    /// Number of reads that succeed before one fails.
    read_fails_in: Option<u64>,
    rng: SimRng,
}

/// A simulated disk of one server. File handles are plain numbers and must not be used after a
/// power cut.
pub struct SimDisk(RefCell<SimDiskState>);

/// An open file of a [`SimDisk`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SimFile(usize);

impl SimDiskState {
    /// Counts a mutating operation and returns the fault that hits it, if any.
    fn strike(&mut self, allocates: bool) -> Result<Option<DiskFault>, Errno> {
        if self.off {
            return Err(POWER_OFF);
        }
        self.ops += 1;
        if let Some((at, fault)) = self.fault
            && at == self.ops
        {
            self.off = matches!(fault, DiskFault::PowerCut | DiskFault::Kill);
            self.full |= fault == DiskFault::Full;
            if fault != DiskFault::Full {
                return Ok(Some(fault));
            }
        }
        if allocates && self.full {
            Err(Errno::ENOSPC)
        } else {
            Ok(None)
        }
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(
            self.capacity_bytes?.saturating_sub(
                self.names
                    .values()
                    .map(|inode| self.inodes[*inode].allocated_bytes())
                    .sum(),
            ),
        )
    }

    /// Gives a file the space up to `end`, if the disk has it.
    fn claim(&mut self, file: SimFile, end: u64) -> Result<(), Errno> {
        let needed_bytes = end.saturating_sub(self.inodes[file.0].allocated_bytes());
        if self
            .free_bytes()
            .is_some_and(|free_bytes| needed_bytes > free_bytes)
        {
            return Err(Errno::ENOSPC);
        }
        let released_bytes = &mut self.inodes[file.0].released_bytes;
        *released_bytes = released_bytes.saturating_sub(needed_bytes);
        Ok(())
    }

    fn readable(&self) -> Result<(), Errno> {
        if self.off { Err(POWER_OFF) } else { Ok(()) }
    }

    fn power_on(&mut self) {
        self.fault = None;
        self.off = false;
        for inode in 0..self.inodes.len() {
            self.survive(inode);
        }
        let ops = std::mem::take(&mut self.volatile_names);
        let mut names = std::mem::take(&mut self.durable_names);
        for op in ops {
            if self.rng.roll().is_multiple_of(2) {
                SimDiskState::apply_name(&mut names, &op);
            }
        }
        self.names = names.clone();
        self.durable_names = names;
    }

    /// Applies a power cut to a file: each volatile operation is kept, lost or torn.
    fn survive(&mut self, inode: usize) {
        let volatile = std::mem::take(&mut self.inodes[inode].volatile);
        let mut bytes = std::mem::take(&mut self.inodes[inode].durable);
        for op in volatile {
            match (self.rng.roll() % 3, &op) {
                (0, _) => {}
                (1, _) | (_, VolatileOp::Length(_)) => Inode::apply(&mut bytes, &op),
                (_, VolatileOp::Write { offset, bytes: new }) => {
                    self.tear(&mut bytes, *offset, new)
                }
            }
        }
        self.inodes[inode].current = bytes.clone();
        self.inodes[inode].durable = bytes;
    }

    fn tear(&mut self, bytes: &mut Vec<u8>, offset: u64, new: &[u8]) {
        let mut at = offset as usize;
        for sector in new.chunks(SECTOR) {
            let kept = match self.rng.roll() % 8 {
                0..=3 => Some(sector.to_vec()),
                4 => Some(vec![0; sector.len()]),
                5 => Some((0..sector.len()).map(|_| self.rng.roll() as u8).collect()),
                _ => None,
            };
            if let Some(kept) = kept {
                Inode::apply(
                    bytes,
                    &VolatileOp::Write {
                        offset: at as u64,
                        bytes: kept,
                    },
                );
            }
            at += sector.len();
        }
    }

    fn apply_name(names: &mut BTreeMap<String, usize>, op: &NameOp) {
        match op {
            NameOp::Link(name, inode) => names.insert(name.clone(), *inode),
            NameOp::Unlink(name) => names.remove(name),
        };
    }

    fn push_name(&mut self, op: NameOp) {
        SimDiskState::apply_name(&mut self.names, &op);
        self.volatile_names.push(op);
    }
}

impl SimDisk {
    pub fn new(seed: u64) -> SimDisk {
        SimDisk(RefCell::new(SimDiskState {
            inodes: Vec::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            volatile_names: Vec::new(),
            ops: 0,
            fault: None,
            off: false,
            full: false,
            capacity_bytes: None,
            read_fails_in: None,
            rng: SimRng::new(seed),
        }))
    }

    /// Returns an independent copy, including unsynced operations.
    pub fn fork(&self) -> SimDisk {
        SimDisk(RefCell::new(self.0.borrow().clone()))
    }

    /// Returns the number of mutating operations so far.
    pub fn ops(&self) -> u64 {
        self.0.borrow().ops
    }

    /// Injects `fault` into the operation that makes [`SimDisk::ops`] equal `at`. Only one fault
    /// can be pending.
    pub fn strike(&self, at: u64, fault: DiskFault) {
        self.0.borrow_mut().fault = Some((at, fault));
    }

    /// Makes one read fail, after `reads` successful ones.
    pub fn strike_read(&self, reads: u64) {
        self.0.borrow_mut().read_fails_in = Some(reads);
    }

    /// Cancels [`SimDisk::strike_read`]. Returns true if no read had failed yet.
    pub fn spare_reads(&self) -> bool {
        self.0.borrow_mut().read_fails_in.take().is_some()
    }

    /// Recovers from [`DiskFault::Kill`].
    pub fn restart(&self) {
        let mut inner = self.0.borrow_mut();
        inner.fault = None;
        inner.off = false;
    }

    /// Cycles the power. `seed` decides which volatile operations survive.
    pub fn power_on(&self, seed: u64) {
        let mut inner = self.0.borrow_mut();
        inner.rng.stir(seed);
        inner.power_on();
    }

    /// Like [`SimDisk::power_on`], but all unsynced writes turn into garbage.
    pub(crate) fn power_on_worst(&self) {
        let mut inner = self.0.borrow_mut();
        for inode in 0..inner.inodes.len() {
            let mut ops = std::mem::take(&mut inner.inodes[inode].volatile);
            for op in &mut ops {
                if let VolatileOp::Write { bytes, .. } = op {
                    bytes.fill_with(|| inner.rng.roll() as u8);
                }
                Inode::apply(&mut inner.inodes[inode].durable, op);
            }
        }
        inner.power_on();
    }

    /// Sets whether allocations fail with ENOSPC.
    pub fn set_full(&self, full: bool) {
        self.0.borrow_mut().full = full;
    }

    /// Limits the total size of the files.
    pub fn set_capacity(&self, bytes: u64) {
        self.0.borrow_mut().capacity_bytes = Some(bytes);
    }

    /// Returns `None` if the disk has no limit.
    pub fn free_bytes(&self) -> Option<u64> {
        self.0.borrow().free_bytes()
    }

    /// Recovers from [`DiskFault::Full`].
    #[cfg(test)]
    pub(crate) fn free_space(&self) {
        let mut inner = self.0.borrow_mut();
        inner.full = false;
        inner.fault = None;
    }

    /// Corrupts one durable byte.
    pub fn flip(&self, name: &str, offset: u64, mask: u8) {
        self.damage(name, offset, 1, |bytes| bytes[0] ^= mask);
    }

    /// Durably overwrites a range.
    pub fn overwrite(&self, name: &str, offset: u64, bytes: &[u8]) {
        self.damage(name, offset, bytes.len() as u64, |range| {
            range.copy_from_slice(&bytes[..range.len()])
        });
    }

    /// Zeroes a range.
    pub fn zero(&self, name: &str, offset: u64, len: u64) {
        self.damage(name, offset, len, |bytes| bytes.fill(0));
    }

    /// Changes a range in both the durable and the visible contents.
    fn damage(&self, name: &str, offset: u64, len: u64, change: impl Fn(&mut [u8])) {
        let mut inner = self.0.borrow_mut();
        let inode = inner.names[name];
        let Inode {
            durable, current, ..
        } = &mut inner.inodes[inode];
        for bytes in [durable, current] {
            let end = bytes.len().min((offset + len) as usize);
            if let Some(range) = bytes
                .get_mut(offset as usize..end)
                .filter(|range| !range.is_empty())
            {
                change(range);
            }
        }
    }

    /// Truncates a file to `len`.
    #[cfg(test)]
    pub(crate) fn cut(&self, name: &str, len: u64) {
        let mut inner = self.0.borrow_mut();
        let inode = inner.names[name];
        inner.inodes[inode].durable.truncate(len as usize);
        inner.inodes[inode].current.truncate(len as usize);
    }

    /// Returns the number ([`SimDisk::ops`]) of the operation that last wrote the block at
    /// `offset`, or 0 if none did.
    pub fn written(&self, name: &str, offset: u64) -> u64 {
        let inner = self.0.borrow();
        inner.inodes[inner.names[name]]
            .written
            .get(offset as usize / BLOCK_BYTES)
            .copied()
            .unwrap_or(0)
    }

    /// Returns the visible contents of a file.
    pub fn contents(&self, name: &str) -> Vec<u8> {
        let inner = self.0.borrow();
        inner.inodes[inner.names[name]].current.clone()
    }
}

impl Disk for SimDisk {
    type File = SimFile;

    fn list(&self) -> Result<Vec<String>, Errno> {
        let inner = self.0.borrow();
        inner.readable()?;
        Ok(inner.names.keys().cloned().collect())
    }

    fn open(&self, name: &str) -> Result<Option<SimFile>, Errno> {
        let inner = self.0.borrow();
        inner.readable()?;
        Ok(inner.names.get(name).map(|inode| SimFile(*inode)))
    }

    fn create(&self, name: &str) -> Result<SimFile, Errno> {
        let mut inner = self.0.borrow_mut();
        let fault = inner.strike(true)?;
        if !matches!(fault, Some(DiskFault::Error(_))) {
            inner.inodes.push(Inode::default());
            let inode = inner.inodes.len() - 1;
            if inner.names.contains_key(name) {
                inner.push_name(NameOp::Unlink(name.to_string()));
            }
            inner.push_name(NameOp::Link(name.to_string(), inode));
        }
        outcome(fault)?;
        Ok(SimFile(inner.inodes.len() - 1))
    }

    fn len(&self, file: &SimFile) -> Result<u64, Errno> {
        let inner = self.0.borrow();
        inner.readable()?;
        Ok(inner.inodes[file.0].current.len() as u64)
    }

    fn allocate(&self, file: &SimFile, bytes: u64) -> Result<(), Errno> {
        let mut inner = self.0.borrow_mut();
        let fault = inner.strike(true)?;
        if !matches!(fault, Some(DiskFault::Error(_))) {
            inner.claim(*file, bytes)?;
            inner.inodes[file.0].push(VolatileOp::Length(bytes));
        }
        outcome(fault)
    }

    fn read_at(&self, file: &SimFile, offset: u64, buf: &mut [u8]) -> Result<(), Errno> {
        let mut inner = self.0.borrow_mut();
        inner.readable()?;
        if let Some(left) = inner.read_fails_in.take() {
            inner.read_fails_in = Some(left.checked_sub(1).ok_or(Errno::EIO)?);
        }
        let range = offset as usize..offset as usize + buf.len();
        buf.copy_from_slice(inner.inodes[file.0].current.get(range).ok_or(Errno::EIO)?);
        Ok(())
    }

    fn write_at(&self, file: &SimFile, offset: u64, buf: &[u8]) -> Result<(), Errno> {
        let mut inner = self.0.borrow_mut();
        let grows = offset + buf.len() as u64 > inner.inodes[file.0].current.len() as u64;
        let fault = inner.strike(grows)?;
        let done = match fault {
            Some(DiskFault::Error(_)) => inner.rng.roll() as usize % (buf.len() + 1),
            _ => buf.len(),
        };
        inner.claim(*file, offset + done as u64)?;
        let ops = inner.ops;
        inner.inodes[file.0].stamp(offset, done, ops);
        inner.inodes[file.0].push(VolatileOp::Write {
            offset,
            bytes: buf[..done].to_vec(),
        });
        outcome(fault)
    }

    fn sync(&self, file: &SimFile) -> Result<(), Errno> {
        let mut inner = self.0.borrow_mut();
        let fault = inner.strike(false)?;
        let inode = &mut inner.inodes[file.0];
        match fault {
            None | Some(DiskFault::Full | DiskFault::Kill) => {
                for op in inode.volatile.drain(..) {
                    Inode::apply(&mut inode.durable, &op);
                }
            }
            Some(DiskFault::Error(_)) => inode.volatile.clear(),
            Some(DiskFault::PowerCut) => {}
        }
        outcome(fault)
    }

    fn forget_cache(&self, file: &SimFile) -> Result<(), Errno> {
        let mut inner = self.0.borrow_mut();
        inner.readable()?;
        let inode = &mut inner.inodes[file.0];
        inode.current = inode.durable.clone();
        for op in &inode.volatile {
            Inode::apply(&mut inode.current, op);
        }
        Ok(())
    }

    fn release_from(&self, file: &SimFile, offset: u64) -> Result<(), Errno> {
        let bytes = self.len(file)?.saturating_sub(offset);
        // Zeroing the range must not need space.
        self.0.borrow_mut().inodes[file.0].released_bytes = 0;
        self.write_at(file, offset, &vec![0; bytes as usize])?;
        self.0.borrow_mut().inodes[file.0].released_bytes = bytes;
        Ok(())
    }

    fn sync_names(&self) -> Result<(), Errno> {
        let mut inner = self.0.borrow_mut();
        let fault = inner.strike(false)?;
        if fault.is_none() {
            inner.durable_names = inner.names.clone();
            inner.volatile_names.clear();
        }
        outcome(fault)
    }

    fn remove(&self, name: &str) -> Result<(), Errno> {
        let mut inner = self.0.borrow_mut();
        let fault = inner.strike(false)?;
        if inner.names.contains_key(name) && !matches!(fault, Some(DiskFault::Error(_))) {
            inner.push_name(NameOp::Unlink(name.to_string()));
        }
        outcome(fault)
    }

    fn path(&self, name: &str) -> String {
        format!("sim/{name}")
    }

    fn directory(&self) -> String {
        "sim".to_string()
    }
}

fn outcome(fault: Option<DiskFault>) -> Result<(), Errno> {
    match fault {
        None | Some(DiskFault::Full) => Ok(()),
        Some(DiskFault::PowerCut | DiskFault::Kill) => Err(POWER_OFF),
        Some(DiskFault::Error(errno)) => Err(errno),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_synced_writes_are_sure_to_survive() {
        let mut lost = 0;
        let mut kept = 0;
        let mut torn = 0;
        for seed in 0..100 {
            let disk = SimDisk::new(seed);
            let file = disk.create("a").unwrap();
            disk.write_at(&file, 0, &[1; 2048]).unwrap();
            disk.sync(&file).unwrap();
            disk.sync_names().unwrap();
            disk.write_at(&file, 0, &[2; 2048]).unwrap();
            disk.power_on(seed);
            let bytes = disk.contents("a");
            assert_eq!(bytes.len(), 2048);
            lost += u32::from(bytes == [1; 2048]);
            kept += u32::from(bytes == [2; 2048]);
            torn += u32::from(bytes != [1; 2048] && bytes != [2; 2048]);
        }
        assert!(lost > 10 && kept > 10 && torn > 10, "{lost} {kept} {torn}");
    }

    #[test]
    fn a_new_file_needs_a_directory_fsync_to_survive() {
        let mut gone = 0;
        for seed in 0..20 {
            let disk = SimDisk::new(seed);
            let file = disk.create("a").unwrap();
            disk.sync(&file).unwrap();
            disk.power_on(seed);
            gone += u32::from(disk.open("a").unwrap().is_none());
        }
        assert!((1..20).contains(&gone));
    }

    #[test]
    fn a_failed_sync_loses_writes_and_the_next_one_succeeds() {
        let disk = SimDisk::new(1);
        let file = disk.create("a").unwrap();
        disk.sync_names().unwrap();
        disk.write_at(&file, 0, &[1; 512]).unwrap();
        disk.strike(disk.ops() + 1, DiskFault::Error(Errno::EIO));
        assert_eq!(disk.sync(&file), Err(Errno::EIO));
        assert_eq!(disk.sync(&file), Ok(()));
        assert_eq!(disk.contents("a"), [1; 512]);
        disk.power_on(1);
        assert!(disk.contents("a").is_empty());
    }

    #[test]
    fn operations_fail_after_a_power_cut_until_power_on() {
        let disk = SimDisk::new(1);
        disk.strike(1, DiskFault::PowerCut);
        assert!(disk.create("a").is_err());
        assert_eq!(disk.list(), Err(POWER_OFF));
        disk.power_on(1);
        assert!(disk.list().is_ok());
    }
}
