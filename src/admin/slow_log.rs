//! Selects the slow requests that the server logs.
//!
//! A line stands for one session: its slowest request, and how many it had. Lines are rationed, and
//! addresses take turns, so that a flood hides neither another client nor the rest of the log.

use falconer_core::shard::slow_clients::{SlowClient, SlowClients};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;

/// A session gets at most one line in this time, and so do the omitted requests.
const INTERVAL_MS: u64 = 10_000;
/// Lines that can be logged at once, and that each tick adds.
const BURST_LINES: usize = 20;
const LINES_PER_TICK: usize = 2;

#[derive(Default)]
pub struct SlowLog {
    /// The sessions that have a recent line, with its time, and their slow requests since.
    logged: BTreeMap<i64, u64>,
    waiting: BTreeMap<i64, SlowClient>,
    /// The addresses that have a recent line, with its time.
    addresses: BTreeMap<IpAddr, u64>,
    spent_lines: usize,
    omitted: u64,
    next_summary_ms: u64,
}

impl SlowLog {
    pub fn add(&mut self, found: SlowClients) {
        self.omitted += found.omitted;
        for client in found.clients {
            match self.waiting.entry(client.slowest.session) {
                Entry::Vacant(vacant) => _ = vacant.insert(client),
                Entry::Occupied(mut known) => {
                    let count = known.get().count + client.count;
                    if latency_us(&client) > latency_us(known.get()) {
                        known.insert(client);
                    }
                    known.get_mut().count = count;
                }
            }
        }
    }

    /// Returns the clients to log, and the number of requests that no line covers. Call once per
    /// tick.
    pub fn take_lines(&mut self, now_ms: u64) -> SlowClients {
        self.logged.retain(|_, at_ms| now_ms < *at_ms + INTERVAL_MS);
        self.addresses
            .retain(|_, at_ms| now_ms < *at_ms + INTERVAL_MS);
        self.spent_lines = self.spent_lines.saturating_sub(LINES_PER_TICK);

        let mut clients = self.take_due();
        let excess = clients.split_off(clients.len().min(BURST_LINES - self.spent_lines));
        self.omitted += excess.iter().map(|client| client.count).sum::<u64>();
        self.spent_lines += clients.len();
        for client in &clients {
            self.logged.insert(client.slowest.session, now_ms);
            self.addresses.insert(client.slowest.address, now_ms);
        }

        let mut omitted = 0;
        if self.omitted > 0 && now_ms >= self.next_summary_ms {
            self.next_summary_ms = now_ms + INTERVAL_MS;
            omitted = std::mem::take(&mut self.omitted);
        }
        SlowClients { clients, omitted }
    }

    /// Takes the sessions without a recent line. Each address's slowest comes before any second
    /// slowest, and the address that has waited longest comes first.
    fn take_due(&mut self) -> Vec<SlowClient> {
        let due = self
            .waiting
            .extract_if(.., |session, _| !self.logged.contains_key(session));
        let mut due: Vec<SlowClient> = due.map(|(_, client)| client).collect();
        due.sort_by_key(|client| Reverse(latency_us(client)));

        let mut counts = BTreeMap::<IpAddr, usize>::new();
        let mut ranked = Vec::new();
        for client in due {
            let address = client.slowest.address;
            let count = counts.entry(address).or_default();
            *count += 1;
            ranked.push(((*count, self.addresses.get(&address)), client));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, client)| client).collect()
    }
}

fn latency_us(client: &SlowClient) -> u64 {
    client.slowest.left_us - client.slowest.came_us
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_core::shard::sampler::SlowRequest;
    use falconer_wire::operation::Operation;

    fn client(host: u8, session: i64, left_us: u64) -> SlowClient {
        let slowest = SlowRequest {
            came_us: 0,
            admission_us: 0,
            batch: None,
            turn_us: left_us,
            left_us,
            work: 0,
            address: [10, 0, 0, host].into(),
            session,
            operation: Operation::SetData,
            path: String::new(),
        };
        SlowClient {
            slowest,
            identity: String::new(),
            bytes: 0,
            count: 1,
        }
    }

    #[test]
    fn a_flood_hides_no_other_client_and_loses_no_count() {
        let mut log = SlowLog::default();
        let mut lines = Vec::new();
        let mut omitted = 0;
        for tick in 0..40 {
            let mut clients = Vec::new();
            if tick < 30 {
                clients.extend((0..200).map(|session| client(1, session, 900_000)));
            }
            if tick == 20 {
                clients.push(client(2, 1000, 60_000));
            }
            log.add(SlowClients {
                clients,
                omitted: 0,
            });
            let taken = log.take_lines(2000 * tick);
            omitted += taken.omitted;
            lines.extend(taken.clients);
        }
        assert!(lines.iter().any(|line| line.slowest.session == 1000));
        assert!(lines.len() <= BURST_LINES + 40 * LINES_PER_TICK);
        let counted: u64 = lines.iter().map(|line| line.count).sum();
        assert_eq!(counted + omitted + log.omitted, 30 * 200 + 1);
    }
}
