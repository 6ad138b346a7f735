//! The system calls of the recipes that rustix does not wrap safely.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

fn checked(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(result)
}

/// Returns a duplicate of a descriptor that this process has inherited. Its own children inherit
/// neither.
pub(super) fn adopt_inherited(number: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: this call takes no pointer, and fails if the descriptor is not open.
    checked(unsafe { libc::fcntl(number, libc::F_SETFD, libc::FD_CLOEXEC) })?;
    // SAFETY: as above.
    let duplicate = checked(unsafe { libc::fcntl(number, libc::F_DUPFD_CLOEXEC, 0) })?;
    // SAFETY: the descriptor is new, so it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(duplicate) })
}

/// Returns true if the socket's send queue holds data. A Unix socket keeps it there until the peer
/// has read it.
pub(super) fn has_queued_output(socket: BorrowedFd<'_>) -> io::Result<bool> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: TIOCOUTQ, which is SIOCOUTQ on a socket, writes one int.
    checked(unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) })?;
    Ok(bytes > 0)
}
