//! All logs that the search has met. Batches are hash-chained, so a log is identified by its last
//! batch.

use falconer_log::AckWatermark;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::txn::ArchivedOp;
use falconer_wire::zxid::Zxid;
use falconer_zab::quorum::Ensemble;
use falconer_zab::voters::members_in;
use rustc_hash::FxHashMap;
use std::sync::Arc;

/// A log, and also its last batch. The default is the empty log.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Log(u32);

#[derive(Default)]
pub struct Logs {
    /// The last batch of each log but the empty one, and all its non-empty prefixes, shortest
    /// first.
    entries: Vec<(Arc<Batch>, Vec<Log>)>,
    by_chain: FxHashMap<u128, Log>,
}

impl Logs {
    /// Returns the log that ends with `batch`.
    pub fn add(&mut self, batch: Batch) -> Log {
        let chain = batch.position().chain;
        if let Some(known) = self.by_chain.get(&chain) {
            return *known;
        }
        let log = Log(self.entries.len() as u32 + 1);
        let prefixes = [
            self.prefixes(self.with_chain(batch.header().prev_chain)),
            &[log],
        ]
        .concat();
        self.entries.push((Arc::new(batch), prefixes));
        self.by_chain.insert(chain, log);
        log
    }

    pub fn with_chain(&self, chain: u128) -> Log {
        if chain == 0 {
            Log::default()
        } else {
            self.by_chain[&chain]
        }
    }

    pub fn prefixes(&self, log: Log) -> &[Log] {
        log.0
            .checked_sub(1)
            .map_or(&[], |index| &self.entries[index as usize].1)
    }

    pub fn batch(&self, log: Log) -> &Arc<Batch> {
        &self.entries[log.0 as usize - 1].0
    }

    pub fn batches(&self, log: Log) -> impl DoubleEndedIterator<Item = &Arc<Batch>> {
        self.prefixes(log).iter().map(|prefix| self.batch(*prefix))
    }

    pub fn end(&self, log: Log) -> LogPosition {
        self.batches(log)
            .next_back()
            .map_or_else(LogPosition::default, |batch| batch.position())
    }

    pub fn has(&self, log: Log, prefix: Log) -> bool {
        prefix == Log::default()
            || self.prefixes(log).get(self.prefixes(prefix).len() - 1) == Some(&prefix)
    }

    /// Returns the longest prefix that ends at or before `zxid`.
    pub fn upto(&self, log: Log, zxid: Zxid) -> Log {
        self.prefixes(log)
            .iter()
            .copied()
            .rfind(|prefix| self.end(*prefix).zxid <= zxid)
            .unwrap_or_default()
    }

    /// Returns the last membership and its zxid.
    pub fn membership(&self, log: Log) -> Option<(Ensemble, Zxid)> {
        self.batches(log)
            .rev()
            .find_map(|batch| Some((Ensemble::from(&members_in(batch)?), batch.position().zxid)))
    }

    pub fn admissions(&self, log: Log) -> impl Iterator<Item = AckWatermark> {
        self.batches(log)
            .flat_map(|batch| batch.txns())
            .filter_map(|txn| {
                let ArchivedOp::Admit { server, disk_id } = &txn.op else {
                    return None;
                };
                Some(AckWatermark {
                    server: server.to_native(),
                    disk_id: u128::from_le_bytes(*disk_id),
                    zxid: txn.zxid.to_native(),
                })
            })
    }
}
