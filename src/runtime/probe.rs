//! Checks the kernel's io_uring support before anything else is opened. Each failure is one line
//! with a remedy.
//!
//! Without io_uring the event loops fall back to epoll, unless the configuration requires io_uring.

use crate::logging;
use crate::os::sys::{self, Waker};
use crate::ring::{IoBackend, RECEIVE_BUFFER_BYTES, Uring};
use falconer_config::IoRuntime;
use falconer_host::names::kernel_release;
use io_uring::{Probe, opcode};
use procfs::process::Process;
use std::io;
use std::sync::Arc;

/// Maximum locked memory of one core's ring.
pub(crate) const RING_LOCKED_BYTES: u64 = 128 << 10;
/// Locked memory of a glommio executor's three idle rings.
pub(crate) const EXECUTOR_LOCKED_BYTES: u64 = 512 << 10;

/// Reason why io_uring is unavailable, with the remedy.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("this kernel has no io_uring (Linux {0}): Linux 6.1 or newer is needed")]
    NoIoUring(String),
    #[error(
        "io_uring is disabled by the sysctl kernel.io_uring_disabled = {0}: run `sysctl \
         kernel.io_uring_disabled=0`"
    )]
    Disabled(String),
    #[error(
        "io_uring is forbidden for this process: allow the system calls io_uring_setup, \
         io_uring_enter and io_uring_register in the container's seccomp profile, as \
         packaging/seccomp.json does (docs/operating/containers.md)"
    )]
    Forbidden,
    #[error("Linux {found} is too old: {missing} is missing, Linux 6.1 or newer is needed")]
    TooOld {
        found: String,
        missing: &'static str,
    },
    #[error(
        "the locked memory limit is {have_kib} KiB, but {cores} cores need {need_kib} KiB: raise \
         it with `ulimit -l` or, for a systemd service, LimitMEMLOCK="
    )]
    LockedMemory {
        have_kib: u64,
        need_kib: u64,
        cores: usize,
    },
    #[error(
        "other processes of this user hold the locked memory that io_uring needs: raise the limit \
         with `ulimit -l` or, for a systemd service, LimitMEMLOCK="
    )]
    LockedMemoryInUse,
    #[error("cannot set up io_uring: {0}")]
    Other(io::Error),
}

/// The cost of running without io_uring, for use in messages. docs/performance.md has the
/// measurements.
pub const EPOLL_COST: &str = "can use more CPU per write";

/// Chooses the I/O backend for `cores` threads, and prints a notice when falling back to epoll.
pub(crate) fn choose(wanted: IoRuntime, cores: usize) -> Result<IoBackend, ProbeError> {
    if wanted == IoRuntime::Epoll {
        return Ok(IoBackend::Epoll);
    }
    // Not every kernel counts rings as locked memory, so this does not overrule an operator.
    let has_memory =
        || wanted == IoRuntime::Uring || Uring::can_lock(cores as u64 * RING_LOCKED_BYTES);
    let probed = probe(cores).and_then(|()| {
        has_memory()
            .then_some(())
            .ok_or(ProbeError::LockedMemoryInUse)
    });
    match probed {
        Ok(()) => Ok(IoBackend::Uring),
        Err(error) if wanted == IoRuntime::Uring => Err(error),
        Err(error) => {
            logging::announce(format_args!(
                "running on epoll, which {EPOLL_COST}: {error}"
            ));
            Ok(IoBackend::Epoll)
        }
    }
}

/// Returns whether glommio can start a thread on each of these CPUs, and otherwise logs why not.
/// glommio panics on some failures, so they must be found beforehand.
pub(crate) fn can_start_executors(cpus: &[Option<usize>]) -> bool {
    // The factor leaves room for another server that is starting at the same time.
    let locked_bytes = 2 * cpus.len() as u64 * (EXECUTOR_LOCKED_BYTES + RING_LOCKED_BYTES);
    let online = glommio::CpuSet::online();
    let is_known = |cpu: &usize| {
        online
            .iter()
            .flat_map(|set| set.iter())
            .any(|known| known.cpu == *cpu)
    };

    let cause = if !Uring::can_lock(locked_bytes) {
        "other processes of this user hold most of its locked memory"
    } else if !cpus.iter().flatten().all(is_known) {
        "the CPU topology in /sys/devices/system is incomplete"
    } else {
        return true;
    };
    tracing::info!("running io_uring on plain threads, without glommio: {cause}");
    false
}

