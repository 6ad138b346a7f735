//! Decides what may be done with a data directory.
//!
//! Files that are known to lack acknowledged writes are never served. A server with peers
//! quarantines them and fetches the data again. Any other server refuses to start, and changes
//! nothing. [`Evidence::gather`] reads the files, and [`Evidence::verdict`] is a pure function of
//! what it found.

use super::disk::Disk;
use super::error::RecoveryError;
use super::recovery::RecoveredLog;
use falconer_wire::members::Members;
use falconer_wire::txn::{ArchivedChange, ArchivedOp};
use falconer_wire::zxid::Zxid;
use std::path::PathBuf;

/// Whether other servers can supply the data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Peers {
    None,
    /// The configuration lists no other voter, but the ensemble has grown since it was written.
    Seen,
    Listed,
}

/// The contents of a file `acknowledged`, which a run leaves if its paths no longer lead to all of
/// its data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AcknowledgedRecord {
    /// The file that holds the record.
    pub file: PathBuf,
    pub disk_id: u128,
    pub zxid: Zxid,
    /// Where the data directory was, if its configured path led elsewhere.
    pub data_dir: Option<PathBuf>,
}

/// Why the files cannot be served.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Flaw {
    /// Recovery has failed, and its error says why.
    Unreadable,
    /// The last run had more data than the configured paths lead to.
    Recorded(AcknowledgedRecord),
    /// The files were moved, and the log has continued in this directory.
    ContinuedIn(String),
    /// The other files show that the server has acknowledged this zxid, and the log ends before it.
    StaleLog(Zxid),
    /// The superblock is older than the log, so it may lack promises.
    StaleSuperblock,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    Use,
    /// Use it, once the peers have repaired its corrupt range.
    Repair,
    Format,
    /// Format it as the successor of lost files, which must not found an empty ensemble.
    FormatAfterLoss(Flaw),
    /// Remove the files and format it. They hold no write, and would keep the server from joining.
    Discard,
    Quarantine(Flaw),
    Refuse(Flaw),
}

/// What recovery made of the files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LogState {
    Absent,
    /// The disk fails, or the files are not this server's.
    Unusable,
    Corrupt,
    Repairable,
    /// A server has only ever run alone on it, and no client has changed a node.
    Unused,
    Intact,
}

/// Everything that is known about a data directory.
#[derive(Clone, Debug)]
pub struct Evidence {
    peers: Peers,
    log: LogState,
    recorded: Option<AcknowledgedRecord>,
    continued_in: Option<String>,
    acknowledged: Option<Zxid>,
    has_stale_superblock: bool,
}

impl Evidence {
    /// Examines the result of recovery, and the `records` that earlier runs have left.
    pub fn gather<D: Disk>(
        disk: &D,
        inspected: Result<&RecoveredLog, &RecoveryError>,
        records: Vec<AcknowledgedRecord>,
        peers: Peers,
    ) -> Evidence {
        let found = match inspected {
            Ok(found) => found,
            Err(error) => {
                let log = match error {
                    RecoveryError::Unformatted { .. } => LogState::Absent,
                    _ if error.damage().is_some() => LogState::Corrupt,
                    _ => LogState::Unusable,
                };
                return Evidence {
                    recorded: records.into_iter().next(),
                    ..Evidence::plain(log, peers)
                };
            }
        };

        let log = if found.corrupt_range.is_some() {
            LogState::Repairable
        } else if peers == Peers::Listed && is_unused(disk, found) {
            LogState::Unused
        } else {
            LogState::Intact
        };
        // The end of a corrupt log is unknown until peers have repaired it.
        let is_ahead = |record: &AcknowledgedRecord| {
            log != LogState::Repairable
                && record.disk_id == found.superblock.disk_id
                && record.zxid > found.tail.zxid
        };
        Evidence {
            peers,
            log,
            recorded: records.into_iter().find(is_ahead),
            continued_in: found.continued_in(disk),
            acknowledged: found.lost_writes(disk),
            has_stale_superblock: found.has_stale_superblock(),
        }
    }

    fn plain(log: LogState, peers: Peers) -> Evidence {
        Evidence {
            peers,
            log,
            recorded: None,
            continued_in: None,
            acknowledged: None,
            has_stale_superblock: false,
        }
    }

    pub fn verdict(self) -> Verdict {
        let has_peers = self.peers != Peers::None;
        let set_aside = if has_peers {
            Verdict::Quarantine
        } else {
            Verdict::Refuse
        };
        let recorded = self.recorded.map(Flaw::Recorded);

        match (self.log, &recorded) {
            (LogState::Absent, None) => return Verdict::Format,
            (LogState::Absent, Some(flaw)) if has_peers => {
                return Verdict::FormatAfterLoss(flaw.clone());
            }
            (LogState::Absent, Some(flaw)) => return Verdict::Refuse(flaw.clone()),
            (LogState::Unusable, _) => return Verdict::Refuse(Flaw::Unreadable),
            (LogState::Corrupt, _) if falconer_wire::mutant!(FormatsCorruptFiles) => {
                return Verdict::Format;
            }
            (LogState::Corrupt, _) => return set_aside(Flaw::Unreadable),
            (LogState::Repairable | LogState::Unused | LogState::Intact, _) => {}
        }

        // This disk must not vote as if it had all that it has acknowledged.
        if let Some(flaw) = self.continued_in.map(Flaw::ContinuedIn).or(recorded) {
            return set_aside(flaw);
        }
        // With listed peers, replication makes this check and fetches the missing writes.
        if let Some(zxid) = self.acknowledged.filter(|_| self.peers != Peers::Listed) {
            return Verdict::Refuse(Flaw::StaleLog(zxid));
        }
        // A server without peers has promised nothing, and finds its writes in the log.
        if self.has_stale_superblock && has_peers {
            return Verdict::Quarantine(Flaw::StaleSuperblock);
        }

        match self.log {
            LogState::Repairable => Verdict::Repair,
            LogState::Unused if self.acknowledged.is_none() => Verdict::Discard,
            _ => Verdict::Use,
        }
    }
}

