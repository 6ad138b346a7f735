//! The few system calls that neither the standard library nor the crates in use wrap: eventfd, the cores this process may
//! run on, resource limits, signals to children. Refuses to hold any policy: numbers in, numbers out.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::thread::{CpuSet, sched_setaffinity};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::time::Duration;

/// By which threads without a ring wake one that has: an eventfd that the ring reads.
pub struct Bell(OwnedFd);

impl Bell {
    pub fn new() -> io::Result<Bell> {
        // SAFETY: a plain system call without pointers.
        let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: a descriptor that was just made and belongs to nobody else.
        Ok(Bell(unsafe { OwnedFd::from_raw_fd(fd) }))
    }

    /// Wakes the ring, now or at its next wait.
    pub fn ring(&self) {
        let one = 1u64;
        // SAFETY: eight readable bytes; an eventfd takes exactly eight.
        let written = unsafe { libc::write(self.0.as_raw_fd(), (&raw const one).cast(), 8) };
        assert_eq!(written, 8, "an eventfd takes its eight bytes: {}", io::Error::last_os_error());
    }

    /// For a thread without a ring: waits until somebody rings, and no longer than this.
    pub fn wait(&self, most: Duration) -> io::Result<()> {
        let most = Timespec { tv_sec: most.as_secs() as i64, tv_nsec: most.subsec_nanos().into() };
        match poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&most)) {
            Ok(0) | Err(Errno::INTR) => return Ok(()),
            Err(error) => return Err(error.into()),
            Ok(_) => rustix::io::read(&self.0, &mut [0; 8])?,
        };
        Ok(())
    }

    /// What the ring reads eight bytes from.
    pub fn fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Memory comes in small pages from here on. A large one is zeroed as a whole by whoever touches it first, which is a pause of a
/// tenth of a millisecond and more, and is taken by every small buffer that lies alone in it.
pub fn use_small_pages() {
    // SAFETY: a plain system call without pointers. Should it fail, all that is lost is what the comment says.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1, 0, 0, 0) };
}

/// The cores this process may run on, in order, whichever its threads keep to. Empty if the kernel does not say.
pub fn allowed_cpus() -> Vec<usize> {
    // SAFETY: a plain array of integers, for which all zeros is a value.
    let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    // SAFETY: the kernel writes at most the given size.
    let failed = unsafe { libc::sched_getaffinity(libc::getpid(), size_of::<libc::cpu_set_t>(), &raw mut set) } != 0;
    if failed {
        return Vec::new();
    }
    // SAFETY: the index is below the size of the set.
    (0..libc::CPU_SETSIZE as usize).filter(|cpu| unsafe { libc::CPU_ISSET(*cpu, &set) }).collect()
}

/// From now on the calling thread runs on one of these cores.
pub fn stay_on(cpus: &[usize]) -> io::Result<()> {
    let mut set = CpuSet::new();
    cpus.iter().filter(|cpu| **cpu < CpuSet::MAX_CPU).for_each(|cpu| set.set(*cpu));
    Ok(sched_setaffinity(None, &set)?)
}

/// A soft and a hard limit; `u64::MAX` is none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limit {
    pub soft: u64,
    pub hard: u64,
}

fn limit(resource: libc::__rlimit_resource_t) -> Limit {
    let mut found = libc::rlimit { rlim_cur: u64::MAX, rlim_max: u64::MAX };
    // SAFETY: the kernel writes one rlimit. If it fails, the values stay: no limit.
    unsafe { libc::getrlimit(resource, &raw mut found) };
    Limit { soft: found.rlim_cur, hard: found.rlim_max }
}

/// Bytes that may be locked in memory, which io_uring counts against.
pub fn locked_memory() -> Limit {
    limit(libc::RLIMIT_MEMLOCK)
}

/// Descriptors that may be open.
pub fn open_files() -> Limit {
    limit(libc::RLIMIT_NOFILE)
}

/// Raises the soft limit of open files to the hard one: each client is a descriptor. Returns what holds now.
pub fn raise_open_files() -> u64 {
    let Limit { soft, hard } = open_files();
    let wanted = libc::rlimit { rlim_cur: hard, rlim_max: hard };
    // SAFETY: the kernel reads one rlimit.
    let failed = unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const wanted) } != 0;
    if failed { soft } else { hard }
}

