//! Detects disks that must not vote because they lack what their server has acknowledged.
//!
//! There are two kinds. A *rolled-back* disk is an old copy of the current one, or ignored an
//! fsync. A *retired* disk was replaced, its replacement was admitted, and then it came back.
//! Checksums reveal neither, so every server keeps a watermark for each server id: the current
//! disk, and a committed zxid that this disk holds if it is a member. A member whose log ends below
//! the watermark of its id does not count. It quarantines its files and rejoins like a server with
//! an empty disk: a retired disk at once, a rolled-back one when the others have a leader. If they
//! cannot elect one, all voters together may elect a log that reaches every watermark. That is how
//! an ensemble returns from volume snapshots taken at different times.
//!
//! Watermarks come from two sources:
//! - The leader's heartbeats say how far each voter has acknowledged. These are persisted every few
//!   seconds and on shutdown.
//! - An `Admit` record raises the watermark to its own zxid. A server whose history includes the
//!   record always knows it: from the log, from the superblock, or from the leader that sent it a
//!   snapshot. The record is committed by a quorum without the admitted server, so every quorum
//!   that includes the retired disk also includes a server that rejects it.
//!
//! A bootstrap also gives each other voter a watermark of zero. Every log reaches it, so it only
//! records who the first voters are.

use crate::context::ZabContext;
use crate::outbox::Outbox;
use crate::protocol::message::ZabMessage;
use crate::voting::votes::EpochVote;
use crate::{RoleStatus, ZabEffect};
use falconer_wire::batch::Batch;
use falconer_wire::mutant;
use falconer_wire::txn::ArchivedOp;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, VecDeque};

pub use falconer_log::AckWatermark;

/// The disk id in the watermark of a first voter, whose disk is not known yet. Not zero, which with
/// server id 0 is an unused entry.
const UNKNOWN_DISK: u128 = 1;

/// What the watermarks say about the disk behind a vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DiskState {
    Current,
    RolledBack,
    /// Retired, or about to be.
    Retired,
}

/// The watermark of each server id. Watermarks only rise.
#[derive(Clone, Debug)]
pub(crate) struct AckWatermarks {
    disks: BTreeMap<u16, AckWatermark>,
    /// `Admit` records in the log that are not known to be committed, in log order.
    proposed: VecDeque<AckWatermark>,
    /// `disks` differs from the superblock.
    is_dirty: bool,
    /// When to persist `disks` next.
    next_ms: u64,
}

impl AckWatermarks {
    /// Starts from the watermarks in the superblock.
    pub(crate) fn new(persisted: &[AckWatermark], next_ms: u64) -> AckWatermarks {
        let known = persisted
            .iter()
            .filter(|seen| seen.is_used() && !mutant!(ForgetsWhatItSaw));
        AckWatermarks {
            disks: known.map(|seen| (seen.server, *seen)).collect(),
            proposed: VecDeque::new(),
            is_dirty: false,
            next_ms,
        }
    }

    /// Drops the watermark that the disk `disk_id` recorded as a standalone server without an id,
    /// now that it belongs to `server`.
    pub(crate) fn forget_standalone(&mut self, server: u16, disk_id: u128) {
        self.disks
            .retain(|id, seen| *id != 0 || server == 0 || seen.disk_id != disk_id);
    }

    /// Raises a watermark. The higher zxid also decides which of two disks is current: a disk is
    /// admitted after everything that its predecessor acknowledged.
    fn raise(&mut self, seen: AckWatermark) {
        let known = self.disks.entry(seen.server).or_default();
        let replaces_disk = known.is_used() && known.disk_id != seen.disk_id;
        if replaces_disk && mutant!(RetiredDiskVotes) {
            return;
        }
        if known.zxid < seen.zxid {
            *known = seen;
            self.is_dirty = true;
        }
    }

    /// Applies a committed `Admit` record. A repeated admission changes nothing: the disk may be a
    /// member by the first one.
    fn admit(&mut self, admission: AckWatermark) {
        if !self.is_current(&admission) && !mutant!(RetiredDiskVotes) {
            self.raise(admission);
        }
    }