/// Returns whether a server formatted the directory for its first start, has never had a peer, and
/// has logged no change of a node. If in doubt, it has data.
fn is_unused<D: Disk>(disk: &D, found: &RecoveredLog) -> bool {
    let superblock = &found.superblock;
    // A restore, import, takeover or rebuild starts with a snapshot, and sets the log floor.
    let has_whole_history = superblock.snapshot.is_none() && superblock.log_floor == 0;
    // A disk that was formatted for an ensemble is no member until it has met its peers.
    let has_run_alone = superblock.member && !superblock.has_seen_peers();
    if !has_whole_history || !has_run_alone || superblock.after_damage {
        return false;
    }

    let mut is_unused = true;
    let replayed = found.replay_after(
        disk,
        Zxid::ZERO,
        found.tail.zxid,
        |batch| is_unused = is_unused && batch.txns().all(|txn| leaves_nothing(&txn.op)),
        |_, _| (),
    );
    replayed.is_ok() && is_unused
}

/// Returns whether the transaction changes no node, and names no other server.
fn leaves_nothing(op: &ArchivedOp<'_>) -> bool {
    let has_no_effect = |change: &ArchivedChange<'_>| {
        matches!(
            change,
            ArchivedChange::Check | ArchivedChange::CreateSkipped { .. }
        )
    };
    match op {
        ArchivedOp::Change(change) => has_no_effect(change),
        ArchivedOp::Multi(changes) => changes.iter().all(has_no_effect),
        ArchivedOp::Members { text } => {
            Members::parse(text).is_ok_and(|members| members.servers().len() == 1)
        }
        ArchivedOp::Admit { .. } | ArchivedOp::Replace => false,
        ArchivedOp::Error { .. }
        | ArchivedOp::MultiError { .. }
        | ArchivedOp::CreateSession { .. }
        | ArchivedOp::AttachSession { .. }
        | ArchivedOp::CloseSession
        | ArchivedOp::NewEpoch { .. }
        | ArchivedOp::MembersSettled
        | ArchivedOp::Identify { .. } => true,
    }
}

#[cfg(test)]
mod tests {
    use super::LogState::*;
    use super::Verdict::*;
    use super::*;

    /// Returns the verdicts without peers, with peers that it has seen, and with listed ones.
    fn verdicts(log: LogState, add: impl Fn(&mut Evidence)) -> [Verdict; 3] {
        [Peers::None, Peers::Seen, Peers::Listed].map(|peers| {
            let mut evidence = Evidence::plain(log, peers);
            add(&mut evidence);
            evidence.verdict()
        })
    }

    fn set_aside(flaw: Flaw) -> [Verdict; 3] {
        [
            Refuse(flaw.clone()),
            Quarantine(flaw.clone()),
            Quarantine(flaw),
        ]
    }

    fn record() -> AcknowledgedRecord {
        AcknowledgedRecord {
            file: "acknowledged".into(),
            disk_id: 1,
            zxid: Zxid(9),
            data_dir: None,
        }
    }

    #[test]
    fn without_further_evidence_the_log_decides() {
        let nothing = |_: &mut Evidence| ();
        assert_eq!(verdicts(Absent, nothing), [Format, Format, Format]);
        assert_eq!(verdicts(Intact, nothing), [Use, Use, Use]);
        assert_eq!(verdicts(Repairable, nothing)[1..], [Repair, Repair]);
        assert_eq!(verdicts(Unused, nothing)[2], Discard);
        assert_eq!(verdicts(Corrupt, nothing), set_aside(Flaw::Unreadable));
        assert_eq!(
            verdicts(Unusable, nothing),
            [const { Refuse(Flaw::Unreadable) }; 3]
        );
    }

    #[test]
    fn files_that_lack_acknowledged_writes_are_never_used() {
        let recorded = |evidence: &mut Evidence| evidence.recorded = Some(record());
        let moved = |evidence: &mut Evidence| evidence.continued_in = Some("/log".into());
        let flaw = || Flaw::Recorded(record());

        assert_eq!(
            verdicts(Absent, recorded),
            [
                Refuse(flaw()),
                FormatAfterLoss(flaw()),
                FormatAfterLoss(flaw())
            ]
        );
        for log in [Intact, Unused] {
            assert_eq!(verdicts(log, recorded), set_aside(flaw()));
            assert_eq!(
                verdicts(log, moved),
                set_aside(Flaw::ContinuedIn("/log".into()))
            );
        }
    }

    #[test]
    fn only_listed_peers_supply_the_end_of_a_stale_log() {
        let stale = |evidence: &mut Evidence| evidence.acknowledged = Some(Zxid(9));
        let refused = || Refuse(Flaw::StaleLog(Zxid(9)));
        for log in [Intact, Unused] {
            assert_eq!(verdicts(log, stale), [refused(), refused(), Use]);
        }
    }

    #[test]
    fn a_stale_superblock_matters_only_with_peers() {
        let stale = |evidence: &mut Evidence| evidence.has_stale_superblock = true;
        let quarantined = || Quarantine(Flaw::StaleSuperblock);
        assert_eq!(verdicts(Intact, stale), [Use, quarantined(), quarantined()]);
    }
}
