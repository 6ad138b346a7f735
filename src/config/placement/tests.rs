//! Placement on the topologies of real processors.

use super::*;
use crate::ConfigSources;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// Builds a machine in Linux's usual numbering, where the second threads of all cores follow the
/// first ones.
fn machine(
    cores: usize,
    threads_per_core: usize,
    [per_cache, per_node, per_socket]: [usize; 3],
) -> Machine {
    let cpu = |number| {
        let core = number % cores;
        HardwareThread {
            number,
            core,
            cache: core / per_cache * per_cache,
            node: core / per_node,
            socket: core / per_socket,
            has_memory: true,
            interrupts: 10,
            is_efficiency: false,
            is_isolated: false,
            access: CpuAccess::Allowed,
        }
    };
    Machine {
        cpus: (0..cores * threads_per_core).map(cpu).collect(),
        quota: None,
    }
}

fn flat(cores: usize, threads_per_core: usize) -> Machine {
    machine(cores, threads_per_core, [cores; 3])
}

fn two_xeons() -> Machine {
    machine(64, 2, [32, 32, 32])
}

/// Eight performance cores with adjacent siblings, then 16 efficiency cores.
fn hybrid() -> Machine {
    let machine = changed(flat(32, 1), 0..=15, |cpu| cpu.core = cpu.number / 2 * 2);
    changed(machine, 16..=31, |cpu| cpu.is_efficiency = true)
}

fn isolating(machine: Machine, cpus: RangeInclusive<usize>) -> Machine {
    changed(machine, cpus, |cpu| {
        cpu.is_isolated = true;
        cpu.access = CpuAccess::OnRequest;
    })
}

fn in_cpuset(machine: Machine, cpus: &[usize]) -> Machine {
    changed(machine, 0..=1023, |cpu| {
        cpu.access = if cpus.contains(&cpu.number) {
            CpuAccess::Allowed
        } else {
            CpuAccess::Forbidden
        }
    })
}

fn changed(
    mut machine: Machine,
    cpus: RangeInclusive<usize>,
    change: impl Fn(&mut HardwareThread),
) -> Machine {
    for cpu in machine
        .cpus
        .iter_mut()
        .filter(|cpu| cpus.contains(&cpu.number))
    {
        change(cpu);
    }
    machine
}

fn large_machines() -> Vec<(&'static str, Machine)> {
    vec![
        ("16 cores with SMT", flat(16, 2)),
        ("two Xeons", two_xeons()),
        ("two small Xeons", machine(16, 2, [8, 8, 8])),
        (
            "Xeons with sub-NUMA clusters",
            machine(112, 2, [56, 14, 56]),
        ),
        ("EPYC with four nodes", machine(32, 2, [8, 8, 32])),
        (
            "two EPYCs with three cores per cache",
            machine(48, 2, [3, 24, 24]),
        ),
        ("two EPYCs with 256 CPUs", machine(128, 2, [8, 64, 64])),
        ("Graviton", flat(64, 1)),
        ("hybrid", hybrid()),
        (
            "a cpuset across sockets",
            in_cpuset(two_xeons(), &(31..44).chain(95..108).collect::<Vec<_>>()),
        ),
    ]
}

fn load(toml: &str) -> Settings {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("falconer.toml");
    std::fs::write(&file, toml).unwrap();
    crate::load(&ConfigSources {
        profile: None,
        file: Some(file),
        flags: Vec::new(),
    })
    .unwrap()
    .config
}

fn plan(machine: &Machine, toml: &str) -> ThreadPlacement {
    ThreadPlacement::plan(machine, &load(toml))
}

fn pinned(placement: &ThreadPlacement) -> Vec<usize> {
    placement.pinned_cpus()
}

