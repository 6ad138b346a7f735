//! The items of a queue that a consumer knows of. One listing serves until all its items are
//! finished or claimed, so the cost of an item does not depend on the length of the queue.

use crate::connection::{ClientConnection, WINDOW};
use crate::error::CliError;
use crate::path;
use falconer_wire::code::Code;
use falconer_wire::request::Request;
use std::collections::{HashSet, VecDeque};

#[derive(Default)]
pub(super) struct Backlog {
    /// Oldest first. An item that another consumer has claimed stays, because that consumer may
    /// fail.
    names: VecDeque<String>,
}

impl Backlog {
    pub(super) fn of(mut names: Vec<String>) -> Backlog {
        names.sort_unstable();
        Backlog {
            names: names.into(),
        }
    }

    /// Returns the oldest item below `parent` that still exists and is not among `claims`. Forgets
    /// the finished items before it.
    pub(super) fn oldest_unclaimed(
        &mut self,
        parent: &str,
        claims: &HashSet<String>,
        connection: &mut ClientConnection,
    ) -> Result<Option<String>, CliError> {
        // Other consumers may have finished few items or thousands since the last call.
        let mut count = 2;
        loop {
            let unclaimed = (0..self.names.len()).filter(|at| !claims.contains(&self.names[*at]));
            let places: Vec<usize> = unclaimed.take(count).collect();
            if places.is_empty() {
                return Ok(None);
            }
            let exists = |at: &usize| Request::Exists {
                path: connection
                    .full_path(&path::child(parent, &self.names[*at]))
                    .into(),
                watch: false,
            };
            let requests: Vec<_> = places.iter().map(exists).collect();
            let replies = connection.call_all(&requests)?;
            let finished = replies
                .iter()
                .take_while(|reply| reply.reply().err == Code::NO_NODE)
                .count();

            let oldest = places.get(finished).map(|at| self.names[*at].clone());
            for at in places[..finished].iter().rev() {
                self.names.remove(*at);
            }
            if oldest.is_some() {
                return Ok(oldest);
            }
            count = WINDOW.min(4 * count);
        }
    }
}
