//! What the sequencer and the pipeline ask [`Zab`] for their decisions. Nothing here changes its state.

use super::follower::FollowerState;
use super::leader::LeaderState;
use super::replication::learners::Learners;
use super::role::ZabRole;
use super::voting::quorum::Ensemble;
use super::{RoleStatus, Zab};
use falconer_wire::batch::LogPosition;
use falconer_wire::members::Members;
use falconer_wire::zxid::Zxid;

impl Zab {
    // ---- this server

    pub fn server(&self) -> u16 {
        self.cx.me()
    }

    /// Returns the cluster id. It changes at most once, while the log is empty.
    pub fn cluster(&self) -> u128 {
        self.cx.disk.promise().cluster
    }

    /// Returns this server's disk id.
    pub fn disk_id(&self) -> u128 {
        self.cx.disk.id()
    }

    /// Returns the data format of the current epoch. Newer features are neither sent nor
    /// logged.
    pub fn data_format(&self) -> u16 {
        self.cx.data_format()
    }

    /// Like [`Zab::data_format`], but includes a promise that is still being written.
    pub fn newest_data_format(&self) -> u16 {
        self.cx.disk.newest_promise().version
    }

    /// Returns the version that `peer` has advertised, or 0 if it is not connected.
    pub fn link_version(&self, peer: u16) -> u16 {
        self.cx.outbox.link_version(peer)
    }

    pub fn role_status(&self) -> RoleStatus {
        self.role.status()
    }

    /// Returns the current leader's epoch, or else the last promised one.
    pub fn epoch(&self) -> u32 {
        match &self.role {
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => {
                self.cx.disk.promise().epoch
            }
            ZabRole::Leader(leader) => leader.epoch,
            ZabRole::Follower(follower) => follower.epoch,
        }
    }

    /// Returns the time by which [`Zab::tick`] must be called.
    pub fn deadline_ms(&self) -> u64 {
        match &self.role {
            ZabRole::Looking(looking) => looking.deadline_ms(&self.cx),
            ZabRole::Candidate(candidate) => candidate.deadline_ms(),
            ZabRole::Leader(leader) => leader.deadline_ms(&self.cx),
            ZabRole::Follower(follower) => follower.deadline_ms(&self.cx),
            ZabRole::Repairing(repair) => repair.deadline_ms(),
        }
    }

    pub fn election_timeout_ms(&self) -> u64 {
        self.cx.config.election_timeout_ms
    }

    /// Whether [`Zab::leave`] has been called.
    pub fn has_left(&self) -> bool {
        self.cx.has_left
    }

    /// Logs the role changes after the first `logged`, and returns the total.
    pub fn log_role_changes(&self, logged: u64) -> u64 {
        self.cx.transitions.log_after(logged)
    }

    /// Whether the ensemble takes large requests, and none was announced within the election
    /// timeout.
    pub fn may_announce_large_request(&self, now_ms: u64) -> bool {
        self.cx.may_announce_large_request(now_ms)
    }

    /// Returns how long a link may receive nothing before it is closed.
    pub fn link_timeout_ms(&self) -> u64 {
        self.cx.link_timeout_ms()
    }

    /// Returns the last heartbeat round to report to the leader, or 0.
    pub fn heard_round(&self) -> u64 {
        self.role
            .follower()
            .map_or(0, FollowerState::reported_round)
    }

    // ---- the log

    pub fn committed(&self) -> Zxid {
        self.cx.log.committed()
    }

    /// Returns the position of the last appended batch, which may not be durable yet.
    pub fn appended(&self) -> LogPosition {
        self.cx.log.appended()
    }

    /// Like [`Zab::appended`], but includes the batches that wait for a follower's log.
    pub fn received(&self) -> LogPosition {
        self.cx.log.received()
    }

    /// Whether a batch in the log ends at `position`, with the same zxid and chain hash.
    pub fn has(&self, position: LogPosition) -> bool {
        self.cx.log.positions().has(position)
    }

    /// Returns the frame length of the batch that [`Zab::next_batch`] would return.
    pub fn next_frame_bytes(&self) -> Option<usize> {
        self.cx.log.next_for_log().map(|batch| batch.frame().len())
    }

    /// Returns how long a follower has been waiting for its disk to accept a batch or a promise,
    /// because it hangs or is out of space.
    pub fn follower_disk_wait_ms(&self) -> u64 {
        self.role
            .follower()
            .map_or(0, |follower| follower.disk_wait_ms(&self.cx))
    }

    /// The zxid up to which every other voter and every learner has the history. Peers may ask our
    /// log for anything after it.
    pub fn held_by_others(&self) -> Option<Zxid> {
        let voters = self
            .cx
            .watermarks
            .lowest_of(|server| server != self.cx.me() && self.cx.voters.is_voter(server));
        voters
            .into_iter()
            .chain(self.role.learners().and_then(Learners::oldest_needed))
            .min()
    }

    /// Returns the zxid of the oldest snapshot that a learner is fetching.
    pub fn oldest_snapshot_sent(&self) -> Option<Zxid> {
        self.role.learners()?.oldest_snapshot_sent()
    }

