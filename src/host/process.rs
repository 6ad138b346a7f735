//! The CPU affinity, the open file limit and the visible command line of this process, and the
//! lifetime of its children.

use crate::password_options::password_start;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::ffi::{CStr, CString, c_char, c_int};
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::OnceLock;

/// The affinity of the process before [`confine_background_threads`].
static INITIAL_CPUS: OnceLock<Vec<usize>> = OnceLock::new();

/// Returns the CPUs that this process may run on, in order, regardless of how it has pinned its
/// threads. Empty on failure.
pub fn allowed_cpus() -> Vec<usize> {
    INITIAL_CPUS.get().cloned().unwrap_or_else(background_cpus)
}

/// Restricts the calling thread, which is the main one, and so every thread that it starts later.
pub fn confine_background_threads(cpus: &[usize]) -> io::Result<()> {
    INITIAL_CPUS.get_or_init(background_cpus);
    stay_on(cpus)
}

/// Returns the CPUs of the main thread, in order. Empty on failure.
pub fn background_cpus() -> Vec<usize> {
    let mut set = cpu_set(&[]);
    // SAFETY: the kernel writes at most the given size.
    let failed = unsafe {
        libc::sched_getaffinity(libc::getpid(), size_of::<libc::cpu_set_t>(), &raw mut set)
    } != 0;
    if failed {
        return Vec::new();
    }
    // SAFETY: the index is below the size of the set.
    (0..libc::CPU_SETSIZE as usize)
        .filter(|cpu| unsafe { libc::CPU_ISSET(*cpu, &set) })
        .collect()
}

/// Returns the set of these CPUs in the kernel's format.
pub fn cpu_set(cpus: &[usize]) -> libc::cpu_set_t {
    // SAFETY: the set is an array of integers, so all zeros is valid.
    let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    // SAFETY: the index is below the size of the set.
    for cpu in cpus.iter().filter(|cpu| **cpu < libc::CPU_SETSIZE as usize) {
        unsafe { libc::CPU_SET(*cpu, &mut set) };
    }
    set
}

/// Restricts the calling thread to these CPUs.
pub fn stay_on(cpus: &[usize]) -> io::Result<()> {
    let set = cpu_set(cpus);
    // SAFETY: the kernel reads at most the given size.
    match unsafe { libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &raw const set) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Makes the kernel kill the process that `command` spawns when the spawning thread exits, for any
/// reason.
pub fn die_with_parent(command: &mut Command) {
    let parent = std::process::id();
    // SAFETY: between fork and exec only prctl and getppid are called, which are safe there.
    unsafe {
        command.pre_exec(move || {
            if libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) != 0 {
                return Err(io::Error::last_os_error());
            }
            // The parent may have exited before the prctl call.
            if libc::getppid() as u32 != parent {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            Ok(())
        });
    }
}

/// The C library calls the functions in this section before `main`. glibc passes them the
/// arguments of `main`.
#[cfg(target_env = "gnu")]
#[used]
#[unsafe(link_section = ".init_array")]
static HIDE_PASSWORDS: unsafe extern "C" fn(c_int, *mut *mut c_char) = hide_passwords;

/// Overwrites the passwords in the command line that `ps` shows to every user. `argv` then points
/// to intact copies, so `std::env::args` still returns what the user typed.
///
/// # Safety
///
/// The arguments must be those of `main`, and no other thread may run.
unsafe extern "C" fn hide_passwords(argc: c_int, argv: *mut *mut c_char) {
    // SAFETY: `argv` holds `argc` pointers, which a program may change.
    let words = unsafe { std::slice::from_raw_parts_mut(argv, argc as usize) };
    let mut previous = CString::default();
    for pointer in words {
        // SAFETY: each of them points to a terminated string.
        let word = unsafe { CStr::from_ptr(*pointer) }.to_owned();
        if let Some(start) = password_start(previous.as_bytes(), word.as_bytes()) {
            let visible = std::mem::replace(pointer, word.clone().into_raw());
            // SAFETY: the string is writable, and `start` is not beyond its end.
            unsafe {
                visible
                    .add(start)
                    .write_bytes(b'*', word.count_bytes() - start)
            };
        }
        previous = word;
    }
}

/// Raises the soft limit on open files to the hard limit, since each client needs a descriptor.
/// Returns the resulting soft limit.
pub fn raise_open_files() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    );
    raised.map_or(current, |()| maximum).unwrap_or(u64::MAX)
}
