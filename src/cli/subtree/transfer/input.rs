//! Reads the input of `load`: a dump or an archive. All of it is read and checked before the first
//! write, so it has to fit in memory.

use super::SubtreeEntry;
use super::dump::{self, Completeness};
use crate::error::CliError;
use crate::storage::format::FileFormat;
use crate::subtree::acls::AclPool;
use crate::subtree::archive::try_read_archive;
use crate::subtree::walk::walk_order;
use falconer_host::memory::AvailableMemory;
use std::io::Read;

/// The length of the start of a file that [`FileFormat::of`] needs.
const MAGIC_BYTES: u64 = 16;
/// Memory for one node besides its path, data and ACL, with the overhead of their allocations.
const NODE_BYTES: usize = size_of::<SubtreeEntry>() + 64;
/// Memory for one entry of an ACL besides its scheme and id, with a share of the pool.
const ACL_ENTRY_BYTES: usize = 64;
/// The memory that any machine is taken to have for the nodes.
const BUDGET_BYTES_MIN: u64 = 16 << 20;

/// Returns the nodes in `input` in walk order, and whether they are all that were dumped.
pub(crate) fn read(mut input: impl Read) -> Result<(Vec<SubtreeEntry>, Completeness), CliError> {
    let mut start = Vec::new();
    input.by_ref().take(MAGIC_BYTES).read_to_end(&mut start)?;
    let mut input = start.as_slice().chain(input);

    let mut nodes = LoadedNodes::new();
    let completeness = match FileFormat::of(&start) {
        Some(FileFormat::Batches) => {
            try_read_archive(&mut input, |entry| nodes.add(entry))?;
            Completeness::Complete
        }
        Some(FileFormat::Snapshot | FileFormat::ZooKeeperSnapshot(_)) => {
            let why = "the input is a backup or is compressed; restore a backup with \
                       `falconer restore FILE --path PATH`";
            return Err(CliError::Failed(why.into()));
        }
        Some(FileFormat::JsonDump) | None => dump::read(input, |entry| nodes.add(entry))?,
    };
    nodes.sort_distinct()?;
    Ok((nodes.entries, completeness))
}

/// The nodes so far. Ends an endless input before it exhausts the machine's memory.
struct LoadedNodes {
    entries: Vec<SubtreeEntry>,
    acls: AclPool,
    bytes: u64,
    bytes_max: u64,
    /// The size at which the nodes are next searched for a repeated path.
    check_at_bytes: u64,
}

impl LoadedNodes {
    fn new() -> LoadedNodes {
        let available = AvailableMemory::find().bytes().unwrap_or(u64::MAX);
        LoadedNodes {
            entries: Vec::new(),
            acls: AclPool::default(),
            bytes: 0,
            // The rest is for the plan, and for other programs.
            bytes_max: (available / 2).max(BUDGET_BYTES_MIN),
            check_at_bytes: 1 << 20,
        }
    }

    fn add(&mut self, mut entry: SubtreeEntry) -> Result<(), CliError> {
        let data_bytes = entry.data.as_deref().map_or(0, <[u8]>::len);
        self.bytes += (NODE_BYTES + entry.path.len() + data_bytes) as u64;
        if !self.acls.share(&mut entry.acl) {
            for acl in entry.acl_list().iter() {
                self.bytes += (ACL_ENTRY_BYTES + acl.scheme.len() + acl.id.len()) as u64;
            }
        }
        self.entries.push(entry);
        if self.bytes > self.bytes_max {
            return Err(CliError::Failed(format!(
                "the nodes in the input need more than {} MiB, which is half of the available \
                 memory; nothing was written. Load smaller subtrees, or use a machine with more \
                 memory",
                self.bytes_max >> 20
            )));
        }
        // An endless input usually repeats itself. Doubling keeps the cost that of a few sorts.
        if self.bytes >= self.check_at_bytes {
            self.check_at_bytes = 2 * self.bytes;
            self.sort_distinct()?;
        }
        Ok(())
    }

    /// Sorts the entries in walk order, and fails if two have the same path.
    fn sort_distinct(&mut self) -> Result<(), CliError> {
        let entries = &mut self.entries;
        entries.sort_unstable_by(|a, b| walk_order(&a.path, &b.path));
        match entries.windows(2).find(|pair| pair[0].path == pair[1].path) {
            Some(twice) => Err(CliError::Failed(format!(
                "the input contains {} twice",
                twice[0].path
            ))),
            None => Ok(()),
        }
    }
}
