//! Thin wrappers of system calls: eventfd, CPU affinity, resource limits, priorities, memory
//! release and signals to child processes.

pub(crate) use falconer_host::process::{
    allowed_cpus, background_cpus, confine_background_threads, cpu_set, stay_on,
};

use procfs::process::Process;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::process::Child;
use std::sync::OnceLock;
use std::time::Duration;

/// An eventfd through which threads without an I/O ring wake one that has a ring.
pub struct Waker(OwnedFd);

impl Waker {
    pub fn new() -> io::Result<Waker> {
        // SAFETY: a plain system call without pointers.
        let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor was just created and has no other owner.
        Ok(Waker(unsafe { OwnedFd::from_raw_fd(fd) }))
    }

    /// Wakes the ring, now or at its next wait.
    pub(crate) fn ring(&self) {
        let one = 1u64;
        // SAFETY: eight readable bytes; an eventfd takes exactly eight.
        let written = unsafe { libc::write(self.0.as_raw_fd(), (&raw const one).cast(), 8) };
        assert_eq!(
            written,
            8,
            "cannot write to the eventfd: {}",
            io::Error::last_os_error()
        );
    }

    /// Blocks a thread that has no ring until it is woken or `most` has elapsed.
    pub fn wait(&self, most: Duration) -> io::Result<()> {
        let most = Timespec {
            tv_sec: most.as_secs() as i64,
            tv_nsec: most.subsec_nanos().into(),
        };
        match poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&most)) {
            Ok(0) | Err(Errno::INTR) => return Ok(()),
            Err(error) => return Err(error.into()),
            Ok(_) => rustix::io::read(&self.0, &mut [0; 8])?,
        };
        Ok(())
    }

    /// Returns the eventfd.
    pub(crate) fn fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Runs `handler` when the process exits, unless it aborts or is killed.
pub(crate) fn at_exit(handler: extern "C" fn()) {
    // SAFETY: the handler is a function, which lives as long as the process.
    unsafe { libc::atexit(handler) };
}

/// Returns the bytes that the peer of a TCP socket has sent or acknowledged; 0 for other sockets.
pub(crate) fn bytes_exchanged(socket: &OwnedFd) -> u64 {
    let info = tcp_info(socket);
    info.tcpi_bytes_received + info.tcpi_bytes_acked
}

/// Returns the bytes that the peer of a TCP socket has acknowledged; 0 for other sockets.
pub(crate) fn bytes_acknowledged(socket: &OwnedFd) -> u64 {
    tcp_info(socket).tcpi_bytes_acked
}

/// Returns the bytes that wait in the send queue of a TCP socket; 0 for other sockets.
pub(crate) fn bytes_unsent(socket: &OwnedFd) -> u32 {
    tcp_info(socket).tcpi_notsent_bytes
}

/// Returns the shortest recent round trip of a TCP socket; 0 for other sockets.
pub(crate) fn shortest_round_trip(socket: &OwnedFd) -> Duration {
    Duration::from_micros(tcp_info(socket).tcpi_min_rtt.into())
}

/// Keeps the socket's receive buffer at its present size.
pub(crate) fn stop_receive_autotuning(socket: &OwnedFd) -> io::Result<()> {
    const SOCK_RCVBUF_LOCK: libc::c_int = 2;
    set_socket_option(socket, libc::SO_BUF_LOCK, SOCK_RCVBUF_LOCK)
}

/// Grows the receive buffer of a socket without autotuning until it holds a window of `bytes`, and
/// returns the buffer's size.
///
/// `SO_RCVBUF` stops at `net.core.rmem_max`, which is usually 208 KiB. For a low-water mark, the
/// kernel grows the buffer as far as autotuning could, and it stays that large.
pub(crate) fn grow_receive_window(socket: &OwnedFd, bytes: u64) -> io::Result<u64> {
    let bytes = bytes.try_into().unwrap_or(libc::c_int::MAX);
    set_socket_option(socket, libc::SO_BUF_LOCK, 0)?;
    let grown = set_socket_option(socket, libc::SO_RCVLOWAT, bytes)
        .and_then(|()| set_socket_option(socket, libc::SO_RCVLOWAT, 1));
    stop_receive_autotuning(socket)?;

    grown?;
    Ok(socket2::SockRef::from(socket).recv_buffer_size()? as u64)
}