fn assert_sound(name: &str, machine: &Machine, placement: &ThreadPlacement) {
    let context = format!("{name}: {placement}");
    assert_eq!(placement.check(true), Ok(Vec::new()), "{context}");
    let cpus = pinned(placement);
    assert_eq!(
        cpus.iter().collect::<BTreeSet<_>>().len(),
        placement.shards + 2,
        "{context}"
    );
    assert!(
        cpus.iter()
            .all(|cpu| machine.cpu(*cpu).unwrap().access != CpuAccess::Forbidden),
        "{context}"
    );
    let [pipeline, apply] = placement.serial_cpus(machine)[..] else {
        panic!("{context}")
    };
    assert_eq!(
        (pipeline.cache, pipeline.node),
        (apply.cache, apply.node),
        "{context}"
    );
    assert!(
        !pipeline.is_efficiency && !apply.is_efficiency && pipeline.core != apply.core,
        "{context}"
    );
    let others = cpus[..placement.shards].iter().chain(&placement.background);
    assert!(
        others
            .map(|cpu| machine.cpu(*cpu).unwrap().core)
            .all(|core| core != pipeline.core && core != apply.core),
        "{context}"
    );
    assert_eq!(
        placement.tree_node,
        (machine.count(|cpu| cpu.node) > 1).then_some(pipeline.node),
        "{context}"
    );
}

#[test]
fn serial_threads_get_whole_fast_cores_in_one_cache_for_every_id() {
    for (name, machine) in large_machines() {
        for id in 0..10 {
            let placement = plan(&machine, &format!("server.id = {id}"));
            assert_sound(name, &machine, &placement);
            assert_eq!(placement.shards, 16, "{name}");
        }
    }
}

#[test]
fn shards_take_the_nearest_cores_before_any_sibling() {
    assert_eq!(
        plan(&machine(16, 2, [8, 8, 8]), "").to_string(),
        "16 shards on CPUs 2-15,18-19; the sequencer has a dedicated thread on CPU 0; the apply stage has a dedicated thread on CPU 1; \
         the tree is on NUMA node 0"
    );
    assert_eq!(
        cpu_ranges(&pinned(&plan(&hybrid(), ""))),
        "4,6,8,10,12,14,16-25,0,2"
    );
}

#[test]
fn the_socket_with_interrupts_is_preferred_and_its_interrupted_core_is_avoided() {
    let machine = changed(two_xeons(), 32..=32, |cpu| cpu.interrupts = 100_000);
    assert_eq!(cpu_ranges(&pinned(&plan(&machine, ""))), "35-50,33-34");
}

#[test]
fn the_only_server_of_a_host_runs_beside_the_devices() {
    let member = |id| {
        format!(
            "[[ensemble.servers]]\nid = {id}\nhost = \"127.0.0.1\"\npeer_port = 200{id}\nelection_port = 300{id}\n"
        )
    };
    for device_cpu in [0, 32] {
        let machine = changed(two_xeons(), device_cpu..=device_cpu, |cpu| {
            cpu.interrupts = 100_000
        });
        for id in 1..=3 {
            let mut config = load(&format!(
                "server.id = {id}\n{}",
                [1, 2, 3].map(member).concat()
            ));
            for server in config
                .ensemble
                .iter_mut()
                .flat_map(|ensemble| &mut ensemble.servers)
            {
                server.host = format!("zk{}", server.id);
            }
            assert_eq!(
                ThreadPlacement::plan(&machine, &config).tree_node,
                Some(device_cpu / 32),
                "server {id}"
            );
        }
        assert_eq!(
            plan(&machine, "server.id = 1").tree_node,
            Some(device_cpu / 32)
        );
    }
}

#[test]
fn the_serial_threads_avoid_a_node_without_memory() {
    for machine in [two_xeons(), machine(16, 1, [8, 8, 8])] {
        let machine = changed(machine, 0..=127, |cpu| cpu.has_memory = cpu.node == 1);
        for toml in ["", "server.id = 1", "server.id = 2"] {
            assert_eq!(plan(&machine, toml).tree_node, Some(1), "{toml}");
        }
        let listed = plan(&machine, "threads.pinning = \"0-7\"");
        assert!(
            listed.tree_node.is_none()
                && listed.check(true).unwrap()[0].contains("node 0, which has no memory")
        );
    }
}

#[test]
fn servers_on_one_machine_share_no_core() {
    let member = |(id, host)| {
        format!(
            "[[ensemble.servers]]\nid = {id}\nhost = \"{host}\"\npeer_port = 200{id}\nelection_port = 300{id}\n"
        )
    };
    let ensemble: &str = &[(1, "127.0.0.1"), (4, "127.0.0.2"), (7, "localhost")]
        .map(member)
        .concat();
    for (machine, ids, members) in [
        (two_xeons(), &[1, 2][..], ""),
        (two_xeons(), &[1, 4, 7], ensemble),
        (flat(32, 1), &[1, 4, 7], ensemble),
    ] {
        let mut taken = BTreeSet::new();
        for id in ids {
            let placement = plan(&machine, &format!("server.id = {id}\n{members}"));
            assert_sound("shared", &machine, &placement);
            assert!(
                pinned(&placement)
                    .iter()
                    .all(|cpu| taken.insert(machine.cpu(*cpu).unwrap().core)),
                "{placement}"
            );
        }
    }
    assert_eq!(
        pinned(&plan(&flat(16, 2), &format!("server.id = 1\n{ensemble}"))),
        [0; 0]
    );
}

