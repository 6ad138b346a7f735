//! What the scheduler knows about one connection: its share of the current round and of the
//! pipeline, and why its next request waits.

#[derive(Default)]
pub(crate) struct ConnSchedule {
    /// Queued by the scheduler. No request is executed until it is resumed.
    is_waiting: bool,
    /// Work charged to the connection in scheduling round `round`.
    round_work: u64,
    round: u64,
    /// The scheduling round in which the last long send completed.
    long_send_round: Option<u64>,
    /// Cost of its writes in the pipeline.
    ordered_work: u64,
    /// The size of the largest write since it last had none in flight.
    write_bytes_max: usize,
    /// Watchers on this shard notified by the last write; estimates the next write's cost.
    watchers_notified: usize,
    next: NextRequest,
}

/// The request at the start of the input, while it is delayed.
#[derive(Default)]
struct NextRequest {
    /// It has already been charged to the rate limits.
    is_rated: bool,
    /// It is a multi above the request limit, and has been found to be executable.
    is_size_accepted: bool,
    /// The cost of a write, or 0 if it has not been computed.
    cost: u64,
    /// Since when it has found the pipeline full.
    blocked_since_us: Option<u64>,
    /// Since when it has been held back for that, or for lack of credit. Its latency starts then.
    held_back_us: Option<u64>,
}

impl ConnSchedule {
    // ---- time on the shard

    pub(crate) fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// Returns false if the connection waits already.
    pub(super) fn begin_waiting(&mut self) -> bool {
        !std::mem::replace(&mut self.is_waiting, true)
    }

    pub(crate) fn on_resumed(&mut self) {
        self.is_waiting = false;
    }

    pub(super) fn work_in(&self, round: u64) -> u64 {
        if self.round == round {
            self.round_work
        } else {
            0
        }
    }

    pub(super) fn charge(&mut self, round: u64, work: u64) {
        self.round_work = self.work_in(round) + work;
        self.round = round;
    }

    pub(super) fn on_long_send(&mut self, round: u64) {
        self.long_send_round = Some(round);
    }

    pub(super) fn has_sent_long_in(&self, round: u64) -> bool {
        self.long_send_round == Some(round)
    }

    // ---- time in the pipeline

    pub(crate) fn ordered_work(&self) -> u64 {
        self.ordered_work
    }

    pub(crate) fn write_bytes_max(&self) -> usize {
        self.write_bytes_max
    }

    pub(crate) fn watchers_notified(&self) -> usize {
        self.watchers_notified
    }

    pub(crate) fn on_watchers_notified(&mut self, count: usize) {
        self.watchers_notified = count;
    }

    pub(super) fn on_submitted(&mut self, cost: u64, bytes: usize) {
        self.write_bytes_max = if self.ordered_work == 0 {
            bytes
        } else {
            self.write_bytes_max.max(bytes)
        };
        self.ordered_work += cost;
    }

    pub(super) fn on_completed(&mut self, cost: u64) {
        self.ordered_work -= cost;
    }

    /// Stops counting the writes in the pipeline, and returns their cost.
    pub(crate) fn forget_writes(&mut self) -> u64 {
        std::mem::take(&mut self.ordered_work)
    }

    // ---- the next request

    pub(crate) fn is_rated(&self) -> bool {
        self.next.is_rated
    }

    pub(crate) fn on_rated(&mut self) {
        self.next.is_rated = true;
    }

    pub(crate) fn is_size_accepted(&self) -> bool {
        self.next.is_size_accepted
    }

    pub(crate) fn on_size_accepted(&mut self) {
        self.next.is_size_accepted = true;
    }

    pub(crate) fn next_cost(&self) -> u64 {
        self.next.cost
    }

    pub(crate) fn set_next_cost(&mut self, cost: u64) {
        self.next.cost = cost;
    }

    /// Notes that a write finds the pipeline full. Returns since when it has.
    pub(super) fn on_blocked(&mut self, now_us: u64) -> u64 {
        *self.next.blocked_since_us.get_or_insert(now_us)
    }

    pub(super) fn on_held_back(&mut self, now_us: u64) {
        self.next.held_back_us.get_or_insert(now_us);
    }

    pub(crate) fn held_back_us(&self) -> Option<u64> {
        self.next.held_back_us
    }

    pub(crate) fn on_executed(&mut self) {
        self.next = NextRequest::default();
    }
}
