//! Keeps each session's slowest request above the threshold of the log, until another thread
//! collects and logs them. Its other slow requests are only counted.

use super::sampler::SlowRequest;
use falconer_tree::id_map::IdMap;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Beyond this many sessions, only the first of each further address is kept.
const SESSIONS_MAX: usize = 256;
const ADDRESSES_MAX: usize = 256;

/// The slow requests of one session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlowClient {
    pub slowest: SlowRequest,
    /// Empty for an anonymous client.
    pub identity: String,
    /// The size of that request, plus that of the response for a read.
    pub bytes: usize,
    pub count: u64,
}

/// The slow requests of a shard since the last collection.
#[derive(Clone, Debug, Default)]
pub struct SlowClients {
    pub clients: Vec<SlowClient>,
    /// Requests whose sessions had no place.
    pub omitted: u64,
}

#[derive(Default)]
pub(crate) struct SlowClientTable {
    found: SlowClients,
    /// By session: its position in `found`, and the latency of the request there.
    sessions: IdMap<i64, (usize, u64)>,
    addresses: BTreeSet<IpAddr>,
    /// The positions of the requests that have completed in this loop iteration.
    unsent: Vec<usize>,
}

impl SlowClientTable {
    /// Counts a slow request. `describe` is called only if it is the slowest of its session.
    pub(crate) fn add(
        &mut self,
        (session, address): (i64, IpAddr),
        latency_us: u64,
        describe: impl FnOnce() -> SlowClient,
    ) {
        let clients = &mut self.found.clients;
        if let Some((position, slowest_us)) = self.sessions.get_mut(&session) {
            let count = clients[*position].count + 1;
            if latency_us > *slowest_us {
                *slowest_us = latency_us;
                clients[*position] = describe();
                self.unsent.push(*position);
            }
            clients[*position].count = count;
            return;
        }

        let is_new_address = self.addresses.len() < ADDRESSES_MAX && self.addresses.insert(address);
        if clients.len() >= SESSIONS_MAX && !is_new_address {
            self.found.omitted += 1;
            return;
        }
        self.sessions.insert(session, (clients.len(), latency_us));
        self.unsent.push(clients.len());
        clients.push(describe());
    }

    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Records that the responses of this loop iteration have been sent.
    #[inline]
    pub(crate) fn on_sent(&mut self, now_us: u64) {
        while let Some(position) = self.unsent.pop() {
            self.found.clients[position].slowest.left_us = now_us;
        }
    }

    pub(crate) fn take(&mut self, now_us: u64) -> SlowClients {
        self.on_sent(now_us);
        std::mem::take(self).found
    }
}
