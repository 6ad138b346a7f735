//! Ranks physical cores, and divides a machine between servers along its sockets and NUMA nodes.

use falconer_host::machine::{HardwareThread, Machine};
use std::cmp::Reverse;

/// A physical core, with those of its CPUs that the server may use.
#[derive(Clone)]
pub(super) struct PhysicalCore {
    /// Not empty.
    pub cpus: Vec<usize>,
    cache: usize,
    node: usize,
    pub socket: usize,
    pub has_memory: bool,
    is_efficiency: bool,
    is_interrupted: bool,
}

impl PhysicalCore {
    /// Orders cores by the hardware alone, with neighbours adjacent.
    pub(super) fn position(&self) -> [usize; 4] {
        [self.socket, self.node, self.cache, self.cpus[0]]
    }
}

/// Returns the cores of these CPUs, with neighbours adjacent. The socket and node with the most
/// interrupts come first, because they are nearest to the disk and the network card.
pub(super) fn of(machine: &Machine, numbers: &[usize]) -> Vec<PhysicalCore> {
    let mut cpus: Vec<&HardwareThread> = machine
        .cpus
        .iter()
        .filter(|cpu| numbers.contains(&cpu.number))
        .collect();
    cpus.sort_by_cached_key(|cpu| {
        let socket = machine.interrupts(|other| other.socket == cpu.socket);
        let node = machine.interrupts(|other| other.node == cpu.node);
        (
            Reverse(socket),
            cpu.socket,
            Reverse(node),
            cpu.node,
            cpu.cache,
            cpu.core,
        )
    });
    let interrupted = machine.interrupted();
    let core = |threads: &[&HardwareThread]| {
        let HardwareThread {
            number,
            cache,
            node,
            socket,
            has_memory,
            is_efficiency,
            ..
        } = *threads[0];
        let cpus = threads.iter().map(|cpu| cpu.number).collect();
        PhysicalCore {
            cpus,
            cache,
            node,
            socket,
            has_memory,
            is_efficiency,
            is_interrupted: interrupted.contains(&number),
        }
    };
    cpus.chunk_by(|one, next| one.core == next.core)
        .map(core)
        .collect()
}

/// Orders `cores` for one server. The first two are the best pair for the serial threads: beside
/// memory, fast, in one L3 cache, and free of interrupts. The others follow by their distance from
/// the tree, which is on the node of that pair.
pub(super) fn best_first(cores: &[PhysicalCore]) -> Vec<PhysicalCore> {
    let quality = |core: &PhysicalCore| (core.is_efficiency, core.is_interrupted);
    let worse_of_best_pair = |domain: &&[PhysicalCore]| {
        let mut qualities: Vec<_> = domain.iter().map(quality).collect();
        qualities.sort_unstable();
        (
            !domain[0].has_memory,
            domain.len() < 2,
            qualities[1.min(domain.len() - 1)],
        )
    };
    let domains = cores.chunk_by(|one, next| (one.node, one.cache) == (next.node, next.cache));
    let Some([home, ..]) = domains.min_by_key(worse_of_best_pair) else {
        return Vec::new();
    };
    let mut ranked = cores.to_vec();
    ranked.sort_by_key(|core| {
        (
            core.socket != home.socket,
            core.node != home.node,
            core.is_efficiency,
            core.cache != home.cache,
            core.is_interrupted,
        )
    });
    ranked
}

/// Divides `cores` into disjoint parts of at least `size` cores. Parts stay within a node, or else
/// within a socket, if that yields `parts_min` of them. If nothing does, there are `parts_min`
/// smaller parts.
pub(super) fn divide(
    cores: &[PhysicalCore],
    size: usize,
    parts_min: usize,
) -> Vec<&[PhysicalCore]> {
    let levels: [fn(&PhysicalCore) -> usize; 3] = [|core| core.node, |core| core.socket, |_| 0];
    let parts_within = |level: fn(&PhysicalCore) -> usize| -> Vec<&[PhysicalCore]> {
        let groups = cores.chunk_by(|one, next| level(one) == level(next));
        let parts = groups.flat_map(|group| split(group, group.len() / size));
        parts
            .filter(|part| part.iter().any(|core| !core.is_efficiency))
            .collect()
    };
    levels
        .into_iter()
        .map(parts_within)
        .find(|parts| parts.len() >= parts_min)
        .unwrap_or_else(|| split(cores, parts_min).collect())
}

fn split(cores: &[PhysicalCore], parts: usize) -> impl Iterator<Item = &[PhysicalCore]> {
    (0..parts).map(move |part| &cores[part * cores.len() / parts..(part + 1) * cores.len() / parts])
}

/// Returns the CPUs of `cores` in order, with one CPU of each core before any second one.
pub(super) fn spread(cores: &[PhysicalCore]) -> impl Iterator<Item = usize> {
    let width = cores.iter().map(|core| core.cpus.len()).max().unwrap_or(0);
    (0..width).flat_map(move |thread| {
        cores
            .iter()
            .filter_map(move |core| core.cpus.get(thread).copied())
    })
}
