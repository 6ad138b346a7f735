//! What the ensemble has decided so far, and the invariants that span servers.

use crate::bounds::SERVERS;
use crate::logs::{Log, Logs};
use crate::server::{Output, Shared};
use falconer_wire::zxid::Zxid;
use falconer_zab::quorum::Ensemble;

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct History {
    pub committed: Log,
    /// The leader of each epoch, or 0.
    leaders: [u8; 16],
    /// By server, the log of a lost disk. Its acknowledgements may still be in flight.
    lost: [Log; 3],
    /// By server, whether the disk has replaced one that was lost after the first commit.
    needs_admission: [bool; 3],
    /// An old copy has forgotten its vote, and its peers cannot tell, so A2 does not hold.
    pub has_forgotten_vote: bool,
}

impl History {
    pub fn on_disk_lost(&mut self, server: u16, log: Log, is_replaced: bool, logs: &Logs) {
        let index = usize::from(server - 1);
        if !logs.has(self.committed, log) {
            self.lost[index] = log;
        }
        self.needs_admission[index] = is_replaced && self.committed != Log::default();
    }

    /// Checks an output of `server`, whose disk has the id `disk_id`. `durable` holds the log on
    /// each disk.
    pub fn check(
        &mut self,
        server: u16,
        disk_id: u128,
        output: Output,
        durable: [Log; 3],
        shared: &Shared,
    ) -> Result<(), &'static str> {
        let logs = &shared.logs;
        let committed = self.committed;
        let require = |holds: bool, violation| if holds { Ok(()) } else { Err(violation) };
        match output {
            Output::Leads(epoch, log) => {
                let before = self
                    .leaders
                    .get_mut(epoch as usize)
                    .map_or(0, |leader| std::mem::replace(leader, server as u8));
                require(
                    before == 0 || self.has_forgotten_vote,
                    "A2: an epoch has two leaders",
                )?;
                let earlier = logs.upto(committed, Zxid::new(epoch - 1, u32::MAX));
                require(
                    logs.has(log, earlier),
                    "A5: a new leader lacks a committed batch",
                )
            }
            Output::VotesAsMember => {
                let is_admitted = logs
                    .admissions(committed)
                    .any(|admission| admission.disk_id == disk_id);
                require(
                    is_admitted || !self.needs_admission[usize::from(server - 1)],
                    "A4: a new disk votes before it is admitted",
                )
            }
            Output::Truncates { from, to } => {
                let first = logs.prefixes(from).get(logs.prefixes(to).len());
                require(
                    first.is_none_or(|first| !logs.has(committed, *first)),
                    "B3: a server truncates a committed batch",
                )
            }
            Output::Commits(log) if logs.has(committed, log) => Ok(()),
            Output::Commits(log) => {
                require(
                    logs.has(log, committed),
                    "B4: two servers commit different histories",
                )?;
                let has = |server: u16| {
                    [durable, self.lost]
                        .iter()
                        .any(|of| logs.has(of[usize::from(server - 1)], log))
                };
                let is_durable = [committed, log]
                    .iter()
                    .all(|log| membership(*log, shared).is_quorum(has));
                require(
                    is_durable,
                    "B1: a committed batch is not durable on a quorum",
                )?;
                let admission = logs
                    .admissions(log)
                    .last()
                    .filter(|admission| admission.zxid == logs.end(log).zxid);
                if let Some(new) = admission
                    .map(|admission| admission.server)
                    .filter(|new| self.needs_admission[usize::from(new - 1)])
                {
                    let is_repeated = logs
                        .admissions(committed)
                        .any(|earlier| earlier.server == new);
                    let has_others =
                        membership(log, shared).is_quorum(|server| server != new && has(server));
                    require(
                        has_others || is_repeated,
                        "R3: a new disk helps to admit itself",
                    )?;
                }
                self.committed = log;
                for server in SERVERS {
                    let lost = &mut self.lost[usize::from(server - 1)];
                    if logs.end(*lost).zxid <= logs.end(log).zxid {
                        *lost = Log::default();
                    }
                }
                Ok(())
            }
            Output::NewRound | Output::Send(..) | Output::Disconnect(_) | Output::Quarantine => {
                Ok(())
            }
        }
    }
}

/// Returns the membership at the end of `log`.
pub fn membership(log: Log, shared: &Shared) -> Ensemble {
    shared
        .logs
        .membership(log)
        .map_or_else(|| shared.bounds.voters.ensemble(), |(ensemble, _)| ensemble)
}
