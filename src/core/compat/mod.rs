//! Released names and types that the server no longer uses.

mod shard_stats;

pub use shard_stats::{EnsembleAuthCounts, ShardStats};

use crate::acl::identities::Identities;
use crate::acl::schemes::AuthSchemes;
use crate::conn_id::ConnId;
use crate::handoff::message::{FromSequencer, ToSequencer};
use crate::log::disk::Errno;
use crate::log::{Journal, JournalEffect, LogWriteId};
use crate::pipeline::work::TaskResult;
use crate::pipeline::{ClockReading, Pipeline, PipelineInputs, ShardMessage};
use crate::prepare::overlay::Overlay;
use crate::prepare::quota::QuotaEnforcer;
use crate::sequencer::deadlines::SessionHolder;
use crate::sequencer::{ListAnnouncement, MemoryLimits, Sequencer, SequencerStats};
use crate::shard::conn::ClientConn;
use crate::shard::meter::LatencyMeter;
use crate::shard::sampler::RequestSampler;
use crate::shard::{Shard, WatchSample};
use crate::tree::TreeView;
use crate::watch::{PendingWatchEvent, WatchAudience, Watches};
use crate::zab::frame_kind::FrameKind;
use crate::zab::{RoleStatus, Zab};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::record::AuthId;
use falconer_wire::zxid::Zxid;
use std::fmt::Display;
use std::sync::Arc;

/// Defines a deprecated forwarder for each `Type::old(arguments) -> Result => new;`.
#[doc(hidden)]
#[macro_export]
macro_rules! renamed {
    ($($owner:ident::$old:ident($($argument:ident: $kind:ty),*) $(-> $result:ty)? => $new:ident;)*) => {$(
        impl $owner {
            #[doc(hidden)]
            #[deprecated = concat!("renamed to `", stringify!($new), "`")]
            pub fn $old($($argument: $kind),*) $(-> $result)? {
                Self::$new($($argument),*)
            }
        }
    )*};
}

renamed! {
    AuthSchemes::are_enough(self: &Self, ids: &Identities) -> bool => satisfies_required;
    ClientConn::ends_next(self: &Self) -> bool => is_close_next;
    ClientConn::reads_next(self: &Self) -> bool => is_held_next;
    Journal::written(self: &mut Self, op: LogWriteId, result: Result<(), Errno>, now_ms: u64, out: &mut Vec<JournalEffect>) => on_written;
    LatencyMeter::has_news(self: &Self) -> bool => has_unsent;
    Overlay::goes_with_session(self: &Self, owner: i64) -> bool => is_owner_closing;
    Pipeline::done(self: &mut Self, done: TaskResult, now: ClockReading) => on_task_done;
    Pipeline::node(self: &Self) -> &Sequencer => sequencer;
    Pipeline::tiding(self: &Self) -> Option<&ShardMessage> => next_shard_message;
    Pipeline::told(self: &mut Self) => pop_shard_message;
    Pipeline::turn(self: &mut Self, inputs: &mut impl PipelineInputs, now: ClockReading) => run_iteration;
    Pipeline::written(self: &mut Self, op: LogWriteId, result: Result<(), Errno>, now: ClockReading) => on_log_written;
    QuotaEnforcer::figures_alone(self: &Self) -> QuotaEnforcer => usage_only;
    RequestSampler::is_dear(self: &Self, work: u64) -> bool => is_expensive;
    RequestSampler::passes(self: &mut Self, work: u64) -> bool => skips;
    Sequencer::begin_anew(self: &mut Self) => forget_sessions;
    Sequencer::durable(self: &mut Self, position: LogPosition, now_ms: u64) => on_durable;
    Sequencer::fed(self: &mut Self, token: u64, batches: Option<Vec<Batch>>, now_ms: u64) => on_batches_read;
    Sequencer::figures(self: &Self) -> SequencerStats => stats;
    Sequencer::is_mending(self: &Self) -> bool => is_repairing;
    Sequencer::log_took(self: &mut Self, batch: Arc<Batch>, now_ms: u64) => on_appended;
    Sequencer::make_way(self: &mut Self) -> bool => transfer_before_shutdown;
    Sequencer::obstacle(self: &Self) -> Option<String> => no_leader_reason;
    Sequencer::standing(self: &Self) -> RoleStatus => role_status;
    Sequencer::up(self: &mut Self, shard: u16, up: ToSequencer<'_>, state: &TreeView, now_ms: u64, wall_ms: i64) => on_shard_message;
    Shard::begin_turn(self: &mut Self, now_us: u64) => begin_iteration;
    Shard::down(self: &mut Self, message: FromSequencer) => on_sequencer_message;
    Shard::end_turn(self: &mut Self, now_us: u64) => end_iteration;
    Shard::figures(self: &Self) -> ShardStats => stats;
    Shard::has_answered(self: &Self) -> bool => has_responses;
    Shard::has_arrears(self: &Self) -> bool => has_event_backlog;
    Shard::has_dismissed_all(self: &Self) -> bool => is_draining_all;
    Shard::has_writes_under_way(self: &Self) -> bool => has_writes_in_flight;
    Shard::look(self: &mut Self, frame: &[u8], ids: Vec<AuthId>) -> Vec<u8> => inspect;
    Shard::refuse(self: &mut Self, id: ConnId, error: &dyn Display) => on_tls_error;
    Shard::reset_conn_figures(self: &mut Self) => reset_conn_stats;
    Shard::reset_figures(self: &mut Self) => reset_stats;
    Shard::some_watches(self: &Self) -> Vec<WatchSample> => sample_watches;
    Watches::arrears_bytes(self: &Self) -> usize => backlog_bytes;
    Watches::keep(self: &mut Self, audience: &WatchAudience, number: u64, event: PendingWatchEvent<'_>) => add_to_backlog;
    Watches::last_kept(self: &Self) -> u64 => last_event_number;
    Watches::owes_on_fewer(self: &Self, conn: ConnId, paths: usize) -> bool => has_backlog_on_fewer;
    Zab::durable(self: &mut Self, position: LogPosition, now_ms: u64) => on_durable;
    Zab::fed(self: &mut Self, token: u64, batches: Option<Vec<Batch>>, now_ms: u64) => on_batches_read;
    Zab::is_mending(self: &Self) -> bool => is_repairing;
    Zab::lacks_room(self: &Self) -> bool => lacks_disk_space;
    Zab::log_took(self: &mut Self, batch: Arc<Batch>) => on_appended;
    Zab::make_way(self: &mut Self) -> bool => transfer_before_shutdown;
    Zab::obstacle(self: &Self) -> Option<String> => no_leader_reason;
    Zab::standing(self: &Self) -> RoleStatus => role_status;
}

impl Overlay {
    /// Records that `zxid` deletes the session's ephemeral nodes. [`Overlay::len`] does not count
    /// them.
    pub fn end_session(&mut self, session: i64, zxid: Zxid) {
        self.remove_owned(session, zxid, 0);
    }
}

impl ListAnnouncement {
    /// The message kind, which no `PeerMessage` uses.
    pub const KIND: u8 = FrameKind::ServerList as u8;
}

impl MemoryLimits {
    /// The message kind, which no `PeerMessage` uses.
    pub const KIND: u8 = FrameKind::MemoryLimits as u8;
}

impl SessionHolder {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `Unassigned`")]
    #[allow(non_upper_case_globals)]
    pub const Nobody: SessionHolder = SessionHolder::Unassigned;
}