/// Lets the kernel make room for so many descriptors now. Once a process has threads, each doubling of that table stops the thread that
/// accepts a connection until all CPUs have let go of the old one. Should this fail, that is all that happens.
pub fn reserve_descriptors(count: u64) {
    drop(rustix::io::fcntl_dupfd_cloexec(io::stderr(), count as RawFd - 1));
}

/// Whether this process is exempt from the limit of locked memory (CAP_IPC_LOCK).
pub fn may_lock_memory() -> bool {
    const CAP_IPC_LOCK: u64 = 1 << 14;
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:")).map(str::trim);
    effective.and_then(|bits| u64::from_str_radix(bits, 16).ok()).is_some_and(|bits| bits & CAP_IPC_LOCK != 0)
}

/// Drops the file's clean pages from the page cache, so that the next read comes from the disk.
pub fn drop_page_cache(file: &std::fs::File) -> io::Result<()> {
    // SAFETY: the descriptor is open as long as `file` is borrowed, and the call touches no memory of ours.
    match unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// Whether no other descriptor of any process has the file open: only then the kernel grants a lease. False where there are no leases.
pub fn is_open_once(file: &std::fs::File) -> bool {
    // SAFETY: a plain system call without pointers, on a descriptor that is open.
    let lease = |kind: i32| unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, kind) } == 0;
    lease(libc::F_WRLCK) && lease(libc::F_UNLCK)
}

/// The allocator gives what all threads have freed back to the system.
pub fn release_free_memory() {
    // SAFETY: takes no pointers, and may be called by any thread at any time.
    unsafe { libmimalloc_sys::mi_collect(true) }
}

/// The pages that this thread has allocated from and that are empty now become free for [`release_free_memory`].
pub fn release_own_pages() {
    // SAFETY: as above.
    unsafe { libmimalloc_sys::mi_collect(false) }
}

/// The process that `command` starts is killed when the thread that starts it ends, however that comes about.
pub fn die_with_parent(command: &mut Command) {
    let parent = std::process::id();
    // SAFETY: between fork and exec only prctl and getppid are called, which are safe there.
    unsafe {
        command.pre_exec(move || {
            if libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) != 0 {
                return Err(io::Error::last_os_error());
            }
            // It may have ended before the kernel was told.
            if libc::getppid() as u32 != parent {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            Ok(())
        });
    }
}

/// Bytes that are free for this process, and that there are in all, on the disk under a directory.
pub fn room(directory: &std::path::Path) -> io::Result<(u64, u64)> {
    let path = std::ffi::CString::new(directory.as_os_str().as_encoded_bytes())?;
    // SAFETY: all zero is a valid value, and the call fills it in; the path ends with a zero and outlives the call.
    let stat = unsafe {
        let mut stat: libc::statvfs = std::mem::zeroed();
        if libc::statvfs(path.as_ptr(), &mut stat) != 0 {
            return Err(io::Error::last_os_error());
        }
        stat
    };
    Ok((stat.f_bavail * stat.f_frsize, stat.f_blocks * stat.f_frsize))
}

/// From now on the calling thread gets a core only when nobody of normal priority wants it much.
pub fn give_way() {
    set_nice(10);
}

/// For work that may take as long as it likes: beside one thread of normal priority that never rests it gets a seventieth of a core.
pub fn step_aside() {
    set_nice(19);
}

fn set_nice(nice: i32) {
    // SAFETY: a plain system call without pointers; on Linux it concerns the calling thread alone.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, nice) };
}

/// Sends a signal to a child that was not waited for yet, so that its number is still its own. With `group` to every process of
/// the group that it leads.
pub fn send_signal(child: &Child, signal: i32, group: bool) {
    let process = child.id() as libc::pid_t;
    // SAFETY: a plain system call without pointers.
    unsafe { libc::kill(if group { -process } else { process }, signal) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_runs_somewhere_and_may_open_files() {
        let cpus = allowed_cpus();
        std::thread::spawn(move || {
            stay_on(&cpus[..1]).unwrap();
            assert_eq!(allowed_cpus(), cpus, "it is the process that is asked for");
            assert!(stay_on(&[]).is_err());
        })
        .join()
        .unwrap();
        let now = raise_open_files();
        assert_eq!(open_files().soft, now);
        assert!(locked_memory().soft <= locked_memory().hard);
    }
}