/// Returns the receive buffer that a listener's connections start with. Fails before Linux 5.15,
/// where [`set_initial_receive_buffer`] would limit their windows for good.
pub(crate) fn initial_receive_buffer(listener: RawFd) -> io::Result<u64> {
    socket_option(listener, libc::SO_BUF_LOCK)?;
    Ok(socket_option(listener, libc::SO_RCVBUF)? as u64)
}

pub(crate) fn set_initial_receive_buffer(listener: RawFd, bytes: u64) -> io::Result<()> {
    // The kernel doubles the size for its overhead.
    set_socket_option(&listener, libc::SO_RCVBUF, (bytes / 2) as libc::c_int)?;
    // With a locked size, connections would agree on a window scale that allows no growth.
    set_socket_option(&listener, libc::SO_BUF_LOCK, 0)
}

fn socket_option(socket: RawFd, name: libc::c_int) -> io::Result<libc::c_int> {
    let mut value: libc::c_int = 0;
    let mut size = size_of_val(&value) as libc::socklen_t;
    let place = (&raw mut value).cast();
    // SAFETY: the kernel writes at most `size` bytes to the integer, which outlives the call.
    match unsafe { libc::getsockopt(socket, libc::SOL_SOCKET, name, place, &mut size) } {
        0 => Ok(value),
        _ => Err(io::Error::last_os_error()),
    }
}

fn set_socket_option(
    socket: &impl AsRawFd,
    name: libc::c_int,
    value: libc::c_int,
) -> io::Result<()> {
    let size = size_of_val(&value) as libc::socklen_t;
    let value = (&raw const value).cast();
    // SAFETY: the kernel reads one integer, which outlives the call.
    match unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, name, value, size) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn tcp_info(socket: &OwnedFd) -> libc::tcp_info {
    let mut size = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the struct consists of integers, and the kernel writes at most `size` bytes to it.
    unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let into = (&raw mut info).cast();
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            into,
            &raw mut size,
        );
        info
    }
}

/// Disables transparent huge pages for this process. Zeroing a huge page stalls the first thread
/// that touches it for 100 µs or more, and one small buffer can keep a whole huge page resident.
pub fn use_small_pages() {
    // SAFETY: a plain system call without pointers.
    WERE_HUGE_PAGES_ALLOWED
        .get_or_init(|| unsafe { libc::prctl(libc::PR_GET_THP_DISABLE, 0, 0, 0, 0) } == 0);
    // SAFETY: as above. A failure only leaves huge pages enabled.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1, 0, 0, 0) };
}

static WERE_HUGE_PAGES_ALLOWED: OnceLock<bool> = OnceLock::new();

/// Reverses [`use_small_pages`], unless the process was started with huge pages disabled. Returns
/// whether it did.
pub(crate) fn allow_huge_pages() -> bool {
    // SAFETY: a plain system call without pointers.
    WERE_HUGE_PAGES_ALLOWED.get() == Some(&true)
        && unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 0, 0, 0, 0) } == 0
}

/// A set of NUMA nodes in the kernel's format, and the size argument that goes with it.
type NodeMask = [u64; 16];
const NODE_MASK_BITS: usize = 8 * size_of::<NodeMask>() + 1;

/// Set once [`prefer_node`] has taken effect.
static PREFERRED_NODE: OnceLock<usize> = OnceLock::new();

