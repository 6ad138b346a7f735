//! `falconer doctor`: checks whether a machine is suitable for a server. Inspects the kernel,
//! resource limits, clock source, CPU, memory settings and data disk, and measures the latency of
//! durable writes. Each finding has a remedy if it needs one.
//!
//! Changes no system setting. The only file it writes is a temporary one, which it removes.

use crate::Exit;
use crate::output::print;
use crate::terminal::LineWidth;
use clap::Args;
use falconer_config::Settings;
use falconer_config::placement::ThreadPlacement;
use falconer_host::disk::durable_writes;
use falconer_host::machine::Machine;
use falconer_host::mounts::mount_of;
use falconer_host::names::kernel_release;
use falconer_host::table::aligned;
use falconer_runtime::probe;
use falconer_runtime::resources::{ResourcePlan, SystemLimits};
use falconer_runtime::{EPOLL_COST, locked_memory};
use hdrhistogram::Histogram;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A lower open file limit restricts the number of clients.
const OPEN_FILES_WANTED: u64 = 10_000;
/// Thresholds for the p99 latency of durable writes: advice above `SLOW`, bad above `VERY_SLOW`.
/// `status` and the alert rules report a slow disk from the same latency. An ensemble still works
/// on a disk that is ten times slower.
const SLOW: Duration = Duration::from_millis(5);
const VERY_SLOW: Duration = Duration::from_millis(50);

/// Thresholds for the slowest write. A single pause is too rare to move the p99.
const PAUSE: Duration = Duration::from_millis(250);
const LONG_PAUSE: Duration = Duration::from_secs(2);

/// Arguments of `falconer doctor`.
#[derive(Args, Debug)]
pub struct Doctor {
    /// An existing directory on the disk that will hold the log.
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub data_dir: PathBuf,
    /// Duration of the write latency test; 0 skips it.
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = clap::value_parser!(u64).range(..=600))]
    pub seconds: u64,
    /// Print one JSON object per finding.
    #[arg(long)]
    pub json: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum DoctorVerdict {
    Good,
    /// The server works, but not at its best.
    Advice,
    /// The server will not start, or will be unreliable or too slow for production.
    Bad,
}

/// The result of one check.
#[derive(Debug)]
struct DoctorFinding {
    verdict: DoctorVerdict,
    text: String,
}

fn good(text: impl Into<String>) -> DoctorFinding {
    DoctorFinding {
        verdict: DoctorVerdict::Good,
        text: text.into(),
    }
}

fn advice(text: impl Into<String>) -> DoctorFinding {
    DoctorFinding {
        verdict: DoctorVerdict::Advice,
        text: text.into(),
    }
}

fn bad(text: impl Into<String>) -> DoctorFinding {
    DoctorFinding {
        verdict: DoctorVerdict::Bad,
        text: text.into(),
    }
}

/// Prints the findings to standard output. Exits with 1 if any finding is bad, otherwise with 0.
pub(crate) fn run(doctor: &Doctor) -> Exit {
    let width = LineWidth::of_stdout();
    let mut worst = DoctorVerdict::Good;
    for finding in check_machine(&doctor.data_dir)
        .into_iter()
        .chain(check_disk(
            &doctor.data_dir,
            Duration::from_secs(doctor.seconds),
        ))
    {
        let DoctorFinding { verdict, text } = finding;
        let (mark, name) = match verdict {
            DoctorVerdict::Good => ("ok     ", "ok"),
            DoctorVerdict::Advice => ("advice ", "advice"),
            DoctorVerdict::Bad => ("BAD    ", "bad"),
        };
        worst = worst.max(verdict);
        let json = || serde_json::json!({ "verdict": name, "text": text }).to_string();
        print(
            if doctor.json {
                json() + "\n"
            } else {
                format!("{mark}{}\n", width.wrap(&text, mark.len()))
            },
            Exit::Clean,
        );
    }
    if worst == DoctorVerdict::Bad {
        Exit::Failed
    } else {
        Exit::Clean
    }
}

/// Returns the trimmed contents of a `/proc` or `/sys` file, or `None` if it cannot be read.
fn kernel_file(path: &str) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.trim().to_string())
}