    fn is_current(&self, disk: &AckWatermark) -> bool {
        self.disks
            .get(&disk.server)
            .is_some_and(|known| known.disk_id == disk.disk_id)
    }

    /// The watermark of `server`, if a log that ends at `last` is below it.
    fn missed(&self, server: u16, last: Zxid) -> Option<AckWatermark> {
        self.disks
            .get(&server)
            .copied()
            .filter(|seen| last < seen.zxid && !mutant!(LostAcksVote))
    }

    /// Whether a log of `server` that ends at `last` lacks writes that the server has acknowledged.
    pub(crate) fn is_behind(&self, server: u16, last: Zxid) -> bool {
        self.missed(server, last).is_some()
    }

    /// Returns the highest watermark. Watermarks are committed, so a shorter log must not lead.
    pub(crate) fn highest(&self) -> Zxid {
        self.disks
            .values()
            .map(|seen| seen.zxid)
            .max()
            .filter(|_| !mutant!(LostAcksVote))
            .unwrap_or(Zxid::ZERO)
    }

    /// Returns the zxid up to which the given disk, whose log ends at `last`, is known to hold
    /// committed writes.
    pub(crate) fn own_commits(&self, server: u16, disk_id: u128, last: Zxid) -> Zxid {
        self.disks
            .get(&server)
            .filter(|seen| seen.disk_id == disk_id && seen.zxid <= last)
            .map_or(Zxid::ZERO, |seen| seen.zxid)
    }

    /// Returns the watermarks, without those that only name a first voter.
    fn acknowledged(&self) -> impl Iterator<Item = AckWatermark> {
        self.disks
            .values()
            .copied()
            .filter(|seen| seen.zxid > Zxid::ZERO)
    }

    /// Whether a server other than `server` is a first voter or has acknowledged anything.
    pub(crate) fn knows_peer_of(&self, server: u16) -> bool {
        self.disks.keys().any(|known| *known != server)
    }

    /// The latest admission for `server` that may or may not be committed.
    fn last_proposed(&self, server: u16) -> Option<&AckWatermark> {
        self.proposed
            .iter()
            .rfind(|admission| admission.server == server)
    }

    /// Notes the `Admit` records of a batch that was appended to the log.
    pub(crate) fn on_append(&mut self, batch: &Batch) {
        for txn in batch.txns() {
            if let ArchivedOp::Admit { server, disk_id } = &txn.op {
                let server = server.to_native();
                let disk_id = u128::from_le_bytes(*disk_id);
                self.proposed.push_back(AckWatermark {
                    server,
                    disk_id,
                    zxid: txn.zxid.to_native(),
                });
            }
        }
    }

    /// Forgets the `Admit` records after `zxid`, which are no longer in the log.
    pub(crate) fn on_truncate(&mut self, zxid: Zxid) {
        self.proposed.retain(|admission| admission.zxid <= zxid);
    }

    pub(crate) fn is_persist_due(&self, now_ms: u64) -> bool {
        now_ms >= self.next_ms
    }

    /// Returns the lowest watermark among the servers that satisfy `has`.
    pub(crate) fn lowest_of(&self, has: impl Fn(u16) -> bool) -> Option<Zxid> {
        self.acknowledged()
            .filter(|seen| has(seen.server))
            .map(|seen| seen.zxid)
            .min()
    }

    pub(crate) fn restore_admissions(
        &mut self,
        admissions: impl Iterator<Item = AckWatermark>,
        now_ms: u64,
    ) {
        for admission in admissions {
            self.admit(admission);
        }
        if self.is_dirty {
            self.next_ms = now_ms;
        }
    }

    /// Sends all watermarks to a follower that cannot rely on the log for them: it gets a snapshot,
    /// or has a new disk.
    pub(crate) fn send_all(&self, outbox: &mut Outbox, peer: u16) {
        let disks: Vec<AckWatermark> = self.acknowledged().collect();
        if !disks.is_empty() {
            outbox.send(peer, &ZabMessage::Watermarks { disks });
        }
    }

