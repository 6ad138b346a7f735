//! Methods under the names that they had in release 0.1.0.

use crate::acl::identities::Identities;
use crate::acl::schemes::AuthSchemes;
use crate::conn_id::ConnId;
use crate::handoff::message::ToSequencer;
use crate::pipeline::{Pipeline, ShardMessage};
use crate::prepare::overlay::Overlay;
use crate::prepare::quota::QuotaEnforcer;
use crate::sequencer::deadlines::SessionHolder;
use crate::sequencer::{Sequencer, SequencerStats};
use crate::shard::conn::ClientConn;
use crate::shard::meter::LatencyMeter;
use crate::shard::sampler::RequestSampler;
use crate::shard::{Shard, ShardStats, WatchSample};
use crate::tree::TreeView;
use crate::watch::{PendingWatchEvent, WatchAudience, Watches};
use crate::zab::{RoleStatus, Zab};
use falconer_wire::batch::Batch;
use falconer_wire::record::AuthId;
use std::fmt::Display;

/// Defines a deprecated forwarder for each `Type::old(arguments) -> Result => new;`.
#[doc(hidden)]
#[macro_export]
macro_rules! renamed {
    ($($owner:ident::$old:ident($($argument:ident: $kind:ty),*) $(-> $result:ty)? => $new:ident;)*) => {$(
        impl $owner {
            #[doc(hidden)]
            #[deprecated(note = "renamed; compat.rs in this crate lists the new names")]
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
    LatencyMeter::has_news(self: &Self) -> bool => has_unsent;
    Overlay::goes_with_session(self: &Self, owner: i64) -> bool => is_owner_closing;
    Pipeline::tiding(self: &Self) -> Option<&ShardMessage> => next_shard_message;
    Pipeline::told(self: &mut Self) => pop_shard_message;
    QuotaEnforcer::figures_alone(self: &Self) -> QuotaEnforcer => usage_only;
    RequestSampler::is_dear(self: &Self, work: u64) -> bool => is_expensive;
    RequestSampler::passes(self: &mut Self, work: u64) -> bool => skips;
    Sequencer::begin_anew(self: &mut Self) => forget_sessions;
    Sequencer::fed(self: &mut Self, token: u64, batches: Option<Vec<Batch>>, now_ms: u64) => on_batches_read;
    Sequencer::figures(self: &Self) -> SequencerStats => stats;
    Sequencer::is_mending(self: &Self) -> bool => is_repairing;
    Sequencer::make_way(self: &mut Self) -> bool => transfer_before_shutdown;
    Sequencer::obstacle(self: &Self) -> Option<String> => no_leader_reason;
    Sequencer::standing(self: &Self) -> RoleStatus => role_status;
    Sequencer::up(self: &mut Self, shard: u16, up: ToSequencer<'_>, state: &TreeView, now_ms: u64, wall_ms: i64) => on_shard_message;
    Shard::figures(self: &Self) -> ShardStats => stats;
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
    Zab::fed(self: &mut Self, token: u64, batches: Option<Vec<Batch>>, now_ms: u64) => on_batches_read;
    Zab::is_mending(self: &Self) -> bool => is_repairing;
    Zab::lacks_room(self: &Self) -> bool => lacks_disk_space;
    Zab::make_way(self: &mut Self) -> bool => transfer_before_shutdown;
    Zab::obstacle(self: &Self) -> Option<String> => no_leader_reason;
    Zab::standing(self: &Self) -> RoleStatus => role_status;
}

impl SessionHolder {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `Unassigned`")]
    #[allow(non_upper_case_globals)]
    pub const Nobody: SessionHolder = SessionHolder::Unassigned;
}