#[test]
fn the_interrupts_of_one_server_do_not_attract_the_next() {
    let first = pinned(&plan(&two_xeons(), "server.id = 1"));
    let later = changed(two_xeons(), first[0]..=first[0], |cpu| {
        cpu.interrupts = 100_000
    });
    let second = plan(&later, "server.id = 2");
    assert!(
        pinned(&second).iter().all(|cpu| !first.contains(cpu)),
        "{second}"
    );
}

#[test]
fn unpinned_threads_avoid_isolated_cpus_even_if_the_affinity_has_them() {
    let container = changed(flat(32, 1), 2..=17, |cpu| cpu.is_isolated = true);
    for toml in ["threads.pinning = \"2-17\"", "threads.pinning = \"none\""] {
        assert_eq!(cpu_ranges(&plan(&container, toml).background), "0-1,18-31");
    }
}

#[test]
fn auto_pins_only_where_the_cpus_are_the_servers_own() {
    let quota = Machine {
        quota: Some(4),
        ..two_xeons()
    };
    for (machine, shards) in [
        (flat(2, 1), 2),
        (flat(4, 2), 6),
        (quota, 3),
        (isolating(flat(18, 1), 2..=17), 2),
    ] {
        let placement = plan(&machine, "");
        assert_eq!(
            (pinned(&placement), placement.shards, placement.tree_node),
            (vec![], shards, None)
        );
        assert!(
            placement.to_string().contains("pinning is off because"),
            "{placement}"
        );
    }
    assert_eq!(
        pinned(&plan(&in_cpuset(two_xeons(), &[4, 5, 6, 7]), "")),
        [5, 6, 7, 4]
    );
    let started_on_isolated = in_cpuset(isolating(flat(8, 1), 6..=7), &[6, 7]);
    assert_eq!(pinned(&plan(&started_on_isolated, "")), [6, 7]);
}

#[test]
fn stages_get_their_own_threads_as_cores_are_added() {
    let threads = |cores, threads_per_core, toml| {
        let placement = plan(&flat(cores, threads_per_core), toml);
        (
            placement.shards,
            placement.dedicated(),
            placement.apply.is_some(),
        )
    };
    let by_default = [1, 3, 4, 7, 8, 19].map(|cores| threads(cores, 1, ""));
    assert_eq!(
        by_default,
        [
            (1, false, false),
            (3, false, false),
            (3, true, false),
            (6, true, false),
            (5, true, true),
            (16, true, true)
        ]
    );
    assert_eq!(threads(8, 2, ""), (11, true, true));
    let set = [
        "threads.shards = 2",
        "threads.shards = 5",
        "threads.shards = 7",
        "threads.shards = 8",
    ]
    .map(|toml| threads(8, 1, toml));
    assert_eq!(
        set,
        [
            (2, false, false),
            (5, true, true),
            (7, true, false),
            (8, false, false)
        ]
    );
    assert_eq!(
        threads(2, 1, "client.frame_bytes_max = 60000000"),
        (1, true, false)
    );
    assert_eq!(
        threads(
            2,
            1,
            "client.frame_bytes_max = 60000000\nthreads.pinning = \"0-1\""
        ),
        (1, true, false)
    );
    assert_eq!(
        threads(
            2,
            1,
            "client.frame_bytes_max = 60000000\nthreads.pinning = \"0-1\"\nthreads.shards = 2"
        ),
        (2, false, false)
    );
}