    /// Checks the disk that `vote` comes from. Notifies a rolled-back or retired disk, unless the
    /// record that retires it may not be committed.
    pub(crate) fn check_disk(&self, outbox: &mut Outbox, peer: u16, vote: &EpochVote) -> DiskState {
        let last = vote.last();
        let missed = self
            .missed(peer, last)
            .filter(|seen| seen.disk_id == vote.disk_id || !mutant!(RetiredDiskVotes));
        if let Some(seen) = missed.filter(|_| vote.member) {
            let disk = if seen.disk_id == vote.disk_id {
                DiskState::RolledBack
            } else {
                DiskState::Retired
            };
            tracing::error!(
                peer,
                zxid = %last,
                expected = %seen.zxid,
                ?disk,
                "a peer's disk lacks acknowledged writes"
            );
            outbox.send(peer, &ZabMessage::Watermarks { disks: vec![seen] });
            return disk;
        }
        let replaces = |admission: &AckWatermark| {
            vote.member && admission.disk_id != vote.disk_id && last < admission.zxid
        };
        if self.last_proposed(peer).is_some_and(replaces) && !mutant!(RetiredDiskVotes) {
            DiskState::Retired
        } else {
            DiskState::Current
        }
    }
}

/// The steps that involve this server's own disk. `leads` says whether it is the leader.
impl ZabContext {
    /// Drops all watermarks, because this empty server is about to promise an epoch of a different
    /// history. If it `is_member` of that history from the start, it records the other voters,
    /// which reach the superblock with the promise.
    pub(crate) fn begin_history(&mut self, is_member: bool) {
        let others = self
            .voters
            .voters()
            .into_iter()
            .filter(|server| *server != self.me() && is_member && !mutant!(ForgetsFirstVoters));
        let mut disks: BTreeMap<u16, AckWatermark> = others
            .map(|server| {
                (
                    server,
                    AckWatermark {
                        server,
                        disk_id: UNKNOWN_DISK,
                        zxid: Zxid::ZERO,
                    },
                )
            })
            .collect();

        // Only its own watermark binds a directory to id 0: see `Superblock::bound_id`.
        if self.me() == 0 && !disks.is_empty() {
            let own = AckWatermark {
                server: 0,
                disk_id: self.disk.id(),
                zxid: Zxid::ZERO,
            };
            disks.insert(0, own);
        }

        if self.watermarks.disks != disks {
            self.watermarks.disks = disks;
            self.outbox.push(ZabEffect::StoreWatermarks(
                self.watermarks.disks.values().copied().collect(),
            ));
        }
    }

    /// Returns the first voters that the configuration omits, if the log has only the starts of
    /// epochs. Only the configuration defines the voters then, and a shorter list could form a
    /// second quorum.
    pub(crate) fn unlisted_first_voters(&self) -> Vec<u16> {
        let positions = self.log.positions();
        let has_only_starts = positions.base().zxid == Zxid::ZERO
            && positions.epochs().iter().all(|end| end.zxid.counter() == 0);
        let is_unlisted = |seen: &&AckWatermark| {
            seen.disk_id != self.disk.id() && !self.voters.is_voter(seen.server)
        };
        let first_voters = self
            .watermarks
            .disks
            .values()
            .filter(|_| has_only_starts && self.disk.is_member() && !self.is_empty());
        first_voters
            .filter(is_unlisted)
            .map(|seen| seen.server)
            .collect()
    }

