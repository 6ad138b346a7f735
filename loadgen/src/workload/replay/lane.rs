//! The requests of one connection of a replay, from being read to being answered.

use super::events::{EventBalance, ExpectedEvent};
use crate::trace::{Form, TraceRequest};
use std::collections::VecDeque;

/// The number of completions whose times a lane remembers. An older one delays no request.
const COMPLETIONS_MAX: usize = 64;

/// A request as this copy sends it.
pub(super) struct Step {
    pub request: TraceRequest,
    pub events: Vec<ExpectedEvent>,
    /// The paths of the sequential nodes that it deletes.
    pub freed_names: Vec<String>,
    /// The number of its extensions that the server lacks.
    pub substitutes: u64,
}

/// The time of something in the recording, and since the start of the replay.
#[derive(Clone, Copy, Default)]
pub(super) struct Moment {
    pub recorded_us: u64,
    pub replayed_ns: u64,
}

impl Moment {
    pub(super) fn latest(self, other: Moment) -> Moment {
        Moment {
            recorded_us: self.recorded_us.max(other.recorded_us),
            replayed_ns: self.replayed_ns.max(other.replayed_ns),
        }
    }
}

#[derive(Clone, Copy, Default)]
pub(super) struct Completion {
    pub moment: Moment,
    /// The completion of the lane's latest write up to this request.
    pub last_write_ns: u64,
}

#[derive(Default)]
pub(super) struct Lane {
    pub queued: VecDeque<Step>,
    pub sent: VecDeque<TraceRequest>,
    pub last_sent: Moment,
    /// How late the generator sent the last request. It shortens the next pause by as much.
    pub lag_ns: u64,
    pub completed: u64,
    completions: VecDeque<Completion>,
    /// The lanes whose next request waits for this one.
    pub waiters: Vec<usize>,
    /// Whether the lane is among the ready ones or the waiters of a lane, or waits for a sync.
    pub is_listed: bool,
    pub server: usize,
    /// Whether the session has read Keeper's feature flags.
    pub has_read_flags: bool,
    pub events: EventBalance,
}

impl Lane {
    /// Returns whether a request may follow, with at most `in_flight_max` before it unanswered.
    pub(super) fn has_room(&self, in_flight_max: usize) -> bool {
        let is_closing = self
            .sent
            .back()
            .is_some_and(|last| last.form == Form::Close);
        self.sent.len() <= in_flight_max && !is_closing
    }

    pub(super) fn complete(&mut self, request: &TraceRequest, replayed_ns: u64) {
        let last_write_ns = if request.changes_tree() {
            replayed_ns
        } else {
            self.completion(self.completed).last_write_ns
        };
        let recorded_us = request.us.saturating_add(request.took_us.unwrap_or(0));
        if self.completions.len() == COMPLETIONS_MAX {
            self.completions.pop_front();
        }
        self.completions.push_back(Completion {
            moment: Moment {
                recorded_us,
                replayed_ns,
            },
            last_write_ns,
        });
        self.completed += 1;
    }

    /// Returns the completion of request `number`, counted from 1. Of a forgotten one, it returns
    /// only an upper bound for the last write.
    pub(super) fn completion(&self, number: u64) -> Completion {
        let age = (self.completed - number) as usize;
        self.completions
            .iter()
            .rev()
            .nth(age)
            .copied()
            .unwrap_or_else(|| Completion {
                moment: Moment::default(),
                ..self.completions.front().copied().unwrap_or_default()
            })
    }
}
