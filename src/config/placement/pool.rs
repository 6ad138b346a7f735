//! Chooses the cores that a server pins its threads to.
//!
//! A pinned thread cannot move away from other work, so `auto` pins only where the CPUs appear to
//! be the server's own: in a set that was reserved for the process, or on a machine large enough to
//! be a dedicated server.

use super::cores::{self, PhysicalCore};
use super::counts::ThreadCounts;
use super::problems::PlacementProblems;
use crate::Settings;
use falconer_host::cpu_list::{counted, cpu_list};
use falconer_host::machine::{CpuAccess, Machine};
use std::net::IpAddr;

/// On a smaller machine, clients, the kernel and the background threads compete for the same cores
/// as the event loops.
const PINNED_CORES_MIN: usize = 8;

/// Returns the cores for `threads.pinning = "auto"`, best first, or the reason not to pin.
pub(super) fn automatic(machine: &Machine, config: &Settings) -> Result<Vec<PhysicalCore>, String> {
    if machine.quota.is_some() {
        return Err("a CPU quota shows that other containers share the CPUs".into());
    }
    let scheduled = machine.scheduled();
    if scheduled.is_empty() {
        // The process was started on isolated CPUs, where unpinned threads would all stay on one.
        return Some(cores::best_first(&cores::of(machine, &machine.allowed())))
            .filter(|all| !all.is_empty())
            .ok_or("no CPU is known".into());
    }
    let mut all = cores::of(machine, &scheduled);
    let is_reserved = machine
        .cpus
        .iter()
        .any(|cpu| cpu.access != CpuAccess::Allowed && !cpu.is_isolated);
    let neighbours = servers_on_this_host(config);
    let servers = neighbours.len().max(1);
    if servers > 1 && (is_reserved || all.len() < servers * PINNED_CORES_MIN) {
        return Err(format!(
            "{servers} servers of the ensemble may share these CPUs"
        ));
    }
    if !is_reserved && all.len() < PINNED_CORES_MIN {
        return Err(format!(
            "the rest of the system shares the {}",
            counted(all.len(), "core")
        ));
    }
    let wanted = ThreadCounts::for_cores(config, &cores::best_first(&all)).total();
    let device_socket = all[0].socket;
    if config.server.id != 0 || servers > 1 {
        // Every server must see the same parts, and the interrupts change as soon as the first one
        // runs.
        all.sort_by_key(PhysicalCore::position);
    }
    let mut parts = cores::divide(&all, wanted, servers);
    let has_memory = |part: &&[PhysicalCore]| part.iter().any(|core| core.has_memory);
    if parts.iter().copied().filter(has_memory).count() >= servers {
        parts.retain(has_memory);
    }
    if servers == 1 {
        parts.sort_by_key(|part| part[0].socket != device_socket);
    }
    // The membership shows that no other server needs this socket.
    if neighbours.len() == 1 {
        let socket = parts[0][0].socket;
        parts.retain(|part| part[0].socket == socket);
    }
    // Without neighbours in the membership, consecutive ids still choose different parts.
    let rank = neighbours
        .iter()
        .position(|id| *id == config.server.id)
        .filter(|_| servers > 1);
    let own: Vec<usize> = cores::spread(
        parts[rank.unwrap_or(config.server.id.saturating_sub(1).into()) % parts.len()],
    )
    .collect();
    Ok(cores::best_first(&cores::of(machine, &own)))
}

/// Returns the ids of the members that have this server's host, including its own.
fn servers_on_this_host(config: &Settings) -> Vec<u16> {
    let is_loopback = |host: &str| {
        host.eq_ignore_ascii_case("localhost")
            || host
                .parse()
                .is_ok_and(|address: IpAddr| address.is_loopback())
    };
    let servers = config
        .ensemble
        .as_ref()
        .map_or(&[][..], |ensemble| &ensemble.servers);
    let Some(own) = servers.iter().find(|server| server.id == config.server.id) else {
        return Vec::new();
    };
    let is_here = |host: &str| host == own.host || (is_loopback(host) && is_loopback(&own.host));
    servers
        .iter()
        .filter(|server| is_here(&server.host))
        .map(|server| server.id)
        .collect()
}

/// Returns those of the `listed` CPUs that a thread can be pinned to, and reports the others.
pub(super) fn listed(
    machine: &Machine,
    config: &Settings,
    listed: &[usize],
    problems: &mut PlacementProblems,
) -> Vec<usize> {
    let with_access = |wanted: &[Option<CpuAccess>]| -> Vec<usize> {
        listed
            .iter()
            .copied()
            .filter(|cpu| wanted.contains(&machine.cpu(*cpu).map(|cpu| cpu.access)))
            .collect()
    };
    let usable = with_access(&[Some(CpuAccess::Allowed), Some(CpuAccess::OnRequest)]);
    let has_enough = config.threads.shards.is_some()
        && ThreadCounts::for_cpus(config, listed.len()).total() <= usable.len();
    let unusable = [
        (
            with_access(&[None]),
            "this machine has only",
            machine.numbers(|_| true),
        ),
        (
            with_access(&[Some(CpuAccess::Forbidden)]),
            "the cgroup's cpuset has only",
            machine.numbers(|cpu| cpu.access != CpuAccess::Forbidden),
        ),
    ];
    for (cpus, reason, available) in unusable.iter().filter(|(cpus, ..)| !cpus.is_empty()) {
        let text = format!(
            "threads.pinning lists {}, but {reason} {}",
            cpu_list(cpus),
            cpu_list(available)
        );
        if has_enough {
            problems.unmet(text)
        } else {
            problems.fatal(text)
        }
    }
    let outside = machine.numbers(|cpu| {
        listed.contains(&cpu.number) && cpu.access == CpuAccess::OnRequest && !cpu.is_isolated
    });
    if !outside.is_empty() {
        let outside = cpu_list(&outside);
        let allowed = cpu_list(&machine.allowed());
        problems.caution(format!(
            "threads.pinning lists {outside} and overrides the affinity of the process, which is \
             {allowed}"
        ));
    }
    usable
}