/// Tests every io_uring feature and resource that `cores` threads need.
pub fn probe(cores: usize) -> Result<(), ProbeError> {
    let locked = sys::locked_memory().soft;
    check_locked_memory(locked, sys::may_lock_memory(), cores)?;
    let uring = Uring::builder()
        .build(8)
        .map_err(|error| diagnose(&error, locked, cores))?;
    let mut supported = Probe::new();
    uring
        .submitter()
        .register_probe(&mut supported)
        .map_err(ProbeError::Other)?;
    let needed = [
        (opcode::MsgRingData::CODE, "waking another ring (MSG_RING)"),
        (opcode::RecvMulti::CODE, "receiving (RECV)"),
        (opcode::Send::CODE, "sending (SEND)"),
        (opcode::AcceptMulti::CODE, "accepting (ACCEPT)"),
        (opcode::AsyncCancel::CODE, "cancelling (ASYNC_CANCEL)"),
    ];
    match needed
        .iter()
        .find(|(code, _)| !supported.is_supported(*code))
    {
        Some((_, missing)) => {
            return Err(unsupported(kernel_release(), missing));
        }
        None => drop(uring),
    }
    let waker = Waker::new().map_err(ProbeError::Other)?;
    match Uring::new(Arc::new(waker), 8, RECEIVE_BUFFER_BYTES) {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            Err(unsupported(kernel_release(), "a ring of provided buffers"))
        }
        made => made
            .map(drop)
            .map_err(|error| diagnose(&error, locked, cores)),
    }
}

fn check_locked_memory(soft: u64, exempt: bool, cores: usize) -> Result<(), ProbeError> {
    let need = cores as u64 * RING_LOCKED_BYTES;
    if soft < need && !exempt {
        return Err(ProbeError::LockedMemory {
            have_kib: soft >> 10,
            need_kib: need >> 10,
            cores,
        });
    }
    Ok(())
}

/// Diagnoses an error from creating a ring.
fn diagnose(error: &io::Error, locked: u64, cores: usize) -> ProbeError {
    match error.raw_os_error() {
        Some(libc::ENOSYS) if !is_filtered() => ProbeError::NoIoUring(kernel_release()),
        Some(libc::EINVAL) => {
            unsupported(kernel_release(), "deferred task running (DEFER_TASKRUN)")
        }
        Some(libc::EACCES) => ProbeError::Other(io::Error::other(
            "a security module such as SELinux or AppArmor denies it: find the denial with \
             `ausearch -m avc` or `dmesg`, and allow io_uring in the policy",
        )),
        Some(libc::EPERM | libc::ENOSYS) => match disabled() {
            Some(level) => ProbeError::Disabled(level),
            None => ProbeError::Forbidden,
        },
        Some(libc::ENOMEM) => {
            let need_kib = (cores as u64 * RING_LOCKED_BYTES) >> 10;
            ProbeError::LockedMemory {
                have_kib: locked >> 10,
                need_kib,
                cores,
            }
        }
        code => ProbeError::Other(
            code.map_or_else(|| io::ErrorKind::Other.into(), io::Error::from_raw_os_error),
        ),
    }
}

/// Explains why the kernel with the release `found` rejects a feature.
fn unsupported(found: String, missing: &'static str) -> ProbeError {
    let version: Vec<u32> = found
        .split(['.', '-'])
        .map_while(|part| part.parse().ok())
        .collect();
    if version[..] < [6, 1][..] {
        return ProbeError::TooOld { found, missing };
    }
    ProbeError::Other(io::Error::other(format!(
        "Linux {found} rejects {missing}, which Linux has had since 6.1: check whether a sandbox \
         restricts io_uring, and otherwise report a bug"
    )))
}

/// Returns true if this process has a seccomp filter. Podman's profile returns ENOSYS for forbidden
/// calls.
fn is_filtered() -> bool {
    let status = Process::myself().and_then(|process| process.status());
    status.is_ok_and(|status| status.seccomp == Some(libc::SECCOMP_MODE_FILTER))
}

fn disabled() -> Option<String> {
    let level = std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled").ok()?;
    Some(level.trim().to_owned()).filter(|level| level != "0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_probe_succeeds_on_this_machine() {
        probe(1).unwrap();
    }

    #[test]
    fn only_a_kernel_before_6_1_is_too_old() {
        let is_old =
            |release: &str| matches!(unsupported(release.into(), "it"), ProbeError::TooOld { .. });
        assert!(["5.14.0-362.el9", "6.0.19"].into_iter().all(is_old));
        assert!(!["6.1.0-18", "6.12.1", "7.3-rc1"].into_iter().any(is_old));
    }

    #[test]
    fn every_probe_error_is_one_line_with_a_remedy() {
        for (errno, remedy) in [
            (libc::ENOSYS, "io_uring"),
            (libc::EINVAL, "6.1"),
            (libc::ENOMEM, "ulimit -l"),
            (libc::EPERM, "io_uring"),
            (libc::EACCES, "SELinux"),
        ] {
            let text = diagnose(&io::Error::from_raw_os_error(errno), 64 << 10, 3).to_string();
            assert!(text.contains(remedy) && !text.contains('\n'), "{text}");
        }
        let little = check_locked_memory(64 << 10, false, 2)
            .unwrap_err()
            .to_string();
        assert!(
            little.contains("64 KiB") && little.contains("LimitMEMLOCK"),
            "{little}"
        );
        check_locked_memory(8 << 20, false, 17).unwrap();
        check_locked_memory(1 << 20, true, 64).unwrap();
    }
}