    /// Persists the watermarks if they have changed. A sole server persists only its own, by which
    /// startup detects an old copy of the log.
    pub(crate) fn persist_watermarks(&mut self, leads: bool) {
        let me = self.me();
        let is_sole = self.voters.is_alone() && leads;
        if is_sole {
            self.watermarks.raise(AckWatermark {
                server: me,
                disk_id: self.disk.id(),
                zxid: self.log.durable().zxid.min(self.log.committed()),
            });
        }
        if !std::mem::take(&mut self.watermarks.is_dirty) {
            return;
        }
        self.watermarks.next_ms = self.now_ms + self.config.persist_watermarks_ms;
        let mut disks: Vec<AckWatermark> = self
            .watermarks
            .disks
            .values()
            .copied()
            .filter(|seen| !is_sole || seen.server == me)
            .collect();
        // The superblock has room for `SEEN_MAX` entries, so voters go first.
        disks.sort_by_key(|seen| !self.voters.is_voter(seen.server));
        self.outbox.push(ZabEffect::StoreWatermarks(disks));
    }

    /// Applies the `Admit` records that are committed by now, and persists the result before a
    /// snapshot can replace them.
    pub(crate) fn commit_admissions(&mut self, leads: bool) {
        while let Some(admission) = self
            .watermarks
            .proposed
            .pop_front_if(|admission| admission.zxid <= self.log.committed())
        {
            // A server that catches up replays admissions that later ones have superseded.
            let is_latest = self
                .watermarks
                .disks
                .get(&admission.server)
                .is_none_or(|known| known.zxid <= admission.zxid);
            self.watermarks.admit(admission);
            self.persist_watermarks(leads);
            if admission.server == self.me() && is_latest {
                self.on_own_admission(admission);
            }
        }
    }

    fn on_own_admission(&mut self, admission: AckWatermark) {
        if admission.disk_id == self.disk.id() {
            self.on_admitted();
        } else if self.disk.is_member()
            && self.watermarks.last_proposed(self.me()).is_none()
            && !mutant!(RetiredDiskVotes)
        {
            self.retire(admission.zxid);
        }
    }

    /// Sends `peer` its watermark if its log, which ends at `last`, is below it. The peer knows
    /// whether the watermark is that of its disk. A disk that is not admitted sends none: it
    /// follows any server that claims to lead, and must not make a member discard its data.
    pub(crate) fn notify_if_behind(&mut self, peer: u16, last: Zxid) {
        if let Some(seen) = self
            .watermarks
            .missed(peer, last)
            .filter(|_| self.disk.is_member())
        {
            self.outbox
                .send(peer, &ZabMessage::Watermarks { disks: vec![seen] });
        }
    }

    /// Raises watermarks, and persists them at once if they name a new disk.
    pub(crate) fn raise_watermarks(&mut self, disks: &[AckWatermark], leads: bool) {
        let names_new_disk = !disks.iter().all(|seen| self.watermarks.is_current(seen));
        for seen in disks {
            self.watermarks.raise(*seen);
        }
        if names_new_disk {
            self.persist_watermarks(leads);
        }
    }

    /// Handles watermarks from the leader, or a voter's notice that its disk or this one is rolled
    /// back.
    pub(crate) fn on_watermarks(
        &mut self,
        peer: u16,
        disks: &[AckWatermark],
        role: RoleStatus,
        is_dispensable: bool,
    ) {
        let is_leader = matches!(role, RoleStatus::Following { leader, .. } if leader == peer);
        if !is_leader && !self.voters.is_voter(peer) {
            return;
        }
        // A server that serves was checked when it joined, and its own fsync may lag behind the
        // watermark.
        let serves = matches!(
            role,
            RoleStatus::Leading { .. } | RoleStatus::Following { serving: true, .. }
        );
        let is_missed = |seen: &&AckWatermark| {
            seen.server == self.me()
                && self.disk.is_member()
                && self.log.durable().zxid < seen.zxid
                && !serves
        };
        match disks.iter().find(is_missed).copied() {
            Some(seen) if seen.disk_id != self.disk.id() && !mutant!(RetiredDiskVotes) => {
                return self.retire(seen.zxid);
            }
            Some(seen)
                if seen.disk_id == self.disk.id()
                    && self
                        .own_rollback()
                        .is_none_or(|known| known.zxid < seen.zxid) =>
            {
                tracing::error!(
                    zxid = %self.log.durable().zxid,
                    expected = %seen.zxid,
                    "data directory is an old copy: it lacks acknowledged writes"
                );
                self.watermarks.raise(seen);
                self.persist_watermarks(false);
                self.report_own_rollback(|_| true);
            }
            _ => {}
        }
        if self.quarantine_if_rolled_back(is_dispensable) {
            return;
        }
        if is_leader {
            self.raise_watermarks(disks, false);
        } else {
            for seen in disks.iter().filter(|seen| seen.server == peer) {
                self.watermarks.raise(*seen);
            }
        }
    }