/// Makes the calling thread, and every thread that it starts later, allocate pages on `node` while
/// that has any. Returns false, and changes nothing, if the process was started with another memory
/// policy.
pub(crate) fn prefer_node(node: usize) -> io::Result<bool> {
    let wanted: NodeMask = std::array::from_fn(|word| u64::from(word == node / 64) << (node % 64));
    let mut mode = libc::MPOL_DEFAULT;
    let mut nodes = NodeMask::default();
    // SAFETY: the kernel writes one integer and one mask. After a failure, the next call fails too.
    unsafe {
        libc::syscall(
            libc::SYS_get_mempolicy,
            &raw mut mode,
            &raw mut nodes,
            NODE_MASK_BITS,
            0usize,
            0usize,
        )
    };
    // A server that has restarted itself inherits its own policy.
    if mode != libc::MPOL_DEFAULT && (mode, nodes) != (libc::MPOL_PREFERRED, wanted) {
        return Ok(false);
    }
    set_memory_policy(libc::MPOL_PREFERRED, &wanted)?;
    PREFERRED_NODE.get_or_init(|| node);
    Ok(true)
}

/// Undoes [`prefer_node`] for the calling thread, which then allocates on the node that it runs on.
///
/// The default policy would allocate there too. But under it, automatic NUMA balancing moves the
/// pages that the thread reads to that node, including those of the tree.
pub(crate) fn prefer_local_node() -> io::Result<()> {
    PREFERRED_NODE.get().map_or(Ok(()), |_| {
        set_memory_policy(libc::MPOL_LOCAL, &NodeMask::default())
    })
}