#[test]
fn settings_that_cost_a_large_machine_its_serial_threads_are_reported() {
    let warnings = |cores, toml| plan(&flat(cores, 1), toml).check(true).unwrap().join("\n");
    for (toml, shards) in [
        ("threads.shards = 16", 13),
        ("threads.shards = 15", 13),
        ("threads.shards = 2", 13),
        ("threads.shards = 16\nthreads.pinning = \"none\"", 14),
    ] {
        let remedy = format!("unset threads.shards to run both beside {shards} shards");
        assert!(warnings(16, toml).ends_with(&remedy), "{toml}");
    }
    assert!(warnings(16, "threads.pipeline = \"shared\"").contains("unset threads.pipeline"));
    assert_eq!(
        [
            warnings(16, "threads.shards = 14"),
            warnings(4, "threads.shards = 4")
        ],
        ["", ""]
    );
}

#[test]
fn a_share_of_a_machine_is_planned_like_a_quota() {
    let share = plan(&two_xeons().with_share(16), "");
    assert_eq!(
        (
            share.shards,
            share.dedicated(),
            share.apply,
            share.check(true)
        ),
        (14, true, Some(None), Ok(Vec::new()))
    );
    assert_eq!(
        pinned(&plan(
            &in_cpuset(two_xeons(), &[4, 5, 6, 7]).with_share(4),
            ""
        )),
        [5, 6, 7, 4]
    );
}

#[test]
fn a_list_is_divided_like_a_machine_of_that_size() {
    let isolated = isolating(flat(32, 1), 2..=17);
    for toml in [
        "threads.pinning = \"2-17\"",
        "threads.pinning = \"2-17\"\ntuning.apply = \"dedicated\"",
    ] {
        let placement = plan(&isolated, toml);
        assert_sound("isolcpus", &isolated, &placement);
        assert_eq!(
            (
                cpu_ranges(&pinned(&placement)),
                cpu_ranges(&placement.background)
            ),
            ("4-17,2-3".into(), "0-1,18-31".into())
        );
    }
    assert_eq!(plan(&two_xeons(), "threads.pinning = \"2-63\"").shards, 16);
    let epyc = machine(32, 2, [8, 8, 32]);
    assert_sound(
        "a list that starts at the end of a cache",
        &epyc,
        &plan(&epyc, "threads.pinning = \"7-20\""),
    );
}

#[test]
fn a_list_with_one_cpu_per_thread_keeps_its_order() {
    let placement = plan(
        &flat(8, 1),
        "threads.pinning = \"5,1,2,7\"\nthreads.shards = 3",
    );
    assert_eq!(
        (pinned(&placement), placement.dedicated()),
        (vec![5, 1, 2, 7], true)
    );
}

#[test]
fn a_setting_that_cannot_be_honoured_is_reported() {
    let error = (false, false);
    let strict_error = (true, false);
    let warning = (true, true);
    let staged = "threads.pipeline = \"dedicated\"\ntuning.apply = \"dedicated\"\n";
    let cases = [
        (
            flat(8, 1),
            "threads.pinning = \"2-17\"".to_string(),
            error,
            "lists CPUs 8-17, but this machine has only CPUs 0-7",
        ),
        (
            flat(8, 1),
            "threads.pinning = \"20-21\"".into(),
            error,
            "this machine has only",
        ),
        (
            in_cpuset(flat(8, 1), &[0, 1]),
            "threads.pinning = \"1-2\"".into(),
            error,
            "lists CPU 2, but the cgroup's cpuset has only",
        ),
        (
            flat(8, 1),
            "threads.pinning = \"2-17\"\nthreads.shards = 2".into(),
            strict_error,
            "this machine has only",
        ),
        (
            flat(8, 1),
            format!("{staged}threads.pinning = \"0-3\"\nthreads.shards = 3"),
            strict_error,
            "the apply stage is not pinned",
        ),
        (
            flat(8, 1),
            "threads.shards = 9".into(),
            warning,
            "no thread is pinned",
        ),
        (
            flat(8, 2),
            "threads.shards = 14".into(),
            warning,
            "on CPUs 8-9 shares a physical core",
        ),
        (
            two_xeons(),
            format!("{staged}threads.pinning = \"30-32\"\nthreads.shards = 1"),
            warning,
            "not on one L3 cache",
        ),
        (
            isolating(flat(18, 1), 2..=17),
            String::new(),
            warning,
            "isolated CPUs 2-17",
        ),
        (
            Machine {
                quota: Some(2),
                ..flat(8, 1)
            },
            "threads.pinning = \"0-7\"".into(),
            warning,
            "CPU quota of 2",
        ),
        (
            changed(flat(8, 1), 4..=7, |cpu| cpu.access = CpuAccess::OnRequest),
            "threads.pinning = \"3-4\"".into(),
            warning,
            "overrides",
        ),
    ];
    for (machine, toml, passes, text) in cases {
        let placement = plan(&machine, &toml);
        assert_eq!(
            (
                placement.check(false).is_ok(),
                placement.check(true).is_ok()
            ),
            passes,
            "{toml}"
        );
        let message = placement
            .check(false)
            .map_or_else(|error| error, |warnings| warnings.join("\n"));
        assert!(message.contains(text), "{toml}: {message}");
    }
}

