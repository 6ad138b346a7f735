//! Measures this process's memory use and limit, and returns free memory to the system. A value
//! that the kernel does not report is 0.

use super::{allocator, spare_cpus, sys};
use falconer_core::shard::MemoryMeter;
use falconer_host::cgroup;
use falconer_host::memory::AvailableMemory;
use falconer_tree::{self as tree, PrefaultTask};
use procfs::FromRead;
use procfs::process::StatM;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{LazyLock, OnceLock, mpsc};
use std::time::Duration;
use std::{io, thread};

/// Shorter than the delay after which mimalloc purges on whichever thread next calls it.
const RELEASE_EVERY: Duration = Duration::from_millis(750);
/// The shards see their own growth at once, but that of other programs only in these measurements.
const MEASUREMENTS_PER_RELEASE: u32 = 3;

/// With up to this much memory, what a busy server frees within a second could exhaust it.
const EAGER_RELEASE_BYTES_MAX: u64 = 1 << 30;

/// A task that waits longer comes too late.
const PREFAULT_TASKS_MAX: usize = 2;

/// The cgroup's limit, if it is below the machine's memory.
static CGROUP_BYTES: LazyLock<Option<u64>> =
    LazyLock::new(|| cgroup::memory_limit().filter(|bytes| *bytes < machine_bytes()));

/// The socket buffers that count towards that limit, and their last measured size.
static SOCKETS: LazyLock<Option<cgroup::SocketMemory>> =
    LazyLock::new(|| CGROUP_BYTES.and_then(|_| cgroup::SocketMemory::find()));
static SOCKET_BUFFER_BYTES: AtomicU64 = AtomicU64::new(0);
/// Measures them whenever it is unparked.
static SOCKET_THREAD: OnceLock<thread::Thread> = OnceLock::new();

/// The memory thread's last measurements.
static CEILING_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);
static LAST_ANONYMOUS_BYTES: AtomicU64 = AtomicU64::new(0);

static KEEPS_HUGE_PAGES: AtomicBool = AtomicBool::new(false);

/// Starts the thread that measures the host and returns free memory to it. Without it a core would
/// do that work and delay its clients, and an idle server would never release memory.
pub(crate) fn release_regularly(memory_bytes_max: u64) -> io::Result<()> {
    allocator::configure();
    if total_bytes().min(memory_bytes_max) <= EAGER_RELEASE_BYTES_MAX {
        allocator::release_memory_eagerly();
    }

    if are_sockets_charged() {
        start_socket_thread()?;
    }

    let available = AvailableMemory::find();
    let release = move || {
        spare_cpus::enter();
        loop {
            for _ in 0..MEASUREMENTS_PER_RELEASE {
                measure_ceiling(&available);
                thread::sleep(RELEASE_EVERY / MEASUREMENTS_PER_RELEASE);
            }
            allocator::release_free_memory();
        }
    };
    thread::Builder::new()
        .name("memory".into())
        .spawn(release)
        .map(drop)
}

/// Starts the thread that reads the cgroup's statistics for the shards. That can take milliseconds,
/// and the memory thread may be busy for longer.
fn start_socket_thread() -> io::Result<()> {
    let measure = || {
        spare_cpus::enter();
        loop {
            thread::park();
            measure_socket_buffers();
        }
    };
    let handle = thread::Builder::new()
        .name("sockets".into())
        .spawn(measure)?;
    SOCKET_THREAD.get_or_init(|| handle.thread().clone());
    Ok(())
}

/// Allows transparent huge pages until [`stop_using_huge_pages`]. No client waits while a large
/// tree is loaded, and it fills them.
pub(crate) fn use_huge_pages() {
    tree::set_huge_pages(sys::allow_huge_pages());
}

/// Allows transparent huge pages for the rest of the process, if its `memory_bytes` are enough.
pub(crate) fn keep_using_huge_pages(memory_bytes: u64, shards: usize) {
    // An idle shard takes about 7 MiB more, and a busy one grows in steps that no limit foresees.
    const SHARD_BYTES: u64 = 64 << 20;
    let needed_bytes = EAGER_RELEASE_BYTES_MAX + shards as u64 * SHARD_BYTES;
    if memory_bytes < needed_bytes {
        let needed_mib = needed_bytes >> 20;
        return tracing::info!(needed_mib, "not using huge pages: too little memory");
    }

    KEEPS_HUGE_PAGES.store(true, Relaxed);
    allocator::keep_huge_pages_whole();
    use_huge_pages();
}

/// Memory that already has huge pages keeps them.
pub(crate) fn stop_using_huge_pages() {
    if KEEPS_HUGE_PAGES.load(Relaxed) {
        return;
    }
    tree::set_huge_pages(false);
    sys::use_small_pages();
}