    // ---- membership

    pub fn is_alone(&self) -> bool {
        self.cx.voters.is_alone()
    }

    /// Whether this server is a voter.
    pub fn is_voter(&self) -> bool {
        self.cx.is_voter()
    }

    pub fn has_vote(&self, server: u16) -> bool {
        self.cx.voters.is_voter(server)
    }

    /// Whether this server campaigns, or waits for the candidate that it has voted for.
    pub fn is_in_campaign(&self) -> bool {
        match &self.role {
            ZabRole::Candidate(_) => true,
            ZabRole::Follower(follower) => follower.awaits_its_candidate(),
            ZabRole::Looking(_) | ZabRole::Leader(_) | ZabRole::Repairing(_) => false,
        }
    }

    /// Whether this server still needs a committed `Admit` record for its disk.
    pub fn awaits_admission(&self) -> bool {
        self.cx.disk.awaits_admission()
    }

    /// Whether this server is a voter that does not count towards quorums yet.
    pub fn awaits_vote(&self) -> bool {
        self.is_voter() && !self.cx.disk.is_member()
    }

    /// Whether `has` holds for a quorum of every membership in effect.
    pub fn is_quorum(&self, has: impl Fn(u16) -> bool) -> bool {
        self.cx.voters.is_quorum(has)
    }

    /// Whether this server and the peers that it has links to form a quorum.
    pub fn reaches_quorum(&self) -> bool {
        self.is_quorum(|server| server == self.cx.me() || self.cx.outbox.is_up(server))
    }

    /// Whether a reconfiguration is in flight.
    pub fn is_reconfiguring(&self) -> bool {
        self.cx.voters.changes()
    }

    /// Returns the zxid of the newest membership in the log; 0 for the static configuration.
    pub fn members_version(&self) -> Zxid {
        self.cx.voters.version()
    }

    /// Returns the last membership record appended since the start, committed or not.
    pub fn logged_members(&self) -> Option<&Members> {
        self.cx.voters.logged.as_ref()
    }

    // ---- a leader

    /// Whether a quorum of `ensemble` is admitted and caught up. Otherwise proposing it would stall
    /// writes.
    pub fn could_commit(&self, ensemble: &Ensemble) -> bool {
        ensemble.is_quorum(|server| self.has_caught_up(server))
    }

    /// Whether `server` is admitted and has this leader's history up to its epoch.
    pub fn has_caught_up(&self, server: u16) -> bool {
        self.role
            .leader()
            .is_some_and(|leader| leader.has_caught_up(&self.cx, server))
    }

    /// Whether the leader must move to a new epoch. The caller stops proposing and calls
    /// [`Zab::renew`] once all proposals are durable. Clients are not affected.
    pub fn wants_renewal(&self) -> bool {
        self.role.leader().is_some_and(LeaderState::wants_renewal)
    }

    /// Whether a leadership transfer is in flight. The caller stops proposing and calls
    /// [`Zab::complete_transfer`] once all proposals are committed.
    pub fn is_transferring(&self) -> bool {
        self.role.leader().is_some_and(LeaderState::is_transferring)
    }

    /// Whether writes that grow the tree must be rejected because too few voters have disk space.
    /// For one election timeout after an election, voters that have not joined yet are assumed to
    /// have space.
    pub fn lacks_disk_space(&self) -> bool {
        self.role.leader().map_or(self.cx.is_disk_full, |leader| {
            leader.lacks_disk_space(&self.cx)
        })
    }

    /// Whether the local disk lags too far to lead. Always false for a standalone server, which has
    /// no successor.
    pub fn disk_lags(&self) -> bool {
        self.cx.is_lag_excessive(self.leader_disk_wait_ms())
    }

    /// Returns how long the leader's oldest write may wait to become durable.
    pub fn disk_stall_ms(&self) -> u64 {
        self.cx.disk_stall_ms()
    }

    /// Returns how long the leader's oldest write has been waiting to become durable.
    pub fn leader_disk_wait_ms(&self) -> u64 {
        if self.role.is_leader() {
            self.cx.disk_lag_ms()
        } else {
            0
        }
    }

    /// Returns the highest heartbeat round acknowledged by a quorum.
    pub fn confirmed_round(&self) -> u64 {
        self.role
            .leader()
            .map_or(0, |leader| leader.confirmed_round(&self.cx))
    }

    /// Like [`Zab::barrier`], but leaves the check to the next regular heartbeat.
    pub fn next_round(&self) -> Option<u64> {
        Some(self.role.leader()?.learners.round + 1)
    }

    /// Returns the send time of heartbeat `round`, or of the nearest earlier one that was sampled;
    /// `None` if `round` is too old.
    pub fn round_sent_ms(&self, round: u64) -> Option<u64> {
        self.role.leader()?.round_sent_ms(round)
    }

    /// Whether `peer` is our learner. Its sessions may be alive although their touches have not
    /// arrived yet.
    pub fn is_followed_by(&self, peer: u16) -> bool {
        self.role
            .leader()
            .is_some_and(|leader| leader.learners.get(peer).is_some())
    }
}