fn set_memory_policy(mode: libc::c_int, nodes: &NodeMask) -> io::Result<()> {
    // SAFETY: the kernel reads one mask.
    match unsafe {
        libc::syscall(
            libc::SYS_set_mempolicy,
            libc::c_long::from(mode),
            nodes.as_ptr(),
            NODE_MASK_BITS,
        )
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Sets the name that the kernel reports for the calling thread.
pub(crate) fn set_thread_name(name: &str) -> io::Result<()> {
    Ok(rustix::thread::set_name(&std::ffi::CString::new(name)?)?)
}

/// A soft and a hard resource limit; `u64::MAX` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ResourceLimit {
    pub soft: u64,
    pub hard: u64,
}

fn limit(resource: libc::__rlimit_resource_t) -> ResourceLimit {
    let mut found = libc::rlimit {
        rlim_cur: u64::MAX,
        rlim_max: u64::MAX,
    };
    // SAFETY: the kernel writes one rlimit. On failure the initial values remain, which mean
    // unlimited.
    unsafe { libc::getrlimit(resource, &raw mut found) };
    ResourceLimit {
        soft: found.rlim_cur,
        hard: found.rlim_max,
    }
}

/// Returns the limit on locked memory in bytes, which io_uring counts against.
pub fn locked_memory() -> ResourceLimit {
    limit(libc::RLIMIT_MEMLOCK)
}

/// Returns the limit on open files.
pub(crate) fn open_files() -> ResourceLimit {
    limit(libc::RLIMIT_NOFILE)
}

/// Returns the limit on mapped bytes (`ulimit -v`).
pub(crate) fn address_space() -> ResourceLimit {
    limit(libc::RLIMIT_AS)
}

/// Returns the limit on writable private mappings in bytes (`ulimit -d`).
pub(crate) fn data_size() -> ResourceLimit {
    limit(libc::RLIMIT_DATA)
}

/// Returns the limit on the size of a file in bytes (`ulimit -f`).
pub(crate) fn file_size() -> ResourceLimit {
    limit(libc::RLIMIT_FSIZE)
}

/// Makes a write beyond [`file_size`] fail with EFBIG. By default it kills the process.
pub(crate) fn survive_file_size_limit() {
    // SAFETY: ignoring a signal installs no handler.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
}

/// If address space is limited, keeps the allocators from reserving most of it: mimalloc takes 1
/// GiB at a time, and glibc 64 MiB per thread.
extern "C" fn economize_addresses() {
    const ARENA_KIB: libc::c_long = 32 << 10;
    if address_space().soft != u64::MAX || data_size().soft != u64::MAX {
        mimalloc::option_set(mimalloc::sys::mi_option_arena_reserve, ARENA_KIB);
        // SAFETY: only sets a number, and no other thread exists yet.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    }
}

// The number puts it before the functions without one, which may allocate: the first allocation
// reserves an arena.
// SAFETY: the loader calls the function before `main`. It needs nothing of Rust's runtime.
#[unsafe(link_section = ".init_array.00200")]
#[used]
static ECONOMIZE_ADDRESSES: extern "C" fn() = economize_addresses;

/// Allocates disk space for the first `bytes` of the file. Returns false if the file system cannot
/// do that without writing them.
pub(crate) fn preallocate(file: &std::fs::File, bytes: u64) -> io::Result<bool> {
    /// ZFS accepts the call and allocates nothing.
    const ZFS_MAGIC: libc::__fsword_t = 0x2fc1_2fc1;
    // SAFETY: all zeros is a valid `statfs`, which the first call fills in. The descriptor is open
    // as long as `file` is borrowed.
    let failed = unsafe {
        let mut stat: libc::statfs = std::mem::zeroed();
        if libc::fstatfs(file.as_raw_fd(), &raw mut stat) == 0 && stat.f_type == ZFS_MAGIC {
            return Ok(false);
        }
        libc::fallocate(file.as_raw_fd(), 0, 0, bytes as libc::off_t) != 0
    };
    match failed.then(io::Error::last_os_error) {
        None => Ok(true),
        Some(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Ok(false),
        Some(error) => Err(error),
    }
}

/// Grows the descriptor table to `count` entries. In a multithreaded process each doubling of the
/// table stalls the accepting thread until all CPUs have released the old one. A failure only
/// brings back those stalls.
pub(crate) fn reserve_descriptors(count: u64) {
    drop(rustix::io::fcntl_dupfd_cloexec(
        io::stderr(),
        count as RawFd - 1,
    ));
}

/// Returns true if this process is exempt from the locked memory limit (CAP_IPC_LOCK).
pub(crate) fn may_lock_memory() -> bool {
    const CAP_IPC_LOCK: u64 = 1 << 14;

    // The capability counts only in the initial user namespace, which maps every id to itself.
    let is_identity = |map: String| map.split_whitespace().eq(["0", "0", "4294967295"]);
    if !std::fs::read_to_string("/proc/self/uid_map").map_or(true, is_identity) {
        return false;
    }

    let status = Process::myself().and_then(|process| process.status());
    status.is_ok_and(|status| status.capeff & CAP_IPC_LOCK != 0)
}

/// Starts writing the file's dirty pages, without waiting for them. It does not consume write
/// errors, so the next fsync still reports them.
pub(crate) fn start_writeback(file: &std::fs::File) {
    // SAFETY: the descriptor is open as long as `file` is borrowed, and the call touches no memory
    // of ours.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Drops the file's clean pages from the page cache, so that the next read comes from the disk.
pub(crate) fn drop_page_cache(file: &std::fs::File) -> io::Result<()> {
    // SAFETY: the descriptor is open as long as `file` is borrowed, and the call touches no memory
    // of ours.
    match unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// Returns true if no other descriptor in any process has the file open. Returns false where that
/// is unknown.
pub(crate) fn is_open_once(file: &std::fs::File) -> bool {
    try_lease(file).is_ok()
}

/// Returns whether another process has the file open. Fails unless the caller owns the file or is
/// root.
pub fn is_open_elsewhere(path: &std::path::Path) -> io::Result<bool> {
    match try_lease(&std::fs::File::open(path)?) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        result => result.map(|()| false),
    }
}

/// Takes and releases a write lease, which the kernel grants only for a file's sole descriptor.
fn try_lease(file: &std::fs::File) -> io::Result<()> {
    // SAFETY: a plain system call without pointers, on a descriptor that is open.
    let lease = |kind: i32| unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, kind) } == 0;
    if lease(libc::F_WRLCK) && lease(libc::F_UNLCK) {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Returns the available and total bytes of the file system that contains `directory`.
pub(crate) fn room(directory: &std::path::Path) -> io::Result<(u64, u64)> {
    let path = std::ffi::CString::new(directory.as_os_str().as_encoded_bytes())?;
    // SAFETY: all zeros is a valid value, and the call fills it in; the path is NUL-terminated and
    // outlives the call.
    let stat = unsafe {
        let mut stat: libc::statvfs = std::mem::zeroed();
        if libc::statvfs(path.as_ptr(), &mut stat) != 0 {
            return Err(io::Error::last_os_error());
        }
        stat
    };
    Ok((stat.f_bavail * stat.f_frsize, stat.f_blocks * stat.f_frsize))
}

/// Lowers the calling thread's priority below that of the event loops.
pub(crate) fn lower_priority() {
    set_nice(10);
}

/// Gives the calling thread the lowest priority: about 1/70 of a CPU that it shares with a busy
/// thread of normal priority.
pub(crate) fn set_lowest_priority() {
    set_nice(19);
}

/// Multiplies the calling thread's time slice. From Linux 6.12, a thread with a shorter slice may
/// then preempt it. Its share of the CPU stays the same. Does nothing on older kernels.
pub(crate) fn lengthen_time_slice(factor: u64) {
    // SAFETY: the struct consists of integers.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    let size = size_of_val(&attributes);
    // SAFETY: the kernel writes at most `size` bytes. On failure the zeros remain.
    unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) };

    // Another policy is an operator's decision.
    if attributes.sched_policy != libc::SCHED_OTHER as u32 || attributes.sched_runtime == 0 {
        return;
    }

    attributes.sched_runtime *= factor;
    // Threads that this one starts, such as the log writer, need the ordinary slice. The flag
    // would also take a raised priority from them.
    if attributes.sched_nice >= 0 {
        attributes.sched_flags |= libc::SCHED_FLAG_RESET_ON_FORK as u64;
    }
    // SAFETY: the kernel reads as many bytes as it has written.
    unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
}

fn set_nice(nice: i32) {
    // SAFETY: a plain system call without pointers; on Linux it affects only the calling thread.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, nice) };
}

/// Sends a signal to a child, or with `group` to the process group that it leads. The child must
/// not have been reaped, or its pid could have been reused.
pub fn send_signal(child: &Child, signal: i32, group: bool) {
    let process = child.id() as libc::pid_t;
    // SAFETY: a plain system call without pointers.
    unsafe { libc::kill(if group { -process } else { process }, signal) };
}

/// Returns a random secret for [`falconer_tree::TreeState::with_seed`].
pub fn hash_seed() -> u64 {
    let mut seed = [0; 8];
    getrandom::fill(&mut seed).expect("cannot get random bytes from the kernel");
    u64::from_le_bytes(seed)
}

/// Returns the one [`hash_seed`] of every tree that this process serves.
pub(crate) fn server_hash_seed() -> u64 {
    static SEED: OnceLock<u64> = OnceLock::new();
    *SEED.get_or_init(hash_seed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_affinity_and_resource_limits_can_be_read_and_set() {
        let cpus = allowed_cpus();
        std::thread::spawn(move || {
            stay_on(&cpus[..1]).unwrap();
            assert_eq!(
                allowed_cpus(),
                cpus,
                "the affinity is that of the process, not the thread"
            );
            assert!(stay_on(&[]).is_err());
        })
        .join()
        .unwrap();
        let now = falconer_host::process::raise_open_files();
        assert_eq!(open_files().soft, now);
        assert!(locked_memory().soft <= locked_memory().hard);
    }
}