fn check_machine(data_dir: &Path) -> Vec<DoctorFinding> {
    let machine = Machine::detect();
    let mut defaults = Settings::default();
    defaults.data.dir = data_dir.into();
    defaults.data.log_dir = data_dir.into();
    let placements = ThreadPlacement::plan(&machine, &defaults);
    let cores = placements.cores().len();
    let release = kernel_release();
    let mut found = vec![match probe(cores) {
        Ok(()) => good(format!(
            "Linux {release}: io_uring supports everything the server needs on {cores} cores"
        )),
        Err(error) => advice(format!(
            "the server will run on epoll, which {EPOLL_COST}: {error}"
        )),
    }];
    found.extend([
        good(format!("processors: {machine}")),
        good(format!("threads by default: {placements}")),
    ]);
    found.extend(
        aligned(&placements.table(&machine))
            .into_iter()
            .map(|row| good(format!("  {row}"))),
    );
    found.extend(
        placements
            .check(false)
            .unwrap_or_else(|error| vec![error])
            .into_iter()
            .map(advice),
    );
    found.push(match locked_memory().soft {
        u64::MAX => good("locked memory: no limit"),
        soft => good(format!("locked memory: {} MiB", soft >> 20)),
    });
    let system = SystemLimits::detect(&defaults);
    found.push(check_open_files(system.descriptors));
    found.extend(
        ResourcePlan::divide(system, &defaults, &placements).map_or_else(
            |error| vec![bad(error.to_string())],
            |plan| check_plan(&plan),
        ),
    );
    let clock = kernel_file("/sys/devices/system/clocksource/clocksource0/current_clocksource");
    found.extend(clock.map(|clock| check_clock(&clock)));
    let governor = kernel_file("/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor");
    found.extend(governor.map(|governor| check_governor(&governor)));
    let pages = kernel_file("/sys/kernel/mm/transparent_hugepage/enabled");
    found.extend(pages.map(|pages| check_huge_pages(&pages)));
    let backlog = kernel_file("/proc/sys/net/core/somaxconn").and_then(|text| text.parse().ok());
    found.extend(backlog.map(check_backlog));
    let swappiness = kernel_file("/proc/sys/vm/swappiness").and_then(|text| text.parse().ok());
    let swap = kernel_file("/proc/swaps").is_some_and(|text| text.lines().count() > 1);
    found.extend(swappiness.filter(|_| swap).map(check_swap));
    found
}

/// Describes how a server with the default settings divides its resources.
fn check_plan(plan: &ResourcePlan) -> Vec<DoctorFinding> {
    let ResourcePlan {
        system,
        connections,
        sessions,
        own_descriptors,
        ..
    } = plan;
    let mut found = vec![if plan.is_overcommitted() {
        advice(format!(
            "memory: {plan}: this exceeds the available memory; add memory, or lower threads.shards"
        ))
    } else {
        good(format!("memory: {plan}"))
    }];
    if plan.memory_bytes < system.memory_bytes {
        found.push(advice(format!(
            "address space: limited, which leaves {} MiB unused: raise `ulimit -v` and `ulimit -d`",
            (system.memory_bytes - plan.memory_bytes) >> 20
        )));
    }
    found.push(good(format!(
        "clients: at most {connections} connections and {sessions} sessions; the server keeps \
         {own_descriptors} descriptors for itself"
    )));
    if system.disk_bytes > 0 {
        let total = system.disk_bytes >> 20;
        let reserve = plan.disk_reserve_bytes >> 20;
        found.push(good(format!(
            "disk space: {total} MiB, of which {reserve} are reserved for sessions and deletes \
             when it is full"
        )));
    }
    found
}

fn check_open_files(hard: u64) -> DoctorFinding {
    match hard {
        u64::MAX => good("open files: no limit"),
        hard if hard >= OPEN_FILES_WANTED => good(format!("open files: {hard}")),
        hard => advice(format!(
            "open files: {hard}; each client needs one: raise `ulimit -Hn`, or LimitNOFILE= in the \
             systemd unit"
        )),
    }
}

fn check_clock(clock: &str) -> DoctorFinding {
    match clock {
        "tsc" | "kvm-clock" | "hyperv_clocksource_tsc_page" | "arch_sys_counter" => {
            good(format!("clock source: {clock}"))
        }
        slow => advice(format!(
            "clock source: {slow} needs a system call for each clock read: boot with \
             clocksource=tsc if the TSC is stable"
        )),
    }
}

fn check_governor(governor: &str) -> DoctorFinding {
    match governor {
        "performance" => good("processor governor: performance"),
        other => advice(format!(
            "processor governor: {other} adds latency at low load: run `cpupower frequency-set -g \
             performance`"
        )),
    }
}

