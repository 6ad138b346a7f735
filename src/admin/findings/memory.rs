//! The warnings that a server is running out of memory.

use super::list::FindingList;
use crate::severity::Severity;
use crate::status::ServerStatus;

/// Of what clients may hold before any is delayed. The alert `FalconerMemoryLow` has the same level.
const CLIENTS_PERCENT: u64 = 80;
/// Of the limit of the process.
const PROCESS_PERCENT: u64 = 90;

impl FindingList {
    pub(super) fn memory(&mut self, name: &str, status: &ServerStatus) {
        let pressure = status.symptoms.memory_pressure;
        if pressure.client_percent >= CLIENTS_PERCENT {
            return self.client_memory(name, status);
        }

        // A snapshot may fill the memory with old versions, for which no client pays.
        let lasting_bytes = status
            .memory
            .used_bytes
            .saturating_sub(pressure.old_version_bytes);
        let percent = lasting_bytes
            .saturating_mul(100)
            .checked_div(status.memory.total_bytes);
        if let Some(percent @ PROCESS_PERCENT..) = percent {
            let tree_bytes = status
                .memory_parts
                .tree
                .saturating_sub(pressure.old_version_bytes);
            self.add(
                Severity::Warning,
                format!(
                    "{name} uses {percent}% of its available memory, {} MiB of it for the tree.",
                    tree_bytes >> 20
                ),
                "Add memory, or use the console's Top page to find the clients that grow the tree.",
            );
        }
    }

    fn client_memory(&mut self, name: &str, status: &ServerStatus) {
        let pressure = status.symptoms.memory_pressure;
        let parts = status.memory_parts;
        let kinds = [
            (parts.watches, "watches"),
            (parts.replies, "unread responses"),
            (parts.requests + parts.partial_requests, "requests"),
            (
                status.connections * falconer_core::shard::SOCKET_BYTES,
                "connections",
            ),
        ];
        let (bytes, kind) = kinds.into_iter().max().expect("the list is not empty");

        let largest = pressure.largest_client.map_or(String::new(), |address| {
            let mib = pressure.largest_client_bytes.div_ceil(1 << 20);
            format!(" The largest is {address}, with {mib} MiB.")
        });
        self.add(
            Severity::Warning,
            format!(
                "The clients of {name} hold {}% of the memory that is left for them, {} MiB of it \
                 for {kind}.{largest}",
                pressure.client_percent,
                bytes >> 20
            ),
            "At 100% the server delays large requests, and then closes the largest connections. \
             Fix the client that leaks, or add memory: see docs/reference/limits.md#memory.",
        );
    }
}