    fn retire(&mut self, zxid: Zxid) {
        tracing::error!(
            %zxid,
            "data directory is retired: another one was admitted for this server id"
        );
        self.outbox.push(ZabEffect::Quarantine);
    }

    /// Returns the watermark of this disk if its log ends below it. It comes from a peer, or from a
    /// superblock that is newer than the log.
    fn own_rollback(&self) -> Option<AckWatermark> {
        let is_own = |seen: &AckWatermark| self.disk.is_member() && seen.disk_id == self.disk.id();
        self.watermarks
            .missed(self.me(), self.log.durable().zxid)
            .filter(is_own)
    }

    /// Tells the peers that satisfy `to` if this disk is rolled back, so that they do not count its
    /// vote.
    pub(crate) fn report_own_rollback(&mut self, to: impl Fn(u16) -> bool) {
        if let Some(seen) = self.own_rollback() {
            self.outbox
                .broadcast(&ZabMessage::Watermarks { disks: vec![seen] }, to);
        }
    }

    /// Quarantines the data files, and returns true, if this disk is rolled back and the ensemble
    /// works without it.
    pub(crate) fn quarantine_if_rolled_back(&mut self, is_dispensable: bool) -> bool {
        let Some(seen) = self
            .own_rollback()
            .filter(|_| is_dispensable || mutant!(QuarantinesWithoutLeader))
        else {
            return false;
        };
        tracing::error!(
            zxid = %self.log.durable().zxid,
            expected = %seen.zxid,
            "data directory lacks acknowledged writes; replacing it"
        );
        self.outbox.push(ZabEffect::Quarantine);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(disk_id: u128, zxid: u64) -> AckWatermark {
        AckWatermark {
            server: 1,
            disk_id,
            zxid: Zxid(zxid),
        }
    }

    #[test]
    fn a_watermark_only_rises() {
        let mut watermarks = AckWatermarks::new(&[AckWatermark::default()], 0);
        for seen in [seen(7, 5), seen(7, 9), seen(7, 6), seen(6, 2)] {
            watermarks.raise(seen);
        }
        assert_eq!(
            [8, 9].map(|last| watermarks.missed(1, Zxid(last))),
            [Some(seen(7, 9)), None]
        );
        assert_eq!(watermarks.missed(2, Zxid::ZERO), None);
    }

    #[test]
    fn server_0_is_a_peer_unless_it_was_this_disk() {
        let knows_peer = |disk_id| {
            let mut watermarks = AckWatermarks::new(
                &[
                    AckWatermark {
                        server: 0,
                        ..seen(7, 9)
                    },
                    AckWatermark::default(),
                ],
                0,
            );
            watermarks.forget_standalone(1, disk_id);
            watermarks.knows_peer_of(1)
        };
        assert_eq!([7, 8].map(knows_peer), [false, true]);
    }

    #[test]
    fn only_the_first_admission_of_a_disk_raises_the_watermark() {
        let mut watermarks = AckWatermarks::new(&[seen(7, 9)], 0);
        for admission in [seen(8, 12), seen(8, 15), seen(7, 3)] {
            watermarks.admit(admission);
        }
        assert_eq!(
            [11, 12].map(|last| watermarks.missed(1, Zxid(last))),
            [Some(seen(8, 12)), None]
        );
    }
}
