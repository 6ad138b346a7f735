//! Finds the positions at the opening of a history, which anybody can compute.
//!
//! A position's chain hash covers all earlier batches, so it is secret from the first session on.
//! These have no secret in them:
//!
//! * The start of the history. Its chain is 0, or follows from the cluster id after an import or a
//!   restore.
//! * The transactions that a takeover has copied from ZooKeeper.
//! * What the servers log by themselves until then, unless the leader has salted its epoch.
//!   Releases up to 0.7.0 do not.
//!
//! The change files do not tell a session's transaction from others that change no node. So the
//! opening ends with the first such transaction that the servers do not owe. A feed begins with
//! one, its mark, so the positions that it reaches from there are all after the opening.

use super::ChangeBatch;
use super::files::ChangeFiles;
use falconer_log::disk::Disk;
use falconer_tree::path;
use falconer_wire::feed::{FeedChangeKind, FeedPosition};
use falconer_wire::zxid::Zxid;

/// What the oldest change files show of the opening.
#[derive(Clone, Copy, Default)]
pub(super) struct Opening {
    /// The start of the history if it was imported or restored: see [`imported_chain`].
    imported_chain: u64,
    /// The start and the end of the files when they were examined.
    files: (Zxid, Zxid),
    /// The last computable position in the files.
    last: Option<Zxid>,
    /// A batch after the opening was found, so the later ones need no examination.
    has_ended: bool,
}

impl Opening {
    /// Brings the result up to date. Reads the files only while the opening lasts, and when their
    /// start has moved.
    pub(super) fn examine<D: Disk>(&mut self, files: &ChangeFiles, disk: &D, cluster: u128) {
        let imported_chain = imported_chain(cluster);
        let (start, end) = (files.start(), files.end().zxid);
        let has_same_start = (self.imported_chain, self.files.0) == (imported_chain, start);
        if has_same_start && (end == self.files.1 || (self.has_ended && end > self.files.1)) {
            self.files.1 = end;
            return;
        }

        *self = Opening {
            imported_chain,
            files: (start, end),
            // What precedes the files is unknown, so it may be nothing but other epoch records.
            last: Some(start).filter(|start| is_epoch_record(*start)),
            has_ended: false,
        };
        let mut origin = None;
        files.read_from_start(disk, |batch| {
            if self.is_origin(batch.start) && batch.start.zxid == start {
                origin = Some(Origin::at(start));
            }
            let continues = match &mut origin {
                Some(origin) => origin.is_continued_by(batch),
                None => self.last.is_some() && is_epoch_record(batch.end.zxid),
            };
            if continues {
                self.last = Some(batch.end.zxid);
            }
            self.has_ended = !continues;
            continues
        });
    }

    /// Returns whether anybody could have computed `position`, if it is in this history.
    pub(super) fn may_contain(&self, position: FeedPosition) -> bool {
        let is_in_files = (self.files.0..=self.files.1).contains(&position.zxid);
        self.is_origin(position)
            || if is_in_files {
                Some(position.zxid) <= self.last
            } else {
                is_epoch_record(position.zxid)
            }
    }

    fn is_origin(&self, position: FeedPosition) -> bool {
        position.is_guessable() || position.chain == self.imported_chain
    }
}

fn is_epoch_record(zxid: Zxid) -> bool {
    zxid.counter() == 0
}

/// Follows the batches from the start of a history.
struct Origin {
    /// The epoch of the start. Only a takeover adds batches to it.
    epoch: u32,
    /// The leader has yet to log that the membership is committed.
    owes_settlement: bool,
}

impl Origin {
    fn at(start: Zxid) -> Origin {
        Origin {
            epoch: start.epoch(),
            owes_settlement: false,
        }
    }

    /// Returns whether the next batch holds only what servers log without a client.
    fn is_continued_by(&mut self, batch: &ChangeBatch) -> bool {
        if is_epoch_record(batch.end.zxid) || batch.end.zxid.epoch() == self.epoch {
            return true;
        }
        let mut unexplained = batch.end.zxid.counter() - batch.first_zxid.counter() + 1;
        unexplained -= u32::from(std::mem::take(&mut self.owes_settlement));
        for group in batch.changes.chunk_by(|one, next| one.zxid == next.zxid) {
            let is_membership = batch.path(&group[0]) == path::CONFIG;
            // Imported sessions expire, and so do containers and TTL nodes.
            let is_expiry = group.iter().all(|one| one.kind == FeedChangeKind::Deleted);
            self.owes_settlement |= is_membership;
            unexplained = unexplained.saturating_sub(u32::from(is_membership || is_expiry));
        }
        unexplained == 0
    }
}

/// Returns the chain of the first position of an imported or restored history. Its cluster id is
/// the xxh3-128 of the whole chain hash, and that function is reversible for 16 bytes. A server may
/// keep changes for longer than the files that name this hash, so it reverses the steps too.
fn imported_chain(cluster: u128) -> u64 {
    const PRIME32_2: u64 = 0x85eb_ca77;
    const PRIME64_1: u64 = 0x9e37_79b1_85eb_ca87;
    const PRIME64_2: u64 = 0xc2b2_ae3d_27d4_eb4f;
    const AVALANCHE: u64 = 0x1656_6791_9e37_79f9;
    const FLIP_LOW: u64 = 0x5997_3f00_3336_2349;
    const FLIP_HIGH: u64 = 0xc202_7976_92d6_3d58;
    const LENGTH: u64 = 15 << 54;

    let carry = |one: u64, other: u64| ((u128::from(one) * u128::from(other)) >> 64) as u64;
    let unmix = |hash: u64| {
        let mixed = divide(hash ^ hash >> 32, AVALANCHE);
        mixed ^ mixed >> 37
    };
    let low = divide(unmix(cluster as u64), PRIME64_2);
    let high = unmix((cluster >> 64) as u64).wrapping_sub(carry(low, PRIME64_2));
    let high = divide(high, PRIME64_2);

    let both_halves = divide((low ^ high.swap_bytes()).wrapping_sub(LENGTH), PRIME64_1);
    let sum = high.wrapping_sub(carry(both_halves, PRIME64_1));
    let last_word = u64::from(divide(sum, PRIME32_2) as u32);
    let upper_half = sum.wrapping_sub(last_word * PRIME32_2) | last_word;
    both_halves ^ FLIP_LOW ^ upper_half ^ FLIP_HIGH
}

/// Reverses a wrapping multiplication by an odd factor.
fn divide(product: u64, factor: u64) -> u64 {
    // Each step of Newton's method doubles the number of correct bits, starting from 3.
    let improve =
        |inverse: u64, _| inverse.wrapping_mul(2u64.wrapping_sub(factor.wrapping_mul(inverse)));
    product.wrapping_mul((0..5).fold(factor, improve))
}

#[cfg(test)]
mod tests {
    use super::*;
    use xxhash_rust::xxh3::xxh3_128;

    #[test]
    fn the_first_chain_of_an_import_follows_from_the_cluster_id() {
        let mut chain = 0u128;
        for _ in 0..1000 {
            let cluster = xxh3_128(&chain.to_le_bytes());
            assert_eq!(imported_chain(cluster), chain as u64);
            chain = cluster;
        }
    }
}
