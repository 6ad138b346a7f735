//! Binary archive of a subtree. It uses the batch format of the log and of a backup's `.changes`
//! files; each transaction creates one node and holds its data verbatim. Its field `parent_creates`
//! holds the node's own sequence counter plus one, or 0 if that is unknown.
//!
//! Each batch is checksummed and includes the previous batch's checksum. Only the last batch is
//! marked committed, so truncation is detected.

use crate::error::CliError;
use crate::storage::batch_reader::read_batch;
use crate::subtree::transfer::SubtreeEntry;
use falconer_tree::owner::NodeOwner;
use falconer_tree::path::hash;
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{BatchBuilder, LogPosition};
use falconer_wire::limits::BATCH_BYTES_POOLED;
use falconer_wire::txn::{ArchivedChange, ArchivedOp, ArchivedTxn, Change, Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use std::io::{Read, Write};
use std::time::{SystemTime, UNIX_EPOCH};

/// Writes an archive entry by entry.
pub(crate) struct ArchiveWriter {
    builder: BatchBuilder,
    /// Chain hash of the batches written so far.
    chain: u128,
    /// Zxid of the last entry.
    zxid: Zxid,
    time_ms: i64,
}

impl ArchiveWriter {
    pub(crate) fn new() -> ArchiveWriter {
        let time_ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis() as i64;
        ArchiveWriter {
            builder: BatchBuilder::default(),
            chain: 0,
            zxid: Zxid::ZERO,
            time_ms,
        }
    }

    pub(crate) fn add(
        &mut self,
        entry: &SubtreeEntry,
        out: &mut impl Write,
    ) -> Result<(), CliError> {
        let change = Change::Create {
            path: &entry.path,
            path_hash: hash(&entry.path),
            data: entry.data.as_deref(),
            acl: entry.acl.as_ref().map(|acl| acl.list().iter().collect()),
            owner: entry.owner.raw(),
            parent_creates: entry
                .next_sequence
                .map_or(0, |counter| counter.saturating_add(1)),
            with_stat: false,
        };
        let txn = Txn {
            zxid: self.zxid.next(),
            time_ms: self.time_ms,
            session: 0,
            origin: Origin::default(),
            op: Op::Change(change),
        };
        if self.builder.push(&txn).is_err() {
            self.close(Zxid::ZERO, out)?;
            self.builder.push(&txn).map_err(|_| {
                CliError::Failed(format!("{} is too large for an archive", entry.path))
            })?;
        }
        self.zxid = txn.zxid;
        Ok(())
    }

    /// Writes the final batch. Without it, the archive reads as truncated.
    pub(crate) fn finish(mut self, out: &mut impl Write) -> Result<(), CliError> {
        self.close(self.zxid, out)
    }

    fn close(&mut self, committed: Zxid, out: &mut impl Write) -> Result<(), CliError> {
        if self.builder.is_empty() {
            return Ok(());
        }
        let batch = self.builder.close(
            0,
            committed,
            self.chain,
            AlignedBuf::with_capacity(BATCH_BYTES_POOLED),
        );
        self.chain = batch.position().chain;
        Ok(out.write_all(batch.bytes())?)
    }
}

/// Calls `take` for each entry. Each batch is verified before its entries are passed on, but
/// truncation is detected only at the end.
pub(crate) fn read_archive(
    source: &mut impl Read,
    mut take: impl FnMut(SubtreeEntry),
) -> Result<(), CliError> {
    try_read_archive(source, |entry| {
        take(entry);
        Ok(())
    })
}

/// Like [`read_archive`], but stops at the first error of `take`.
pub(crate) fn try_read_archive(
    source: &mut impl Read,
    mut take: impl FnMut(SubtreeEntry) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let damaged =
        |what: &dyn std::fmt::Display| CliError::Damaged(format!("the archive is corrupt: {what}"));
    let mut at = LogPosition::default();
    let mut is_whole = false;
    while let Some(batch) = read_batch(source).map_err(|bad| damaged(&bad))? {
        if batch.header().prev_chain != at.chain {
            return Err(damaged(&"a batch is missing"));
        }
        for txn in batch.txns() {
            take(entry(txn).ok_or_else(|| {
                CliError::Failed("the archive was not written by `falconer dump`".into())
            })?)?;
        }
        at = batch.position();
        is_whole = batch.header().committed == at.zxid;
    }
    if is_whole {
        Ok(())
    } else {
        Err(damaged(&"it is truncated"))
    }
}

fn entry(txn: &ArchivedTxn<'_>) -> Option<SubtreeEntry> {
    let ArchivedOp::Change(ArchivedChange::Create {
        path,
        data,
        acl,
        owner,
        parent_creates,
        ..
    }) = &txn.op
    else {
        return None;
    };
    let acl = acl.as_ref().map(|list| {
        let entries: Vec<_> = list
            .iter()
            .map(|entry| (entry.perms.to_native(), &*entry.scheme, &*entry.id))
            .collect();
        EncodedAcl::write(&entries)
    });
    let data = data.as_ref().map(|data| data[..].into());
    let owner = NodeOwner::of(owner.to_native());
    let next_sequence = parent_creates.to_native().checked_sub(1);
    Some(SubtreeEntry {
        data,
        acl,
        owner,
        next_sequence,
        ..SubtreeEntry::at(path.to_string())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subtree::transfer::input;

    /// Test entries as JSON lines, which cover every archived field.
    const LINES: [&str; 4] = [
        r#"{"path":"/"}"#,
        r#"{"path":"/a","data":"","next_sequence":7}"#,
        r#"{"path":"/a/zookeeper","data_base64":"/wA=","acl":"digest:ann:aGFzaA==:r,world:anyone:c","container":true}"#,
        r#"{"path":"/b","data":"x","ttl_ms":60000}"#,
    ];

    fn entries() -> Vec<SubtreeEntry> {
        input::read(LINES.concat().as_bytes()).unwrap().0
    }

    fn archive(large: usize) -> Vec<u8> {
        let mut writer = ArchiveWriter::new();
        let mut bytes = Vec::new();
        for entry in entries() {
            writer.add(&entry, &mut bytes).unwrap();
        }
        for number in 0..large {
            let data = Some(vec![number as u8; BATCH_BYTES_POOLED].into());
            let entry = SubtreeEntry {
                data,
                ..SubtreeEntry::at(format!("/b/{number}"))
            };
            writer.add(&entry, &mut bytes).unwrap();
        }
        writer.finish(&mut bytes).unwrap();
        bytes
    }

    fn read(mut bytes: &[u8]) -> Result<Vec<SubtreeEntry>, CliError> {
        let mut entries = Vec::new();
        read_archive(&mut bytes, |entry| entries.push(entry))?;
        Ok(entries)
    }

    #[test]
    fn archives_read_back() {
        assert_eq!(read(&archive(0)).unwrap(), entries());
        assert_eq!(read(&archive(3)).unwrap().len(), LINES.len() + 3);
    }

    #[test]
    fn bit_flips_and_truncation_are_detected() {
        let whole = archive(0);
        for at in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[at] ^= 1 << (at % 8);
            assert!(read(&bytes).is_err(), "byte {at}");
            assert!(read(&whole[..at]).is_err(), "length {at}");
        }
        let parts = archive(3);
        let first = read_batch(&mut parts.as_slice())
            .unwrap()
            .unwrap()
            .bytes()
            .len();
        assert!(
            read(&parts[..first])
                .unwrap_err()
                .to_string()
                .contains("it is truncated")
        );
        assert!(
            read(&parts[first..])
                .unwrap_err()
                .to_string()
                .contains("a batch is missing")
        );
    }
}