/// By default, the server disables huge pages for itself except while it loads a large snapshot, so
/// `always` cannot stall it.
fn check_huge_pages(text: &str) -> DoctorFinding {
    match text.split(['[', ']']).nth(1).unwrap_or(text) {
        "never" => {
            good("huge pages: never; with `madvise`, a snapshot of 256 MiB or more loads faster")
        }
        mode => good(format!(
            "huge pages: {mode}; the server uses them to load a large snapshot, and with tuning.huge_pages"
        )),
    }
}

fn check_backlog(somaxconn: u64) -> DoctorFinding {
    match somaxconn {
        small if small < 1024 => advice(format!(
            "accept queue: net.core.somaxconn = {small} caps client.backlog: raise it to 4096"
        )),
        enough => good(format!("accept queue: net.core.somaxconn = {enough}")),
    }
}

fn check_swap(swappiness: u64) -> DoctorFinding {
    match swappiness {
        high if high > 10 => advice(format!(
            "swap is on and vm.swappiness = {high}: reads of swapped-out nodes are slow: set it to 1"
        )),
        low => good(format!("swap is on, vm.swappiness = {low}")),
    }
}

/// Checks the file system, write cache and durable write latency of the disk that holds `dir`.
fn check_disk(dir: &Path, length: Duration) -> Vec<DoctorFinding> {
    let metadata = match fs::metadata(dir) {
        Ok(metadata) if metadata.is_dir() => metadata,
        Ok(_) => return vec![bad(format!("{}: not a directory", dir.display()))],
        Err(error) => return vec![bad(format!("{}: {error}", dir.display()))],
    };
    let mut found = Vec::new();
    if let Some(mount) = mount_of(dir) {
        found.push(check_file_system(&mount.fs_type));
        let options = mount.super_options.into_iter();
        let options: BTreeSet<String> = options
            .map(|(name, value)| value.map_or(name.clone(), |value| format!("{name}={value}")))
            .collect();
        found.extend(options.iter().filter_map(|text| check_mount_option(text)));
    }
    found.extend(write_cache(metadata.dev()));
    if length.is_zero() {
        return found;
    }
    match durable_writes(dir, length) {
        Ok((direct, latencies)) => {
            found.push(if direct {
good("O_DIRECT: supported")
} else {
advice("O_DIRECT: not supported by the file system: log writes go through the page cache, which is slower")
});
            found.push(check_write_latency(&latencies));
        }
        Err(error) => found.push(bad(format!(
            "{}: cannot write a test file: {error}",
            dir.display()
        ))),
    }
    found
}

fn check_file_system(kind: &str) -> DoctorFinding {
    // A FUSE file system is listed as `fuse.NAME`.
    let problem = match kind.split('.').next().unwrap_or(kind) {
        "ext4" | "xfs" => return good(format!("file system: {kind}")),
        "tmpfs" | "ramfs" => "is in memory: all data is lost on reboot",
        "nfs" | "nfs4" | "cifs" | "smb3" | "ceph" | "fuse" | "fuseblk" | "9p" | "virtiofs" => {
            "may not guarantee locking and durability: use a local disk"
        }
        "btrfs" | "zfs" | "bcachefs" => {
            "is copy-on-write, so every log write allocates space: use ext4"
        }
        "overlay" => "is usually deleted with its container: mount a volume",
        _ => "is not tested: use ext4",
    };
    advice(format!("file system: {kind} {problem}"))
}

fn check_mount_option(option: &str) -> Option<DoctorFinding> {
    let text = |problem| format!("mount option: {option}: {problem}; remove the option");
    Some(match option {
        "nobarrier" | "barrier=0" => bad(text("a power failure can lose acknowledged writes")),
        "data=journal" => advice(text("it disables O_DIRECT, and writes the log twice")),
        "discard" => advice(text("it can delay log writes, unlike a weekly `fstrim`")),
        _ => return None,
    })
}

/// Reports whether the disk declares a volatile write cache.
fn write_cache(device: u64) -> Option<DoctorFinding> {
    let major = libc::major(device);
    let minor = libc::minor(device);
    let base = format!("/sys/dev/block/{major}:{minor}");
    // For a partition, the queue settings belong to the parent disk.
    let text = kernel_file(&format!("{base}/queue/write_cache"))
        .or_else(|| kernel_file(&format!("{base}/../queue/write_cache")))?;
    Some(match text.as_str() {
        "write through" => good("write cache: write through: completed writes are durable"),
        other => good(format!(
            "write cache: {other}: every durable write flushes it"
        )),
    })
}