/// Starts the thread that allocates pages ahead of growing trees, if it can run beside them.
pub(crate) fn start_prefaulting() -> io::Result<()> {
    if thread::available_parallelism().is_ok_and(|cpus| cpus.get() > 1) {
        let (sender, tasks) = mpsc::sync_channel::<PrefaultTask>(PREFAULT_TASKS_MAX);
        thread::Builder::new()
            .name("prefault".into())
            .spawn(move || {
                for task in tasks {
                    task.run();
                }
            })?;
        tree::set_prefaulter(Some(sender));
    }
    Ok(())
}

/// Ends that thread.
pub(crate) fn stop_prefaulting() {
    tree::set_prefaulter(None);
}

/// Returns the machine's memory, or the lowest cgroup limit of this process if that is less.
pub(crate) fn total_bytes() -> u64 {
    machine_bytes().min(cgroup::memory_limit().unwrap_or(u64::MAX))
}

fn machine_bytes() -> u64 {
    falconer_host::memory::machine_bytes().unwrap_or(0)
}

/// Returns how much more this process may map, if `ulimit -v` or `ulimit -d` limits that.
pub(crate) fn mappable_bytes() -> Option<u64> {
    let limits = [
        (sys::address_space(), statm_bytes(|pages| pages.size)),
        (sys::data_size(), statm_bytes(|pages| pages.data)),
    ];
    limits
        .into_iter()
        .filter(|(limit, _)| limit.soft != u64::MAX)
        .map(|(limit, mapped_bytes)| limit.soft.saturating_sub(mapped_bytes))
        .min()
}

/// Returns the resident set size of this process.
pub(crate) fn used_bytes() -> u64 {
    statm_bytes(|pages| pages.resident)
}

/// Returns the part of the resident set that the kernel cannot drop.
pub(crate) fn anonymous_bytes() -> u64 {
    statm_bytes(|pages| pages.resident.saturating_sub(pages.shared))
}

/// Returns the memory thread's last measurement of [`anonymous_bytes`]. Does not block.
pub(crate) fn last_anonymous_bytes() -> u64 {
    LAST_ANONYMOUS_BYTES.load(Relaxed)
}

/// See [`MemoryMeter::ceiling_bytes`].
pub(crate) fn ceiling_bytes() -> u64 {
    CEILING_BYTES.load(Relaxed)
}

pub(crate) fn are_sockets_charged() -> bool {
    SOCKETS.is_some()
}

/// Measures this process for the shards.
pub(crate) struct ProcessMeter;

impl MemoryMeter for ProcessMeter {
    fn used_bytes(&self) -> u64 {
        charged_bytes()
    }

    fn ceiling_bytes(&self) -> u64 {
        ceiling_bytes()
    }
}

/// Returns the memory for which the kernel would kill the process: anonymous memory, and the socket
/// buffers that count towards its cgroup's limit.
fn charged_bytes() -> u64 {
    let bytes = anonymous_bytes() + SOCKET_BUFFER_BYTES.load(Relaxed);

    // Far from the limit, the memory thread's last measurement is enough. Near it, the next call
    // gets a fresh one.
    if let Some(thread) = SOCKET_THREAD.get()
        && CGROUP_BYTES.is_some_and(|limit| bytes >= limit / 2)
    {
        thread.unpark();
    }
    bytes
}

fn measure_ceiling(available: &AvailableMemory) {
    // Measured on both sides, so that what this process allocates or frees meanwhile does not count
    // as another program's.
    let before_bytes = anonymous_bytes();
    let available_bytes = available.bytes();
    let own_bytes = before_bytes.max(anonymous_bytes());
    let socket_bytes = measure_socket_buffers();

    // Without a free descriptor the files cannot be read. The last measurement then stays.
    if let Some(available_bytes) = available_bytes.filter(|_| own_bytes > 0) {
        CEILING_BYTES.store(own_bytes + socket_bytes + available_bytes, Relaxed);
        LAST_ANONYMOUS_BYTES.store(own_bytes, Relaxed);
    }
}

fn measure_socket_buffers() -> u64 {
    let bytes = SOCKETS.as_ref().map_or(0, cgroup::SocketMemory::bytes);
    SOCKET_BUFFER_BYTES.store(bytes, Relaxed);
    bytes
}

/// Returns a figure of `statm` in bytes. The shards call this, and `status` is slower to read.
fn statm_bytes(pages: fn(StatM) -> u64) -> u64 {
    StatM::from_file("/proc/self/statm").map_or(0, pages) * procfs::page_size()
}