#[test]
fn every_combination_of_settings_pins_each_cpu_at_most_once() {
    let choices = [
        PipelinePlacement::Auto,
        PipelinePlacement::Shared,
        PipelinePlacement::Dedicated,
    ];
    let pinnings = [
        Pinning::Auto,
        Pinning::Cpus(vec![0]),
        Pinning::Cpus(vec![0, 1]),
        Pinning::Cpus((0..12).collect()),
    ];
    let mut config = Settings::default();
    for machine in [
        flat(1, 1),
        flat(1, 2),
        in_cpuset(flat(8, 2), &[0, 8]),
        in_cpuset(hybrid(), &[20, 21]),
        flat(8, 2),
        hybrid(),
    ] {
        for (pipeline, apply) in choices
            .iter()
            .flat_map(|pipeline| choices.map(|apply| (*pipeline, apply)))
        {
            for (pinning, shards) in pinnings.iter().flat_map(|pinning| {
                [None, Some(1), Some(11), Some(64)].map(|shards| (pinning, shards))
            }) {
                config.threads.pipeline = pipeline;
                config.tuning.apply = apply;
                config.threads.pinning = pinning.clone();
                config.threads.shards = shards;
                let placement = ThreadPlacement::plan(&machine, &config);
                let cpus = pinned(&placement);
                assert_eq!(
                    cpus.iter().collect::<BTreeSet<_>>().len(),
                    cpus.len(),
                    "{placement}"
                );
                assert!(
                    shards.is_none_or(|shards| shards == placement.shards),
                    "{placement}"
                );
                assert!(
                    pipeline == PipelinePlacement::Auto
                        || placement.dedicated() == (pipeline == PipelinePlacement::Dedicated)
                );
                let is_complete =
                    cpus.len() == placement.cores.len() + placement.apply.iter().len();
                assert!(
                    is_complete
                        || placement.unpinned_reason.is_some()
                        || placement.check(true).is_err(),
                    "{placement}"
                );
            }
        }
    }
}

#[test]
fn snapshots_have_a_cpu_without_a_pinned_thread_from_eight_cores() {
    for cores in 8..=40 {
        for threads_per_core in [1, 2] {
            let machine = flat(cores, threads_per_core);
            let placement = plan(&machine, "");
            assert_sound("spare", &machine, &placement);

            let spare = placement.spare_cpus();
            let is_pinned = |cpu| pinned(&placement).contains(cpu);
            assert!(!spare.is_empty(), "{placement}");
            assert!(!spare.iter().any(is_pinned), "{placement}");
            assert!(placement.shards == 16 || spare.len() == 1, "{placement}");
        }
    }
}

#[test]
fn a_spare_cpu_costs_no_shard_that_the_operator_asks_for_or_a_small_machine_needs() {
    for (machine, toml, shards, spare) in [
        (flat(8, 1), "threads.shards = 6", 6, ""),
        (flat(8, 1), "threads.pinning = \"none\"", 6, ""),
        (flat(10, 1), "threads.pinning = \"2-9\"", 6, "0-1"),
        (in_cpuset(flat(8, 1), &[4, 5, 6, 7]), "", 3, ""),
    ] {
        let placement = plan(&machine, toml);
        assert_eq!(placement.shards, shards, "{toml}");
        assert_eq!(cpu_ranges(placement.spare_cpus()), spare, "{toml}");
    }
}

#[test]
fn log_workers_avoid_the_serial_cores() {
    assert_eq!(
        cpu_ranges(&plan(&flat(8, 2), "").log_worker_cpus()),
        "2-7,10-15"
    );
    assert_eq!(plan(&flat(7, 1), "").log_worker_cpus(), [0; 0]);
    assert_eq!(
        plan(&flat(2, 1), "tuning.apply = \"dedicated\"").log_worker_cpus(),
        [0, 1]
    );
}