fn check_write_latency(latencies: &Histogram<u64>) -> DoctorFinding {
    let at = |quantile| Duration::from_nanos(latencies.value_at_quantile(quantile));
    let p50 = at(0.5);
    let p99 = at(0.99);
    let max = Duration::from_nanos(latencies.max());
    let text = format!(
        "durable 4 KiB writes, one at a time: {} writes, p50 {p50:.1?}, p99 {p99:.1?}, max \
         {max:.1?}",
        latencies.len()
    );
    match p99 {
        p99 if p99 > VERY_SLOW => bad(format!(
            "{text}: too slow for production, because each client write waits this long; use a \
             faster disk, or check for other writers"
        )),
        _ if max > PAUSE => {
            let verdict = if max > LONG_PAUSE { bad } else { advice };
            verdict(format!(
                "{text}: the disk paused, and client writes wait for such a pause; check `dmesg`, \
                 other writers, and whether the volume is throttled"
            ))
        }
        p99 if p99 > SLOW => advice(format!(
            "{text}: each client write waits this long; a disk with power-loss protection takes \
             about 50 us"
        )),
        _ => good(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn harmful_settings_are_reported_with_a_remedy() {
        assert_eq!(check_open_files(1024).verdict, DoctorVerdict::Advice);
        assert_eq!(check_open_files(u64::MAX).verdict, DoctorVerdict::Good);
        assert_eq!(
            (check_clock("tsc").verdict, check_clock("hpet").verdict),
            (DoctorVerdict::Good, DoctorVerdict::Advice)
        );
        assert_eq!(
            (
                check_governor("performance").verdict,
                check_governor("powersave").verdict
            ),
            (DoctorVerdict::Good, DoctorVerdict::Advice)
        );
        assert_eq!(
            check_huge_pages("[always] madvise never").verdict,
            DoctorVerdict::Good
        );
        assert_eq!(
            (check_backlog(128).verdict, check_backlog(4096).verdict),
            (DoctorVerdict::Advice, DoctorVerdict::Good)
        );
        assert_eq!(
            (check_swap(60).verdict, check_swap(1).verdict),
            (DoctorVerdict::Advice, DoctorVerdict::Good)
        );
        assert_eq!(
            check_mount_option("nobarrier").unwrap().verdict,
            DoctorVerdict::Bad
        );
        for kind in ["tmpfs", "btrfs", "zfs", "fuse.sshfs", "overlay", "vfat"] {
            assert_eq!(check_file_system(kind).verdict, DoctorVerdict::Advice);
        }
        let options = ["data=journal", "discard", "nodiscard", "data=ordered"];
        assert_eq!(
            options.map(|option| check_mount_option(option).is_some()),
            [true, true, false, false]
        );
    }

    #[test]
    fn one_long_pause_among_fast_writes_is_bad() {
        let mut latencies = Histogram::new(3).unwrap();
        latencies.record_n(100_000, 10_000).unwrap();
        latencies.record(5_000_000_000).unwrap();
        assert_eq!(check_write_latency(&latencies).verdict, DoctorVerdict::Bad);
    }

    #[test]
    fn slow_disks_are_reported() {
        let all = |ms: u64| {
            let mut latencies = Histogram::new(3).unwrap();
            latencies.record_n(ms * 1_000_000, 100).unwrap();
            check_write_latency(&latencies).verdict
        };
        assert_eq!(
            [all(1), all(10), all(100)],
            [
                DoctorVerdict::Good,
                DoctorVerdict::Advice,
                DoctorVerdict::Bad
            ]
        );
    }

    #[test]
    fn the_disk_check_cleans_up_and_fails_for_a_missing_directory() {
        let dir = tempfile::tempdir().unwrap();
        let found = check_disk(dir.path(), Duration::from_millis(20));
        assert!(
            found
                .iter()
                .any(|finding| finding.text.contains("durable 4 KiB writes")),
            "{found:?}"
        );
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        assert_eq!(
            check_disk(&dir.path().join("missing"), Duration::ZERO)[0].verdict,
            DoctorVerdict::Bad
        );
    }
}
