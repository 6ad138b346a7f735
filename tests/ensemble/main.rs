//! Fault tests with real server processes and clients: kills, pauses, partitions, power loss and
//! disk faults under write load. tests/ensemble/README.md lists them. They mostly wait, so a few
//! run at once. A test that the machine cannot run is reported as ignored, with the reason.

#[path = "../process/mod.rs"]
mod process;

mod campaign;
mod checker_tests;
mod command;
mod corruption;
mod crashes;
mod disk_campaign;
mod disks;
mod history;
mod jepsen;
mod load;
mod namespaces;
mod partitions;
mod volumes;

use libtest_mimic::{Arguments, Trial};
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};

/// A test keeps less than half a core busy.
const THREADS: usize = 3;

/// Runs a test on the calling thread, with two worker threads for its sessions.
fn run(test: impl AsyncFnOnce()) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(test());
}

fn trial(name: &str, test: impl AsyncFnOnce() + Send + 'static) -> Trial {
    Trial::test(name, move || {
        run(test);
        Ok(())
    })
}

/// Wraps a test that is ignored if `missing` names an absent prerequisite.
fn trial_if(
    missing: Option<String>,
    name: &str,
    test: impl AsyncFnOnce() + Send + 'static,
) -> Trial {
    match missing {
        None => trial(name, test),
        Some(why) => trial(name, test)
            .with_kind(format!("skipped: {why}"))
            .with_ignored_flag(true),
    }
}

/// Wraps a test that mounts file systems or creates namespaces. Only one of these runs at a time,
/// because a process in a new namespace would keep the volumes of another test mounted.
fn mounting_trial(name: &str, test: impl AsyncFnOnce() + Send + 'static) -> Trial {
    static TURN: Mutex<()> = Mutex::new(());
    Trial::test(name, move || {
        let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        run(test);
        Ok(())
    })
}

/// Wraps a test that needs root. With `FALCONER_ROOT_TESTS=required`, a missing prerequisite is a
/// failure.
fn root_trial(
    missing: Option<String>,
    name: &str,
    test: impl AsyncFnOnce() + Send + 'static,
) -> Trial {
    match missing {
        None => mounting_trial(name, test),
        Some(why)
            if std::env::var_os("FALCONER_ROOT_TESTS").is_some_and(|value| value != "optional") =>
        {
            Trial::test(name, move || {
                Err(format!("{why}; run as root, or set FALCONER_ROOT_TESTS=optional").into())
            })
        }
        missing => trial_if(missing, name, test),
    }
}

/// Wraps a test that writes gigabytes to tmpfs, and therefore runs only on request.
fn full_disk_trial(name: &str, test: impl AsyncFnOnce() + Send + 'static) -> Trial {
    if std::env::var_os("FALCONER_FULL_DISKS").is_some() {
        root_trial(volumes::missing_tmpfs(), name, test)
    } else {
        trial_if(Some("set FALCONER_FULL_DISKS".into()), name, test)
    }
}

fn trials_without_mounts() -> Vec<Trial> {
    vec![
        trial(
            "forged_histories_are_detected",
            checker_tests::forged_histories_are_detected,
        ),
        trial(
            "lost_data_is_detected",
            checker_tests::lost_data_is_detected,
        ),
        trial_if(jepsen::missing(), "bad_histories", jepsen::bad_histories),
        trial(
            "one_command_starts_and_stops_an_ensemble",
            command::one_command,
        ),
        trial("no_server_outlives_the_command", command::no_orphans),
        trial("kill_9_of_the_leader", crashes::kill_9_of_the_leader),
        trial("kill_9_of_a_follower", crashes::kill_9_of_a_follower),
        trial("kill_9_of_all", crashes::kill_9_of_all),
        trial("pauses_of_the_leader", crashes::pauses_of_the_leader),
        trial("a_rolling_restart", crashes::a_rolling_restart),
        trial("a_full_restart", crashes::a_full_restart),
        trial_if(
            crashes::missing_other_build(),
            "an_upgrade_and_back",
            crashes::an_upgrade_and_back,
        ),
        trial(
            "observers_whose_source_dies",
            crashes::observers_whose_source_dies,
        ),
        trial("a_wiped_server", crashes::a_wiped_server),
        trial(
            "a_new_disk_with_the_longest_log",
            crashes::a_new_disk_with_the_longest_log,
        ),
        trial("every_disk_replaced", crashes::every_disk_replaced),
        trial("linearizable_reads", crashes::linearizable_reads),
        trial("an_isolated_leader", partitions::an_isolated_leader),
        trial("one_way_partitions", partitions::one_way_partitions),
        trial(
            "a_partition_between_two",
            partitions::a_partition_between_two,
        ),
        trial(
            "can_stop_without_a_link",
            partitions::can_stop_without_a_link,
        ),
        trial("resets_and_delays", partitions::resets_and_delays),
        trial(
            "corruption_on_one_server",
            corruption::corruption_on_one_server,
        ),
        trial(
            "different_entries_corrupt_on_all",
            corruption::different_entries_corrupt_on_all,
        ),
        trial(
            "same_entry_corrupt_on_all",
            corruption::same_entry_corrupt_on_all,
        ),
        trial("any_fault", campaign::any_fault),
    ]
}

fn trials_with_mounts() -> Vec<Trial> {
    vec![
        root_trial(
            namespaces::missing(),
            "lost_packets",
            partitions::lost_packets,
        ),
        root_trial(
            volumes::missing_power_loss(),
            "power_loss",
            disks::power_loss,
        ),
        full_disk_trial(
            "a_full_disk_under_a_follower",
            disks::a_full_disk_under_a_follower,
        ),
        full_disk_trial(
            "a_follower_left_behind_by_large_writes",
            disks::a_follower_left_behind_by_large_writes,
        ),
        root_trial(
            volumes::missing_tmpfs(),
            "a_full_disk_under_the_leader",
            disks::a_full_disk_under_the_leader,
        ),
        full_disk_trial("full_disks_under_all", disks::full_disks_under_all),
        full_disk_trial("full_disks_under_two", disks::full_disks_under_two),
        root_trial(
            volumes::missing_freeze(),
            "hanging_disks_under_leaders",
            disks::hanging_disks_under_leaders,
        ),
        root_trial(
            volumes::missing_power_loss(),
            "failing_disks_under_leaders",
            disks::failing_disks_under_leaders,
        ),
        mounting_trial("any_disk", disk_campaign::any_disk),
    ]
}

fn main() -> ExitCode {
    volumes::enter_private_namespace();

    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(THREADS);

    // If they were adjacent, the tests with mounts would occupy all threads while they take turns.
    let mut trials = trials_without_mounts();
    let with_mounts = trials_with_mounts();
    let step = trials.len() / with_mounts.len() + 1;
    for (index, trial) in with_mounts.into_iter().enumerate() {
        trials.insert(index * step, trial);
    }

    libtest_mimic::run(&arguments, trials).exit_code()
}
